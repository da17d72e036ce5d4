/** The jobs that a dispatcher holds, from their lease until the broker has their settlement. There is no I/O here. */

import { Stage, type SharedLeases } from "../standby/pages.js";
import { Pace } from "./ahead.js";
import { ACK, covers, isFatal, pauseOf, RELEASE, subjectOf } from "./protocol.js";
import type { Interruption, JobFields, Pause, Settlement, TaskInfo, Write } from "./protocol.js";
import type { Slots } from "./slots.js";

/**
 * - `queued`: no runner has it yet.
 * - `sent`: a runner has it, and has not started it. If it was leased ahead or prefetched, it may still wait for a slot there.
 * - `waiting`: it waits for a result or the broker, and `resuming` when that is over and waits for a slot.
 * - `finished`: its code has stopped, and it has its settlement.
 */
export type JobState = "queued" | "sent" | "running" | "waiting" | "resuming" | "finished";

/** A task, with the counts of its jobs. */
export interface TaskState extends TaskInfo {
  unfinished: number;
  waiting: number;
  /** The number of attempts that have ever started. */
  starts: number;
  /** The number of its jobs that ask to pause it, until the broker has their settlements. */
  pauses: number;
  /** Whether its last settlement or renewal failed temporarily, as when its shard is down. */
  isUnavailable: boolean;
  pace: Pace;
}

/** One attempt of a job. Its times are by `performance.now`. */
export class Job {
  readonly serial = ++lastSerial;
  readonly fields: JobFields;
  readonly task: TaskState;
  /** Only `Jobs` changes it. */
  state: JobState = "queued";
  /** Those of the runner that has it. */
  slots: Slots | undefined;
  /** Its deadline by `monotonicMs`, if it was leased beyond the slots of its receive, or was rejected. */
  heldUntil: number | undefined;
  /** Is moved forward by the time for which the job has waited for the broker. */
  startedAt = Infinity;
  /** The slow requests for which it waits, by their keys, each with the finished work that depends on it. */
  unanswered: Map<number, Write[]> | undefined;
  unansweredSince = Infinity;
  /** The finished work that its runner has left behind, which is stored before its settlement. */
  writes: readonly Write[] = [];
  /** Whether a step may be running or unsaved, so that stopping the job would repeat work. */
  isInStep = false;
  /** Whether its function has returned a transaction, or a result for the store. */
  hasReturned = false;
  interruption: { cause: Interruption; at: number } | undefined;
  /** Whether it has outlasted its interruption. */
  isStuck = false;
  /** Whether its event loop was blocked while it shared that with another job. */
  wasBlocked = false;
  isReportedSlow = false;
  settlement: Settlement | undefined;
  /** Whether a request with its settlement has failed, which the broker may have stored all the same. */
  mayBeSettled = false;
  /** Its error without the stack, if its settlement is fatal. */
  fatalError: string | undefined;
  /** Absent until `Slots.conclude`. */
  isDead: boolean | undefined;
  /** Called when the broker has the settlement. */
  onSettled: (() => void) | undefined;
  /** Set if the standby thread watches the jobs of its response. */
  shareAck: ((index: number, ack: Settlement) => void) | undefined;
  readonly #shared: SharedLeases;
  readonly #index: number;

  constructor(fields: JobFields, task: TaskState, shared: SharedLeases, index: number) {
    this.fields = fields;
    this.task = task;
    this.#shared = shared;
    this.#index = index;
  }

  /** When its lease may end, counted from the start of its request. The standby thread can postpone that. */
  get deadline(): number {
    return this.#shared.deadlines[this.#index] ?? 0;
  }

  set deadline(time: number) {
    this.#shared.deadlines[this.#index] = time;
  }

  get isRenewed(): boolean {
    return this.#shared.ended[this.#index] === 0;
  }

