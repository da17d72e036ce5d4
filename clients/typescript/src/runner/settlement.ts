/** Turns the result or the error of a job's function into its settlement. */

import { isError } from "../checks.js";
import type { Log } from "../dispatcher/log.js";
import { ACK, subjectOf, type JobFields, type Settlement } from "../dispatcher/protocol.js";
import { Postpone, Retry } from "../errors.js";
import { copyOutput, findExcess, VALUE_MAX } from "../tasks/json.js";
import { describeFailure, STORED_MAX, summarize, UNDESCRIBABLE } from "./failure.js";
import { failureSettlement, truncate } from "./handler.js";

/** The job has done its work, so a result that cannot be stored must not make it run again. */
export function settleResult(job: JobFields, result: unknown, log: Log): Settlement {
  if (result === undefined) return ACK;
  try {
    return { action: "ack", result: storable(result) };
  } catch (error) {
    const problem = describeSafely(() => (isError(error) ? error.message : String(error)));
    log.error(`${subjectOf(job)} has run, but its result is not stored: ${problem}`, job);
    return { action: "ack", result_error: problem };
  }
}

/** It never throws, although the error can be any value, with getters that throw or fields that were overwritten. */
export function settleError(job: JobFields, error: unknown, log: Log): Settlement {
  try {
    const { action, delay_ms } = failureSettlement(error, "");
    if (delay_ms !== undefined && !(Number.isSafeInteger(delay_ms) && delay_ms >= 0)) throw new RangeError();
    if (error instanceof Postpone) return { action, delay_ms, pause: error.pauseTask && delay_ms ? true : undefined };

    const settlement = { action, reason: describeSafely(() => describeFailure(error)), delay_ms };
    log.failure(job, settlement, summarize(error), isPlannedRetry(job, error) ? undefined : error);
    // A dead letter cannot die again.
    return action === "dead" && job.dead_letter ? ACK : settlement;
  } catch {
    const settlement: Settlement = { action: "nack", reason: UNDESCRIBABLE };
    log.failure(job, settlement, UNDESCRIBABLE);
    return settlement;
  }
}

/** Whether a function has thrown the error to run again later, and will. */
export function isPlannedRetry(job: JobFields, error: unknown): boolean {
  return error instanceof Postpone || (error instanceof Retry && !job.last_attempt);
}

function describeSafely(describe: () => string): string {
  try {
    return truncate(describe(), STORED_MAX).toWellFormed();
  } catch {
    return UNDESCRIBABLE;
  }
}

/** A copy, because the ack is sent later. */
export function storable(result: unknown): unknown {
  const copy = copyOutput(result, "result");
  const excess = findExcess(copy, "the result", VALUE_MAX);
  if (excess) throw new RangeError(excess);
  return copy;
}
