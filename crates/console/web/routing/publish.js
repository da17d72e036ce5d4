// The dialog that publishes a message to an exchange.

import { closeButton, form, openDialog, submitButton } from "../components/form.js";
import { field } from "../components/widgets.js";
import { messageFields, withIdempotencyKey } from "../jobs/publish.js";
import { exchangePath, request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { nameText } from "../lib/names.js";

/** @import { ExchangeView, Routed } from "#api" */
/** @import { Outgoing } from "../lib/api.js" */

/** @type {(exchange: ExchangeView) => void} */
export function routeDialog({ name, type }) {
  const routingKey = h("input", { autocapitalize: "none", spellcheck: "false" });
  const isIgnored = type === "fanout" || type === "headers";
  const message = messageFields(undefined);
  const fields = [field("Routing key", routingKey, isIgnored && `A ${type} exchange ignores it.`), message.fields];

  /** @type {(body: { routing_key: string, message: Outgoing }, idempotencyKey: string) => Promise<Routed>} */
  const send = (body, idempotencyKey) => request("POST", exchangePath(name, "route"), { body, idempotencyKey });
  const route = withIdempotencyKey(send);

  const submit = async () => {
    const { copies, stored_in = [] } = await route({ routing_key: routingKey.value, message: message.read() });
    const names = [...stored_in.map(nameText), ...(stored_in.length < copies ? ["…"] : [])].join(", ");
    return `Stored in ${plural(copies, "topic")}${stored_in.length > 0 ? `: ${names}` : ""}.`;
  };
  openDialog(`Publish to ${nameText(name)}`, form(fields, [closeButton("Close"), submitButton("Publish")], submit));
}
