// Browses and searches the messages of a topic, newest first, without leasing them.

import { select } from "../components/form.js";
import { liveSearch, nothingFound } from "../components/live-search.js";
import { preview, textOrHex, typeOf } from "../components/message.js";
import { topicFrame } from "../components/topic-frame.js";
import { card, copyableId, empty, field, muted, pageLink, table, turnLinks, userText } from "../components/widgets.js";
import { jobSearch } from "../jobs/listing.js";
import { stateBadge, STATES } from "../jobs/states.js";
import { chooseGroup, topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { capitalized, dateTime, position, size } from "../lib/format.js";
import { live } from "../lib/live.js";
import { may } from "../lib/session.js";
import { messageUrl, numberIn, withQuery } from "../lib/urls.js";

/** @import { Column } from "../components/widgets.js" */
/** @import { Listed } from "../jobs/listing.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Search } from "../lib/search.js" */
/** @import { TopicView } from "#api" */
/** @import { MessagePreview } from "../lib/api.js" */
/** @import { Route } from "../lib/urls.js" */

/** @typedef {MessagePreview & { job: Listed["jobs"][number] }} Row */
/** @typedef {{ about: TopicView, groups: string[], group?: string }} Choices */

const CONDITIONS = ["key", "header", "text", "state"];
const STATE_LABELS = Object.fromEntries([...STATES, "unreadable", "ended"].map((state) => [state, capitalized(state)]));

/** @type {(route: Route) => Child} */
export function messagesPage(route) {
  const { signal, topic, query } = route;
  /** @type {(reader: Reader) => Promise<Choices>} */
  const load = async (reader) => ({
    about: await reader.get(topicPath(topic)),
    ...(await chooseGroup(topic, reader, query.get("group"))),
  });

  const content = live(signal, load, (choices) => browser(route, choices), { once: true });
  return topicFrame(topic, "Messages", content);
}

/** The filters replace only the list, so that they keep the focus. @type {(route: Route, choices: Choices) => Child} */
function browser({ signal, topic, query }, choices) {
  const results = h("div");
  let replaced = new AbortController();

  /** @type {(query: URLSearchParams) => void} */
  const show = (query) => {
    replaced.abort();
    replaced = new AbortController();
    results.replaceChildren(
      list(AbortSignal.any([signal, replaced.signal]), topic, query.get("group") ?? choices.group, query),
    );
  };
  show(query);
  return card("Messages", [filters(choices, query, show), results]);
}

/** @type {(choices: Choices, query: URLSearchParams, show: (query: URLSearchParams) => void) => HTMLElement} */
function filters({ about, groups, group }, query, show) {
  /** @type {(values: (string | number)[], current?: string | null) => HTMLElement[]} */
  const options = (values, current) =>
    values.map(String).map((value) => h("option", { selected: value === current }, value));
  const indexes = about.partition_stats.map(({ index }) => index);
  const controls = {
    key: h("input", { type: "search", spellcheck: "false", value: query.get("key") ?? "" }),
    header: h("input", { type: "search", spellcheck: "false", value: query.get("header") ?? "" }),
    text: h("input", { type: "search", spellcheck: "false", value: query.get("text") ?? "" }),
    state: select({ "": "Any", ...STATE_LABELS }, query.get("state") ?? ""),
    group: h("select", {}, options(groups, group)),
    partition: h("select", {}, h("option", { value: "" }, "All"), options(indexes, query.get("partition"))),
    to: h("input", { type: "number", min: 1, max: 1e14 }),
  };

  /** @type {(event: Event) => void} */
  const apply = (event) => {
    event.preventDefault();
    const chosen = new URLSearchParams();
    for (const [name, { value }] of Object.entries(controls)) {
      if (value) chosen.set(name, name === "to" ? String(Number(value)) : value);
    }

    history.replaceState(null, "", withQuery(Object.fromEntries(chosen)));
    show(chosen);
  };
  for (const control of [controls.state, controls.group, controls.partition]) control.onchange = apply;

  return h(
    "form",
    { class: "fields", role: "search", onsubmit: apply },
    field("Key", controls.key),
    field("Header or property", controls.header),
    field("Text in the payload", controls.text),
    groups.length > 0 && field("State", controls.state),
    groups.length > 1 && field("In group", controls.group),
    field(about.max_priority ? "Priority" : "Partition", controls.partition),
    field("Go to sequence", controls.to),
    h("button", {}, "Search"),
  );
}

/** @type {(signal: AbortSignal, topic: string, group: string | undefined, query: URLSearchParams) => HTMLElement} */
function list(signal, topic, group, query) {
  if (!may("read", topic)) return empty("Not available", "Browsing messages needs the read grant.");

  const conditions = {
    ...Object.fromEntries([...CONDITIONS, "page_token"].map((name) => [name, query.get(name) || undefined])),
    order: "newest",
    group,
    partition: numberIn(query, "partition"),
    to_sequence: numberIn(query, "to"),
  };
  /** @type {(search: Search<Listed>) => Child} */
  const view = (search) => {
    const rows = search.pages
      .flatMap(({ jobs }) => jobs)
      .flatMap((job) => (job.message ? { ...job.message, job } : []));
    return [
      rows.length > 0
        ? table("Messages", columns(topic, group, rows), rows, ({ job }) => position(job.partition, job.sequence))
        : nothing(query, search),
      paging(query, search),
    ];
  };
  return liveSearch(signal, () => jobSearch(topicPath(topic, "jobs"), conditions), view);
}

/** @type {(topic: string, group: string | undefined, rows: Row[]) => Column<Row>[]} */
function columns(topic, group, rows) {
  /** @type {(Column<Row> | false)[]} */
  const all = [
    {
      title: "Message",
      class: "tight",
      cell: ({ job: { partition, sequence } }) =>
        h("a", { href: messageUrl(topic, partition, sequence, group) }, position(partition, sequence)),
    },
    group !== undefined && { title: "State", class: "tight", cell: ({ job }) => stateBadge(job) },
    rows.some(({ priority }) => priority != null) && {
      title: "Priority",
      class: "number optional",
      cell: ({ priority }) => String(priority ?? 0),
    },
    { title: "Stored", class: "tight optional", cell: ({ timestamp }) => dateTime(timestamp * 1000) },
    rows.some(({ job }) => job.due_at_ms != null) && {
      title: "Due",
      class: "tight optional",
      cell: ({ job: { due_at_ms } }) => due_at_ms != null && dateTime(due_at_ms),
    },
    {
      title: "Key",
      class: "key optional",
      cell: ({ key, key_encoding }) => (key ? textOrHex(key, key_encoding) : muted("none")),
    },
    rows.some(typeOf) && {
      title: "Type",
      class: "key optional",
      cell: (message) => userText(typeOf(message) ?? ""),
    },
    { title: "Payload", class: "grow", cell: preview },
    { title: "Size", class: "number optional", cell: (message) => size(message.payload_bytes) },
    rows.some(({ job }) => job.id) && {
      title: "Job id",
      class: "tight optional",
      cell: ({ job }) => job.id && copyableId(job.id),
    },
  ];
  return all.filter((column) => column !== false);
}

/** @type {(query: URLSearchParams, search: Search<Listed>) => HTMLElement} */
function nothing(query, search) {
  const isOlder = query.has("to") || query.has("page_token");
  if (CONDITIONS.some((name) => query.has(name)))
    return nothingFound(
      search,
      `No ${isOlder ? "older " : ""}message matches`,
      query.has("key") && "A key must match exactly.",
    );
  if (isOlder && !query.has("partition")) return nothingFound(search, "No older messages are retained");
  return nothingFound(
    search,
    query.has("partition") ? "No messages in this partition" : "No messages",
    "New messages appear here. Browsing does not lease them.",
  );
}

/** @type {(query: URLSearchParams, search: Search<Listed>) => HTMLElement} */
function paging(query, { isFinished, next }) {
  const kept = Object.fromEntries(query);
  const newest = withQuery({ ...kept, to: undefined, page_token: undefined });
  return h(
    "nav",
    { class: "pager", "aria-label": "Pages" },
    pageLink("Newest", (query.has("to") || query.has("page_token")) && newest),
    turnLinks("Newer", "Older", isFinished && Boolean(next) && withQuery({ ...kept, page_token: next })),
  );
}
