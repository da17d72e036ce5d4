/** Stores the jobs of one task: at once, through the outbox, or with the ack of another job. */

import { randomUUID } from "node:crypto";
import { types } from "node:util";

import { checkFlag, checkNames, isIntegerIn, warn } from "../checks.js";
import { nodesOf, type Client } from "../client/index.js";
import { produce } from "../client/publish.js";
import { shared } from "../copies.js";
import { ConflictError, InvalidRequestError } from "../errors.js";
import { checkIdempotencyKey, encodeBatch, HAS_DATE, type Outgoing } from "../message.js";
import { encodeRow, insertPrepared } from "../outbox.js";
import { BATCH_BYTES_MAX } from "../request.js";
import { currentAttempt } from "../runner/attempt.js";
import { delayUntil, FollowUps, type Target } from "../runner/follow-ups.js";
import { checkTags, inheritTags, TAGS_HEADER } from "../tags.js";
import type { Topic } from "../views.js";
import { encodeInput } from "./input.js";
import { JobHandle } from "./job.js";
import { deriveKey } from "./key.js";
import { headersOf, isUnique } from "./options.js";
import { enclosure } from "./steps/enclosure.js";
import { isInProvidedTransaction } from "./steps/transactions.js";
import type { Codec, Upload } from "./store/codec.js";
import type { Definition, EnqueueOptions, FollowUpOptions, OutboxEnqueueOptions } from "./task.js";
import { asMessage, isTopicMissing, openTopic, priorityConflict } from "./topic.js";

/** A task, as the steps of another see it. */
export interface Child {
  readonly name: string;
  readonly client: Client;
  readonly producer: Producer;
  readonly codec: Codec;
  /** Whether one of its jobs blocks or supersedes another with the same key. */
  readonly hasExclusiveKeys: boolean;
  /** Calls its function directly. */
  call(input: unknown, provided: unknown, tags?: readonly string[]): Promise<unknown>;
}

export const children = shared("children", () => new WeakMap<object, Child>());

export function childOf(task: unknown): Child {
  const child = children.get(task as object);
  if (!child) throw new TypeError("expected the name of a step, and then a task from `app.task`");
  return child;
}

/** A symbol, because a message may have no unknown names. */
const UPLOAD = Symbol("upload");

/** A job that is ready for its request. */
export type Encoded = JobOptions & { value: unknown; [UPLOAD]?: Upload };
type JobOptions = EnqueueOptions & { headers?: Record<string, string> };

export class Producer {
  readonly #task: Definition;
  /** Concurrent first enqueues share one lookup or creation. */
  readonly #topics = new WeakMap<Client, Promise<Topic>>();
  #hasWarnedOfKey = false;

  constructor(task: Definition) {
    this.#task = task;
  }

