// A topic's dead letters, grouped by reason and error text. Selecting a cause lists its dead letters.

import { textOrHex } from "../components/message.js";
import { topicLink } from "../components/names.js";
import { causeLine, errorText, progress, settleButtons } from "../components/settle.js";
import { topicFrame } from "../components/topic-frame.js";
import { holdNotices, loadHolds } from "../components/waiting.js";
import { badge, button, card, copyableId, empty, muted, pager, table } from "../components/widgets.js";
import { topicPath } from "../lib/api.js";
import { causeKey, readAgain, scanDeadLetters } from "../lib/dead-letter-scan.js";
import { h } from "../lib/dom.js";
import { count, dateTime, firstLine, plural, position, words } from "../lib/format.js";
import { live, refresh } from "../lib/live.js";
import { PAGE_SIZE } from "../lib/paging.js";
import { pageIn, topicUrl, withQuery } from "../lib/urls.js";
import { noDeadLetters } from "./topics.js";

/** @import { Cause, DeadLetterScan } from "../lib/dead-letter-scan.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { DeadLetterProgress, GroupView, RetentionHold } from "#api" */
/** @import { Route } from "../lib/urls.js" */

/** @typedef {{ group: GroupView, scan: DeadLetterScan, running: DeadLetterProgress["running"], holds: RetentionHold[] }} Status */

/** @type {(route: Route) => Child} */
export function deadLettersPage({ signal, topic, query }) {
  const reason = query.get("reason");
  const error = query.get("error") ?? "";
  const page = pageIn(query);
  /** @type {Cause[]} */
  let causes = [];
  /** @type {(loaded: { status?: Status, target?: string }) => Child} */
  const view = ({ status, target }) => {
    if (!status) return target ? targetNotice(target) : h("div", { class: "card" }, noDeadLetters());
    causes = status.scan.causes(causes);
    const cause = causes.find(({ key }) => key === causeKey({ reason: reason ?? "", error }));
    const back = h("a", { href: withQuery({}) }, "All causes");
    const gone = h("div", { class: "card" }, empty(absence(status), back));
    const selected = cause ? letterList(status, cause, page, back) : gone;
    return [
      h(
        "div",
        { class: "contents" },
        target && targetNotice(target),
        holdNotices(`$dlq.${topic}`, status.holds),
        status.running && runningCard(status.running),
      ),
      reason === null ? causeList(status, causes, page) : selected,
      !status.running && coverage(status),
    ];
  };
  return topicFrame(
    topic,
    "Dead letters",
    live(signal, (reader) => load(reader, topic), view),
  );
}

