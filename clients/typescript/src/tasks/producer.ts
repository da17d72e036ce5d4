/** Stores the jobs of one task: at once, through the outbox, or with the ack of another job. */

import { types } from "node:util";

import { checkNames, isIntegerIn, warn } from "../checks.js";
import { nodesOf, type Client } from "../client/index.js";
import { encodeBatch, type Published, type PublishOptions } from "../message.js";
import { encodeRow, insertPrepared } from "../outbox.js";
import { upgradeRemedy } from "../request.js";
import { currentAttempt } from "../runner/attempt.js";
import { delayUntil, FollowUps } from "../runner/follow-ups.js";
import type { Topic } from "../views.js";
import { encodeInput } from "./input.js";
import { JobHandle } from "./job.js";
import { checkForProducer } from "./keep-latest.js";
import { deriveKey } from "./key.js";
import { headersOf, isUnique } from "./options.js";
import type { Definition, EnqueueOptions, FollowUpOptions, OutboxEnqueueOptions } from "./task.js";
import { asMessage, isTopicMissing, openTopic, presetWarning, priorityConflict } from "./topic.js";

export class Producer {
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

  async followUp(client: Client, input: unknown, options: FollowUpOptions): Promise<void> {
    const { name, schema } = this.#task;
    checkNames(options, FOLLOW_UP_OPTIONS, "the options of a follow-up");
    this.#check(options);

    const attempt = currentAttempt.getStore();
    if (!attempt || attempt.hasReturned) {
      const problem = attempt
        ? "after its job has ended; is an `await` missing?"
        : "outside a job; use `enqueue` there";
      throw new Error(`followUp of ${name} was called ${problem}`);
    }
    // The commit goes to this job's cluster, where no worker of the other app may ever look.
    if (!nodesOf(client).urls.some((url) => attempt.urls.includes(url))) {
      throw new TypeError(`the app of ${name} has other nodes than this job's, so use \`enqueue\``);
    }

    attempt.followUps ??= new FollowUps();
    await attempt.followUps.add({ name, reopen: () => this.#open(client) }, async () => {
      const { payload } = await encodeInput(name, schema, input);
      const jobOptions = this.#jobOptions(options, payload);
      await this.#prepareTopic(client, this.#topics.get(client) ?? this.#open(client), jobOptions);

      const [message] = encodeBatch([{ ...publishOptions(jobOptions), value: asMessage(payload) }]);
      return { message: message as object, runAt: options.runAt };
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
  return runAt ? { ...others, delayMs: delayUntil(runAt) } : others;
}

const ENQUEUE_OPTIONS = ["runAt", "delayMs", "key", "priority", "ttlMs", "idempotencyKey"] as const;
const OUTBOX_OPTIONS = ["connection", "table", "runAt", "delayMs", "key", "priority"] as const;
const FOLLOW_UP_OPTIONS = ["runAt", "delayMs", "key", "priority", "ttlMs"] as const;
