// The buttons that run, retry, reschedule, cancel, purge or copy one job.

import { actionButton, changeDialog, dangerDialog, durationField } from "../components/form.js";
import { checkTopic } from "../components/settle.js";
import { button, warningLines } from "../components/widgets.js";
import { ApiError, jobIdPath, request, topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, plural, position } from "../lib/format.js";
import { pathText } from "../lib/names.js";
import { may, needs, whyUnmanaged } from "../lib/session.js";
import { publisher } from "./publish.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Committed_JobView } from "#api" */
/** @import { MessagePreview, Outgoing } from "../lib/api.js" */

/** @typedef {Pick<Committed_JobView, "topic" | "group" | "partition" | "sequence" | "others"> & { id: string, isTask: boolean, jobId?: string | null }} Target `id` is the topic's. */

const COPY_EFFECT =
  "The copy has the same payload, key and headers, but a new position, and no delay or TTL of its own. Every group and child of the topic receives it.";

/** @type {(job: Pick<Target, "topic" | "partition" | "sequence">, ...rest: string[]) => string} */
export const jobPath = ({ topic, partition, sequence }, ...rest) =>
  topicPath(topic, "jobs", String(partition), String(sequence - 1), ...rest);

/** @type {(job: Target) => string} */
const name = ({ isTask, partition, sequence }) => (isTask ? "this job" : `message ${position(partition, sequence)}`);

/** @type {(job: { topic: string }) => ReturnType<typeof needs>} */
export const changeGrant = ({ topic }) => (whyUnmanaged(topic) ? needs("consume", topic) : {});

/** @type {(job: Target) => ReturnType<typeof needs>} */
const copyGrant = ({ topic }) => needs(may("read", topic) ? "produce" : "read", topic);

/** @type {(job: Target, label?: string) => HTMLElement} */
export const runButton = (job, label = "Run now") =>
  actionButton(label, () => change(job, "reschedule", { delay_ms: 0 }), { class: "primary", ...changeGrant(job) });

/** The id names the topic's incarnation, so this needs no `checkTopic`. @type {(job: Target) => Child} */
export function retryButton(job) {
  const { topic, jobId } = job;
  // A position tells the id only to a user who may read the topic.
  if (jobId == null) return !may("read", topic) && button("Retry", () => undefined, needs("read", topic));

  const retry = () => request("POST", jobIdPath(jobId, "retry"), { body: { group: job.group } });
  return actionButton("Retry", retry, { class: "primary", ...changeGrant(job) });
}

/** @type {(job: Target) => HTMLElement} */
export function purgeButton(job) {
  const open = () => {
    const effect = h("p", {}, "It counts as dropped, and can no longer be retried. This cannot be undone.");
    dangerDialog(`Purge ${name(job)}`, effect, "Purge the job", async () => {
      await change(job, "purge");
      return undefined;
    });
  };
  return button("Purge…", open, { class: "danger", ...changeGrant(job) });
}

/** @type {(job: Target) => HTMLElement} */
export function rescheduleButton(job) {
  const open = () => {
    const delay = durationField("Run in", 600_000);
    changeDialog(`Reschedule ${name(job)}`, [delay.element, otherGroups(job)], "Reschedule", async () => {
      const { warnings = [] } = await change(job, "reschedule", { delay_ms: delay.ms() });
      return warnings.length > 0 && ["Rescheduled.", warningLines(warnings)];
    });
  };
  return button("Reschedule…", open, changeGrant(job));
}

/** @type {(job: Target, options?: { label?: string, isRunning?: boolean, hasChildren?: boolean }) => HTMLElement} */
export function cancelButton(job, { label = "Cancel…", isRunning = false, hasChildren = false } = {}) {
  const open = () => {
    cancelDialog(job, { running: isRunning, hasChildren });
  };
  return button(label, open, { class: "danger", ...changeGrant(job) });
}

/** A cancel includes the children unless it is told not to. @type {(stopsRunning: boolean) => string} */
export const childrenEffect = (stopsRunning) =>
  `Any child jobs are canceled too, ${stopsRunning ? "even running ones" : "but a running one finishes its run"}.`;

/** @type {(left: number) => string} */
export const childrenLeft = (left) => `${plural(left, "descendant")} may still run.`;

/**
 * If the job starts before the user confirms, a second dialog asks again, with the same choice for its children.
 * @type {(job: Target, state: { running: boolean, hasChildren: boolean, isSecond?: boolean }) => void}
 */
function cancelDialog(job, { running, hasChildren, isSecond = false }) {
  const effect = running
    ? "Its worker is told to stop it, and it will not be retried. What it has done so far stays."
    : `${job.isTask ? "This job will not run" : `Group ${job.group} will not run this job`}.`;
  const children = h("input", { type: "checkbox", checked: hasChildren && !isSecond });
  const fields = [
    isSecond &&
      h("p", { class: "notice warn", role: "alert" }, "This job has started in the meantime, so it is not canceled."),
    h("p", {}, effect, !hasChildren && ` ${childrenEffect(running)}`, " This cannot be undone."),
    hasChildren && h("label", { class: "choice" }, children, "Also cancel its children and theirs, even running ones"),
    otherGroups(job),
  ];

  const submit = async () => {
    if (children.checked) return cancelFamily(job);
    try {
      const left = await cancel(job, { running, children: !hasChildren });
      return left > 0 && `The job is canceled. ${childrenLeft(left)}`;
    } catch (error) {
      if (running || !(error instanceof ApiError && error.stateName === "running") || !dialog.open) throw error;
      dialog.close();
      cancelDialog(job, { running: true, hasChildren, isSecond: true });
      return undefined;
    }
  };
  const dialog = dangerDialog(`Cancel ${name(job)}`, fields, `Cancel the ${isSecond ? "running " : ""}job`, submit);
}

