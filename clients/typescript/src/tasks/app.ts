/** The tasks of an application, with the client that they use. */

import { checkNames, checkNoOptions, isObject } from "../checks.js";
import { Client, nodesOf } from "../client/index.js";
import { idOf } from "../client/jobs.js";
import type { JobQuery } from "../client/query.js";
import { redirected, refusing } from "../client/redirect.js";
import { changeMatches, countJobs, findJobs } from "../client/search.js";
import type { BulkCancelOptions, BulkOptions, BulkResult, JobCount } from "../client/search.js";
import { PARENT, type SupervisedOptions } from "../command/protocol.js";
import { checkLogger, type Logger } from "../dispatcher/log.js";
import { CLIENT_OPTIONS, type ClientOptions } from "../nodes.js";
import type { Middleware, ProvidedBy } from "../runner/middleware.js";
import { shareClasses } from "../copies.js";
import type { StandardSchema } from "./input.js";
import { JobHandle } from "./job.js";
import { listed, type ListedJob } from "./listing.js";
import { checkOptions, type TaskOptions } from "./options.js";
import { Registry, type Hook } from "./registry.js";
import { checkRemoteOptions, type RemoteOptions } from "./remote.js";
import { scopeOf, type TaskCondition } from "./search.js";
import type { StoreOptions } from "./store/codec.js";
import { createRemote, createTask, type Definition, type RemoteTask, type RunningJob, type Task } from "./task.js";
import type { DeadHandler } from "./worker/dead.js";
import { drain, type DrainOptions } from "./worker/drain.js";
import { TaskWorker, type RunOptions } from "./worker/index.js";

export interface AppOptions extends StoreOptions {
  /**
   * Keeps its tasks apart from those of other apps: in the app `billing`, the task `charge` is `billing.charge`.
   * For a broker on another host or with credentials it is required. `null` shares the plain names of topics.
   */
  name?: string | null;
  /** The default of `run` and `drain`, which `mortarmq-worker` uses too; `console` by default. */
  logger?: Logger;
}

export interface AppStore {
  /** Deletes the stored values of all jobs with this key. A running job can store more, so cancel those first. */
  erase(options: { key: string }): Promise<void>;
}

/** An omitted input arrives as `{}`, so the types allow it only for a function without one. */
type TaskOf<Input, Result, Decoded, Provided> = Task<Exclude<Input, undefined>, Awaited<Result>, Decoded, Provided>;

/** It connects with its first request, and needs no closing. `Provided` has the values of its middleware. */
export class App<Provided = object> {
  #client: Client;
  readonly #logger: Logger | undefined;
  readonly #registry: Registry;

  /** Takes a client, or the argument for a new one. By default it uses `MORTARMQ_URL`, or the local node. */
  constructor(client: Client | (ClientOptions & AppOptions) | string | string[] = {}, options: AppOptions = {}) {
    checkNoOptions(arguments[2]);
    checkNames(options, APP_OPTIONS);
    if (isObject(client) && !(client instanceof Client)) {
      // It has no enumerable properties, so it would pass for empty options, and select the default broker.
      if ("publish" in client) throw new TypeError("App needs a Client of this release of mortarmq");
      checkNames(client as ClientOptions & AppOptions, [...APP_OPTIONS, ...CLIENT_OPTIONS]);
      const twice = APP_OPTIONS.find((name) => name in options && name in (client as object));
      if (twice) throw new TypeError(`${twice} is in both arguments of App`);

      const { name, logger, store, inlineBytes, ...others } = { ...options, ...(client as ClientOptions & AppOptions) };
      options = { name, logger, store, inlineBytes };
      client = others;
    }
    if (options.logger !== undefined) checkLogger(options.logger);

    this.#client = client instanceof Client ? client : new Client(client);
    this.#logger = options.logger;
    this.#registry = new Registry(options.name, options);
  }

  get name(): string | undefined {
    return this.#registry.name;
  }

  get store(): AppStore {
    const { codec } = this.#registry;
    return {
      async erase(options) {
        checkNames(options, ["key"]);
        // A missing key must not erase the values of all jobs without one.
        if (typeof options.key !== "string" || options.key === "")
          throw new TypeError("key must be a string that is not empty");
        if (!codec.hasStore) throw new TypeError("the app has no store; pass `store` to App");
        await codec.erase(options.key);
      },
    };
  }

