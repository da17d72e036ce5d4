/** Stores the jobs of one task: at once, through the outbox, or with the ack of another job. */

import { randomUUID } from "node:crypto";

import { checkFlag, checkNames, warn } from "../checks.js";
import { nodesOf, type Client } from "../client/index.js";
import { produce } from "../client/publish.js";
import { shared } from "../copies.js";
import { ConflictError, InvalidRequestError } from "../errors.js";
import { checkIdempotencyKey, encodeBatch, type Outgoing } from "../message.js";
import { encodeRow, insertPrepared } from "../outbox.js";
import { BATCH_BYTES_MAX } from "../request.js";
import { currentAttempt } from "../runner/attempt.js";
import { FollowUps } from "../runner/follow-ups.js";
import { persist } from "../runner/persist.js";
import { inheritTags } from "../tags.js";
import type { Topic } from "../views.js";
import { Encoder, publishOptions, UPLOAD, type Encoded } from "./encoder.js";
import { encodeInput, type Encoded as EncodedInput } from "./input.js";
import { JobHandle } from "./job.js";
import { encodeRemoteInput, encoderOf, READING_MAX_AGE_MS, REREAD_TIMEOUT_MS, rereadTopic } from "./remote.js";
import { enclosure } from "./steps/enclosure.js";
import { isInProvidedTransaction } from "./steps/transactions.js";
import type { Codec, Upload } from "./store/codec.js";
import type { EnqueueOptions, FollowUpOptions, OutboxEnqueueOptions, Target } from "./task.js";
import { isTopicMissing, openTopic, priorityConflict } from "./topic.js";

/** A task, as the steps of another see it. */
export interface Child {
  readonly name: string;
  readonly client: Client;
  readonly producer: Producer;
  readonly codec: Codec;
  /** Calls its function directly. A remote task has none. */
  readonly call: ((input: unknown, provided: unknown, tags?: readonly string[]) => Promise<unknown>) | undefined;
}

export const children = shared("children", () => new WeakMap<object, Child>());

export function childOf(task: unknown): Child {
  const child = children.get(task as object);
  if (!child) throw new TypeError("expected the name of a step, and then a task from `app.task` or `app.remote`");
  return child;
}

/** A topic, as a producer has last read it. */
interface Reading {
  topic: Promise<Topic>;
  /** When a remote task reads it again, by `performance.now`. */
  expiresAt: number;
}

/** Repeats a request during an outage. */
type Persist = (request: () => Promise<Topic>) => Promise<Topic>;

export class Producer {
  readonly task: Target;
  /** Absent for a remote task, whose rules can change. */
  readonly #encoder: Encoder | undefined;
  /** Concurrent enqueues share one lookup or creation. */
  readonly #readings = new WeakMap<Client, Reading>();
  #hasWarnedOfKey = false;

  constructor(task: Target) {
    const { name, codec, options } = task;
    this.task = task;
    this.#encoder = options && new Encoder({ name, codec, options });
  }

