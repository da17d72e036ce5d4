// The history of one message: every delivery with its cause, and how each ended (P7).

import { stateBadge } from "../jobs/states.js";
import { topicPath, unlessMissing } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { capitalized, count, dateTime, plural, preciseClock, words } from "../lib/format.js";
import { live } from "../lib/live.js";
import { nameText, parseName, pathText } from "../lib/names.js";
import { messageUrl, topicUrl } from "../lib/urls.js";
import { messageLink, waitReasons } from "./waiting.js";
import { card, copyableId, foldedText, muted, userText } from "./widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { JobView, TraceEvent, TraceView } from "#api" */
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

/** The titles of a task's events, by stage or, for the end of an attempt, by cause. @type {Record<string, string>} */
const TASK_EVENTS = {
  stored: "Enqueued",
  leased: "Started",
  nacked: "Failed",
  lease_expired: "Its worker stopped responding",
  consumer_lost: "Its worker was lost",
  released: "Released by its worker",
  postponed: "Delayed",
  acked: "Done",
  dead: "Dead",
  canceled: "Canceled",
  redriven: "Retried",
};

/** @typedef {{ topic: string, partition: number, sequence: number, group?: string, isTask?: boolean }} Subject The page already has the status in `group`. */

/** Events of these stages can come every second, so a series of them is one item. */
const REPEATING = ["extended", "saved"];
/** A message that is retried without limit has an unbounded history. */
const EVENTS_MAX = 200;
/** The detail of a death is `sequence N of TOPIC: ERROR`. */
const DEAD_LETTER = /^(sequence \d+ of )(\S+)(: |$)/;

/**
 * A trace scans the history of the whole partition, so it is refreshed less often when that is long.
 * @param {AbortSignal} signal
 * @param {Subject} subject
 * @returns {HTMLElement}
 */
export const timeline = (signal, subject) =>
  live(signal, (reader) => load(reader, subject), view.bind(null, subject), { isCostly: true });

/** A purge is in the history of the dead letter, so only the job's status tells of it. @type {(reader: Reader, subject: Subject) => Promise<TraceView>} */
async function load(reader, { topic, partition, sequence }) {
  /** @type {TraceView} */
  const trace = await reader.get(topicPath(topic, "trace"), { partition, sequence });
  const status = topicPath(topic, "jobs", String(partition), String(sequence - 1));

  for (const row of trace.standing.filter(({ state_name }) => state_name === "dead")) {
    /** @type {JobView | undefined} */
    const job = await unlessMissing(reader.get(status, { group: row.path.split("/")[1] }));
    const death = trace.events.findLast(({ path }) => path === row.path);
    Object.assign(row, { purged: job?.purged });
    if (job?.purged && death)
      trace.events.push({ ...death, stage: "purged", time_ms: 0, detail: "", counterpart: null });
  }
  return trace;
}

/** @type {(subject: Subject, trace: TraceView) => Child} */
function view(subject, { events, standing, message_id }) {
  const { topic, partition, sequence, group: shown, isTask } = subject;
  const paths = new Set([...standing, ...events].map(({ path }) => path).filter((path) => path !== "-"));
  const stored = events.filter(({ path }) => path === "-");
  const id = () => !isTask && message_id != null && copyableId(message_id);
  if (isTask && paths.size <= 1) return card("Timeline", list(subject, events));
  if (paths.size === 0) return card("Timeline", [id(), list(subject, stored), muted("No group reads this topic yet.")]);
  return [...paths].map((path, index) => {
    const row = standing.find((row) => row.path === path);
    const group = path.split("/")[1];
    const title = group ? `Group ${group}` : `Link ${pathText(path)}`;
    const history = [index === 0 && id(), list(subject, [...stored, ...events.filter((event) => event.path === path)])];
    if (!row || (group && group === shown)) return card(title, history, row && stateBadge(row));

    const { waiting, due_at_ms } = row;
    const due = due_at_ms != null && h("p", {}, `Due at ${dateTime(due_at_ms)}`);
    const link = group && h("a", { href: messageUrl(topic, partition, sequence, group) }, "Status and actions");
    return card(
      title,
      [history, due, group && waiting && waitReasons(topic, group, [waiting])],
      [link, stateBadge(row)],
    );
  });
}

