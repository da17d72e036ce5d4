// A job's status in one group: what it does or waits for, the buttons that fit, its result or error, and its steps.

import { RECREATED } from "../components/settle.js";
import { indented, longBlock, storedView, unwrapped } from "../components/values.js";
import { messageLink, waitReasons } from "../components/waiting.js";
import { card, copyableCard, copyableId, muted, userBlock, userText, wideFacts } from "../components/widgets.js";
import { leaseHolder } from "../components/workers.js";
import { ApiError, jobIdPath, loadTopic } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { capitalized, count, dateTime, duration, plural, position, words } from "../lib/format.js";
import { live } from "../lib/live.js";
import { isDeadLetterTopic, topicUrl } from "../lib/urls.js";
import {
  cancelButton,
  cancelChildrenButton,
  jobPath,
  promoteButton,
  purgeButton,
  republishButton,
  rescheduleButton,
  retryButton,
  runButton,
} from "./actions.js";
import { childrenCard, childrenLoader, hasUnfinished } from "./children.js";
import { limitsButton, resumeButton, resumeKeysButton } from "./limits.js";
import { jobOutput } from "./output.js";
import { progressView } from "./progress.js";
import { savedLoader, sleepEnd } from "./saved.js";
import { awaitedSignal, loadSignals, signalButton, signalsCard } from "./signals.js";
import { startWorkerButton } from "./start-worker.js";
import { stateBadge } from "./states.js";
import { StepPager, stepsCard } from "./steps.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { JobStatus, TopicView, WaitView } from "#api" */
/** @import { Target } from "./actions.js" */
/** @import { Children } from "./children.js" */
/** @import { Saved, SignalWait } from "./saved.js" */
/** @import { Signals } from "./signals.js" */
/** @import { StepList } from "./steps.js" */

/** @typedef {Omit<JobStatus, "result"> & { result?: string }} Job `result` is JSON text. */
/** @typedef {{ jobId: Job["id"], isTask: boolean, saved: Saved, list: StepList, signals: Signals, family: Children }} Extras */
/** @typedef {Omit<Job, "id"> & Pick<TopicView, "id" | "max_priority"> & Extras} Status `id` is the topic's. */

/** For a job without a reason to wait. @type {Record<string, string>} */
const MEANINGS = {
  pending: "This job is due, and waits for its turn. More workers shorten the wait.",
  done: "A worker has finished this job.",
  dead: "This job failed, and does not run again by itself. Fix the cause, then retry it.",
  canceled: "This job was canceled, and will not run. To run it anyway, send a copy.",
  dropped: "This job was dropped, and will not run. To run it anyway, send a copy.",
  ended: "This job has ended. Retention has removed the history that says how.",
};
/** The ordinary reasons to wait, in the words of tasks. The broker's text speaks of messages and leases. @type {Record<string, string>} */
const TASK_REASONS = {
  leased:
    "If it hangs, cancel it, or restart its worker to run it again. A timeout on the task stops such jobs by itself.",
  delayed: "It runs once it is due.",
  backoff: "Its last attempt failed. It runs again by itself.",
  no_consumer: "No worker runs this task.",
  not_polling: "Every worker of this task is busy. More workers shorten the wait.",
  paused: "Its task is paused.",
};
const PURGED =
  "This job failed, and can no longer be retried: its dead letter was purged, consumed or forwarded. To run it anyway, send a copy.";
const STOPPING = "This job was canceled, but its worker has yet to stop it.";
const SUPERSEDED =
  "A later job with the same key has replaced this one. A copy of it would replace that job, if it still waits.";

/** @type {(signal: AbortSignal, target: Target) => Child} */
export function jobStatus(signal, target) {
  const loadSaved = savedLoader();
  const pager = new StepPager();
  const loadChildren = childrenLoader();
  /** @type {(reader: Reader) => Promise<Status>} */
  const load = async (reader) => {
    // A producer reads a result and progress only by the id.
    const path = target.jobId == null ? jobPath(target) : jobIdPath(target.jobId);
    /** @type {[Job, TopicView]} */
    const responses = await Promise.all([
      reader.get(path, { group: target.group }, "result"),
      loadTopic(target.topic, reader),
    ]);
    const [job, { id, max_priority }] = responses;
    if (id !== target.id) throw new ApiError(RECREATED, 409);

    const address = { ...target, jobId: job.id };
    const [saved, signals] = await Promise.all([loadSaved(reader, address), loadSignals(reader, address)]);
    const [family, list] = await Promise.all([loadChildren(reader, saved), pager.load(reader, address, saved)]);
    return { ...job, id, jobId: job.id, max_priority, isTask: target.isTask, saved, list, signals, family };
  };

  // The output refreshes by itself, between the status and these lists.
  const lists = h("div", { class: "contents" });
  /** @type {(error: unknown) => never} */
  const hideLists = (error) => {
    if (!(error instanceof ApiError && error.isTemporary)) update(lists);
    throw error;
  };
  /** @type {(job: Status) => Child} */
  const show = (job) => {
    update(
      lists,
      slot("children", childrenCard(job.family)),
      slot("signals", signalsCard(job, job.signals)),
      slot("steps", stepsCard(job, job.list)),
    );
    return view(job);
  };
  const status = live(signal, (reader) => load(reader).catch(hideLists), show, { isCostly: true });
  return [status, jobOutput(signal, target), lists];
}