  /** While a `Broker` of `mortarmq/testing` runs, this is a client of that broker. In a test without one, it fails. */
  get client(): Client {
    const client = redirected(this.#client);
    const nodes = nodesOf(client);
    return this.#registry.isLocalOnly && !nodes.isPrivate && !nodes.refusal ? refusing(client, NEEDS_NAME) : client;
  }

  set client(client: Client) {
    this.#client = client;
  }

  /**
   * Defines a task. The function takes one JSON value, and can return one of up to 1 MiB, or more with a `store`.
   *
   * A job can run more than once. An exception retries it; see also `Retry`, `Postpone` and `Reject`.
   */
  // `Values` keeps `Provided` out of the return types, so that an app with middleware is assignable to `App`.
  task<Input, Output, Result, Values = Provided>(
    name: string,
    options: TaskOptions<NoInfer<Input>> & { schema: StandardSchema<Input, Output> },
    handler: (input: Output, job: RunningJob & Provided) => Result,
  ): TaskOf<Input, Result, Output, NoInfer<Values>>;
  task<Result, Input = void, Values = Provided>(
    name: string,
    options: TaskOptions<NoInfer<Input>> & { schema?: undefined },
    handler: (input: Input, job: RunningJob & Provided) => Result,
  ): TaskOf<Input, Result, Input, NoInfer<Values>>;
  task<Result, Input = void, Values = Provided>(
    name: string,
    handler: (input: Input, job: RunningJob & Provided) => Result,
  ): TaskOf<Input, Result, Input, NoInfer<Values>>;
  task(name: string, ...rest: unknown[]): unknown {
    const [given, handler, surplus] = rest.length === 1 ? [{}, ...rest] : rest;
    if (typeof name !== "string" || name === "" || typeof handler !== "function" || surplus !== undefined) {
      throw new TypeError("expected a task's name, its options if it has any, and then its function");
    }
    if (handler.length > 2) {
      throw new TypeError(`${name} gets no callback, and ends when it returns; write async (input, job) => { ... }`);
    }
    checkOptions(given as TaskOptions);

    const { schema, ...options } = given as TaskOptions & { schema?: StandardSchema };
    const definition: Definition = {
      name: this.#registry.topicOf(name),
      schema,
      options,
      codec: this.#registry.codec,
      handler: handler as Definition["handler"],
      deadHandlers: [],
    };
    this.#registry.add(definition);
    return createTask(definition, this, this.#registry);
  }

  /**
   * Names a task of this app whose function is in another program, such as a Python worker. No worker here serves it.
   * Its options, such as `unique`, are those that its workers declare. Jobs can be enqueued before any has run.
   *
   * @example
   * const ocr = app.remote("ocr", { schema: z.object({ document: z.int() }), result: z.string() });
   * const mail = app.remote<{ to: string }, null>("mail");
   */
  remote<Input = void, Result = unknown, Decoded = Input>(
    name: string,
    options?: { schema?: StandardSchema<Input, Decoded>; result?: StandardSchema<unknown, Result> },
  ): RemoteTask<Exclude<Input, undefined>, Result, Decoded>;
  remote(name: string, options: RemoteOptions = {}): unknown {
    if (typeof name !== "string" || name === "" || typeof options === "function" || arguments.length > 2) {
      throw new TypeError("expected the name of a remote task, and then any schemas; it has no function");
    }
    checkRemoteOptions(options);

    const { schema, result } = options;
    const task = { name: this.#registry.topicOf(name), schema, result, codec: this.#registry.codec };
    this.#registry.addRemote(task);
    return createRemote(task, this);
  }

  /**
   * Surrounds every attempt of every task, inside its timeout. The first middleware is the outermost.
   *
   * @returns This app, with a type that has the values that the middleware passes to `next`.
   * @example
   * const app = new App().use((job, next) => db.transaction((tx) => next({ tx })));
   * app.task("charge", (order: number, { tx }) => tx.query("..."));
   */
  use<Returned>(middleware: Middleware<Provided, Returned>): App<Provided & ProvidedBy<Awaited<Returned>>>;
  use(...args: unknown[]): unknown {
    this.#registry.middleware.push(this.#registry.accept("use", args) as Middleware);
    return this;
  }

  /** Runs a function in each process of a worker, before its first job. An exception fails the start. */
  onStart(hook: Hook): void;
  onStart(...args: unknown[]): void {
    this.#registry.startHooks.push(this.#registry.accept("onStart", args) as Hook);
  }

  /**
   * Runs a function in each process of a worker, after its last job. The last one registered runs first.
   * Together they have the grace period, and at least 5 s.
   */
  onStop(hook: Hook): void;
  onStop(...args: unknown[]): void {
    this.#registry.stopHooks.push(this.#registry.accept("onStop", args) as Hook);
  }

  /**
   * Runs a function at least once for each job that dies, however it does. The job stays dead, and can be retried.
   *
   * After an exception, all handlers of that death run again, with a backoff and without a limit. `Reject` gives up.
   * The task's `timeoutMs` applies, and middleware does not.
   */
  onDead(handler: DeadHandler): void;
  onDead(...args: unknown[]): void {
    this.#registry.deadHandlers.push(this.#registry.accept("onDead", args) as DeadHandler);
  }

  /** The handle of a job that any process has enqueued. The type of its result is not checked. */
  job<Result = unknown>(id: string): JobHandle<Result> {
    return new JobHandle(this.client, idOf(id), { codec: this.#registry.codec });
  }

  /**
   * The retained jobs that meet every condition, task by task and newest first. It searches only this app's tasks.
   * With a name, the app also has the tasks that this process has not imported.
   *
   * @throws {IncompleteSearchError} Some jobs could not be searched. It follows the jobs that were found.
   */
  async *jobs(query: JobQuery & TaskCondition = {}): AsyncGenerator<ListedJob, void> {
    const { client } = this;
    const { codec } = this.#registry;
    for await (const view of findJobs(...scopeOf(client, this.#registry, query, arguments[1]))) {
      yield await listed(
        client,
        this.#registry.find(view.topic) ?? { name: view.topic, schema: undefined, codec },
        view,
      );
    }
  }

  /** The number of jobs that `jobs` would find, by state and by error. */
  async countJobs(query: JobQuery & TaskCondition = {}): Promise<JobCount> {
    return countJobs(...scopeOf(this.client, this.#registry, query, arguments[1]));
  }

  /**
   * Runs all dead jobs that match again, each at most once. It leaves out those that die after its start.
   * Without a condition, it needs `all`. A job that cannot be changed is in the result's `failed`.
   *
   * @throws {IncompleteSearchError} Some jobs could not be searched. The others are changed.
   */
  async retryJobs(options: BulkOptions & TaskCondition): Promise<BulkResult> {
    return changeMatches("retry", ...scopeOf(this.client, this.#registry, options, arguments[1]));
  }

  /** Cancels all waiting jobs that match. `running` and `children` are as for a job. Otherwise like `retryJobs`. */
  async cancelJobs(options: BulkCancelOptions & TaskCondition): Promise<BulkResult> {
    return changeMatches("cancel", ...scopeOf(this.client, this.#registry, options, arguments[1]));
  }

  /** Gives up all dead jobs that match, so that they cannot be retried. Otherwise like `retryJobs`. */
  async purgeJobs(options: BulkOptions & TaskCondition): Promise<BulkResult> {
    return changeMatches("purge", ...scopeOf(this.client, this.#registry, options, arguments[1]));
  }

  /**
   * Declares the tasks to the broker, and runs their jobs until `signal` aborts. `mortarmq-worker` calls it.
   *
   * Without that command, nothing can stop a job that ignores its `signal` or blocks the event loop, and a crash costs
   * every running job an attempt. It fails when jobs that do not stop have held every slot for `graceMs`.
   *
   * @throws {RefusedError} The broker is unreachable at the start or too old, or it rejects the credentials or a setting.
   */
  async run(options: RunOptions = {}): Promise<void> {
    checkNames(options, ["concurrency", "tasks", "graceMs", "leaseAhead", "signal", "logger"]);
    const { signal, logger = this.#logger } = options;
    const worker = new TaskWorker(this.client, this.#registry, { ...options, logger });
    if (signal?.aborted) return;

    const running = { tasks: options.tasks, served: worker.tasks };
    signal?.addEventListener("abort", worker.stop);
    this.#registry.workers.add(running);
    const parent = (options as SupervisedOptions)[PARENT];
    try {
      await (parent ? worker.serve(parent) : worker.run());
    } finally {
      signal?.removeEventListener("abort", worker.stop);
      this.#registry.workers.delete(running);
    }
  }

  /**
   * For tests: runs jobs until none is due, and returns the number of attempts. Middleware, hooks and `onDead` run too.
   *
   * It throws the first failure, unless `raiseErrors` is false. No schedule is set.
   */
  async drain(options: DrainOptions = {}): Promise<number> {
    checkNames(options, ["skipDelays", "raiseErrors", "concurrency", "tasks", "logger"]);
    const { logger = this.#logger } = options;
    return drain(this.client, this.#registry, { ...options, logger });
  }

  /** Lets `mortarmq-worker` recognize an app from another copy of this package. */
  readonly [Symbol.toStringTag] = "MortarMQApp";
}

const APP_OPTIONS = ["name", "logger", "store", "inlineBytes"] as const;
const NEEDS_NAME =
  "an app without a name would run the jobs of other programs on a broker that has credentials or is on another " +
  'host; write `new App({ name: null })` to keep its topics, or `new App({ name: "shop" })` for topics of its own, ' +
  "which leaves waiting jobs behind";

shareClasses({ App });
