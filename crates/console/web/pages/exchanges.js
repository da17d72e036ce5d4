// The list of exchanges, and one exchange with its bindings.

import { exchangeLink, nameLabel, storedNameFact, topicLink } from "../components/names.js";
import {
  badge,
  card,
  empty,
  facts,
  figure,
  heading,
  muted,
  table,
  tokenPager,
  userText,
} from "../components/widgets.js";
import { exchangePath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { live } from "../lib/live.js";
import { exchangeButtons, newExchangeButton, unbindButton } from "../routing/dialogs.js";

/** @import { Column } from "../components/widgets.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Binding, ExchangeView } from "#api" */
/** @import { Route } from "../lib/urls.js" */

/** @typedef {{ bindings: Binding[], next_page_token: string }} BindingPage */

const PAGE_SIZE = 25;

/** @type {Column<ExchangeView>[]} */
const COLUMNS = [
  { title: "Exchange", cell: ({ name }) => exchangeLink(name) },
  { title: "Type", class: "optional", cell: ({ type }) => badge(type) },
  { title: "Bindings", class: "number optional", cell: (row) => figure(row.bindings) },
  { title: "Received", class: "number", cell: (row) => figure(row.received) },
  { title: "Unroutable", class: "number", cell: (row) => figure(row.unroutable) },
  { title: "Rejected", class: "number optional", cell: (row) => figure(row.rejected) },
  { title: "Copies", class: "number optional", cell: (row) => figure(row.copies) },
];

/** @type {(route: Route) => Child} */
export function exchangesPage({ signal, query }) {
  const token = query.get("page_token") ?? undefined;
  /** @type {(page: { exchanges: ExchangeView[], next_page_token: string }) => Child} */
  const view = ({ exchanges, next_page_token: next }) => {
    const rows = table("Exchanges", COLUMNS, exchanges, ({ name }) => name);
    const none = empty("No exchanges", "An exchange copies each message into the topics whose bindings match it.");
    return h("div", { class: "card" }, exchanges.length > 0 ? rows : none, tokenPager(token, next));
  };

  const list = live(signal, (reader) => reader.get("v1/exchanges", { limit: PAGE_SIZE, page_token: token }), view);
  return [heading("Exchanges", { actions: newExchangeButton() }), list];
}

/** @type {(route: Route) => Child} */
export function exchangePage({ signal, exchange: name, query }) {
  const token = query.get("page_token") ?? undefined;
  /** @type {(reader: Reader) => Promise<[ExchangeView, BindingPage]>} */
  const load = async (reader) => [
    await reader.get(exchangePath(name)),
    await reader.get(exchangePath(name, "bindings"), { limit: PAGE_SIZE, page_token: token }),
  ];

  const content = live(signal, load, ([exchange, { bindings, next_page_token: next }]) => [
    card("Definition", definition(exchange), exchangeButtons(exchange)),
    card("Messages", counters(exchange)),
    card(plural(exchange.bindings, "binding"), [bindingTable(exchange, bindings), tokenPager(token, next)]),
  ]);
  return [heading(nameLabel(name), { trail: [["Exchanges", "#/exchanges"]] }), content];
}

/** @type {(exchange: ExchangeView) => Child} */
const definition = ({ name, type, alternate, internal, auto_delete, delay_header, owner }) =>
  facts(
    storedNameFact(name),
    ["Type", type],
    ["Alternate", alternate ? exchangeLink(alternate) : muted("none")],
    internal && ["Internal", "refuses publishes"],
    auto_delete && ["Auto-delete", "with its last binding"],
    delay_header != null && ["Delay header", userText(delay_header)],
    owner != null && ["Owner", userText(owner)],
  );

/** @type {(exchange: ExchangeView) => Child} */
const counters = ({ received, routed, unroutable, rejected, copies }) => [
  facts(
    ["Received", figure(received)],
    ["Routed", figure(routed)],
    ["Unroutable", figure(unroutable)],
    ["Rejected", figure(rejected)],
    ["Copies", figure(copies)],
  ),
  muted("A message counts only at the exchange where it entered. Unroutable and rejected ones are stored nowhere."),
];

/** @type {(source: ExchangeView, bindings: Binding[]) => Child} */
function bindingTable(source, bindings) {
  if (source.bindings === 0) return empty("No bindings", "Bind a topic to give it the messages that match.");

  /** @type {Column<Binding>[]} */
  const columns = [
    { title: "Destination", cell: destination },
    { title: "Kind", class: "optional", cell: ({ topic }) => badge(topic ? "topic" : "exchange") },
    { title: "Matches", cell: (binding) => condition(source, binding) },
    { title: "Action", class: "number", cell: (binding) => unbindButton(source, binding) },
  ];
  return table("Bindings", columns, bindings, (binding) => JSON.stringify(binding));
}

/** @type {(binding: Binding) => Child} */
const destination = ({ topic, exchange }) => (topic ? topicLink(topic) : exchangeLink(exchange ?? ""));

/** @type {(source: ExchangeView, binding: Binding) => Child} */
function condition({ type }, { key, match }) {
  if (type === "direct" || type === "topic") return key ? userText(key) : muted("an empty routing key");
  if (type === "fanout" || !match) return muted("every message");

  const lines = Object.entries(match.headers).map(([name, value]) =>
    h("div", {}, userText(name), value === null ? muted(" is present") : [muted(" is "), userText(value)]),
  );
  return [muted(`${match.mode} of ${plural(lines.length, "header")}`), lines];
}
