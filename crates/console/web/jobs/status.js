// A job's status in one group: why it has not run, the buttons that make it run, and its result or error.

import { LINES_MAX } from "../components/message.js";
import { RECREATED, settleButton } from "../components/settle.js";
import { stateBadge } from "../components/timeline.js";
import { messageLink, waitReasons } from "../components/waiting.js";
import { card, copyableId, copyButton, facts, muted, userBlock } from "../components/widgets.js";
import { leaseHolder } from "../components/workers.js";
import { ApiError, loadTopic } from "../lib/api.js";
import { indentJson } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { count, dateTime, position, words } from "../lib/format.js";
import { live } from "../lib/live.js";
import { isDeadLetterTopic, topicUrl } from "../lib/urls.js";
import {
  cancelButton,
  jobPath,
  promoteButton,
  republishButton,
  rescheduleButton,
  retryButton,
  runButton,
} from "./actions.js";
import { limitsButton, resumeButton } from "./limits.js";
import { startWorkerButton } from "./start-worker.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { JobStatus, TopicView, WaitView } from "#api" */
/** @import { Target } from "./actions.js" */

/** @typedef {Omit<JobStatus, "result"> & { result?: string }} Job `result` is JSON text. */
/** @typedef {Omit<Job, "id"> & Pick<TopicView, "id" | "max_priority"> & { jobId: Job["id"] }} Status `id` is the topic's. */

/** For a job without a reason to wait. @type {Record<string, string>} */
const MEANINGS = {
  pending: "This job is due, and waits for its turn. More workers shorten the wait.",
  acked: "A worker has finished this job.",
  dead: "This job failed, and does not run again by itself. Fix the cause, then retry it.",
  canceled: "This job was canceled, and will not run. To run it anyway, publish it again.",
  dropped: "This job was dropped, and will not run. To run it anyway, publish it again.",
  settled: "This job is settled. Retention has removed the history that says how.",
};
const SUPERSEDED =
  "A later job with the same key has replaced this one. Publishing it again would replace that job, if it still waits.";

/** @type {(signal: AbortSignal, target: Target) => HTMLElement} */
export function jobStatus(signal, target) {
  /** @type {(reader: Reader) => Promise<Status>} */
  const load = async (reader) => {
    /** @type {[Job, TopicView]} */
    const responses = await Promise.all([
      reader.get(jobPath(target), { group: target.group }, "result"),
      loadTopic(target.topic, reader),
    ]);
    const [job, { id, max_priority }] = responses;

    if (id !== target.id) throw new ApiError(RECREATED, 409);
    return { ...job, id, jobId: job.id, max_priority };
  };
  return live(signal, load, view, { isCostly: true });
}

/** @type {(job: Status) => Child} */
function view(job) {
  const { topic, group, jobId, partition, sequence, state, waiting, due_at_ms, cause, last_error, superseded_by } = job;
  const holder = state === "leased" && leaseHolder(job.worker, waiting?.member);
  const figures = facts(
    ["State", stateBadge(state)],
    cause != null && cause !== state && ["Cause", words(cause)],
    superseded_by != null && [
      "Superseded by",
      messageLink(topic, superseded_by.partition, superseded_by.sequence, group),
    ],
    due_at_ms != null && ["Due", dateTime(due_at_ms)],
    ["Attempts", count(job.attempts)],
    Boolean(holder) && ["Worker", holder],
    jobId != null && ["Job id", copyableId(jobId)],
  );
  figures.classList.add("wide");

  const isOwnWait = waiting?.partition === partition && waiting.sequence === sequence;
  const why = waiting
    ? waitReasons(topic, group, [isOwnWait ? { ...waiting, sequence: undefined } : waiting])
    : h("p", {}, cause === "superseded" ? SUPERSEDED : MEANINGS[state]);

  // A button must not change its meaning while it has the focus.
  const key = String([state, waiting?.reason, waiting?.sequence, waiting?.member]);
  const buttons = h("div", { class: "row", "data-key": key }, waiting && remedy(job, waiting), actions(job));
  return [
    card(["Status in group ", h("a", { href: topicUrl(topic, "groups", group) }, group)], [figures, why, buttons]),
    state === "acked" && resultCard(job),
    last_error != null && textCard("Last error", last_error),
  ];
}

/** @type {(job: Status) => HTMLElement} */
function resultCard({ result, result_error }) {
  if (result_error != null) {
    const notice = h("p", { class: "notice warn" }, "The job has run, but its worker could not store the result.");
    return card("Result", [notice, userBlock(result_error)]);
  }
  if (result === undefined) return card("Result", muted("Reading a result needs the produce or consume grant."));
  if (result === "null") return card("Result", muted("The worker returned no result."));
  return textCard("Result", indentJson(result, LINES_MAX) ?? result);
}

/** @type {(title: string, text: string) => HTMLElement} */
const textCard = (title, text) =>
  card(
    title,
    userBlock(text),
    copyButton(() => text),
  );

/** @type {(job: Status) => Child} */
function actions(job) {
  const { topic, id, jobId, state, dead_letter } = job;
  if (state === "leased") return undefined;
  if (state === "unreadable") return cancelButton(job);
  if (state === "pending" || state === "scheduled")
    return [state === "scheduled" && runButton(job), rescheduleButton(job), cancelButton(job)];
  if (isDeadLetterTopic(topic)) return undefined;

  if (state !== "dead") return republishButton(job);

  return [
    jobId != null && retryButton(job, jobId),
    republishButton(job),
    dead_letter
      ? settleButton("purge", { topic, id, places: [dead_letter] })
      : h("a", { class: "button", href: topicUrl(topic, "dead-letters") }, "Find its dead letter"),
  ];
}

/** The buttons that remove a reason to wait. @type {(job: Status, wait: WaitView) => Child} */
function remedy(job, wait) {
  const { topic, group } = job;
  switch (wait.reason) {
    case "paused":
      return resumeButton(topic, group);
    case "rate_limit":
    case "max_leases":
      return limitsButton(topic, group);
    case "max_leases_per_key":
    case "key_interval":
      return limitsButton(topic, group, ["max_leases_per_key", "key_interval_ms"]);
    case "max_in_flight":
    case "max_acked_ahead":
    case "max_passed_over":
      return limitsButton(topic, group, [wait.reason]);
    case "key_order":
      return blockerButtons(job, wait);
    case "priority":
      return !isDeadLetterTopic(topic) && promoteButton(job, job.max_priority ?? 0);
    case "no_consumer":
    case "not_polling":
      return startWorkerButton(topic, group);
    default:
      return undefined;
  }
}

/** Acts on the earlier message of the key, unless a worker holds it. @type {(job: Status, wait: WaitView) => Child} */
function blockerButtons({ topic, id, group }, { partition, sequence, member, due_in_ms }) {
  if (sequence == null || member != null) return undefined;

  const blocker = { topic, id, group, partition, sequence };
  const name = position(partition, sequence);
  return [due_in_ms != null && runButton(blocker, `Run ${name} now`), cancelButton(blocker, `Cancel ${name}…`)];
}
