/** The command's parent. It runs the dispatcher and never imports the app, so no job can stop it. */

import type { Declaration } from "../dispatcher/declarer.js";
import { Jobs } from "../dispatcher/jobs.js";
import { Lanes } from "../dispatcher/lanes.js";
import type { Log } from "../dispatcher/log.js";
import { CANCELLATION_MS } from "../dispatcher/protocol.js";
import { MortarMQError } from "../errors.js";
import { Nodes } from "../nodes.js";
import { logOutages } from "../outage.js";
import { path, send } from "../request.js";
import { taskNames } from "../tasks/worker/index.js";
import type { Arguments } from "./arguments.js";
import { serveHealth } from "./health.js";
import { Forwarder, ServiceLog } from "./log.js";
import { Pool } from "./pool.js";
import type { Hello, Role } from "./protocol.js";
import { RelayedNodes } from "./relay.js";
import { Subprocess } from "./subprocess.js";

export class Supervisor {
  readonly #args: Arguments;
  /** Its reason is the name of the signal, if there was one. */
  readonly #stopping: AbortSignal;
  /** Aborts `#stopping` as SIGTERM does, so that the app's listeners for that signal run too. */
  readonly #idle = new AbortController();
  #isReady = (): boolean => false;

  constructor(args: Arguments, stopping: AbortSignal) {
    this.#args = args;
    this.#stopping = AbortSignal.any([stopping, this.#idle.signal]);
  }

  /** Returns the exit code. */
  async run(): Promise<number> {
    const { healthPort, processes } = this.#args;
    process.on("exit", () => {
      for (const child of Subprocess.all) child.kill();
    });
    if (healthPort !== undefined) {
      const port = await serveHealth(healthPort, () => this.#isReady());
      console.info(`mortarmq-worker: answers health checks on port ${port}`);
    }
    if (this.#stopping.aborted) return 0;

    const startedAt = performance.now();
    const children = Array.from({ length: processes }, () => new Subprocess(ARGS, "first"));
    const outcome = await this.#awaitHellos(children);
    if (typeof outcome === "number") {
      for (const child of children) child.exit(CANCELLATION_MS);
      await Promise.all(children.map(({ ended }) => ended));
      return outcome;
    }

    await this.#serve(children, outcome, Math.max(START_FACTOR * (performance.now() - startedAt), START_MIN_MS));
    return 0;
  }

  /** Returns the exit code instead if a process fails, or if the command is stopped. */
  #awaitHellos(children: Subprocess[]): Promise<Hello | number> {
    return new Promise((resolve) => {
      this.#stopping.addEventListener("abort", resolve.bind(null, 0));

      let missing = children.length;
      for (const child of children) {
        void child.hello.then(async (hello) => {
          if (hello && --missing === 0) resolve(hello);
          if (hello) return;

          // After an exit, the process has printed the reason itself.
          const { status, text } = await child.ended;
          const isSilent = status > 128 && !this.#stopping.aborted;
          if (isSilent) console.error(`mortarmq-worker: process ${child.pid} ended with ${text}`);
          resolve(status);
        });
      }
    });
  }

  async #serve(children: Subprocess[], hello: Hello, startMaxMs: number): Promise<void> {
    const { processes, leaseAhead, maxJobs = Infinity, maxMemoryBytes = Infinity } = this.#args;
    const { tasks, concurrency, graceMs } = hello;
    const nodes = await connect(hello);
    const forwarder = new Forwarder(hello, () => pool.responsive(performance.now()));
    const { log } = forwarder;
    const service = new ServiceLog(log, processes, hello);

    const stop = (failure?: { error: unknown }): void => {
      service.stopping(pool.serving);
      pool.close();
      lanes.stop(failure);
    };
    const changed = (): void => {
      forwarder.flush();
      lanes.changed();
    };
    const onStarted = (): void => {
      service.started(pool.serving);
    };
    const onIdleTime = (idleMs: number): void => {
      this.#stopIfIdle(idleMs, log);
    };

    const jobs = new Jobs(tasks);
    const spawn = (): Subprocess => this.#spawn(hello, "replacement");
    const limits = { processes, concurrency, leaseAhead, graceMs, maxJobs, maxMemoryBytes, startMaxMs };
    const pool: Pool = new Pool(jobs, {
      ...limits,
      log,
      spawn,
      onServing: service.serving,
      changed,
      stop,
    });
    const declaration = hello.declaration as Declaration;
    const lanes = new Lanes(nodes, jobs, pool, { declaration, graceMs, log, onStarted, onIdleTime });
    for (const child of children) pool.add(child);
    this.#isReady = () => lanes.isServing && pool.serving.length > 0;

    if (nodes instanceof RelayedNodes) {
      const reason = hello.hasOwnTransport
        ? "so that they use the app's own transport"
        : "because the first one failed: the broker was down, or only the app has the settings to reach it";
      log.info(`mortarmq-worker: another process relays the requests, ${reason}`);
      nodes
        .run(() => this.#spawn(hello, "relay"))
        .catch((error: unknown) => {
          stop({ error });
        });
    }
    this.#onStop(() => {
      this.#forwardSignal();
      stop();
    });
    logOutages(nodes, log);

    try {
      await lanes.run();
      // The app's logger ends with the last child.
      if (hello.hasLogger) service.stopped();
    } finally {
      pool.close();
      await Promise.all([pool.end(), nodes instanceof RelayedNodes && nodes.close()]);
      forwarder.close();
    }
    service.stopped();
  }

  /** A later process loads the code that is on the disk by then, and must still have the tasks of the first. */
  #spawn({ tasks }: Hello, role: Role): Subprocess {
    const taskFlags = this.#args.tasks ? [] : taskNames(tasks).map((name) => `--task=${name}`);
    return new Subprocess([...taskFlags, ...ARGS], role);
  }

  #stopIfIdle(idleMs: number, log: Log): void {
    const { exitWhenIdleMs = Infinity } = this.#args;
    if (idleMs < exitWhenIdleMs || this.#stopping.aborted) return;

    log.info(`mortarmq: the worker has had no job for ${exitWhenIdleMs / 1000} s, and exits`);
    this.#idle.abort("SIGTERM");
  }

  #onStop(listener: () => void): void {
    if (this.#stopping.aborted) listener();
    else this.#stopping.addEventListener("abort", listener);
  }

  #forwardSignal(): void {
    const name: unknown = this.#stopping.reason;
    if (name !== "SIGTERM" && name !== "SIGINT") return;
    for (const child of Subprocess.all) child.send({ type: "signal", name });
  }
}

/** Connects as the app does. If the parent cannot do that by itself, its requests go through a child. */
async function connect({ nodes: settings, tasks, hasOwnTransport }: Hello): Promise<Nodes> {
  if (hasOwnTransport) return new RelayedNodes(settings);

  const nodes = Object.assign(new Nodes({ urls: settings.urls, token: "" }), settings);
  try {
    const query = { partition: 0 };
    await send(nodes, { method: "GET", path: path(tasks[0]?.name ?? ""), query, isSingleAttempt: true });
    return nodes;
  } catch (error) {
    // An error with a code is the broker's.
    return error instanceof MortarMQError && error.code ? nodes : new RelayedNodes(settings);
  }
}

const ARGS = process.argv.slice(2);
const START_MIN_MS = 60_000;
/** A later process may take this many times as long to start as the first ones took. */
const START_FACTOR = 10;
