/** Decides which processes the command needs, and which gets a job. It does I/O only through `Subprocess`. */

import assert from "node:assert";

import { WAITING_MAX, type Dispatcher } from "../dispatcher/dispatcher.js";
import type { Job, Jobs } from "../dispatcher/jobs.js";
import { RELEASE, subjectOf, type Report, type Settlement } from "../dispatcher/protocol.js";
import { WorkerError } from "./arguments.js";
import { blame } from "./blame.js";
import type { ChildMessage } from "./protocol.js";
import { RunnerState, type RunnerStateOptions } from "./runner-state.js";
import { Subprocess, type Ending } from "./subprocess.js";
import { formatBytes } from "./system.js";

export interface PoolOptions extends RunnerStateOptions {
  processes: number;
  leaseAhead: boolean;
  /** How long a process may take to import the app. */
  startMaxMs: number;
  spawn: () => Subprocess;
  /** Called when a process that shares the jobs begins to serve. */
  onServing: (child: Subprocess) => void;
  changed: () => void;
  stop: (failure?: { error: unknown }) => void;
}

export class Pool implements Dispatcher {
  readonly size: number;
  /** A stuck job ends with its process. */
  readonly isExhausted = false;
  readonly #jobs: Jobs;
  readonly #options: PoolOptions;
  readonly #runners = new Set<RunnerState>();
  /** No process is started before this time. */
  #pausedUntil = -Infinity;
  /** The processes in a row that could not start. */
  #failures = 0;
  /** Whether a suspect's process could not start beside the others, as when the app binds a port at its import. */
  #isCrowded = false;
  #isStopping = false;

  constructor(jobs: Jobs, options: PoolOptions) {
    this.#jobs = jobs;
    this.#options = options;
    this.size = options.processes * options.concurrency;
  }

