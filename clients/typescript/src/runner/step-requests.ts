/** The requests of a job's steps. They outlast trouble at the broker, until the job must stop. */

import { nodesOf, type Client } from "../client/index.js";
import { CANCELLATION_MS } from "../consumer/index.js";
import type { Log } from "../dispatcher/log.js";
import { subjectOf } from "../dispatcher/protocol.js";
import { MortarMQError } from "../errors.js";
import { backOff } from "../outage.js";
import { isFromProxy, isTransient, send, type Request } from "../request.js";
import type { Attempt } from "./attempt.js";

export class StepRequests {
  readonly #client: Client;
  readonly #attempt: Attempt;
  readonly #log: Log;
  readonly #controller = new AbortController();

  constructor(client: Client, attempt: Attempt, log: Log) {
    this.#client = client;
    this.#attempt = attempt;
    this.#log = log;

    const abort = (): void => {
      this.#controller.abort(attempt.stopReason);
    };
    attempt.signal.addEventListener("abort", () => setTimeout(abort, CANCELLATION_MS / 2).unref());
  }

  /** Aborts a little after the job's signal, so that a save on its way can still arrive. */
  get signal(): AbortSignal {
    return this.#controller.signal;
  }

  close(): void {
    this.#controller.abort();
  }

  send<T>(action: string, request: Request): Promise<T> {
    const options = { hasConnected: true, signal: this.signal };
    return this.persist(action, () => send<T>(nodesOf(this.#client), { ...request, ...options }));
  }

  /** Repeats `request` until the broker has taken or refused it. `action` completes the sentence "cannot ...". */
  async persist<T>(action: string, request: () => Promise<T>): Promise<T> {
    const { fields } = this.#attempt;
    const warn = (text: string): void => {
      this.#log.warn(`${subjectOf(fields)} ${text}`, fields);
    };

    for (;;) {
      try {
        return await request();
      } catch (error) {
        if (!isOutage(error)) throw error;
        await backOff(nodesOf(this.#client), { action, error, warn, signal: this.signal });
      }
    }
  }
}

/** An enqueue takes a response that is not a broker's for a wrong URL, but this URL has just delivered the job. */
function isOutage(error: unknown): error is MortarMQError {
  return isTransient(error) || (error instanceof MortarMQError && isFromProxy(error));
}
