/** Lets a job's requests to the broker and to the store outlast an outage. */

import type { Log } from "../dispatcher/log.js";
import { subjectOf } from "../dispatcher/protocol.js";
import { MortarMQError } from "../errors.js";
import type { Nodes } from "../nodes.js";
import { backOff } from "../outage.js";
import { isFromProxy, isTransient } from "../request.js";
import type { Attempt } from "./attempt.js";
import { waitForBroker } from "./broker-wait.js";

export interface Persistence {
  attempt: Attempt;
  nodes: Nodes;
  log: Log;
  /** Ends the repeats. */
  signal: AbortSignal;
}

/** Repeats `request` until it is taken or refused. `action` completes the sentence "cannot ...". */
export async function repeat<T>(
  { attempt: { fields }, nodes, log, signal }: Persistence,
  action: string,
  request: () => Promise<T>,
): Promise<T> {
  const warn = (text: string): void => {
    log.warn(`${subjectOf(fields)} ${text}`, fields);
  };

  for (;;) {
    try {
      return await request();
    } catch (error) {
      if (!isOutage(error)) throw error;
      await backOff(nodes, { action, error, warn, signal });
    }
  }
}

/** As `repeat`. During a long wait, the job has no slot, and its timeout does not advance. */
export function persist<T>(persistence: Persistence, action: string, request: () => Promise<T>): Promise<T> {
  const { attempt, signal } = persistence;
  return waitForBroker(attempt, untilAborted(signal, repeat(persistence, action, request)), () => []);
}

/** A store takes no signal, and its call may hang. */
function untilAborted<T>(signal: AbortSignal, promise: Promise<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = (): void => {
      reject(signal.reason as Error);
    };
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    void promise.then(resolve, reject).then(() => {
      signal.removeEventListener("abort", abort);
    });
  });
}

/** An enqueue takes a response that is not a broker's for a wrong URL, but this URL has just delivered the job. */
function isOutage(error: unknown): error is MortarMQError {
  return isTransient(error) || (error instanceof MortarMQError && isFromProxy(error));
}
