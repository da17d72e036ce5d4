/** Runs a handler for each lease of a consumer, and turns its outcome into a settlement. */

import { AsyncResource } from "node:async_hooks";
import { setTimeout as sleep } from "node:timers/promises";

import { CANCELLATION_MS } from "../dispatcher/protocol.js";
import { HandlerTimeoutError } from "../errors.js";
import { checkNotPostponed, Publish, inherited, type Delivery } from "../message.js";
import type { Nodes } from "../nodes.js";
import { Timeout } from "../timeout.js";
import { findMistake, isOutage, OUTAGE_PAUSE_MS, SetupError } from "../runner/handler.js";
import { Consumer, type Options } from "./index.js";
import { ACK, RELEASE, type Lease, type Settlement } from "./leases.js";

/** A handler, and what its outcomes mean. */
export interface Work {
  handler: (message: Delivery) => unknown;
  /** The share of messages that the handler is given twice. */
  duplicates: number;
  settleError(message: Delivery, error: unknown): Settlement;
}

/** Handlers start with the context in which this was created. Run and stop it through its `consumer`. */
export class Runner {
  readonly consumer: Consumer;
  readonly #nodes: Nodes;
  readonly #options: Options;
  readonly #work: Work;
  readonly #context = new AsyncResource("mortarmq");
  /** When the event loop last had a turn, if handlers have started since. */
  #busySince: number | undefined;
  /** The handlers that are still running although their messages were nacked. */
  #abandoned = 0;

  constructor(nodes: Nodes, options: Options, work: Work) {
    this.#nodes = nodes;
    this.#options = options;
    this.#work = work;
    this.consumer = new Consumer(nodes, options, () => {
      this.#startHandlers();
    });
  }

  #startHandlers(): void {
    for (;;) {
      const now = performance.now();
      // Handlers that never wait for I/O would keep the event loop from renewing leases.
      if (now - (this.#busySince ?? now) > BUSY_MAX_MS) return;
      const lease = this.consumer.leases.start(now);
      if (!lease) return;
      if (this.#busySince === undefined) {
        this.#busySince = now;
        setImmediate(() => {
          this.#busySince = undefined;
          this.#startHandlers();
          this.consumer.changed();
        });
      }
      // Each handler gets a copy of the context, because `AsyncLocalStorage.enterWith` changes the current one.
      const copy = this.#context.runInAsyncScope(() => new AsyncResource("mortarmq"));
      const handled = copy.runInAsyncScope(() => this.#handle(lease));
      void handled.then((settlement) => {
        this.consumer.leases.finish(lease, settlement);
        this.#startHandlers();
        this.consumer.changed();
      });
    }
  }

  async #handle(lease: Lease): Promise<Settlement> {
    const { message } = lease;
    // Storage slows down every promise of the process, so it stays off until a message needs it.
    const context = (message.traceparent ?? message.headers["message-id"]) === undefined ? undefined : message;
    const run = (): Promise<Settlement> => inherited.run(context, () => this.#process(lease));
    const { tracing, current } = this.#nodes;

    try {
      return await (tracing ? tracing.process(message, current, run) : run());
    } catch (error) {
      if (error instanceof SetupError) {
        this.consumer.stop({ error });
        return RELEASE;
      }
      if (isOutage(error)) {
        const text = `mortarmq ${message.topic}/${message.group}: cannot use the database, and will keep trying`;
        this.#options.logger.error(text, error);
        await sleep(OUTAGE_PAUSE_MS);
        return RELEASE;
      }
      return lease.isLost && !lease.timeout ? RELEASE : this.#work.settleError(message, error);
    }
  }

  async #process(lease: Lease): Promise<Settlement> {
    let result = await this.#call(lease);
    checkNotPostponed(lease.message);
    const mistake = findMistake(result);
    if (mistake?.cause) throw mistake;
    if (mistake) {
      this.consumer.stop({ error: mistake });
      return RELEASE;
    }

    if (Math.random() < this.#work.duplicates && !lease.isLost) {
      result = await this.#call(lease);
      checkNotPostponed(lease.message);
    }
    return result instanceof Publish ? this.consumer.commit(lease, result) : ACK;
  }

  #call(lease: Lease): unknown {
    const { handler } = this.#work;
    const { handlerTimeoutMs } = this.#options;
    if (handlerTimeoutMs === undefined) return handler(lease.message);
    return this.#callWithTimeout(lease, handlerTimeoutMs, () => handler(lease.message));
  }

  /** Calls a handler. After the timeout, this tells it to stop, and rejects whether or not it does. */
  async #callWithTimeout(lease: Lease, timeoutMs: number, handler: () => unknown): Promise<unknown> {
    const deadline = performance.now() + timeoutMs;
    const running = Promise.resolve(handler());
    if (await endsWithin(running, deadline - performance.now())) return running;

    const error = new HandlerTimeoutError(`the handler exceeded its timeout of ${timeoutMs} ms`);
    lease.timeOut(error);
    if (await endsWithin(running, CANCELLATION_MS)) throw error;

    this.consumer.warnOfHandler(lease, "has not stopped; its message is nacked while it keeps running");
    this.#abandoned++;
    void endsWithin(running, Infinity).then(() => this.#abandoned--);

    if (this.#abandoned >= this.#options.concurrency + ABANDONED_MAX) {
      const problem = `${this.#abandoned} handlers have not stopped after their timeout; restart the process`;
      this.consumer.stop({ error: new Error(problem) });
    }
    throw error;
  }
}

/** Its timer does not keep the process alive after the worker has stopped. */
function endsWithin(running: Promise<unknown>, limitMs: number): Promise<boolean> {
  return new Promise((resolve) => {
    const timeout = new Timeout(limitMs, resolve.bind(null, false)).unref();
    const end = (): void => {
      timeout.clear();
      resolve(true);
    };
    running.then(end, end);
  });
}

/** Beyond `concurrency`. Each may hold memory and sockets, which only the end of the process frees. */
const ABANDONED_MAX = 100;
/** How long handlers are started without a turn of the event loop. */
const BUSY_MAX_MS = 10;
