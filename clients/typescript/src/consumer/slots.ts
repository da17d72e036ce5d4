/**
 * Shares one concurrency limit between the consumers of several topics. There is no I/O here.
 *
 * A consumer that may have a backlog queues for a turn. It gets free slots reserved, and asks for that many messages
 * without waiting. If it receives fewer, it is idle, and waits in a long poll for one message with no slot reserved.
 * That message takes the next free slot, or is released for another worker if there is none in time.
 * A poll always runs to its end, because hanging up would strand a message that the broker has just leased to it.
 */

import { Timeout } from "../timeout.js";
import type { Leases } from "./leases.js";

/** How long a message waits for a slot, or for a blocked event loop, before it is released. */
export const TURN_WAIT_MS = 100;

/** What a consumer may ask the broker for. */
export interface Turn {
  max: number;
  waitMs: number;
}

export class Slots {
  readonly pollWaitMs: number;
  /** The slots that hold a message. */
  taken = 0;
  reserved = 0;
  /** The shares that want a turn, longest wait first. */
  readonly queue = new Set<Share>();
  /** The shares that hold a message without a slot. */
  readonly overflowing = new Set<Share>();
  readonly #concurrency: number;

  constructor(concurrency: number, pollWaitMs: number) {
    this.#concurrency = concurrency;
    this.pollWaitMs = pollWaitMs;
  }

  get free(): number {
    return this.#concurrency - this.taken - this.reserved;
  }

  get isBusy(): boolean {
    return this.taken >= this.#concurrency;
  }

  /** The queued shares that can use a turn. */
  get contenders(): Share[] {
    return [...this.queue].filter((share) => !share.isPaused);
  }

  /** Gives free slots to the messages that wait for one, and then to the queued shares that have the fewest. */
  distribute(): void {
    for (const share of this.overflowing) if (this.free > 0) share.admit(this.free);
    while (this.free > 0 && this.queue.size > 0) {
      const { contenders } = this;
      if (contenders.length === 0) return;

      const next = contenders.reduce((least, share) => (share.size < least.size ? share : least));
      next.reserve(Math.ceil(this.free / contenders.length));
    }
  }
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

  /** Whether it holds a message that is suspected of crashing its consumers. */
  get isPaused(): boolean {
    return this.#leases.hasIsolated;
  }

  get mayPoll(): boolean {
    return this.hasTurn || this.#state === "idle";
  }

  /** Begins a request for at most `max` messages. */
  begin(max: number): Turn {
    const turn = this.hasTurn
      ? { max: Math.min(max, this.#reserved), waitMs: 0 }
      : { max: 1, waitMs: this.#slots.pollWaitMs };
    this.#state = "receiving";
    this.#slots.queue.delete(this);
    this.#setReserved(Math.min(this.#reserved, turn.max));
    this.#slots.distribute();
    return turn;
  }

  /** Ends a request, after its messages were added to the leases. */
  end({ hasBacklog, isRateLimited }: { hasBacklog: boolean; isRateLimited: boolean }): void {
    this.#hasBacklog = hasBacklog;

    const reserved = this.#reserved;
    this.#endReservation();
    this.admit(reserved);

    if (hasBacklog || this.#slots.isBusy) {
      this.#enqueue();
    } else if (isRateLimited && this.#slots.contenders.some((share) => share.#hasBacklog)) {
      // The other backlog will take the slots, so a long poll would spend the rate limit on releases.
      this.#rest();
    } else {
      this.#state = "idle";
    }
    this.update();
  }

  /** Frees the slots of finished messages, and finds slots for new ones. */
  update(): void {
    const { unfinished, slots } = this.#leases;
    if (slots > unfinished) this.#take(unfinished - slots);
    if (slots < unfinished) this.admit(this.#slots.free);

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

  /** Takes no more turns. */
  close(): void {
    this.#isClosed = true;
    this.#slots.queue.delete(this);
    this.#endReservation();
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
/** The pause between the turns of a rate-limited topic that had no message. */
const REST_MS = 250;
