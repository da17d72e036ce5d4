/** The tasks of an application, with the client that they use. */

import { checkNames, checkNoOptions, warn } from "../checks.js";
import { Client } from "../client/index.js";
import { idOf } from "../client/jobs.js";
import { redirected } from "../client/redirect.js";
import { PARENT, type SupervisedOptions } from "../command/protocol.js";
import type { ClientOptions } from "../nodes.js";
import { drain, type DrainOptions } from "./drain.js";
import type { StandardSchema } from "./input.js";
import { JobHandle } from "./job.js";
import { checkOptions, type TaskOptions } from "./options.js";
import { createTask, type Context, type Definition, type Task } from "./task.js";
import { TaskWorker, type RunOptions } from "./worker.js";

/** An omitted input arrives as `{}`, so the types allow it only for a function without one. */
type TaskOf<Input, Result, Decoded = Input> = Task<Exclude<Input, undefined>, Awaited<Result>, Decoded>;

/** It connects with its first request, and needs no closing. */
export class App {
  #client: Client;
  readonly #tasks = new Map<string, Definition>();
  /** The running workers that were asked to serve all tasks. */
  readonly #workers = new Set<TaskWorker>();

  /** Takes a client, or the argument for a new one. By default it uses `MORTARMQ_URL`, or the local node. */
  constructor(client: Client | ClientOptions | string | string[] = {}) {
    checkNoOptions(arguments[1]);
    this.#client = client instanceof Client ? client : new Client(client);
  }

  /** While a `Broker` of `mortarmq/testing` runs, this is a client of that broker. */
  get client(): Client {
    return redirected(this.#client);
  }

  set client(client: Client) {
    this.#client = client;
  }

  /**
   * Defines a task. The function takes one JSON value, and can return one of up to 4 KiB.
   *
   * A job can run more than once. An exception retries it; see also `Retry`, `Postpone` and `Reject`.
   */
  task<Input, Output, Result>(
    name: string,
    options: TaskOptions<NoInfer<Input>> & { schema: StandardSchema<Input, Output> },
    handler: (input: Output, context: Context) => Result,
  ): TaskOf<Input, Result, Output>;
  task<Result, Input = void>(
    name: string,
    options: TaskOptions<NoInfer<Input>> & { schema?: undefined },
    handler: (input: Input, context: Context) => Result,
  ): TaskOf<Input, Result>;
  task<Result, Input = void>(name: string, handler: (input: Input, context: Context) => Result): TaskOf<Input, Result>;
  task(name: string, ...rest: unknown[]): unknown {
    const [given, handler, surplus] = rest.length === 1 ? [{}, ...rest] : rest;
    if (typeof name !== "string" || name === "" || typeof handler !== "function" || surplus !== undefined) {
      throw new TypeError("expected a task's name, its options if it has any, and then its function");
    }
    if (this.#tasks.has(name)) throw new TypeError(`the app already has a task named ${name}`);
    checkOptions(given as TaskOptions);
    if (this.#workers.size > 0) warn(`the task ${name} is not served, because the worker has already started`);

    const { schema, ...options } = given as TaskOptions & { schema?: StandardSchema };
    const definition = { name, schema, options, handler: handler as Definition["handler"] };
    this.#tasks.set(name, definition);
    return createTask(definition, this);
  }

  /** The handle of a job that any process has enqueued. The type of its result is not checked. */
  job<Result = unknown>(id: string): JobHandle<Result> {
    return new JobHandle(this.client, idOf(id));
  }

  /**
   * Applies the settings of the tasks, and runs their jobs until `signal` aborts. `mortarmq-worker` calls it.
   *
   * Without that command, nothing can stop a job that ignores its `signal` or blocks the event loop, and a crash costs
   * every running job an attempt. It fails when jobs that do not stop have held every slot for `graceMs`.
   *
   * @throws {RefusedError} The broker is unreachable at the start or older than 0.5.0, or it rejects the credentials or
   *   a setting.
   */
  async run(options: RunOptions = {}): Promise<void> {
    const worker = new TaskWorker(this.client, this.#tasks, options, { isDrain: false });
    const { signal, tasks } = options;
    if (signal?.aborted) return;

    signal?.addEventListener("abort", worker.stop);
    if (!tasks) this.#workers.add(worker);
    const parent = (options as SupervisedOptions)[PARENT];
    try {
      await (parent ? worker.serve(parent) : worker.prepareAndRun());
    } finally {
      signal?.removeEventListener("abort", worker.stop);
      this.#workers.delete(worker);
    }
  }

  /**
   * For tests: runs jobs until none is due, and returns the number of attempts.
   *
   * A failure is logged and stored, not thrown. No schedule is set.
   */
  async drain(options: DrainOptions = {}): Promise<number> {
    checkNames(options, ["skipDelays", "concurrency", "tasks", "logger"]);
    const { concurrency = 1, tasks, logger } = options;
    const worker = new TaskWorker(this.client, this.#tasks, { concurrency, tasks, logger }, { isDrain: true });
    await drain(this.client, worker, options);
    return worker.attempts;
  }

  /** Lets `mortarmq-worker` recognize an app from another copy of this package. */
  readonly [Symbol.toStringTag] = "MortarMQApp";
}