/** A card that appears must not take the place of another, whose values the user may have opened. @type {(key: string, card: Child) => Child} */
const slot = (key, card) => h("div", { class: "contents", "data-key": key }, card);

/** @type {(job: Status) => Child} */
function view(job) {
  const { state_name: state, waiting, last_error, saved } = job;
  const wait = awaitedSignal(job);
  // A button must not change its meaning while it has the focus.
  const key = String([
    state,
    waiting?.reason,
    waiting?.sequence,
    waiting?.member,
    isSuspended(job),
    mayHaveChildren(job),
    job.purged,
    wait?.signal,
  ]);
  const buttons = h(
    "div",
    { class: "row", "data-key": key },
    wait && signalButton(job, wait.signal),
    waiting && remedy(job, waiting),
    actions(job),
  );

  const title = h("span", { class: "headline" }, headline(job));
  return [
    card(title, [figures(job), progressView(saved), explanation(job), buttons]),
    slot("result", state === "done" && resultCard(job)),
    slot("error", last_error != null && textCard("Last error", last_error)),
  ];
}

/** Whether the job sleeps, or waits for others or a signal. Running it now would change nothing. @type {(job: Status) => boolean} */
const isSuspended = (job) =>
  job.state_name === "delayed" &&
  (job.family.outstanding > 0 || sleepEnd(job.saved) !== undefined || signalWait(job) !== undefined);

/** The wait for a signal that delays the job. @type {(job: Status) => SignalWait | undefined} */
function signalWait(job) {
  const wait = awaitedSignal(job);
  return job.state_name === "delayed" && (wait?.until ?? Infinity) > Date.now() ? wait : undefined;
}

/** Steps beyond the newest page may have started some. @type {(job: Status) => boolean} */
const mayHaveChildren = ({ saved, family }) =>
  saved.before !== undefined || (saved.children.length > 0 && hasUnfinished(family));

/** @type {(job: Status) => Child} */
function headline(job) {
  const { due_in_ms, running_ms, started_at_ms, ended_at_ms, attempts, saved, family } = job;
  const name = job.state_name;
  const wake = sleepEnd(saved);
  const wait = signalWait(job);

  if (name === "delayed" && family.outstanding > 0)
    return `Waiting for ${count(family.outstanding)} of ${plural(family.awaited, "job")}`;
  if (wait) return ["Waiting for the signal ", userText(wait.signal)];
  if (name === "delayed" && wake !== undefined) return `Sleeping for another ${duration(wake - Date.now())}`;
  if (name === "delayed" && due_in_ms != null) return `Delayed for another ${duration(due_in_ms)}`;
  if (name === "retrying" && due_in_ms != null) return `Retrying in ${duration(due_in_ms)}`;
  if (name === "running" && running_ms != null) return `Running for ${duration(running_ms)}`;
  if (job.purged) return "Purged";
  if (name === "dead" && attempts > 0) return `Dead after ${plural(attempts, "attempt")}`;
  // A job with steps runs many times, and the start is that of its last run.
  const hasNoSteps = saved.isComplete && saved.before === undefined && saved.steps.length === 0;
  if (name === "done" && started_at_ms != null && ended_at_ms != null && hasNoSteps)
    return `Done in ${duration(Math.max(ended_at_ms - started_at_ms, 0))}`;
  return capitalized(name);
}

