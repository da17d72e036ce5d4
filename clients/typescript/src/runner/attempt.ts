/** One attempt of a job, in the process that runs it. */

import { AsyncLocalStorage } from "node:async_hooks";

import { parseExactly } from "../checks.js";
import type { Log } from "../dispatcher/log.js";
import { restartAttempts, subjectOf, timeoutProblem } from "../dispatcher/protocol.js";
import type { Interruption, JobFields, JobOrder, Report, Settlement, TaskInfo } from "../dispatcher/protocol.js";
import { HandlerTimeoutError, LeaseLostError } from "../errors.js";
import { Delivery } from "../message.js";
import { shared } from "../copies.js";
import { dropUnsetMarks } from "../tasks/json.js";
import type { Step } from "../tasks/step.js";
import type { Steps } from "../tasks/steps/attempt.js";
import type { Codec } from "../tasks/store/codec.js";
import type { RunningJob } from "../tasks/task.js";
import type { FollowUps } from "./follow-ups.js";
import type { Middleware } from "./middleware.js";
import { Stoppable } from "./stoppable.js";

/** A task, as a runner sees it. */
export interface Work extends TaskInfo {
  /** Whether one of its jobs blocks or supersedes another with the same key. */
  hasExclusiveKeys?: boolean;
  isUnique?: boolean;
  isFair?: boolean;
  codec: Codec;
  middleware: readonly Middleware[];
  /** The application's functions that `call` calls. */
  functions: readonly object[];
  /** Precedes the middleware. It returns a promise if it sets the attempt's `inputText`. */
  loadInput?(attempt: Attempt): Promise<void> | undefined;
  /** Calls the application's function. */
  call(attempt: Attempt): unknown;
}

/** What an attempt needs of its runner. */
export interface Services {
  log: Log;
  /** A report of `started`, `stepping`, `advanced`, `answered` or `concluding` must have left the process when this returns. */
  report: (report: Report) => void;
  newSteps: (attempt: Attempt) => Steps;
}

/** The programs that an attempt has started. Both methods resolve when they have ended. */
export interface Programs {
  /** Gives them a moment to end by themselves, and then kills them. */
  end(): Promise<void>;
  kill(): Promise<void>;
}

export class Attempt extends Stoppable {
  readonly serial: number;
  readonly fields: JobFields;
  readonly task: Work;
  readonly message: Delivery;
  readonly job: RunningJob;
  readonly startBy: number | undefined;
  /** Whether it has waited in its runner for the slot of another job. */
  readonly isAhead: boolean;
  /** Whether it has ever given up its slot. */
  hasWaited = false;
  /** Its lease cannot have ended before this time of `monotonicMs`. The dispatcher's renewals do not move it. */
  leaseEndsAt: number;
  /** Those of the nodes to which its follow-ups go. */
  readonly urls: readonly string[];
  /** The JSON of its input, if the message has a reference or a wrapper in its place. */
  inputText: string | undefined;
  /** Created by its first follow-up. */
  followUps: FollowUps | undefined;
  /** Created by its first program, and only in a child of the command. */
  programs: Programs | undefined;
  /** Set if a step has ended its function early. */
  suspension: Settlement | undefined;
  /** When its worker began to stop, by `performance.now`. */
  stoppingSince: number | undefined;
  readonly #services: Services;
  /** Created on demand, so that a job without steps pays nothing for them. */
  #steps: Steps | undefined;
  /** Ends the wait for its function, while that runs. */
  #leaveFunction: ((result?: unknown) => void) | undefined;
  #hasReturned = false;
  /** The number of results that it waits for. */
  #waits = 0;
  /** Ends its wait for a slot. */
  #resume: (() => void) | undefined;
  #resumed: Promise<void> | undefined;

  constructor(
    { type, serial, fields, leaseEndsAt, startBy }: JobOrder,
    task: Work,
    urls: readonly string[],
    services: Services,
  ) {
    super();
    this.serial = serial;
    this.fields = fields;
    this.task = task;
    this.message = new Delivery(fields, this);
    this.job = new JobContext(this);
    this.startBy = startBy;
    this.isAhead = type === "hold";
    this.leaseEndsAt = leaseEndsAt;
    this.urls = urls;
    this.#services = services;
  }

  get log(): Log {
    return this.#services.log;
  }

  get hasReturned(): boolean {
    return this.#hasReturned;
  }

