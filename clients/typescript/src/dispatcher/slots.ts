/** The jobs of one runner, as the dispatcher sees them. There is no I/O here. */

import type { Job, Jobs, TaskState } from "./jobs.js";
import type { Log } from "./log.js";
import { CANCELLATION_MS, monotonicMs, RELEASE, restartAttempts, timeoutReason } from "./protocol.js";
import type { Interruption, JobOrder, Order, Report, Settlement } from "./protocol.js";

export class Slots {
  /** Its unfinished jobs, by their serials. */
  readonly jobs = new Map<number, Job>();
  /** The fatal attempts that its runner has finished and has yet to log, by their serials. */
  readonly deaths = new Map<number, Job>();
  /** The number of its jobs that have a slot. `Jobs` keeps it. */
  taken = 0;
  /** The number of jobs that it has ever started. */
  starts = 0;
  readonly send: (order: Order) => void;
  readonly #all: Jobs;
  readonly #log: Log;
  /** For each task, how many more jobs it has got than slots. That many of their ends free no slot. */
  readonly #surplus = new Map<TaskState, number>();
  /** When its event loop was last known to turn. */
  #seenAt = performance.now();

  constructor(all: Jobs, send: (order: Order) => void, log: Log) {
    this.send = send;
    this.#all = all;
    this.#log = log;
  }

  get started(): Job[] {
    return [...this.jobs.values()].filter((job) => job.isStarted);
  }

  /** How long its event loop has been blocked, or 0 if it has not been for long enough to say so. */
  blockedMs(now: number): number {
    return now - this.#seenAt > BLOCKED_MS ? now - this.#seenAt : 0;
  }

  /** Gives a queued job one of these slots. `start` then sends it. */
  reserve(job: Job): void {
    job.slots = this;
    this.jobs.set(job.serial, job);
    this.#all.move(job, "sent");
  }

  /** Undoes `reserve`. */
  requeue(job: Job): void {
    this.jobs.delete(job.serial);
    this.#all.move(job, "queued");
    job.slots = undefined;
  }

  start(job: Job, startBy?: number): void {
    this.#sendJob("start", job, startBy);
  }

  /** Sends a job that waits for the slot of another of its task. Returns false if it takes no more. */
  hold(job: Job): boolean {
    this.reserve(job);
    this.#addSurplus(job.task, 1);
    this.#sendJob("hold", job, job.heldUntil);
    return true;
  }

  /** Gives a resuming job a slot again. */
  resume(job: Job): void {
    this.#all.move(job, "running");
    this.send({ type: "resume", serial: job.serial });
  }

  /** Tells a job to stop. It keeps its slot and its lease until it has. */
  interrupt(job: Job, cause: Interruption, now: number): void {
    if (job.interruption || job.isDecided) return;
    job.interruption = { cause, at: now };
    // A runner in this process finishes a held job before `send` returns.
    const { hasSlot } = job;
    this.send({ type: "interrupt", serial: job.serial, cause });

    // A wait for a slot would look like a refusal to stop.
    if (!hasSlot) this.resume(job);
  }

