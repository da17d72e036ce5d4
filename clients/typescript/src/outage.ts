/** Logs when a worker loses the broker, which the retries of its requests would otherwise hide. */

import { setTimeout as sleep } from "node:timers/promises";

import type { MortarMQError } from "./errors.js";
import type { Nodes } from "./nodes.js";
import { shared } from "./copies.js";

interface Logger {
  info(message: string): void;
  warn(message: string): void;
}

/** Logs one line when no node takes a connection, and one when a node responds again. */
class OutageLog {
  /** One for each worker. Workers can share a logger. */
  readonly loggers: Logger[] = [];
  readonly #nodeCount: number;
  /** By URL, since the last response. */
  readonly #problems = new Map<string, string>();

  constructor(nodeCount: number) {
    this.#nodeCount = nodeCount;
  }

  get isDown(): boolean {
    return this.#problems.size === this.#nodeCount;
  }

  recordFailure(url: string, problem: string): void {
    if (this.#problems.has(url)) return;
    this.#problems.set(url, problem);
    if (!this.isDown) return;

    const problems = [...this.#problems.values()].join("; ");
    for (const logger of new Set(this.loggers)) {
      logger.warn(`mortarmq: the broker is unreachable, and the worker is still trying: ${problems}`);
    }
  }

  recordResponse(url: string): void {
    const wasDown = this.isDown;
    this.#problems.clear();
    if (wasDown) for (const logger of new Set(this.loggers)) logger.info(`mortarmq: the broker is reachable at ${url}`);
  }
}

/** A client has one only while a task worker uses it, because other callers get an error. */
export function outageLogOf(nodes: Nodes): OutageLog | undefined {
  return logs.get(nodes);
}

/** Logs the outages of these nodes until the returned function is called. */
export function logOutages(nodes: Nodes, logger: Logger): () => void {
  const log = logs.getOrInsertComputed(nodes, () => new OutageLog(nodes.urls.length));
  log.loggers.push(logger);

  return () => {
    log.loggers.splice(log.loggers.indexOf(logger), 1);
    if (log.loggers.length === 0) logs.delete(nodes);
  };
}

interface Setback {
  /** Completes the sentence "cannot ...". */
  action: string;
  error: MortarMQError;
  warn: (text: string) => void;
  signal?: AbortSignal;
}

/** Logs a temporary failure of a worker's request, unless its outage is already logged, and pauses. */
export async function backOff(nodes: Nodes, { action, error, warn, signal }: Setback): Promise<void> {
  if (!outageLogOf(nodes)?.isDown) warn(`cannot ${action}, and will keep trying: ${error.problem}`);
  await sleep(Math.min(nodes.timeoutMs / 20, 1000), undefined, { signal });
}

const logs = shared("outageLogs", () => new WeakMap<Nodes, OutageLog>());
