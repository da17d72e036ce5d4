/** The requests of a job's steps. They outlast trouble at the broker, until the job must stop. */

import { nodesOf, type Client } from "../client/index.js";
import type { Log } from "../dispatcher/log.js";
import { CANCELLATION_MS, monotonicMs, type Write } from "../dispatcher/protocol.js";
import { HEARTBEAT_MS } from "../dispatcher/slots.js";
import { StaleLeaseError } from "../errors.js";
import { LEASE_MIN_MS, path, send, type Request } from "../request.js";
import type { Attempt } from "./attempt.js";
import { waitForBroker } from "./broker-wait.js";
import { persist, repeat, type Persistence } from "./persist.js";

export class StepRequests {
  readonly #client: Client;
  readonly #attempt: Attempt;
  readonly #log: Log;
  readonly #controller = new AbortController();
  /** Concurrent steps share one renewal. */
  #renewing: Promise<void> | undefined;
  /** Is set for as long as the dispatcher takes the job to be in a step. */
  #stepTimer: NodeJS.Timeout | undefined;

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

  /**
   * Keeps the dispatcher from stopping the job merely because its lease cannot be renewed, until every step is saved.
   * That is checked only now and then, since a report for each step would slow down a job with many.
   */
  beginStep(hasUnsavedWork: () => boolean): void {
    if (this.#stepTimer) return;
    const { serial } = this.#attempt;
    this.#attempt.report({ type: "stepping", serial, isInStep: true });

    this.#stepTimer = setInterval(() => {
      if (hasUnsavedWork()) return;
      clearInterval(this.#stepTimer);
      this.#stepTimer = undefined;
      this.#attempt.report({ type: "stepping", serial, isInStep: false });
    }, HEARTBEAT_MS).unref();
  }

  /**
   * Settles only while the job has its lease, because a stalled dispatcher neither renews a lease nor reports its loss.
   * It returns nothing if that is certain without a request.
   */
  confirmLease(): Promise<void> | undefined {
    if (monotonicMs() < this.#attempt.leaseEndsAt) return undefined;
    return (this.#renewing ??= this.#renew().finally(() => (this.#renewing = undefined)));
  }

  /** @param queued For a save, returns the bodies of the saves that wait behind it. */
  send<T>(action: string, request: Request, queued?: () => object[]): Promise<T> {
    const options: Partial<Request> = { hasConnected: true, signal: this.signal };
    if (isSave(request)) options.combinable = { kind: "save", topic: this.#attempt.fields.topic, messages: 0 };
    const sending = repeat(this.#persistence, action, () => send<T>(nodesOf(this.#client), { ...request, ...options }));
    return waitForBroker(this.#attempt, sending, () => unstored(this.#attempt, request, queued));
  }

  persist<T>(action: string, request: () => Promise<T>): Promise<T> {
    return persist(this.#persistence, action, request);
  }

  get #persistence(): Persistence {
    return { attempt: this.#attempt, nodes: nodesOf(this.#client), log: this.#log, signal: this.signal };
  }

  async #renew(): Promise<void> {
    const attempt = this.#attempt;
    const { topic, group, receipt_handle, lease_ms } = attempt.fields;
    const leaseMs = Math.max(lease_ms, LEASE_MIN_MS);
    const query = { group, receipt_handle, extend: "true", lease_ms: leaseMs };
    try {
      while (monotonicMs() >= attempt.leaseEndsAt) {
        const sentAt = monotonicMs();
        await this.send("renew its lease", { method: "POST", path: path(topic, "ack"), query });
        attempt.leaseEndsAt = sentAt + leaseMs;
      }
    } catch (error) {
      if (error instanceof StaleLeaseError) attempt.interrupt("lost");
      throw attempt.stopReason ?? error;
    }
    attempt.throwIfStopped();
  }
}

/** The finished work that depends on a request, or nothing if the job does not wait for it. */
function unstored(attempt: Attempt, request: Request, queued?: () => object[]): Write[] | undefined {
  if (!isSave(request)) return [];
  const { path, query, body = {} } = request;
  const bodies = [body, ...(queued?.() ?? [])];
  const isAwaited = bodies.some((it) => hasStep(it) || ("output" in it && !attempt.isInFunction));
  return isAwaited ? bodies.map((it) => ({ path, query, body: it })) : undefined;
}

function isSave({ query }: Request): boolean {
  return query?.settle === "save";
}

/** Progress and output are saved in the background, while the job runs. */
function hasStep({ values = {}, pages }: { values?: object; pages?: object }): boolean {
  return pages !== undefined || Object.keys(values).some((name) => name !== "progress");
}