  finish(job: Job, settlement: Settlement): void {
    this.jobs.delete(job.serial);
    if (job.hasSlot && this.#surplus.get(job.task)) this.#addSurplus(job.task, -1);
    this.#all.finish(job, settlement);
  }

  /** Fails and logs an attempt that has timed out or lost its process, unless another job may be the cause. */
  charge(job: Job, reason: string): void {
    if (job.wasBlocked && job.interruption?.cause === "timeout") {
      const problem = "timed out while its event loop was blocked, perhaps by another job";
      this.#log.warn(`${job.subject} ${problem}; it loses no attempt, and runs alone next`, job.fields);
      this.#all.suspect(job);
      this.finish(job, RELEASE);
      return;
    }

    // The reason of a crash has the text of the uncaught error.
    const settlement: Settlement = { action: "nack", reason: job.task.hidesErrors ? reason.split(":")[0] : reason };
    this.#log.failure(job.fields, settlement, reason);
    this.finish(job, settlement);
    if (job.task.hidesErrors) job.fatalError &&= reason;
  }

  /** Logs a fatal attempt, through the runner if that has the error. */
  conclude(job: Job, isDead: boolean): void {
    if (job.fatalError === undefined || job.isDead !== undefined) return;
    job.isDead = isDead;
    if (this.deaths.has(job.serial)) this.send({ type: "conclude", serial: job.serial, isDead });
    else this.#log.conclusion(job.fields, isDead, job.fatalError);
  }

  /** Call it when the runner has ended. The errors have ended with it, so only their texts are logged. */
  takeOverDeaths(): void {
    for (const { fields, isDead, fatalError = "" } of this.deaths.values()) {
      if (isDead !== undefined) this.#log.conclusion(fields, isDead, fatalError);
    }
    this.deaths.clear();
  }

  /** Records that its event loop turns. */
  handleHeartbeat(now: number): void {
    this.#recordBlock(now);
    this.#seenAt = now;
  }

  handleReport(report: Report, now: number): void {
    this.handleHeartbeat(now);
    if (report.type === "concluding") {
      this.deaths.delete(report.serial);
      return;
    }

    const job = this.jobs.get(report.serial);
    // The job was released because it did not start in time.
    if (!job) return;

    switch (report.type) {
      case "started":
        this.starts++;
        job.task.starts++;
        job.startedAt = now;
        this.#all.move(job, "running");
        job.shareStart();
        break;
      case "waiting":
      case "resuming":
        if (!job.interruption) this.#all.move(job, report.type);
        else if (report.type === "resuming") this.resume(job);
        break;
      case "advanced":
        restartAttempts(job.fields);
        break;
      case "stepping":
        job.isInStep = report.isInStep;
        break;
      case "overdue":
        this.interrupt(job, "timeout", now);
        break;
      case "returned":
        job.interruption = undefined;
        job.hasReturned = true;
        this.#all.move(job, "running");
        break;
      case "unanswered":
        this.#all.recordUnanswered(job, report.key, now - report.waitedMs, report.writes);
        break;
      case "answered":
        this.#all.recordAnswer(job, report.key, now);
        break;
      case "finished":
        if (report.durationMs !== undefined) job.task.pace.recordRun(report.durationMs, now);
        if (report.wantsSettled) job.onSettled = this.send.bind(null, { type: "settled", serial: job.serial });
        if (report.hasTimedOut) this.charge(job, timeoutReason(job.task));
        else this.finish(job, report.settlement);
        if (!report.hasTimedOut && job.fatalError !== undefined) this.deaths.set(job.serial, job);
        // A released job may not have got to its fault.
        if (job.settlement?.action !== "release" && !job.isStuck) this.#all.clearSuspicion(job);
    }
  }

  /** Interrupts the jobs that have timed out, and returns those that have just turned out not to stop. */
  checkTimeouts(now: number): Job[] {
    this.#recordBlock(now);

    const stuck = [];
    for (const job of this.jobs.values()) {
      const { timeoutMs = Infinity, isPlain } = job.task;
      if (now - job.startedAt >= timeoutMs && !job.unanswered && !isPlain) this.interrupt(job, "timeout", now);
      if (job.isStuck || !job.isStarted || now - (job.interruption?.at ?? now) < CANCELLATION_MS) continue;

      job.isStuck = true;
      stuck.push(job);
    }
    return stuck;
  }

  #sendJob(type: JobOrder["type"], { serial, fields, deadline }: Job, startBy: number | undefined): void {
    const leaseEndsAt = monotonicMs() + deadline - performance.now();
    this.send({ type, serial, fields, leaseEndsAt, startBy: startBy && Math.min(startBy, leaseEndsAt) });
  }

  #addSurplus(task: TaskState, change: 1 | -1): void {
    this.#surplus.set(task, (this.#surplus.get(task) ?? 0) + change);
    this.taken -= change;
    this.#all.taken -= change;
  }

  #recordBlock(now: number): void {
    if (this.blockedMs(now) === 0) return;
    const { started } = this;
    if (started.length < 2) return;
    // A job that was told to stop while the loop still turned was overdue without the block.
    for (const job of started) job.wasBlocked ||= (job.interruption?.at ?? Infinity) >= this.#seenAt;
  }
}

/** Completes the sentence "... has not stopped after". */
export function describeInterruption({ interruption }: Job): string {
  return INTERRUPTIONS[interruption?.cause ?? "shutdown"];
}

const INTERRUPTIONS: Record<Interruption, string> = {
  timeout: "its timeout",
  canceled: "it was canceled",
  lost: "its lease was lost",
  shutdown: "the grace period",
};

/** The longest time between two heartbeats of an event loop that turns. */
export const HEARTBEAT_MS = 250;
/** An event loop that has not turned for this long is blocked. */
const BLOCKED_MS = 1000;