/** @type {(reader: Reader, topic: string) => Promise<{ status?: Status, target?: string }>} */
async function load(reader, topic) {
  /** @type {DeadLetterProgress} */
  const { running } = await reader.get(topicPath(topic, "dlq", "progress"));
  /** @type {{ sqs: { dead_letter_queue: string } | null }} */
  const { sqs } = await reader.get(topicPath(topic, "sqs"));

  const found = await scanDeadLetters(reader, topic);
  const status = found && { ...found, running, holds: await loadHolds(reader, `$dlq.${topic}`) };
  return { status, target: sqs?.dead_letter_queue };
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

/** Claims no more about a missing cause than what was read. @type {(status: Status) => string} */
function absence({ group, scan }) {
  if (scan.unread.length > 0) return `This cause is not among the first ${plural(scan.letters.length, "dead letter")}`;
  return `No dead letters with this cause${scan.isCurrent(group) ? "" : " when they were last read"}`;
}

/** @type {(running: NonNullable<Status["running"]>) => Child} */
function runningCard({ action, done, remaining, waiting_for }) {
  const title = action === "purge" ? "A purge is running" : "A redrive is running";
  return card(title, progress(done, done + remaining, waiting_for));
}

/** It is below the list, or its appearance would push another row under the pointer. @type {(status: Status) => Child} */
function coverage({ group, scan }) {
  const isCurrent = scan.isCurrent(group);
  const isPartial = scan.unread.length > 0;
  if (isCurrent && !isPartial) return undefined;

  const readMore = () => {
    scan.wantsMore = true;
    refresh();
  };
  return h(
    "p",
    { class: `notice pinned ${isCurrent ? "info" : "warn"}` },
    isPartial && `The causes cover the first ${plural(scan.letters.length, "dead letter")}. `,
    !isCurrent && "The dead letters have changed since they were read.",
    h("span", { class: "row" }, button("Read again", readAgain), isPartial && button("Read more", readMore)),
  );
}

/** Marks a count that covers only the dead letters that were read. @type {(scan: DeadLetterScan) => string} */
const atLeast = (scan) => (scan.unread.length > 0 ? "≥ " : "");

/** Acts on the dead letters of a cause, or on all. @type {(status: Status, cause?: Cause) => Child} */
function actions({ group, scan }, cause) {
  const unread = scan.unread.reduce((sum, { depth }) => sum + depth, 0);
  const gap = scan.isCurrent(group)
    ? unread > 0 && `${plural(unread, "dead letter")} ${unread === 1 ? "was" : "were"} not read.`
    : "The topic may have dead letters that were not read.";
  const effect = cause ? "Any of them with this cause stay." : "This includes them, whatever their cause.";

  return settleButtons({
    topic: scan.topic,
    id: scan.id,
    cause,
    places: cause?.letters.map(({ message }) => message),
    errors: cause?.letters.map(({ error }) => error),
    caveat: gap ? `${gap} ${effect}` : undefined,
  });
}

/** @type {(status: Status, causes: Cause[], page: number) => Child} */
function causeList(status, causes, page) {
  const { group, scan } = status;
  const list = table(
    "Causes",
    [
      { title: "Count", class: "number tight", cell: ({ letters }) => atLeast(scan) + count(letters.length) },
      { title: "Reason", class: "tight", cell: ({ reason }) => badge(words(reason), "bad") },
      {
        title: "Error text",
        class: "grow",
        cell: (cause) => h("a", { href: withQuery({ reason: cause.reason, error: cause.error }) }, errorText(cause)),
      },
      {
        title: "Actions",
        class: "number optional",
        cell: (cause) => h("div", { class: "row actions small" }, actions(status, cause)),
      },
    ],
    causes.slice((page - 1) * PAGE_SIZE, page * PAGE_SIZE),
    ({ key }) => key,
  );
  const paging = pager({ page, size: PAGE_SIZE, total: causes.length }, (page) => withQuery({ page }));
  return card(plural(group.depth, "dead letter"), [list, paging], actions(status));
}

/** @type {(status: Status, cause: Cause, page: number, back: Child) => Child} */
function letterList(status, cause, page, back) {
  const { scan } = status;
  const { reason, error, letters } = cause;
  const hasVariants = letters.some((letter) => firstLine(letter.error) !== error);
  const list = table(
    "Dead letters",
    [
      {
        // The dead letter's own position would name another job in the search box and in the clients.
        title: "Message",
        class: "tight",
        cell: ({ message: { partition, sequence }, origin }) =>
          h(
            "a",
            { href: topicUrl(scan.topic, "dead-letters", partition, sequence) },
            position(origin.partition, origin.sequence),
          ),
      },
      { title: "Failed", class: "tight optional", cell: ({ message }) => dateTime(message.timestamp * 1000) },
      { title: "Group", class: "tight", cell: ({ origin }) => origin.path.split("/")[1] },
      {
        title: "Key",
        class: hasVariants ? "key optional" : "grow",
        cell: ({ message: { key, key_encoding } }) => (key ? textOrHex(key, key_encoding) : muted("none")),
      },
      ...(hasVariants ? [{ title: "Error text", class: "grow", cell: errorText }] : []),
      { title: "Attempts", class: "number optional", cell: ({ attempts }) => count(attempts) },
      {
        title: "Job id",
        class: "tight optional",
        cell: ({ job_id }) => (job_id ? copyableId(job_id) : muted("unknown")),
      },
    ],
    letters.slice((page - 1) * PAGE_SIZE, page * PAGE_SIZE),
    ({ message }) => String([message.partition, message.sequence]),
  );
  const paging = pager({ page, size: PAGE_SIZE, total: letters.length }, (page) => withQuery({ reason, error, page }));
  const title = atLeast(scan) + plural(letters.length, "dead letter");
  return card(title, [causeLine(cause), list, paging], [back, actions(status, cause)]);
}
