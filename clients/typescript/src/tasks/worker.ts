/** The worker of an app. It has a dispatcher of its own, or serves that of the command. */

import { setTimeout as sleep } from "node:timers/promises";

import { checkNames, isIntegerIn } from "../checks.js";
import { nodesOf, type Client } from "../client/index.js";
import type { Parent } from "../command/protocol.js";
import { Dispatcher } from "../dispatcher/index.js";
import { Jobs } from "../dispatcher/jobs.js";
import { LocalPool } from "../dispatcher/pool.js";
import type { Report, TaskInfo } from "../dispatcher/protocol.js";
import { MortarMQError } from "../errors.js";
import { logOutages } from "../outage.js";
import { isTransient } from "../request.js";
import { Runner } from "../runner/index.js";
import { Standby } from "../standby/index.js";
import { checkForWorker } from "./keep-latest.js";
import { GROUP } from "./options.js";
import type { Definition } from "./task.js";
import { applySchedule, applySettings, isTopicMissing, openTopic, presetWarning, type Log } from "./topic.js";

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
  readonly #infos: TaskInfo[];
  readonly #jobs: Jobs;
  /** The tasks whose topics it is creating again. */
  readonly #recreating = new Set<Definition>();
  #isStopping = false;
  /** Stops the dispatcher, once there is one. */
  #stopDispatcher: ((failure?: { error: unknown }) => void) | undefined;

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
    this.#logger = guarded(logger);
    this.#isDrain = isDrain;
    this.#infos = this.tasks.map(({ name, options }) => ({ name, timeoutMs: options.timeoutMs }));
    this.#jobs = new Jobs(this.#infos);
  }

  /** The number of jobs of a task that wait for a result. */
  waitingOf(task: string): number {
    return this.#jobs.tasks.get(task)?.waiting ?? 0;
  }

  /** Creates the topics, and applies the settings of the tasks. */
  async prepare(): Promise<void> {
    const remaining = this.tasks.values();
    const lanes = Array.from({ length: PREPARE_LANES }, async () => {
      for (const task of remaining) if (!this.#isStopping) await this.#prepare(task);
    });

    for (const outcome of await Promise.allSettled(lanes)) {
      if (outcome.status === "rejected") throw outcome.reason;
    }
  }

  async prepareAndRun(): Promise<void> {
    await this.#loggingOutages(async () => {
      await this.prepare();
      await this.run();
    });
  }

  /** Serves the tasks in this process until `stop`. */
  async run(): Promise<void> {
    if (this.#isStopping) return;
    this.#info(servesLine(process.pid, this.#infos, this.#concurrency));

    const nodes = nodesOf(this.#client);
    const logger = this.#logger;
    const runner = this.#newRunner((report) => {
      pool.handleReport(report, performance.now());
      if (report.type !== "started") dispatcher.changed();
    });
    const pool = new LocalPool(this.#jobs, {
      concurrency: this.#concurrency,
      stuckMaxMs: this.#isDrain ? Infinity : this.#graceMs,
      logger,
      send: runner.handle.bind(runner),
      fail: (error) => this.#stopDispatcher?.({ error }),
    });
    const standby = new Standby(nodes, GROUP, this.#infos);
    const pollWaitMs = this.#isDrain ? DRAIN_POLL_WAIT_MS : undefined;
    const dispatcher = new Dispatcher(nodes, this.#jobs, pool, { graceMs: this.#graceMs, logger, pollWaitMs, standby });

    this.#stopDispatcher = dispatcher.stop.bind(dispatcher);
    try {
      await dispatcher.run();
    } finally {
      this.#isStopping = true;
      this.attempts = pool.starts;
      runner.close();
      standby.close();
    }
    this.#info(stoppedLine(process.pid));
  }

  /** Runs the jobs that the command's dispatcher sends, until that ends this process. */
  async serve(parent: Parent): Promise<void> {
    if (parent.mustPrepare) await this.#loggingOutages(() => this.prepare());
    if (this.#isStopping) return;

    const { urls, current, headers, timeoutMs } = nodesOf(this.#client);
    const nodes = { urls, current, headers, timeoutMs };
    const settings = { nodes, tasks: this.#infos, concurrency: this.#concurrency, graceMs: this.#graceMs };
    const runner = this.#newRunner(parent.report);

    this.#stopDispatcher = parent.stop;
    await parent.serve(settings, runner);
    runner.close();
  }

  readonly stop = (): void => {
    if (this.#isStopping) return;
    this.#isStopping = true;
    this.#info(stoppingLine(process.pid));
    this.#stopDispatcher?.();
  };

  /** Logs when the broker is lost and when it is back. */
  async #loggingOutages(action: () => Promise<void>): Promise<void> {
    const stopLogging = logOutages(nodesOf(this.#client), this.#logger);
    await action().finally(stopLogging);
  }

  #newRunner(report: (report: Report) => void): Runner {
    const prepare = (task: Definition): void => void this.#recreate(task);
    return new Runner(nodesOf(this.#client), { tasks: this.tasks, logger: this.#logger, report, prepare });
  }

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

  async #recreate(task: Definition): Promise<void> {
    if (this.#recreating.has(task)) return;
    this.#recreating.add(task);

    for (;;) {
      await sleep(RECREATION_PAUSE_MS);
      try {
        if (!this.#isStopping) await this.#prepare(task);
        break;
      } catch (error) {
        if (!mayPass(error)) {
          this.#stopDispatcher?.({ error });
          break;
        }
        this.#logger.warn(`mortarmq ${task.name}: cannot create its topic, and will keep trying: ${error.problem}`);
      }
    }
    this.#recreating.delete(task);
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

export function servesLine(pid: number, tasks: readonly TaskInfo[], concurrency: number): string {
  return `mortarmq: worker ${pid} serves ${tasks.map(({ name }) => name).join(", ")} with concurrency ${concurrency}`;
}

export function stoppingLine(pid: number): string {
  return `mortarmq: worker ${pid} is stopping, and finishes its running jobs`;
}

export function stoppedLine(pid: number): string {
  return `mortarmq: worker ${pid} has stopped`;
}

/** Whether creating a topic can succeed later. An error with a status but no code is that of a proxy. */
function mayPass(error: unknown): error is MortarMQError {
  const isFromProxy = error instanceof MortarMQError && error.status !== undefined && !error.code;
  return isFromProxy || isTransient(error) || isTopicMissing(error);
}

/** A logger that throws, as one can on an odd error, must not keep a job from its settlement. */
function guarded(logger: Logger): Logger {
  function write(level: keyof Logger, message: string, error?: unknown): void {
    try {
      if (level === "error") logger.error(message, error);
      else logger[level](message);
    } catch {
      console.error(message);
    }
  }
  return { info: write.bind(null, "info"), warn: write.bind(null, "warn"), error: write.bind(null, "error") };
}

/** Hundreds of requests at once would each take a connection, and time out behind one another. */
const PREPARE_LANES = 8;
const DRAIN_POLL_WAIT_MS = 50;
/** The broker may need a moment to finish deleting a topic. */
const RECREATION_PAUSE_MS = 500;
