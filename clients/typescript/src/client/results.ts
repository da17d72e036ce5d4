/**
 * Waits for the ends of many jobs over a few connections.
 *
 * Each id is in one request at a time. Up to three requests wait long. The last lane waits only briefly, so that new
 * ids, and those that do not fit into the others, take turns in it.
 */

import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";

import { isError } from "../checks.js";
import { UnavailableError, UnreachableError, type MortarMQError } from "../errors.js";
import type { Nodes } from "../nodes.js";
import { errorOfResponse, isTransient, isUntrusted, send, type Body, type Request } from "../request.js";
import { Timeout } from "../timeout.js";
import type { Job } from "../views.js";
import { pathOfId, WAIT_MAX_MS } from "./jobs.js";

/** A call of `wait`. */
interface Waiter {
  watch: Watch;
  signals: AbortSignal[];
  timer: Timeout | undefined;
  resolve: (job: Job) => void;
  reject: (error: unknown) => void;
}

/** The waiters that need the same answer about one job. */
interface Watch {
  id: string;
  queue: Queue;
  waiters: Set<Waiter>;
  /** The request that has it. */
  batch?: Batch;
  /** The temporary error of its last request. */
  failure?: MortarMQError;
}

interface Queue {
  byId: Map<string, Watch>;
  /** The watches that are in no request, longest wait first. */
  unsent: Set<Watch>;
}

interface Batch {
  watches: Watch[];
  /** The number of watches that still have a waiter. */
  wanted: number;
  controller: AbortController;
}

/** A job's status, its error, or nothing if it has not ended. */
type Answer = Job | MortarMQError | undefined;

export class Results {
  readonly #nodes: Nodes;
  readonly #group: string;
  /** For the jobs whose end is awaited. */
  readonly #ends: Queue = { byId: new Map(), unsent: new Set() };
  /** For the jobs whose waiters are out of time, and need the current state. */
  readonly #reads: Queue = { byId: new Map(), unsent: new Set() };
  /** One listener serves all waiters of a signal, because Node.js warns of more than ten. */
  readonly #listeners = new Map<AbortSignal, { waiters: Set<Waiter>; listener: () => void }>();
  #lanes = 0;
  #longLanes = 0;
  #isScheduled = false;
  /** The number of requests in a row that have failed. */
  #failures = 0;

  constructor(nodes: Nodes, group: string) {
    this.#nodes = nodes;
    this.#group = group;
  }

  /**
   * Returns the job, or the one that runs in its place, when it has ended or after `waitMs`. It throws a temporary error
   * only after that time.
   *
   * @param signals Each rejects the call with its reason.
   */
  wait(id: string, waitMs: number, signals: AbortSignal[]): Promise<Job> {
    return new Promise((resolve, reject) => {
      if (!(waitMs >= 0)) throw new RangeError(`the time to wait must be at least 0, not ${waitMs}`);
      pathOfId(id);
      for (const signal of signals) signal.throwIfAborted();

      const watch = this.#watchOf(waitMs > 0 ? this.#ends : this.#reads, id);
      const waiter: Waiter = { watch, signals, timer: undefined, resolve, reject };
      watch.waiters.add(waiter);
      for (const signal of signals) this.#listen(signal, waiter);

      if (waitMs === 0) this.#limitRead(waiter, this.#nodes.timeoutMs / 3);
      else waiter.timer = new Timeout(waitMs, this.#read.bind(this, waiter));
    });
  }

  /** Asks for the current state of the job of a waiter whose time is over. */
  #read(waiter: Waiter): void {
    this.#leave(waiter);
    waiter.watch = this.#watchOf(this.#reads, waiter.watch.id);
    waiter.watch.waiters.add(waiter);
    this.#limitRead(waiter, 0);
  }