  /** Whether the broker has its settlement from the standby thread. It forgets that during a long block. */
  get isSettledByStandby(): boolean {
    return Atomics.load(this.#shared.stages, this.#index) === Stage.stored;
  }

  get hasSlot(): boolean {
    return this.state === "sent" || this.state === "running";
  }

  get isStarted(): boolean {
    return this.startedAt !== Infinity;
  }

  /** Whether it is too late to stop it. */
  get isDecided(): boolean {
    return this.hasReturned || this.state === "finished";
  }

  get hasUnsavedSteps(): boolean {
    return [this.writes, ...(this.unanswered?.values() ?? [])].flat().some(({ query }) => query?.settle === "save");
  }

  /** Begins a line of the log. */
  get subject(): string {
    const { topic, group, partition, sequence } = this.fields;
    if (this.task.isPlain) return `mortarmq ${topic}/${group}: the handler of ${partition}:${sequence}`;
    return subjectOf(this.fields);
  }

  /** Keeps the standby thread from releasing it at `heldUntil`. */
  shareStart(): void {
    if (this.shareAck) Atomics.store(this.#shared.stages, this.#index, Stage.started);
  }

  /** Lets the standby thread send its ack, because the job that gets its slot may block the event loop. */
  shareEnd(settlement: Settlement): void {
    if (!this.shareAck || !this.isStarted) return;
    // The message comes first, because the thread reads the stages and then its messages.
    if (settlement !== ACK && settlement.action === "ack") this.shareAck(this.#index, settlement);
    Atomics.store(this.#shared.stages, this.#index, settlement === ACK ? Stage.acked : Stage.ended);
  }

  stopRenewing(): void {
    this.#shared.ended[this.#index] = 1;
  }
}

export class Jobs {
  readonly tasks: ReadonlyMap<string, TaskState>;
  /** The only task, if the worker is a plain one. */
  readonly plain: TaskState | undefined;
  readonly held = new Set<Job>();
  /** The jobs in each of these states, oldest first. */
  readonly queued = new Set<Job>();
  readonly resuming = new Set<Job>();
  readonly finished = new Set<Job>();
  /** The jobs that were leased ahead and are `sent`, oldest first. */
  readonly ahead = new Set<Job>();
  /** The unfinished jobs that wait for the broker. */
  readonly unanswered = new Set<Job>();
  /** The finished jobs whose settlement waits until the broker has taken or refused their `writes`. */
  readonly writing = new Set<Job>();
  /** The number of jobs that have a slot. */
  taken = 0;
  /** The number of jobs that the requests in flight have asked for. */
  asked = 0;
  /** Whether a request in flight has asked for jobs beyond its slots. */
  isAskingAhead = false;
  /** The slots reserved by receives that do not wait. No resuming job may take them. */
  promised = 0;
  /** The ids of the jobs that must run alone, oldest first. */
  readonly #suspects = new Set<string>();
  /** The pauses that jobs ask for, until the broker has their settlements. */
  readonly #pauses = new Map<Job, Pause>();
  /** The results of `watchPauses` for the requests in flight. */
  readonly #watches = new Set<Pause[]>();

  constructor(tasks: readonly TaskInfo[]) {
    const initial = { unfinished: 0, waiting: 0, starts: 0, pauses: 0, isUnavailable: false };
    const states = tasks.map((task) => ({ ...task, ...initial, pace: new Pace() }));
    this.tasks = new Map(states.map((task) => [task.name, task]));
    this.plain = states.find((task) => task.isPlain);
  }

  get unfinished(): number {
    return this.held.size - this.finished.size;
  }

  /** Whether the pause of any task or key waits for the broker. */
  get hasPause(): boolean {
    return this.#pauses.size > 0;
  }

  add(job: Job): void {
    this.held.add(job);
    this.#count(job, 1);
  }

  move(job: Job, state: JobState): void {
    this.#count(job, -1);
    job.state = state;
    this.#count(job, 1);
  }

  finish(job: Job, settlement: Settlement): void {
    job.settlement = settlement;
    job.shareEnd(settlement);
    if (job.unanswered) this.#keepWrites(job, settlement);
    if (isFatal(job.fields, settlement)) job.fatalError = (settlement.reason ?? "").split(/\n +at /)[0];
    this.move(job, "finished");
    if (settlement.action === "committed") this.remove(job);
    const pause = pauseOf(job.fields, settlement);
    if (!pause) return;

    this.#pauses.set(job, pause);
    if (pause.key === undefined) job.task.pauses++;
    for (const watch of this.#watches) watch.push(pause);
    for (const queued of this.queued) if (covers(pause, queued.fields)) this.finish(queued, RELEASE);
    for (const slots of new Set([job, ...this.ahead].map(({ slots }) => slots))) {
      slots?.send({ type: "recall", serial: job.serial, pause });
    }
  }

  /** Divides jobs that were leased ahead among the runners that are about to start others of their response. */
  hold(jobs: Job[], runners: Slots[]): void {
    for (const [index, job] of jobs.entries()) {
      if (!runners[index % runners.length]?.hold(job)) this.releaseAhead(job);
    }
  }

  /** Whether no job of a response may start. One could end the worker, and so use up an attempt that must not be lost. */
  mustReject(response: Job[]): boolean {
    return response.some((job) => job.heldUntil !== undefined && (job.fields.last_attempt || this.isSuspect(job)));
  }

  /** Releases a job of such a response as one that was leased ahead, and so without a backoff. */
  reject(job: Job, now: number): void {
    job.heldUntil ??= -Infinity;
    job.task.pace.recordRejection(now);
    this.finish(job, RELEASE);
  }

  /** Releases a job that was leased ahead in vain. */
  releaseAhead(job: Job): void {
    job.task.pace.recordRelease();
    (job.slots ?? this).finish(job, RELEASE);
  }

  /** The pauses that the jobs of a request that begins now may have come before. The list grows until `unwatchPauses`. */
  watchPauses(): Pause[] {
    const watch = [...this.#pauses.values()];
    this.#watches.add(watch);
    return watch;
  }

  unwatchPauses(watch: Pause[]): void {
    this.#watches.delete(watch);
  }

  recordUnanswered(job: Job, key: number, beganAt: number, writes: Write[]): void {
    (job.unanswered ??= new Map<number, Write[]>()).set(key, writes);
    job.unansweredSince = Math.min(job.unansweredSince, beganAt);
    this.unanswered.add(job);
  }

  recordAnswer(job: Job, key: number, now: number): void {
    job.unanswered?.delete(key);
    if (job.unanswered?.size !== 0) return;

    job.startedAt += now - job.unansweredSince;
    job.unanswered = undefined;
    job.unansweredSince = Infinity;
    this.unanswered.delete(job);
  }

  /** Follows the broker's response to the first of its `writes`. After a refusal, the others are dropped. */
  recordWrite(job: Job, { isStored }: { isStored: boolean }): void {
    job.writes = isStored ? job.writes.slice(1) : [];
    if (job.writes.length === 0) this.writing.delete(job);
  }

  /** Records that the broker has answered the settlement of a job, which may have asked for a pause. */
  confirmPause(job: Job): void {
    const pause = this.#pauses.get(job);
    if (!pause) return;

    this.#pauses.delete(job);
    if (pause.key === undefined) job.task.pauses--;
  }

  /** Forgets a finished job whose lease has ended. */
  remove(job: Job): void {
    this.held.delete(job);
    this.finished.delete(job);
    job.stopRenewing();
    job.onSettled?.();
  }

  isSuspect({ fields }: Job): boolean {
    return fields.isolated === true || this.#suspects.has(fields.id);
  }

  /** Makes the later attempts of a job run alone, so that another fault identifies it. */
  suspect({ fields }: Job): void {
    this.#suspects.delete(fields.id);
    this.#suspects.add(fields.id);
    const [oldest = ""] = this.#suspects;
    if (this.#suspects.size > SUSPECTS_MAX) this.#suspects.delete(oldest);
  }

  /** Lets the later attempts of a job share a process again. */
  clearSuspicion({ fields }: Job): void {
    this.#suspects.delete(fields.id);
  }

  #keepWrites(job: Job, { action }: Settlement): void {
    if (action !== "ack" && action !== "committed" && job.interruption?.cause !== "canceled") {
      job.writes = [...(job.unanswered?.values() ?? [])].flat();
    }
    if (job.writes.length > 0) this.writing.add(job);
    job.unanswered = undefined;
    this.unanswered.delete(job);
  }

  #count(job: Job, change: 1 | -1): void {
    const { state, task } = job;
    if (state !== "finished") task.unfinished += change;
    if (state === "waiting") task.waiting += change;
    if (job.hasSlot) {
      this.taken += change;
      if (job.slots) job.slots.taken += change;
    }

    if (state === "sent" && job.heldUntil !== undefined) {
      if (change > 0) this.ahead.add(job);
      else this.ahead.delete(job);
    }

    if (state !== "queued" && state !== "resuming" && state !== "finished") return;
    if (change > 0) this[state].add(job);
    else this[state].delete(job);
  }
}

/** Keeps the ids within a MiB. A suspect that is forgotten is found again by its next fault. */
const SUSPECTS_MAX = 10_000;

let lastSerial = 0;
