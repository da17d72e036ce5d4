/** The messages between a dispatcher and its runners. They are JSON, because a runner can be in another process. */

import type { LeaseFields } from "../message.js";
import type { Request } from "../request.js";

/** What a dispatcher knows of a task. The `onDead` handlers of a task are one more task, which reads its dead letters. */
export interface TaskInfo {
  /** Also its topic. */
  name: string;
  group: string;
  timeoutMs?: number;
  /** Set if the broker may get only the type of an error. */
  hidesErrors?: true;
  /** Set for the one topic of a plain worker. Nothing declares or creates it, and its runner watches `timeoutMs`. */
  isPlain?: true;
  /** Replaces the lease length of a plain worker's group. */
  leaseMs?: number;
}

/** A job as the broker has leased it. */
export interface JobFields extends LeaseFields {
  id: string;
  /** Set if the broker suspects the job of crashing its workers. */
  isolated?: true;
  /** The backoff if this attempt fails. The last attempt has none. */
  retry_delay_ms?: number;
  last_attempt?: true;
  /** Set if the message is the dead letter of a job. */
  dead_letter?: DeathFields;
}

/** The part of a job that the log names. */
export type LoggedJob = Pick<JobFields, "topic" | "id" | "attempt" | "dead_letter">;

export interface DeathFields {
  job_id: string;
  group: string;
  attempts: number;
  reason: "nacked" | "rejected" | "lease_expired" | "consumer_lost" | "ttl" | "overflow";
  error: string;
}

/** How a lease is to end, under the broker's names. After `committed`, a transaction has already ended it. */
export interface Settlement {
  action: "ack" | "nack" | "release" | "postpone" | "dead" | "committed";
  result?: unknown;
  result_error?: string;
  reason?: string;
  delay_ms?: number;
  /** With `postpone`: the whole task pauses for `delay_ms`. */
  pause?: true;
  /** With `postpone`: the jobs with the same key wait for `delay_ms`. */
  pause_key?: true;
  /** With `postpone`: the job runs early once the jobs with these ids have ended. */
  until?: string[];
  /** With `postpone`: the job runs early once it gets a signal. */
  on_signal?: true;
}

/** A POST that stores finished work under a lease: a save or a transaction. */
export type Write = Pick<Request, "path" | "query" | "body">;

/** Why a job is told to stop. */
export type Interruption = "timeout" | "canceled" | "lost" | "shutdown";

/** The jobs that a postponement keeps from starting: those of a task, or only those with a key. */
export interface Pause {
  task: string;
  key?: string;
}

/** Gives a runner a job, which is released if it cannot start before `startBy`. Both times are by `monotonicMs`. */
export interface JobOrder {
  /** With `hold`, the job waits for the slot of another of its task. */
  type: "start" | "hold";
  serial: number;
  fields: JobFields;
  leaseEndsAt: number;
  startBy?: number;
}

/** From the dispatcher. `serial` names one attempt of a job. */
export type Order =
  | JobOrder
  /** This attempt, of any runner, has asked for a pause, so the held jobs that it covers must not start. */
  | { type: "recall"; serial: number; pause: Pause }
  | { type: "interrupt"; serial: number; cause: Interruption }
  /** Answers `resuming`: the job has a slot again. */
  | { type: "resume"; serial: number }
  /** Sent only if the runner has asked for it. */
  | { type: "settled"; serial: number }
  /** Has the runner log an attempt that has finished with a fatal settlement. */
  | { type: "conclude"; serial: number; isDead: boolean }
  /** The worker has begun to stop, so a job is released at a step once most of the grace period has passed. */
  | { type: "stopping" };

