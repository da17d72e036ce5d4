/** The leases that a worker holds: which may start, which are lost, and how each is settled. There is no I/O here. */

import { isDeepStrictEqual } from "node:util";

import { LeaseLostError, type HandlerTimeoutError } from "../errors.js";
import { Delivery, type LeaseFields } from "../message.js";
import { BATCH_MAX } from "../request.js";
import type { SharedLeases } from "../standby/pages.js";

/** The query parameters of an ack. */
export type Settlement = {
  settle: "ack" | "nack" | "release" | "postpone" | "dead";
  reason?: string;
  delay_ms?: number;
};
export const ACK: Settlement = { settle: "ack" };
export const RELEASE: Settlement = { settle: "release" };
/** A transaction has acked the message, so there is nothing to send. */
export const COMMITTED: Settlement = { settle: "ack" };

export class Lease {
  readonly message: Delivery;
  /** Its `key`, if the group keeps key order. */
  orderingKey: string | undefined;
  startedAt: number | undefined;
  isReportedSlow = false;
  /** Set if its handler has timed out. The lease is still renewed, because it must last until the nack. */
  timeout: HandlerTimeoutError | undefined;
  isLost = false;
  /** Whether its handler has returned a transaction. */
  isCommitting = false;
  settlement: Settlement | undefined;
  /** The next message of its key in the same response. The broker ends that lease if this one ends without an ack. */
  successor: Lease | undefined;
  /** Created on demand, because it costs more than all the rest of a small message. */
  #controller: AbortController | undefined;
  readonly #shared: SharedLeases;
  readonly #index: number;

  constructor(fields: LeaseFields, shared: SharedLeases, index: number) {
    this.message = new Delivery(fields, this);
    this.#shared = shared;
    this.#index = index;
  }

  /** When it may end, by `performance.now`. The standby thread can postpone it. */
  get deadline(): number {
    return this.#shared.deadlines[this.#index] ?? 0;
  }

  set deadline(time: number) {
    this.#shared.deadlines[this.#index] = time;
  }

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.timeout) this.#controller.abort(this.timeout);
    if (this.isLost) this.abort();
    return this.#controller.signal;
  }

  /** The broker orders a key only within one priority (P8). */
  get key(): string | undefined {
    const { priority, key } = this.message;
    return key === undefined ? undefined : `${priority}:${key}`;
  }

  get isStarted(): boolean {
    return this.startedAt !== undefined;
  }

  /** Whether it is too late to stop its handler. Only the broker's response then says how the lease has ended. */
  get isDecided(): boolean {
    return this.isCommitting || this.settlement !== undefined;
  }

  /** Whether the broker suspects the message of crashing its consumers. */
  get isIsolated(): boolean {
    return this.message.attempt >= 3 && ["lease_expired", "consumer_lost"].includes(this.message.cause);
  }

  stopRenewing(): void {
    this.#shared.ended[this.#index] = 1;
  }

  timeOut(error: HandlerTimeoutError): void {
    this.timeout = error;
    this.#controller?.abort(error);
  }

  abort(): void {
    const { topic, partition, sequence } = this.message;
    this.isLost = true;
    this.stopRenewing();
    this.#controller?.abort(new LeaseLostError(`the lease of ${topic} ${partition}:${sequence} is lost`));
  }
}

/**
 * Take leases with `start`, and pass each to `finish`.
 *
 * Settlements leave in the order in which they were decided. Otherwise a crash could leave a message unacked after a
 * later one of its key, and it would be handled again out of order.
 */
export class Leases {
  /** The leases that are waiting, running or committing. */
  unfinished = 0;
  committing = 0;
  /** Whether to lease messages that cannot start at once. */
  mayWait = true;
  readonly held = new Set<Lease>();
  readonly settlements: Lease[] = [];
  readonly #concurrency: number;
  readonly #limit: number;
  readonly #refill: number;
  /** The leases that are the first of their key, and have not started. */
  readonly #ready: Lease[] = [];
  readonly #byKey = new Map<string, Lease[]>();
  #running = 0;
  #isolated: Lease | undefined;
  #isClosed = false;

  constructor(concurrency: number, prefetch: number) {
    this.#concurrency = concurrency;
    this.#limit = concurrency + prefetch;
    this.#refill = Math.min(1 + Math.floor(prefetch / 2), BATCH_MAX);
  }

