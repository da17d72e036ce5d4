/**
 * A real broker for tests, with any test runner, and signals for direct calls.
 *
 * @module
 */

import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";

import { BrokerProcess, findBinary } from "./broker.js";
import { checkFlag, checkNames, isObject } from "./checks.js";
import type { Client } from "./client/index.js";
import { listTestBroker, realProcess, testClient, unlistTestBroker, withoutRedirect } from "./client/redirect.js";
import type { ClientOptions } from "./nodes.js";
import { shareClasses } from "./copies.js";
import { copyForReader } from "./tasks/json.js";
import { checkSignalName } from "./tasks/signals.js";
import { suppliedSignals } from "./tasks/steps/inline.js";

export interface BrokerOptions {
  /**
   * The `mortarmq` executable. Defaults to `MORTARMQ_BINARY`, then to that of the package `mortarmq-server`, and then
   * to the one on the `PATH`.
   */
  binary?: string;
  /** Keys of the node's configuration. A relative `data_dir` is inside the temporary directory. */
  config?: Record<string, unknown>;
  /**
   * Whether every `App` of this process and its children uses this broker until `stop`, unless its client leads to
   * another test broker; true by default. Turn it off to reach the broker through a proxy.
   */
  redirectApps?: boolean;
}

/** One node on a free loopback port, with a temporary data directory. */
export class Broker {
  /** The address for a client. It stays the same after a restart. */
  url = "";
  readonly #binary: string;
  readonly #config: Record<string, unknown>;
  readonly #directory = mkdtempSync(resolve(tmpdir(), "mortarmq-"));
  #process: BrokerProcess | undefined;
  #isListed = false;

  /** Starts an empty broker. Call `stop` when the test ends, or declare it with `await using`. */
  static async start(options: BrokerOptions = {}): Promise<Broker> {
    checkNames(options, ["binary", "config", "redirectApps"]);
    const { redirectApps = true } = options;
    checkFlag("redirectApps", redirectApps);

    const broker = new Broker(findBinary(options.binary), options.config);
    try {
      await broker.restart();
    } catch (error) {
      await broker.stop();
      throw error;
    }

    broker.#isListed = redirectApps;
    if (redirectApps) listTestBroker(broker.url);
    else withoutRedirect.add(broker);
    return broker;
  }

  private constructor(binary: string, config: BrokerOptions["config"]) {
    const listeners = { listen_client: ANY_PORT, listen_admin: ANY_PORT, listen_http: ANY_PORT };
    this.#binary = binary;
    this.#config = { ...listeners, data_dir: "data", disk_reserve_bytes: 0, ...config };
    // With a relative path, the node would use the data of a node in the working directory.
    this.#config.data_dir = resolve(this.#directory, this.#config.data_dir as string);
    if (running.size === 0) realProcess().once("exit", Broker.#removeAll);
    running.add(this);
  }

  /** A new client of this broker. It ignores `MORTARMQ_TOKEN`. */
  client(options: Omit<ClientOptions, "urls"> = {}): Client {
    return testClient({ token: options.auth ? undefined : "", ...options, urls: this.url });
  }

  /** Ends the node with SIGKILL, and keeps its data. */
  async kill(): Promise<void> {
    const child = this.#process;
    this.#process = undefined;
    await child?.kill();
  }

  /** Kills the node if it is running, and starts it on the same port and data. */
  async restart(): Promise<void> {
    await this.kill();
    const file = join(this.#directory, "node.json");
    writeFileSync(file, JSON.stringify(this.#config));

    this.#process = new BrokerProcess(this.#binary, ["--config", file]);
    this.url = await this.#process.ready;
    this.#config.listen_http = new URL(this.url).host;
  }

  /** Kills the node and deletes its data. */
  async stop(): Promise<void> {
    await this.kill();
    if (this.#isListed) unlistTestBroker(this.url);
    this.#isListed = false;
    withoutRedirect.delete(this);
    rmSync(this.#directory, { recursive: true, force: true });
    running.delete(this);
    if (running.size === 0) realProcess().off("exit", Broker.#removeAll);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  static readonly #removeAll = (): void => {
    for (const broker of running) {
      void broker.#process?.kill();
      rmSync(broker.#directory, { recursive: true, force: true, maxRetries: 3 });
    }
  };
}

/**
 * Supplies signals, by name, to the tasks that `action` calls directly. A wait for any other times out at once.
 *
 * @example
 * await withSignals({ decision: { approved: true } }, () => publish(7));
 */
export function withSignals<Result>(signals: Record<string, unknown>, action: () => Result): Result {
  if (!isObject(signals) || typeof action !== "function") {
    throw new TypeError("expected an object with the value of each signal, and then a function");
  }

  const texts = new Map(suppliedSignals.getStore());
  for (const [name, value] of Object.entries(signals)) {
    checkSignalName(name);
    texts.set(name, JSON.stringify(copyForReader(value, "signal")));
  }
  return suppliedSignals.run(texts, action);
}

const running = new Set<Broker>();
const ANY_PORT = "127.0.0.1:0";

shareClasses({ Broker });
