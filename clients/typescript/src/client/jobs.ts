/** The calls on jobs. The arguments of a call on one job are its id, or its topic and position, and then options. */

import { setTimeout as sleep } from "node:timers/promises";

import { checkFlag, checkNames, checkNoOptions, checkNoTimestamp, isObject, withoutNull } from "../checks.js";
import { JobConflictError, OutcomeUnknownError, UnavailableError, type MortarMQError } from "../errors.js";
import { wholeMs } from "../message.js";
import type { Nodes } from "../nodes.js";
import { errorOfResponse, isTransient, path, segments, send, type Body, type Request } from "../request.js";
import type { Job, JobStateName } from "../views.js";
import { paged } from "./pages.js";

/** A job's id, or something that has it: the result of `publish` or `enqueue`, a message, or a listed job. */
export type JobId = string | { readonly id: string };

/** Names a job within its topic. The result of `publish` is one, and so is a message. */
export interface Position {
  partition: number;
  sequence: number;
}

export interface JobOptions {
  /** Defaults to the topic's only group, or else to `default`. */
  group?: string;
}

export interface CancelOptions extends JobOptions {
  /** Also cancels a job that is running. The worker of a task aborts its `signal` at the next renewal of its lease. */
  running?: boolean;
  /** Whether it also cancels the unfinished jobs that its steps have started, and theirs; true by default. */
  children?: boolean;
}

export interface RetryOptions extends JobOptions {
  /** The name of a saved step. The job forgets it and everything that it has saved since, and so runs those steps again. */
  fromStep?: string;
}

export interface WaitOptions extends JobOptions {
  /** How long to wait for the job's end, up to `Infinity`. After that, the call returns its current state. */
  waitMs?: number;
  /** Aborting it rejects the call. */
  signal?: AbortSignal;
}

export interface ListOptions extends JobOptions {
  /** Whether each job has its `message`, if the caller may consume. The default is true only for `pending`. */
  includeMessages?: boolean;
}

export type JobFilter = "pending" | "delayed" | "retrying" | "running" | "dead";

/** The outcome for one job of a call on many. */
export interface JobChange {
  id: string;
  /** Absent if the job was not found, or may not be changed by the caller. */
  job?: Job;
  /** What the call on this job alone would have thrown. Absent if it succeeded. */
  error?: MortarMQError;
}

export async function readJob(nodes: Nodes, args: unknown[]): Promise<Job> {
  const { request, options } = parse(args, ["group", "waitMs", "signal"]);
  const { waitMs = 0, signal } = options;
  if (!(waitMs >= 0)) throw new RangeError(`the time to wait must be at least 0, not ${waitMs}`);
  if (waitMs === 0) return send(nodes, { ...request, signal });

  const deadline = performance.now() + waitMs;
  for (;;) {
    const sentAt = performance.now();
    const leftMs = Math.ceil(Math.min(Math.max(deadline - sentAt, 0), WAIT_MAX_MS));
    try {
      const job = await waitOnce(nodes, { ...request, signal, needsLeader: true }, leftMs);
      if (hasEnded(job) || performance.now() >= deadline) return job;
    } catch (error) {
      const isStaleMiss = error instanceof UnavailableError && error.status === 404;
      if (!isStaleMiss || performance.now() >= deadline) throw error;
    }

    // A broker that does not wait must not get a flood of requests.
    await sleep(Math.max(sentAt + Math.min(leftMs, WAIT_MIN_MS) - performance.now(), 0), undefined, { signal });
  }
}

/** A repeat would begin the wait again and outlast the caller's deadline, so after a failure it only reads the job. */
async function waitOnce(nodes: Nodes, request: Request, waitMs: number): Promise<Job> {
  try {
    const query = { ...request.query, wait: `${waitMs}ms` };
    return await send(nodes, { ...request, query, waitMs, isSingleAttempt: true });
  } catch (error) {
    if (!isTransient(error)) throw error;
    return send(nodes, request);
  }
}

export function hasEnded({ state_name }: Job): boolean {
  return END_STATES.includes(state_name);
}

export async function cancelJob(nodes: Nodes, args: unknown[]): Promise<Job> {
  const { request, options } = parse(args, CANCEL_OPTIONS);
  const { running, children } = flagsOf(options);
  const query = { ...request.query, running: running?.toString(), children: children?.toString() };
  return endJob(nodes, "cancel", { ...request, query });
}

export async function purgeJob(nodes: Nodes, args: unknown[]): Promise<Job> {
  return endJob(nodes, "purge", parse(args, ["group"]).request);
}

async function endJob(nodes: Nodes, action: "cancel" | "purge", request: Request): Promise<Job> {
  try {
    return await send(nodes, { ...request, method: "POST", path: `${request.path}/${action}` });
  } catch (error) {
    const last = error instanceof OutcomeUnknownError ? error.cause : error;
    if (last instanceof JobConflictError && hasEffectOf(action, last.job)) return last.job;
    throw error;
  }
}

/** A cancel and a purge succeed if an earlier one has, so that their requests can be repeated. */
function hasEffectOf(action: string, job: Job): boolean {
  return action === "cancel" ? job.state_name === "canceled" : action === "purge" && job.purged === true;
}