/** For a job that was canceled without its children. @type {(job: Target) => HTMLElement} */
export function cancelChildrenButton(job) {
  const open = () => {
    const effect = h(
      "p",
      {},
      "Its unfinished children and theirs are canceled, even running ones. This cannot be undone.",
    );
    dangerDialog("Cancel its children", effect, "Cancel the children", () => cancelFamily(job));
  };
  return button("Cancel its children…", open, { class: "danger", ...changeGrant(job) });
}

/** @type {(job: Target) => HTMLElement} */
export function republishButton(job) {
  const verb = job.isTask ? "Enqueue" : "Publish";
  const effect = job.isTask
    ? "The copy is a new job with the same arguments, key and priority. It has no delay, no expiry and no saved steps."
    : COPY_EFFECT;
  const open = () => {
    const publish = publisher(job.topic, job.group);
    changeDialog(`${verb} a copy of ${name(job)}`, h("p", {}, effect), `${verb} the copy`, async () =>
      publish(await readCopy(job)),
    );
  };
  return button(`${verb} again…`, open, copyGrant(job));
}

/** A stored message cannot change its priority, so a copy replaces it. @type {(job: Target, priority: number) => HTMLElement} */
export function promoteButton(job, priority) {
  const open = () => {
    const publish = publisher(job.topic, job.group);
    const effect = [
      h(
        "p",
        {},
        `This cancels the job in group ${job.group}, and then publishes a copy with priority ${priority}, behind the others of that priority. ${childrenEffect(false)}`,
      ),
      h("p", {}, COPY_EFFECT),
    ];
    let hasTried = false;

    changeDialog(`Raise the priority of ${name(job)}`, effect, "Replace the job", async () => {
      const copy = await readCopy(job);
      // If someone else has canceled the job, it must not come back.
      /** @type {Committed_JobView} */
      const { state_name } = await request("GET", jobPath(job), { query: { group: job.group } });
      if (state_name === "canceled" && !hasTried) throw new Error("This job has been canceled in the meantime.");

      hasTried = true;
      await cancel(job);
      return publish({ ...copy, priority }).catch((/** @type {unknown} */ error) => {
        const reason = error instanceof Error ? error.message : String(error);
        throw new Error(`The job is canceled, but its copy is not confirmed. Try again. Cause: ${reason}`);
      });
    });
  };
  return button("Raise its priority…", open, copyGrant(job));
}

/** @type {(job: Target) => Child} */
const otherGroups = ({ others }) =>
  others &&
  h("p", { class: "notice warn" }, `This does not affect ${others.map(({ path }) => pathText(path)).join(", ")}.`);

/** @type {(job: Target, action: string, options?: object) => Promise<Committed_JobView>} */
async function change(job, action, options) {
  await checkTopic({ topic: job.topic, id: job.id });
  return request("POST", jobPath(job, action), { body: { group: job.group, ...options } });
}

/** Fails if any child is left unfinished. @type {(job: Target) => Promise<undefined>} */
async function cancelFamily(job) {
  const { children } = await change(job, "cancel", { running: true, children: true });
  if (!children?.left) return undefined;
  throw new Error(
    `The job is canceled, but ${count(children.left)} of its descendants are not. Your grants may not cover them; if they do, try again.`,
  );
}

/** Returns the number of descendants that may still run. @type {(job: Target, options?: { running: boolean, children: boolean }) => Promise<number>} */
async function cancel(job, options) {
  try {
    return (await change(job, "cancel", options)).children?.left ?? 0;
  } catch (error) {
    if (!(error instanceof ApiError && error.stateName === "canceled")) throw error;
    return 0;
  }
}

/** @type {(job: Target) => Promise<Outgoing>} */
async function readCopy({ topic, id, partition, sequence }) {
  const query = { partition, from: sequence, max: 1, payload_encoding: "base64" };
  /** @type {{ messages: MessagePreview[] }} */
  const { messages } = await request("GET", topicPath(topic, "peek"), { query });
  await checkTopic({ topic, id });
  if (messages[0]?.sequence !== sequence) throw new Error("Retention has removed this message.");

  const { payload, key, key_encoding, priority, headers: list = [] } = messages[0];
  const headers = Object.fromEntries(list.map(({ name, value }) => [name, value]));
  if (
    Object.keys(headers).length < list.length ||
    list.some((header) => header.name_encoding ?? header.value_encoding)
  ) {
    throw new Error("This message has repeated or binary headers, which the console cannot publish.");
  }
  return {
    payload,
    payload_encoding: "base64",
    key,
    key_encoding,
    headers,
    ...(priority === undefined ? { partition } : { priority }),
  };
}
