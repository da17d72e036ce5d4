/** For tests: runs a worker until no job is due. */

import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";

import { checkFlag } from "../../checks.js";
import { nodesOf, type Client } from "../../client/index.js";
import { idOf } from "../../client/jobs.js";
import { isDeadLetterTopic, type TaskInfo } from "../../dispatcher/protocol.js";
import { JobConflictError } from "../../errors.js";
import { send } from "../../request.js";
import type { Group, Job } from "../../views.js";
import type { Progress } from "../job.js";
import type { Registry } from "../registry.js";
import { progressRequest } from "../statuses.js";
import { unlessMissing } from "../topic.js";
import { taskNames, TaskWorker, type RunOptions } from "./index.js";

export interface DrainOptions extends Pick<RunOptions, "tasks" | "logger"> {
  /** 1 by default. */
  concurrency?: number;
  /** Also runs delayed jobs and retries at once, and ends sleeps, timeouts of signals, and pauses with a duration. */
  skipDelays?: boolean;
  /**
   * Stops at the first failed attempt, settles it as usual, and throws its error; true by default.
   * `Postpone` is no failure, and `Retry` is one only in the last attempt.
   */
  raiseErrors?: boolean;
}

type Waits = Registry["waits"];

/** Returns the number of attempts. */
export async function drain(client: Client, registry: Registry, options: DrainOptions): Promise<number> {
  const { skipDelays = false, raiseErrors = true, concurrency = 1, tasks, logger } = options;
  checkFlag("raiseErrors", raiseErrors);
  const worker = new TaskWorker(client, registry, { concurrency, tasks, logger }, { raiseErrors, skipDelays });

  const ended = new AbortController();
  let watching: Promise<void> | undefined;
  try {
    await worker.run(() => {
      watching = watch(client, worker, registry.waits, skipDelays, ended.signal).finally(worker.stop);
      // Its failure is thrown when the worker has stopped.
      watching.catch(() => undefined);
    });
  } finally {
    ended.abort();
    await Promise.allSettled([watching]);
  }
  await watching;
  return worker.attempts;
}

async function watch(
  client: Client,
  worker: TaskWorker,
  waits: Waits,
  skipDelays: boolean,
  signal: AbortSignal,
): Promise<void> {
  // The retries of `onDead` have no limit, so skipping their backoff might never end.
  const topics = taskNames(worker.served);
  // A job that waits for a delayed one ends only after that delay is skipped.
  const waitingOf = (topic: string): number => (skipDelays ? worker.waitingOf(topic) : 0);

  // The number of attempts before the last listing, if that found nothing to skip.
  let emptyAt: number | undefined;

  for (let round = 0; ;) {
    const hasWaiting = await untilNothingIsDue(client, worker.served, waits, waitingOf, signal);
    const { attempts } = worker;
    // A delay that ends during the listing is in no list, so only a later reading shows that no job has run since.
    if (!skipDelays || signal.aborted || emptyAt === attempts) return;

    const [jobs, pauses] = await Promise.all([
      Promise.all(topics.map((topic) => skipDelaysOf(client, topic, waits))),
      Promise.all(topics.map((topic) => skipPause(client, topic))),
    ]);
    const job = jobs.find(Boolean);
    emptyAt = job || pauses.includes(true) || hasWaiting ? undefined : attempts;
    if (job && ++round > ROUNDS_MAX) {
      const subject = `mortarmq ${job.topic}: the job ${job.id}`;
      throw new Error(`${subject} is still delayed after ${ROUNDS_MAX} rounds; does it repeat forever?`);
    }
  }
}

/**
 * Returns whether jobs that wait for results remain.
 *
 * A job can enqueue one in a topic that was already read, so only two equal readings in a row count.
 */