/** @type {(subject: Subject, events: TraceEvent[]) => Child} */
function list(subject, events) {
  /** @type {{ event: TraceEvent, times: number }[]} */
  const runs = [];
  for (const [index, event] of events.entries()) {
    // A task worker renews the lease by itself, and releases it with every postponement. Neither says anything about the job.
    const isPostponement =
      event.cause === "released" && event.stage === "lease_ended" && events[index + 1]?.stage === "postponed";
    if (subject.isTask && (event.stage === "extended" || isPostponement)) continue;
    // A signal wakes its job by rescheduling it.
    if (event.stage === "rescheduled" && events[index - 1]?.stage === "signaled") continue;
    // The drop at the end of its lease replaces the cancel of a running job.
    if (event.stage === "canceled" && events.slice(index).some(({ stage }) => stage === "dropped")) continue;

    const repeats = REPEATING.includes(event.stage) && runs.at(-1)?.event.stage === event.stage;
    runs.push({ event, times: 1 + ((repeats && runs.pop()?.times) || 0) });
  }
  const hidden = runs.length - EVENTS_MAX;
  const items = runs.slice(-EVENTS_MAX).map(({ event, times }) => item(subject, event, times));
  return [hidden > 0 && muted(`${plural(hidden, "earlier event")} not shown.`), h("ol", { class: "timeline" }, items)];
}

/** @type {(subject: Subject, event: TraceEvent, times: number) => HTMLElement} */
function item(subject, event, times) {
  const { time_ms, stage, cause, detail, counterpart: other } = event;
  const [general, tone] = describe(event);
  const title =
    (subject.isTask && TASK_EVENTS[["lease_ended", "dropped"].includes(stage) ? (cause ?? "") : stage]) || general;
  const copy =
    other &&
    h(
      "a",
      { href: topicUrl(other.topic, "messages", other.partition, other.sequence) },
      detail?.replace(other.topic, () => nameText(other.topic)),
    );
  const isError = !copy && (stage === "lease_ended" || stage === "dead");
  const note = copy ?? successor(subject, event) ?? remark(subject, event, times);
  const error = stage === "dead" ? deathError(subject, detail ?? "") : detail;
  return h(
    "li",
    { class: tone },
    h("strong", {}, title, times > 1 && ` ${count(times)} times`),
    time_ms > 0 && h("time", { title: dateTime(time_ms) }, when(time_ms)),
    isError ? error && foldedText(error) : note && h("p", {}, note),
  );
}

/** @type {(subject: Subject, event: TraceEvent, times: number) => Child} */
function remark({ isTask }, { stage, attempt, delivery_id, detail }, times) {
  if (stage === "saved") return detail && [times > 1 && "The last: ", userText(detail)];
  if (stage === "signaled") return detail && userText(detail);
  if (stage !== "leased") return !(isTask && stage in TASK_EVENTS) && detail;

  const delivery = isTask ? [] : [`delivery ${count(delivery_id ?? 0)}`, detail];
  return [`Attempt ${count(attempt ?? 1)}`, ...delivery].filter(Boolean).join(", ");
}

/** @type {(subject: Subject, detail: string) => string} */
const deathError = ({ isTask }, detail) =>
  detail.replace(
    DEAD_LETTER,
    (_, /** @type {string} */ place, /** @type {string} */ name, /** @type {string} */ colon) =>
      isTask ? "" : place + parseName(name).name + colon,
  );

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
    signaled: ["Received a signal", "info"],
  };
  return stages[stage] ?? [capitalized(words(stage)), "plain"];
}
