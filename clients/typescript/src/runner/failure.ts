/** Describes a failed attempt for the broker: the stack traces of an error and its causes. */

import { inspect } from "node:util";

import { isError } from "../checks.js";
import { truncate } from "./handler.js";

/** The most that the broker keeps of an error, in bytes. */
export const STORED_MAX = 4096;

/**
 * The text begins with the line `ErrorType: message`. If it is too long, each error keeps its innermost frames.
 *
 * Other properties are left out, because those of HTTP and database errors often hold credentials.
 */
export function describeFailure(error: unknown): string {
  const chain = [...causesOf(error)];
  const kept = chain.length > ERRORS_MAX ? [error, ...chain.slice(1 - ERRORS_MAX)] : chain;
  const traces = kept.map((link, index) => ({ ...traceOf(link), prefix: index > 0 ? "\nCaused by: " : "" }));

  const whole = traces.map(({ prefix, title, frames }) => prefix + title + frames).join("");
  if (Buffer.byteLength(whole) <= STORED_MAX) return whole.toWellFormed();

  const share = Math.floor(STORED_MAX / traces.length);
  const parts = traces.map(({ prefix, title, frames }) => {
    const titleMax = Math.max(share - Buffer.byteLength(frames), share / 2);
    return truncate(truncate(prefix + title, Math.floor(titleMax)) + frames, share);
  });
  return parts.join("").toWellFormed();
}

/** The error's type and message, for a line of the log. It never throws. */
export function summarize(error: unknown): string {
  try {
    return truncate(traceOf(error).title, SUMMARY_MAX).toWellFormed();
  } catch {
    return UNDESCRIBABLE;
  }
}

export const UNDESCRIBABLE = "Error: the thrown value cannot be described";

/** The error itself, its causes, and the parts of an `AggregateError` or a `SuppressedError`. */
export function causesOf(error: unknown): Set<unknown> {
  // A set visits what is added during the loop.
  const found = new Set([error]);
  for (const link of found) {
    if (!isError(link) || found.size > VISITS_MAX) continue;
    if (link.cause !== undefined) found.add(link.cause);
    if (isAggregate(link)) for (const part of link.errors) found.add(part);
    if (isSuppressed(link)) found.add(link.error).add(link.suppressed);
  }
  return found;
}

function isAggregate(error: Error): error is AggregateError {
  return (
    error instanceof AggregateError ||
    (error.name === "AggregateError" && "errors" in error && Array.isArray(error.errors))
  );
}

/** `using` throws one if a block and its disposal both fail. Its message tells nothing of either error. */
function isSuppressed(error: Error): error is SuppressedError {
  return error.name === "SuppressedError" && "error" in error && "suppressed" in error;
}

function traceOf(error: unknown): { title: string; frames: string } {
  if (!isError(error)) return { title: typeof error === "string" ? error : inspect(error, { depth: 0 }), frames: "" };

  // The first line of `stack` can be older than the error's name and message.
  const frames = /(\n +at .*)+$/.exec(String(error.stack).trimEnd())?.[0] ?? "";
  return { title: `${error.name}: ${error.message}`, frames };
}

/** In bytes. It leaves room for the rest of a stored error. */
const SUMMARY_MAX = 2048;
const ERRORS_MAX = 8;
/** A getter can produce a new cause at every step. */
const VISITS_MAX = 1000;