  async enqueue(client: Client, input: unknown, given: EnqueueOptions): Promise<JobHandle> {
    const { name, schema, codec } = this.#task;
    const options = this.#checkDirect(given);
    this.#check(options);
    const { payload } = await encodeInput(name, schema, input);

    const jobOptions = this.#jobOptions(options, payload);
    const { json, upload } = codec.pack(payload, jobOptions);
    const published = await this.#publish(client, jobOptions, upload && [upload], () =>
      client.publish(name, asMessage(json), publishOptions(jobOptions)),
    );
    return new JobHandle(client, published.id, codec);
  }

  async enqueueMany(client: Client, inputs: readonly unknown[], given: EnqueueOptions): Promise<JobHandle[]> {
    const { idempotencyKey = randomUUID(), ...options } = this.#checkDirect(given);
    checkIdempotencyKey(idempotencyKey);

    const jobs = await this.encodeMany(inputs, options);
    if (jobs.length === 0) return [];

    const request = { headers: { "idempotency-key": encodeURI(idempotencyKey) }, sizeMax: BATCH_BYTES_MAX };
    const published = await this.publishMany(client, jobs, (messages) =>
      produce(nodesOf(client), this.#task.name, messages, idempotencyKey, request),
    );
    return published.map(({ id }) => new JobHandle(client, id, this.#task.codec));
  }

  /** Validates a batch without a request. `defaultKey` is that of the jobs' parent. */
  async encodeMany(inputs: readonly unknown[], options: EnqueueOptions, defaultKey?: string): Promise<Encoded[]> {
    const { name, schema, codec } = this.#task;
    if (!Array.isArray(inputs)) throw new TypeError("inputs must be an array");
    if (inputs.length > BATCH_MAX) throw new RangeError(`a batch has up to ${BATCH_MAX} jobs, not ${inputs.length}`);
    this.#check(options);

    const encoded = await Promise.all(Array.from(inputs, (input) => encodeInput(name, schema, input)));
    const keyed = { ...options, key: options.key ?? defaultKey };
    return encoded.map(({ payload }) => {
      const jobOptions = this.#jobOptions(keyed, payload);
      const { json, upload } = codec.pack(payload, jobOptions);
      return { ...jobOptions, value: asMessage(json), [UPLOAD]: upload };
    });
  }

  /** Calls `send` with the messages of at least one job, when their topic is ready and the store has their inputs. */
  publishMany<T>(client: Client, jobs: Encoded[], send: (messages: Outgoing[]) => Promise<T>): Promise<T> {
    const uploads = jobs.flatMap((job) => job[UPLOAD] ?? []);
    // The jobs differ at most in their derived keys, so the first shows what the topic must support.
    return this.#publish(client, jobs[0] as Encoded, uploads, () => send(jobs.map(publishOptions)));
  }

  /** A job's commits and waits go to its own cluster, where no worker of another app may ever look. */
  checkNodes(client: Client, urls: readonly string[]): void {
    if (nodesOf(client).urls.some((url) => urls.includes(url))) return;
    throw new TypeError(`the app of ${this.#task.name} has other nodes than this job's, so use \`enqueue\``);
  }

  /** The error of a job that would run beside the others although its task is ordered. */
  missingKey({ key }: EnqueueOptions): string | undefined {
    const { name, options } = this.#task;
    if (key || isUnique(options) || !options.ordered) return undefined;
    const remedy = 'pass `{ key }`, or `{ key: "all" }` to run all jobs one at a time';
    return `${name}: a job of an ordered task needs a key; ${remedy}`;
  }

  async insert(client: Client, input: unknown, given: OutboxEnqueueOptions): Promise<string> {
    const { name, schema, codec } = this.#task;
    checkNames(given, OUTBOX_OPTIONS, "the options with a connection");
    const { connection, table, ...options } = given;
    this.#check(options);

    return insertPrepared(connection, async () => {
      const { payload } = await encodeInput(name, schema, input);
      const jobOptions = this.#jobOptions(options, payload);

      // The relay creates no topic, so the row would be stuck without one.
      this.#checkPriority(client, await this.#topicOf(client), jobOptions);
      const { json, upload } = codec.pack(payload, jobOptions);
      if (upload) await this.#put(client, [upload]);
      return encodeRow(name, asMessage(json), { ...publishOptions(jobOptions), table });
    });
  }

  async followUp(client: Client, input: unknown, options: FollowUpOptions): Promise<void> {
    const { name, schema, codec } = this.#task;
    checkNames(options, CHILD_OPTIONS, "the options of a follow-up");
    this.#check(options);

    const attempt = currentAttempt.getStore();
    if (!attempt || attempt.hasReturned) {
      const problem = attempt
        ? "after its job has ended; is an `await` missing?"
        : "outside a job; use `enqueue` there";
      throw new Error(`followUp of ${name} was called ${problem}`);
    }
    const caller = enclosure.getStore();
    if (typeof caller === "object") {
      const problem = `followUp of ${name} is inside the step "${caller.name}", which a later run would skip`;
      throw caller.steps.refuse(`${problem}; use step.start`);
    }
    this.checkNodes(client, attempt.urls);
    const tags = inheritTags(name, attempt.message.tags, options.tags);

    attempt.followUps ??= new FollowUps();
    const target: Target = { name, reopen: () => this.#open(client), put: (uploads) => this.#put(client, uploads) };
    await attempt.followUps.add(target, async () => {
      const { payload } = await encodeInput(name, schema, input);
      const jobOptions = this.#jobOptions({ ...options, tags }, payload);
      // In an outage, a request would keep the function from finishing. The commit creates a missing topic.
      if (jobOptions.priority) this.#checkPriority(client, await this.#topicOf(client), jobOptions);

      const { json, upload } = codec.pack(payload, jobOptions);
      const [message] = encodeBatch([{ ...publishOptions(jobOptions), value: asMessage(json) }]);
      return { message: message as object, runAt: options.runAt, upload };
    });
  }

  /** Adds the key, the delay and the headers that the task implies. */
  #jobOptions({ uniqueKey, tags, ...given }: EnqueueOptions, payload: unknown): JobOptions {
    const { name, options } = this.#task;
    const problem = this.missingKey(given);
    if (problem) throw new TypeError(problem);

    const key = isUnique(options) ? (uniqueKey ?? deriveKey(name, payload)) : given.key;
    const tagged = tags?.length ? { [TAGS_HEADER]: JSON.stringify(checkTags(tags)) } : undefined;
    if (!key) return tagged ? { ...given, headers: tagged } : given;
    const headers = { ...headersOf(name, options), ...tagged };
    return { ...given, key, delayMs: given.delayMs ?? options.debounceMs, headers };
  }

  /** Checks jobs that are sent at once, and returns the options of their messages. */
  #checkDirect(given: EnqueueOptions): EnqueueOptions {
    checkNames(given, ENQUEUE_OPTIONS);
    const { immediate, ...options } = given;
    checkFlag("immediate", immediate);
    if (immediate || !isInProvidedTransaction()) return options;

    const problem = "this job's middleware has a transaction open, and the new job would run even after its rollback";
    const remedy = "use `followUp`, or `{ connection: db }` with an outbox, or `{ immediate: true }` to send it anyway";
    throw new Error(`${this.#task.name}: ${problem}; ${remedy}`);
  }

  #check(options: EnqueueOptions): void {
    const { runAt, delayMs, priority, key } = options;
    const { maxPriority = 0, ordered, fair, debounceMs } = this.#task.options;

    if (runAt !== undefined && !(types.isDate(runAt) && Number.isFinite(runAt.getTime()))) {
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
    checkKeys(this.#task, options);
    checkTags(options.tags ?? []);

    if (key !== undefined && fair === false && !ordered && !this.#hasWarnedOfKey) {
      this.#hasWarnedOfKey = true;
      warn(`the task ${this.#task.name}: jobs of one key run in parallel, because it does not have ordered: true`);
    }
  }

  /** Calls `send` when the topic is ready, and once more if it has to be created again. */
  async #publish<T>(
    client: Client,
    options: EnqueueOptions,
    uploads: Upload[] | undefined,
    send: () => Promise<T>,
    mayRecreate = true,
  ): Promise<T> {
    const opening = this.#topicOf(client);
    this.#checkPriority(client, await opening, options);
    if (uploads?.length) await this.#put(client, uploads);

    try {
      return await send();
    } catch (error) {
      if (error instanceof InvalidRequestError && error.code === "TOO_LARGE" && !this.#task.codec.hasStore) {
        const { problem, code, status } = error;
        throw new InvalidRequestError(problem, { code, status, remedy: "Give the app a `store` for larger inputs." });
      }
      if (!mayRecreate || !isTopicMissing(error)) throw error;
    }
    if (this.#topics.get(client) === opening) this.#topics.delete(client);
    return this.#publish(client, options, uploads, send, false);
  }

  async #put(client: Client, uploads: Upload[]): Promise<void> {
    const { name, codec } = this.#task;
    if ((await this.#topicOf(client)).schema_version > 0) {
      this.#topics.delete(client);
      const remedy = "Raise the app's inlineBytes, or check the input with the task's `schema` instead.";
      throw new ConflictError(`the topic ${name} has a schema, which cannot check an input in the store`, { remedy });
    }
    await codec.put(uploads);
  }

  #checkPriority(client: Client, topic: Topic, options: EnqueueOptions): void {
    if ((options.priority ?? 0) > (topic.max_priority ?? 0)) {
      this.#topics.delete(client);
      throw priorityConflict(topic, this.#task.options.maxPriority ?? 0);
    }
  }

  /** Sends requests only for the first job. */
  #topicOf(client: Client): Promise<Topic> {
    return this.#topics.get(client) ?? this.#open(client);
  }

  #open(client: Client): Promise<Topic> {
    const opening = openTopic(client, this.#task);
    this.#topics.set(client, opening);
    opening.catch(() => this.#topics.delete(client));
    return opening;
  }
}

/** Both options set the key of the message, but only `uniqueKey` lets one job supersede another. */
function checkKeys({ name, options }: Definition, { key, uniqueKey }: EnqueueOptions): void {
  if (!isUnique(options) && uniqueKey !== undefined) {
    throw new TypeError(`${name}: uniqueKey has no effect without unique or debounceMs; pass key`);
  }
  if (isUnique(options) && key !== undefined) {
    const remedy = "omit it, or pass `{ uniqueKey }` to supersede jobs whatever their input";
    throw new TypeError(`${name}: a unique or debounced task takes no key; ${remedy}`);
  }
  if (!["string", "undefined"].includes(typeof uniqueKey)) throw new TypeError(`${name}: uniqueKey must be a string`);
  if (uniqueKey === "") throw new RangeError("an empty key supersedes no job; omit it to derive one from the input");
}

function publishOptions<Options extends EnqueueOptions>(options: Options): Omit<Options, "runAt"> {
  if (!("runAt" in options)) return options;
  const { runAt, ...others } = options;
  return runAt ? { ...others, delayMs: delayUntil(runAt), [HAS_DATE]: true } : others;
}

/** The broker's limit on the messages of a batch, and on the jobs of a wait. */
export const BATCH_MAX = 1000;
const ENQUEUE_OPTIONS = [
  "runAt",
  "delayMs",
  "key",
  "uniqueKey",
  "tags",
  "priority",
  "ttlMs",
  "idempotencyKey",
  "immediate",
] as const;
const OUTBOX_OPTIONS = ["connection", "table", "runAt", "delayMs", "key", "uniqueKey", "tags", "priority"] as const;
/** Also those of a follow-up. */
export const CHILD_OPTIONS = ["runAt", "delayMs", "key", "uniqueKey", "tags", "priority", "ttlMs"] as const;