  get steps(): Steps {
    if (this.#steps) return this.#steps;
    this.#steps = this.#services.newSteps(this);
    // A timer that the function has left behind must not add to the job's output.
    if (this.#hasReturned) void this.#steps.close();
    return this.#steps;
  }

  get isInFunction(): boolean {
    return this.#leaveFunction !== undefined;
  }

  /** Returns a new copy each time. */
  parseInput(): unknown {
    return dropUnsetMarks(this.inputText === undefined ? this.message.json() : parseExactly(this.inputText));
  }

  /** Settles when the task's function has ended or is suspended. `endFunction` follows it. */
  callFunction(): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#leaveFunction = resolve;
      Promise.resolve(this.task.call(this)).then(resolve, reject);
    });
  }

  /** Waits for its running steps, and resolves to its suspension. Without steps, it saves the cost of a promise. */
  endFunction(): Promise<Settlement | undefined> | undefined {
    this.#leaveFunction = undefined;
    return this.#steps?.finish();
  }

  /** Follows its middleware. It returns a promise if there is output left to save. */
  closeSteps(): Promise<void> | undefined {
    return this.#steps?.close();
  }

  /** The error with which the attempt fails if its function has thrown this one. */
  explain(error: unknown): unknown {
    // A stop is no failure, so the next run must find the errors that this one has kept. Only a timeout is retried.
    const isReleased = this.stopReason !== undefined && !(this.stopReason instanceof HandlerTimeoutError);
    return this.#steps && !isReleased ? this.#steps.explain(error) : error;
  }

  /** The promise of a suspended function never settles, so `callFunction` goes on without it. */
  leaveFunction(): void {
    this.#leaveFunction?.();
  }

  /** Call it when the broker has saved the first success of a step. */
  advance(): void {
    if (this.fields.attempt === 1) return;
    restartAttempts(this.fields);
    Object.assign(this.job, { attempt: 1, isLastAttempt: false });
    this.#services.report({ type: "advanced", serial: this.serial });
  }

  /** Logs once for each task that a job waits for a result in its process. */
  warnOfBlocking(): void {
    if (blockingTasks.has(this.task.name)) return;
    blockingTasks.add(this.task.name);

    const problem = "calls result(), and starts over if its worker stops meanwhile; use step.wait instead";
    this.#services.log.warn(`${subjectOf(this.fields)} ${problem}`, this.fields);
  }

  report(report: Report): void {
    this.hasWaited ||= report.type === "waiting";
    this.#services.report(report);
  }

  throwIfStopped(): void {
    if (this.stopReason) throw this.stopReason;
  }

  interrupt(cause: Interruption): void {
    if (this.stopReason || this.#hasReturned) return;
    this.stop(
      cause === "timeout"
        ? new HandlerTimeoutError(timeoutProblem(this.task))
        : new LeaseLostError(`the job ${this.fields.id} of ${this.task.name} must stop: ${PROBLEMS[cause]}`),
    );
    // A function that waits for a program without its signal continues only when that has ended.
    if (this.programs) setTimeout(() => void this.programs?.kill(), PROGRAMS_KEPT_MS);
  }

  /** Records that its function and its middleware have ended. Waits that it has left behind no longer concern the worker. */
  markReturned(): void {
    this.#hasReturned = true;
    this.resume();
  }

  resume(): void {
    this.#resume?.();
    this.#resume = undefined;
    this.#resumed = undefined;
  }

  /**
   * Gives up the job's slot during a wait, and returns when it has one again.
   *
   * Of several waits at once, only the last takes the slot back. An earlier one would keep it from the awaited jobs.
   */
  async withoutSlot<T>(wait: Promise<T>): Promise<T> {
    let begun: Promise<void> | undefined;
    const timer = setTimeout(() => {
      // A wait that begins before the slot is back must not cross the dispatcher's answer.
      begun = (this.#resumed ?? Promise.resolve()).then(() => {
        if (this.#waits++ === 0) this.#reportState("waiting");
      });
    }, SLOT_KEPT_MS);

    try {
      return await wait;
    } finally {
      clearTimeout(timer);
      await begun?.then(() => this.#endWait());
    }
  }

  #endWait(): Promise<void> | undefined {
    if (--this.#waits > 0 || this.#hasReturned) return undefined;

    const resumed = new Promise<void>((resolve) => (this.#resume = resolve));
    this.#resumed = resumed;
    this.#reportState("resuming");
    return resumed;
  }

  #reportState(type: "waiting" | "resuming"): void {
    if (!this.#hasReturned) this.report({ type, serial: this.serial });
  }
}

/** The part of an attempt that its function and its middleware see. */
class JobContext implements RunningJob {
  readonly task: string;
  readonly id: string;
  readonly attempt: number;
  readonly isLastAttempt: boolean;
  readonly #attempt: Attempt;

  constructor(attempt: Attempt) {
    this.task = attempt.task.name;
    this.id = attempt.fields.id;
    this.attempt = attempt.fields.attempt;
    this.isLastAttempt = attempt.fields.last_attempt ?? false;
    this.#attempt = attempt;
  }

  get input(): unknown {
    const { message, inputText } = this.#attempt;
    try {
      return this.#attempt.parseInput();
    } catch {
      return inputText ?? Buffer.from(message.value).toString();
    }
  }

  get tags(): string[] {
    return this.#attempt.message.tags;
  }

  get signal(): AbortSignal {
    return this.#attempt.signal;
  }

  get step(): Step {
    return this.#attempt.steps;
  }
}

/** The attempt that has started the calling code. It may have ended since. */
export const currentAttempt = shared("currentAttempt", () => new AsyncLocalStorage<Attempt>());

const blockingTasks = new Set<string>();

/** A job that reads a result that is already there must not lose its slot to a long one. */
const SLOT_KEPT_MS = 50;

const PROGRAMS_KEPT_MS = 500;

const PROBLEMS = {
  canceled: "it was canceled",
  lost: "its lease is lost",
  shutdown: "the grace period of its worker has ended",
};
