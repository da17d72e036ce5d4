/** Decides where and when jobs run. */

import { BATCH_MAX } from "../request.js";
import type { Job, Jobs } from "./jobs.js";
import type { Log } from "./log.js";
import { RELEASE, type Order, type Report, type TaskInfo } from "./protocol.js";
import { describeInterruption, Slots } from "./slots.js";

/** Decides for the runners of a worker, while its `Lanes` make the requests. Times are by `performance.now`. */
export interface Dispatcher {
  /** The number of jobs that can run at once. */
  readonly size: number;
  /** The number of waiting jobs at which a task gets no more. */
  readonly waitingMax: number;
  /** Whether its only jobs are stuck, and have held every slot for the grace period. */
  readonly isExhausted: boolean;
  /** Whether it leases jobs that have to wait for a slot. */
  readonly mayPrefetch?: boolean;
  /** The number of new jobs that could start now, or be prefetched. */
  free(now: number): number;
  /** The most jobs that a response may bring if it leases ahead. With 0, none does. */
  batchMax(now: number): number;
  /** Takes the `limit` of a response with jobs, before they are placed. */
  handleLimit?(limit: string | undefined, task: TaskInfo): void;
  /** Starts a job that has just arrived. It may instead release the job, or leave it queued. */
  place(job: Job, now: number): void;
  /** Gives free slots to the resuming and the queued jobs. It is called after every change. */
  advance(now: number): void;
  /** Acts on the passing of time. Everything that the runners have reported before `now` has been handled. */
  check(now: number): void;
  /** Ends the jobs that have outlasted the grace period and their interruption, as far as it can. */
  abandon(): Promise<void>;
}

export interface LocalOptions {
  concurrency: number;
  /** How many further jobs may wait for a slot, unless their group has a limit. */
  prefetch?: number;
  /** Whether it can lease ahead now. */
  leasesAhead?: () => boolean;
  /** How long stuck jobs may hold every slot before `fail` is called. */
  stuckMaxMs: number;
  log: Log;
  send: (order: Order) => void;
  fail: (error: Error) => void;
}

/** One runner on the dispatcher's own event loop, which can be neither killed nor replaced. There is no I/O here. */
export class LocalDispatcher implements Dispatcher {
  readonly size: number;
  readonly waitingMax = WAITING_MAX;
  isExhausted = false;
  /** False until a response has shown no limit, because a release would not return its share of a rate limit. */
  mayPrefetch = false;
  readonly #jobs: Jobs;
  readonly #options: LocalOptions;
  readonly #slots: Slots;
  /** The suspects among the held jobs. */
  readonly #suspects = new Set<Job>();
  #limit: string | undefined;
  #allStuckSince: number | undefined;

  constructor(jobs: Jobs, options: LocalOptions) {
    this.#jobs = jobs;
    this.#options = options;
    this.size = options.concurrency;
    this.#slots = new Slots(jobs, options.send, options.log);
  }

  handleReport(report: Report, now: number): void {
    this.#slots.handleReport(report, now);
    // A prefetched job has no deadline for its start, and its lease may have ended during a block.
    const job = report.type === "started" && this.#options.prefetch ? this.#slots.jobs.get(report.serial) : undefined;
    if (job && now >= job.deadline) this.#slots.interrupt(job, "lost", now);
  }

