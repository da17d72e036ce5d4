/**
 * The requests of a worker. Loops poll for messages, renew their leases and settle them.
 *
 * A busy worker does not poll: each settlement also asks for the next messages, which saves a request and a sync.
 */

import { setMaxListeners } from "node:events";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";

import { UnreachableError, type MortarMQError } from "../errors.js";
import { Conditions } from "../dispatcher/conditions.js";
import { CANCELLATION_MS } from "../dispatcher/protocol.js";
import { GroupSettings } from "./group.js";
import { ACK, COMMITTED, Lease, Leases, RELEASE, type Settlement } from "./leases.js";
import { encodeBatch, type Publish } from "../message.js";
import { workerHeaders, type Nodes } from "../nodes.js";
import { backOff } from "../outage.js";
import { BATCH_MAX, isTransient, LEASE_MIN_MS, path, send, transaction, type Request } from "../request.js";
import { Standby } from "../standby/index.js";
import type { Received, ResponseBody } from "../standby/protocol.js";
import { Timeout } from "../timeout.js";
import { transact } from "../runner/transaction.js";

export interface Options {
  topic: string;
  group: string;
  concurrency: number;
  prefetch: number;
  leaseMs: number | undefined;
  graceMs: number;
  handlerTimeoutMs: number | undefined;
  logger: { warn(message: string): void; error(message: string, error: unknown): void };
}

/** Feeds `leases` until it is stopped. Call `changed` after you change them. */
export class Consumer {
  readonly leases: Leases;
  readonly #nodes: Nodes;
  readonly #options: Options;
  readonly #standby: Standby;
  readonly #group: GroupSettings;
  readonly #onReceived: () => void;
  readonly #conditions = new Conditions();
  readonly #polling = new AbortController();
  readonly #running = new AbortController();
  readonly #headers = workerHeaders();
  #leaseMs: number;
  #pollOnlyUntil = -Infinity;
  /** Whether a request asks for messages. No two may fill the same free slots. */
  #isReceiving = false;
  /** Whether any message has had a key. `undefined` until the first message. */
  #hasKeys: boolean | undefined;
  #hasConnected = false;
  #isStopping = false;
  #isSettling = true;
  #failure: { error: unknown } | undefined;

