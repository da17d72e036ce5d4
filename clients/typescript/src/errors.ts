/** The errors that the client throws, and those with which a handler settles its message. */

import { checkFlag, checkNoTimestamp, DELAY_MAX_MS } from "./checks.js";
import { shareClasses } from "./copies.js";
import type { Job, JobState } from "./views.js";

export interface ErrorDetails {
  code?: string;
  subcode?: string;
  status?: number;
  remedy?: string;
  cause?: unknown;
}

/** A request failed. Every such error is a `RefusedError` or an `OutcomeUnknownError`. */
export abstract class MortarMQError extends Error {
  protected static remedy = "";
  abstract readonly outcome: "refused" | "unknown";
  /** What went wrong. `message` is this and the remedy. */
  readonly problem: string;
  /** What to do about it. */
  readonly remedy: string;
  /** The broker's error code, such as `UNKNOWN_TOPIC`, if it sent one. `mortarmq explain CODE` describes it. */
  readonly code: string | undefined;
  /** Tells some causes of one `code` apart, such as `TOPICS_MOVING`. */
  readonly subcode: string | undefined;
  /** The HTTP status, if there was a response. */
  readonly status: number | undefined;

  constructor(problem: string, { code, subcode, status, remedy, cause }: ErrorDetails = {}) {
    remedy ??= new.target.remedy;
    super(`${problem}. ${remedy}`, cause === undefined ? {} : { cause });
    this.name = new.target.name;
    this.problem = problem;
    this.remedy = remedy;
    this.code = code;
    this.subcode = subcode;
    this.status = status;
  }
}

/** The request may have taken effect. */
export class OutcomeUnknownError extends MortarMQError {
  protected static override remedy = "The request may have taken effect: check its result before you repeat it.";
  readonly outcome = "unknown";
  /** For a publish: pass this key when you repeat it, and it is stored at most once. */
  idempotencyKey: string | undefined;
}

/** Nothing was stored or changed, and nothing will be. */
export class RefusedError extends MortarMQError {
  readonly outcome = "refused";
}

/** No node responded. */
export class UnreachableError extends RefusedError {
  protected static override remedy =
    "Check that the broker is running, and that the URL has the scheme, host and port of its HTTP listener, " +
    "such as http://127.0.0.1:7191.";
}

/** The broker was overloaded, out of disk space or without a leader until the timeout. */
export class UnavailableError extends RefusedError {
  protected static override remedy = "Try again later. If it persists, check the nodes with `mortarmq members list`.";
}

/** The credentials are missing or wrong. */
export class AuthenticationError extends RefusedError {
  protected static override remedy =
    "Pass a token that the broker knows as `token`, or set MORTARMQ_TOKEN. For a user, check the password.";
}

/** The broker does not permit the request. */
export class ForbiddenError extends RefusedError {
  protected static override remedy =
    "Use credentials with that grant. A broker without credentials needs the host in `http_allowed_hosts`.";
}

/** The topic, group, job, schedule or exchange does not exist. */
export class NotFoundError extends RefusedError {
  protected static override remedy =
    "Check the name. `createTopic` creates a topic, and the first worker of a group creates the group.";
}

/** The request conflicts with something that exists. */
export class ConflictError extends RefusedError {
  protected static override remedy =
    "Use another name, or change what exists. `ensureTopic` accepts an existing topic.";
}

/** A job cannot be changed, because it is running or has ended, or cannot be retried, because it is not dead. */
export class JobConflictError extends ConflictError {
  protected static override remedy =
    "Only a job that waits can be rescheduled, and only a dead one retried or purged. Canceling a running job takes `running: true`.";
  readonly job: Job;
  readonly state: JobState;

  constructor(problem: string, details: ErrorDetails & { job: Job }) {
    super(problem, details);
    this.job = details.job;
    this.state = details.job.state;
  }
}

/** A name, setting or message is invalid, too large, or violates the topic's schema. */
export class InvalidRequestError extends RefusedError {
  protected static override remedy = "Correct the request: it fails the same way every time.";
}

/** A receipt handle of a transaction names no live lease. */
export class StaleLeaseError extends RefusedError {
  protected static override remedy = "Drop the output: a message that is not acked is delivered again.";
  /** Whether every handle had already acked its message, as after an earlier call that succeeded. */
  acked = false;
  /** With `acked`: false if a plain ack came first, so the output is not stored. */
  committed?: boolean;
}

/** The reason with which the `signal` of a delivery is aborted. */
export class LeaseLostError extends Error {
  override name = "LeaseLostError";
}

/** The reason of the `signal` once the handler has exceeded the worker's `handlerTimeoutMs`. */
export class HandlerTimeoutError extends LeaseLostError {
  override name = "HandlerTimeoutError";
}

/** Throw this in a handler to dead-letter the message at once, with the error's message as the reason. */
export class Reject extends Error {
  override name = "Reject";
}

/**
 * Throw this in a handler to retry the message after `delayMs`, instead of after the group's backoff.
 *
 * It counts toward `max_attempts`, like any failure. `Postpone` does not.
 */
export class Retry extends Error {
  override name = "Retry";
  readonly delayMs: number;

  constructor(reason: string, { delayMs }: { delayMs: number }) {
    super(reason);
    this.delayMs = checkedDelay(delayMs, RETRY_DELAY_MAX_MS);
  }
}

/** Throw this in a handler to get the message again after `delayMs`, without using up an attempt. */
export class Postpone extends Error {
  override name = "Postpone";
  readonly delayMs: number;
  /** In a task: no worker starts any of its jobs for `delayMs`, which is then at most 24 h. */
  readonly pauseTask?: boolean;
  /** As `pauseTask`, but only for the jobs with this job's key, such as those of one customer. */
  readonly pauseKey?: boolean;

  constructor({ delayMs, pauseTask, pauseKey }: { delayMs: number; pauseTask?: boolean; pauseKey?: boolean }) {
    if (typeof delayMs !== "number") throw new TypeError("delayMs must be a number, as in `new Postpone({ delayMs })`");
    checkFlag("pauseTask", pauseTask);
    checkFlag("pauseKey", pauseKey);
    if (pauseTask && pauseKey)
      throw new TypeError("pauseKey cannot be combined with pauseTask, which pauses every key");

    super(`postponed for ${delayMs} ms`);
    this.delayMs = checkedDelay(delayMs, pauseTask || pauseKey ? PAUSE_MAX_MS : DELAY_MAX_MS);
    this.pauseTask = pauseTask;
    this.pauseKey = pauseKey;
  }
}

function checkedDelay(delayMs: number, limitMs: number): number {
  checkNoTimestamp("delayMs", delayMs);
  if (!(delayMs >= 0 && delayMs <= limitMs)) {
    throw new RangeError(`delayMs must be from 0 to ${limitMs}, not ${delayMs}`);
  }
  return delayMs;
}

const RETRY_DELAY_MAX_MS = 12 * 3600_000;
const PAUSE_MAX_MS = 24 * 3600_000;

shareClasses({
  MortarMQError,
  OutcomeUnknownError,
  RefusedError,
  UnreachableError,
  UnavailableError,
  AuthenticationError,
  ForbiddenError,
  NotFoundError,
  ConflictError,
  JobConflictError,
  InvalidRequestError,
  StaleLeaseError,
  LeaseLostError,
  HandlerTimeoutError,
  Reject,
  Retry,
  Postpone,
});
