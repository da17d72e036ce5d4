/** The client: publishing, and the calls on topics, groups, jobs, schedules, exchanges and dead letters. */

import { randomUUID } from "node:crypto";
import { types } from "node:util";

import { checkNames, checkNoOptions, isObject, kindOf, withoutNull } from "../checks.js";
import { checkIdempotencyKey, encodeBatch, PUBLISH_OPTIONS } from "../message.js";
import type { DeadLetter, Message, Outgoing, Published, PublishOptions } from "../message.js";
import { Nodes, type ClientOptions } from "../nodes.js";
import { path, send, transaction, type Request } from "../request.js";
import { shared, shareClasses } from "../copies.js";
import type { Balance, Binding, DeadLetterCounts, Dropped, Exchange, ExchangeType, Group } from "../views.js";
import type { Job, Moved, Schedule, Topic, TopicSummary, Trace } from "../views.js";
import { listDeadLetters, settleRequest, type Selection } from "./dead-letters.js";
import { bindingRequest, createRequest, exchangeRequest, routeRequest } from "./exchanges.js";
import type { ExchangeOptions, Routed, RouteOptions } from "./exchanges.js";
import { cancelJob, changeJobs, checkTopicOf, listJobs, purgeJob, readJob } from "./jobs.js";
import { rescheduleRequest, retryRequest } from "./jobs.js";
import type { CancelOptions, JobChange, JobFilter, JobId, JobOptions, RetryOptions } from "./jobs.js";
import type { ListOptions, Position, WaitOptions } from "./jobs.js";
import { allPages, peek, type PeekOptions } from "./pages.js";
import { pause, type PauseOptions } from "./pause.js";
import { locations, produce, storeOnce, type BatchOptions, type StoredFields } from "./publish.js";
import type { JobQuery } from "./query.js";
import { putSchedule, runSchedule, scheduleRequest, type ScheduleOptions } from "./schedules.js";
import { changeMatches, countJobs, findJobs, type Scope } from "./search.js";
import type { BulkCancelOptions, BulkOptions, BulkResult, JobCount } from "./search.js";
import { withoutUnset, type Settings } from "./settings.js";
import { createTopic, ensureTopic } from "./topics.js";

type SeekTarget = "earliest" | "latest" | Date;

/** Gives the worker access to a client's nodes. */
export function nodesOf(client: Client): Nodes {
  const nodes = nodesByClient.get(client);
  if (!nodes) throw new TypeError("expected a Client of this release of mortarmq");
  return nodes;
}

const nodesByClient = shared("nodes", () => new WeakMap<Client, Nodes>());

/** A client. It connects with its first request, and needs no closing. */
export class Client {
  readonly #nodes: Nodes;

