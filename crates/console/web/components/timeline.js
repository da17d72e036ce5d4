// The history of one message: every delivery with its cause, and how each ended (P7).

import { topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { capitalized, count, dateTime, plural, preciseClock, words } from "../lib/format.js";
import { live } from "../lib/live.js";
import { nameText, parseName, pathText } from "../lib/names.js";
import { messageUrl, topicUrl } from "../lib/urls.js";
import { messageLink, waitReasons } from "./waiting.js";
import { badge, card, copyableId, foldedText, muted } from "./widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { TraceEvent, TraceView } from "#api" */
/** @import { Tone } from "./widgets.js" */

/** Why a message is delivered again. @type {Record<string, string>} */
export const CAUSES = {
  nacked: "a consumer nacked it",
  lease_expired: "its lease expired",
  consumer_lost: "its consumer was lost",
  released: "a consumer released or postponed it",
  redriven: "it was redriven",
  replayed: "its group was rewound",
};

/** @type {Record<string, [string, Tone]>} */
const STANDINGS = {
  pending: ["pending", "info"],
  leased: ["leased", "info"],
  scheduled: ["scheduled", "warn"],
  unreadable: ["unreadable", "bad"],
  acked: ["acked", "good"],
  copied: ["copied", "good"],
  dead: ["dead letter", "bad"],
  not_owed: ["before its start", "plain"],
};

/** @type {(state: string) => HTMLElement} */
export const stateBadge = (state) => badge(...(STANDINGS[state] ?? [state, "plain"]));

/** @typedef {{ topic: string, partition: number, sequence: number, group?: string }} Subject The page already has the status in `group`. */

/** A message that is retried without limit has an unbounded history. */
const EVENTS_MAX = 200;
/** The detail of a death is `sequence N of TOPIC: ERROR`. */
const DEAD_LETTER_TOPIC = /(?<=^sequence \d+ of )\S+(?=: |$)/;

/**
 * A trace scans the history of the whole partition, so it is refreshed less often when that is long.
 * @param {AbortSignal} signal
 * @param {Subject} subject
 * @returns {HTMLElement}
 */
export function timeline(signal, subject) {
  const { topic, partition, sequence } = subject;
  return live(
    signal,
    (reader) => reader.get(topicPath(topic, "trace"), { partition, sequence }),
    view.bind(null, subject),
    { isCostly: true },
  );
}

/** @type {(subject: Subject, trace: TraceView) => Child} */
function view(subject, { events, standing = [], message_id }) {
  const { topic, partition, sequence, group: shown } = subject;
  const paths = new Set([...standing, ...events].map(({ path }) => path).filter((path) => path !== "-"));
  const stored = events.filter(({ path }) => path === "-");
  const id = () => message_id != null && copyableId(message_id);
  if (paths.size === 0) return card("Timeline", [id(), list(subject, stored), muted("No group reads this topic yet.")]);
  return [...paths].map((path, index) => {
    const { standing: state, waiting, due_at_ms } = standing.find((row) => row.path === path) ?? {};
    const group = path.split("/")[1];
    const title = group ? `Group ${group}` : `Link ${pathText(path)}`;
    const history = [index === 0 && id(), list(subject, [...stored, ...events.filter((event) => event.path === path)])];
    if (!state || (group && group === shown)) return card(title, history, state && stateBadge(state));

    const due = due_at_ms != null && h("p", {}, `Due at ${dateTime(due_at_ms)}`);
    const link = group && h("a", { href: messageUrl(topic, partition, sequence, group) }, "Status and actions");
    return card(
      title,
      [history, due, group && waiting && waitReasons(topic, group, [waiting])],
      [link, stateBadge(state)],
    );
  });
}

/** @type {(subject: Subject, events: TraceEvent[]) => Child} */
function list(subject, events) {
  /** @type {{ event: TraceEvent, times: number }[]} */
  const runs = [];
  for (const event of events) {
    const last = runs.at(-1);
    if (event.stage === "extended" && last?.event.stage === "extended") last.times++;
    else runs.push({ event, times: 1 });
  }
  const hidden = runs.length - EVENTS_MAX;
  const items = runs.slice(-EVENTS_MAX).map(({ event, times }) => item(subject, event, times));
  return [hidden > 0 && muted(`${plural(hidden, "earlier event")} not shown.`), h("ol", { class: "timeline" }, items)];
}

/** @type {(subject: Subject, event: TraceEvent, times: number) => HTMLElement} */
function item(subject, event, times) {
  const { time_ms, stage, attempt, delivery_id, detail, counterpart: other } = event;
  const [title, tone] = describe(event);
  const delivery = stage === "leased" && `Attempt ${count(attempt ?? 1)}, delivery ${count(delivery_id ?? 0)}`;
  const copy =
    other &&
    h(
      "a",
      { href: topicUrl(other.topic, "messages", other.partition, other.sequence) },
      detail?.replace(other.topic, () => nameText(other.topic)),
    );
  const isError = !copy && (stage === "lease_ended" || stage === "dead");
  const note = copy ?? successor(subject, event) ?? [delivery, detail].filter(Boolean).join(", ");
  return h(
    "li",
    { class: tone },
    h("strong", {}, title, times > 1 && ` ${count(times)} times`),
    time_ms > 0 && h("time", { title: dateTime(time_ms) }, when(time_ms)),
    isError
      ? detail &&
          foldedText(stage === "dead" ? detail.replace(DEAD_LETTER_TOPIC, (name) => parseName(name).name) : detail)
      : note && h("p", {}, note),
  );
}

/** A link to the message that superseded this one, which is in the same partition. @type {(subject: Subject, event: TraceEvent) => Child} */
function successor({ topic, partition }, { path, cause, detail }) {
  const sequence = cause === "superseded" && /\bby sequence (\d+)$/.exec(detail ?? "")?.[1];
  return sequence ? ["Replaced by ", messageLink(topic, partition, Number(sequence), path.split("/")[1])] : undefined;
}

/** @type {(ms: number) => string} */
const when = (ms) => (new Date(ms).toDateString() === new Date().toDateString() ? preciseClock(ms) : dateTime(ms));

/** @type {(event: TraceEvent) => [string, Tone]} */
function describe({ stage, cause }) {
  const reason = words(cause ?? "");
  /** @type {Record<string, [string, Tone]>} */
  const stages = {
    leased: [cause === "first" ? "Delivered" : `Delivered again because ${CAUSES[cause ?? ""] ?? reason}`, "info"],
    extended: ["Lease extended", "plain"],
    lease_ended: [capitalized(reason), "warn"],
    acked: ["Acked", "good"],
    dead: [`Became a dead letter: ${reason}`, "bad"],
    dropped: [reason ? `Dropped: ${reason}` : "Dropped", "plain"],
    copied: ["Copied", "good"],
  };
  return stages[stage] ?? [capitalized(words(stage)), "plain"];
}
