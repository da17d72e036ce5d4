/** A task: a function that can be called, or enqueued as a job. */

import { checkNoOptions, isObject } from "../checks.js";
import type { Client } from "../client/index.js";
import type { JobFilter } from "../client/jobs.js";
import type { Publish, PublishOptions } from "../message.js";
import type { Connection } from "../outbox.js";
import { provide, withoutProvided } from "../runner/middleware.js";
import { encodeInput, type StandardSchema } from "./input.js";
import type { JobHandle } from "./job.js";
import { listTaskJobs, listWaitingInputs, type ListedJob } from "./listing.js";
import type { TaskOptions } from "./options.js";
import { children, Producer, type Child } from "./producer.js";
import type { Registry } from "./registry.js";
import { directCallError } from "./remote.js";
import { deleteSchedule, getSchedule, listSchedules, setSchedule } from "./schedules.js";
import type { TaskSchedule, TaskScheduleOptions } from "./schedules.js";
import type { Step } from "./step.js";
import { Steps } from "./steps/attempt.js";
import { DirectCall } from "./steps/inline.js";
import type { Codec } from "./store/codec.js";
import type { DeadHandler } from "./worker/dead.js";

/** The attempt in which a function runs. */
export interface Context {
  /** The job's id, which is the same in every attempt. It is empty if the task is called directly. */
  readonly id: string;
  /** 1 in the first attempt, and again once a new `step.run` has succeeded. */
  readonly attempt: number;
  /** Those of its enqueue, and those that it has inherited. */
  readonly tags: readonly string[];
  /** Aborts after `timeoutMs`, after a cancel, when the lease is lost, or when a stopping worker's grace period ends. */
  readonly signal: AbortSignal;
}

/** The first argument of a middleware, and the second of a task's function. */
export interface RunningJob extends Context {
  /** The name of its task. */
  readonly task: string;
  /** Whether the job is dead if this attempt fails. */
  readonly isLastAttempt: boolean;
  /** A copy of the input as it was sent, before any schema. It is the job's text if that is not JSON. */
  readonly input: unknown;
  /** Lets the task's function resume, sleep, report progress and output, and wait for signals and other jobs. */
  readonly step: Step;
}

export interface EnqueueOptions extends Omit<PublishOptions, "headers"> {
  /** When the job is due, in place of `delayMs`. A time in the past means now. */
  runAt?: Date;
  /** Usually the tenant: keys take turns, and `ordered` and the limits per key apply to each. */
  key?: string;
  /**
   * Takes the place of `key` if the task has `unique` or `debounceMs`.
   * The job supersedes the waiting ones with this key, whatever their input.
   */
  uniqueKey?: string;
  /** Up to 10 strings of 128 bytes, by which `App.jobs` finds the job. Its children and follow-ups inherit them. */
  tags?: readonly string[];
  /** Higher ones run first; from 0, the default, to the task's `maxPriority`. */
  priority?: number;
  /** Sends the job even while the middleware of a running job has a transaction open, whose rollback leaves it. */
  immediate?: boolean;
}

export interface OutboxEnqueueOptions extends Omit<EnqueueOptions, "ttlMs" | "idempotencyKey" | "immediate"> {
  /** Holds the PostgreSQL transaction with which the job commits. */
  connection: Connection;
  /** The outbox table, as the relay's `--table`. */
  table?: string;
}

/** A follow-up is stored at most once, so it needs no idempotency key. */
export type FollowUpOptions = Omit<EnqueueOptions, "idempotencyKey" | "immediate">;