  /** How many messages to ask for now. */
  wanted(): number {
    const free = this.#limit - this.unfinished;
    if (this.#isolated || this.settlements.length > this.#limit + BATCH_MAX) return 0;
    if (!this.mayWait) return Math.max(Math.min(this.#concurrency - this.unfinished, BATCH_MAX), 0);
    if (free >= this.#refill) return Math.min(free, BATCH_MAX);
    // Messages that wait for their key must not keep idle handlers from other keys.
    const idle = Math.min(this.#concurrency - this.#running - this.#ready.length, free + BATCH_MAX);
    return idle > 0 ? Math.min(Math.max(idle, free), BATCH_MAX) : 0;
  }

  /** Takes the leases of one response. Keys matter only if the group keeps key order. */
  add(leases: Lease[], { isOrdered }: { isOrdered: boolean }): void {
    const latest = new Map<string, Lease>();
    for (const lease of leases) {
      const key = isOrdered ? lease.key : undefined;
      lease.orderingKey = key;
      this.held.add(lease);
      this.unfinished++;
      if (lease.isIsolated) this.#isolated = lease;
      if (this.#isClosed || (!this.mayWait && key !== undefined && latest.has(key))) {
        this.#decide(lease, RELEASE);
      } else if (key === undefined) {
        this.#ready.push(lease);
      } else {
        const [previous, waiting] = [latest.get(key), this.#byKey.get(key)];
        if (previous) previous.successor = lease;
        latest.set(key, lease);
        if (!waiting) this.#byKey.set(key, []);
        (waiting ?? this.#ready).push(lease);
      }
    }
  }

  /** The next lease whose handler may run. */
  start(now: number): Lease | undefined {
    for (let lease; this.#running < this.#concurrency && (lease = this.#ready.shift());) {
      if (now >= lease.deadline) this.lose(lease);
      if (!lease.settlement) {
        lease.startedAt = now;
        this.#running++;
        return lease;
      }
      this.#advance(lease);
    }
    return undefined;
  }

  /**
   * Returns the condition for sending its transaction, or nothing if the handler was told to stop.
   *
   * The transaction must not overtake earlier settlements. Its key waits until `finish`, because it may be refused.
   */
  beginCommit(lease: Lease): (() => boolean) | undefined {
    if (lease.isLost) return undefined;
    lease.isCommitting = true;
    this.committing++;
    const previous = this.settlements.at(-1);
    return () => !previous || !this.held.has(previous);
  }

  finish(lease: Lease, settlement: Settlement): void {
    this.#running--;
    if (lease.isCommitting) this.committing--;
    // A handler that was told to stop may have returned without doing its work.
    this.#decide(lease, lease.isLost && !lease.timeout ? RELEASE : settlement);
    if (lease.settlement?.settle !== "ack") this.lose(lease.successor);
    this.#advance(lease);
  }

  /** Stops the handlers of this lease and its successors, and releases those that have not started. */
  lose(first: Lease | undefined): void {
    for (let lease = first; lease; lease = lease.successor) {
      if (lease.isDecided || lease.isLost) continue;
      if (!lease.isStarted) this.#decide(lease, RELEASE);
      lease.abort();
    }
  }

  /** Releases the leases that have not started, and any that arrive later. */
  close(): void {
    this.#isClosed = true;
    for (const lease of this.held) if (!lease.isStarted && !lease.settlement) this.#decide(lease, RELEASE);
  }

  isKeyBusy(key: string): boolean {
    return this.#byKey.has(key);
  }

  endingBefore(time: number): Lease[] {
    return [...this.held].filter((lease) => lease.deadline < time && !lease.isLost);
  }

  /** Whether waiting would not add to the next batch of settlements. */
  isBatchComplete(): boolean {
    return this.settlements.length >= BATCH_MAX || this.unfinished === 0;
  }

  /** Whether a handler is idle because every message has started. */
  isStarved(): boolean {
    return this.#running === this.unfinished && this.unfinished < this.#concurrency;
  }

  /** The oldest settlements, as far as they are equal. They stay in the queue until `removeBatch`. */
  nextBatch(): Lease[] {
    const batch = this.settlements.slice(0, BATCH_MAX);
    const first = batch[0]?.settlement;
    const end = batch.findIndex(({ settlement }) => settlement !== first && !isDeepStrictEqual(settlement, first));
    return end < 0 ? batch : batch.slice(0, end);
  }

  removeBatch(batch: Lease[]): void {
    for (const lease of this.settlements.splice(0, batch.length)) this.#remove(lease);
  }

  #decide(lease: Lease, settlement: Settlement): void {
    lease.settlement = settlement;
    this.unfinished--;
    if (settlement === COMMITTED) this.#remove(lease);
    else this.settlements.push(lease);
  }

  #remove(lease: Lease): void {
    this.held.delete(lease);
    lease.stopRenewing();
    if (lease === this.#isolated) this.#isolated = undefined;
  }

  /** Lets the next message of the lease's key start. */
  #advance({ orderingKey: key }: Lease): void {
    if (key === undefined) return;
    const next = this.#byKey.get(key)?.shift();
    if (next) this.#ready.push(next);
    else this.#byKey.delete(key);
  }
}
