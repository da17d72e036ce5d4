/** Tells a failure of a message from a failure of its handler, which must not cost the message an attempt. */

import { types } from "node:util";

import { isError } from "../checks.js";
import type { Settlement } from "../dispatcher/protocol.js";
import { Postpone, Reject, Retry } from "../errors.js";
import { Publish } from "../message.js";
import { shareClasses, shared } from "../copies.js";

/** Whether a handler has thrown the error to choose its settlement. */
export function isVerdict(error: unknown): error is Postpone | Reject | Retry {
  return error instanceof Postpone || error instanceof Reject || error instanceof Retry;
}

/** The settlement of a message whose handler has thrown. */
export function failureSettlement(error: unknown, reason: string): Settlement {
  if (error instanceof Postpone) return { action: "postpone", delay_ms: Math.ceil(error.delayMs) };
  if (error instanceof Reject) return { action: "dead", reason };
  // A delay of 0 would select the group's backoff.
  if (error instanceof Retry) return { action: "nack", reason, delay_ms: Math.max(Math.ceil(error.delayMs), 1) };
  return { action: "nack", reason };
}

/** The whole characters at the start of a text that fit into `bytes` of UTF-8. */
export function truncate(text: string, bytes: number): string {
  return text.slice(0, new TextEncoder().encodeInto(text, new Uint8Array(bytes)).read);
}

/**
 * An error if a handler's result shows that it did not mean a plain ack.
 * It has a cause if the result reports a failure of this message only, which is no reason to stop a worker.
 */
export function findMistake(result: unknown): TypeError | undefined {
  if (result === undefined) return undefined;
  if (isError(result)) {
    const options = isVerdict(result) ? {} : { cause: result };
    return new TypeError(`the handler returned ${result.name} instead of throwing it`, options);
  }
  if (typeof result === "function" && (result === Error || isError(result.prototype)))
    return new TypeError("the handler returned an error class instead of throwing an instance");
  if (typeof result === "function") return new TypeError("the handler returned a function instead of doing its work");
  if (types.isGeneratorObject(result))
    return new TypeError("the handler returned a generator instead of doing its work");

  for (const item of Array.isArray(result) ? result : []) {
    if (item instanceof Publish) return new TypeError("the handler's output would be lost; return one Publish");
    if (types.isPromise(item)) return new TypeError("the handler returned promises; return Promise.all(promises)");
  }
  return undefined;
}

/** Makes the worker release the message. The error keeps its type, for callers that catch it. */
export function markOutage(error: unknown): void {
  if (isError(error)) outages.add(error);
}

export function isOutage(error: unknown): boolean {
  return outages.has(error as Error);
}

const outages = shared("outages", () => new WeakSet<Error>());
/** A released message returns at once, so the worker holds it this long while the database is unavailable. */
export const OUTAGE_PAUSE_MS = 1000;

/** Stops a worker and releases its message, because every message would fail alike. */
export class SetupError extends TypeError {
  override name = "SetupError";
}

shareClasses({ SetupError });
