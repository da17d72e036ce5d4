/**
 * Makes all requests of a dispatcher for its jobs. It runs none of the application's code.
 *
 * Each kind of request has a loop with one request at a time, whatever the number of tasks. A busy worker does not
 * poll: each settlement also asks for the next jobs. Tasks whose shard is down have loops of their own for settlements
 * and renewals, so that they delay no other task.
 */

import { setMaxListeners } from "node:events";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";

import { UnreachableError, type MortarMQError } from "../errors.js";
import type { Nodes } from "../nodes.js";
import { backOff, outageLogOf } from "../outage.js";
import { BATCH_MAX, isTransient, LEASE_MIN_MS } from "../request.js";
import type { Standby } from "../standby/index.js";
import { Conditions } from "./conditions.js";
import { Declarer, type Declaration } from "./declarer.js";
import type { Dispatcher } from "./dispatcher.js";
import { Intake } from "./intake.js";
import type { Job, Jobs } from "./jobs.js";
import type { Log } from "./log.js";
import { CANCELLATION_MS, covers, HOLD_MS, monotonicMs, RELEASE, type Interruption, type Pause } from "./protocol.js";
import { Renewer } from "./renewer.js";
import { isOutageOfRoute, isTemporary, WorkRoute } from "./route.js";
import type { Outcome, Receive, WorkResponse } from "./route.js";
import { HEARTBEAT_MS } from "./slots.js";
import { Writer } from "./writer.js";

export interface LanesOptions {
  /** A plain worker has none. */
  declaration?: Declaration;
  graceMs: number;
  log: Log;
  /** Called when the broker has the declaration, before the first job is taken. */
  onStarted?: () => void;
  /** Called after a poll that has found nothing while no job is held. It fails as a poll does. */
  onIdle?: (signal: AbortSignal) => Promise<void>;
  /** Gets the time for which the broker has had no job. No job is held or can arrive during the call. */
  onIdleTime?: (idleMs: number) => void;
  /** Replaces the wait that follows from the number of tasks. */
  pollWaitMs?: number;
  /** Needed if jobs can block the dispatcher's event loop. */
  standby?: Standby;
}

/** Selects the tasks that a loop serves. */
interface Lane {
  isUnavailable: boolean;
}

/** Feeds a dispatcher until it is stopped. Call `changed` after the dispatcher has changed by itself. */
export class Lanes {
  readonly #nodes: Nodes;
  readonly #jobs: Jobs;
  readonly #dispatcher: Dispatcher;
  readonly #options: LanesOptions;
  readonly #tickMs: number;
  readonly #route: WorkRoute;
  readonly #declarer: Declarer | undefined;
  readonly #intake: Intake;
  readonly #renewer: Renewer;
  readonly #writer: Writer;
  readonly #conditions = new Conditions();
  readonly #polling = new AbortController();
  readonly #running = new AbortController();
  /** The jobs of the last response that had any. */
  #latest = { jobs: [] as Job[], at: -Infinity };
  /** The number of jobs whose settlements the main loop is sending. */
  #settling = 0;
  /** Whether the releases of a rejected response are unsent. */
  #hasRejected = false;
  readonly #pollWaitMaxMs: number;
  /** The shortest lease length that is declared or was seen. That of a plain worker's group is unknown at first. */
  #leaseMs: number | undefined;
  #idleMs = 0;
  #hasDeclared = false;
  #isStopping = false;
  #canSettle = true;
  #isSettleFailureLogged = false;
  #failure: { error: unknown } | undefined;