  constructor(options: ClientOptions | string | string[] = {}) {
    if (arguments.length > 1) throw new TypeError("Client takes one argument: pass `{ urls, ...options }`");
    this.#nodes = new Nodes(typeof options === "string" || Array.isArray(options) ? { urls: options } : options);
    nodesByClient.set(this, this.#nodes);
  }

  /**
   * Stores a message once, however often it has to be sent, and resolves when a majority of the nodes has fsynced it.
   *
   * @param value Bytes are stored as they are, a string as UTF-8, and anything else as JSON.
   * @throws {RefusedError} The message was not stored.
   * @throws {OutcomeUnknownError} It may be stored. Publish it again with the error's `idempotencyKey`.
   */
  async publish(topic: string, value: unknown, options: PublishOptions = {}): Promise<Published> {
    checkNoOptions(arguments[3]);
    checkNames(options, PUBLISH_OPTIONS);
    const idempotencyKey = options.idempotencyKey ?? randomUUID();
    const message = { ...options, value, idempotencyKey };
    const [published] = await produce(this.#nodes, topic, [message], idempotencyKey);
    return published as Published;
  }

  /** Stores up to 1,000 messages in a request of up to 16 MiB, all or none. Otherwise like `publish`. */
  async publishBatch(topic: string, messages: readonly Outgoing[], options: BatchOptions = {}): Promise<Published[]> {
    checkNames(options, ["idempotencyKey"]);
    checkIdempotencyKey(options.idempotencyKey);
    if (messages.length === 0) return [];
    const identity = options.idempotencyKey ?? randomUUID();
    return produce(this.#nodes, topic, messages, identity, { headers: { "idempotency-key": encodeURI(identity) } });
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
    return stored && locations(target, stored);
  }

  /** Reads messages without leasing them. */
  async peek(topic: string, options: PeekOptions = {}): Promise<Message[]> {
    return peek(this.#nodes, topic, options);
  }

  /**
   * Creates a topic. Beside the broker's settings, it takes:
   *
   * - `preset`, which supplies the settings that nobody sets. `standard`, the default, keeps key order, and retries for
   *   about a day. `jobs` is the same without order. `simple` has no order, backoff or attempt limit.
   * - `default_group: false`, which omits the group `default`. If nobody reads that, its backlog only grows.
   */
  async createTopic(name: string, settings: Settings = {}): Promise<Topic> {
    checkNoOptions(arguments[2]);
    return createTopic(this.#nodes, name, settings);
  }

  /**
   * Like `createTopic`, but returns an existing topic as it is, and warns of settings that differ.
   *
   * @throws {ConflictError} It differs in a given `preset` or `max_priority`, or lacks a given `order: "key"`,
   * `schema` or `parent`.
   */
  async ensureTopic(name: string, settings: Settings = {}): Promise<Topic> {
    checkNoOptions(arguments[2]);
    return ensureTopic(this.#nodes, name, settings);
  }

  /** A topic with its settings and partitions. */
  async getTopic(name: string): Promise<Topic> {
    return this.#send({ method: "GET", path: path(name) });
  }

  /** All topics on which the credentials have a grant. */
  async listTopics(): Promise<TopicSummary[]> {
    return allPages(this.#nodes, { method: "GET", path: "/topics" }, "topics");
  }

  /**
   * Changes settings of a topic, all or none. `null` unsets one. Its groups follow, unless they set their own.
   *
   * `schema` adds a schema version. With `schema_force: true`, an admin can add one that is not backward compatible.
   */
  async updateTopic(name: string, settings: Settings): Promise<Topic> {
    checkNoOptions(arguments[2]);
    return this.#send({ method: "PATCH", path: path(name), body: settings });
  }

  /** Deletes a topic with its messages, groups and dead letters. */
  async deleteTopic(name: string): Promise<void> {
    checkNoOptions(arguments[1]);
    await this.#send({ method: "DELETE", path: path(name), isRepeatable: false });
  }

  /**
   * Creates a group, or else `default`. Its `start` is "earliest" (the default), "latest", or sequences by partition.
   *
   * @throws {ConflictError} It exists, and differs in a given setting. Otherwise an existing group keeps its position.
   */
  createGroup(topic: string, group: string, settings?: Settings): Promise<Group>;
  createGroup(topic: string, settings: Settings): Promise<Group>;
  async createGroup(topic: string, group: string | Settings, settings: Settings = {}): Promise<Group> {
    if (isObject(group)) return this.createGroup(topic, "default", lastArgument(group, settings));
    checkNoOptions(arguments[3]);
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

  /** Changes settings of a group, or else of `default`, all or none. `null` unsets one, so that it follows the topic. */
  updateGroup(topic: string, group: string, settings: Settings): Promise<Group>;
  updateGroup(topic: string, settings: Settings): Promise<Group>;
  async updateGroup(topic: string, group: string | Settings, settings?: Settings): Promise<Group> {
    if (isObject(group)) return this.updateGroup(topic, "default", lastArgument(group, settings));
    checkNoOptions(arguments[3]);
    return this.#send({ method: "PATCH", path: path(topic, "groups", group), body: settings });
  }

  /** Deletes a group, and drops its unsettled messages. */
  async deleteGroup(topic: string, group: string): Promise<Dropped> {
    checkNoOptions(arguments[2]);
    return this.#send({ method: "DELETE", path: path(topic, "groups", group), isRepeatable: false });
  }

  /** Moves a group, or else `default`. Moving back delivers settled messages again, and forward drops messages. */
  seek(topic: string, group: string, to: SeekTarget): Promise<Moved>;
  seek(topic: string, to: SeekTarget): Promise<Moved>;
  async seek(topic: string, ...rest: [string, SeekTarget] | [SeekTarget]): Promise<Moved> {
    checkNoOptions(arguments[3]);
    const [group, to] = rest.length === 1 ? ["default", ...rest] : rest;
    const body = types.isDate(to) ? { time_ms: to.getTime() } : { to };
    return this.#send({ method: "POST", path: path(topic, "groups", group, "seek"), body, isRepeatable: false });
  }

  /** Drops the unsettled messages of one group, or of all. */
  async purge(topic: string, group?: string): Promise<Dropped> {
    checkNoOptions(arguments[2]);
    return this.#send({ method: "POST", path: path(topic, "purge"), body: { group }, isRepeatable: false });
  }

  /** The dead letters that nobody has redriven, purged or acked. */
  async listDeadLetters(topic: string, options: PeekOptions = {}): Promise<DeadLetter[]> {
    return listDeadLetters(this.#nodes, topic, options);
  }

  /** Returns dead letters to the groups in which they failed. Resolves when all are processed. */
  async redrive(topic: string, selection: Selection = {}): Promise<DeadLetterCounts> {
    checkNoOptions(arguments[2]);
    return this.#send(settleRequest(topic, "redrive", selection));
  }

  /** Drops dead letters. */
  async purgeDeadLetters(topic: string, selection: Selection = {}): Promise<DeadLetterCounts> {
    checkNoOptions(arguments[2]);
    return this.#send(settleRequest(topic, "purge", selection));
  }

  /** The history of a message, with the cause of every delivery. */
  async trace(topic: string, position: Position): Promise<Trace> {
    const { partition, sequence } = position;
    if ("deduplicated" in position) checkTopicOf(position, topic);
    return this.#send({ method: "GET", path: path(topic, "trace"), query: { partition, sequence } });
  }

  /** The counters of every group, link and exchange, or those of one topic, from one snapshot. */
  async balance(topic?: string): Promise<Balance> {
    return this.#send({ method: "GET", path: "/balance", query: { topic } });
  }

  /** The state of a job, with its due time, attempts, last error and result. It can wait for the job's end. */
  job(id: JobId, options?: WaitOptions): Promise<Job>;
  job(topic: string, position: Position, options?: WaitOptions): Promise<Job>;
  async job(...args: unknown[]): Promise<Job> {
    return readJob(this.#nodes, args);
  }

  /**
   * Drops a waiting job, so that its group does not run it. It also succeeds if the job is already canceled.
   *
   * @throws {JobConflictError} The job has ended, or it is running and `running` is not set.
   */
  cancel(id: JobId, options?: CancelOptions): Promise<Job>;
  cancel(topic: string, position: Position, options?: CancelOptions): Promise<Job>;
  async cancel(...args: unknown[]): Promise<Job> {
    return cancelJob(this.#nodes, args);
  }

  /**
   * Makes a waiting job due `delayMs` from now.
   *
   * @throws {JobConflictError} The job is running or has ended.
   */
  reschedule(id: JobId, delayMs: number, options?: JobOptions): Promise<Job>;
  reschedule(topic: string, position: Position, delayMs: number, options?: JobOptions): Promise<Job>;
  async reschedule(...args: unknown[]): Promise<Job> {
    const isById = typeof args[1] === "number" && typeof args[2] !== "number";
    const [delayMs] = args.splice(isById ? 1 : 2, 1);
    return this.#send(rescheduleRequest(args, delayMs as number));
  }

  /** Ends the delay or backoff of a job. It still waits for its turn. Otherwise like `reschedule`. */
  runNow(id: JobId, options?: JobOptions): Promise<Job>;
  runNow(topic: string, position: Position, options?: JobOptions): Promise<Job>;
  async runNow(...args: unknown[]): Promise<Job> {
    return this.#send(rescheduleRequest(args, 0));
  }

  /**
   * Redrives a dead job. It keeps its id, and its attempts start again.
   *
   * @throws {JobConflictError} The job is not dead.
   */
  retry(id: JobId, options?: RetryOptions): Promise<Job>;
  retry(topic: string, position: Position, options?: RetryOptions): Promise<Job>;
  async retry(...args: unknown[]): Promise<Job> {
    return this.#send(retryRequest(args));
  }

  /**
   * Drops the dead letter of a job, so that it cannot be retried. It also succeeds if the job is already purged.
   *
   * @throws {JobConflictError} The job is not dead.
   */
  purgeJob(id: JobId, options?: JobOptions): Promise<Job>;
  purgeJob(topic: string, position: Position, options?: JobOptions): Promise<Job>;
  async purgeJob(...args: unknown[]): Promise<Job> {
    return purgeJob(this.#nodes, args);
  }

  /** The jobs of a group in one state, by position. It requests each page when the loop reaches it. */
  listJobs(topic: string, state: JobFilter, options: ListOptions = {}): AsyncGenerator<Job, void> {
    return listJobs(this.#nodes, topic, state, options);
  }

  /** Like `cancel`, for up to 1,000 jobs. It returns the outcome of each, and does not throw if some fail. */
  async cancelBatch(ids: readonly JobId[], options: CancelOptions = {}): Promise<JobChange[]> {
    return changeJobs(this.#nodes, "cancel", ids, options);
  }

  /** Like `runNow`, for up to 1,000 jobs. It returns the outcome of each, and does not throw if some fail. */
  async runNowBatch(ids: readonly JobId[], options: JobOptions = {}): Promise<JobChange[]> {
    return changeJobs(this.#nodes, "reschedule", ids, options);
  }

  /** Like `retry`, for up to 1,000 jobs. It returns the outcome of each, and does not throw if some fail. */
  async retryBatch(ids: readonly JobId[], options: JobOptions = {}): Promise<JobChange[]> {
    return changeJobs(this.#nodes, "retry", ids, options);
  }

  /**
   * The retained jobs of a group that match, newest first, each with its `message`. It reads a page at a time.
   *
   * @throws {IncompleteSearchError} Some jobs could not be searched. It follows the jobs that were found.
   */
  findJobs(topic: string, query: JobQuery & JobOptions = {}): AsyncGenerator<Job, void> {
    return findJobs(...this.#scopeOf(topic, query, arguments[2]));
  }

  /** The number of jobs that `findJobs` would find, by state and by error. */
  async countJobs(topic: string, query: JobQuery & JobOptions = {}): Promise<JobCount> {
    return countJobs(...this.#scopeOf(topic, query, arguments[2]));
  }

  /**
   * Runs all dead jobs that match again, each at most once. It leaves out those that die after its start.
   * Without a condition, it needs `all`. A job that cannot be changed is in the result's `failed`.
   *
   * @throws {IncompleteSearchError} Some jobs could not be searched. The others are changed.
   */
  async retryJobs(topic: string, options: BulkOptions & JobOptions): Promise<BulkResult> {
    return changeMatches("retry", ...this.#scopeOf(topic, options, arguments[2]));
  }

  /** Cancels all waiting jobs that match, and with `running` the running ones too. Otherwise like `retryJobs`. */
  async cancelJobs(topic: string, options: BulkCancelOptions & JobOptions): Promise<BulkResult> {
    return changeMatches("cancel", ...this.#scopeOf(topic, options, arguments[2]));
  }

  /** Purges all dead jobs that match, so that they cannot be retried. Otherwise like `retryJobs`. */
  async purgeJobs(topic: string, options: BulkOptions & JobOptions): Promise<BulkResult> {
    return changeMatches("purge", ...this.#scopeOf(topic, options, arguments[2]));
  }

  /** Stops deliveries to a group, or else to `default`. Publishing continues, and workers finish what they hold. */
  pause(topic: string, group?: string, options?: PauseOptions): Promise<Group>;
  pause(topic: string, options: PauseOptions): Promise<Group>;
  async pause(topic: string, ...rest: unknown[]): Promise<Group> {
    return pause(this.#nodes, topic, rest);
  }

  /** Ends a pause. */
  async resume(topic: string, group = "default"): Promise<Group> {
    checkNoOptions(arguments[2]);
    return this.#send({ method: "POST", path: path(topic, "groups", group, "resume") });
  }

  /** Creates or replaces a schedule, which publishes `value` once per occurrence. A repeat changes nothing. */
  async setSchedule(topic: string, name: string, value: unknown, options: ScheduleOptions): Promise<Schedule> {
    checkNoOptions(arguments[4]);
    return putSchedule(this.#nodes, scheduleRequest(topic, name, value, options));
  }

  /** A schedule with its next occurrence and counters. */
  async getSchedule(topic: string, name: string): Promise<Schedule> {
    return this.#send({ method: "GET", path: path(topic, "schedules", name) });
  }

  /**
   * The schedules of a topic, or of all topics on which the credentials have a grant.
   * `prefix` lists only the topic's schedules whose names start with it.
   */
  async schedules(topic?: string, options: { prefix?: string } = {}): Promise<Schedule[]> {
    checkNames(options, ["prefix"]);
    const { prefix } = options;
    if (prefix !== undefined && topic === undefined) throw new TypeError("prefix needs a topic");

    const route = topic === undefined ? "/schedules" : path(topic, "schedules");
    return allPages(this.#nodes, { method: "GET", path: route, query: { prefix } }, "schedules");
  }

  /** Stops a schedule from publishing. `setSchedule` leaves it paused. */
  async pauseSchedule(topic: string, name: string): Promise<Schedule> {
    checkNoOptions(arguments[2]);
    return this.#send({ method: "POST", path: path(topic, "schedules", name, "pause") });
  }

  /** Ends the pause of a schedule. */
  async resumeSchedule(topic: string, name: string): Promise<Schedule> {
    checkNoOptions(arguments[2]);
    return this.#send({ method: "POST", path: path(topic, "schedules", name, "resume") });
  }

  /** Publishes the message of a schedule now. Otherwise like `publish`. */
  async runSchedule(topic: string, name: string, options: { idempotencyKey?: string } = {}): Promise<Published> {
    return runSchedule(this.#nodes, topic, name, options);
  }

  /** Deletes a schedule. The messages that it has published stay. */
  async deleteSchedule(topic: string, name: string): Promise<void> {
    checkNoOptions(arguments[2]);
    await this.#send({ method: "DELETE", path: path(topic, "schedules", name), isRepeatable: false });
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
    const request = routeRequest(exchange, value, { ...options, idempotencyKey });
    const { copies, deduplicated } = await storeOnce<Routed>(this.#nodes, request, idempotencyKey);
    return { copies, deduplicated };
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
    return allPages(this.#nodes, exchangeRequest("GET"), "exchanges");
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
    return allPages(this.#nodes, exchangeRequest("GET", source, "bindings"), "bindings");
  }

  /** Returns the scope, and the other options. */
  #scopeOf<T extends JobOptions>(topic: string, options = {} as T, surplus?: unknown): [Scope, Omit<T, "group">] {
    checkNoOptions(surplus);
    if (!isObject(options)) throw new TypeError(`the options must be an object, not ${kindOf(options)}`);
    const { group, ...others } = options;
    const topics = (): Promise<string[]> => Promise.resolve([topic]);
    return [{ nodes: this.#nodes, topics, group: withoutNull(group), option: "group" }, others];
  }

  #send<T>(request: Request): Promise<T> {
    return send(this.#nodes, request);
  }
}

/** Returns the settings of a call that names no group, and refuses any that follow them. */
function lastArgument(settings: Settings, surplus: unknown): Settings {
  if (typeof surplus === "string") throw new TypeError("the group must come before the settings");
  checkNoOptions(surplus);
  return settings;
}

shareClasses({ Client });
