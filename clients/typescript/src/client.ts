/** The client: publishing, and the calls on topics, groups, jobs, schedules, exchanges and dead letters. */

import { randomUUID } from "node:crypto";

import { checkJson, checkNames, checkNoOptions, warn, warnOfOptions } from "./checks.js";
import { Combiner } from "./combine.js";
import { ConflictError, InvalidRequestError, JobConflictError, OutcomeUnknownError } from "./errors.js";
import { bindingRequest, createRequest, exchangeRequest, routeRequest } from "./exchanges.js";
import type { ExchangeOptions, Routed, RouteOptions } from "./exchanges.js";
import { jobRequest, scheduleRequest, type JobOptions, type Position, type ScheduleOptions } from "./jobs.js";
import { checkIdempotencyKey, encodeBatch, Message, PUBLISH_OPTIONS, wholeMs } from "./message.js";
import type { DeadLetter, MessageFields, Outgoing, Published, PublishOptions } from "./message.js";
import { Nodes, type ClientOptions } from "./nodes.js";
import { path, send, transaction, type Request } from "./request.js";
import { checkExisting } from "./settings.js";
import type {
  Balance,
  Binding,
  DeadLetterCounts,
  Dropped,
  Exchange,
  ExchangeType,
  Group,
  Job,
  Moved,
  Schedule,
  Topic,
  TopicSummary,
  Trace,
} from "./views.js";

/** Topic or group settings under the broker's names, such as `{ partitions: 1, lease_ms: "2m" }`. */
export type Settings = Record<string, unknown>;

export interface BatchOptions {
  /** As for one message. It applies to each message without its own, by its index. */
  idempotencyKey?: string;
}

export interface PeekOptions {
  /** By default, one partition after another. */
  partition?: number;
  /** The first sequence. */
  start?: number;
  /** 100 by default. */
  limit?: number;
}

/** Selects dead letters. Without any field, it selects all. */
export interface Selection {
  partition?: number;
  sequences?: number[];
  reason?: "nacked" | "lease_expired" | "consumer_lost" | "rejected" | "ttl" | "overflow";
  limit?: number;
  /** Dead letters per second. */
  rate?: number;
  /** How long to wait for a group that is full. */
  waitMs?: number;
  dryRun?: boolean;
}

interface StoredFields {
  messages: { partition: number; offset: number; deduplicated?: true }[];
}

interface DeadLetterFields extends Pick<DeadLetter, "reason" | "error" | "attempts"> {
  message: MessageFields;
  origin: { path: string; partition: number; sequence: number };
  standing: string;
}

interface DeadLetterPage {
  dead_letters: DeadLetterFields[];
  dead_letter_queue?: string;
}

/** Gives the worker access to a client's nodes. */
export let nodesOf: (client: Client) => Nodes;

/** A client. It connects with its first request, and needs no closing. */
export class Client {
  readonly #nodes: Nodes;
  readonly #combiner = new Combiner();

  static {
    nodesOf = (client) => client.#nodes;
  }

  constructor(options: ClientOptions | string | string[] = {}) {
    if (arguments.length > 1) throw new TypeError("Client takes one argument: pass `{ urls, ...options }`");
    this.#nodes = new Nodes(typeof options === "string" || Array.isArray(options) ? { urls: options } : options);
  }

  /**
   * Stores a message once, however often it has to be sent, and resolves when a majority of the nodes has fsynced it.
   *
   * @param value Bytes are stored as they are, a string as UTF-8, and anything else as JSON.
   * @throws {RefusedError} The message was not stored.
   * @throws {OutcomeUnknownError} It may be stored. Publish it again with the error's `idempotencyKey`.
   */
  async publish(topic: string, value: unknown, options: PublishOptions = {}): Promise<Published> {
    warnOfOptions(arguments[3]);
    checkNames(options, PUBLISH_OPTIONS);
    const idempotencyKey = options.idempotencyKey ?? randomUUID();
    const message = { ...options, value, idempotencyKey };
    const [published] = await this.#produce(topic, [message], idempotencyKey, { combiner: this.#combiner });
    return published as Published;
  }

  /** Stores up to 1,000 messages in a request of up to 16 MiB, all or none. Otherwise like `publish`. */
  async publishBatch(topic: string, messages: readonly Outgoing[], options: BatchOptions = {}): Promise<Published[]> {
    checkNames(options, ["idempotencyKey"]);
    checkIdempotencyKey(options.idempotencyKey);
    if (messages.length === 0) return [];
    const identity = options.idempotencyKey ?? randomUUID();
    return this.#produce(topic, messages, identity, { headers: { "idempotency-key": encodeURI(identity) } });
  }

