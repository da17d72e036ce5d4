/** The broker of `--dev`. */

import { createHash } from "node:crypto";
import { mkdirSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { join, resolve } from "node:path";

import { BrokerProcess, findBinary, StartError } from "../../broker.js";
import { DEFAULT_URL } from "../../nodes.js";
import { WorkerError } from "../arguments.js";

/** Uses the broker at the default address, or starts one. The ports decide between workers that try at once. */
export class LocalBroker {
  isUp = false;
  readonly #say: (text: string) => void;
  #process: BrokerProcess | undefined;
  #failingSince: number | undefined;
  /** Whether the last broker was one that this process had not started. */
  #hasBorrowed = false;

  constructor(say: (text: string) => void) {
    this.#say = say;
  }

  /** Returns whether a broker has just come up. Call it often, because it tries only one start. */
  async ensure(): Promise<boolean> {
    if (this.#process) {
      if (this.#process.isRunning) return false;
      this.#say("the broker has ended; starting it again");
      await this.close();
    }

    if (!(await isListening())) {
      this.isUp = await this.#tryStart();
      if (this.isUp && this.#hasBorrowed) {
        this.#hasBorrowed = false;
        this.#say("the previous broker's jobs are here only if it ran in this directory; else they wait in its own");
      }
      return this.isUp;
    }
    if (this.isUp) return false;

    const zone = await readZone();
    if (/^dev-[0-9a-f]{16}$/.test(zone) && zone !== ownZone()) {
      const problem = `the broker at ${DEFAULT_URL} belongs to \`--dev\` in another directory, whose jobs could run here`;
      throw new WorkerError(`${problem}; stop that worker, or run \`mortarmq serve\` to share a broker`);
    }
    this.#say(`${DEFAULT_URL} is in use, so no broker is started; its console is normally at ${CONSOLE}`);
    this.isUp = this.#hasBorrowed = true;
    this.#failingSince = undefined;
    return true;
  }

  /** Stops the broker if this process has started it. */
  async close(): Promise<void> {
    await this.#process?.stop();
    this.#process = undefined;
    this.isUp = false;
  }

  async #tryStart(): Promise<boolean> {
    const data = resolve(DIRECTORY, "data");
    const flags = [
      `--data-dir=${data}`,
      "--disk-reserve-bytes=0",
      `--listen-http=${ADDRESS.host}`,
      `--zone=${ownZone()}`,
    ];
    try {
      const binary = findBinary();
      mkdirSync(DIRECTORY, { recursive: true });
      writeFileSync(join(DIRECTORY, ".gitignore"), "*\n");
      // A terminal's Ctrl-C must not reach the broker, which the running jobs still need.
      const started = new BrokerProcess(binary, flags, { hasOwnGroup: true });
      await started.ready;
      this.#process = started;
    } catch (error) {
      if (!(error instanceof StartError)) throw new WorkerError((error as Error).message);
      this.#failingSince ??= performance.now();
      if (performance.now() <= this.#failingSince + CONFLICT_TIMEOUT_MS) return false;
      throw new WorkerError(error.message.trimEnd().replace(FLAG_ADVICE, REMEDY));
    }

    this.#failingSince = undefined;
    this.#say(`started a broker with its data in ${resolve(DIRECTORY)}; its console is at ${CONSOLE}`);
    return true;
  }
}

function isListening(): Promise<boolean> {
  return new Promise((resolve) => {
    const probe = connect({ host: ADDRESS.hostname, port: Number(ADDRESS.port), timeout: 1000 });
    const finish = (isConnected: boolean) => (): void => {
      probe.destroy();
      resolve(isConnected);
    };
    probe.on("connect", finish(true)).on("error", finish(false)).on("timeout", finish(false));
  });
}

/** Names the working directory, as in Python. A single node shows its zone, but has no use for it. */
function ownZone(): string {
  return `dev-${createHash("sha256").update(process.cwd()).digest("hex").slice(0, 16)}`;
}

/** Is empty if the broker has none or needs credentials, or if another program listens. */
async function readZone(): Promise<string> {
  try {
    const response = await fetch(`${DEFAULT_URL}/v1/broker`, { signal: AbortSignal.timeout(CONFLICT_TIMEOUT_MS) });
    return ((await response.json()) as { zone?: string }).zone ?? "";
  } catch {
    return "";
  }
}

const ADDRESS = new URL(DEFAULT_URL);
const CONSOLE = "http://127.0.0.1:7190/";
const DIRECTORY = ".mortarmq";
const FLAG_ADVICE = /, or choose another with --[\w-]+/;
const REMEDY = ", or run `mortarmq serve` with other settings first";
/** How long a broker that is starting or stopping may hold the ports or the data without listening. */
const CONFLICT_TIMEOUT_MS = 5000;