  constructor(nodes: Nodes, options: Options, onReceived: () => void) {
    this.leases = new Leases(options.concurrency, options.prefetch);
    this.#nodes = nodes;
    this.#options = options;
    this.#standby = new Standby(nodes, [{ name: options.topic, group: options.group }]);
    this.#onReceived = onReceived;
    this.#leaseMs = options.leaseMs ?? LEASE_MIN_MS;

    const read = <T>(request: Request): Promise<T> =>
      send(nodes, { ...request, hasConnected: this.#hasConnected, signal: this.#polling.signal });
    this.#group = new GroupSettings(read, options, this.#warn);
    setMaxListeners(0, this.#running.signal);
  }

  /** Begins the shutdown. `run` then rejects with the first failure. */
  stop(failure?: { error: unknown }): void {
    this.#failure ??= failure;
    this.#isStopping = true;
    this.leases.close();
    this.changed();
  }

  changed(): void {
    this.#standby.recordProgress();
    this.#conditions.check();
  }

  async run(untilEmpty: boolean): Promise<void> {
    const poll = this.#stopOnFailure(this.#poll(untilEmpty), this.#polling);
    const others = [this.#settle(), this.#renew(), this.#expire()].map((it) => this.#stopOnFailure(it, this.#running));
    await this.#conditions.until(() => this.#isStopping);
    const lastPoll = new Timeout(2 * POLL_WAIT_MS, () => {
      this.#polling.abort();
    });
    await poll;
    lastPoll.clear();
    await this.#finishHandlers();
    const isSettled = (): boolean => this.leases.committing === 0 && this.leases.settlements.length === 0;
    await this.#conditions.until(() => !this.#isSettling || isSettled(), this.#nodes.timeoutMs);
    if (this.leases.held.size > 0) this.#warn("some messages are not settled; they return when their leases end");
    this.#running.abort();
    this.#standby.close();
    this.changed();
    await Promise.all(others);
    if (this.#failure) throw this.#failure.error;
  }

  warnOfHandler({ message }: Lease, text: string): void {
    this.#warn(`the handler of ${message.partition}:${message.sequence} ${text}`);
  }

  /** Acks a message with its handler's output. Throws a refusal, unless the lease has ended. */
  async commit(lease: Lease, output: Publish): Promise<Settlement> {
    const [{ topic, group }, { signal }] = [this.#options, this.#running];
    const messages = encodeBatch(output.messages);
    if (messages.length === 0) return ACK;
    const request = transaction(topic, group, [lease.message.receiptHandle], output.topic, messages);
    const isDue = this.leases.beginCommit(lease);
    if (!isDue) return RELEASE;
    try {
      await this.#conditions.until(() => signal.aborted || isDue());
      return (await transact(this.#nodes, { ...request, signal }, this.#warn)) ? COMMITTED : RELEASE;
    } catch (error) {
      // The end of `run` aborts the request, which is no failure of the handler.
      if (signal.aborted) return RELEASE;
      throw error;
    }
  }

  async #finishHandlers(): Promise<void> {
    const isIdle = (): boolean => this.leases.unfinished === 0;
    await this.#conditions.until(isIdle, this.#options.graceMs);
    if (isIdle()) return;
    this.#lose([...this.leases.held].filter(isUnfinished), "their handlers outlasted the grace period");
    await this.#conditions.until(isIdle, CANCELLATION_MS);
  }

  async #poll(untilEmpty: boolean): Promise<void> {
    for (;;) {
      await this.#conditions.until(() => this.#isStopping || this.#mustPoll());
      await this.#awaitQuietTurn();
      if (this.#isStopping) return;
      if (!this.#mustPoll()) continue;

      this.#isReceiving = true;
      try {
        if (this.#mustReadLimits()) {
          await this.#readLimits();
          continue;
        }

        // The first poll does not wait, so that a mistake in the configuration shows at once.
        const received = await this.#receive(this.#hasConnected ? (untilEmpty ? TICK_MS : this.#pollWaitMs()) : 0);
        this.#hasConnected = true;
        await this.#accept(received);
        if (untilEmpty && received.length === 0 && this.leases.held.size === 0) {
          const { depth, stale } = await this.#group.read();
          if (depth === 0 && !stale) this.stop();
        }
      } catch (error) {
        if (!isTransient(error) || (!this.#hasConnected && error instanceof UnreachableError)) throw error;
        await this.#backOff("receive messages", error, this.#polling);
      } finally {
        this.#isReceiving = false;
      }
    }
  }

  /** Other handlers may be about to block this turn, and nothing renews the leases of an unread response. */
  async #awaitQuietTurn(): Promise<void> {
    await nextTurn();
    this.#recordTurn();
  }

  /** A lease counts from the start of its poll, so a long wait would leave too little time to renew it. */
  #pollWaitMs(): number {
    const leaseMs = this.#options.leaseMs ?? this.#group.leaseMs ?? this.#leaseMs;
    return Math.min(Math.ceil(Math.max(leaseMs, LEASE_MIN_MS) / 3), POLL_WAIT_MS);
  }

  #mustPoll(): boolean {
    return this.#canReceive() && !(this.leases.settlements.length > 0 && this.#canSettleAndReceive());
  }

  #canReceive(): boolean {
    return !this.#isReceiving && this.leases.wanted() > 0;
  }

  #canSettleAndReceive(): boolean {
    const isPollOnly = this.#standby.isPolling || this.#mustReadLimits() || performance.now() < this.#pollOnlyUntil;
    return !isPollOnly && !this.#isStopping && this.#canReceive();
  }

  #mustReadLimits(): boolean {
    const holdsSeveral = this.#options.concurrency + this.#options.prefetch > 1;
    return holdsSeveral && this.#group.areLimitsStale;
  }

  /** Comes before the poll, because releasing a surplus would not return its share of a rate limit. */
  async #readLimits(): Promise<void> {
    await this.#group.readLimits();

    const { limit } = this.#group;
    if (limit && this.leases.mayWait && this.#options.prefetch > 0) {
      this.#warn(`prefetch is off, because it would defeat ${limit}`);
    }
    this.leases.mayWait = !limit;
  }

  #batchSize(): number {
    // Under key order, a response can hold several messages of one key, and only the first could start.
    if (!this.leases.mayWait && this.#group.mayOrderKeys && this.#hasKeys !== false) return 1;
    return Math.max(this.leases.wanted(), 1);
  }

  async #receive(waitMs: number): Promise<Lease[]> {
    const { topic, group, leaseMs } = this.#options;
    const received = await this.#standby.receive({
      method: "GET",
      path: path(topic, "consume"),
      query: { group, max: this.#batchSize(), wait: `${waitMs}ms`, lease_ms: leaseMs, payload_encoding: "base64" },
      headers: this.#headers,
      waitMs,
      hasConnected: this.#hasConnected,
      signal: this.#polling.signal,
    });
    return this.#toLeases(received);
  }

  #toLeases({ body: { messages = [] }, leaseMs, shared, first }: Received): Lease[] {
    if (messages.length > 0) this.#leaseMs = leaseMs;
    return messages.map((fields, index) => new Lease(fields, shared, first + index));
  }

