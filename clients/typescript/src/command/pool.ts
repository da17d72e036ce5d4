/** The command's processes: which gets a job, and when each is replaced. It does I/O only through `Subprocess`. */

import { CANCELLATION_MS } from "../consumer/index.js";
import { WAITING_MAX, type Dispatcher } from "../dispatcher/dispatcher.js";
import type { Job, Jobs } from "../dispatcher/jobs.js";
import type { Log } from "../dispatcher/log.js";
import { monotonicMs, RELEASE, START_WAIT_MS, subjectOf } from "../dispatcher/protocol.js";
import type { Report, Settlement } from "../dispatcher/protocol.js";
import { describeInterruption, Slots } from "../dispatcher/slots.js";
import { WorkerError } from "./arguments.js";
import { blame } from "./blame.js";
import { formatBytes } from "./system.js";
import type { ChildMessage } from "./protocol.js";
import { Subprocess, type Ending } from "./subprocess.js";

export interface PoolOptions {
  processes: number;
  concurrency: number;
  graceMs: number;
  maxJobs: number;
  maxMemoryBytes: number;
  /** How long a process may take to import the app. */
  startMaxMs: number;
  log: Log;
  spawn: () => Subprocess;
  /** Called when a process that shares the jobs begins to serve. */
  onServing: (child: Subprocess) => void;
  changed: () => void;
  stop: (failure?: { error: unknown }) => void;
}

/** A `retired` process gets no new jobs, and is `ending` when it has none left or is killed. */
type State = "starting" | "serving" | "retired" | "ending";

class Process extends Slots {
  readonly child: Subprocess;
  /** The job for which alone it was started. */
  readonly suspect: Job | undefined;
  readonly spawnedAt = performance.now();
  state: State = "starting";
  /** The number of jobs that it was sent. */
  sent = 0;
  /** The jobs that it has not started, with the time by which it must, oldest first. */
  readonly startBy = new Map<Job, number>();
  /** When it is killed, whatever it still runs. */
  killAt = Infinity;
  /** When it is killed for each job that does not stop. */
  readonly stuck = new Map<Job, number>();
  /** Completes the sentence "its process ...", if it is killed for its memory. */
  fault: string | undefined;
  isKilled = false;
  lastWords: (ChildMessage & { type: "exiting" }) | undefined;

  constructor(jobs: Jobs, child: Subprocess, suspect: Job | undefined, log: Log) {
    super(jobs, child.send.bind(child), log);
    this.child = child;
    this.suspect = suspect;
  }

  /** When it is killed, unless its stuck jobs stop. */
  get deadline(): number {
    const times = [...this.stuck].filter(([job]) => this.jobs.has(job.serial)).map(([, time]) => time);
    return Math.min(this.killAt, ...times);
  }
}

export class Pool implements Dispatcher {
  readonly size: number;
  /** A stuck job ends with its process. */
  readonly isExhausted = false;
  readonly #jobs: Jobs;
  readonly #options: PoolOptions;
  readonly #processes = new Set<Process>();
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
    return [...this.#processes].filter(isShared).flatMap(({ state, child }) => (state === "serving" ? child : []));
  }

  /** A retired process lasts as long as its jobs wait, and a waiting job has no slot that would limit their number. */
  get waitingMax(): number {
    const retired = this.#count(({ state }) => state === "retired");
    return retired >= RETIRED_PER_PROCESS * this.#options.processes ? 1 : WAITING_MAX;
  }

  /** A serving process whose event loop turns. */
  responsive(now: number): Subprocess | undefined {
    for (const process of this.#processes) {
      const { state, child } = process;
      if (state === "serving" && process.blockedMs(now) === 0 && Subprocess.all.has(child)) return child;
    }
    return undefined;
  }

