/** The worker of an app. It has a dispatcher of its own, or serves that of the command. */

import { isIntegerIn, withoutNull } from "../../checks.js";
import { nodesOf, type Client } from "../../client/index.js";
import type { Parent } from "../../command/protocol.js";
import type { Declaration } from "../../dispatcher/declarer.js";
import { LocalDispatcher } from "../../dispatcher/dispatcher.js";
import { Jobs } from "../../dispatcher/jobs.js";
import { Lanes } from "../../dispatcher/lanes.js";
import { checkLogger, Log, writeRecord, type Logger } from "../../dispatcher/log.js";
import { isDeadLetterTopic, type Report, type TaskInfo } from "../../dispatcher/protocol.js";
import { logOutages } from "../../outage.js";
import { send } from "../../request.js";
import type { Attempt, Work } from "../../runner/attempt.js";
import { Runner, type RunnerOptions } from "../../runner/index.js";
import { persist } from "../../runner/persist.js";
import { Standby } from "../../standby/index.js";
import { findPacked, validate } from "../input.js";
import { GROUP, hasExclusiveKeys, isUnique } from "../options.js";
import type { Registry } from "../registry.js";
import { Steps } from "../steps/attempt.js";
import { LeasedJob } from "../steps/leased.js";
import { needsSignal } from "../steps/suspension.js";
import type { Definition } from "../task.js";
import { deadLetterInfo, deadLetterWork } from "./dead.js";
import { declarationOf } from "./declaration.js";
import { betweenHooks } from "./hooks.js";
import { Repeats } from "./repeats.js";

export interface RunOptions {
  /** How many jobs run at once, of all tasks together; 8 by default. Use 1 for functions that block. */
  concurrency?: number;
  /** The names of the tasks to serve, with or without that of the app; all by default. */
  tasks?: readonly string[];
  /** The time that running jobs get to finish when the worker stops; 25 s by default. */
  graceMs?: number;
  /** Whether to lease very short jobs before they have a slot; true by default. */
  leaseAhead?: boolean;
  /** Aborting it stops the worker. */
  signal?: AbortSignal;
  /** Defaults to that of the app, and then to `console`. */
  logger?: Logger;
}

/** Makes a worker that of a drain, which leaves schedules alone, logs only problems, and stops quickly. */
interface Drain {
  raiseErrors: boolean;
  skipDelays: boolean;
}

export class TaskWorker {
  readonly tasks: Definition[];
  /** Its tasks, and then the dead letters of those with `onDead` handlers. */
  readonly served: TaskInfo[];
  readonly #client: Client;
  readonly #registry: Registry;
  readonly #concurrency: number;
  readonly #graceMs: number;
  readonly #leasesAhead: boolean;
  readonly #hasLogger: boolean;
  readonly #log: Log;
  readonly #drain: Drain | undefined;
  readonly #jobs: Jobs;
  readonly #stopping = new AbortController();
  /** Stops the dispatcher, once there is one. */
  #stopDispatcher: ((failure?: { error: unknown }) => void) | undefined;