/** From a runner. */
export type Report =
  /** The job's code is about to run. */
  | { type: "started"; serial: number }
  /** The job waits for the result of another or for the broker, and needs no slot. */
  | { type: "waiting"; serial: number }
  /** Its wait is over, and it continues after `resume`. */
  | { type: "resuming"; serial: number }
  /** It waits for the request with this key. The report is repeated if the writes change. */
  | { type: "unanswered"; serial: number; key: number; waitedMs: number; writes: Write[] }
  /** The broker has taken or refused the request with this key. */
  | { type: "answered"; serial: number; key: number }
  /** The broker has saved a new step, and so counts this attempt as the first. */
  | { type: "advanced"; serial: number }
  /** Precedes the function of a step, and is withdrawn some time after the last step has ended. */
  | { type: "stepping"; serial: number; isInStep: boolean }
  /** Its function has returned a transaction or a result for the store, so it is too late to stop it. */
  | { type: "returned"; serial: number }
  /** The handler of a plain worker has exceeded its timeout. */
  | { type: "overdue"; serial: number }
  /** Answers `conclude`, before the runner logs the attempt. */
  | { type: "concluding"; serial: number }
  | FinishedReport;

interface FinishedReport {
  type: "finished";
  serial: number;
  settlement: Settlement;
  /** How long the job has run. The dispatcher cannot tell, because it gets the reports of short jobs together. */
  durationMs?: number;
  /** The dispatcher then decides whether the job loses the attempt, and logs that. */
  hasTimedOut?: true;
  wantsSettled?: true;
}

export const ACK: Settlement = { action: "ack" };
export const RELEASE: Settlement = { action: "release" };

/** How long a job waits for a blocked event loop before it is left to another process or worker. */
export const START_WAIT_MS = 1000;
/** A job that was leased ahead of a slot is released if it has not started in this time. */
export const HOLD_MS = 10;
/** How long a job gets to end after it was told to stop. */
export const CANCELLATION_MS = 1000;

/** In Bun and Deno, each process has its own origin, so the command converts the times of an order. */
export function monotonicMs(): number {
  return Number(process.hrtime.bigint()) / 1e6;
}

export function pauseOf({ topic, key }: JobFields, { pause, pause_key }: Settlement): Pause | undefined {
  return (pause ?? pause_key) && { task: topic, key: pause_key && key };
}

export function covers({ task, key }: Pause, fields: JobFields): boolean {
  return task === fields.topic && (key === undefined || key === fields.key);
}

/** Releases a job that was leased ahead. The broker backs off from the second release in a row, but never after a postponement. */
export function releaseWithoutBackoff({ cause }: LeaseFields): Settlement {
  return cause === "released" ? { action: "postpone", delay_ms: 1 } : RELEASE;
}

/** Whether the job dies if the broker stores the settlement. A dead letter cannot die again. */
export function isFatal({ last_attempt, dead_letter }: JobFields, { action }: Settlement): boolean {
  return (action === "dead" || (action === "nack" && last_attempt === true)) && !dead_letter;
}

/** Follows the broker, which gives a job all its attempts again when a step succeeds. It does not report the new backoff. */
export function restartAttempts(job: JobFields): void {
  Object.assign(job, { attempt: 1, last_attempt: undefined, retry_delay_ms: undefined });
}

export function timeoutProblem({ timeoutMs }: TaskInfo): string {
  return `the handler exceeded its timeout of ${String(timeoutMs)} ms`;
}

/** The stored error of an attempt that has timed out. */
export function timeoutReason(task: TaskInfo): string {
  return `HandlerTimeoutError: ${timeoutProblem(task)}`;
}

/** Begins a line of the log. */
export function subjectOf({ topic, id, dead_letter }: LoggedJob): string {
  return `mortarmq ${taskOf(topic)}: ${dead_letter ? `onDead for the job ${dead_letter.job_id}` : `the job ${id}`}`;
}

export function deadLetterTopicOf(task: string): string {
  return DEAD_LETTER_PREFIX + task;
}

export function isDeadLetterTopic(topic: string): boolean {
  return topic.startsWith(DEAD_LETTER_PREFIX);
}

/** The name of the task whose jobs or dead letters a topic has. */
export function taskOf(topic: string): string {
  return isDeadLetterTopic(topic) ? topic.slice(DEAD_LETTER_PREFIX.length) : topic;
}

const DEAD_LETTER_PREFIX = "$dlq.";
