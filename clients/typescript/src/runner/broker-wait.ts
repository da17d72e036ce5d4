/**
 * Tells the dispatcher of a request for which a job has to wait, and gives it a copy of the job's finished work.
 *
 * The dispatcher stores the copy if the job is stopped, or its process ends, before the broker has taken the work.
 */

import { isDeepStrictEqual } from "node:util";

import type { Write } from "../dispatcher/protocol.js";
import { HEARTBEAT_MS } from "../dispatcher/slots.js";
import type { Attempt } from "./attempt.js";

/**
 * Surrounds a request and its repeats. A request that is answered soon causes no report.
 *
 * `unstored` returns the finished work that depends on the request, or nothing if the job does not wait for it.
 */
export async function waitForBroker<T>(
  attempt: Attempt,
  request: Promise<T>,
  unstored: () => Write[] | undefined,
): Promise<T> {
  const { serial, task } = attempt;
  const key = ++lastKey;
  const beganAt = performance.now();
  let reported: Write[] | undefined;
  let withoutSlot: Promise<unknown> | undefined;

  const report = (): void => {
    const writes = unstored();
    if (!writes || isDeepStrictEqual(writes, reported)) return;

    reported = writes;
    attempt.report({ type: "unanswered", serial, key, waitedMs: performance.now() - beganAt, writes });
    // A job whose function has returned never needs its slot again.
    if (attempt.hasReturned) attempt.report({ type: "waiting", serial });
    else if (!attempt.stopReason) withoutSlot ??= attempt.withoutSlot(request.catch(() => undefined));
  };
  const slowAfterMs = Math.min(SLOW_AFTER_MS, (task.timeoutMs ?? Infinity) / 2);
  const timer = setInterval(() => {
    if (attempt.stopReason || performance.now() - beganAt > slowAfterMs) report();
  }, HEARTBEAT_MS);

  try {
    return await request;
  } catch (error) {
    if (attempt.stopReason) report();
    throw error;
  } finally {
    clearInterval(timer);
    if (withoutSlot) await withoutSlot;
    // The copy of a stopped job stays with the dispatcher, because a repeated write changes nothing.
    if (reported && !attempt.stopReason) attempt.report({ type: "answered", serial, key });
  }
}

/** Most failovers end sooner. A job that gives up its slot may have to wait for a long job to get it back. */
const SLOW_AFTER_MS = 1000;

let lastKey = 0;