  /** The processes that take jobs. */
  get serving(): Subprocess[] {
    return [...this.#runners].filter(takesJobs).flatMap(({ state, child }) => (state === "serving" ? child : []));
  }

  /** A retired process lasts as long as its jobs wait, and a waiting job has no slot that would limit their number. */
  get waitingMax(): number {
    const retired = this.#count(({ state }) => state === "retired");
    return retired >= RETIRED_PER_PROCESS * this.#options.processes ? 1 : WAITING_MAX;
  }

  /** A serving process whose event loop turns. */
  responsive(now: number): Subprocess | undefined {
    const turning = this.#runners.values().filter((runner) => runner.state === "serving" && !runner.blockedMs(now));
    return turning.find(({ child }) => Subprocess.all.has(child))?.child;
  }

  add(child: Subprocess, suspect?: Job): void {
    const runner = new RunnerState(this.#jobs, child, suspect, this.#options);
    this.#runners.add(runner);
    if (suspect) runner.reserve(suspect);

    child.onMessages = (messages) => {
      const now = performance.now();
      for (const message of messages) this.#handleMessage(runner, message, now);
      this.#options.changed();
    };
    void child.hello.then(async (hello) => {
      if (hello) this.#recordHello(runner);
      this.#options.changed();
      const ending = await child.ended;
      this.#runners.delete(runner);
      if (runner.state === "starting") this.#recordEarlyEnd(runner, ending);
      else this.#recordEnd(runner, ending);
      // No report follows the end of a child, so a job that stayed with it would keep its lease forever.
      assert(runner.jobs.size === 0, `process ${child.pid} has ended, and still has ${runner.jobs.size} jobs`);
      this.#options.changed();
    });
  }

  /** Starts no more processes. */
  close(): void {
    this.#isStopping = true;
  }

  free(now: number): number {
    let free = 0;
    for (const runner of this.#runners) free += runner.capacity(now);
    return Math.min(free, this.size - this.#jobs.taken);
  }

  batchMax(now: number): number {
    if (!this.#options.leaseAhead) return 0;
    return Math.min(...[...this.#runners].filter((runner) => runner.capacity(now) > 0).map(({ jobsLeft }) => jobsLeft));
  }

  place(job: Job, now: number): void {
    if (this.#jobs.isSuspect(job)) {
      if (this.#jobs.queued.size > this.size) this.#jobs.finish(job, POSTPONE);
      return;
    }

    let best: RunnerState | undefined;
    for (const runner of this.#runners) {
      if (runner.capacity(now) > 0 && runner.taken < (best?.taken ?? Infinity)) best = runner;
    }
    if (!best || this.#jobs.taken >= this.size) {
      this.#jobs.finish(job, RELEASE);
      return;
    }

    best.reserve(job);
    best.start(job);
  }

  advance(now: number): void {
    for (const job of this.#jobs.resuming) {
      if (this.#jobs.taken + this.#jobs.promised >= this.size) break;
      if (job.slots && job.slots.taken < this.#options.concurrency) job.slots.resume(job);
    }

    for (const runner of this.#runners) runner.endIfDue(now);
    if (this.#isStopping || now < this.#pausedUntil) return;

    if (this.#jobs.queued.size > 0) this.#startSuspects(now);
    else if (this.#isCrowded) this.#isCrowded = this.#count(({ suspect }) => suspect !== undefined) > 0;
    while (this.#count(takesJobs) < this.#options.processes && this.#hasRoom()) this.add(this.#options.spawn());
  }

  check(now: number): void {
    for (const runner of this.#runners) {
      if (runner.state === "starting") this.#checkStart(runner, now);
      else if (runner.state !== "ending") runner.checkLimits(now);
    }
  }

  async abandon(): Promise<void> {
    const busy = [...this.#runners].filter(({ jobs }) => jobs.values().some((job) => !job.isDecided));
    for (const runner of busy) runner.kill();
    await Promise.all(busy.map(({ child }) => child.ended));
  }

  /** Ends every process. Call it when the lanes have stopped. */
  async end(): Promise<void> {
    const runners = [...this.#runners];
    for (const runner of runners) if (runner.state !== "ending") runner.exit(performance.now());
    await Promise.all(runners.map(({ child }) => child.ended));
  }

  #count(matches: (runner: RunnerState) => boolean): number {
    return [...this.#runners].filter(matches).length;
  }

  #startSuspects(now: number): void {
    const { processes, spawn } = this.#options;
    for (const job of this.#jobs.queued) {
      // A suspect that blocks its process may never end, and the others must not wait for it.
      const isolated = this.#count((runner) => runner.suspect?.hasSlot === true && !runner.isHung(now));
      if (isolated >= processes || this.#jobs.taken >= this.size || !this.#hasRoom()) break;
      this.add(spawn(), job);
    }

    if (this.#hasRoom() || this.#count((runner) => !takesJobs(runner)) > 0) return;
    const serving = this.#runners.values().find(({ state }) => state === "serving");
    serving?.retireWithDeadline("mortarmq-worker: a job that must run alone needs the place of a process", now);
  }

  /** Whether another process can start. A suspect that waits for a result needs one that runs the other job. */
  #hasRoom(): boolean {
    return !this.#isCrowded || this.#count(({ suspect }) => suspect?.state !== "waiting") < this.#options.processes;
  }

  #checkStart({ child, spawnedAt, suspect }: RunnerState, now: number): void {
    if (this.#isStopping || suspect?.interruption || now - spawnedAt > this.#options.startMaxMs) child.kill();
  }

  #recordHello(runner: RunnerState): void {
    const { child, suspect } = runner;
    const { maxMemoryBytes, onServing, stop } = this.#options;
    if (runner.state !== "starting") return;
    this.#failures = 0;
    runner.handleHeartbeat(performance.now());
    runner.state = suspect ? "retired" : "serving";

    const bytes = maxMemoryBytes < Infinity ? child.residentBytes() : 0;
    if (bytes > maxMemoryBytes) {
      const problem = `a new process already has ${formatBytes(bytes)}, which is above --max-memory`;
      stop({ error: new WorkerError(`${problem} of ${formatBytes(maxMemoryBytes)}`) });
      runner.state = "retired";
    }

    if (suspect?.interruption || (suspect && this.#isStopping)) runner.finish(suspect, RELEASE);
    else if (suspect) runner.start(suspect);
    else if (runner.state === "serving") onServing(child);
  }

  #handleMessage(runner: RunnerState, message: ChildMessage, now: number): void {
    switch (message.type) {
      case "hello":
      case "response":
      case "logged":
        break;
      case "heartbeat":
        runner.handleHeartbeat(now);
        break;
      case "killed":
        if (runner.state !== "serving") break;
        runner.state = "retired";
        this.#options.log.warn(`mortarmq-worker: process ${runner.child.pid} ${KILLED_PROGRAMS}, and is replaced`);
        break;
      case "finished":
        runner.handleReport(this.#isStopping ? this.#excuse(runner, message) : message, now);
        break;
      case "exiting":
        runner.lastWords = message;
        break;
      case "stop":
        this.#options.stop(message.problem === undefined ? undefined : { error: new WorkerError(message.problem) });
        break;
      default:
        runner.handleReport(message, now);
    }
  }

  /** The signal that stops the worker may have reached the job's programs too, so a failure costs no attempt. */
  #excuse(runner: RunnerState, report: Report & { type: "finished" }): Report {
    const job = runner.jobs.get(report.serial);
    const { action, reason = "", delay_ms } = report.settlement;
    if (!job || action !== "nack" || report.hasTimedOut) return report;

    const [cause = ""] = reason.split("\n");
    const problem = `has failed while the worker stops, and loses no attempt: ${cause}`;
    this.#options.log.warn(`${job.subject} ${problem}`, job.fields);
    return { ...report, settlement: delay_ms ? { action: "postpone", delay_ms } : RELEASE };
  }

  #recordEnd(runner: RunnerState, ending: Ending): void {
    const { child, state, lastWords } = runner;
    if (state !== "ending") this.#recordCrash(runner, ending, performance.now());

    const crash = `ended with ${ending.text}${lastWords?.problem ? `: ${lastWords.problem}` : ""}`;
    // The signal that stops the worker may have ended this process too.
    const fault = state === "ending" || this.#isStopping ? runner.exceededLimit : crash;
    blame(this.#jobs, runner, { pid: child.pid, fault, culprit: lastWords?.serial }, this.#options.log);
  }

  #recordCrash(runner: RunnerState, { text }: Ending, now: number): void {
    const { child, state, started, starts, spawnedAt, jobs, lastWords } = runner;
    // An app that fails without any job would otherwise be imported in a tight loop.
    if (starts === 0 && now - spawnedAt < RESTART_PAUSE_MS) this.#pausedUntil = now + RESTART_PAUSE_MS;

    const sequel = state === "serving" && !this.#isStopping ? ", and is replaced" : "";
    // If a job is at fault, its death is the error.
    const level = started.length > 0 ? "warn" : "error";
    this.#options.log[level](`mortarmq-worker: process ${child.pid} ended with ${text}${sequel}`);

    if (!lastWords?.fields || jobs.has(lastWords.serial ?? 0)) return;
    const problem = "had started the code that ended that process; is an await missing?";
    this.#options.log.warn(`${subjectOf(lastWords.fields)} ${problem}`, lastWords.fields);
  }

  #recordEarlyEnd(runner: RunnerState, { text }: Ending): void {
    const { log, stop } = this.#options;
    const { suspect } = runner;
    if (suspect?.interruption || this.#isStopping) {
      if (suspect) runner.finish(suspect, RELEASE);
      return;
    }

    if (suspect) runner.requeue(suspect);
    this.#pausedUntil = performance.now() + RESTART_PAUSE_MS;

    // Another process may hold something that the app needs, such as a port, and one that is on its way out frees it.
    const leaving = this.#count(({ state }) => state === "retired" || state === "ending");
    const mayBeCrowdedOut = (suspect && !this.#isCrowded) || leaving > 0;
    const level = mayBeCrowdedOut ? "warn" : "error";
    log[level](`mortarmq-worker: process ${runner.child.pid} ended with ${text} before it could serve`);
    this.#isCrowded ||= suspect !== undefined;
    if (mayBeCrowdedOut || ++this.#failures < FAILURES_MAX) return;
    stop({ error: new WorkerError(`${FAILURES_MAX} processes in a row could not start`) });
  }
}

function takesJobs({ suspect, state }: RunnerState): boolean {
  return !suspect && (state === "starting" || state === "serving");
}

/** For a suspect beyond those that may wait here. A release would bring it back at once. */
const POSTPONE: Settlement = { action: "postpone", delay_ms: 1000 };
const KILLED_PROGRAMS = "has killed the programs of a job, which later jobs might use";
export const RESTART_PAUSE_MS = 1000;
export const FAILURES_MAX = 5;
/** The retired processes, for each of `--processes`, at which no task with a waiting job gets another. */
const RETIRED_PER_PROCESS = 8;
