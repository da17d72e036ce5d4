// The lists of topics: all of them, and those that have dead letters.

import { backlogOf, balanceBar } from "../components/balance.js";
import { newTopicButton } from "../components/create.js";
import { topicLink } from "../components/names.js";
import { noMatch, searchBox, searchIn } from "../components/search.js";
import { loadSummary, missingNotice, noWorkingTopics } from "../components/shards.js";
import { badge, card, empty, figure, heading, muted, pager, table } from "../components/widgets.js";
import { h } from "../lib/dom.js";
import { count, duration, plural, size } from "../lib/format.js";
import { live } from "../lib/live.js";
import { PAGE_SIZE } from "../lib/paging.js";
import { rate } from "../lib/rates.js";
import { pageIn, topicUrl, withQuery } from "../lib/urls.js";

/** @import { Column } from "../components/widgets.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { TopicRow } from "#api" */
/** @import { Summary } from "../components/shards.js" */
/** @import { Route } from "../lib/urls.js" */

/** @type {(route: Route) => Child} */
export function topicsPage({ signal, query }) {
  const list = live(
    signal,
    async (reader) => {
      const search = searchIn(query);
      const sort = query.get("sort") ?? undefined;
      const page = pageIn(query);
      const summary = await loadSummary(reader, { search, sort, offset: (page - 1) * PAGE_SIZE, limit: PAGE_SIZE });
      return { summary, search, sort, page };
    },
    (list) => [missingNotice(list.summary), topicList(list)],
  );
  return [heading("Topics", { actions: [searchBox(signal, "Search topics", query), newTopicButton()] }), list];
}

/** @type {(list: { summary: Summary, search?: string, sort?: string, page: number }) => Child} */
function topicList({ summary, search, sort = "name", page }) {
  if (summary.topic_count === 0) {
    const first =
      summary.missing.length > 0
        ? noWorkingTopics()
        : empty("No topics yet", "Create one, then publish a test message to it.");
    return h("div", { class: "card" }, search ? noMatch("topic", search) : first);
  }
  /** @type {(key: string) => Column<TopicRow>["sort"]} */
  const by = (key) => ({
    href: withQuery({ search, sort: key }),
    order: key !== sort ? undefined : key === "name" ? "ascending" : "descending",
  });
  /** @type {Column<TopicRow>[]} */
  const columns = [
    { title: "Topic", sort: by("name"), cell: (row) => [topicLink(row.topic), pauseBadge(row)] },
    { title: "Balance", class: "optional bar-cell", cell: (row) => (row.groups ? balanceBar(row) : muted("no group")) },
    { title: "Backlog", class: "number", sort: by("depth"), cell: (row) => figure(backlogOf(row)) },
    { title: "Pending", class: "number optional", cell: (row) => figure(row.ready) },
    { title: "Running", class: "number optional", cell: (row) => figure(row.in_flight) },
    { title: "Delayed or retrying", class: "number optional", cell: (row) => figure(row.scheduled) },
    {
      title: "Oldest",
      class: "number optional",
      cell: ({ oldest_ready_s: age }) => (age ? duration(age * 1000) : muted("–")),
    },
    { title: "Consumers", class: "number", cell: consumers },
    { title: "Dead letters", class: "number", sort: by("dead_letters"), cell: deadLetterLink },
    { title: "Published/s", class: "number optional", cell: (row) => rate(`${row.topic} stored`, row.stored) },
    { title: "Acked/s", class: "number optional", cell: (row) => rate(`${row.topic} acked`, row.delivered) },
    { title: "Size", class: "number optional", sort: by("bytes"), cell: (row) => size(row.bytes) },
  ];
  return card(plural(summary.topic_count, "topic"), [
    table("Topics", columns, summary.topics, (row) => row.topic),
    pager({ page, size: PAGE_SIZE, total: summary.topic_count }, (page) => withQuery({ search, sort, page })),
  ]);
}

/** @type {(row: TopicRow) => Child} */
const consumers = ({ consumers, ready }) => (consumers === 0 && ready ? badge("none", "warn") : figure(consumers));

/** @type {(row: TopicRow) => Child} */
function pauseBadge({ groups, paused_groups: paused }) {
  if (!paused) return undefined;
  return [" ", badge(paused === groups ? "paused" : `${count(paused)} of ${count(groups)} paused`, "warn")];
}

/** @type {(row: TopicRow) => Child} */
const deadLetterLink = ({ topic, dead_letters }) =>
  dead_letters ? h("a", { class: "alarm", href: topicUrl(topic, "dead-letters") }, count(dead_letters)) : figure(0);

/** @type {(route: Route) => Child} */
export function deadLetterTopicsPage({ signal }) {
  /** @type {(summary: Summary) => Child} */
  const view = ({ topics, totals }) => {
    const rows = topics.filter((row) => row.dead_letters > 0);
    if (rows.length === 0) return h("div", { class: "card" }, noDeadLetters());
    const list = table(
      "Topics with dead letters",
      [
        { title: "Topic", cell: ({ topic }) => topicLink(topic, "dead-letters") },
        { title: "Dead letters", class: "number", cell: (row) => count(row.dead_letters) },
        { title: "Backlog", class: "number", cell: (row) => figure(backlogOf(row)) },
      ],
      rows,
      (row) => row.topic,
    );
    const more = rows.length === PAGE_SIZE && h("a", { href: "#/topics?sort=dead_letters&page=2" }, "More topics");
    return card(plural(totals.dead_letters, "dead letter"), list, more);
  };
  const list = live(
    signal,
    (reader) => loadSummary(reader, { sort: "dead_letters", limit: PAGE_SIZE }),
    (summary) => [missingNotice(summary), view(summary)],
  );
  return [heading("Dead letters"), list];
}

/** @type {() => HTMLElement} */
export const noDeadLetters = () =>
  empty("No dead letters", "A message becomes one when its last attempt fails, or when a consumer rejects it.");
