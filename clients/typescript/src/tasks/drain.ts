/** For tests: runs a worker until no job is due. */

import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";

import type { Client } from "../client/index.js";
import type { Group } from "../views.js";
import type { RunOptions, TaskWorker } from "./worker.js";

export interface DrainOptions extends Pick<RunOptions, "tasks" | "logger"> {
  /** 1 by default. */
  concurrency?: number;
  /** Also runs delayed jobs and retries at once, so that every job ends. */
  skipDelays?: boolean;
}

export async function drain(client: Client, worker: TaskWorker, { skipDelays }: DrainOptions): Promise<void> {
  await worker.prepare();

  const ended = new AbortController();
  const running = worker.run().finally(() => {
    ended.abort();
  });
  const watching = watch(client, worker, skipDelays ?? false, ended.signal).finally(worker.stop);

  for (const outcome of await Promise.allSettled([running, watching])) {
    if (outcome.status === "rejected") throw outcome.reason;
  }
}

async function watch(client: Client, worker: TaskWorker, skipDelays: boolean, signal: AbortSignal): Promise<void> {
  const topics = worker.tasks.map(({ name }) => name);
  // A job that waits for a delayed one ends only after that delay is skipped.
  const waitingOf = (topic: string): number => (skipDelays ? worker.waitingOf(topic) : 0);

  for (let round = 0; round <= ROUNDS_MAX;) {
    const hasWaiting = await untilNothingIsDue(client, topics, waitingOf, signal);
    if (!skipDelays || signal.aborted) return;

    const skipped = await Promise.all(topics.map((topic) => skipDelaysOf(client, topic)));
    if (skipped.includes(true)) round++;
    else if (!hasWaiting) return;
  }
  throw new Error(`jobs are still delayed after ${ROUNDS_MAX} rounds; a task may retry or enqueue itself forever`);
}

/**
 * Returns whether jobs that wait for results remain.
 *
 * A job can enqueue one in a topic that was already read, so only two equal readings in a row count.
 */
async function untilNothingIsDue(
  client: Client,
  topics: string[],
  waitingOf: (topic: string) => number,
  signal: AbortSignal,
): Promise<boolean> {
  let previous: unknown;
  while (!signal.aborted) {
    const groups = await Promise.all(topics.map((topic) => client.getGroup(topic)));
    const counters = groups.map(({ produced, depth, scheduled }) => [produced, depth, scheduled]);
    const isQuiet = groups.every((group, index) => hasNothingDue(group, waitingOf(topics[index] as string)));

    if (isQuiet && isDeepStrictEqual(counters, previous)) return groups.some(({ in_flight }) => in_flight > 0);
    previous = isQuiet ? counters : undefined;
    await sleep(INTERVAL_MS);
  }
  return false;
}

function hasNothingDue(
  { depth, scheduled, in_flight, paused = false, waiting = [] }: Group,
  waitingJobs: number,
): boolean {
  if (in_flight > waitingJobs) return false;
  if (depth === scheduled + in_flight || paused) return true;

  // The remaining jobs may wait behind a retry of their key.
  const reasons = waiting.map(({ reason }) => reason);
  return (
    reasons.includes("key_order") && reasons.every((reason) => ["key_order", "backoff", "delayed"].includes(reason))
  );
}

/** Returns whether any job was delayed. */
async function skipDelaysOf(client: Client, topic: string): Promise<boolean> {
  const jobs = [];
  for (const state of ["delayed", "retrying"] as const) {
    for await (const job of client.listJobs(topic, state)) jobs.push(job);
  }

  for (let start = 0; start < jobs.length; start += BULK_MAX) {
    for (const { job, error } of await client.runNowBatch(jobs.slice(start, start + BULK_MAX))) {
      // With `job`, the error only says that the job has started in the meantime.
      if (error && !job) throw error;
    }
  }
  return jobs.length > 0;
}

const INTERVAL_MS = 10;
const BULK_MAX = 1000;
/** The broker's limit on `max_attempts`. */
const ROUNDS_MAX = 1000;
