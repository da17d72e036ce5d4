// Browses and searches the messages of a topic, newest first, without leasing them.

import { select } from "../components/form.js";
import { headerLines, preview, textOrHex, typeOf } from "../components/message.js";
import { topicFrame } from "../components/topic-frame.js";
import {
  button,
  card,
  copyableId,
  empty,
  field,
  muted,
  pageLink,
  table,
  turnLinks,
  userText,
} from "../components/widgets.js";
import { stateBadge } from "../jobs/states.js";
import { ApiError, chooseGroup, topicPath } from "../lib/api.js";
import { fromBase64, hex } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { dateTime, plural, position, size } from "../lib/format.js";
import { live, refresh } from "../lib/live.js";
import { Cursor, scanMessages } from "../lib/message-scan.js";
import { contains } from "../lib/names.js";
import { messageUrl, numberIn, withQuery } from "../lib/urls.js";

/** @import { Column } from "../components/widgets.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Step } from "../lib/message-scan.js" */
/** @import { GroupView, TopicView } from "#api" */
/** @import { MessagePreview } from "../lib/api.js" */
/** @import { Route } from "../lib/urls.js" */

/** @typedef {{ about: TopicView, groups: string[], group?: string }} Choices */

const UNSETTLED = {
  pending: "Pending",
  delayed: "Delayed",
  retrying: "Retrying",
  running: "Running",
  unreadable: "Unreadable",
};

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
    state: select({ "": "Any", ...UNSETTLED, ended: "Ended" }, query.get("state") ?? ""),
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
    groups.length > 0 && field("State", controls.state),
    groups.length > 1 && field("In group", controls.group),
    field(about.max_priority ? "Priority" : "Partition", controls.partition),
    field("Go to sequence", controls.to),
    h("button", {}, "Search"),
  );
}

/** @type {(signal: AbortSignal, topic: string, group: string | undefined, query: URLSearchParams) => HTMLElement} */
function list(signal, topic, group, query) {
  /** @type {Step | undefined} */
  let last;
  const readAgain = () => {
    last = undefined;
    refresh();
  };

  /** @type {(reader: Reader) => Promise<Step>} */
  const load = async (reader) => {
    if (!last || last.isCheap) last = await search(reader, topic, group, query);
    return last;
  };

  return live(signal, load, (step) => [
    step.messages.length > 0
      ? table("Messages", columns(topic, group, step), step.messages, ({ partition, sequence }) =>
          position(partition, sequence),
        )
      : nothing(query, step),
    paging(query, step),
    !step.isCheap &&
      h(
        "p",
        { class: "notice info" },
        "This list is costly to read, so it does not refresh.",
        button("Read again", readAgain),
      ),
  ]);
}

/** @type {(reader: Reader, topic: string, group: string | undefined, query: URLSearchParams) => Promise<Step>} */
async function search(reader, topic, group, query) {
  const key = query.get("key");
  const header = query.get("header");
  const state = query.get("state");
  const chosen = numberIn(query, "partition");

  /** @type {TopicView} */
  const about = await reader.get(topicPath(topic));
  const partitions = about.partition_stats.filter(({ index }) => index === (chosen ?? index));
  if (partitions.length === 0) throw new ApiError("No such partition.", 404);

  /** @type {{ groups: GroupView[] }} */
  const { groups } = state && state in UNSETTLED ? await reader.get(topicPath(topic, "groups")) : { groups: [] };
  const floors = new Map(
    groups.find((row) => row.group === group)?.partitions.map((row) => [row.partition, row.floor]),
  );

  // `to` has one sequence for each partition, or one for all.
  const ends = query
    .get("to")
    ?.match(/\d{1,15}/g)
    ?.map(Number) ?? [Infinity];
  const cursors = partitions.map(
    (partition, index) =>
      new Cursor(partition, { from: floors.get(partition.index) ?? 1, to: ends[ends.length > 1 ? index : 0] ?? 0 }),
  );
  return scanMessages(
    { topic, group, reader },
    cursors,
    (message) =>
      (!key || keyOf(message) === key) &&
      (!state || message.state_name === state) &&
      (!header || headerLines(message).some((line) => contains(unspaced(line), unspaced(header)))),
  );
}

/** @type {(header: string) => string} */
const unspaced = (header) => header.replace(/ *: */g, ":");

/** The key as the list shows it. @type {(message: MessagePreview) => string} */
const keyOf = ({ key, key_encoding }) => (key && key_encoding ? hex(fromBase64(key)) : (key ?? ""));

/** @type {(query: URLSearchParams) => boolean} */
const isSearch = (query) => query.has("key") || query.has("header") || query.has("state");

/** @type {(topic: string, group: string | undefined, step: Step) => Column<MessagePreview>[]} */
function columns(topic, group, { messages }) {
  /** @type {(name: keyof MessagePreview) => boolean} */
  const has = (name) => messages.some((message) => name in message);
  /** @type {(Column<MessagePreview> | false)[]} */
  const all = [
    {
      title: "Message",
      class: "tight",
      cell: ({ partition, sequence }) =>
        h("a", { href: messageUrl(topic, partition, sequence, group) }, position(partition, sequence)),
    },
    has("state_name") && {
      title: "State",
      class: "tight",
      cell: ({ state_name }) => state_name && stateBadge({ state_name }),
    },
    has("priority") && { title: "Priority", class: "number optional", cell: ({ priority }) => String(priority ?? 0) },
    { title: "Stored", class: "tight optional", cell: ({ timestamp }) => dateTime(timestamp * 1000) },
    has("due_at_ms") && {
      title: "Due",
      class: "tight optional",
      cell: ({ due_at_ms }) => due_at_ms != null && dateTime(due_at_ms),
    },
    {
      title: "Key",
      class: "key optional",
      cell: ({ key, key_encoding }) => (key ? textOrHex(key, key_encoding) : muted("none")),
    },
    messages.some(typeOf) && {
      title: "Type",
      class: "key optional",
      cell: (message) => userText(typeOf(message) ?? ""),
    },
    { title: "Payload", class: "grow", cell: preview },
    { title: "Size", class: "number optional", cell: (message) => size(message.payload_bytes) },
    has("id") && { title: "Job id", class: "tight optional", cell: ({ id }) => id && copyableId(id) },
  ];
  return all.filter((column) => column !== false);
}

/** Claims no more than what was read. @type {(query: URLSearchParams, step: Step) => HTMLElement} */
function nothing(query, { rest }) {
  if (rest) return empty("No match so far", "Press Older to search further back.");
  if (isSearch(query))
    return empty(
      query.has("to") ? "No older message matches" : "No message matches",
      query.has("key") && "A key must match exactly.",
    );
  if (query.has("to") && !query.has("partition")) return empty("No older messages are retained");
  return empty(
    query.has("partition") ? "No messages in this partition" : "No messages",
    "New messages appear here. Browsing does not lease them.",
  );
}

/** @type {(query: URLSearchParams, step: Step) => HTMLElement} */
function paging(query, { examined, rest }) {
  /** @type {(to?: string) => string} */
  const url = (to) => withQuery({ ...Object.fromEntries(query), to });
  return h(
    "nav",
    { class: "pager", "aria-label": "Pages" },
    muted(isSearch(query) && `Searched ${plural(examined, "message")}.`),
    pageLink("Newest", query.has("to") && url()),
    turnLinks("Newer", "Older", rest && url(rest.join("-"))),
  );
}