async function untilNothingIsDue(
  client: Client,
  tasks: readonly TaskInfo[],
  waits: Waits,
  waitingOf: (topic: string) => number,
  signal: AbortSignal,
): Promise<boolean> {
  let previous: unknown;
  while (!signal.aborted) {
    const readings = (await Promise.all(tasks.map((task) => readGroup(client, task)))).flat();
    const counters = readings.map(({ group }) => [group.produced, group.depth, group.scheduled]);
    const isIdle = readings.every(({ topic, group }) => hasNothingDue(group, waitingOf(topic)));
    const isQuiet = isIdle && !(await wakeParents(client, waits));

    if (isQuiet && isDeepStrictEqual(counters, previous)) return readings.some(({ group }) => group.in_flight > 0);
    previous = isQuiet ? counters : undefined;
    await sleep(INTERVAL_MS);
  }
  return false;
}

/** Runs the jobs whose waits are over, and returns whether there were any. The broker's own wake may come too late. */
async function wakeParents(client: Client, waits: Waits): Promise<boolean> {
  const woken = await Promise.all(
    [...waits].map(async ([id, wait]) => {
      // A signal wakes its job in the commit that stores it.
      if (wait.isForSignal) return false;

      const progress = await unlessMissing(send<Progress>(nodesOf(client), progressRequest(id, wait.group)));
      if (progress && progress.ended < progress.total) return false;

      // The broker may have woken the job meanwhile, and it may be in its next wait.
      if (waits.get(id) !== wait) return true;
      waits.delete(id);
      await unlessMissing(client.runNow(id, { group: wait.group })).catch((error: unknown) => {
        if (!(error instanceof JobConflictError)) throw error;
      });
      return true;
    }),
  );
  return woken.includes(true);
}

/** The group of the `onDead` handlers can be missing, as when the worker lacks a grant. */
async function readGroup(client: Client, task: TaskInfo): Promise<{ topic: string; group: Group }[]> {
  const request = client.getGroup(task.name, task.group);
  const group = await (isDeadLetterTopic(task.name) ? unlessMissing(request) : request);
  return group ? [{ topic: task.name, group }] : [];
}

function hasNothingDue(
  { depth, scheduled, in_flight, paused = false, waiting = [] }: Group,
  waitingJobs: number,
): boolean {
  if (in_flight > waitingJobs) return false;
  if (depth === scheduled + in_flight || paused) return true;

  // The remaining jobs may wait behind a retry or a suspended job of their key, or for its pause.
  const reasons = waiting.map(({ reason }) => reason).filter((reason) => reason !== "backoff" && reason !== "delayed");
  return reasons.length > 0 && reasons.every((reason) => KEY_REASONS.includes(reason));
}

/** Returns the first job that was delayed. A job that waits for others, or for ever, would only wait again. */
async function skipDelaysOf(client: Client, topic: string, waits: Waits): Promise<Job | undefined> {
  const jobs = [];
  for (const state of ["delayed", "retrying"] as const) {
    for await (const job of client.listJobs(topic, state)) if (!waits.has(idOf(job))) jobs.push(job);
  }

  for (let start = 0; start < jobs.length; start += BULK_MAX) {
    for (const { job, error } of await client.runNowBatch(jobs.slice(start, start + BULK_MAX))) {
      // With `job`, the error only says that the job has started in the meantime.
      if (error && !job) throw error;
    }
  }
  return jobs[0];
}

/** Returns whether the task or any of its keys had a pause with a duration. */
async function skipPause(client: Client, topic: string): Promise<boolean> {
  const { paused, resumes_in_ms, waiting = [] } = await client.getGroup(topic);
  // A resume for the sake of a key would also end a pause without a duration.
  const isTimed = paused ? typeof resumes_in_ms === "number" : waiting.some(({ reason }) => reason === "key_paused");
  if (isTimed) await client.resume(topic);
  return isTimed;
}

const KEY_REASONS = ["key_order", "unique_job", "key_paused"];
const INTERVAL_MS = 10;
const BULK_MAX = 1000;
/** Ends a chain of delayed jobs, in which each enqueues the next. */
const ROUNDS_MAX = 1000;