export function rescheduleRequest(args: unknown[], delayMs: number): Request {
  const { request } = parse(args, ["group"]);
  checkNoTimestamp("delayMs", delayMs);
  const query = { ...request.query, delay_ms: wholeMs("delayMs", delayMs) };
  return { ...request, method: "POST", path: `${request.path}/reschedule`, query };
}

/** A repeated retry could redrive a job that has died again since the first. */
export function retryRequest(args: unknown[]): Request {
  const { request, options } = parse(args, ["group", "fromStep"]);
  const { fromStep } = options;
  if (fromStep !== undefined && typeof fromStep !== "string")
    throw new TypeError("fromStep must be the name of a step");
  const query = { ...request.query, from_step: fromStep };
  return { ...request, method: "POST", path: `${request.path}/retry`, query, isRepeatable: false };
}

export function listJobs(
  nodes: Nodes,
  topic: string,
  state: JobFilter,
  options: ListOptions,
): AsyncGenerator<Job, void> {
  checkNames(options, ["group", "includeMessages"]);
  if (typeof state !== "string") throw new TypeError("state must be pending, delayed, retrying, running or dead");
  const query = { state, group: withoutNull(options.group), include_messages: options.includeMessages?.toString() };
  return paged(nodes, { method: "GET", path: path(topic, "jobs"), query }, "jobs");
}

export async function changeJobs(
  nodes: Nodes,
  action: "cancel" | "reschedule" | "retry" | "purge",
  jobs: readonly JobId[],
  options: CancelOptions,
): Promise<JobChange[]> {
  checkNames(options, action === "cancel" ? CANCEL_OPTIONS : ["group"]);
  const flags = flagsOf(options);
  if (!Array.isArray(jobs)) throw new TypeError("ids must be an array of job ids");
  if (jobs.length > CHANGES_MAX) throw new RangeError(`a call takes up to ${CHANGES_MAX} ids, not ${jobs.length}`);
  if (jobs.length === 0) return [];

  const { results } = await send<{ results: (Body & { id: string; status: number })[] }>(nodes, {
    method: "POST",
    path: `/jobs/${action}`,
    body: {
      ids: jobs.map(idOf),
      group: withoutNull(options.group),
      delay_ms: action === "reschedule" ? 0 : undefined,
      ...flags,
    },
    isRepeatable: action !== "retry",
    waitMs: BATCH_TIME_MAX_MS,
  });

  return results.map((result) => {
    const { id, status, job } = result;
    if (status === 200 || (job && hasEffectOf(action, job))) return { id, job };
    return { id, job, error: errorOfResponse(nodes.current, status, result, JSON.stringify(result)) };
  });
}

/** The same position in another topic is another job. */
export function checkTopicOf(position: Position, topic: string): void {
  if ("topic" in position && position.topic !== topic) {
    throw new RangeError(`the message is in the topic ${String(position.topic)}, not in ${topic}`);
  }
}

export function idOf(job: unknown): string {
  const id = isObject(job) ? job.id : job;
  if (typeof id === "string") return id;
  throw new TypeError("expected a job's id, or its topic and position");
}

function flagsOf({ running, children }: CancelOptions): CancelOptions {
  checkFlag("running", running);
  checkFlag("children", children);
  return { running, children };
}

type AnyOptions = WaitOptions & CancelOptions & RetryOptions;

/** Returns the request that reads the job. */
function parse(args: unknown[], names: (keyof AnyOptions)[]): { request: Request; options: AnyOptions } {
  const [first, second] = args;
  const isById = second === undefined || (isObject(second) && !POSITION_FIELDS.some((name) => name in second));
  const route = isById ? pathOfId(idOf(first)) : pathOfPosition(first as string, second as Position);

  const [options = {}, surplus] = args.slice(isById ? 1 : 2) as [AnyOptions?, unknown?];
  checkNames(options, names);
  if (isById) checkNoOptions(surplus);
  return { request: { method: "GET", path: route, query: { group: withoutNull(options.group) } }, options };
}

export function pathOfId(id: string): string {
  return `/jobs${segments([id], "a job")}`;
}

function pathOfPosition(topic: string, position: Position): string {
  const { partition, sequence } = { ...position };
  if (!Number.isSafeInteger(partition) || !Number.isSafeInteger(sequence)) {
    throw new TypeError(
      "position must be the result of `publish`, a message, or { partition, sequence } as integers; " +
        "pass an id without a topic",
    );
  }
  if (partition < 0 || sequence < 1) {
    throw new RangeError(`${partition}:${sequence} is no position: partitions start at 0, and sequences at 1`);
  }
  checkTopicOf(position, topic);
  return path(topic, "jobs", String(partition), String(sequence - 1));
}

/** An object with any of these is meant as a position, and not as options. */
const POSITION_FIELDS = ["partition", "sequence", "offset", "id"];
const CANCEL_OPTIONS: (keyof CancelOptions)[] = ["group", "running", "children"];
const END_STATES: JobStateName[] = ["done", "dead", "canceled", "dropped", "ended"];
const CHANGES_MAX = 1000;
/** The time that the broker may spend on a batch. It refuses the jobs that are left then. */
const BATCH_TIME_MAX_MS = 10_000;
/** The broker's default limit. A longer wait would also take longer to notice a node that hangs. */
export const WAIT_MAX_MS = 10_000;
const WAIT_MIN_MS = 200;
