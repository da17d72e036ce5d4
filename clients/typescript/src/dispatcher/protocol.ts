/** The messages between a dispatcher and its runners. They are JSON, because a runner can be in another process. */

import type { LeaseFields } from "../consumer/leases.js";

/** What a dispatcher knows of a task. */
export interface TaskInfo {
  name: string;
  timeoutMs?: number;
}

/** A job as the broker has leased it. */
export interface JobFields extends LeaseFields {
  id: string;
  /** Set if the broker suspects the job of crashing its workers. */
  isolated?: true;
}

/** How a lease is to end, under the broker's names. After `committed`, a transaction has already ended it. */
export interface Settlement {
  action: "ack" | "nack" | "release" | "postpone" | "dead" | "committed";
  result?: unknown;
  result_error?: string;
  reason?: string;
  delay_ms?: number;
}

/** Why a job is told to stop. */
export type Interruption = "timeout" | "canceled" | "lost" | "shutdown";

/** From the dispatcher. `serial` names one attempt of a job. */
export type Order =
  /** The job is released if it cannot start before `startBy`, a time of `monotonicMs`. */
  | { type: "start"; serial: number; fields: JobFields; startBy?: number }
  | { type: "interrupt"; serial: number; cause: Interruption }
  /** Answers `ready`: the job has a slot again. */
  | { type: "resume"; serial: number }
  /** Sent only if the runner has asked for it. */
  | { type: "settled"; serial: number }
  /** The topic of the task was deleted. */
  | { type: "prepare"; task: string };

/** From a runner. */
export type Report =
  /** The job's code is about to run. */
  | { type: "started"; serial: number }
  /** The job waits for the result of another, and needs no slot. */
  | { type: "waiting"; serial: number }
  /** Its wait is over, and it continues after `resume`. */
  | { type: "ready"; serial: number }
  /** Its function has returned a transaction, so it is too late to stop it. */
  | { type: "committing"; serial: number }
  | { type: "finished"; serial: number; settlement: Settlement; wantsSettled?: true };

export const RELEASE: Settlement = { action: "release" };

/** How long a job waits for a blocked event loop before it is left to another process or worker. */
export const START_WAIT_MS = 1000;

/** A clock that all processes of a machine share. */
export function monotonicMs(): number {
  return Number(process.hrtime.bigint()) / 1e6;
}

export function timeoutProblem({ timeoutMs }: TaskInfo): string {
  return `the handler exceeded its timeout of ${String(timeoutMs)} ms`;
}

/** Begins a line of the log. */
export function subjectOf({ topic, id }: Pick<JobFields, "topic" | "id">): string {
  return `mortarmq ${topic}: the job ${id}`;
}