  constructor(nodes: Nodes, jobs: Jobs, dispatcher: Dispatcher, options: LanesOptions) {
    this.#nodes = nodes;
    this.#jobs = jobs;
    this.#dispatcher = dispatcher;
    this.#options = options;
    // The cost of an idle poll grows with its tasks, but a stopping worker waits for the last one.
    this.#pollWaitMaxMs = options.pollWaitMs ?? clamp(10 * jobs.tasks.size, 1000, 5000);
    const timeouts = [...jobs.tasks.values()].map(({ timeoutMs = Infinity }) => timeoutMs);
    this.#tickMs = clamp(Math.min(...timeouts) / 10, TICK_MIN_MS, TICK_MAX_MS);

    const { declaration, log, standby } = options;
    const { signal } = this.#running;
    this.#leaseMs = jobs.plain?.leaseMs;
    for (const { settings } of declaration?.tasks ?? []) this.#recordLease(settings);
    this.#writer = new Writer(nodes, jobs, log);
    this.#route = new WorkRoute(nodes, jobs, standby);
    const declared = declaration && { ...declaration, slots: dispatcher.size };
    this.#declarer = declared && new Declarer(nodes, declared, { log, standby });
    this.#intake = new Intake(jobs, dispatcher, {
      log,
      recreate: (task) => this.#declarer?.repeat(task),
      undeclared: this.#declarer?.undeclared,
    });
    this.#renewer = new Renewer(jobs, this.#route, {
      timeoutMs: nodes.timeoutMs,
      log,
      signal,
      standby,
      interrupt: this.#interrupt,
    });
    setMaxListeners(0, signal);
  }

  /** Whether it is connected to the broker, and not stopping. */
  get isServing(): boolean {
    return this.#route.hasConnected && !this.#route.isDown && !outageLogOf(this.#nodes)?.isDown && !this.#isStopping;
  }

  /** Begins the shutdown. `run` then rejects with the first failure. */
  stop(failure?: { error: unknown }): void {
    this.#failure ??= failure;
    if (this.#isStopping) return;

    this.#isStopping = true;
    this.#declarer?.stop();
    for (const job of this.#jobs.queued) this.#jobs.finish(job, RELEASE);
    for (const slots of new Set([...this.#jobs.held].map((job) => job.slots))) slots?.send({ type: "stopping" });
    this.changed();
  }

  changed(): void {
    this.#options.standby?.recordProgress();
    this.#dispatcher.advance(performance.now());
    this.#conditions.check();
  }

  async run(): Promise<void> {
    const poll = this.#stopOnFailure(this.#poll(), this.#polling);
    const loops = [this.#declare(), this.#watch(), this.#watchAhead(), this.#write()];
    loops.push(...LANES.flatMap((lane) => [this.#settle(lane), this.#renew(lane)]));
    const others = loops.map((loop) => this.#stopOnFailure(loop, this.#running));
    await this.#conditions.until(() => this.#isStopping);

    // Hanging up on the last poll would leave the leases of a response on its way to expire.
    const lastPoll = this.#conditions.until(() => this.#jobs.asked === 0, this.#pollWaitMs + LAST_POLL_MS);
    await Promise.all([lastPoll, this.#finishJobs()]);
    this.#polling.abort();
    await poll;

    await this.#conditions.until(() => !this.#canSettle || this.#isSettled(), this.#nodes.timeoutMs);
    for (const job of this.#jobs.held) job.slots?.conclude(job, false);
    for (const job of this.#jobs.writing) this.#writer.warnOfLoss(job, "the broker has not responded");
    if (this.#jobs.held.size > 0) this.#warn("some jobs are not settled; they return when their leases end");
    this.#running.abort();
    this.#conditions.check();
    await Promise.all(others);
    if (this.#failure) throw this.#failure.error;
  }

  async #declare(): Promise<void> {
    const onStarted = (): void => {
      if (this.#isStopping) return;
      this.#options.onStarted?.();
      this.#hasDeclared = true;
      this.changed();
    };
    if (this.#declarer) await this.#declarer.run(onStarted);
    else onStarted();
  }

  async #finishJobs(): Promise<void> {
    const unfinished = (): Job[] => [...this.#jobs.held].filter((job) => !job.isDecided);
    const isDone = (): boolean => this.#jobs.unfinished === 0 || this.#dispatcher.isExhausted;
    await this.#conditions.until(() => isDone() && this.#jobs.writing.size === 0, this.#options.graceMs);
    this.#writer.isHurried = true;

    for (const job of unfinished()) {
      this.#options.log.warn(`${job.subject} has outlasted the grace period, and is told to stop`, job.fields);
      this.#interrupt(job, "shutdown");
    }
    await this.#conditions.until(() => unfinished().length === 0, CANCELLATION_MS);
    await this.#dispatcher.abandon();
  }

  #isSettled(): boolean {
    return !this.#jobs.held.values().some((job) => job.isDecided);
  }

  /** How many jobs to ask for now. No two requests may fill the same slots. */
  #wanted(): number {
    if (this.#isStopping || !this.#hasDeclared) return 0;
    return Math.min(this.#dispatcher.free(performance.now()) - this.#jobs.asked, BATCH_MAX);
  }

  async #poll(): Promise<void> {
    const { signal } = this.#polling;
    const mustPoll = (): boolean => this.#wanted() > 0 && !(this.#canSettleAndReceive() && this.#hasUnsent());
    for (;;) {
      await this.#conditions.until(() => this.#isStopping || mustPoll());
      // Jobs may be about to finish in this turn, or to block it.
      await nextTurn();
      if (this.#isStopping) return;
      if (!mustPoll()) continue;

      // A response has the jobs of one task, which must leave slots to the backlogs of the others.
      const shares = this.#dispatcher.mayPrefetch ? 1 : Math.min(this.#jobs.tasks.size, 2);
      const max = Math.ceil(this.#wanted() / shares);
      // The first poll does not wait, so that a mistake in the configuration shows at once.
      const receive = this.#intake.receive(max, this.#route.hasConnected ? this.#pollWaitMs : 0);
      const sentAt = performance.now();
      const mayBeIdle = this.#jobs.held.size === 0 && receive?.topics.length === this.#jobs.tasks.size;
      try {
        const response = receive && (await this.#ask(receive, this.#route.receive(receive, signal)));
        if (response?.jobs.length === 0 && this.#jobs.held.size === 0) await this.#options.onIdle?.(signal);
        const pauseMs = sentAt + Math.min(pollIntervalMs(receive, response), this.#pollWaitMs) - performance.now();
        if (pauseMs > 0) await sleep(pauseMs, undefined, { signal });

        if (response?.jobs.length) {
          this.#idleMs = 0;
        } else if (mayBeIdle && !response?.errors.some(isTemporary)) {
          // Any time beyond the wait was spent on retries, or on a broker that did not respond.
          this.#idleMs += Math.min(performance.now() - sentAt, receive.wait_ms);
          this.#options.onIdleTime?.(this.#idleMs);
        }
      } catch (error) {
        // Without a declarer, the first poll shows whether the URLs lead to a broker.
        const isFirst = !this.#declarer && !this.#route.hasConnected;
        if (!isOutageOfRoute(error) || (isFirst && (error instanceof UnreachableError || !isTransient(error))))
          throw error;
        await backOff(this.#nodes, { action: "receive jobs", error, warn: this.#warn, signal });
      }
    }
  }

  /** Keeps the slots of a request until its jobs are placed. */
  async #ask(receive: Receive, request: Promise<WorkResponse>): Promise<WorkResponse> {
    const pauses = this.#jobs.watchPauses();
    const promised = receive.wait_ms > 0 ? 0 : receive.max;
    this.#jobs.asked += receive.max;
    this.#jobs.promised += promised;
    if (receive.ahead) this.#jobs.isAskingAhead = true;
    try {
      const response = await request;
      this.#accept(response, pauses);
      return response;
    } finally {
      this.#jobs.unwatchPauses(pauses);
      this.#jobs.asked -= receive.max;
      this.#jobs.promised -= promised;
      if (receive.ahead) this.#jobs.isAskingAhead = false;
      this.changed();
    }
  }

  #accept({ jobs, errors, limit }: WorkResponse, pauses: Pause[]): void {
    const now = performance.now();
    if (jobs[0]) {
      this.#latest = { jobs, at: now };
      this.#dispatcher.handleLimit?.(limit, jobs[0].task);
    }
    // A pause of the event loop is no block while no lease is held.
    if (this.#jobs.held.size === 0) this.#options.standby?.recordTurn(Infinity);

    const isRejected = this.#jobs.mustReject(jobs);
    this.#hasRejected ||= isRejected;
    const ahead = [];
    for (const job of jobs) {
      this.#jobs.add(job);
      // An operator may have shortened the declared lease.
      this.#recordLease(job.fields);
      // The response to a request from before a pause can arrive after the pause is confirmed.
      const mayBePaused = pauses.some((pause) => covers(pause, job.fields));
      if (isRejected) this.#jobs.reject(job, now);
      else if (this.#isStopping || mayBePaused || now >= job.deadline) this.#jobs.finish(job, RELEASE);
      else if (job.heldUntil === undefined) this.#dispatcher.place(job, now);
      else ahead.push(job);
    }
    if (ahead.length > 0) this.#jobs.hold(ahead, [...new Set(jobs.flatMap(({ slots }) => slots ?? []))]);

    const refusal = this.#intake.handleErrors(errors);
    if (refusal) this.stop({ error: this.#route.errorOf(refusal) });
  }

  #recordLease({ lease_ms = Infinity }: { lease_ms?: number }): void {
    this.#leaseMs = Math.min(this.#leaseMs ?? Infinity, lease_ms);
  }

  /** A lease counts from the start of its poll, so a long wait would leave too little time to renew it. */
  get #pollWaitMs(): number {
    return Math.min(this.#pollWaitMaxMs, Math.ceil(Math.max(this.#leaseMs ?? 0, LEASE_MIN_MS) / 3));
  }

  #canSettleAndReceive(): boolean {
    return !this.#options.standby?.isPolling;
  }

  /** Whether the main loop has settlements for another request. */
  #hasUnsent(): boolean {
    return this.#nextBatch(AVAILABLE, this.#settling + 1).length > this.#settling;
  }

  #nextBatch({ isUnavailable }: Lane, max: number): Job[] {
    // This runs after each job, so it spares a plain worker the search for a task that it does not have.
    if (this.#jobs.plain?.isUnavailable === !isUnavailable) return [];
    // The last poll would take a released job again, and the broker delays a job that is released twice.
    const holdsReleases = this.#isStopping && this.#jobs.asked > 0;

    const batch = [];
    for (const job of this.#jobs.finished) {
      if (job.writes.length > 0 || (holdsReleases && job.settlement?.action === "release")) continue;
      if (job.task.isUnavailable === isUnavailable && batch.push(job) === max) break;
    }
    return batch;
  }

  async #settle(lane: Lane): Promise<void> {
    const { signal } = this.#running;
    try {
      for (;;) {
        await this.#conditions.until(() => signal.aborted || this.#nextBatch(lane, 1).length > 0);
        signal.throwIfAborted();
        await (lane.isUnavailable ? sleep(RETRY_MS, undefined, { signal }) : this.#linger());
        await this.#settleBatch(lane);
      }
    } finally {
      this.#canSettle = false;
    }
  }

  /** Lets the short jobs of one response share a request. */
  async #linger(): Promise<void> {
    const { jobs, at } = this.#latest;
    // Other workers keep starting the jobs that a pause covers until the broker has it.
    const isComplete = (): boolean =>
      this.#jobs.hasPause || this.#hasRejected || !jobs.findLast((job) => job.state !== "finished");
    do {
      if (isComplete() || performance.now() - at > LINGER_MAX_MS) break;
      await this.#conditions.until(isComplete, LINGER_MS, { extensions: 0 });
    } while (jobs.some((job) => job.state === "sent"));

    // Other jobs may be about to block this turn, and nothing renews the leases of an unread response.
    await nextTurn();
    this.#recordTurn();
  }

  async #settleBatch(lane: Lane): Promise<void> {
    const batch = this.#route.fit(this.#nextBatch(lane, BATCH_MAX));
    if (batch.length === 0) return;
    const wanted = lane === AVAILABLE && this.#canSettleAndReceive() ? this.#wanted() : 0;
    const receive = wanted > 0 ? this.#intake.receiveWithSettlement(wanted) : undefined;

    if (lane === AVAILABLE) [this.#settling, this.#hasRejected] = [batch.length, false];
    try {
      const request = this.#route.settle(batch, receive, this.#running.signal);
      // The poll can now have the slots of these jobs.
      if (!receive) this.#conditions.check();
      const { results, jobs, isRepeat } = await (receive ? this.#ask(receive, request) : request);
      if (isRepeat) for (const job of batch) job.mayBeSettled = true;
      if (receive && jobs.length === 0 && this.#jobs.asked === 0) this.#intake.recordIdle();

      const lost = batch.filter((job, index) => !this.#handleOutcome(job, results[index] as Outcome));
      this.#renewer.warnOfLoss(lost, "they ended before their acks, so they may be handled again");
      if (lane !== AVAILABLE) this.#isSettleFailureLogged = false;
    } catch (error) {
      if (!isOutageOfRoute(error)) throw error;
      this.#handleSettleFailure(batch, error);
    } finally {
      if (lane === AVAILABLE) this.#settling = 0;
      this.changed();
    }
  }

  /** The broker also fails a whole request if all its items are of shards that are down. */
  #handleSettleFailure(batch: Job[], error: MortarMQError): void {
    for (const job of batch) job.task.isUnavailable = job.mayBeSettled = true;

    if (this.#isSettleFailureLogged || outageLogOf(this.#nodes)?.isDown) return;
    this.#isSettleFailureLogged = true;
    this.#warn(`cannot settle jobs, and will keep trying: ${error.problem}`);
  }

  /** Returns false if the job has succeeded, but will run again. */
  #handleOutcome(job: Job, outcome: Outcome): boolean {
    const { status, acked, canceled, error = "" } = outcome;
    const { action, ...details } = job.settlement ?? RELEASE;
    job.task.isUnavailable = isTemporary(outcome);
    job.mayBeSettled ||= job.task.isUnavailable;
    if (job.task.isUnavailable) return true;
    this.#jobs.confirmPause(job);

    if (status !== 204 && status !== 404 && status !== 410) {
      const level = details.result === undefined ? "warn" : "error";
      this.#options.log[level](`${job.subject} was not settled as it asked: ${error}`, job.fields);
      if (details.result !== undefined) {
        job.settlement = { action, result_error: "the broker or a proxy has refused it" };
        return true;
      }
      if (Object.keys(details).length > 0) {
        job.settlement = { action: action === "postpone" ? "release" : action };
        return true;
      }
    }
    const isGone = status === 410 && !acked && !canceled;
    // A lease that is gone before its time was ended by the earlier request whose response was lost.
    const isStored = status === 204 || (isGone && job.mayBeSettled && performance.now() < job.deadline);
    this.#jobs.remove(job);
    job.slots?.conclude(job, isStored);
    return !(action === "ack" && isGone && !job.isSettledByStandby);
  }

  async #write(): Promise<void> {
    const { signal } = this.#running;
    for (;;) {
      await this.#conditions.until(() => signal.aborted || this.#jobs.writing.size > 0);
      await this.#writer.storeAll(signal);
      this.changed();
      await sleep(Math.min(this.#nodes.timeoutMs / 20, 1000), undefined, { signal });
    }
  }

  async #renew(lane: Lane): Promise<void> {
    const { signal } = this.#running;
    for (;;) {
      await this.#conditions.until(() => signal.aborted || this.#jobs.held.size > 0);
      await sleep(lane.isUnavailable ? RETRY_MS : TICK_MAX_MS, undefined, { signal });
      await this.#renewer.renew(lane);
    }
  }

  /** Acts on the passing of time: on leases that end, on timeouts and on blocked runners. */
  async #watch(): Promise<void> {
    const { signal } = this.#running;
    for (;;) {
      await this.#conditions.until(() => signal.aborted || this.#jobs.held.size > 0, HEARTBEAT_MS, { extensions: 0 });
      await sleep(this.#tickMs, undefined, { signal });
      this.#recordTurn();

      // The turn reads whatever the runners have written before this time.
      const now = performance.now();
      await this.#releaseOverdue();
      this.#renewer.expire(now);
      this.#dispatcher.check(now);
      this.#reportSlowJobs(now);
      this.changed();
    }
  }

  /** The ticks are too rare for the deadlines of the jobs that were leased ahead. */
  async #watchAhead(): Promise<void> {
    const { signal } = this.#running;
    for (;;) {
      await this.#conditions.until(() => signal.aborted || this.#jobs.ahead.size > 0);
      const [oldest] = this.#jobs.ahead;
      await sleep(Math.max((oldest?.heldUntil ?? 0) - monotonicMs(), 0) + HOLD_MS / 10, undefined, { signal });
      await this.#releaseOverdue();
      this.changed();
    }
  }

  /** The clock comes first: a job whose `started` is not read in the next turn has not started in time. */
  async #releaseOverdue(): Promise<void> {
    const time = monotonicMs();
    await nextTurn();
    for (const job of this.#jobs.ahead) {
      if (time > (job.heldUntil ?? Infinity)) this.#jobs.releaseAhead(job);
    }
  }

  #reportSlowJobs(now: number): void {
    for (const job of this.#jobs.held) {
      const limitMs = SLOW_LEASES * job.fields.lease_ms;
      if (job.task.timeoutMs || job.isDecided || job.isReportedSlow || now - job.startedAt < limitMs) continue;
      if (job.unanswered) continue;

      job.isReportedSlow = true;
      const option = job.task.isPlain ? "handlerTimeoutMs" : "the task's timeoutMs";
      const problem = `has run for ${Math.round(limitMs / 1000)} s; set ${option} to limit that`;
      this.#options.log.warn(`${job.subject} ${problem}`, job.fields);
    }
  }

  readonly #interrupt = (job: Job, cause: Interruption): void => {
    if (job.slots) job.slots.interrupt(job, cause, performance.now());
    else this.#jobs.finish(job, RELEASE);
    this.changed();
  };

  #recordTurn(): void {
    this.#options.standby?.recordTurn(this.#renewer.shortestLeaseMs / 5);
  }

  async #stopOnFailure(loop: Promise<void>, { signal }: AbortController): Promise<void> {
    try {
      await loop;
    } catch (error) {
      if (!signal.aborted) this.stop({ error });
      this.#conditions.check();
    }
  }

  readonly #warn = (text: string): void => {
    const { plain } = this.#jobs;
    this.#options.log.warn(`mortarmq${plain ? ` ${plain.name}/${plain.group}` : ""}: ${text}`);
  };
}

/** The least time from one poll to the next. A broker that does not wait must not get a flood of requests. */
function pollIntervalMs(receive: Receive | undefined, response: WorkResponse | undefined): number {
  if (!receive || !response || response.errors.length === receive.topics.length) return PAUSE_MS;
  return response.jobs.length === 0 && receive.wait_ms > 0 ? EMPTY_POLL_MS : 0;
}

function clamp(value: number, least: number, most: number): number {
  return Math.min(Math.max(value, least), most);
}

const AVAILABLE: Lane = { isUnavailable: false };
const LANES: Lane[] = [AVAILABLE, { isUnavailable: true }];

/** The interval at which leases and timeouts are checked. It is shorter for short timeouts. */
const TICK_MAX_MS = 50;
const TICK_MIN_MS = 5;
/** How long a settlement waits for jobs that have started, and how long after their response it waits at all. */
const LINGER_MS = 1;
const LINGER_MAX_MS = 10;
/** The pause after a poll of which the broker could serve no task. */
const PAUSE_MS = 250;
const EMPTY_POLL_MS = 50;
/** The pause between the settlements, or the renewals, of tasks that are unavailable. */
const RETRY_MS = 100;
/** How long after the end of its wait the last poll may still respond. */
const LAST_POLL_MS = 2000;
/** Without a timeout, a job is reported after this many lease lengths. */
const SLOW_LEASES = 10;