  constructor(client: Client, registry: Registry, options: RunOptions, drain?: Drain) {
    const { concurrency = 8, graceMs = 25_000, leaseAhead = true, logger = console } = options;
    if (!isIntegerIn(concurrency, 1)) throw new RangeError("concurrency must be an integer of at least 1");
    if (!(graceMs >= 0)) throw new RangeError("graceMs must be at least 0");
    if (typeof leaseAhead !== "boolean") throw new TypeError("leaseAhead must be true or false");
    checkLogger(logger);

    this.#client = client;
    this.#registry = registry;
    this.tasks = registry.select(withoutNull(options.tasks));
    this.#concurrency = concurrency;
    this.#graceMs = graceMs;
    // A drain must give the same result each time, however long its jobs take.
    this.#leasesAhead = leaseAhead && !drain;
    this.#hasLogger = logger !== console;
    this.#log = new Log((record) => {
      if (!drain || record.level !== "info") writeRecord(logger, record);
    });
    this.#drain = drain;

    const withHandlers = this.tasks.filter((task) => registry.deadHandlersOf(task).length > 0);
    checkCount(this.tasks.length, withHandlers.length, registry.tasks.size);
    this.served = [...this.tasks.map(infoOf), ...withHandlers.map(deadLetterInfo)];
    this.#jobs = new Jobs(this.served);
  }

  /** The number of attempts that it has started, without those of `onDead` handlers. */
  get attempts(): number {
    return this.tasks.reduce((sum, { name }) => sum + (this.#jobs.tasks.get(name)?.starts ?? 0), 0);
  }

  /** The number of jobs of a task that wait for a result. */
  waitingOf(task: string): number {
    const forBroker = [...this.#jobs.unanswered].filter((job) => job.task.name === task && job.state === "waiting");
    return (this.#jobs.tasks.get(task)?.waiting ?? 0) - forBroker.length;
  }

  /** Serves the tasks in this process until `stop`. It calls `onStarted` before it takes the first job. */
  async run(onStarted?: () => void): Promise<void> {
    const hasServed = await this.#loggingOutages(async () => {
      const declaration = await this.#prepare(process.argv[1] ?? process.argv0);
      return this.#betweenHooks(() => this.#dispatch(declaration, onStarted));
    });
    if (hasServed) this.#log.info(stoppedLine(process.pid));
  }

  /** Runs the jobs that the command's dispatcher sends, until that ends this process. */
  async serve(parent: Parent): Promise<void> {
    const { role, file } = parent;
    const declaration = role === "first" ? await this.#loggingOutages(() => this.#prepare(file)) : undefined;
    const serve = (): Promise<void> => this.#serveParent(parent, declaration);
    await (role === "relay" ? serve() : this.#betweenHooks(serve));
  }

  readonly stop = (): void => {
    if (this.#isStopping()) return;
    this.#stopping.abort();
    this.#log.info(stoppingLine(process.pid));
    this.#stopDispatcher?.();
  };

  #isStopping(): boolean {
    return this.#stopping.signal.aborted;
  }

  /** Returns the declaration. It fails before any start hook if the broker is unreachable, or refuses the credentials. */
  async #prepare(file: string): Promise<Declaration> {
    await send(nodesOf(this.#client), { method: "GET", path: "/whoami" });
    return declarationOf(this.#registry, this.tasks, { file, skipSchedules: this.#drain !== undefined });
  }

  /** Returns false if the worker was stopped before the start hooks. */
  async #betweenHooks(serve: () => Promise<void>): Promise<boolean> {
    if (this.#isStopping()) return false;
    const options = { log: this.#log, stopping: this.#stopping.signal, graceMs: this.#graceMs };
    await betweenHooks(this.#registry, serve, options);
    return true;
  }

  async #dispatch(declaration: Declaration, onStarted?: () => void): Promise<void> {
    const nodes = nodesOf(this.#client);
    const log = this.#log;
    const runner = this.#newRunner((report) => {
      dispatcher.handleReport(report, performance.now());
      if (report.type !== "started" && report.type !== "concluding") lanes.changed();
    });
    const dispatcher = new LocalDispatcher(this.#jobs, {
      concurrency: this.#concurrency,
      leasesAhead: () => this.#leasesAhead && standby.canDelegate,
      stuckMaxMs: this.#drain ? Infinity : this.#graceMs,
      log,
      send: runner.handle.bind(runner),
      fail: this.#fail,
    });
    const standby = new Standby(nodes, this.served);
    const lanes = new Lanes(nodes, this.#jobs, dispatcher, {
      declaration,
      graceMs: this.#graceMs,
      log,
      pollWaitMs: this.#drain ? DRAIN_POLL_WAIT_MS : undefined,
      standby,
      onStarted: () => {
        log.info(servesLine(process.pid, this.served, this.#concurrency));
        onStarted?.();
      },
    });

    this.#stopDispatcher = lanes.stop.bind(lanes);
    try {
      await lanes.run();
    } finally {
      this.#stopping.abort();
      runner.close();
      standby.close();
    }
  }

  async #serveParent(parent: Parent, declaration: Declaration | undefined): Promise<void> {
    const { urls, current, headers, timeoutMs } = nodesOf(this.#client);
    const settings = {
      nodes: { urls, current, headers, timeoutMs },
      tasks: this.served,
      declaration,
      concurrency: this.#concurrency,
      graceMs: this.#graceMs,
      hasLogger: this.#hasLogger,
      hasStopHooks: this.#registry.stopHooks.length > 0,
    };
    const runner = this.#newRunner(parent.report);

    this.#stopDispatcher = parent.stop;
    await parent.serve(settings, runner, this.#log);
    runner.close();
  }

  /** Logs when the broker is lost and when it is back. */
  async #loggingOutages<T>(action: () => Promise<T>): Promise<T> {
    const stopLogging = logOutages(nodesOf(this.#client), this.#log);
    return action().finally(stopLogging);
  }

  #newRunner(report: (report: Report) => void): Runner {
    const registry = this.#registry;
    // The command's first process may have had `onDead` handlers that this one's code lacks.
    const tasks = this.tasks.flatMap((task) => [
      workOf(this.#client, registry, task, this.#log),
      deadLetterWork(this.#client, registry, task, this.#log),
    ]);
    const onFailure = this.#drain?.raiseErrors ? this.#fail : undefined;
    const repeats = new Repeats();
    const onFinished: RunnerOptions["onFinished"] = (job, settlement) => {
      if (!this.#drain) return;
      const isForSignal = needsSignal(settlement);
      if (settlement.until ?? isForSignal) registry.waits.set(job.id, { group: job.group, isForSignal });
      else registry.waits.delete(job.id);

      const error = repeats.count(job, settlement);
      if (error) this.#fail(error);
    };

    const log = this.#log;
    const options = {
      log,
      codec: registry.codec,
      skipsDelays: this.#drain?.skipDelays ?? false,
      graceMs: this.#graceMs,
    };
    const newSteps = (attempt: Attempt): Steps => new Steps(new LeasedJob(this.#client, attempt, options));
    return new Runner(nodesOf(this.#client), { tasks, log, report, newSteps, onFailure, onFinished });
  }

  readonly #fail = (error: unknown): void => {
    this.#stopDispatcher?.({ error });
  };
}

function checkCount(served: number, withHandlers: number, all: number): void {
  if (served + withHandlers > TOPICS_MAX) {
    const problem = `the worker has ${served} tasks, of which ${withHandlers} have onDead and count twice`;
    throw new RangeError(`${problem}, and the limit is ${TOPICS_MAX}; divide them among workers with --task`);
  }
  if (all - served > TOPICS_MAX) {
    const problem = `the app has ${all - served} tasks beside those of this worker, and the limit is ${TOPICS_MAX}`;
    throw new RangeError(`${problem}; divide them among several apps`);
  }
}

function infoOf({ name, options, codec }: Definition): TaskInfo {
  return { name, group: GROUP, timeoutMs: options.timeoutMs, hidesErrors: codec.hidesErrors || undefined };
}

function workOf(client: Client, { middleware }: Registry, task: Definition, log: Log): Work {
  const { name, schema, handler, codec, options } = task;
  function loadInput(attempt: Attempt): Promise<void> | undefined {
    const packed = findPacked(attempt.message.value);
    if (!packed) return undefined;
    return persist({ attempt, nodes: nodesOf(client), log, signal: attempt.signal }, "read its input", async () => {
      attempt.inputText = await codec.read(packed, attempt.message);
    });
  }
  async function loadWithSteps(attempt: Attempt): Promise<void> {
    await loadInput(attempt);
    if (attempt.fields.cause !== "first") await attempt.steps.preload();
  }
  function call(attempt: Attempt): unknown {
    const { job } = attempt;
    const payload = attempt.parseInput();
    return schema ? validate(name, schema, payload).then((input) => handler(input, job)) : handler(payload, job);
  }

  const functions = [handler];
  return {
    ...infoOf(task),
    hasExclusiveKeys: hasExclusiveKeys(options),
    isUnique: isUnique(options),
    isFair: options.fair ?? true,
    codec,
    middleware,
    functions,
    loadInput: codec.hasStore ? loadWithSteps : loadInput,
    call,
  };
}

/** The names of a worker's tasks, without the dead letters that it reads. */
export function taskNames(served: readonly TaskInfo[]): string[] {
  return served.map(({ name }) => name).filter((name) => !isDeadLetterTopic(name));
}

export function servesLine(pid: number, served: readonly TaskInfo[], concurrency: number): string {
  return `mortarmq: worker ${pid} serves ${taskNames(served).join(", ")} with concurrency ${concurrency}`;
}

export function stoppingLine(pid: number): string {
  return `mortarmq: worker ${pid} is stopping, and finishes its running jobs`;
}

export function stoppedLine(pid: number): string {
  return `mortarmq: worker ${pid} has stopped`;
}

/** The broker's limit on the topics of a receive, and on each list of a declaration. */
const TOPICS_MAX = 10_000;
const DRAIN_POLL_WAIT_MS = 50;
