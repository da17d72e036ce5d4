/** Tells a failure of a message from a failure of its handler, which must not cost the message an attempt. */

import { types } from "node:util";

import { Publish } from "./message.js";

/** An error if a handler's result shows that it did not mean a plain ack. */
export function findMistake(result: unknown): TypeError | undefined {
  if (result === undefined) return undefined;
  if (result instanceof Error) return new TypeError(`the handler returned ${result.name} instead of throwing it`);
  if (typeof result === "function") return new TypeError("the handler returned a function instead of doing its work");
  if (types.isGeneratorObject(result))
    return new TypeError("the handler returned a generator instead of doing its work");

  for (const item of Array.isArray(result) ? result : []) {
    if (item instanceof Publish) return new TypeError("the handler's output would be lost; return one Publish");
    if (item instanceof Promise) {
      return new TypeError("the handler returned promises instead of doing its work; use Promise.all");
    }
  }
  return undefined;
}

/** Makes the worker release the message. The error keeps its type, for callers that catch it. */
export function markOutage(error: unknown): void {
  if (error instanceof Error) outages.add(error);
}

export function isOutage(error: unknown): boolean {
  return error instanceof Error && outages.has(error);
}

const outages = new WeakSet<Error>();