  async enqueue(client: Client, input: unknown, given: EnqueueOptions): Promise<JobHandle> {
    const options = this.#checkDirect(given);
    const job = await this.#encode(client, input, options);

    const published = await this.#publish(client, [job], () => {
      const { value, ...others } = publishOptions(job);
      return client.publish(this.task.name, value, others);
    });
    return new JobHandle(client, published.id, this.task);
  }

  async enqueueMany(client: Client, inputs: readonly unknown[], given: EnqueueOptions): Promise<JobHandle[]> {
    const { idempotencyKey = randomUUID(), ...options } = this.#checkDirect(given);
    checkIdempotencyKey(idempotencyKey);

    const payloads = await this.encodeInputs(inputs);
    const encoder = await this.encoderFor(client, options);
    const jobs = payloads.map((payload) => encoder.encode(payload, options));
    if (jobs.length === 0) return [];

    const request = { headers: { "idempotency-key": encodeURI(idempotencyKey) }, sizeMax: BATCH_BYTES_MAX };
    const published = await this.publishMany(client, jobs, (messages) =>
      produce(nodesOf(client), this.task.name, messages, idempotencyKey, request),
    );
    return published.map(({ id }) => new JobHandle(client, id, this.task));
  }

  /** Validates an input, and copies it before it returns. */
  encodeInput(input: unknown): Promise<EncodedInput> {
    const { name, schema, options } = this.task;
    return options ? encodeInput(name, schema, input) : encodeRemoteInput(this.task, input);
  }

  /** Returns the payloads of a batch. */
  async encodeInputs(inputs: readonly unknown[]): Promise<unknown[]> {
    if (!Array.isArray(inputs)) throw new TypeError("inputs must be an array");
    if (inputs.length > BATCH_MAX) throw new RangeError(`a batch has up to ${BATCH_MAX} jobs, not ${inputs.length}`);
    const encoded = await Promise.all(Array.from(inputs, (input) => this.encodeInput(input)));
    return encoded.map(({ payload }) => payload);
  }

  /** Checks the options by the task's current rules, and returns those. Only a remote task needs a request for that. */
  async encoderFor(client: Client, options: EnqueueOptions, persist: Persist = (read) => read()): Promise<Encoder> {
    const encoder = this.#encoder ?? (await this.#readRules(client, options, persist));
    encoder.check(options);

    if (options.key !== undefined && encoder.ignoresKeys && !this.#hasWarnedOfKey) {
      this.#hasWarnedOfKey = true;
      warn(`the task ${this.task.name}: jobs of one key run in parallel, because it does not have ordered: true`);
    }
    return encoder;
  }

  /** Calls `send` with the messages of at least one job, when their topic is ready and the store has their inputs. */
  publishMany<T>(client: Client, jobs: Encoded[], send: (messages: Outgoing[]) => Promise<T>): Promise<T> {
    return this.#publish(client, jobs, () => send(jobs.map(publishOptions)));
  }

  /** A job's commits and waits go to its own cluster, where no worker of another app may ever look. */
  checkNodes(client: Client, urls: readonly string[]): void {
    if (nodesOf(client).urls.some((url) => urls.includes(url))) return;
    throw new TypeError(`the app of ${this.task.name} has other nodes than this job's, so use \`enqueue\``);
  }

  async insert(client: Client, input: unknown, given: OutboxEnqueueOptions): Promise<string> {
    checkNames(given, OUTBOX_OPTIONS, "the options with a connection");
    const { connection, table, ...options } = given;
    this.#encoder?.check(options);

    return insertPrepared(connection, async () => {
      const job = await this.#encode(client, input, options);
      // The relay creates no topic, so the row would be stuck without one.
      await this.#prepare(client, this.#topicOf(client), [job]);

      const { value, ...others } = publishOptions(job);
      return encodeRow(this.task.name, value, { ...others, table });
    });
  }

  async followUp(client: Client, input: unknown, options: FollowUpOptions): Promise<void> {
    const { name } = this.task;
    checkNames(options, CHILD_OPTIONS, "the options of a follow-up");
    this.#encoder?.check(options);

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
    const target = { name, reopen: () => this.#open(client), put: (uploads: Upload[]) => this.#put(client, uploads) };
    await attempt.followUps.add(target, async () => {
      const job = await this.#encode(client, input, { ...options, tags }, (read) =>
        persist({ attempt, nodes: nodesOf(client), log: attempt.log, signal: attempt.signal }, `look up ${name}`, read),
      );
      // In an outage, a request would keep the function from finishing. The commit creates a missing topic.
      if (job.priority) this.#checkPriority(client, await this.#topicOf(client), job);

      const [message] = encodeBatch([publishOptions(job)]);
      return { message: message as object, runAt: options.runAt, upload: job[UPLOAD] };
    });
  }

  async #encode(client: Client, input: unknown, options: EnqueueOptions, persist?: Persist): Promise<Encoded> {
    const { payload } = await this.encodeInput(input);
    return (await this.encoderFor(client, options, persist)).encode(payload, options);
  }

  /** Checks jobs that are sent at once, and returns the options of their messages. */
  #checkDirect(given: EnqueueOptions): EnqueueOptions {
    checkNames(given, ENQUEUE_OPTIONS);
    const { immediate, ...options } = given;
    this.checkOutsideTransaction(immediate, "use `followUp`, or `{ connection: db }` with an outbox");
    return options;
  }

  checkOutsideTransaction(immediate: boolean | undefined, remedy: string): void {
    checkFlag("immediate", immediate);
    if (immediate || !isInProvidedTransaction()) return;

    const problem = "this job's middleware has a transaction open, and the new job would run even after its rollback";
    throw new Error(`${this.task.name}: ${problem}; ${remedy}, or \`{ immediate: true }\` to send it anyway`);
  }

  /** Calls `send` when the topic is ready, and once more if it has to be created again. */
  async #publish<T>(client: Client, jobs: Encoded[], send: () => Promise<T>, mayRecreate = true): Promise<T> {
    const opening = this.#topicOf(client);
    await this.#prepare(client, opening, jobs);

    try {
      return await send();
    } catch (error) {
      if (error instanceof InvalidRequestError && error.code === "TOO_LARGE" && !this.task.codec.hasStore) {
        const { problem, code, status } = error;
        throw new InvalidRequestError(problem, { code, status, remedy: "Give the app a `store` for larger inputs." });
      }
      if (!mayRecreate || !isTopicMissing(error)) throw error;
    }
    if (this.#readings.get(client)?.topic === opening) this.#readings.delete(client);
    return this.#publish(client, jobs, send, false);
  }

  async #prepare(client: Client, topic: Promise<Topic>, jobs: Encoded[]): Promise<void> {
    // The jobs differ at most in their derived keys, so the first shows what the topic must support.
    this.#checkPriority(client, await topic, jobs[0] as Encoded);
    const uploads = jobs.flatMap((job) => job[UPLOAD] ?? []);
    if (uploads.length > 0) await this.#put(client, uploads);
  }

  async #put(client: Client, uploads: Upload[]): Promise<void> {
    const { name, codec } = this.task;
    if ((await this.#topicOf(client)).schema_version > 0) {
      this.#readings.delete(client);
      const remedy = "Raise the app's inlineBytes, or check the input with the task's `schema` instead.";
      throw new ConflictError(`the topic ${name} has a schema, which cannot check an input in the store`, { remedy });
    }
    await codec.put(uploads);
  }

  #checkPriority(client: Client, topic: Topic, options: EnqueueOptions): void {
    if ((options.priority ?? 0) > (topic.max_priority ?? 0)) {
      this.#readings.delete(client);
      throw priorityConflict(topic, this.task.options?.maxPriority ?? options.priority ?? 0);
    }
  }

  /** Sends requests only for the first job. */
  #topicOf(client: Client): Promise<Topic> {
    return this.#readings.get(client)?.topic ?? this.#open(client);
  }

  /** The rules of a remote task, as they were at most `READING_MAX_AGE_MS` ago. */
  async #readRules(client: Client, options: EnqueueOptions, persist: Persist): Promise<Encoder> {
    const reading = this.#readings.get(client);
    const last = await persist(() => this.#topicOf(client));

    // A worker that has started since the reading may take the options that it refuses.
    const isRefused = !encoderOf(this.task, last).takes(options);
    if (reading && this.#readings.get(client) === reading && (isRefused || performance.now() >= reading.expiresAt)) {
      void this.#open(client, rereadTopic(client, this.task, last, isRefused ? Infinity : REREAD_TIMEOUT_MS));
    }
    return encoderOf(this.task, await persist(() => this.#topicOf(client)));
  }

  #open(client: Client, topic = openTopic(client, this.task)): Promise<Topic> {
    const reading = { topic, expiresAt: Infinity };
    this.#readings.set(client, reading);
    topic.then(
      () => (reading.expiresAt = performance.now() + READING_MAX_AGE_MS),
      () => this.#readings.delete(client),
    );
    return topic;
  }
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
