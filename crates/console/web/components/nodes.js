// The table of the cluster's nodes.

import { h } from "../lib/dom.js";
import { plural, size, words } from "../lib/format.js";
import { bar } from "./balance.js";
import { badge, muted, table } from "./widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { BrokerStatus, NodeHealth, PeerStatus } from "#api" */
/** @import { Member, Nodes } from "./shards.js" */

/** @type {(broker: BrokerStatus, id: number) => NodeHealth | null | undefined} */
export const healthOf = (broker, id) => (id === broker.node_id ? broker.health : linkTo(broker, id)?.health);

/** @type {(broker: BrokerStatus, id: number) => PeerStatus["link"]} */
export const linkTo = (broker, id) => broker.peers?.find((peer) => peer.id === id)?.link;

/**
 * A node that hangs keeps its connection, but stops reporting its health.
 * @type {(broker: BrokerStatus, id: number) => boolean}
 */
export function isUnresponsive(broker, id) {
  const link = linkTo(broker, id);
  return link != null && (!link.up || !link.health);
}

/** @type {(nodes: Nodes) => HTMLElement} */
export const nodeTable = ({ broker, cluster, shards }) =>
  table(
    "Nodes",
    [
      { title: "Node", cell: ({ id }) => [String(id), id === broker.node_id && muted(" (this one)")] },
      { title: "State", cell: (member) => state(broker, member, shards.length > 0) },
      { title: "Lag", class: "number", cell: lag },
      { title: "Disk", class: "number", cell: ({ id }) => disk(healthOf(broker, id)) },
    ],
    cluster.members,
    ({ id, incarnation }) => String([id, incarnation]),
  );

/** @type {(broker: BrokerStatus, member: Member, hasShards: boolean) => Child} */
function state(broker, { id, leader, voter, role, state }, hasShards) {
  if (leader) return badge("leader", "info");
  // The role refers to shard 0, so the node may have replicas of others.
  if (role === "no_replica" && !isUnresponsive(broker, id))
    return badge(hasShards ? "not in shard 0" : "no replica", "good");
  // Only a leader knows how far the others are.
  if (!state) return isUnresponsive(broker, id) ? badge("unreachable", "bad") : badge("no leader", "warn");
  if (state === "current") return voter ? badge("follower", "good") : badge("learner", "warn");
  return badge(words(state), state === "silent" ? "bad" : "warn");
}

/** @type {(member: Member) => Child} */
function lag({ leader, state, lag_bytes, lag_entries }) {
  if (leader || !state || lag_entries == null) return muted("–");
  return lag_bytes == null ? plural(lag_entries, "write") : size(lag_bytes);
}

/** @type {(health: NodeHealth | null | undefined) => Child} */
export function disk(health) {
  if (!health) return muted("unknown");
  const { disk_free_bytes: free, disk_total_bytes: total, disk_low: isLow } = health;
  const parts = [
    { name: isLow ? "dlq" : "dropped", value: total - free },
    { name: "free", value: free },
  ];
  return h("span", { class: "disk" }, `${size(free)} free`, bar(parts, `${size(total - free)} of ${size(total)} used`));
}
