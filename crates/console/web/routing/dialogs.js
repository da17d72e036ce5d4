// The buttons and dialogs that change exchanges and bindings.

import { changeDialog, dangerDialog, NAME_HINT, nameInput, select } from "../components/form.js";
import { button, field } from "../components/widgets.js";
import { parseHeaders } from "../jobs/publish.js";
import { exchangePath, request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { nameText, parseName, storedName } from "../lib/names.js";
import { identity, needs } from "../lib/session.js";
import { exchangeUrl } from "../lib/urls.js";
import { condition } from "./bindings.js";
import { routeDialog } from "./publish.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Binding, ExchangeView } from "#api" */

const TYPES = {
  direct: "direct: by routing key",
  topic: "topic: by a pattern of the routing key",
  headers: "headers: by header values",
  fanout: "fanout: to every binding",
};

/** @type {() => HTMLElement} */
export const newExchangeButton = () =>
  button("Create an exchange", createDialog, { class: "primary", ...needs("create") });

/** @type {(exchange: ExchangeView) => Child} */
export function exchangeButtons(exchange) {
  const isOwner = identity.admin || exchange.owner === identity.name;
  const notOwner = { disabled: true, title: "Only the exchange's owner or an admin can do this." };
  const publishing = exchange.internal
    ? { disabled: true, title: "An internal exchange refuses publishes." }
    : needs("produce", exchange.name);
  return [
    button("Publish a message", routeDialog.bind(null, exchange), { class: "primary", ...publishing }),
    button("Add a binding…", bindDialog.bind(null, exchange), needs("consume", exchange.name)),
    button("Delete…", deleteDialog.bind(null, exchange.name), isOwner ? {} : notOwner),
  ];
}

/** @type {(source: ExchangeView, binding: Binding) => HTMLElement} */
export const unbindButton = (source, binding) =>
  button("Unbind…", unbindDialog.bind(null, source, binding), needs("consume", source.name));

/** @returns {void} */
function createDialog() {
  const name = nameInput();
  const type = select(TYPES);
  const alternate = h("input", { autocapitalize: "none", spellcheck: "false" });
  const fields = [
    field("Name", name, NAME_HINT),
    field("Type", type, "It cannot be changed later."),
    field("Alternate", alternate, "Optional. The exchange for messages that match no binding."),
  ];

  changeDialog("Create an exchange", fields, "Create", async () => {
    const body = { name: name.value.trim(), type: type.value, alternate: alternate.value.trim() || undefined };
    await request("POST", "v1/exchanges", { body });
    location.hash = exchangeUrl(body.name);
    return undefined;
  });
}

/** @type {(name: string) => void} */
function deleteDialog(name) {
  const effect = h("p", {}, "Its bindings are removed, and publishes to it fail. The messages that it routed stay.");
  dangerDialog(`Delete exchange ${nameText(name)}`, effect, "Delete", async () => {
    await request("DELETE", exchangePath(name));
    location.hash = "#/exchanges";
    return undefined;
  });
}

/** @type {(source: ExchangeView) => void} */
function bindDialog({ name, type }) {
  const kind = select({ topic: "A topic", exchange: "Another exchange" });
  const destination = nameInput();
  const vhost = h("input", { autocapitalize: "none", spellcheck: "false", value: parseName(name).vhost ?? "" });
  const key = h("input", { autocapitalize: "none", spellcheck: "false" });
  const mode = select({ all: "All of them", any: "Any of them" });
  const headers = h("textarea", { rows: 3, required: true, spellcheck: "false" });
  const fields = [
    field("Destination", kind),
    field("Name", destination),
    vhost.value && field("Vhost", vhost),
    type === "direct" && field("Routing key", key),
    type === "topic" && field("Pattern", key, "Dots separate words. * is one word, and # is any number of them."),
    type === "headers" && [field("Headers", headers, "Write one per line, as name: value."), field("Match", mode)],
  ];

  changeDialog(`Bind to ${nameText(name)}`, fields, "Bind", async () => {
    const match = type === "headers" ? { mode: mode.value, headers: parseHeaders(headers.value) } : undefined;
    const body = { [kind.value]: storedName(destination.value.trim(), vhost.value), key: key.value, match };
    await request("POST", exchangePath(name, "bind"), { body });
    return undefined;
  });
}

/** @type {(source: ExchangeView, binding: Binding) => void} */
function unbindDialog({ name, type, auto_delete }, binding) {
  const effect = h(
    "p",
    {},
    `This binding passes no more messages from ${nameText(name)}.`,
    auto_delete && " If it is the last one, the exchange is deleted too.",
  );
  const matches = h("div", {}, "It matches ", condition(binding, type));

  changeDialog(`Unbind ${nameText(binding.topic ?? binding.exchange ?? "")}`, [effect, matches], "Unbind", async () => {
    await request("POST", exchangePath(name, "unbind"), { body: binding });
    return undefined;
  });
}
