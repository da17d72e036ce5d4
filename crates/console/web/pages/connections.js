// The client connections of all nodes, and one connection with its channels and consumers.

import { dangerDialog } from "../components/form.js";
import { topicLink } from "../components/names.js";
import { noMatch, searchBox, searchIn } from "../components/search.js";
import {
  button,
  card,
  empty,
  figure,
  heading,
  muted,
  table,
  tokenPager,
  userText,
  wideFacts,
} from "../components/widgets.js";
import { protocolBadge } from "../components/workers.js";
import { request, unlessMissing } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, dateTime, duration, plural } from "../lib/format.js";
import { live } from "../lib/live.js";
import { PAGE_SIZE } from "../lib/paging.js";
import { topicUrl } from "../lib/urls.js";

/** @import { Column } from "../components/widgets.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { ChannelView, ConnectionPage, ConnectionView, ConsumerView } from "#api" */
/** @import { Route } from "../lib/urls.js" */

/** A connection can have thousands of channels and consumers. */
const ROWS_MAX = 200;

/** @type {Column<ConnectionView>[]} */
const COLUMNS = [
  { title: "Address", class: "tight", cell: ({ id, address }) => h("a", { href: `#/connections/${id}` }, address) },
  { title: "Protocol", class: "tight", cell: ({ protocol }) => protocolBadge(protocol) },
  { title: "Client", class: "grow", cell: ({ client }) => optionalText(client) },
  { title: "User", class: "key optional", cell: ({ user }) => optionalText(user) },
  { title: "Vhost", class: "key optional", cell: ({ vhost }) => optionalText(vhost) },
  { title: "Node", class: "number optional", cell: ({ node }) => String(node) },
  { title: "Channels", class: "number optional", cell: (row) => figure(row.channel_count) },
  { title: "Consumers", class: "number optional", cell: (row) => figure(row.consumer_count) },
  // The browser's clock may be behind the node's.
  { title: "Age", class: "number optional", cell: (row) => duration(Math.max(Date.now() - row.connected_at_ms, 1000)) },
];

/** @type {Column<ChannelView>[]} */
const CHANNEL_COLUMNS = [
  { title: "Channel", cell: ({ number }) => String(number) },
  {
    title: "Mode",
    cell: ({ confirms, transactional }) => (transactional ? "transactions" : confirms ? "confirms" : muted("–")),
  },
  { title: "Unacked", class: "number", cell: ({ unacked }) => figure(unacked) },
];

/** @type {Column<ConsumerView>[]} */
const CONSUMER_COLUMNS = [
  { title: "Topic", cell: ({ topic }) => topicLink(topic) },
  { title: "Group", cell: ({ topic, group }) => h("a", { href: topicUrl(topic, "groups", group) }, group) },
  { title: "Member", class: "tight optional", cell: ({ member }) => h("code", {}, member) },
];

/** @type {Column<ConsumerView>[]} */
const AMQP_COLUMNS = [
  { title: "Tag", cell: ({ tag }) => optionalText(tag) },
  { title: "Channel", class: "number optional", cell: ({ channel }) => String(channel ?? "–") },
  { title: "Prefetch", class: "number", cell: ({ prefetch }) => (prefetch ? count(prefetch) : muted("no limit")) },
  { title: "Priority", class: "number optional", cell: ({ priority }) => figure(priority ?? 0) },
];

/** @type {(text: string | null | undefined) => Child} */
const optionalText = (text) => (text ? userText(text) : muted("–"));

/** @type {(id: string) => string} */
const connectionPath = (id) => `v1/connections/${encodeURIComponent(id)}`;

/** @type {(route: Route) => Child} */
export function connectionsPage({ signal, query }) {
  /** @type {(reader: Reader) => Promise<{ page: ConnectionPage, search?: string, token?: string }>} */
  const load = async (reader) => {
    const search = searchIn(query);
    const token = query.get("page_token") ?? undefined;
    return { page: await reader.get("v1/connections", { search, limit: PAGE_SIZE, page_token: token }), search, token };
  };
  const actions = searchBox(signal, "Search connections", query);
  return [heading("Connections", { actions }), live(signal, load, connectionList)];
}

/** @type {(list: { page: ConnectionPage, search?: string, token?: string }) => Child} */
function connectionList({ page, search, token }) {
  const { connections, connection_count, next_page_token: next, missing_nodes: missing = [] } = page;
  const nodes = `${missing.length === 1 ? "node" : "nodes"} ${missing.join(", ")}`;
  const none =
    search && !token ? noMatch("connection", search) : empty(token ? "No further connections" : "No connections");

  return [
    missing.length > 0 && h("p", { class: "notice warn" }, `This list leaves out ${nodes}, which did not respond.`),
    card(plural(connection_count, "connection"), [
      connections.length > 0 ? table("Connections", COLUMNS, connections, ({ id }) => id) : none,
      tokenPager(token, next, { search }),
    ]),
  ];
}

/** @type {(route: Route) => Child} */
export function connectionPage({ signal, connection: id }) {
  /** @type {(reader: Reader) => Promise<ConnectionView | undefined>} */
  const load = (reader) => unlessMissing(reader.get(connectionPath(id)));
  const ended = () =>
    h("div", { class: "card" }, empty("This connection has ended", "A client that reconnects gets a new one."));

  const content = live(signal, load, (connection) => (connection ? details(connection) : ended()));
  return [heading("Connection", { trail: [["Connections", "#/connections"]] }), content];
}

/** @type {(connection: ConnectionView) => Child} */
function details(connection) {
  const { protocol, address, user, client, vhost, node, connected_at_ms, channels = [], consumers = [] } = connection;
  const about = wideFacts(
    ["Protocol", protocolBadge(protocol)],
    ["Client", optionalText(client)],
    ["User", optionalText(user)],
    vhost != null && ["Vhost", userText(vhost)],
    ["Node", String(node)],
    ["Connected", dateTime(connected_at_ms)],
  );

  const columns = protocol === "amqp" ? [...CONSUMER_COLUMNS, ...AMQP_COLUMNS] : CONSUMER_COLUMNS;
  return [
    card(address, about, button("Close the connection…", closeDialog.bind(null, connection), { class: "danger" })),
    listCard("Consumers", columns, consumers, ({ topic, group, member }) => String([topic, group, member])),
    listCard("Channels", CHANNEL_COLUMNS, channels, ({ number }) => String(number)),
  ];
}

/** @type {<Row>(title: string, columns: Column<Row>[], rows: Row[], key: (row: Row) => string) => Child} */
const listCard = (title, columns, rows, key) =>
  rows.length > 0 &&
  card(
    title,
    table(title, columns, rows.slice(0, ROWS_MAX), key),
    rows.length > ROWS_MAX && muted(`The first ${count(ROWS_MAX)} of ${count(rows.length)}`),
  );

/** @type {(connection: ConnectionView) => void} */
function closeDialog({ id, protocol, address, client }) {
  const effect =
    protocol === "http" || protocol === "sqs"
      ? "Its requests in flight fail. Its jobs stay leased until their leases expire."
      : "Its consumers end, and the messages that they hold are delivered again.";
  const text = [client && h("p", {}, userText(client)), h("p", {}, `${effect} Most clients reconnect by themselves.`)];

  dangerDialog(`Close the connection from ${address}`, text, "Close the connection", async () => {
    await unlessMissing(request("DELETE", connectionPath(id)));
    return undefined;
  });
}