  /** A read is repeated briefly in an outage. A node that is only slow gets `extraMs` more. */
  #limitRead(waiter: Waiter, extraMs: number): void {
    const giveUp = (): void => {
      this.#end(waiter).reject(waiter.watch.failure ?? new UnreachableError(`no response from ${this.#nodes.current}`));
    };
    waiter.timer = new Timeout(READ_RETRY_MS, () => {
      if (waiter.watch.failure) giveUp();
      else waiter.timer = new Timeout(extraMs, giveUp);
    });
  }

  #watchOf(queue: Queue, id: string): Watch {
    const known = queue.byId.get(id);
    // A read that is on its way may show a state from before this call.
    if (known && !(queue === this.#reads && known.batch)) return known;

    const watch = { id, queue, waiters: new Set<Waiter>() };
    queue.byId.set(id, watch);
    queue.unsent.add(watch);
    this.#schedule();
    return watch;
  }

  #listen(signal: AbortSignal, waiter: Waiter): void {
    const known = this.#listeners.get(signal);
    known?.waiters.add(waiter);
    if (known) return;

    const waiters = new Set([waiter]);
    const listener = (): void => {
      for (const aborted of waiters) this.#end(aborted).reject(signal.reason);
    };
    this.#listeners.set(signal, { waiters, listener });
    signal.addEventListener("abort", listener);
  }

  /** Removes every trace of a waiter, which the caller then resolves or rejects. */
  #end(waiter: Waiter): Waiter {
    waiter.timer?.clear();
    this.#leave(waiter);

    for (const signal of waiter.signals) {
      const entry = this.#listeners.get(signal);
      if (!entry?.waiters.delete(waiter) || entry.waiters.size > 0) continue;
      signal.removeEventListener("abort", entry.listener);
      this.#listeners.delete(signal);
    }
    return waiter;
  }

  #leave(waiter: Waiter): void {
    const { watch } = waiter;
    const { id, queue, waiters, batch } = watch;
    waiters.delete(waiter);
    if (waiters.size > 0) return;

    if (queue.byId.get(id) === watch) queue.byId.delete(id);
    queue.unsent.delete(watch);
    // A request that nobody waits for must not keep the process alive.
    if (batch && --batch.wanted === 0) batch.controller.abort();
  }

  /** Waits for a turn of the event loop, in which more ids may come. */
  #schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;

    setImmediate(() => {
      this.#isScheduled = false;
      while (this.#lanes < LANES) {
        const queue = this.#reads.unsent.size > 0 ? this.#reads : this.#ends;
        if (queue.unsent.size === 0) return;
        void this.#runLane(queue);
      }
    });
  }

  async #runLane(queue: Queue): Promise<void> {
    const batch = takeBatch(queue);
    const isLong = queue === this.#ends && this.#longLanes < LANES - 1;
    const waitMs = queue === this.#reads ? undefined : isLong ? WAIT_MAX_MS : SHORT_WAIT_MS;

    this.#lanes++;
    if (isLong) this.#longLanes++;
    await this.#serve(batch, waitMs);
    // The connection is free only in the next turn. Before that, another lane's turn would open a new one.
    await nextTurn();
    this.#lanes--;
    if (isLong) this.#longLanes--;

    for (const watch of batch.watches) {
      watch.batch = undefined;
      if (watch.waiters.size > 0) queue.unsent.add(watch);
    }
    this.#schedule();
  }

  /** Sends one request, ends the waits that it answers, and pauses if it answers none. */
  async #serve(batch: Batch, waitMs: number | undefined): Promise<void> {
    const { watches, controller } = batch;
    const { signal } = controller;
    const sentAt = performance.now();

    let answers: Answer[];
    try {
      const ids = watches.map(({ id }) => id);
      answers = await this.#ask(ids, waitMs, signal);
    } catch (error) {
      if (signal.aborted) return;
      answers = watches.map(() => error as MortarMQError);
    }

    const hasFailed = answers.some(isTemporary);
    this.#failures = hasFailed ? this.#failures + 1 : 0;

    let hasAnswered = false;
    for (const [index, watch] of watches.entries()) {
      const answer = answers[index];
      if (isTemporary(answer)) watch.failure = answer;
      if (answer === undefined || isTemporary(answer)) continue;
      hasAnswered = true;
      // Its request has ended, so the last waiter need not pay for an abort.
      watch.batch = undefined;
      for (const waiter of watch.waiters) {
        if (isError(answer)) this.#end(waiter).reject(answer);
        else this.#end(waiter).resolve(answer);
      }
    }
    if (hasAnswered) return;

    // A broker that does not wait must not get a flood of requests.
    const backoffMs = Math.min(FIRST_PAUSE_MS * 2 ** (this.#failures / this.#nodes.urls.length), PAUSE_MAX_MS);
    const pauseMs = sentAt + (hasFailed ? backoffMs : Math.min(waitMs ?? 0, SHORT_WAIT_MS)) - performance.now();
    if (pauseMs > 0) await sleep(pauseMs, undefined, { signal }).catch(() => undefined);
  }

  async #ask(ids: string[], waitMs: number | undefined, signal: AbortSignal): Promise<Answer[]> {
    const url = this.#nodes.current;
    const body = { ids, group: this.#group, wait_ms: waitMs, follow: true };
    const request: Request = { method: "POST", path: "/jobs/status", body, waitMs, signal, ...ONE_ATTEMPT };

    const { results } =
      (await send<{ results?: (Body & { status: number })[] } | undefined>(this.#nodes, request)) ?? {};
    if (!Array.isArray(results)) throw new UnavailableError(`${url} responded, but not as a broker does`);

    const answers = results.map((result) => {
      if (result.status < 300) return result.job;
      return errorOfResponse(url, result.status, { outcome: "refused", ...result }, JSON.stringify(result));
    });
    // The node may be cut off from the leader.
    if (answers.every(isTemporary)) this.#nodes.failOver(url);
    return answers;
  }
}

function takeBatch({ unsent }: Queue): Batch {
  const batch: Batch = { watches: [], wanted: 0, controller: new AbortController() };
  for (const watch of unsent) {
    unsent.delete(watch);
    watch.batch = batch;
    batch.wanted = batch.watches.push(watch);
    if (batch.wanted === IDS_MAX) break;
  }
  return batch;
}

function isTemporary(answer: Answer): answer is MortarMQError {
  return isTransient(answer) && !isUntrusted(answer);
}

/** A repeat of the same request would leave out the ids that have come since. */
const ONE_ATTEMPT = { isSingleAttempt: true, needsLeader: true, hasConnected: true };

const LANES = 4;
/** The broker's limit on the ids of a request. */
const IDS_MAX = 1000;
const SHORT_WAIT_MS = 50;
const READ_RETRY_MS = 1000;
const FIRST_PAUSE_MS = 10;
const PAUSE_MAX_MS = 500;