  async #accept(leases: Lease[]): Promise<void> {
    const keys = leases.map(({ key }) => key).filter((key) => key !== undefined);
    if (leases.length > 0) this.#hasKeys ||= keys.length > 0;

    // If the order cannot be read, keeping it is the safe choice.
    let isOrdered = true;
    try {
      if (this.#group.mustReadOrder(keys, this.leases)) await this.#group.readOrder();
      isOrdered = this.#group.isOrdered;
    } finally {
      // Nothing records the turns of the event loop while no lease is held, and that pause is no block.
      if (this.leases.held.size === 0) this.#recordTurn();
      this.leases.add(leases, { isOrdered });
      this.#onReceived();
      this.changed();
    }
  }

  async #settle(): Promise<void> {
    try {
      for (;;) {
        await this.#conditions.until(() => this.#running.signal.aborted || this.leases.settlements.length > 0);
        this.#running.signal.throwIfAborted();
        await this.#conditions.until(() => this.#isSettlementDue(), LINGER_MS, { extensions: 0 });
        await this.#awaitQuietTurn();

        const receives = this.#canSettleAndReceive();
        this.#isReceiving ||= receives;
        try {
          await this.#settleBatch(this.leases.nextBatch(), receives);
        } catch (error) {
          if (!isTransient(error)) throw error;
          this.#pollOnlyUntil = performance.now() + POLL_ONLY_MS;
          await this.#backOff("settle messages", error, this.#running);
        } finally {
          if (receives) this.#isReceiving = false;
          this.changed();
        }
      }
    } finally {
      this.#isSettling = false;
    }
  }

  #isSettlementDue(): boolean {
    return this.leases.isBatchComplete() || (this.leases.isStarved() && this.#canSettleAndReceive());
  }

  async #settleBatch(batch: Lease[], receives: boolean): Promise<void> {
    const settlement = batch[0]?.settlement;
    const { body, received } = await this.#sendSettlement(batch, settlement, receives);

    if (settlement?.settle === "ack")
      this.#lose(ended(batch, body), "they ended before their acks, so they may be handled again");
    if (receives && !body.messages) this.#pollOnlyUntil = performance.now() + POLL_ONLY_MS;

    try {
      // This comes first, or a stopping worker would not wait to release these messages.
      if (received) await this.#accept(received);
    } catch (error) {
      if (isTransient(error))
        this.#warn(`cannot read the order of the group, and keeps that of each key: ${error.problem}`);
      else if (!this.#polling.signal.aborted) this.stop({ error });
    }
    this.leases.removeBatch(batch);
  }

  async #sendSettlement(
    batch: Lease[],
    settlement: Settlement | undefined,
    receives: boolean,
  ): Promise<{ body: ResponseBody; received?: Lease[] }> {
    const request = this.#ackRequest(batch, settlement);
    if (!receives) return { body: await send(this.#nodes, request) };

    const terms = { receive: this.#batchSize(), receive_lease_ms: this.#options.leaseMs, receive_encoding: "base64" };
    const response = await this.#standby.receive({ ...request, query: { ...request.query, ...terms } });
    return { body: response.body, received: this.#toLeases(response) };
  }

  async #renew(): Promise<void> {
    for (;;) {
      await this.#tick();
      const due = this.leases.endingBefore(performance.now() + (this.#leaseMs * 2) / 3);
      const requests = [];
      while (due.length > 0) requests.push(this.#extend(due.splice(0, BATCH_MAX), this.#leaseMs));
      await Promise.all(requests);
    }
  }

  async #extend(batch: Lease[], leaseMs: number): Promise<void> {
    const [sentAt, timeoutMs] = [performance.now(), Math.min(leaseMs, this.#nodes.timeoutMs)];
    try {
      const request = this.#ackRequest(batch, { extend: "true", lease_ms: leaseMs });
      const gone = ended(batch, await send(this.#nodes, { ...request, timeoutMs }));
      for (const lease of batch) if (!gone.includes(lease)) lease.deadline = Math.max(lease.deadline, sentAt + leaseMs);
      // A message that was acked in the meantime has no lease either, but that does not affect its successor.
      this.#lose(gone.filter(isUnfinished), "the broker has ended them");
    } catch (error) {
      // `#expire` deals with leases that cannot be renewed.
      if (!isTransient(error)) throw error;
    }
  }

  /** Stops handlers whose leases may have ended. A worker cannot tell a network partition from an outage. */
  async #expire(): Promise<void> {
    for (;;) {
      await this.#tick();
      this.#recordTurn();
      this.#lose(this.leases.endingBefore(performance.now()).filter(isUnfinished), "they were not renewed in time");
      if (this.#options.handlerTimeoutMs === undefined) this.#reportSlowHandlers();
    }
  }

  /** Runs no timer without leases, so that an idle consumer costs no CPU. */
  async #tick(): Promise<void> {
    const { signal } = this.#running;
    await this.#conditions.until(() => signal.aborted || this.leases.held.size > 0);
    await sleep(TICK_MS, undefined, { signal });
  }

  #reportSlowHandlers(): void {
    const limitMs = SLOW_LEASES * this.#leaseMs;
    const cutoff = performance.now() - limitMs;
    for (const lease of this.leases.held) {
      if (lease.isDecided || lease.isReportedSlow || (lease.startedAt ?? Infinity) > cutoff) continue;

      lease.isReportedSlow = true;
      this.warnOfHandler(lease, `has run for ${Math.round(limitMs / 1000)} s; set handlerTimeoutMs to limit that`);
    }
  }

  #recordTurn(): void {
    this.#standby.recordTurn(this.leases.held.size > 0 ? this.#leaseMs / 5 : Infinity);
  }

  #lose(leases: Lease[], cause: string): void {
    if (leases.length === 0) return;
    this.#warn(`lost ${leases.length} leases: ${cause}`);
    for (const lease of leases) this.leases.lose(lease);
    this.changed();
  }

  /** The request that settles or extends leases. */
  #ackRequest(batch: Lease[], action: Request["query"]): Request {
    const messages = batch.map(({ message }) => message);
    return {
      method: "POST",
      path: path(this.#options.topic, "ack"),
      query: { group: this.#options.group, ...action },
      body: { receipt_handles: messages.map((message) => message.receiptHandle) },
      span: action?.settle ? { action: String(action.settle), messages } : undefined,
      headers: this.#headers,
      hasConnected: true,
      signal: this.#running.signal,
    };
  }

  #backOff(action: string, error: MortarMQError, { signal }: AbortController): Promise<void> {
    return backOff(this.#nodes, { action, error, warn: this.#warn, signal });
  }

  async #stopOnFailure(loop: Promise<void>, { signal }: AbortController): Promise<void> {
    try {
      await loop;
    } catch (error) {
      if (!signal.aborted) this.stop({ error });
    }
  }

  readonly #warn = (text: string): void => {
    this.#options.logger.warn(`mortarmq ${this.#options.topic}/${this.#options.group}: ${text}`);
  };
}

/** The leases that had ended before an ack request. */
function ended(batch: Lease[], { results = [] }: ResponseBody): Lease[] {
  return batch.filter((_, index) => results[index]?.status !== 204 && !results[index]?.acked);
}

function isUnfinished(lease: Lease): boolean {
  return !lease.isDecided;
}

/** A stopping worker waits for its last poll. If it hung up, the leases in a response on its way would expire. */
const POLL_WAIT_MS = 1000;
/** The interval at which leases are checked. */
const TICK_MS = 50;
/** How long a settlement waits for others to share its request. */
const LINGER_MS = 2;
/** How long a worker only polls after a settlement has failed to receive, as in an outage. */
const POLL_ONLY_MS = 10_000;
/** Without a timeout, a handler is reported after this many lease lengths. */
const SLOW_LEASES = 10;
