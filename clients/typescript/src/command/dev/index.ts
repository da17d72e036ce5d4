/** `--dev`: a process above the supervisor, which keeps a broker running and follows changes to the source. */

import { spawn, type ChildProcess } from "node:child_process";
import { setTimeout as sleep } from "node:timers/promises";

import { Nodes } from "../../nodes.js";
import { UsageError } from "../arguments.js";
import { commandLine } from "../command-line.js";
import { DEV_VARIABLE } from "../protocol.js";
import { HAS_GROUPS } from "../system.js";
import { checkAddress } from "./address.js";
import { LocalBroker } from "./broker.js";
import { Sources } from "./sources.js";

/** Runs the command line again as a worker, and starts a new one whenever that is outdated and has ended. */
export class Reloader {
  readonly #stopping: AbortSignal;
  readonly #broker = new LocalBroker(say);
  #worker: ChildProcess | undefined;
  #isOutdated = true;
  #hasSourceChanged = false;

  constructor(stopping: AbortSignal) {
    this.#stopping = stopping;
  }

  /** Returns the exit code. */
  async run(): Promise<number> {
    if (!HAS_GROUPS) throw new UsageError("--dev needs Linux or another Unix");
    checkAddress(configuredUrls(), "MORTARMQ_URL");

    try {
      return await this.#supervise(new Sources());
    } finally {
      await this.#broker.close();
    }
  }

  async #supervise(sources: Sources): Promise<number> {
    while (this.#worker || !this.#isStopping()) {
      // A new broker may have another project's data, without this worker's topics and schedules.
      if (await this.#broker.ensure()) this.#isOutdated = true;
      const [changed] = this.#isStopping() ? [] : sources.poll();
      if (changed !== undefined) {
        say(`${changed} has changed; restarting`);
        this.#isOutdated = this.#hasSourceChanged = true;
      }

      if (this.#worker) {
        const status = this.#checkWorker(this.#worker);
        if (status !== undefined) return status;
      } else if (this.#isOutdated && this.#broker.isUp && !this.#isStopping()) {
        this.#startWorker();
      }
      await sleep(TICK_MS);
    }
    return 0;
  }

  #isStopping(): boolean {
    return this.#stopping.aborted;
  }

  #startWorker(): void {
    const env = { ...process.env, [DEV_VARIABLE]: String(process.pid) };
    const args = commandLine(process.argv.slice(2));
    // In a session of its own, the worker does not get a terminal's Ctrl-C, which would be its second signal.
    this.#worker = spawn(process.execPath, args, { env, detached: true, stdio: "inherit" });
    this.#isOutdated = false;
  }

  /** Returns an exit code if the command must end. */
  #checkWorker(worker: ChildProcess): number | undefined {
    const { exitCode, signalCode, killed: isSignaled } = worker;
    if (exitCode === null && signalCode === null) {
      if ((this.#isStopping() || this.#isOutdated) && !isSignaled) worker.kill("SIGTERM");
      return undefined;
    }

    this.#worker = undefined;
    // The signal kills a worker that has no handler yet.
    if (this.#isStopping()) return exitCode ?? 0;
    if (exitCode === USAGE_STATUS && !this.#hasSourceChanged) return exitCode;
    if (!this.#isOutdated) {
      say(`the worker ended with ${signalCode ?? `status ${String(exitCode)}`}; waiting for a change to the source`);
    }
    return undefined;
  }
}

function configuredUrls(): readonly string[] {
  try {
    return new Nodes({ token: "" }).urls;
  } catch (error) {
    throw new UsageError(`MORTARMQ_URL is not usable: ${(error as Error).message}`);
  }
}

function say(text: string): void {
  console.error(`dev: ${text}`);
}

const TICK_MS = 100;
const USAGE_STATUS = 2;
