/** What the sender of a signal and the step that waits for it have in common. */

import { pathOfId } from "../client/jobs.js";
import { shareClasses } from "../copies.js";

export interface SignalResult<Value = unknown> {
  /** Whether the job has stored this value. It may never wait for it. */
  accepted: boolean;
  /** The value of the first signal with this name, which is the one that the job gets. */
  value: Value;
}

/** No signal has arrived within the `timeoutMs` of `step.waitForSignal`. */
export class SignalTimeoutError extends Error {
  override name = "SignalTimeoutError";
  /** The name of the signal. */
  readonly signal: string;

  constructor(signal: string) {
    super(`the signal "${signal}" has not arrived in time`);
    this.signal = signal;
  }
}

export function checkSignalName(name: unknown): asserts name is string {
  if (typeof name !== "string") throw new TypeError(`the name of a signal must be a string, not ${typeof name}`);
  // URL parsers remove the segments "." and "..".
  if (!/^\.{0,2}$|\p{Cc}/u.test(name) && name.isWellFormed() && Buffer.byteLength(name) <= NAME_MAX) return;

  const rule = `1 to ${NAME_MAX} bytes without control characters, and be neither "." nor ".."`;
  throw new RangeError(`the name of a signal must have ${rule}, not ${JSON.stringify(name.slice(0, NAME_MAX))}`);
}

export function pathOfSignals(id: string): string {
  return `${pathOfId(id)}/signals`;
}

const NAME_MAX = 200;

shareClasses({ SignalTimeoutError });
