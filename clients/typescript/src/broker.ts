/** Finds and runs the broker's binary, for the test broker and for `mortarmq-worker --dev`. */

import { spawn, type ChildProcessWithoutNullStreams } from "node:child_process";
import { accessSync, constants, statSync } from "node:fs";
import { createRequire } from "node:module";
import { basename, delimiter, resolve } from "node:path";

import { OWN_FILE } from "./own-file.js";
import { Timeout } from "./timeout.js";

/** Returns the absolute path of `given`, or else of `MORTARMQ_BINARY`, the installed package or the `PATH`. */
export function findBinary(given?: string): string {
  let name = given || process.env.MORTARMQ_BINARY;
  let packageError: Error | undefined;
  try {
    name ||= packagedBinary();
  } catch (error) {
    // The package has no binary for this platform, but the user may have built one.
    packageError = error as Error;
  }

  const found = which((name ||= "mortarmq"));
  if (found !== undefined) return found;
  const remedy = "install it as MortarMQ's docs/install.md describes, or set MORTARMQ_BINARY to its path";
  throw packageError ?? new Error(`cannot find the broker ${JSON.stringify(name)}: ${remedy}`);
}

/** With pnpm, this package may not see the project's dependencies, and a test may run outside its project. */
function packagedBinary(): string | undefined {
  for (const origin of [resolve("package.json"), OWN_FILE]) {
    if (origin === undefined) continue;
    try {
      return (createRequire(origin)("mortarmq-server") as { binaryPath(): string }).binaryPath();
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "MODULE_NOT_FOUND") throw error;
    }
  }
  return undefined;
}

function which(name: string): string | undefined {
  const directories = name === basename(name) ? (process.env.PATH?.split(delimiter) ?? []) : ["."];
  return directories.map((directory) => resolve(directory, name)).find(isExecutable);
}

function isExecutable(file: string): boolean {
  try {
    accessSync(file, constants.X_OK);
    return statSync(file).isFile();
  } catch {
    return false;
  }
}

export class StartError extends Error {
  constructor(output: string) {
    super(`the broker did not start:\n${output}`);
  }
}

/** One run of `mortarmq serve`. It stops when this process ends. */
export class BrokerProcess {
  /** Resolves to the URL of the HTTP API once the broker is ready, or rejects with a `StartError`. */
  readonly ready: Promise<string>;
  /** The end of what the broker has printed. */
  output = "";
  readonly #child: ChildProcessWithoutNullStreams;
  readonly #ended: Promise<unknown>;

  constructor(binary: string, flags: string[], { hasOwnGroup = false } = {}) {
    // The variables of the developer's own node would override the configuration.
    const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^(MORTARMQ|NARAD)_/.test(name)));
    this.#child = spawn(binary, ["serve", "--stop-on-eof", ...flags], { env, detached: hasOwnGroup });
    this.#child.stdin.on("error", () => undefined);
    this.#ended = new Promise((resolve) => this.#child.once("exit", resolve).once("error", resolve));
    this.ready = this.#urlOnceReady();
  }

  get isRunning(): boolean {
    return this.#child.exitCode === null && this.#child.signalCode === null;
  }

  /** Ends the broker's input, and waits until it has exited. */
  async stop(): Promise<void> {
    this.#child.stdin.destroy();
    await this.#ended;
  }

  /** Sends SIGKILL before it returns. */
  kill(): Promise<void> {
    this.#child.kill("SIGKILL");
    return this.stop();
  }

  #urlOnceReady(): Promise<string> {
    return new Promise((resolve, reject) => {
      const timeout = new Timeout(START_TIMEOUT_MS, () => void this.kill()).unref();
      const read = (data: Buffer): void => {
        this.output = (this.output + data.toString()).slice(-OUTPUT_MAX);
        const url = /^http +(\S+).*^ready$/ms.exec(this.output)?.[1];
        if (url === undefined) return;
        timeout.clear();
        resolve(url);
      };
      this.#child.stdout.on("data", read);
      this.#child.stderr.on("data", read);
      this.#child.once("error", ({ message }) => (this.output += message));
      this.#child.once("close", () => {
        timeout.clear();
        reject(new StartError(this.output));
      });
    });
  }
}

const START_TIMEOUT_MS = 60_000;
const OUTPUT_MAX = 64 * 1024;