  /**
   * Acks 1 to 100 messages of `source` and stores a batch in `target`, in one commit. A handler returns `Publish`.
   *
   * @returns The locations, or `undefined` if the response with them was lost and a retry has confirmed the commit.
   * @throws {RefusedError} This call acked and stored nothing. It is a `StaleLeaseError` if a lease has ended.
   * @throws {OutcomeUnknownError} It may be committed. Repeat the call, and see `StaleLeaseError.committed`.
   */
  async ackAndPublish(
    source: string,
    receiptHandles: readonly string[],
    target: string,
    messages: readonly Outgoing[],
    options: { group?: string } = {},
  ): Promise<Published[] | undefined> {
    checkNames(options, ["group"]);
    if (!Array.isArray(receiptHandles)) throw new TypeError("receiptHandles must be an array of handles");
    const request = transaction(source, options.group ?? "default", receiptHandles, target, encodeBatch(messages));
    const stored = await this.#send<StoredFields | undefined>(request);
    return stored && locations(stored);
  }

  /** Reads messages without leasing them. */
  async peek(topic: string, options: PeekOptions = {}): Promise<Message[]> {
    return this.#read(topic, "peek", options, ({ messages }: { messages: MessageFields[] }) => ({
      items: messages.map((fields) => new Message(fields)),
      last: messages.at(-1),
    }));
  }

  /**
   * Creates a topic. Beside the broker's settings, it takes:
   *
   * - `preset`, which supplies the settings that nobody sets. `standard`, the default, keeps key order, backs off, and
   *   dead-letters a message after five attempts. `simple` has no order, backoff or attempt limit.
   * - `default_group: false`, which omits the group `default`. If nobody reads that, its backlog only grows.
   */
  async createTopic(name: string, settings: Settings = {}): Promise<Topic> {
    warnOfOptions(arguments[2]);
    const { preset = "standard", ...others } = withoutUnset(settings);
    if (others.default_group === true) delete others.default_group;

    try {
      return await this.#send({ method: "POST", path: "/topics", body: { preset, ...others, name } });
    } catch (error) {
      const fallback = PRESET_SETTINGS.get(preset);
      if (!(fallback && error instanceof InvalidRequestError && error.problem.includes('"preset"'))) throw error;

      // Under such a broker's own default, one slow message would stop its partition.
      return this.#send({
        method: "POST",
        path: "/topics",
        body: { max_acked_ahead: 0, ...fallback, ...others, name },
      });
    }
  }

  /**
   * Like `createTopic`, but returns an existing topic as it is, and warns of settings that differ.
   *
   * @throws {ConflictError} It differs in a given `preset` or `max_priority`.
   */
  async ensureTopic(name: string, settings: Settings = {}): Promise<Topic> {
    warnOfOptions(arguments[2]);
    try {
      return await this.createTopic(name, settings);
    } catch (error) {
      const last = error instanceof OutcomeUnknownError ? error.cause : error;
      if (!(last instanceof ConflictError && last.code === "TOPIC_EXISTS_MISMATCH")) throw error;
    }

    const topic = await this.getTopic(name);
    checkExisting(topic, withoutUnset(settings));
    return topic;
  }

  /** A topic with its settings and partitions. */
  async getTopic(name: string): Promise<Topic> {
    return this.#send({ method: "GET", path: path(name) });
  }

  /** All topics on which the credentials have a grant. */
  async listTopics(): Promise<TopicSummary[]> {
    return this.#allPages({ method: "GET", path: "/topics" }, "topics");
  }

  /**
   * Changes settings of a topic, all or none. `null` unsets one. Its groups follow, unless they set their own.
   *
   * `schema` adds a schema version. With `schema_force: true`, an admin can add one that is not backward compatible.
   */
  async updateTopic(name: string, settings: Settings): Promise<Topic> {
    warnOfOptions(arguments[2]);
    return this.#send({ method: "PATCH", path: path(name), body: settings });
  }

  /** Deletes a topic with its messages, groups and dead letters. */
  async deleteTopic(name: string): Promise<void> {
    checkNoOptions(arguments[1]);
    await this.#send({ method: "DELETE", path: path(name), isRepeatable: false });
  }

  /**
   * Creates a group with settings. Its `start` is "earliest" (the default), "latest", or sequences by partition.
   *
   * @throws {ConflictError} It exists, and differs in a given setting. Otherwise an existing group keeps its position.
   */
  async createGroup(topic: string, group: string, settings: Settings = {}): Promise<Group> {
    warnOfOptions(arguments[3]);
    return this.#send({ method: "PUT", path: path(topic, "groups", group), body: withoutUnset(settings) });
  }

  /** A consumer group with its counters and settings. */
  async getGroup(topic: string, group = "default"): Promise<Group> {
    return this.#send({ method: "GET", path: path(topic, "groups", group) });
  }

  /** The consumer groups of a topic. */
  async listGroups(topic: string): Promise<Group[]> {
    return (await this.#send<{ groups: Group[] }>({ method: "GET", path: path(topic, "groups") })).groups;
  }

  /** Changes settings of a group, all or none. `null` unsets one, so that it follows the topic. */
  async updateGroup(topic: string, group: string, settings: Settings): Promise<Group> {
    warnOfOptions(arguments[3]);
    return this.#send({ method: "PATCH", path: path(topic, "groups", group), body: settings });
  }

  /** Deletes a group, and drops its unsettled messages. */
  async deleteGroup(topic: string, group: string): Promise<Dropped> {
    checkNoOptions(arguments[2]);
    return this.#send({ method: "DELETE", path: path(topic, "groups", group), isRepeatable: false });
  }

  /** Moves a group. Moving back delivers settled messages again, and moving forward drops messages. */
  async seek(topic: string, group: string, to: "earliest" | "latest" | Date): Promise<Moved> {
    checkNoOptions(arguments[3]);
    const body = to instanceof Date ? { time_ms: to.getTime() } : { to };
    return this.#send({ method: "POST", path: path(topic, "groups", group, "seek"), body, isRepeatable: false });
  }

  /** Drops the unsettled messages of one group, or of all. */
  async purge(topic: string, group?: string): Promise<Dropped> {
    checkNoOptions(arguments[2]);
    return this.#send({ method: "POST", path: path(topic, "purge"), body: { group }, isRepeatable: false });
  }

  /** The dead letters that nobody has redriven, purged or acked. */
  async listDeadLetters(topic: string, options: PeekOptions = {}): Promise<DeadLetter[]> {
    let target: string | undefined;
    const found = await this.#read(topic, "dlq", options, (body: DeadLetterPage) => {
      target = body.dead_letter_queue;
      const unsettled = body.dead_letters.filter(({ standing }) =>
        ["pending", "leased", "scheduled"].includes(standing),
      );
      return { items: unsettled.map(deadLetter), last: body.dead_letters.at(-1)?.message };
    });

    if (target)
      warn(`${topic}/default: a redrive policy moves its dead letters to the topic ${target}; read them there`);
    return found;
  }

  /** Returns dead letters to the groups in which they failed. Resolves when all are processed. */
  async redrive(topic: string, selection: Selection = {}): Promise<DeadLetterCounts> {
    warnOfOptions(arguments[2]);
    return this.#settleDeadLetters(topic, "redrive", selection);
  }

  /** Drops dead letters. */
  async purgeDeadLetters(topic: string, selection: Selection = {}): Promise<DeadLetterCounts> {
    checkNoOptions(arguments[2]);
    return this.#settleDeadLetters(topic, "purge", selection);
  }

  /** The history of a message, with the cause of every delivery. */
  async trace(topic: string, { partition, sequence }: { partition: number; sequence: number }): Promise<Trace> {
    return this.#send({ method: "GET", path: path(topic, "trace"), query: { partition, sequence } });
  }

  /** The counters of every group, link and exchange, or those of one topic, from one snapshot. */
  async balance(topic?: string): Promise<Balance> {
    return this.#send({ method: "GET", path: "/balance", query: { topic } });
  }

  /** The state of a job, with its due time, attempts and last error. */
  async job(topic: string, position: Position, options: JobOptions = {}): Promise<Job> {
    return this.#send(jobRequest(topic, position, options));
  }

  /**
   * Drops a waiting job, so that its group does not run it. It also succeeds if the job is already canceled.
   *
   * @throws {JobConflictError} The job is running or has ended.
   */
  async cancel(topic: string, position: Position, options: JobOptions = {}): Promise<Job> {
    try {
      return await this.#send(jobRequest(topic, position, options, "cancel"));
    } catch (error) {
      const last = error instanceof OutcomeUnknownError ? error.cause : error;
      if (last instanceof JobConflictError && last.state === "canceled") return last.job;
      throw error;
    }
  }

  /**
   * Makes a waiting job due `delayMs` from now.
   *
   * @throws {JobConflictError} The job is running or has ended.
   */
  async reschedule(topic: string, position: Position, delayMs: number, options: JobOptions = {}): Promise<Job> {
    const request = jobRequest(topic, position, options, "reschedule");
    return this.#send({ ...request, query: { ...request.query, delay_ms: wholeMs("delayMs", delayMs) } });
  }

  /** Ends the delay or backoff of a job. It still waits for its turn. Otherwise like `reschedule`. */
  async runNow(topic: string, position: Position, options: JobOptions = {}): Promise<Job> {
    return this.reschedule(topic, position, 0, options);
  }

  /** Stops deliveries to a group. Publishing continues, and workers finish the messages that they hold. */
  async pause(topic: string, group = "default"): Promise<Group> {
    checkNoOptions(arguments[2]);
    return this.#send({ method: "POST", path: path(topic, "groups", group, "pause"), isNewRoute: true });
  }

  /** Ends a pause. */
  async resume(topic: string, group = "default"): Promise<Group> {
    checkNoOptions(arguments[2]);
    return this.#send({ method: "POST", path: path(topic, "groups", group, "resume"), isNewRoute: true });
  }

  /** Creates or replaces a schedule, which publishes `value` once per occurrence. A repeat changes nothing. */
  async setSchedule(topic: string, name: string, value: unknown, options: ScheduleOptions): Promise<Schedule> {
    checkNoOptions(arguments[4]);
    return this.#send(scheduleRequest(topic, name, value, options));
  }

  /** A schedule with its next occurrence and counters. */
  async getSchedule(topic: string, name: string): Promise<Schedule> {
    return this.#send({ method: "GET", path: path(topic, "schedules", name), isNewRoute: true });
  }

  /** The schedules of a topic, or of all topics on which the credentials have a grant. */
  async schedules(topic?: string): Promise<Schedule[]> {
    const route = topic === undefined ? "/schedules" : path(topic, "schedules");
    return this.#allPages({ method: "GET", path: route, isNewRoute: true }, "schedules");
  }

  /** Deletes a schedule. The messages that it has published stay. */
  async deleteSchedule(topic: string, name: string): Promise<void> {
    checkNoOptions(arguments[2]);
    await this.#send({ method: "DELETE", path: path(topic, "schedules", name), isRepeatable: false, isNewRoute: true });
  }

  /**
   * Publishes to an exchange, which stores a copy in every matching topic, or in none. Otherwise like `publish`.
   *
   * @throws {ConflictError} With the code `NO_ROUTE`, no topic matches.
   */
  async route(exchange: string, value: unknown, options: RouteOptions = {}): Promise<Routed> {
    checkNoOptions(arguments[3]);
    checkNames(options, ["routingKey", "mandatory", ...PUBLISH_OPTIONS]);
    const idempotencyKey = options.idempotencyKey ?? randomUUID();
    return this.#storeOnce(routeRequest(exchange, value, { ...options, idempotencyKey }), idempotencyKey);
  }

  /**
   * Creates an exchange, or returns an identical one.
   *
   * @throws {ConflictError} It exists with another type or other options.
   */
  async createExchange(name: string, type: ExchangeType, options: ExchangeOptions = {}): Promise<Exchange> {
    return this.#send(createRequest(name, type, options));
  }

  /** An exchange with its options and counters. */
  async getExchange(name: string): Promise<Exchange> {
    return this.#send(exchangeRequest("GET", name));
  }

  /** All exchanges on which the credentials have a grant. */
  async listExchanges(): Promise<Exchange[]> {
    return this.#allPages(exchangeRequest("GET"), "exchanges");
  }

  /** Deletes an exchange, and the bindings that lead from or to it. The messages that it has routed stay. */
  async deleteExchange(name: string): Promise<void> {
    checkNoOptions(arguments[1]);
    await this.#send({ ...exchangeRequest("DELETE", name), isRepeatable: false });
  }

  /** Makes the exchange `source` pass matching messages to a topic or another exchange. A repeat changes nothing. */
  async bind(source: string, binding: Binding): Promise<void> {
    checkNoOptions(arguments[2]);
    await this.#send(bindingRequest(source, "bind", binding));
  }

  /** Removes the binding that `bind` created with the same arguments, if it exists. */
  async unbind(source: string, binding: Binding): Promise<void> {
    checkNoOptions(arguments[2]);
    await this.#send(bindingRequest(source, "unbind", binding));
  }

  /** The bindings that lead from an exchange. */
  async listBindings(source: string): Promise<Binding[]> {
    return this.#allPages(exchangeRequest("GET", source, "bindings"), "bindings");
  }

  #send<T>(request: Request): Promise<T> {
    return send(this.#nodes, request);
  }

  async #allPages<T>(request: Request, field: string): Promise<T[]> {
    const items: T[] = [];
    for (let token: string | undefined; token !== "";) {
      const query = { limit: PAGE_MAX, page_token: token };
      const page = await this.#send<Record<string, T[]> & { next_page_token: string }>({ ...request, query });
      items.push(...(page[field] as T[]));
      token = page.next_page_token;
    }
    return items;
  }

  async #produce(
    topic: string,
    messages: readonly Outgoing[],
    identity: string,
    options: Pick<Request, "headers" | "combiner">,
  ): Promise<Published[]> {
    const body = { messages: encodeBatch(messages) };
    const request: Request = {
      method: "POST",
      path: path(topic, "produce", "batch"),
      body,
      span: { topic },
      ...options,
    };
    return locations(await this.#storeOnce(request, identity));
  }

  /** Sends a publish. If its outcome is unknown, the error names its idempotency key. */
  async #storeOnce<T>(request: Request, identity: string): Promise<T> {
    try {
      return await this.#send(request);
    } catch (error) {
      if (!(error instanceof OutcomeUnknownError)) throw error;
      const { problem, code, status, cause } = error;
      const remedy = `It may be stored: publish it again with idempotencyKey ${JSON.stringify(identity)} to store it only once.`;
      const unknown = new OutcomeUnknownError(problem, { code, status, cause, remedy });
      unknown.idempotencyKey = identity;
      throw unknown;
    }
  }

  async #read<T>(
    topic: string,
    route: string,
    options: PeekOptions,
    parse: (page: never) => { items: T[]; last: MessageFields | undefined },
  ): Promise<T[]> {
    checkNames(options, ["partition", "start", "limit"]);
    const { partition: only, start = 1, limit = 100 } = options;
    if (!(limit >= 0)) throw new RangeError(`limit must be at least 0, not ${limit}`);
    const partitions = only === undefined ? Array((await this.getTopic(topic)).partitions).keys() : [only];
    const found: T[] = [];
    for (const partition of partitions) {
      for (let from = start; found.length < limit;) {
        const query = { partition, from, max: Math.min(Math.max(limit, 100), PAGE_MAX), payload_encoding: "base64" };
        const { items, last } = parse(await this.#send<never>({ method: "GET", path: path(topic, route), query }));
        if (!last) break;
        found.push(...items);
        from = last.sequence + 1;
      }
    }
    return found.slice(0, limit);
  }

  #settleDeadLetters(topic: string, action: string, selection: Selection): Promise<DeadLetterCounts> {
    checkNames(selection, ["partition", "sequences", "reason", "limit", "rate", "waitMs", "dryRun"], "the selection");
    const { waitMs, dryRun, ...others } = selection;
    const body = { wait_ms: waitMs, dry_run: dryRun, ...others, action };
    return this.#send({ method: "POST", path: path(topic, "dlq"), body, isRepeatable: false, waitMs: Infinity });
  }
}

function locations({ messages }: StoredFields): Published[] {
  return messages.map(({ partition, offset, deduplicated = false }) => {
    return { partition, sequence: offset + 1, deduplicated };
  });
}

function deadLetter({ message, origin, reason, error, attempts }: DeadLetterFields): DeadLetter {
  const { partition, sequence } = origin;
  const group = origin.path.slice(origin.path.indexOf("/") + 1);
  return { message: new Message(message), group, partition, sequence, reason, error, attempts };
}

function withoutUnset(settings: Settings): Settings {
  checkJson(settings, "settings");
  return Object.fromEntries(
    Object.entries({ ...settings }).filter(([, value]) => value !== undefined && value !== null),
  );
}

/** The presets, for a broker from before `apply_version` 3. */
const PRESET_SETTINGS = new Map<unknown, Settings>([
  ["standard", { order: "key", max_attempts: 5, retry_backoff_base_ms: 1000, retry_backoff_max_ms: 30_000 }],
  ["simple", {}],
]);
const PAGE_MAX = 1000;
