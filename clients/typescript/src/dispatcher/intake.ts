/** Decides which tasks a dispatcher asks for, and deals with those that the broker cannot serve. */

import { BATCH_MAX } from "../request.js";
import type { Dispatcher } from "./dispatcher.js";
import type { Jobs } from "./jobs.js";
import type { Log } from "./log.js";
import { isDeadLetterTopic } from "./protocol.js";
import { isTemporary, type Receive, type WorkResponse } from "./route.js";

export interface IntakeOptions {
  log: Log;
  /** Has the topic of a task created again. */
  recreate: (task: string) => void;
  /** The tasks that must get no job yet. */
  undeclared: ReadonlySet<string> | undefined;
}

export class Intake {
  readonly #jobs: Jobs;
  readonly #log: Log;
  readonly #dispatcher: Dispatcher;
  readonly #recreate: (task: string) => void;
  readonly #undeclared: ReadonlySet<string>;
  /** The status of each topic that had an error in the last response, so that it is logged once. */
  #errors = new Map<string, number>();
  #hasWarnedOfWaiting = false;
  /** The number of further settlements that leave their slots to the poll. */
  #earlyPolls = 0;

  constructor(jobs: Jobs, dispatcher: Dispatcher, { log, recreate, undeclared }: IntakeOptions) {
    this.#jobs = jobs;
    this.#log = log;
    this.#dispatcher = dispatcher;
    this.#recreate = recreate;
    this.#undeclared = undeclared ?? new Set();
  }

  /** The `receive` of a request, or nothing if no task may have another job. */
  receive(max: number, waitMs: number): Receive | undefined {
    const { waitingMax } = this.#dispatcher;
    const behindBroker = this.#tasksBehindBroker();
    const now = performance.now();
    const batchMax = this.#jobs.isAskingAhead || this.#jobs.ahead.size > 0 ? 0 : this.#dispatcher.batchMax(now);
    const topics = [];
    const running: [string, number][] = [];
    const ahead: [string, number][] = [];
    for (const { name, unfinished, waiting, pauses, pace } of this.#jobs.tasks.values()) {
      if (pauses > 0 || this.#undeclared.has(name) || behindBroker.has(name)) continue;
      if (waiting >= waitingMax) {
        this.#warnOfWaiting(name, waiting);
        continue;
      }
      topics.push(name);
      if (unfinished > 0) running.push([name, unfinished]);
      const batchSize = Math.min(pace.batchSize(now), batchMax);
      if (batchSize > max) ahead.push([name, batchSize - max]);
    }
    if (topics.length === 0) return undefined;

    const receive = { topics, max, wait_ms: waitMs, running: Object.fromEntries(running) };
    return ahead.length > 0 ? { ...receive, ahead: Object.fromEntries(ahead) } : receive;
  }

  /** As `receive`, for a request that settles, and so cannot wait. */
  receiveWithSettlement(max: number): Receive | undefined {
    if (this.#earlyPolls === 0) return this.receive(max, 0);
    this.#earlyPolls--;
    return undefined;
  }

  /**
   * Records that a settlement has found no job while no poll was waiting. The next polls then begin beside the
   * settlements instead of after them, because the broker leases a job to a waiting poll in the commit that stores it.
   */
  recordIdle(): void {
    this.#earlyPolls = EARLY_POLLS;
  }

  /** Takes the errors of a response, and returns the first that will not pass. */
  handleErrors(errors: WorkResponse["errors"]): WorkResponse["errors"][number] | undefined {
    if (errors.length === 0 && this.#errors.size === 0) return undefined;
    const known = this.#errors;
    this.#errors = new Map(errors.map(({ topic, status }) => [topic, status]));

    const problems = [];
    for (const outcome of errors) {
      const { topic, status, error = "" } = outcome;
      const mayReturn = status === 404 && !this.#jobs.plain;
      if (!mayReturn && !isTemporary(outcome)) return outcome;
      // The group of the `onDead` handlers exists only while the broker has their declaration.
      if (status === 404 && isDeadLetterTopic(topic)) continue;

      const problem =
        status === 404 ? "its topic was deleted, with its jobs" : `cannot receive jobs, and will keep trying: ${error}`;
      if (known.get(topic) !== status) problems.push({ topic, problem });
      if (status === 404) this.#recreate(topic);
    }
    this.#log.warnOfTopics(problems);
    return undefined;
  }

  /**
   * The tasks whose further jobs would only wait for the broker too.
   *
   * One job that waits to enqueue others is no proof: its own task may be full, which only further jobs can change.
   */
  #tasksBehindBroker(): Set<string> {
    const { unanswered, writing, finished } = this.#jobs;
    const names = new Set<string>();
    const counts = new Map<string, number>();
    for (const { task, hasUnsavedSteps } of [...unanswered, ...writing]) {
      const count = (counts.get(task.name) ?? 0) + 1;
      counts.set(task.name, count);
      if (hasUnsavedSteps || count >= this.#dispatcher.size) names.add(task.name);
    }

    // Settlements that the broker cannot take hold no slot, so nothing else limits their number.
    if (finished.size > BATCH_MAX) {
      // A renewal makes a task available again, although a full disk still refuses its results.
      for (const { task, mayBeSettled } of finished) if (task.isUnavailable || mayBeSettled) names.add(task.name);
    }
    return names;
  }

  #warnOfWaiting(task: string, waiting: number): void {
    if (this.#hasWarnedOfWaiting) return;
    this.#hasWarnedOfWaiting = true;
    this.#log.warn(`mortarmq ${task}: ${waiting} jobs wait for results, so no further one starts meanwhile`);
  }
}

/** A poll cannot tell a backlog from a job that has just come, so a settlement looks again after this many. */
const EARLY_POLLS = 8;