/** @type {(job: Status) => HTMLElement} */
function figures(job) {
  const { topic, group, jobId, isTask, state_name: state, waiting, due_at_ms, cause, superseded_by } = job;
  const holder = state === "running" && leaseHolder(job.worker, waiting?.member, isTask);
  const timeout = signalWait(job)?.until;
  return wideFacts(
    ["State", stateBadge(job)],
    !(isTask && group === "default") && ["Group", h("a", { href: topicUrl(topic, "groups", group) }, group)],
    cause != null && cause !== state && !(isTask && cause === "nacked") && ["Cause", words(cause)],
    superseded_by != null && [
      "Superseded by",
      messageLink(topic, superseded_by.partition, superseded_by.sequence, group),
    ],
    due_at_ms != null && !isSuspended(job) && ["Due", dateTime(due_at_ms)],
    timeout !== undefined && ["Times out", dateTime(timeout)],
    job.started_at_ms != null && state === "running" && ["Started", dateTime(job.started_at_ms)],
    job.ended_at_ms != null && ["Ended", dateTime(job.ended_at_ms)],
    !(isTask && job.attempts === 0) && ["Attempts", count(job.attempts)],
    Boolean(holder) && ["Worker", holder],
    jobId != null && ["Job id", copyableId(jobId)],
  );
}

/** @type {(job: Status) => Child} */
function explanation(job) {
  const { topic, group, isTask, partition, sequence, waiting, cause } = job;
  if (job.purged) return h("p", {}, PURGED);
  if (job.state_name === "canceled" && job.started_at_ms != null && job.ended_at_ms == null)
    return h("p", {}, STOPPING);
  if (!waiting) return h("p", {}, cause === "superseded" ? SUPERSEDED : MEANINGS[job.state_name]);
  if (signalWait(job))
    return h("p", {}, "It takes no worker's slot in the meantime, and continues when the signal arrives.");
  if (isSuspended(job)) return h("p", {}, "It takes no worker's slot in the meantime, and continues by itself.");
  if (isTask && waiting.reason === "paused" && waiting.due_in_ms != null)
    return h("p", {}, `Its task is paused for another ${duration(waiting.due_in_ms)}.`);
  if (isTask && waiting.reason in TASK_REASONS) return h("p", {}, TASK_REASONS[waiting.reason]);

  const isOwnWait = waiting.partition === partition && waiting.sequence === sequence;
  return waitReasons(topic, group, [isOwnWait ? { ...waiting, sequence: undefined } : waiting]);
}

/** @type {(job: Status) => HTMLElement} */
function resultCard({ result, result_error }) {
  if (result_error != null) {
    const notice = h("p", { class: "notice warn" }, "The job has run, but its worker could not store the result.");
    return card("Result", [notice, userBlock(result_error)]);
  }
  if (result === undefined)
    return card("Result", muted("Reading a result needs the read grant, or the produce grant and the job's id."));
  if (result === "null") return card("Result", muted("The worker returned no result."));
  const stored = storedView(result);
  return stored ? card("Result", stored) : textCard("Result", indented(unwrapped(result)));
}

/** @type {(title: string, text: string) => HTMLElement} */
const textCard = (title, text) => copyableCard(title, text, longBlock(text));

/** @type {(job: Status) => Child} */
function actions(job) {
  const { topic, state_name: state } = job;
  const hasChildren = mayHaveChildren(job);
  const cancel = cancelButton(job, { isRunning: state === "running", hasChildren });

  if (state === "running" || state === "unreadable" || isSuspended(job)) return cancel;
  if (state === "pending") return [rescheduleButton(job), cancel];
  if (state === "delayed" || state === "retrying") return [runButton(job), rescheduleButton(job), cancel];
  if (isDeadLetterTopic(topic)) return undefined;

  if (state !== "dead" || job.purged)
    return [republishButton(job), state === "canceled" && hasChildren && cancelChildrenButton(job)];

  return [retryButton(job), republishButton(job), purgeButton(job)];
}

/** The buttons that remove a reason to wait. @type {(job: Status, wait: WaitView) => Child} */
function remedy(job, wait) {
  const { topic, group } = job;
  switch (wait.reason) {
    case "paused":
      return resumeButton(topic, group, job.isTask);
    case "key_paused":
      return resumeKeysButton(topic, group);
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
    case "unique_job":
      return blockerButtons(job, wait);
    case "priority":
      return !isDeadLetterTopic(topic) && promoteButton(job, job.max_priority ?? 0);
    case "no_consumer":
    case "not_polling":
      return startWorkerButton(job);
    default:
      return undefined;
  }
}

/** Acts on the earlier message of the key, unless a worker holds it. @type {(job: Status, wait: WaitView) => Child} */
function blockerButtons({ topic, id, group }, { partition, sequence, member, due_in_ms }) {
  if (sequence == null || member != null) return undefined;

  const blocker = { topic, id, group, partition, sequence, isTask: false };
  const name = position(partition, sequence);
  return [
    due_in_ms != null && runButton(blocker, `Run ${name} now`),
    cancelButton(blocker, { label: `Cancel ${name}…` }),
  ];
}
