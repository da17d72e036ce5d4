/** A task: a function that can be called, or enqueued as a job. */

import { checkNames, checkNoOptions, isIntegerIn, warn } from "../checks.js";
import type { Client } from "../client/index.js";
import type { JobFilter } from "../client/jobs.js";
import { upgradeRemedy } from "../request.js";
import type { Publish, Published, PublishOptions } from "../message.js";
import { encodeRow, insertPrepared, type Connection } from "../outbox.js";
import type { Topic } from "../views.js";
import { encodeInput, type StandardSchema } from "./input.js";
import { JobHandle } from "./job.js";
import { checkForProducer } from "./keep-latest.js";
import { deriveKey } from "./key.js";
import { listTaskJobs, listWaitingInputs, type ListedJob } from "./listing.js";
import { headersOf, isUnique, type TaskOptions } from "./options.js";
import { asMessage, isTopicMissing, openTopic, presetWarning, priorityConflict } from "./topic.js";

/** The second argument of a task's function. */
export interface Context {
  /** The job's id, which is the same in every attempt. It is empty if the task is called directly. */
  readonly id: string;
  /** 1 in the first attempt. */
  readonly attempt: number;
  /** Aborts after `timeoutMs`, after a cancel, when the lease is lost, or when a stopping worker's grace period ends. */
  readonly signal: AbortSignal;
}

export interface EnqueueOptions extends Omit<PublishOptions, "headers"> {
  /** When the job is due, in place of `delayMs`. A time in the past means now. */
  runAt?: Date;
  /**
   * Usually the tenant: keys take turns, and `ordered` and the limits per key apply to each.
   * If the task has `unique` or `debounceMs`, the job supersedes such jobs with this key, whatever their input.
   */
  key?: string;
  /** Higher ones run first; from 0, the default, to the task's `maxPriority`. */
  priority?: number;
}

export interface OutboxEnqueueOptions extends Omit<EnqueueOptions, "ttlMs" | "idempotencyKey"> {
  /** Holds the PostgreSQL transaction with which the job commits. */
  connection: Connection;
  /** The outbox table, as the relay's `--table`. */
  table?: string;
}

/** `Decoded` is the input as the function gets it, after any schema. */
export interface Task<Input, Result, Decoded = unknown> {
  /** Validates the input and runs the function, without a broker. */
  (input: Input): Promise<Result>;
  /** Also the name of its topic. */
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
  /** The task's jobs in one state, `pending` by default, with their input. It reads a page at a time. */
  listJobs(state?: JobFilter): AsyncGenerator<ListedJob<Decoded, Stored<Result>>, void>;
  /** For tests: the inputs of the jobs that are pending, delayed or retrying, oldest first. */
  enqueued(): Promise<Decoded[]>;
}

/** A function that returns nothing, or a `Publish`, has the result `null`. */
// eslint-disable-next-line @typescript-eslint/no-invalid-void-type -- It is the type of such a function's result.
type Stored<Result> = Result extends void | Publish ? null : Result;

export interface Definition {
  name: string;
  schema: StandardSchema | undefined;
  options: TaskOptions;
  handler: (input: unknown, context: Context) => unknown;
}

export function createTask(definition: Definition, app: { readonly client: Client }): Task<unknown, unknown> {
  const { name, schema, handler } = definition;
  const producer = new Producer(definition);

  async function call(input: unknown): Promise<unknown> {
    checkNoOptions(arguments[1]);
    const { output } = await encodeInput(name, schema, input);
    return handler(output, { id: "", attempt: 1, signal: new AbortController().signal });
  }

  async function enqueue(input: unknown, options: EnqueueOptions | OutboxEnqueueOptions = {}): Promise<unknown> {
    checkNoOptions(arguments[2]);
    // Even an undefined connection counts, so that it fails instead of enqueuing outside the transaction.
    if ("connection" in Object(options)) return producer.insert(app.client, input, options as OutboxEnqueueOptions);
    return producer.enqueue(app.client, input, options);
  }

  function listJobs(state: JobFilter = "pending"): AsyncGenerator<ListedJob, void> {
    checkNoOptions(arguments[1]);
    return listTaskJobs(app.client, definition, state);
  }

  async function enqueued(): Promise<unknown[]> {
    checkNoOptions(arguments[0]);
    return listWaitingInputs(app.client, definition);
  }

  Object.defineProperty(call, "name", { value: name });
  return Object.assign(call, { enqueue, listJobs, enqueued }) as Task<unknown, unknown>;
}

class Producer {
  readonly #task: Definition;
  /** Concurrent first enqueues share one lookup or creation. */
  readonly #topics = new WeakMap<Client, Promise<Topic>>();
  /** The checks of `keep_latest`, by the lookup of the topic, so that a new topic is checked again. */
  readonly #groupChecks = new WeakMap<Promise<Topic>, Promise<void>>();
  #hasWarnedOfKey = false;

  constructor(task: Definition) {
    this.#task = task;
  }

