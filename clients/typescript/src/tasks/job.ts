/** The handle of one job. */

import { checkNames, checkNoOptions, isObject } from "../checks.js";
import { nodesOf, type Client } from "../client/index.js";
import type { CancelOptions, RetryOptions } from "../client/jobs.js";
import { redirected } from "../client/redirect.js";
import { Results } from "../client/results.js";
import { ForbiddenError } from "../errors.js";
import { isTransient, isUntrusted, send } from "../request.js";
import { currentAttempt } from "../runner/attempt.js";
import { shareClasses } from "../copies.js";
import type { Job, JobState } from "../views.js";
import { readEvents, type EventsOptions, type JobEvent } from "./events.js";
import { formatIssues } from "./input.js";
import { dropUnsetMarks } from "./json.js";
import { GROUP } from "./options.js";
import { sendSignal, type SignalResult } from "./signals.js";
import { blankJob, hasStatus, isOver, progressRequest } from "./statuses.js";
import { Refusal } from "./steps/refusal.js";
import { Codec, isPacked, type Packed } from "./store/codec.js";
import type { Target } from "./task.js";

export interface ResultOptions {
  /** How long to wait for the job's end; no limit by default. */
  timeoutMs?: number;
  /** Aborting it ends the wait, but not the job. */
  signal?: AbortSignal;
}

export interface Progress<Value = unknown> {
  /** The last value of `step.progress`, or `undefined`. */
  value: Value | undefined;
  /** How many jobs of its last `step.wait` have ended, and how many there are. */
  ended: number;
  total: number;
}

/** `result` has no value to return. */
abstract class ResultError extends Error {
  /** The job's status, with its `last_error`. */
  readonly job: Job;
  readonly state: JobState;

  constructor(job: Job, problem: string, options?: ErrorOptions) {
    super(`the job ${job.id}${job.topic && ` of ${job.topic}`} ${problem}`, options);
    this.job = job;
    this.state = job.state;
  }
}

/** A job is dead, canceled or dropped. */
export class JobFailedError extends ResultError {
  override name = "JobFailedError";
}

/**
 * A job has ended without a readable result.
 * If it is `done`, it has succeeded. If it is `ended`, that was too long ago to say how, and it may not have run.
 */
export class ResultUnavailableError extends ResultError {
  override name = "ResultUnavailableError";
}

/**
 * A job has not ended within the `timeoutMs` of `result`. It continues.
 *
 * If the broker was unavailable by then, `cause` has that error, and `job` has only the id and the `reason` "unknown".
 */
export class ResultTimeoutError extends ResultError {
  override name = "ResultTimeoutError";
}

/** What a handle needs to read a result. */
export type ResultReader = Pick<Target, "codec" | "result">;

/** Gives a wait the reader of a handle, even from another copy of this package. */
export const READER = Symbol.for("mortarmq.resultReader");

/** It holds only the job's id, from which `App.job` rebuilds it in any process. */
export class JobHandle<Result = unknown> {
  readonly id: string;
  readonly #origin: Client;
  readonly #reader: ResultReader;

  constructor(client: Client, id: string, reader: ResultReader = { codec: new Codec() }) {
    this.id = id;
    this.#origin = client;
    this.#reader = reader;
  }

  get [READER](): ResultReader {
    return this.#reader;
  }

