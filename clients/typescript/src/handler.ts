/** Tells a failure of a message from a failure of its handler, which must not cost the message an attempt. */

/** Makes the worker release the message. The error keeps its type, for callers that catch it. */
export function markOutage(error: unknown): void {
  if (error instanceof Error) outages.add(error);
}

export function isOutage(error: unknown): boolean {
  return error instanceof Error && outages.has(error);
}

const outages = new WeakSet<Error>();
