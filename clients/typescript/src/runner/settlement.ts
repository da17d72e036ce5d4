/** Turns the result or the error of a job's function into its settlement. */

import { failureSettlement, isVerdict, truncate } from "../consumer/handler.js";
import { subjectOf, type JobFields, type Settlement } from "../dispatcher/protocol.js";
import { copyAsJson } from "../tasks/json.js";
import type { Logger } from "../tasks/worker.js";
import { describeFailure, STORED_MAX } from "./failure.js";

/** The job has done its work, so a result that cannot be stored must not make it run again. */
export function settleResult(job: JobFields, result: unknown, logger: Logger): Settlement {
  if (result === undefined) return ACK;
  try {
    return { action: "ack", result: storable(result) };
  } catch (error) {
    const problem = describeSafely(() => (error instanceof Error ? error.message : String(error)));
    logger.warn(`${subjectOf(job)} has run, but its result is not stored: ${problem}`);
    return { action: "ack", result_error: problem };
  }
}

/** It never throws, although the error can be any value, with getters that throw or fields that were overwritten. */
export function settleError(job: JobFields, error: unknown, logger: Logger): Settlement {
  const text = `${subjectOf(job)} failed in attempt ${job.attempt}`;
  try {
    const { settle: action, delay_ms } = failureSettlement(error, "");
    if (delay_ms !== undefined && !(Number.isSafeInteger(delay_ms) && delay_ms >= 0)) throw new RangeError();
    if (action === "postpone") return { action, delay_ms };

    if (isVerdict(error)) logger.warn(`${text}: ${error.name}: ${error.message}`);
    else logger.error(text, error);
    return { action, reason: describeSafely(() => describeFailure(error)), delay_ms };
  } catch {
    logger.warn(`${text}: ${UNDESCRIBABLE}`);
    return { action: "nack", reason: UNDESCRIBABLE };
  }
}

function describeSafely(describe: () => string): string {
  try {
    return truncate(describe(), STORED_MAX).toWellFormed();
  } catch {
    return UNDESCRIBABLE;
  }
}

/** A copy, because the ack is sent later. */
function storable(result: unknown): unknown {
  const copy = copyAsJson(result, "result");
  const bytes = Buffer.byteLength(JSON.stringify(copy));
  if (bytes > STORED_MAX) throw new RangeError(`the result has ${bytes} bytes of JSON, and the limit is ${STORED_MAX}`);
  return copy;
}

export const ACK: Settlement = { action: "ack" };
const UNDESCRIBABLE = "Error: the thrown value cannot be described";