  /** A handle can be older than the broker of a test. */
  protected get client(): Client {
    return redirected(this.#origin);
  }

  /** Its state, attempts and last error, and its result once it has one. */
  async status(): Promise<Job> {
    checkNoOptions(arguments[0]);
    return this.#withResult(await this.client.job(this.id, { group: GROUP }));
  }

  /**
   * Waits for the job's end, through all its attempts, and returns what its function returned.
   * A superseded job has the outcome of the job that runs in its place.
   *
   * The wait outlasts outages, and all waits of a client share four connections. Inside a job, it gives up that job's
   * slot meanwhile, and rejects when that job is told to stop. Prefer `step.wait` there.
   *
   * @throws {JobFailedError} It is dead, canceled or dropped.
   * @throws {ResultUnavailableError} Its result was not stored, is no longer retained or in the store, would be rounded,
   * or fails the `result` schema of a remote task.
   * @throws {ResultTimeoutError} It has not ended within `timeoutMs`.
   */
  async result(options: ResultOptions = {}): Promise<Result> {
    checkNames(options, ["timeoutMs", "signal"]);
    const { timeoutMs = Infinity, signal } = options;

    const caller = currentAttempt.getStore();
    const isInJob = caller !== undefined && !caller.hasReturned;
    const signals = [...(signal ? [signal] : []), ...(isInJob ? [caller.signal] : [])];
    if (isInJob) caller.warnOfBlocking();
    const waits = results.getOrInsertComputed(this.client, () => new Results(nodesOf(this.client), GROUP));
    const ended = waits.wait(this.id, timeoutMs, signals);
    let job;
    try {
      job = await (isInJob ? caller.withoutSlot(ended) : ended);
    } catch (error) {
      if (!isTransient(error) || isUntrusted(error) || signal?.aborted) throw error;
      const problem = `has no known result yet, because the broker is unavailable: ${error.problem}`;
      throw new ResultTimeoutError({ ...blankJob(this.id), reason: "unknown" }, problem, { cause: error });
    }

    job = await this.#withResult(job);
    const failure = errorOf(job);
    if (failure) throw failure;
    try {
      return (await validateResult(this.#reader, job.result)) as Result;
    } catch (error) {
      throw (error instanceof Refusal && errorOf({ ...job, result_error: error.message })) || error;
    }
  }

  /** What the job has reported, and how far its wait for other jobs has come. The type of the value is not checked. */
  async progress<Value = unknown>(): Promise<Progress<Value>> {
    checkNoOptions(arguments[0]);
    const { value, ended, total } = await send<Progress<Value>>(nodesOf(this.client), progressRequest(this.id, GROUP));
    return { value, ended, total };
  }

  /**
   * Yields what the job has emitted and how its state changes, from the beginning or `after` an event, until its end.
   * It outlasts outages, and yields each event once. The type of the values is not checked.
   *
   * @throws {NotFoundError} The job is unknown, or its events are no longer retained.
   */
  events<Value = unknown>(options: EventsOptions = {}): AsyncGenerator<JobEvent<Value>, void> {
    return readEvents(nodesOf(this.client), this.id, options) as AsyncGenerator<JobEvent<Value>, void>;
  }

  /**
   * Sends a value to the job's `step.waitForSignal`, whether it is waiting yet or not. The first value of a name wins,
   * so a repeat is safe. A dead job keeps the signal for its retry.
   *
   * @throws {JobConflictError} The job is done, canceled or dropped.
   */
  async signal(name: string, value?: unknown): Promise<SignalResult> {
    checkNoOptions(arguments[2]);
    try {
      return await sendSignal(nodesOf(this.client), this.#reader.codec, this.id, name, value);
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      throw new ResultUnavailableError(blankJob(this.id), `already has the signal "${name}", but ${error.message}`);
    }
  }

  /**
   * Drops the job if it is waiting. It also succeeds if the job is already canceled.
   *
   * With `running`, it also cancels a running job, at once and for good. Its `signal` aborts when its worker next renews
   * the lease. The unfinished jobs that its steps have started are canceled too, unless `children` is false.
   *
   * @throws {JobConflictError} The job has ended, or it is running and `running` is not set.
   */
  async cancel(options?: Pick<CancelOptions, "running" | "children">): Promise<Job> {
    // As a callback, it can get any value, such as an index. Only `true` would be meant as `running`.
    const given = (isObject(options) || (options as unknown) === true ? options : {}) as CancelOptions;
    checkNames(given, ["running", "children"]);
    return this.client.cancel(this.id, { group: GROUP, running: given.running, children: given.children });
  }

  /**
   * Ends its delay or backoff.
   *
   * @throws {JobConflictError} The job is running or has ended.
   */
  async runNow(): Promise<Job> {
    checkNoOptions(arguments[0]);
    return this.client.runNow(this.id, { group: GROUP });
  }

  /**
   * Gives a dead job all its attempts again. With `fromStep`, that step and all later ones run again.
   *
   * @throws {JobConflictError} The job is not dead.
   */
  async retry(options?: Pick<RetryOptions, "fromStep">): Promise<Job> {
    // As a callback, it can get any value, such as an index. Only a string would be meant as `fromStep`.
    const given = (isObject(options) || typeof options === "string" ? options : {}) as RetryOptions;
    checkNames(given, ["fromStep"]);
    return this.client.retry(this.id, { group: GROUP, fromStep: given.fromStep });
  }

  /**
   * Gives up a dead job, so that it cannot be retried.
   *
   * @throws {JobConflictError} The job is not dead.
   */
  async purge(): Promise<Job> {
    checkNoOptions(arguments[0]);
    return this.client.purgeJob(this.id, { group: GROUP });
  }

  /** Replaces the reference in a status by the result. */
  async #withResult(job: Job): Promise<Job> {
    if (!isPacked(dropUnsetMarks(job.result))) return job;
    try {
      return { ...job, result: dropUnsetMarks(await this.#reader.codec.unpack(job.result as Packed)) };
    } catch (error) {
      if (isTransient(error)) throw error;
      return { ...job, result: null, result_error: (error as Error).message };
    }
  }
}

/** Returns the output of the `result` schema, if the job's task has one. */
export async function validateResult({ result: schema }: ResultReader, json: unknown): Promise<unknown> {
  if (!schema) return json;
  const validation = await schema["~standard"].validate(json);
  if (validation.issues) throw new Refusal(`it fails its schema at ${formatIssues(validation.issues, "result")}`);
  return validation.value;
}

/** Why a job has no result, if it has none. */
export function errorOf(job: Job): ResultError | undefined {
  const { state_name: state, reason, cause, last_error, result_error } = job;
  if (!isOver(job)) {
    const remedy = reason === "no_consumer" ? ": no worker runs this task, so start one" : "";
    return new ResultTimeoutError(job, `is still ${state}${reason ? ` (${reason})` : ""}${remedy}`);
  }
  if (!hasStatus(job)) {
    return new JobFailedError(job, "is unknown: its topic was deleted, or the cluster was restored from a backup");
  }
  if (state === "ended")
    return new ResultUnavailableError(job, "has ended, and may have failed: retention removed its outcome");
  if (state !== "done") {
    const why = cause && cause !== state && cause !== "nacked" ? ` (${cause})` : "";
    return new JobFailedError(job, `is ${state}${why}${last_error ? `: ${last_error}` : ""}`);
  }

  if (!("result" in job)) {
    const remedy = "Use credentials with the grant `produce` or `consume`.";
    throw new ForbiddenError(`these credentials may not read the results of ${job.topic}`, { remedy });
  }
  if (!result_error) return undefined;
  return new ResultUnavailableError(job, `has succeeded, but its result is unavailable: ${result_error}`);
}

shareClasses({ JobHandle, JobFailedError, ResultUnavailableError, ResultTimeoutError });

/** The waits of one client share their requests. */
const results = new WeakMap<Client, Results>();
