/**
 * The requests of a worker. Loops poll for messages, renew their leases and settle them.
 *
 * A busy worker does not poll: each settlement also asks for the next messages, which saves a request and a sync.
 */

import { setMaxListeners } from "node:events";
import { hostname } from "node:os";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";

import {
  ForbiddenError,
  HandlerTimeoutError,
  NotFoundError,
  RefusedError,
  StaleLeaseError,
  UnreachableError,
  type MortarMQError,
} from "../errors.js";
import { ACK, BATCH_MAX, COMMITTED, Lease, LEASE_MIN_MS, Leases, RELEASE, type Settlement } from "./leases.js";
import { encodeBatch, type Publish } from "../message.js";
import type { Nodes } from "../nodes.js";
import { isTransient, path, send, transaction, UPGRADE_REMEDY, type Request } from "../request.js";
import { Standby, type Received, type ResponseBody } from "../standby/index.js";
import { Timeout } from "../timeout.js";
import type { Group, Topic } from "../views.js";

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
  readonly #onReceived: () => void;
  readonly #waiters = new Map<() => boolean, () => void>();
  readonly #polling = new AbortController();
  readonly #running = new AbortController();
  /** The broker shows this name to the operator. */
  readonly #headers = { "x-narad-client": `mortarmq-js ${encodeURIComponent(hostname()).slice(0, 96)}:${process.pid}` };
  #leaseMs: number;
  #order: string | undefined;
  #settings: Group["settings"] | undefined;
  #limitsReadAt = -Infinity;
  #pollOnlyUntil = -Infinity;
  /** Whether a request asks for messages. No two may fill the same free slots. */
  #isReceiving = false;
  /** Whether any message has had a key. `undefined` until the first message. */
  #hasKeys: boolean | undefined;
  /** The handlers that are still running although their messages were nacked. */
  #abandoned = 0;
  #isStopping = false;
  #isSettling = true;
  #failure: { error: unknown } | undefined;

  constructor(nodes: Nodes, options: Options, onReceived: () => void) {
    this.leases = new Leases(options.concurrency, options.prefetch);
    this.#nodes = nodes;
    this.#options = options;
    this.#standby = new Standby(nodes, options);
    this.#onReceived = onReceived;
    this.#leaseMs = options.leaseMs ?? LEASE_MIN_MS;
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
    for (const [condition, wake] of this.#waiters) if (condition()) wake();
  }

  async run(untilEmpty: boolean): Promise<void> {
    const poll = this.#stopOnFailure(this.#poll(untilEmpty), this.#polling);
    const others = [this.#settle(), this.#renew(), this.#expire()].map((it) => this.#stopOnFailure(it, this.#running));
    await this.#until(() => this.#isStopping);
    const lastPoll = new Timeout(2 * POLL_WAIT_MS, () => {
      this.#polling.abort();
    });
    await poll;
    lastPoll.clear();
    await this.#finishHandlers();
    const isSettled = (): boolean => this.leases.committing === 0 && this.leases.settlements.length === 0;
    await this.#until(() => !this.#isSettling || isSettled(), this.#nodes.timeoutMs);
    if (this.leases.held.size > 0) this.#warn("some messages are not settled; they return when their leases end");
    this.#running.abort();
    this.#standby.close();
    this.changed();
    await Promise.all(others);
    if (this.#failure) throw this.#failure.error;
  }

  /** Calls a handler. After the timeout, this tells it to stop, and rejects whether or not it does. */
  async callWithTimeout(lease: Lease, timeoutMs: number, handler: () => unknown): Promise<unknown> {
    const deadline = performance.now() + timeoutMs;
    const running = Promise.resolve(handler());
    if (await endsWithin(running, deadline - performance.now())) return running;

    const error = new HandlerTimeoutError(`the handler exceeded its timeout of ${timeoutMs} ms`);
    lease.timeOut(error);
    if (await endsWithin(running, CANCELLATION_MS)) throw error;

    this.#warnOfHandler(lease, "has not stopped; its message is nacked while it keeps running");
    this.#abandoned++;
    void endsWithin(running, Infinity).then(() => this.#abandoned--);

    if (this.#abandoned >= this.#options.concurrency + ABANDONED_MAX) {
      const problem = `${this.#abandoned} handlers have not stopped after their timeout; restart the process`;
      this.stop({ error: new Error(problem) });
    }
    throw error;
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
      await this.#until(() => signal.aborted || isDue());
      return await this.#transact({ ...request, signal });
    } catch (error) {
      // The end of `run` aborts the request, which is no failure of the handler.
      if (signal.aborted) return RELEASE;
      throw error;
    }
  }

  async #transact(request: Request): Promise<Settlement> {
    for (let mayBeCommitted = false; ;) {
      try {
        await send(this.#nodes, request);
        return COMMITTED;
      } catch (error) {
        if (error instanceof StaleLeaseError) {
          if (!error.acked) {
            this.#warn("lost a lease: it ended before its transaction, so the message may be handled again");
            return RELEASE;
          }
          if (error.committed === false || !mayBeCommitted) {
            this.#warn("dropped the output of a handler: its message was already acked");
          }
          return COMMITTED;
        }
        if (!isTransient(error)) throw error;
        mayBeCommitted ||= error.outcome === "unknown";
        await this.#backOff("commit a transaction", error, this.#running);
      }
    }
  }

  async #finishHandlers(): Promise<void> {
    const isIdle = (): boolean => this.leases.unfinished === 0;
    await this.#until(isIdle, this.#options.graceMs);
    if (isIdle()) return;
    this.#lose([...this.leases.held].filter(isUnfinished), "their handlers outlasted the grace period");
    await this.#until(isIdle, CANCELLATION_MS);
  }

  async #poll(untilEmpty: boolean): Promise<void> {
    // The first poll does not wait, so that a mistake in the configuration shows at once.
    for (let hasConnected = false; ;) {
      await this.#until(() => this.#isStopping || this.#mustPoll());
      await this.#awaitQuietTurn();
      if (this.#isStopping) return;
      if (!this.#mustPoll()) continue;

      this.#isReceiving = true;
      try {
        if (this.#mustReadLimits()) {
          await this.#readLimits();
          continue;
        }

        const received = await this.#receive(hasConnected ? (untilEmpty ? TICK_MS : POLL_WAIT_MS) : 0);
        hasConnected = true;
        await this.#accept(received);
        if (untilEmpty && received.length === 0 && this.leases.held.size === 0) {
          const { depth, stale } = await this.#group();
          if (depth === 0 && !stale) this.stop();
        }
      } catch (error) {
        if (!isTransient(error) || (!hasConnected && error instanceof UnreachableError)) throw error;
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
    return holdsSeveral && performance.now() > this.#limitsReadAt + LIMITS_INTERVAL_MS;
  }

  /** Comes before the poll, because releasing a surplus would not return its share of a rate limit. */
  async #readLimits(): Promise<void> {
    const { topic, prefetch } = this.#options;
    const request: Request = {
      method: "GET",
      path: path(topic),
      query: { partition: 0 },
      signal: this.#polling.signal,
    };
    try {
      this.#settings ??= (await send<Topic>(this.#nodes, request)).settings;
      Object.assign(this.#settings, (await this.#group()).settings);
    } catch (error) {
      // The poll reports these errors, or creates the group with the settings of its topic.
      if (!(error instanceof ForbiddenError || error instanceof NotFoundError)) throw error;
    }
    this.#limitsReadAt = performance.now();

    const limit = LIMITS.find((name) => this.#settings?.[name]);
    if (limit && this.leases.mayWait && prefetch > 0) this.#warn(`prefetch is off, because it would defeat ${limit}`);
    this.leases.mayWait = !limit;
  }

  #batchSize(): number {
    // Under key order, a response can hold several messages of one key, and only the first could start.
    if (!this.leases.mayWait && this.#settings?.order !== "none" && this.#hasKeys !== false) return 1;
    return Math.max(this.leases.wanted(), 1);
  }

  async #receive(waitMs: number): Promise<Lease[]> {
    const { topic, group, leaseMs } = this.#options;
    const max = this.#batchSize();
    const received = await this.#standby.receive({
      method: "GET",
      path: path(topic, "consume"),
      query: { group, max, wait: `${waitMs}ms`, lease_ms: leaseMs, payload_encoding: "base64" },
      headers: this.#headers,
      waitMs,
      signal: this.#polling.signal,
    });
    return this.#toLeases(received);
  }

  #toLeases({ body: { messages = [] }, leaseMs, shared, first }: Received): Lease[] {
    if (messages.length > 0) this.#leaseMs = leaseMs;
    return messages.map((fields, index) => new Lease(fields, shared, first + index));
  }

  async #accept(received: Lease[]): Promise<void> {
    const keys = received.map(({ key }) => key).filter((key) => key !== undefined);
    if (received.length > 0) this.#hasKeys ||= keys.length > 0;

    // If the order cannot be read, keeping it is the safe choice.
    let isOrdered = true;
    try {
      if (this.#mustReadOrder(keys)) await this.#readOrder();
      isOrdered = this.#order !== "none";
    } finally {
      this.leases.add(received, { isOrdered });
      this.#onReceived();
      this.changed();
    }
  }

  /** The group's order can change while the worker runs. */
  #mustReadOrder(keys: string[]): boolean {
    // Under key order, the leased messages of a key all come in one response.
    if (this.#order === "key") return keys.some((key) => this.leases.isKeyBusy(key));
    if (this.#order === "none") return new Set(keys).size < keys.length;
    return keys.length > 0;
  }

  async #readOrder(): Promise<void> {
    const { group, settings } = await this.#group();

    if (settings.order === "none" && this.#order !== "none") {
      const remedy = `mortarmq groups set ${this.#options.topic}/${group} order=key`;
      this.#warn(`the group has order=none, so messages of one key run in parallel; see \`${remedy}\``);
    }
    this.#order = String(settings.order);
  }

  #group(): Promise<Group & { stale?: true }> {
    const { topic, group } = this.#options;
    const target = path(topic, "groups", group || "default");
    return send(this.#nodes, { method: "GET", path: target, signal: this.#polling.signal });
  }

  async #settle(): Promise<void> {
    try {
      for (;;) {
        await this.#until(() => this.#running.signal.aborted || this.leases.settlements.length > 0);
        this.#running.signal.throwIfAborted();
        await this.#until(() => this.#isSettlementDue(), LINGER_MS, { extensions: 0 });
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

    if (settlement === ACK)
      this.#lose(ended(batch, body), "they ended before their acks, so they may be handled again");
    if (receives && !body.messages) this.#pollOnlyUntil = performance.now() + POLL_ONLY_MS;

    try {
      // This comes first, or a stopping worker would not wait to release these messages.
      if (received.length > 0) await this.#accept(received);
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
  ): Promise<{ body: ResponseBody; received: Lease[] }> {
    try {
      if (!receives) return { body: await send(this.#nodes, this.#ackRequest(batch, settlement)), received: [] };

      const terms = { receive: this.#batchSize(), receive_lease_ms: this.#options.leaseMs, receive_encoding: "base64" };
      const response = await this.#standby.receive(this.#ackRequest(batch, { ...settlement, ...terms }));
      return { body: response.body, received: this.#toLeases(response) };
    } catch (error) {
      if (settlement?.settle !== "postpone" || !(error instanceof RefusedError)) throw error;
      const { problem, code, status } = error;
      if (status !== 400 && code !== "UPGRADE_REQUIRED") throw error;

      // A nack would cost the attempt, and a released message would return to this worker at once.
      const details = { code, status, remedy: UPGRADE_REMEDY };
      this.stop({ error: new RefusedError(`cannot postpone a message: ${problem}`, details) });
    }
    return this.#sendSettlement(batch, RELEASE, false);
  }

  async #renew(): Promise<void> {
    for (;;) {
      await sleep(TICK_MS, undefined, { signal: this.#running.signal });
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
      await sleep(TICK_MS, undefined, { signal: this.#running.signal });
      this.#recordTurn();
      this.#lose(this.leases.endingBefore(performance.now()).filter(isUnfinished), "they were not renewed in time");
      if (this.#options.handlerTimeoutMs === undefined) this.#reportSlowHandlers();
    }
  }

  #reportSlowHandlers(): void {
    const limitMs = SLOW_LEASES * this.#leaseMs;
    const cutoff = performance.now() - limitMs;
    for (const lease of this.leases.held) {
      if (lease.isDecided || lease.isReportedSlow || (lease.startedAt ?? Infinity) > cutoff) continue;

      lease.isReportedSlow = true;
      this.#warnOfHandler(lease, `has run for ${Math.round(limitMs / 1000)} s; set handlerTimeoutMs to limit that`);
    }
  }

  #warnOfHandler({ message }: Lease, text: string): void {
    this.#warn(`the handler of ${message.partition}:${message.sequence} ${text}`);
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
      finalCode: action?.settle === "postpone" ? "UPGRADE_REQUIRED" : undefined,
      headers: this.#headers,
      signal: this.#running.signal,
    };
  }

  async #backOff(action: string, error: MortarMQError, { signal }: AbortController): Promise<void> {
    this.#warn(`cannot ${action}, and will keep trying: ${error.problem}`);
    await sleep(Math.min(this.#nodes.timeoutMs / 20, 1000), undefined, { signal });
  }

  async #stopOnFailure(loop: Promise<void>, { signal }: AbortController): Promise<void> {
    try {
      await loop;
    } catch (error) {
      if (!signal.aborted) this.stop({ error });
    }
  }

  /** Resolves when the condition holds, or after the timeout. */
  async #until(condition: () => boolean, timeoutMs = Infinity, options?: { extensions: number }): Promise<void> {
    if (condition()) return;
    let timeout: Timeout | undefined;
    await new Promise<void>((resolve) => {
      timeout = new Timeout(timeoutMs, resolve, options);
      this.#waiters.set(condition, resolve);
    });
    timeout?.clear();
    this.#waiters.delete(condition);
  }

  #warn(text: string): void {
    this.#options.logger.warn(`mortarmq ${this.#options.topic}/${this.#options.group}: ${text}`);
  }
}

/** Its timer does not keep the process alive after the worker has stopped. */
function endsWithin(running: Promise<unknown>, limitMs: number): Promise<boolean> {
  return new Promise((resolve) => {
    const timeout = new Timeout(limitMs, resolve.bind(null, false)).unref();
    const end = (): void => {
      timeout.clear();
      resolve(true);
    };
    running.then(end, end);
  });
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
/** How long handlers get to end after the grace period or their timeout. */
const CANCELLATION_MS = 1000;
/** Beyond `concurrency`. Each may hold memory and sockets, which only the end of the process frees. */
const ABANDONED_MAX = 100;
/** How long a worker only polls after a settlement has failed to receive: in an outage, or on a 0.3.0 broker. */
const POLL_ONLY_MS = 10_000;
/** Without a timeout, a handler is reported after this many lease lengths. */
const SLOW_LEASES = 10;
/** Messages that wait in a worker would start in a burst, keep leases from idle workers, or overtake urgent ones. */
const LIMITS = ["rate_limit", "max_leases", "max_priority"];
const LIMITS_INTERVAL_MS = 5000;
