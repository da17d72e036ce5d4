/** The handle of one job. */

import { checkNames, checkNoOptions } from "../checks.js";
import type { Client } from "../client/index.js";
import { hasEnded } from "../client/jobs.js";
import { ForbiddenError } from "../errors.js";
import type { Job, JobState } from "../views.js";
import { GROUP } from "./options.js";
import { waitForLast } from "./successors.js";

export interface ResultOptions {
  /** How long to wait for the job's end; no limit by default. */
  timeoutMs?: number;
  /** Aborting it ends the wait, but not the job. */
  signal?: AbortSignal;
}

/** `result` has no value to return. */
abstract class ResultError extends Error {
  /** The job's status, with its `last_error`. */
  readonly job: Job;
  readonly state: JobState;

  constructor(job: Job, problem: string) {
    super(`the job ${String(job.id)} of ${job.topic} ${problem}`);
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
 * With the `state` acked, it has succeeded. With settled, it ended too long ago to say how, and may not have run.
 */
export class ResultUnavailableError extends ResultError {
  override name = "ResultUnavailableError";
}

/** A job has not ended within the `timeoutMs` of `result`. It continues. */
export class ResultTimeoutError extends ResultError {
  override name = "ResultTimeoutError";
}

/** It holds only the job's id, from which `App.job` rebuilds it in any process. */
export class JobHandle<Result = unknown> {
  readonly id: string;
  readonly #client: Client;

  constructor(client: Client, id: string) {
    this.id = id;
    this.#client = client;
  }

  /** Its state, attempts and last error, and its result once it has one. */
  async status(): Promise<Job> {
    checkNoOptions(arguments[0]);
    return this.#client.job(this.id, { group: GROUP });
  }

  /**
   * Waits for the job's end, through all its attempts, and returns what its function returned.
   * A superseded job has the outcome of the job that runs in its place.
   *
   * @throws {JobFailedError} It is dead, canceled or dropped.
   * @throws {ResultUnavailableError} Its result was not stored, or is no longer retained.
   * @throws {ResultTimeoutError} It has not ended within `timeoutMs`.
   */
  async result(options: ResultOptions = {}): Promise<Result> {
    checkNames(options, ["timeoutMs", "signal"]);
    const { timeoutMs = Infinity, signal } = options;

    return resultOf(await waitForLast(this.#client, this.id, timeoutMs, signal)) as Result;
  }

  /**
   * Drops the job if it is waiting. It also succeeds if the job is already canceled.
   *
   * @throws {JobConflictError} The job is running or has ended.
   */
  async cancel(): Promise<Job> {
    checkNoOptions(arguments[0]);
    return this.#client.cancel(this.id, { group: GROUP });
  }

  /**
   * Ends its delay or backoff.
   *
   * @throws {JobConflictError} The job is running or has ended.
   */
  async runNow(): Promise<Job> {
    checkNoOptions(arguments[0]);
    return this.#client.runNow(this.id, { group: GROUP });
  }

  /**
   * Gives a dead job all its attempts again.
   *
   * @throws {JobConflictError} The job is not dead.
   */
  async retry(): Promise<Job> {
    checkNoOptions(arguments[0]);
    return this.#client.retry(this.id, { group: GROUP });
  }
}

function resultOf(job: Job): unknown {
  const { state, reason, cause, last_error, result_error } = job;
  if (!hasEnded(job)) {
    const remedy = reason === "no_consumer" ? ": no worker runs this task, so start one" : "";
    throw new ResultTimeoutError(job, `is still ${state}${reason ? ` (${reason})` : ""}${remedy}`);
  }
  if (job.superseded_by) throw new ResultTimeoutError(job, "has more successors than could be read");
  if (state === "settled")
    throw new ResultUnavailableError(job, "has ended, and may have failed: retention removed its outcome");
  if (state !== "acked") {
    const why = cause && cause !== state ? ` (${cause})` : "";
    throw new JobFailedError(job, `is ${state}${why}${last_error ? `: ${last_error}` : ""}`);
  }

  if (!("result" in job)) {
    const remedy = "Use credentials with the grant `produce` or `consume`.";
    throw new ForbiddenError(`these credentials may not read the results of ${job.topic}`, { remedy });
  }
  if (result_error)
    throw new ResultUnavailableError(job, `has succeeded, but its result was not stored: ${result_error}`);
  return job.result;
}
