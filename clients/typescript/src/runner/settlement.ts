/** Turns the result or the error of a job's function into its settlement. */

import { isError } from "../checks.js";
import type { Log } from "../dispatcher/log.js";
import { ACK, subjectOf, type JobFields, type Settlement } from "../dispatcher/protocol.js";
import { Postpone, Retry } from "../errors.js";
import { copyOutput, findExcess } from "../tasks/json.js";
import type { Codec, Upload } from "../tasks/store/codec.js";
import type { Attempt } from "./attempt.js";
import { describeFailure, STORED_MAX, summarize, UNDESCRIBABLE } from "./failure.js";
import { failureSettlement, truncate } from "./handler.js";

/** The ack of a job, and what the store must have first. */
export interface Acknowledgment {
  ack: Settlement;
  upload?: Upload;
}

/** The job has done its work, so a result that cannot be stored must not make it run again. */
export function settleResult({ fields, message, task }: Attempt, result: unknown, log: Log): Acknowledgment {
  if (result === undefined) return { ack: ACK };
  try {
    const { json, upload } = task.codec.pack(storable(result, task.codec), message);
    return { ack: { action: "ack", result: json }, upload };
  } catch (error) {
    const problem = describeSafely(() => (isError(error) ? error.message : String(error)));
    log.error(`${subjectOf(fields)} has run, but its result is not stored: ${problem}`, fields);
    return { ack: { action: "ack", result_error: task.hidesErrors ? typeOf(error) : problem } };
  }
}

/** It never throws, although the error can be any value, with getters that throw or fields that were overwritten. */
export function settleError({ fields: job, task }: Attempt, error: unknown, log: Log): Settlement {
  try {
    const { action, delay_ms } = failureSettlement(error, "");
    if (delay_ms !== undefined && !(Number.isSafeInteger(delay_ms) && delay_ms >= 0)) throw new RangeError();
    if (error instanceof Postpone) {
      if (!delay_ms) return { action, delay_ms };
      return { action, delay_ms, pause: error.pauseTask || undefined, pause_key: error.pauseKey || undefined };
    }

    const reason = task.hidesErrors ? typeOf(error) : describeSafely(() => describeFailure(error));
    const settlement = { action, reason, delay_ms };
    log.failure(job, settlement, summarize(error), isPlannedRetry(job, error) ? undefined : error);
    // A dead letter cannot die again.
    return action === "dead" && job.dead_letter ? ACK : settlement;
  } catch {
    const settlement: Settlement = { action: "nack", reason: UNDESCRIBABLE };
    log.failure(job, settlement, UNDESCRIBABLE);
    return settlement;
  }
}

/** Replaces a `pauseKey` that would hold no customer's jobs. The broker would merely postpone the job. */
export function refusalOfPause(attempt: Attempt, error: unknown): TypeError | undefined {
  const problem = pausesKey(error) && findKeyProblem(attempt);
  if (!problem) return undefined;
  return new TypeError(`${problem}; use pauseTask, or postpone only this job`, { cause: error });
}

/** Even `instanceof` throws for some values, such as a revoked proxy. */
function pausesKey(error: unknown): boolean {
  try {
    return error instanceof Postpone && error.pauseKey === true;
  } catch {
    return false;
  }
}

function findKeyProblem({ fields, task }: Attempt): string | undefined {
  if (fields.dead_letter) return "an onDead handler cannot use pauseKey";
  if (task.isUnique) return "a unique or debounced task cannot use pauseKey, because its key names one job";
  if (!task.isFair) return "a task with fair: false cannot use pauseKey";
  return fields.key ? undefined : "pauseKey needs a job with a key, as from `enqueue(input, { key })`";
}

/** Whether a function has thrown the error to run again later, and will. */
export function isPlannedRetry(job: JobFields, error: unknown): boolean {
  return error instanceof Postpone || (error instanceof Retry && !job.last_attempt);
}

function typeOf(error: unknown): string {
  return describeSafely(() => (isError(error) ? error.name : "Error"));
}

function describeSafely(describe: () => string): string {
  try {
    return truncate(describe(), STORED_MAX).toWellFormed();
  } catch {
    return UNDESCRIBABLE;
  }
}

/** A copy, because the ack is sent later. */
export function storable(result: unknown, { valueMax }: Codec): unknown {
  const copy = copyOutput(result, "result");
  const excess = findExcess(copy, "the result", valueMax);
  if (excess) throw new RangeError(excess);
  return copy;
}
