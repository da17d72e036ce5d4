/**
 * Shares one concurrency limit between the consumers of several topics. There is no I/O here.
 *
 * A consumer that may have a backlog queues for a turn. It gets free slots reserved, and asks for that many messages
 * without waiting. If it receives fewer, it is idle, and waits in a long poll for one message with no slot reserved.
 * That message takes the next free slot, or is released for another worker if there is none in time.
 */

import { Timeout } from "../timeout.js";
import type { Leases } from "./leases.js";

/** How long a message waits for a slot, or for a blocked event loop, before it is released. */
export const TURN_WAIT_MS = 100;

/** What a consumer may ask the broker for. */
export interface Turn {
  max: number;
  waitMs: number;
  /** Ends a long poll. */
  signal?: AbortSignal;
}

export class Slots {
  readonly pollWaitMs: number;
  /** The slots that hold a message. */
  taken = 0;
  reserved = 0;
  /** Whether no slot has been free for `TURN_WAIT_MS`. */
  staysBusy = false;
  /** The shares that want a turn, longest wait first. */
  readonly queue = new Set<Share>();
  /** The shares that hold a message without a slot. */
  readonly overflowing = new Set<Share>();
  /** The shares that are in a long poll. */
  readonly polling = new Set<Share>();
  /** The shares that hold a message that is suspected of crashing its consumers. */
  readonly isolating = new Set<Share>();
  readonly #concurrency: number;
  #busyTimeout: Timeout | undefined;

  constructor(concurrency: number, pollWaitMs: number) {
    this.#concurrency = concurrency;
    this.pollWaitMs = pollWaitMs;
  }

  get free(): number {
    return this.#concurrency - this.taken - this.reserved;
  }

  get isBusy(): boolean {
    return this.taken >= this.#concurrency || this.isolating.size > 0;
  }

  /** Gives free slots to the messages that wait for one, and then to the queued shares that have the fewest. */
  distribute(): void {
    if (this.isolating.size === 0) {
      for (const share of this.overflowing) if (this.free > 0) share.admit(this.free);
      while (this.free > 0 && this.queue.size > 0) {
        const next = [...this.queue].reduce((least, share) => (share.size < least.size ? share : least));
        next.reserve(Math.ceil(this.free / this.queue.size));
      }
    }
    this.#watchBusy();
  }

  #watchBusy(): void {
    if (this.isBusy && this.polling.size > 0) {
      this.#busyTimeout ??= new Timeout(TURN_WAIT_MS, () => {
        this.staysBusy = true;
        for (const share of this.polling) share.endUnwantedPoll();
      });
    } else {
      this.#busyTimeout?.clear();
      this.#busyTimeout = undefined;
      this.staysBusy = false;
    }
  }
}

interface LongPoll {
  controller: AbortController;
  timeout: Timeout;
  /** Whether it has waited for `QUIET_MS`. */
  isQuiet: boolean;
}

/** The slots of one consumer. Call `update` after each change of its leases, and pair `begin` with `end`. */
export class Share {
  readonly #slots: Slots;
  readonly #leases: Leases;
  readonly #wake: () => void;
  #state: "queued" | "idle" | "receiving" | "resting" = "queued";
  #reserved = 0;
  /** Whether its last response was full. */
  #hasBacklog = false;
  #isClosed = false;
  #poll: LongPoll | undefined;
  /** Ends its reservation or its rest. */
  #turnTimer: NodeJS.Timeout | undefined;
  #overflowTimeout: Timeout | undefined;

  /** `wake` must start the messages that have a slot, call `update`, and let the consumer take its turn. */
  constructor(slots: Slots, leases: Leases, wake: () => void) {
    this.#slots = slots;
    this.#leases = leases;
    this.#wake = () => void Promise.resolve().then(wake);

    leases.slots = 0;
    leases.mayWait = false;
    this.#enqueue();
    // The slots are distributed later, when the other shares of a starting worker have queued too.
    this.#wake();
  }

  /** The slots that it has taken or reserved. */
  get size(): number {
    return this.#leases.slots + this.#reserved;
  }

  /** Whether it may ask for messages without waiting, as an ack can. */
  get hasTurn(): boolean {
    return this.#state === "queued" && this.#reserved > 0;
  }

  get mayPoll(): boolean {
    return this.hasTurn || this.#state === "idle";
  }