/** All that a program can do with a task without its function. `Decoded` is the input after any schema. */
export interface RemoteTask<Input, Result, Decoded = unknown> {
  /** Also the name of its topic. It begins with the name of the app, if that has one. */
  readonly name: string;
  /**
   * Inserts a job into the outbox table, and returns its `message_id`. It never commits.
   *
   * The first call of a process needs the broker, to find or create the task's topic.
   */
  enqueue(input: Input, options: OutboxEnqueueOptions): Promise<string>;
  /**
   * Stores a job, and creates the task's topic if needed.
   *
   * @throws {TypeError} JSON would change the input, or it is an `InvalidInputError` from the schema.
   * @throws {OutcomeUnknownError} The job may be stored. Enqueue it again with the error's `idempotencyKey`.
   */
  enqueue(input: Input, options?: EnqueueOptions): Promise<JobHandle<Stored<Result>>>;
  /** Stores a job for each of up to 1,000 inputs, all or none. The `idempotencyKey` is that of the whole batch. */
  enqueueMany(inputs: readonly Input[], options?: EnqueueOptions): Promise<JobHandle<Stored<Result>>[]>;
  /**
   * Inside a job: stores a job of this task in the commit of that job's ack, and drops it if the attempt fails.
   * One job can have up to 1,000 follow-ups, all of one task.
   */
  followUp(input: Input, options?: FollowUpOptions): Promise<void>;
  /** The task's jobs in one state, `pending` by default, with their input. It reads a page at a time. */
  listJobs(state?: JobFilter): AsyncGenerator<ListedJob<Decoded, Stored<Result>>, void>;
  /**
   * For tests: the inputs of the jobs that are pending, delayed or retrying, oldest first. Those of one commit are
   * in the order of their JSON.
   */
  enqueued(): Promise<Decoded[]>;
  /**
   * Creates or replaces the schedule of this name, which enqueues a job at each occurrence. A repeat changes nothing.
   * The name is any text of up to 255 bytes without control characters, such as the id of a user.
   *
   * @throws {ConflictError} With the code `QUOTA_EXCEEDED`, the task or its app has too many schedules.
   */
  schedule(name: string, input: Input, options: TaskScheduleOptions): Promise<TaskSchedule<Decoded>>;
  /** The schedules that `schedule` has set, without that of the task's own `cron`. It reads a page at a time. */
  schedules(): AsyncGenerator<TaskSchedule<Decoded>, void>;
  getSchedule(name: string): Promise<TaskSchedule<Decoded> | undefined>;
  /** Deletes a schedule, if it exists. The jobs that it has enqueued stay. */
  unschedule(name: string): Promise<void>;
}

/** `Decoded` is the input as the function gets it, after any schema. `Provided` has the values of middleware. */
export interface Task<Input, Result, Decoded = unknown, Provided = object> extends RemoteTask<Input, Result, Decoded> {
  /** Validates the input and runs the function, without a broker. No middleware runs, so the caller passes its values. */
  (input: Input, ...provided: keyof Provided extends never ? [] : [provided: Provided]): Promise<Result>;
  /** Runs a function at least once for each job of this task that dies, however it does. See `App.onDead`. */
  onDead(handler: DeadHandler<Decoded, Stored<Result>>): void;
}

/** A function that returns nothing, or a `Publish`, has the result `null`. */
// eslint-disable-next-line @typescript-eslint/no-invalid-void-type -- It is the type of such a function's result.
export type Stored<Result> = Result extends void | Publish ? null : Result;

/** A task or a remote task, as its producers see it. */
export interface Target {
  name: string;
  schema: StandardSchema | undefined;
  /** The schema of a remote task's results. */
  result?: StandardSchema;
  /** Absent for a remote task. */
  options?: TaskOptions;
  /** That of its app. */
  codec: Codec;
}

export interface Definition extends Target {
  options: TaskOptions;
  handler: (input: unknown, job: RunningJob) => unknown;
  deadHandlers: DeadHandler[];
}

/** A test can replace the client of an app, so each call reads it again. */
interface HasClient {
  readonly client: Client;
}

export function createTask(definition: Definition, app: HasClient, registry: Registry): Task<unknown, unknown> {
  function callWith(input: unknown, provided: unknown, tags: readonly string[] = []): Promise<unknown> {
    return callDirectly(definition, registry, new DirectCall(app.client, definition.codec, provided, tags), input);
  }

  async function call(input: unknown): Promise<unknown> {
    const provided: unknown = arguments[1];
    if (registry.middleware.length === 0) checkNoOptions(provided);
    return callWith(input, provided);
  }

  function onDead(...args: unknown[]): void {
    definition.deadHandlers.push(registry.accept("onDead", args, definition) as DeadHandler);
  }

  return Object.assign(addMethods(call, definition, app, callWith), { onDead });
}