  free(): number {
    const { concurrency, prefetch = 0 } = this.#options;
    const { asked, unfinished, taken } = this.#jobs;
    if (this.#activeSuspect()) return 0;
    if (!this.mayPrefetch) return concurrency - taken;
    // The responses to two requests could cross, and their jobs would start out of order.
    if (asked > 0) return 0;

    // While jobs wait, no slot is idle, so a request can wait until it is worth its cost.
    const free = concurrency + prefetch - unfinished;
    return unfinished > taken && free < Math.min(prefetch / 2, BATCH_MAX) ? 0 : free;
  }

  batchMax(): number {
    return this.#options.leasesAhead?.() ? Infinity : 0;
  }

  handleLimit(limit: string | undefined, { name, group }: TaskInfo): void {
    if (!this.#options.prefetch) return;
    if (limit && limit !== this.#limit) {
      this.#options.log.warn(`mortarmq ${name}/${group}: prefetch is off, because it would defeat ${limit}`);
    }
    this.#limit = limit;
    this.mayPrefetch = !limit;
  }

  place(job: Job): void {
    if (!this.#jobs.isSuspect(job)) {
      if (this.#hasFreeSlot()) this.#start(job);
      else if (this.mayPrefetch) this.#slots.hold(job);
      else this.#jobs.finish(job, RELEASE);
    } else if (this.#activeSuspect()) {
      this.#jobs.finish(job, RELEASE);
    } else {
      this.#suspects.add(job);
    }
  }

  advance(): void {
    for (const job of this.#jobs.resuming) {
      if (!this.#hasFreeSlot() || this.#jobs.taken + this.#jobs.promised >= this.size) break;
      if (!this.#suspects.has(job)) this.#slots.resume(job);
    }

    const suspect = this.#activeSuspect();
    if (!suspect || !this.#hasFreeSlot() || !this.#isQuiet()) return;
    if (suspect.state === "queued") this.#start(suspect);
    else if (suspect.state === "resuming") this.#slots.resume(suspect);
  }

  check(now: number): void {
    const { concurrency, stuckMaxMs, log, fail } = this.#options;
    const [noun, remedy] = this.#jobs.plain ? ["handlers", PLAIN_STUCK_REMEDY] : ["jobs", STUCK_REMEDY];
    this.#slots.handleHeartbeat(now);

    for (const job of this.#slots.checkTimeouts(now)) {
      if (job.interruption?.cause === "shutdown") continue;
      const problem = `has not stopped after ${describeInterruption(job)}, and keeps its slot and its lease`;
      // A job that is about to die gets its one error when it has stopped.
      const level = job.fields.last_attempt && job.interruption?.cause === "timeout" ? "warn" : "error";
      log[level](`${job.subject} ${problem}; ${remedy}`, job.fields);
    }

    const stuck = this.#slots.started.filter((job) => job.isStuck).length;
    this.#allStuckSince = stuck < concurrency ? undefined : (this.#allStuckSince ?? now);
    const hasFailed = now - (this.#allStuckSince ?? now) > stuckMaxMs;
    this.isExhausted = hasFailed && stuck === this.#jobs.unfinished;
    if (hasFailed) fail(new Error(`${noun} that do not stop hold all ${concurrency} slots; ${remedy}`));
  }

  /** The leases expire, because a release would start a retry beside the code that still runs. */
  abandon(): Promise<void> {
    return Promise.resolve();
  }

  #start(job: Job): void {
    this.#slots.reserve(job);
    this.#slots.start(job);
  }

  #hasFreeSlot(): boolean {
    if (this.#jobs.taken >= this.#options.concurrency) return false;
    for (const suspect of this.#suspects) if (suspect.hasSlot && !suspect.isStuck) return false;
    return true;
  }

  /** The suspect for which the process is kept empty. One that waits for a result needs other jobs to run. */
  #activeSuspect(): Job | undefined {
    for (const job of this.#suspects) {
      if (job.state === "finished") this.#suspects.delete(job);
      else if (job.state !== "waiting" && !job.isStuck) return job;
    }
    return undefined;
  }

  /** Whether a crash would end no lease of a job that could have been finished first. */
  #isQuiet(): boolean {
    const { asked, finished, taken } = this.#jobs;
    return asked === 0 && finished.size === 0 && taken === this.#slots.started.filter((job) => job.isStuck).length;
  }
}

/** A waiting job has no slot, so nothing else limits the memory and the leases that those of one task take. */
export const WAITING_MAX = 1000;
const STUCK_REMEDY = "make the function obey its signal, or use the command mortarmq-worker, which can kill it";
const PLAIN_STUCK_REMEDY = "make the handler obey `message.signal`";
