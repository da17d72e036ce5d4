// Who consumes a group, with links to their connections.

import { queryString } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { identity } from "../lib/session.js";
import { badge, muted, userText } from "./widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { WorkerName } from "#api" */

/** Only admins can list connections, so others get the label alone. @type {(search: string, label: Child) => Child} */
const connectionsLink = (search, label) =>
  identity.admin
    ? h("a", { href: `#/connections${queryString({ search })}`, title: "Show its connections" }, label)
    : label;

/** @type {(protocol: string) => HTMLElement} */
export const protocolBadge = (protocol) => badge(protocol.toUpperCase());

/**
 * The holder of a lease, as far as it is known. A consumer on the wire protocol has only a member id. That
 * of a task's worker, which is all that a restarted broker knows, leads nowhere.
 * @type {(worker: WorkerName | null | undefined, member: string | null | undefined, isTask?: boolean) => Child}
 */
export function leaseHolder(worker, member, isTask) {
  if (!worker) return !isTask && member && memberLabel(member);

  // A task worker calls itself `PRODUCT HOST:PID`.
  const [, instance, host] = (isTask && worker.protocol === "http" && /^\S+ ((.+):\d+)$/.exec(worker.client)) || [];
  if (!instance) return workerLabel(worker, member);
  return h("a", { href: `#/workers${queryString({ search: host })}` }, userText(instance));
}

/** @type {(member: string) => Child} */
export const memberLabel = (member) => connectionsLink(member, h("code", {}, member));

/**
 * A worker's client and address. `member` is its id, if it has a subscription.
 * @type {(worker: WorkerName, member?: string | null) => HTMLElement}
 */
export function workerLabel({ protocol, address, user, client }, member) {
  // A polling worker's requests can use any of its connections.
  const isPolling = protocol === "http" || protocol === "sqs";
  const search = (!isPolling && member) || client || address;
  const place = userText(user ? `${user}@${address}` : address);
  return h(
    "span",
    { class: "worker" },
    protocolBadge(protocol),
    " ",
    client && [userText(client), " "],
    muted(connectionsLink(search, place)),
  );
}
