// The list of exchanges, and one exchange with its bindings.

import { exchangeLink, nameLabel, storedNameFact, topicLink } from "../components/names.js";
import { noMatch, searchBox, searchIn } from "../components/search.js";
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
import { live } from "../lib/live.js";
import { nameContains } from "../lib/names.js";
import { readPage } from "../lib/paging.js";
import { bindingContains, condition } from "../routing/bindings.js";
import { exchangeButtons, newExchangeButton, unbindButton } from "../routing/dialogs.js";

/** @import { Column } from "../components/widgets.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Binding, ExchangeView } from "#api" */
/** @import { Route } from "../lib/urls.js" */

/**
 * @template Row
 * @typedef {{ rows: Row[], next: string, token?: string, search?: string }} Page
 */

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
  /** @type {(reader: Reader) => Promise<Page<ExchangeView>>} */
  const load = (reader) =>
    loadPage(reader, "v1/exchanges", "exchanges", query, (search, /** @type {ExchangeView} */ { name }) =>
      nameContains(name, search),
    );

  /** @type {(page: Page<ExchangeView>) => Child} */
  const view = ({ rows, next, token, search }) => {
    const none = search
      ? noMatch("exchange", search, next)
      : empty("No exchanges", "An exchange copies each message into the topics whose bindings match it.");
    const list = rows.length > 0 ? table("Exchanges", COLUMNS, rows, ({ name }) => name) : none;
    return h("div", { class: "card" }, list, tokenPager(token, next, { search }));
  };

  const actions = [searchBox(signal, "Search exchanges", query), newExchangeButton()];
  return [heading("Exchanges", { actions }), live(signal, load, view, { isCostly: true })];
}

/** @type {(route: Route) => Child} */
export function exchangePage({ signal, exchange: name, query }) {
  const figures = live(
    signal,
    (reader) => reader.get(exchangePath(name)),
    (/** @type {ExchangeView} */ exchange) => [
      card("Definition", definition(exchange), exchangeButtons(exchange)),
      card("Messages", counters(exchange)),
    ],
  );

  /** @type {(reader: Reader) => Promise<[ExchangeView, Page<Binding>]>} */
  const load = async (reader) => [
    await reader.get(exchangePath(name)),
    await loadPage(reader, exchangePath(name, "bindings"), "bindings", query, bindingContains),
  ];
  const list = live(signal, load, ([exchange, page]) => bindingList(exchange, page), { isCostly: true });
  const bindings = card("Bindings", list, searchBox(signal, "Search bindings", query));
  return [heading(nameLabel(name), { trail: [["Exchanges", "#/exchanges"]] }), figures, bindings];
}

/**
 * The page that the address names.
 * @template Row
 * @param {Reader} reader
 * @param {string} path
 * @param {string} member The response's array.
 * @param {URLSearchParams} query
 * @param {(search: string, row: Row) => boolean} has
 * @returns {Promise<Page<Row>>}
 */
async function loadPage(reader, path, member, query, has) {
  const search = searchIn(query);
  const token = query.get("page_token") ?? undefined;
  const page = await readPage(reader, { path, member, token }, search ? has.bind(null, search) : undefined);
  return { ...page, token, search };
}

/** @type {(exchange: ExchangeView) => Child} */
const definition = ({ name, type, alternate, internal, auto_delete, delay_header, owner, bindings }) =>
  facts(
    ["Type", type],
    ["Alternate", alternate ? exchangeLink(alternate) : muted("none")],
    ["Bindings", figure(bindings)],
    internal && ["Internal", "refuses publishes"],
    auto_delete && ["Auto-delete", "with its last binding"],
    delay_header != null && ["Delay header", userText(delay_header)],
    owner != null && ["Owner", userText(owner)],
    storedNameFact(name),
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

/** @type {(source: ExchangeView, page: Page<Binding>) => Child} */
function bindingList(source, { rows, next, token, search }) {
  if (source.bindings === 0) return empty("No bindings", "Bind a topic to give it the messages that match.");

  /** @type {Column<Binding>[]} */
  const columns = [
    { title: "Destination", cell: destination },
    { title: "Kind", class: "optional", cell: ({ topic }) => badge(topic ? "topic" : "exchange") },
    { title: "Matches", cell: (binding) => condition(binding, source.type) },
    { title: "Action", class: "number", cell: (binding) => unbindButton(source, binding) },
  ];
  const list = table("Bindings", columns, rows, (binding) => JSON.stringify(binding));
  return [search && rows.length === 0 ? noMatch("binding", search, next) : list, tokenPager(token, next, { search })];
}

/** @type {(binding: Binding) => Child} */
const destination = ({ topic, exchange }) => (topic ? topicLink(topic) : exchangeLink(exchange ?? ""));
