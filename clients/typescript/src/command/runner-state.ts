/** The pool's record of one process: its jobs, and the limits at which it is retired or killed. */

import assert from "node:assert";

import type { Job, Jobs } from "../dispatcher/jobs.js";
import type { Log } from "../dispatcher/log.js";
import { CANCELLATION_MS, monotonicMs, RELEASE, START_WAIT_MS } from "../dispatcher/protocol.js";
import { describeInterruption, Slots } from "../dispatcher/slots.js";
import type { ChildMessage } from "./protocol.js";
import type { Subprocess } from "./subprocess.js";
import { formatBytes } from "./system.js";

export interface RunnerStateOptions {
  concurrency: number;
  graceMs: number;
  maxJobs: number;
  maxMemoryBytes: number;
  log: Log;
}

export class RunnerState extends Slots {
  readonly child: Subprocess;
  /** The job for which alone the process was started. */
  readonly suspect: Job | undefined;
  readonly spawnedAt = performance.now();
  /** A `retired` process gets no new jobs, and is `ending` once the parent has killed it or told it to exit. */
  state: "starting" | "serving" | "retired" | "ending" = "starting";
  /** Completes the sentence "its process ...", once the process is above its memory limit. */
  exceededLimit: string | undefined;
  lastWords: (ChildMessage & { type: "exiting" }) | undefined;
  readonly #options: RunnerStateOptions;
  #jobsSent = 0;
  /** The jobs that the process has not started, with the time by which it must, oldest first. */
  readonly #startBy = new Map<Job, number>();
  /** When the process is killed, whatever it still runs. */
  #killAt = Infinity;
  /** When the process is killed for each job that does not stop. */
  readonly #stuck = new Map<Job, number>();

  constructor(jobs: Jobs, child: Subprocess, suspect: Job | undefined, options: RunnerStateOptions) {
    super(jobs, child.send.bind(child), options.log);
    this.child = child;
    this.suspect = suspect;
    this.#options = options;
  }

  /** When the process is killed, unless its stuck jobs stop. */
  get #deadline(): number {
    const times = [...this.#stuck].filter(([job]) => this.jobs.has(job.serial)).map(([, time]) => time);
    return Math.min(this.#killAt, ...times);
  }

  /** How many more jobs the process may be given. */
  get jobsLeft(): number {
    return this.#options.maxJobs - this.#jobsSent;
  }

  /** How many jobs the process can start now. */
  capacity(now: number): number {
    if (this.state !== "serving" || this.blockedMs(now) > 0) return 0;
    return Math.max(Math.min(this.#options.concurrency - this.taken, this.jobsLeft), 0);
  }

  isHung(now: number): boolean {
    return this.state === "retired" && this.blockedMs(now) > BLOCKED_MAX_MS;
  }

  override start(job: Job): void {
    // A child gets jobs only after its hello, when the parent can convert a deadline to the child's clock.
    assert(this.state === "serving" || this.state === "retired", `a process that is ${this.state} got a job`);
    super.start(job, monotonicMs() + START_WAIT_MS);
    // This clock is read second, so the child never starts a job that the parent has released.
    this.#startBy.set(job, performance.now() + START_WAIT_MS);
    this.#countJob();
  }

  override hold(job: Job): boolean {
    if (this.state !== "serving") return false;
    this.#countJob();
    return super.hold(job);
  }

  /** Applies the limits of time and memory. The child's reports from before `now` must have been handled. */
  checkLimits(now: number): void {
    this.#releaseUnstarted(now);
    for (const job of this.checkTimeouts(now)) {
      if (job.interruption?.cause === "shutdown") continue;
      this.retireWithDeadline(`${job.subject} has not stopped after ${describeInterruption(job)}`, now, job);
    }
    this.#checkMemory(now);
    this.#checkBlock(now);
  }

  /** Gives the jobs of the process the grace period. If one job is the reason, that limit ends when it stops. */
  retireWithDeadline(reason: string, now: number, job?: Job): void {
    this.state = "retired";
    const killAt = now + this.#options.graceMs;
    if (job) this.#stuck.set(job, killAt);
    else this.#killAt = Math.min(this.#killAt, killAt);
    this.#options.log.warn(`${reason}, so process ${this.child.pid} is replaced`, job?.fields);
  }

  endIfDue(now: number): void {
    if (this.state !== "retired") return;
    if (this.jobs.size === 0) {
      // Only this process has the errors of these jobs, but it does not wait out an outage for them.
      const awaitsBroker = this.deaths.values().some((job) => job.isDead === undefined && !job.task.isUnavailable);
      if (!awaitsBroker) this.exit(now);
    } else if (this.#deadline < Infinity) {
      if (now >= this.#deadline || this.jobs.values().every((job) => job.isStuck)) this.kill();
    }
  }

  exit(now: number): void {
    this.state = "ending";
    this.child.exit(this.blockedMs(now) > 0 ? CANCELLATION_MS : EXIT_MS);
  }

  kill(): void {
    this.state = "ending";
    this.child.kill();
  }

  #countJob(): void {
    if (++this.#jobsSent < this.#options.maxJobs || this.suspect) return;
    this.state = "retired";
    this.#options.log.info(
      `mortarmq-worker: process ${this.child.pid} has had ${this.#jobsSent} jobs, and is replaced`,
    );
  }

  #releaseUnstarted(now: number): void {
    for (const [job, time] of this.#startBy) {
      if (job.state === "sent" && now <= time) break;
      if (job.state === "sent") this.finish(job, RELEASE);
      this.#startBy.delete(job);
    }
  }

  #checkMemory(now: number): void {
    const { maxMemoryBytes } = this.#options;
    if (maxMemoryBytes === Infinity || this.exceededLimit) return;
    const bytes = this.child.residentBytes();
    if (bytes <= maxMemoryBytes) return;

    this.exceededLimit = `had ${formatBytes(bytes)}, above the memory limit of ${formatBytes(maxMemoryBytes)} (--max-memory)`;
    this.retireWithDeadline(`mortarmq-worker: a process ${this.exceededLimit}${listJobs(this.started)}`, now);
  }

  #checkBlock(now: number): void {
    const { concurrency, log } = this.#options;
    const blockedMs = this.blockedMs(now);
    if (blockedMs === 0 || this.#deadline < Infinity) return;
    const problem = `has been blocked for ${Math.floor(blockedMs / 1000)} s${listJobs(this.started)}`;

    if (blockedMs > sharedBlockMaxMs(this.started)) {
      this.retireWithDeadline(`mortarmq-worker: a process ${problem}`, now);
    } else if (blockedMs > BLOCKED_MAX_MS && this.state === "serving" && this.taken < concurrency) {
      // Its job may just be computing, so it gets no deadline.
      this.state = "retired";
      log.warn(`mortarmq-worker: process ${this.child.pid} ${problem}, and is replaced`);
    }
  }
}

/** How long a block of one job's process may keep its other jobs from running. */
function sharedBlockMaxMs(started: Job[]): number {
  if (started.length < 2) return Infinity;
  const limits = started.map(({ fields, task }) => Math.max(BLOCKED_LEASES_MAX * fields.lease_ms, task.timeoutMs ?? 0));
  return Math.max(...limits);
}

function listJobs(started: Job[]): string {
  const jobs = started.map(({ fields }) => `${fields.id} of ${fields.topic}`);
  return jobs.length > 0 ? ` while it runs the jobs ${jobs.join(", ")}` : "";
}

const BLOCKED_MAX_MS = 10_000;
const BLOCKED_LEASES_MAX = 5;
/** The time that a process without jobs has for the app's cleanup. */
export const EXIT_MS = 5000;