  add(child: Subprocess, suspect?: Job): void {
    const process = new Process(this.#jobs, child, suspect, this.#options.log);
    this.#processes.add(process);
    if (suspect) process.reserve(suspect);

    child.onMessages = (messages) => {
      const now = performance.now();
      for (const message of messages) this.#handleMessage(process, message, now);
      this.#options.changed();
    };
    void child.hello.then(async (hello) => {
      if (hello) this.#handleHello(process);
      this.#options.changed();
      this.#handleEnd(process, await child.ended);
      this.#options.changed();
    });
  }

  /** Starts no more processes. */
  close(): void {
    this.#isStopping = true;
  }

  free(now: number): number {
    let free = 0;
    for (const process of this.#processes) free += this.#freeOf(process, now);
    return Math.min(free, this.size - this.#jobs.taken);
  }

  place(job: Job, now: number): void {
    if (this.#jobs.isSuspect(job)) {
      if (this.#jobs.queued.size > this.size) this.#jobs.finish(job, POSTPONE);
      return;
    }

    let best: Process | undefined;
    for (const process of this.#processes) {
      if (this.#freeOf(process, now) > 0 && process.taken < (best?.taken ?? Infinity)) best = process;
    }
    if (!best || this.#jobs.taken >= this.size) {
      this.#jobs.finish(job, RELEASE);
      return;
    }

    best.reserve(job);
    this.#start(best, job);
    if (best.sent < this.#options.maxJobs) return;
    best.state = "retired";
    this.#options.log.info(`mortarmq-worker: process ${best.child.pid} has had ${best.sent} jobs, and is replaced`);
  }

  advance(now: number): void {
    for (const job of this.#jobs.resuming) {
      if (this.#jobs.taken + this.#jobs.promised >= this.size) break;
      if (job.slots && job.slots.taken < this.#options.concurrency) job.slots.resume(job);
    }

    for (const process of this.#processes) this.#endIfDone(process, now);
    if (this.#isStopping || now < this.#pausedUntil) return;

    if (this.#jobs.queued.size > 0) this.#startSuspects(now);
    else if (this.#isCrowded) this.#isCrowded = this.#count((process) => !isShared(process)) > 0;
    while (this.#count(takesJobs) < this.#options.processes && this.#hasRoom()) this.add(this.#options.spawn());
  }

  check(now: number): void {
    for (const process of this.#processes) {
      if (process.state === "ending") continue;
      if (process.state === "starting") {
        this.#checkStart(process, now);
        continue;
      }

      for (const [job, time] of process.startBy) {
        if (job.state === "sent" && now <= time) break;
        if (job.state === "sent") process.finish(job, RELEASE);
        process.startBy.delete(job);
      }
      for (const job of process.checkTimeouts(now)) {
        if (job.interruption?.cause === "shutdown") continue;
        this.#retire(process, `${job.subject} has not stopped after ${describeInterruption(job)}`, now, job);
      }
      this.#checkMemory(process, now);
      this.#checkBlock(process, now);
    }
  }

  prepare(task: string): void {
    this.serving[0]?.send({ type: "prepare", task });
  }

  async abandon(): Promise<void> {
    const busy = [...this.#processes].filter(({ jobs }) => jobs.values().some((job) => !job.isDecided));
    for (const process of busy) this.#kill(process);
    await Promise.all(busy.map(({ child }) => child.ended));
  }

  /** Ends every process. Call it when the lanes have stopped. */
  async end(): Promise<void> {
    const now = performance.now();
    const processes = [...this.#processes];
    for (const process of processes) if (process.state !== "ending") this.#exit(process, now);
    await Promise.all(processes.map(({ child }) => child.ended));
  }

  #count(matches: (process: Process) => boolean): number {
    let count = 0;
    for (const process of this.#processes) if (matches(process)) count++;
    return count;
  }

  #startSuspects(now: number): void {
    const { processes, spawn } = this.#options;
    for (const job of this.#jobs.queued) {
      // A suspect that blocks its process may never end, and the others must not wait for it.
      const isolated = this.#count((process) => process.suspect?.hasSlot === true && !isHung(process, now));
      if (isolated >= processes || this.#jobs.taken >= this.size || !this.#hasRoom()) break;
      this.add(spawn(), job);
    }

    if (this.#hasRoom() || this.#count((process) => !takesJobs(process)) > 0) return;
    const serving = this.#processes.values().find(({ state }) => state === "serving");
    if (serving) this.#retire(serving, "mortarmq-worker: a job that must run alone needs the place of a process", now);
  }

  /** Whether another process can start. A suspect that waits for a result needs one that runs the other job. */
  #hasRoom(): boolean {
    return !this.#isCrowded || this.#count(({ suspect }) => suspect?.state !== "waiting") < this.#options.processes;
  }

  #freeOf(process: Process, now: number): number {
    if (process.state !== "serving" || process.blockedMs(now) > 0) return 0;
    const { concurrency, maxJobs } = this.#options;
    return Math.max(Math.min(concurrency - process.taken, maxJobs - process.sent), 0);
  }

  #start(process: Process, job: Job): void {
    process.sent++;
    process.start(job, monotonicMs() + START_WAIT_MS);
    // This clock is read second, so the child's limit is never the later one.
    process.startBy.set(job, performance.now() + START_WAIT_MS);
  }

  #handleHello(process: Process): void {
    const { child, suspect } = process;
    const { maxMemoryBytes, onServing, stop } = this.#options;
    if (process.state !== "starting") return;
    this.#failures = 0;
    process.handleHeartbeat(performance.now());
    process.state = suspect ? "retired" : "serving";

    const bytes = maxMemoryBytes < Infinity ? child.residentBytes() : 0;
    if (bytes > maxMemoryBytes) {
      const problem = `a new process already has ${formatBytes(bytes)}, which is above --max-memory`;
      stop({ error: new WorkerError(`${problem} of ${formatBytes(maxMemoryBytes)}`) });
      process.state = "retired";
    }

    if (suspect?.interruption || (suspect && this.#isStopping)) process.finish(suspect, RELEASE);
    else if (suspect) this.#start(process, suspect);
    else if (process.state === "serving") onServing(child);
  }

  #handleMessage(process: Process, message: ChildMessage, now: number): void {
    switch (message.type) {
      case "hello":
      case "response":
      case "logged":
        break;
      case "heartbeat":
        process.handleHeartbeat(now);
        break;
      case "killed":
        if (process.state !== "serving") break;
        process.state = "retired";
        this.#options.log.warn(`mortarmq-worker: process ${process.child.pid} ${KILLED_PROGRAMS}, and is replaced`);
        break;
      case "finished":
        process.handleReport(this.#isStopping ? this.#excuse(process, message) : message, now);
        break;
      case "exiting":
        process.lastWords = message;
        break;
      case "stop":
        this.#options.stop(message.problem === undefined ? undefined : { error: new WorkerError(message.problem) });
        break;
      default:
        process.handleReport(message, now);
    }
  }

  /** The signal that stops the worker may have reached the job's programs too, so a failure costs no attempt. */
  #excuse(process: Process, report: Report & { type: "finished" }): Report {
    const job = process.jobs.get(report.serial);
    const { action, reason = "", delay_ms } = report.settlement;
    if (!job || action !== "nack" || report.hasTimedOut) return report;

    const [cause = ""] = reason.split("\n");
    this.#options.log.warn(
      `${job.subject} has failed while the worker stops, and loses no attempt: ${cause}`,
      job.fields,
    );
    return { ...report, settlement: delay_ms ? { action: "postpone", delay_ms } : RELEASE };
  }

  #handleEnd(process: Process, ending: Ending): void {
    const { child, state, lastWords, isKilled } = process;
    const { log } = this.#options;
    const now = performance.now();
    this.#processes.delete(process);
    if (state === "starting") {
      this.#handleFailedStart(process, ending, now);
      return;
    }

    const crash = `ended with ${ending.text}${lastWords?.problem ? `: ${lastWords.problem}` : ""}`;
    if (state !== "ending") {
      const outlook = state === "serving" && !this.#isStopping ? ", and is replaced" : "";
      // If a job is at fault, its death is the error.
      const level = process.started.length > 0 ? "warn" : "error";
      log[level](`mortarmq-worker: process ${child.pid} ended with ${ending.text}${outlook}`);
      if (lastWords?.fields && !process.jobs.has(lastWords.serial ?? 0)) {
        const problem = "had started the code that ended that process; is an await missing?";
        log.warn(`${subjectOf(lastWords.fields)} ${problem}`, lastWords.fields);
      }
      // An app that fails without any job would otherwise be imported in a tight loop.
      if (process.starts === 0 && now - process.spawnedAt < RESTART_PAUSE_MS)
        this.#pausedUntil = now + RESTART_PAUSE_MS;
    }
    // The signal that stops the worker may have ended this process too.
    const fault = isKilled || this.#isStopping ? process.fault : crash;
    blame(this.#jobs, process, { pid: child.pid, fault, culprit: lastWords?.serial }, log);
  }

  #handleFailedStart(process: Process, { text }: Ending, now: number): void {
    const { log, stop } = this.#options;
    const { suspect } = process;
    if (suspect?.interruption || this.#isStopping) {
      if (suspect) process.finish(suspect, RELEASE);
      return;
    }

    if (suspect) process.requeue(suspect);
    this.#pausedUntil = now + RESTART_PAUSE_MS;

    // Another process may hold something that the app needs, such as a port, and one that is on its way out frees it.
    const leaving = this.#count(({ state }) => state === "retired" || state === "ending");
    const mayBeCrowdedOut = (suspect && !this.#isCrowded) || leaving > 0;
    const level = mayBeCrowdedOut ? "warn" : "error";
    log[level](`mortarmq-worker: process ${process.child.pid} ended with ${text} before it could serve`);
    this.#isCrowded ||= suspect !== undefined;
    if (mayBeCrowdedOut || ++this.#failures < FAILURES_MAX) return;
    stop({ error: new WorkerError(`${FAILURES_MAX} processes in a row could not start`) });
  }

  #checkStart({ child, spawnedAt, suspect }: Process, now: number): void {
    if (this.#isStopping || suspect?.interruption || now - spawnedAt > this.#options.startMaxMs) child.kill();
  }

  #checkMemory(process: Process, now: number): void {
    const { maxMemoryBytes } = this.#options;
    if (maxMemoryBytes === Infinity || process.fault) return;
    const bytes = process.child.residentBytes();
    if (bytes <= maxMemoryBytes) return;

    process.fault = `had ${formatBytes(bytes)}, above the memory limit of ${formatBytes(maxMemoryBytes)} (--max-memory)`;
    this.#retire(process, `mortarmq-worker: a process ${process.fault}${listJobs(process)}`, now);
  }

  #checkBlock(process: Process, now: number): void {
    const { concurrency, log } = this.#options;
    const blockedMs = process.blockedMs(now);
    if (blockedMs === 0 || process.deadline < Infinity) return;
    const problem = `has been blocked for ${Math.floor(blockedMs / 1000)} s${listJobs(process)}`;

    if (blockedMs > sharedBlockMaxMs(process)) {
      this.#retire(process, `mortarmq-worker: a process ${problem}`, now);
    } else if (blockedMs > BLOCK_MAX_MS && process.state === "serving" && process.taken < concurrency) {
      // Its job may just be computing, so it gets no deadline.
      process.state = "retired";
      log.warn(`mortarmq-worker: process ${process.child.pid} ${problem}, and is replaced`);
    }
  }

  /** Gives the jobs of a process the grace period. If one job is the reason, that limit ends when it stops. */
  #retire(process: Process, reason: string, now: number, job?: Job): void {
    process.state = "retired";
    const killAt = now + this.#options.graceMs;
    if (job) process.stuck.set(job, killAt);
    else process.killAt = Math.min(process.killAt, killAt);
    this.#options.log.warn(`${reason}, so process ${process.child.pid} is replaced`, job?.fields);
  }

  #endIfDone(process: Process, now: number): void {
    if (process.state !== "retired") return;
    const { jobs, deaths, deadline } = process;
    // Only this process has the errors of these jobs, but it does not wait out an outage for them.
    const awaitsBroker = deaths.values().some((job) => job.isDead === undefined && !job.task.isUnavailable);
    if (jobs.size === 0 && awaitsBroker) return;

    if (jobs.size === 0) this.#exit(process, now);
    else if (deadline < Infinity && (now >= deadline || jobs.values().every((job) => job.isStuck))) this.#kill(process);
  }

  #exit(process: Process, now: number): void {
    process.state = "ending";
    process.isKilled = true;
    process.child.exit(process.blockedMs(now) > 0 ? CANCELLATION_MS : EXIT_MS);
  }

  #kill(process: Process): void {
    process.state = "ending";
    process.isKilled = true;
    process.child.kill();
  }
}

function isHung(process: Process, now: number): boolean {
  return process.state === "retired" && process.blockedMs(now) > BLOCK_MAX_MS;
}

function takesJobs(process: Process): boolean {
  return isShared(process) && (process.state === "starting" || process.state === "serving");
}

/** How long a block of one job's process may keep its other jobs from running. */
function sharedBlockMaxMs({ started }: Process): number {
  if (started.length < 2) return Infinity;
  return Math.max(
    ...started.map(({ fields, task }) => Math.max(BLOCKED_LEASES_MAX * fields.lease_ms, task.timeoutMs ?? 0)),
  );
}

function isShared({ suspect }: Process): boolean {
  return suspect === undefined;
}

function listJobs({ started }: Process): string {
  const jobs = started.map(({ fields }) => `${fields.id} of ${fields.topic}`);
  return jobs.length > 0 ? ` while it runs the jobs ${jobs.join(", ")}` : "";
}

/** For a suspect beyond those that may wait here. A release would bring it back at once. */
const POSTPONE: Settlement = { action: "postpone", delay_ms: 1000 };
const KILLED_PROGRAMS = "has killed the programs of a job, which later jobs might use";
export const RESTART_PAUSE_MS = 1000;
export const FAILURES_MAX = 5;
const BLOCK_MAX_MS = 10_000;
const BLOCKED_LEASES_MAX = 5;
/** The retired processes, for each of `--processes`, at which no task with a waiting job gets another. */
const RETIRED_PER_PROCESS = 8;
/** The time that a process without jobs has for the app's cleanup. */
export const EXIT_MS = 5000;