  /** Begins a request for at most `max` messages. */
  begin(max: number): Turn {
    const turn = this.hasTurn ? { max: Math.min(max, this.#reserved), waitMs: 0 } : this.#beginLongPoll();
    this.#state = "receiving";
    this.#slots.queue.delete(this);
    this.#setReserved(Math.min(this.#reserved, turn.max));
    this.#slots.distribute();
    return turn;
  }

  /** Ends a request, after its messages were added to the leases. */
  end({ hasBacklog, isRateLimited }: { hasBacklog: boolean; isRateLimited: boolean }): void {
    this.#poll?.timeout.clear();
    this.#poll = undefined;
    this.#slots.polling.delete(this);
    this.#hasBacklog = hasBacklog;

    const reserved = this.#reserved;
    this.#endReservation();
    this.admit(reserved);

    if (hasBacklog || this.#slots.isBusy) {
      this.#enqueue();
    } else if (isRateLimited && [...this.#slots.queue].some((share) => share.#hasBacklog)) {
      // The other backlog will take the slots, so a long poll would spend the rate limit on releases.
      this.#rest();
    } else {
      this.#state = "idle";
    }
    this.update();
  }

  /** Frees the slots of finished messages, and finds slots for new ones. */
  update(): void {
    const { unfinished, slots, hasIsolated } = this.#leases;
    if (slots > unfinished) this.#take(unfinished - slots);
    if (slots < unfinished && this.#slots.isolating.size === 0) this.admit(this.#slots.free);

    if (hasIsolated && this.#leases.slots > 0) this.#slots.isolating.add(this);
    else this.#slots.isolating.delete(this);

    this.#watchOverflow();
    this.#slots.distribute();
  }

  /** Gives up to `count` slots to its messages that have none. */
  admit(count: number): void {
    const admitted = Math.min(count, this.#leases.unfinished - this.#leases.slots);
    if (admitted <= 0) return;

    this.#take(admitted);
    this.#watchOverflow();
    this.#wake();
  }

  reserve(count: number): void {
    this.#setReserved(this.#reserved + count);
    if (this.#turnTimer) return;

    this.#turnTimer = setTimeout(() => {
      this.#endReservation();
      this.#slots.queue.delete(this);
      if (this.#state === "queued") this.#state = "idle";
      this.#slots.distribute();
      this.#wake();
    }, RESERVATION_MS);
    this.#wake();
  }

  /** A response that is on its way when the client hangs up loses its lease, which is unlikely only for a quiet poll. */
  endUnwantedPoll(): void {
    if (this.#poll?.isQuiet && (this.#isClosed || this.#slots.staysBusy)) this.#poll.controller.abort();
  }

  /** Takes no more turns. */
  close(): void {
    this.#isClosed = true;
    this.#slots.queue.delete(this);
    this.#endReservation();
    this.endUnwantedPoll();
  }

  #beginLongPoll(): Turn {
    const poll: LongPoll = {
      controller: new AbortController(),
      isQuiet: false,
      timeout: new Timeout(QUIET_MS, () => {
        poll.isQuiet = true;
        this.endUnwantedPoll();
      }),
    };
    this.#poll = poll;
    this.#slots.polling.add(this);
    return { max: 1, waitMs: this.#slots.pollWaitMs, signal: poll.controller.signal };
  }

  #enqueue(): void {
    this.#state = "queued";
    if (!this.#isClosed) this.#slots.queue.add(this);
  }

  #rest(): void {
    this.#state = "resting";
    this.#turnTimer = setTimeout(() => {
      this.#turnTimer = undefined;
      this.#enqueue();
      this.#slots.distribute();
    }, REST_MS);
  }

  #watchOverflow(): void {
    if (this.#leases.unfinished > this.#leases.slots) {
      this.#slots.overflowing.add(this);
      this.#overflowTimeout ??= new Timeout(TURN_WAIT_MS, () => {
        this.#leases.releaseOverflow();
        this.#watchOverflow();
        this.#wake();
      });
    } else if (this.#overflowTimeout) {
      this.#slots.overflowing.delete(this);
      this.#overflowTimeout.clear();
      this.#overflowTimeout = undefined;
    }
  }

  #take(count: number): void {
    this.#leases.slots += count;
    this.#slots.taken += count;
  }

  #setReserved(count: number): void {
    this.#slots.reserved += count - this.#reserved;
    this.#reserved = count;
  }

  #endReservation(): void {
    clearTimeout(this.#turnTimer);
    this.#turnTimer = undefined;
    this.#setReserved(0);
  }
}

/** A topic whose shard has no leader must not keep slots from the others. */
const RESERVATION_MS = 1000;
const QUIET_MS = 1000;
/** The pause between the turns of a rate-limited topic that had no message. */
const REST_MS = 250;