  async enqueue(client: Client, input: unknown, options: EnqueueOptions): Promise<JobHandle> {
    const { name, schema } = this.#task;
    checkNames(options, ENQUEUE_OPTIONS);
    this.#check(options);
    const { payload } = await encodeInput(name, schema, input);

    const { id } = await this.#publish(client, asMessage(payload), this.#jobOptions(options, payload), {
      mayRecreate: true,
    });
    if (id === undefined) throw new Error(`the job is stored, but has no id. ${upgradeRemedy("0.4.0")}`);
    return new JobHandle(client, id);
  }

  async insert(client: Client, input: unknown, given: OutboxEnqueueOptions): Promise<string> {
    const { name, schema } = this.#task;
    checkNames(given, OUTBOX_OPTIONS, "the options with a connection");
    const { connection, table, ...options } = given;
    this.#check(options);

    return insertPrepared(connection, async () => {
      const { payload } = await encodeInput(name, schema, input);
      const jobOptions = this.#jobOptions(options, payload);

      // The relay creates no topic, so the row would be stuck without one.
      await this.#prepareTopic(client, this.#topics.get(client) ?? this.#open(client), jobOptions);
      return encodeRow(name, asMessage(payload), { ...publishOptions(jobOptions), table });
    });
  }

  /** Adds the key, the delay and the headers that the task implies. */
  #jobOptions(given: EnqueueOptions, payload: unknown): EnqueueOptions & PublishOptions {
    const { name, options } = this.#task;
    const key = given.key ?? (isUnique(options) ? deriveKey(name, payload) : undefined);
    if (!key) return given;
    return { ...given, key, delayMs: given.delayMs ?? options.debounceMs, headers: headersOf(name, options) };
  }

  #check(options: EnqueueOptions): void {
    const { runAt, delayMs, priority, key } = options;
    const { maxPriority = 0, ordered, fair, debounceMs } = this.#task.options;

    if (runAt !== undefined && !(runAt instanceof Date && Number.isFinite(runAt.getTime()))) {
      throw new TypeError("runAt must be a valid Date");
    }
    if (runAt !== undefined && delayMs !== undefined) throw new TypeError("pass runAt or delayMs, not both");
    for (const name of ["delayMs", "ttlMs"] as const) {
      const value = options[name] ?? 0;
      if (value < 0) throw new RangeError(`${name} must be at least 0, not ${value}`);
    }
    if (priority !== undefined && !isIntegerIn(priority, 0, maxPriority)) {
      throw new RangeError(`priority must be from 0 to the maxPriority of ${this.#task.name}, which is ${maxPriority}`);
    }

    if (debounceMs && (runAt ?? delayMs) !== undefined) {
      throw new TypeError(`the debounceMs of ${this.#task.name} delays each job, so omit delayMs and runAt`);
    }
    if (key === "" && isUnique(this.#task.options)) {
      throw new RangeError("an empty key supersedes no job; omit it to derive one from the input");
    }

    if (key !== undefined && fair === false && !ordered && !this.#hasWarnedOfKey) {
      this.#hasWarnedOfKey = true;
      warn(`the task ${this.#task.name}: jobs of one key run in parallel, because it does not have ordered: true`);
    }
  }

  async #publish(
    client: Client,
    value: unknown,
    options: EnqueueOptions,
    { mayRecreate }: { mayRecreate: boolean },
  ): Promise<Published> {
    const opening = this.#topics.get(client) ?? this.#open(client);
    await this.#prepareTopic(client, opening, options);

    try {
      return await client.publish(this.#task.name, value, publishOptions(options));
    } catch (error) {
      if (!mayRecreate || !isTopicMissing(error)) throw error;
    }
    if (this.#topics.get(client) === opening) this.#topics.delete(client);
    return this.#publish(client, value, options, { mayRecreate: false });
  }

  /** Sends requests only for the first job that needs them. */
  async #prepareTopic(client: Client, opening: Promise<Topic>, options: EnqueueOptions): Promise<void> {
    this.#checkPriority(client, await opening, options);
    if (!options.key) return;

    const checking = this.#groupChecks.get(opening) ?? checkForProducer(client, this.#task);
    this.#groupChecks.set(opening, checking);
    try {
      await checking;
    } catch (error) {
      this.#groupChecks.delete(opening);
      throw error;
    }
  }

  #checkPriority(client: Client, topic: Topic, options: EnqueueOptions): void {
    if ((options.priority ?? 0) > (topic.max_priority ?? 0)) {
      this.#topics.delete(client);
      throw priorityConflict(topic, this.#task.options.maxPriority ?? 0);
    }
  }

  #open(client: Client): Promise<Topic> {
    const opening = openTopic(client, this.#task);
    this.#topics.set(client, opening);

    opening.then(
      (topic) => {
        const warning = presetWarning(topic);
        if (warning) warn(`the task ${topic.name}: ${warning}`);
      },
      () => this.#topics.delete(client),
    );
    return opening;
  }
}

function publishOptions(options: EnqueueOptions): PublishOptions {
  if (!("runAt" in options)) return options;
  const { runAt, ...others } = options;
  return runAt ? { ...others, delayMs: Math.max(runAt.getTime() - Date.now(), 0) } : others;
}

const ENQUEUE_OPTIONS = ["runAt", "delayMs", "key", "priority", "ttlMs", "idempotencyKey"] as const;
const OUTBOX_OPTIONS = ["connection", "table", "runAt", "delayMs", "key", "priority"] as const;
