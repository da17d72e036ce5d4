/** The worker of an app: one consumer for each task, all on the same slots. */

import { setMaxListeners } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { checkNames, isIntegerIn } from "../checks.js";
import { nodesOf, type Client } from "../client/index.js";
import { Runner } from "../consumer/runner.js";
import { Slots } from "../consumer/slots.js";
import { logOutages } from "../outage.js";
import { isTransient } from "../request.js";
import { checkForWorker } from "./keep-latest.js";
import { GROUP } from "./options.js";
import type { Definition } from "./task.js";
import { applySchedule, applySettings, isTopicMissing, openTopic, presetWarning, type Log } from "./topic.js";
import { TaskWork } from "./work.js";

export interface Logger {
  info(message: string): void;
  warn(message: string): void;
  error(message: string, error: unknown): void;
}

export interface RunOptions {
  /** How many jobs run at once, of all tasks together; 8 by default. Use 1 for functions that block. */
  concurrency?: number;
  /** The names of the tasks to serve; all by default. */
  tasks?: readonly string[];
  /** The time that running jobs get to finish when the worker stops; 25 s by default. */
  graceMs?: number;
  /** Aborting it stops the worker. */
  signal?: AbortSignal;
  /** Defaults to `console`. */
  logger?: Logger;
}

export class TaskWorker {
  readonly tasks: Definition[];
  /** The attempts that it has started. It is complete once `run` has ended. */
  attempts = 0;
  readonly #client: Client;
  readonly #concurrency: number;
  readonly #graceMs: number;
  readonly #logger: Logger;
  readonly #isDrain: boolean;
  readonly #slots: Slots;
  readonly #stopping = new AbortController();

  /** The worker of a drain leaves schedules alone, logs only problems, and stops quickly. */
  constructor(client: Client, tasks: Map<string, Definition>, options: RunOptions, { isDrain }: { isDrain: boolean }) {
    checkNames(options, ["concurrency", "tasks", "graceMs", "signal", "logger"]);
    const { concurrency = 8, graceMs = 25_000, logger = console } = options;
    if (!isIntegerIn(concurrency, 1)) throw new RangeError("concurrency must be an integer of at least 1");
    if (!(graceMs >= 0)) throw new RangeError("graceMs must be at least 0");
    if ((["info", "warn", "error"] as const).some((level) => typeof logger[level] !== "function")) {
      throw new TypeError("logger must have the methods info, warn and error");
    }

    this.tasks = select(tasks, options.tasks ?? [...tasks.keys()]);
    this.#client = client;
    this.#concurrency = concurrency;
    this.#graceMs = graceMs;
    this.#logger = logger;
    this.#isDrain = isDrain;
    this.#slots = new Slots(concurrency, isDrain ? DRAIN_POLL_WAIT_MS : pollWaitMs(this.tasks.length));
    setMaxListeners(0, this.#stopping.signal);
  }

  /** Logs when the broker is lost and when it is back, until the returned function is called. */
  logOutages(): () => void {
    return logOutages(nodesOf(this.#client), this.#logger);
  }

  /** Creates the topics, and applies the settings of the tasks. */
  async prepare(): Promise<void> {
    for (const outcome of await Promise.allSettled(this.tasks.map((task) => this.#prepare(task)))) {
      if (outcome.status === "rejected") throw outcome.reason;
    }
  }

  /** Serves the tasks until `stop`. If one of them fails, it stops the others and rejects. */
  async run(): Promise<void> {
    if (this.#stopping.signal.aborted) return;
    const names = this.tasks.map(({ name }) => name).join(", ");
    this.#info(`mortarmq: worker ${process.pid} serves ${names} with concurrency ${this.#concurrency}`);

    const failures: unknown[] = [];
    const serving = this.tasks.map((task) =>
      this.#serve(task).catch((error: unknown) => {
        failures.push(error);
        this.stop();
      }),
    );
    await Promise.all(serving);

    if (failures.length > 0) throw failures[0];
    this.#info(`mortarmq: worker ${process.pid} has stopped`);
  }

  readonly stop = (): void => {
    if (this.#stopping.signal.aborted) return;
    this.#info(`mortarmq: worker ${process.pid} is stopping, and finishes its running jobs`);
    this.#stopping.abort();
  };

  async #prepare(task: Definition): Promise<void> {
    const log: Log = {
      info: (text) => {
        this.#info(`mortarmq ${task.name}: ${text}`);
      },
      warn: (text) => {
        this.#logger.warn(`mortarmq ${task.name}: ${text}`);
      },
    };
    const topic = await openTopic(this.#client, task, log);
    const warning = presetWarning(topic);
    if (warning) log.warn(warning);

    await checkForWorker(this.#client, task, topic, log);
    await applySettings(this.#client, task, topic, log);
    if (!this.#isDrain) await applySchedule(this.#client, task, log);
  }

  async #serve(task: Definition): Promise<void> {
    for (let isPrepared = true; !this.#stopping.signal.aborted;) {
      try {
        if (!isPrepared) await this.#prepare(task);
        await this.#consume(task);
      } catch (error) {
        if (isTopicMissing(error)) this.#logger.warn(`mortarmq ${task.name}: its topic was deleted, with its jobs`);
        else if (isPrepared || !isTransient(error)) throw error;
        else
          this.#logger.warn(`mortarmq ${task.name}: cannot create its topic, and will keep trying: ${error.problem}`);

        isPrepared = false;
        await sleep(RECREATION_PAUSE_MS);
      }
    }
  }

  async #consume(task: Definition): Promise<void> {
    const { signal } = this.#stopping;
    if (signal.aborted) return;

    const options = {
      topic: task.name,
      group: GROUP,
      concurrency: this.#concurrency,
      prefetch: 0,
      leaseMs: undefined,
      graceMs: this.#graceMs,
      handlerTimeoutMs: task.options.timeoutMs,
      logger: this.#logger,
      slots: this.#slots,
    };
    const work = new TaskWork(task, this.#logger);
    const { consumer } = new Runner(nodesOf(this.#client), options, work);
    const stop = (): void => {
      consumer.stop();
    };

    signal.addEventListener("abort", stop);
    try {
      await consumer.run(false);
    } finally {
      signal.removeEventListener("abort", stop);
      this.attempts += work.attempts;
    }
  }

  #info(text: string): void {
    if (!this.#isDrain) this.#logger.info(text);
  }
}

function select(tasks: Map<string, Definition>, names: readonly string[]): Definition[] {
  if (!Array.isArray(names)) throw new TypeError("tasks must be an array of names");
  if (names.length === 0) throw new TypeError("there is no task to serve");

  return [...new Set<string>(names)].map((name) => {
    const task = tasks.get(name);
    if (task) return task;
    throw new TypeError(`unknown task ${JSON.stringify(name)}; expected one of ${[...tasks.keys()].join(", ")}`);
  });
}

/** A stopping worker waits for its last polls, so they are short. Up to 100 idle tasks send at most 20 a second. */
function pollWaitMs(taskCount: number): number {
  return Math.min(Math.max(taskCount * 50, 1000), 5000);
}

const DRAIN_POLL_WAIT_MS = 50;
/** The broker may need a moment to finish deleting a topic. */
const RECREATION_PAUSE_MS = 500;