/** Its type has neither the call nor `onDead`. They explain themselves to JavaScript. */
export function createRemote(task: Target, app: HasClient): RemoteTask<unknown, unknown> {
  function call(): never {
    throw directCallError(task.name);
  }

  function onDead(): never {
    throw new TypeError(`${task.name} is a remote task, so only the code of its workers can have onDead`);
  }

  return Object.assign(addMethods(call, task, app), { onDead });
}

/** Makes a function the task's object. */
function addMethods<Call extends object>(
  call: Call,
  task: Target,
  app: HasClient,
  callWith?: Child["call"],
): Call & RemoteTask<unknown, unknown> {
  const { name, codec } = task;
  const producer = new Producer(task);

  async function enqueue(input: unknown, options: EnqueueOptions | OutboxEnqueueOptions = {}): Promise<unknown> {
    checkNoOptions(arguments[2]);
    // Even an undefined connection counts, so that it fails instead of enqueuing outside the transaction.
    if ("connection" in (Object(options) as object))
      return producer.insert(app.client, input, options as OutboxEnqueueOptions);
    return producer.enqueue(app.client, input, options);
  }

  async function enqueueMany(inputs: readonly unknown[], options: EnqueueOptions = {}): Promise<JobHandle[]> {
    checkNoOptions(arguments[2]);
    return producer.enqueueMany(app.client, inputs, options);
  }

  async function followUp(input: unknown, options: FollowUpOptions = {}): Promise<void> {
    checkNoOptions(arguments[2]);
    await producer.followUp(app.client, input, options);
  }

  function listJobs(state: JobFilter = "pending"): AsyncGenerator<ListedJob, void> {
    checkNoOptions(arguments[1]);
    return listTaskJobs(app.client, task, state);
  }

  async function enqueued(): Promise<unknown[]> {
    checkNoOptions(arguments[0]);
    return listWaitingInputs(app.client, task);
  }

  Object.defineProperty(call, "name", { value: name });
  children.set(call, {
    name,
    producer,
    codec,
    call: callWith,
    get client() {
      return app.client;
    },
  });
  const methods = { enqueue, enqueueMany, followUp, listJobs, enqueued, ...scheduleMethods(producer, app) };
  return Object.assign(call, methods) as Call & RemoteTask<unknown, unknown>;
}

function scheduleMethods(
  producer: Producer,
  app: HasClient,
): Pick<RemoteTask<unknown, unknown>, "schedule" | "schedules" | "getSchedule" | "unschedule"> {
  return {
    async schedule(name, input, options) {
      checkNoOptions(arguments[3]);
      return setSchedule(app.client, producer, name, input, options);
    },
    schedules() {
      checkNoOptions(arguments[0]);
      return listSchedules(app.client, producer.task);
    },
    async getSchedule(name) {
      checkNoOptions(arguments[1]);
      return getSchedule(app.client, producer.task, name);
    },
    async unschedule(name) {
      checkNoOptions(arguments[1]);
      await deleteSchedule(app.client, producer.task, name);
    },
  };
}

async function callDirectly(task: Definition, registry: Registry, host: DirectCall, input: unknown): Promise<unknown> {
  const { name, schema, handler } = task;
  const { provided, tags } = host;
  const { payload, output } = await encodeInput(name, schema, input);

  const { signal } = new AbortController();
  const step = new Steps(host);
  const job = { task: name, id: "", attempt: 1, isLastAttempt: false, input: payload, tags, signal, step };
  host.job = job;
  host.functions = [handler];
  // `Array.map` passes an index.
  if (isObject(provided)) provide(job, provided);
  const isLacking = registry.middleware.length > 0 && !isObject(provided);

  try {
    return await handler(output, isLacking ? withoutProvided(job) : job);
  } finally {
    host.isInFunction = false;
    await step.finish().finally(() => step.close());
  }
}
