/**
 * Lets the concurrent publishes, saves and transactions of a client share a request.
 *
 * The calls of one tick go together, and those that find a request in flight wait for it, unless they are many: the
 * broker can sync one request while the application prepares the next. Only their first attempt is shared. After a
 * failure each call continues alone, with its own idempotency key and its own outcome.
 *
 * A response waits for its slowest write. So a topic whose request has failed temporarily or stalled is set apart: it
 * has a lane of its own, until a request there ends in time and without such a failure.
 */

import type { Sent } from "../request.js";
import { SharedRequest, sizeOf, type Call } from "./writes.js";

/** Sends one HTTP request. It rejects only with an error that belongs to the async context of its caller. */
type Post = (target: string, body: string, signal: AbortSignal | undefined) => Promise<Sent>;

interface WaitingCall extends Call {
  resolve: (sent: Sent | undefined) => void;
}

/** A topic that is set apart, or `undefined` for all others. */
type Lane = string | undefined;

interface Batch {
  lane: Lane;
  calls: WaitingCall[];
  /** The number of its messages and saves. */
  count: number;
  countMax: number;
  size: number;
  isOpen: boolean;
  /** Ends its wait for the previous request. */
  release?: () => void;
  /** The batch that waits for this one. */
  next?: Batch;
}

export class Combiner {
  readonly #post: Post;
  /** The batches of each lane that have neither ended nor stalled, oldest first. */
  readonly #lanes = new Map<Lane, Batch[]>();
  readonly #topicsApart = new Set<string>();
  /** Whether a gateway has refused the shared route. Only the publishes to one topic can then share a request. */
  #isBlocked = false;

  constructor(post: Post) {
    this.#post = post;
  }

  /** Makes a call's first attempt. Returns nothing if the call must go on alone, or if its signal has aborted. */
  attempt(call: Call): Promise<Sent | undefined> | undefined {
    if (sizeOf(call) > SIZE_MAX) return undefined;
    return new Promise((resolve) => {
      this.#join(Object.assign(call, { resolve }));
    });
  }

  #join(call: WaitingCall): Batch | undefined {
    if (this.#isBlocked && call.kind !== "produce") {
      call.resolve(undefined);
      return undefined;
    }

    const lane = this.#laneOf(call);
    const count = Math.max(call.messages, 1);
    const size = sizeOf(call);

    let batch = this.#lanes.get(lane)?.at(-1);
    if (!batch?.isOpen || batch.count + count > batch.countMax || batch.size + size > SIZE_MAX) {
      batch = this.#open(lane);
    }

    batch.calls.push(call);
    batch.count += count;
    batch.size += size;
    if (batch.count >= MANY) batch.release?.();
    return batch;
  }

  #laneOf({ topic }: Call): Lane {
    return this.#isBlocked || this.#topicsApart.has(topic) ? topic : undefined;
  }

  #open(lane: Lane): Batch {
    const pending = this.#lanes.getOrInsert(lane, []);
    const previous = pending.at(-1);
    // Each further batch may be twice as large, so that a burst needs few connections.
    const countMax = Math.min(MANY * 2 ** pending.length, COUNT_MAX);
    const batch: Batch = { lane, calls: [], count: 0, countMax, size: 0, isOpen: true };
    pending.push(batch);

    // The callers that a response has woken write again before the next tick.
    const sendSoon = (): void => {
      nextTick(() => void this.#send(batch));
    };
    // A full batch is not waited for, so no call waits for more than one request.
    if (previous && !previous.isOpen) {
      previous.next = batch;
      // The promise keeps the async context of this caller for the request.
      void new Promise<void>((resolve) => (batch.release = resolve)).then(sendSoon);
    } else {
      sendSoon();
    }
    return batch;
  }

  async #send(batch: Batch): Promise<void> {
    const calls = this.#seal(batch);
    if (calls.length === 0) {
      this.#retire(batch);
      return;
    }

    const timer = setTimeout(() => {
      this.#setApart(calls.map(({ topic }) => topic));
      this.#retire(batch);
    }, PATIENCE_MS);
    const { signal, stopListening } = abortOfAll(calls);
    try {
      const request = new SharedRequest(calls);
      const sent = await this.#post(request.target, request.body, signal);
      if (request.isBlocked(sent)) {
        this.#isBlocked = true;
        for (const call of calls) this.#join(call);
        return;
      }

      // A stalled request does not show which topic was slow, and the others may have succeeded since.
      if (this.#isPending(batch)) {
        if (batch.lane !== undefined) this.#topicsApart.delete(batch.lane);
        this.#setApart(request.failedTopics(sent));
      }
      request.divide(sent, (call, share) => {
        call.resolve(share);
      });
    } catch {
      for (const call of calls) call.resolve(undefined);
    } finally {
      clearTimeout(timer);
      stopListening?.();
      this.#retire(batch);
    }
  }

  /** Admits no more calls, and returns those that still belong in the request. */
  #seal(batch: Batch): WaitingCall[] {
    batch.isOpen = false;
    const calls = [];
    for (const call of batch.calls) {
      if (call.signal?.aborted) {
        call.resolve(undefined);
      } else if (batch.lane === undefined && this.#laneOf(call) !== undefined) {
        // The call has already waited for the request that has set its topic apart.
        this.#join(call)?.release?.();
      } else {
        calls.push(call);
      }
    }
    return calls;
  }

  #isPending(batch: Batch): boolean {
    return this.#lanes.get(batch.lane)?.includes(batch) ?? false;
  }

  #retire(batch: Batch): void {
    const others = this.#lanes.get(batch.lane)?.filter((it) => it !== batch) ?? [];
    if (others.length > 0) this.#lanes.set(batch.lane, others);
    else this.#lanes.delete(batch.lane);
    batch.next?.release?.();
  }

  #setApart(topics: string[]): void {
    if (this.#topicsApart.size > TOPICS_APART_MAX) this.#topicsApart.clear();
    for (const topic of topics) this.#topicsApart.add(topic);
  }
}

/** Lets each call leave its request when its signal aborts. The returned signal aborts when all have left. */
function abortOfAll(calls: WaitingCall[]): { signal?: AbortSignal; stopListening?: () => void } {
  if (calls.length === 1) return { signal: calls[0]?.signal };

  // The calls of a plain worker have one signal, and Node.js warns of more than ten listeners.
  const groups = Map.groupBy(calls, (call) => call.signal);
  const controller = groups.has(undefined) ? undefined : new AbortController();
  const leave = ({ target }: Event): void => {
    for (const call of groups.get(target as AbortSignal) ?? []) call.resolve(undefined);
    groups.delete(target as AbortSignal);
    if (groups.size === 0) controller?.abort();
  };

  for (const signal of groups.keys()) signal?.addEventListener("abort", leave, { once: true });
  const stopListening = (): void => {
    for (const signal of groups.keys()) signal?.removeEventListener("abort", leave);
  };
  return { signal: controller?.signal, stopListening };
}

/** It keeps working when a test fakes the timers. */
const nextTick = process.nextTick.bind(process);
/** A request that takes longer has stalled, perhaps at a node or a shard that hangs. Nothing waits for it any more. */
const PATIENCE_MS = 100;
/** This many calls take the application about as long as a request takes the broker. */
const MANY = 32;
/** The broker's limit on the writes of a request, and on its messages. */
const COUNT_MAX = 1000;
/** In characters of up to three bytes, and so below the limits of proxies. A larger request would save no more time. */
const SIZE_MAX = 256 * 2 ** 10;
/** A topic that is never written again would stay apart for good. Forgetting one only risks one more stall. */
const TOPICS_APART_MAX = 10_000;
