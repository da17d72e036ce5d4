// A topic's dead letters, grouped by their errors. Selecting an error, or any other filter, lists its dead letters.

import { errorGroups, errorText } from "../components/error-groups.js";
import { liveSearch, nothingFound } from "../components/live-search.js";
import { textOrHex } from "../components/message.js";
import { topicLink } from "../components/names.js";
import { progress, settleButtons } from "../components/settle.js";
import { topicFrame } from "../components/topic-frame.js";
import { holdNotices, loadHolds } from "../components/waiting.js";
import { badge, card, copyableId, muted, table, tokenPager } from "../components/widgets.js";
import { filterForm, filterIn, isFiltered } from "../jobs/filter.js";
import { deadLetterGroupPath, topicId, topicPath, unlessMissing } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, dateTime, firstLine, plural, position, words } from "../lib/format.js";
import { live } from "../lib/live.js";
import { Search, totals } from "../lib/search.js";
import { topicUrl, withQuery } from "../lib/urls.js";
import { noDeadLetters } from "./topics.js";

/** @import { Column } from "../components/widgets.js" */
/** @import { Filter } from "../jobs/filter.js" */
/** @import { DeadLetterPreview } from "../lib/api.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { DeadLetterMatches, DeadLetterProgress, GroupView, JobCount } from "#api" */
/** @import { Route } from "../lib/urls.js" */

/** @typedef {{ topic: string, id: string, filter: Filter }} Selection */
/** @typedef {Omit<DeadLetterMatches, "dead_letters"> & { dead_letters: DeadLetterPreview[] }} Matches */

/** @type {(route: Route) => Child} */
export function deadLettersPage({ signal, topic, query }) {
  const filter = filterIn(query);
  const token = query.get("page_token") ?? undefined;
  /** @type {(id: string) => Child} */
  const view = (id) => [
    filterForm(filter, withQuery),
    live(
      signal,
      (reader) => notices(reader, topic),
      (found) => found,
    ),
    token === undefined && errorList(signal, { topic, id, filter }),
    isFiltered(filter) && letterList(signal, { topic, id, filter }, token),
  ];
  return topicFrame(
    topic,
    "Dead letters",
    live(signal, (reader) => topicId(topic, reader), view, { once: true }),
  );
}

/** @type {(reader: Reader, topic: string) => Promise<Child>} */
async function notices(reader, topic) {
  /** @type {DeadLetterProgress} */
  const { running } = await reader.get(topicPath(topic, "dlq", "progress"));
  /** @type {{ sqs: { dead_letter_queue: string } | null }} */
  const { sqs } = await reader.get(topicPath(topic, "sqs"));
  // The dead-letter topic is created with the first dead letter.
  /** @type {GroupView | undefined} */
  const group = await unlessMissing(reader.get(deadLetterGroupPath(topic)));

  const holds = group?.depth ? await loadHolds(reader, `$dlq.${topic}`) : [];
  return [
    sqs && targetNotice(sqs.dead_letter_queue),
    holdNotices(`$dlq.${topic}`, holds),
    running && runningCard(running),
  ];
}

/** @type {(target: string) => HTMLElement} */
const targetNotice = (target) =>
  h(
    "p",
    { class: "notice info" },
    h(
      "span",
      {},
      "A redrive policy moves the dead letters of the group default to the topic ",
      topicLink(target, "messages"),
      ".",
    ),
  );

/** @type {(running: NonNullable<DeadLetterProgress["running"]>) => Child} */
function runningCard({ action, done, remaining, waiting_for }) {
  const title = action === "purge" ? "A purge is running" : "A redrive is running";
  return card(title, progress(done, done + remaining, waiting_for));
}

/** @type {(signal: AbortSignal, selection: Selection) => HTMLElement} */
function errorList(signal, selection) {
  const { topic, filter } = selection;
  const groups = errorGroups({
    url: (error_group) => withQuery({ ...filter, error_group }),
    actions: (error_group) => settleButtons({ ...selection, filter: { ...filter, error_group } }),
  });

  /** @type {(search: Search<JobCount>) => Child} */
  const view = (search) => {
    const found = totals(search);
    if (found.count > 0) {
      const title = `${search.isComplete ? "" : "≥ "}${plural(found.count, "dead letter")}`;
      return card(title, groups(found, search.isComplete), settleButtons(selection, " all"));
    }
    const none = search.isComplete ? noDeadLetters() : nothingFound(search, "");
    return !isFiltered(filter) && h("div", { class: "card" }, none);
  };
  /** @type {() => Search<JobCount>} */
  const start = () => new Search(topicPath(topic, "dlq", "count"), filter);
  return liveSearch(signal, start, view);
}

/** @type {(signal: AbortSignal, selection: Selection, token?: string) => HTMLElement} */
function letterList(signal, { topic, filter }, token) {
  /** @type {(page: Matches) => DeadLetterPreview[]} */
  const lettersOf = (page) => page.dead_letters;
  const query = { ...filter, max_payload_bytes: 0, page_token: token };

  /** @type {(search: Search<Matches>) => Child} */
  const view = (search) => {
    const letters = search.pages.flatMap(lettersOf);
    return [
      letters.length > 0
        ? table("Dead letters", columns(topic), letters, ({ message }) => position(message.partition, message.sequence))
        : nothingFound(search, `No ${token ? "further " : ""}dead letter matches`),
      tokenPager(token, (search.isFinished && search.next) || "", filter),
    ];
  };
  const start = () => new Search(topicPath(topic, "dlq", "search"), query, lettersOf);
  return h("div", { class: "card" }, liveSearch(signal, start, view));
}

/** @type {(topic: string) => Column<DeadLetterPreview>[]} */
const columns = (topic) => [
  {
    // The dead letter's own position would name another job in the search box and in the clients.
    title: "Message",
    class: "tight",
    cell: ({ message: { partition, sequence }, origin }) =>
      h(
        "a",
        { href: topicUrl(topic, "dead-letters", partition, sequence) },
        position(origin.partition, origin.sequence),
      ),
  },
  { title: "Failed", class: "tight optional", cell: ({ message }) => dateTime(message.timestamp * 1000) },
  { title: "Group", class: "tight", cell: ({ origin }) => origin.path.split("/")[1] },
  {
    title: "Key",
    class: "key optional",
    cell: ({ message: { key, key_encoding } }) => (key ? textOrHex(key, key_encoding) : muted("none")),
  },
  { title: "Reason", class: "tight optional", cell: ({ reason }) => badge(words(reason), "bad") },
  { title: "Error text", class: "grow", cell: ({ error }) => errorText(firstLine(error)) },
  { title: "Attempts", class: "number optional", cell: ({ attempts }) => count(attempts) },
  { title: "Job id", class: "tight optional", cell: ({ job_id }) => (job_id ? copyableId(job_id) : muted("unknown")) },
];
