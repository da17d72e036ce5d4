/** The worker, which runs a handler for each message. */

import { checkNames, isIntegerIn, withoutNull } from "../checks.js";
import { nodesOf, type Client } from "../client/index.js";
import { shareClasses } from "../copies.js";
import type { TaskInfo } from "../dispatcher/protocol.js";
import type { Delivery } from "../message.js";
import { LEASE_MIN_MS } from "../request.js";
import { startSession, type SessionOptions } from "./session.js";

/** Its return acks the message, and an exception nacks it. See also `Publish`, `Reject`, `Retry` and `Postpone`. */
export type Handler = (message: Delivery) => unknown;

export interface WorkerOptions {
  /** The consumer group, which is created on first use; `default` by default. Its workers share the messages. */
  group?: string;
  /** How many handlers run at once; 1 by default. With `order=key`, those of one key run one at a time. */
  concurrency?: number;
  /**
   * How many further messages to lease in advance; none by default. Use about 200 for very short handlers.
   * It is off under `rate_limit`, `max_leases`, a limit per key, `keep_latest` or `max_priority`.
   */
  prefetch?: number;
  /** The time until a message returns if this worker dies. Defaults to the group's `lease_ms`. */
  leaseMs?: number;
  /** The time that running handlers get to finish when the worker stops; 25 s by default. */
  graceMs?: number;
  /** The time after which a handler's `signal` aborts; no limit by default. Its message is nacked once it has stopped. */
  handlerTimeoutMs?: number;
  /** For tests: the share of messages, from 0 to 1, that the handler is given twice. */
  duplicates?: number;
  /** Receives the errors of handlers, and warnings about outages and lost leases. Defaults to `console`. */
  logger?: SessionOptions["logger"];
}

export interface RunOptions {
  /** Aborting it has the effect of `stop`. */
  signal?: AbortSignal;
  /** Also stop once the group has no unsettled message, not even a delayed one. */
  untilEmpty?: boolean;
}

export class Worker {
  readonly #client: Client;
  readonly #options: SessionOptions;
  #current: { stop: () => void; done: Promise<void> } | undefined;
  /** Whether `stop` was called while the worker was not running. */
  #isStopped = false;

  /** Configures the worker. `run` starts it. */
  constructor(client: Client, topic: string, handler: Handler, options: WorkerOptions = {}) {
    checkNames(options, WORKER_OPTIONS);
    const { group = "default", concurrency = 1, prefetch = 0, leaseMs, graceMs = 25_000 } = options;
    const { duplicates = 0, logger = console } = options;
    const handlerTimeoutMs = withoutNull(options.handlerTimeoutMs);
    if (typeof handler !== "function") throw new TypeError("the handler must be a function");
    if (handler.length > 1) {
      throw new TypeError("the handler gets no callback, and its return is the ack; write async (message) => { ... }");
    }
    for (const [isValid, rule] of [
      [isIntegerIn(concurrency, 1), "concurrency must be an integer of at least 1"],
      [isIntegerIn(prefetch, 0), "prefetch must be an integer of at least 0"],
      [isIntegerIn(leaseMs ?? LEASE_MIN_MS, LEASE_MIN_MS, 43_200_000), "leaseMs must be from 1000 to 43200000"],
      [graceMs >= 0, "graceMs must be at least 0"],
      [isIntegerIn(handlerTimeoutMs ?? 1, 1, 2 ** 31 - 1), "handlerTimeoutMs must be an integer from 1 to 2147483647"],
      [duplicates >= 0 && duplicates <= 1, "duplicates must be from 0 to 1"],
    ] as const) {
      if (!isValid) throw new RangeError(rule);
    }

    if (group === "") logger.warn(`mortarmq ${topic}: the group is empty, so the worker consumes from \`default\``);

    this.#client = client;
    const task: TaskInfo = {
      name: topic,
      group: group || "default",
      timeoutMs: handlerTimeoutMs,
      isPlain: true,
      leaseMs,
    };
    this.#options = { task, handler, concurrency, prefetch, graceMs, duplicates, logger };
  }

  /**
   * Handles messages until `stop`. It outlasts outages.
   *
   * @throws {RefusedError} The broker is unreachable at the start, or it rejects the credentials or a name.
   * @throws {Error} Handlers that ignore their `signal` have held every slot for `graceMs`.
   */
  async run(options: RunOptions = {}): Promise<void> {
    checkNames(options, ["signal", "untilEmpty"]);
    const { signal, untilEmpty = false } = options;
    if (this.#current) throw new Error("the worker is already running");
    const isStopped = this.#isStopped || signal?.aborted;
    this.#isStopped = false;
    if (isStopped) return;

    const session = startSession(nodesOf(this.#client), this.#options, { untilEmpty });
    signal?.addEventListener("abort", session.stop);
    const done = session.done.finally(() => {
      signal?.removeEventListener("abort", session.stop);
      this.#current = undefined;
    });
    this.#current = { stop: session.stop, done };
    await done;
  }

  /**
   * Releases the unstarted messages, and resolves when the others are finished. A handler must not await it.
   *
   * If the worker is not running, its next `run` returns at once.
   */
  async stop(): Promise<void> {
    this.#isStopped = !this.#current;
    this.#current?.stop();
    // `run` reports a failure.
    await this.#current?.done.catch(() => undefined);
  }
}

const WORKER_OPTIONS = [
  "group",
  "concurrency",
  "prefetch",
  "leaseMs",
  "graceMs",
  "handlerTimeoutMs",
  "duplicates",
  "logger",
] as const;

shareClasses({ Worker });
