/** Calls the handler of a plain worker for each message that its dispatcher sends. It holds no lease. */

import { setMaxListeners } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";

import { isError } from "../checks.js";
import { ACK, RELEASE, timeoutProblem } from "../dispatcher/protocol.js";
import type { Interruption, JobFields, JobOrder, Order, Report, Settlement, TaskInfo } from "../dispatcher/protocol.js";
import { HandlerTimeoutError, LeaseLostError, Postpone } from "../errors.js";
import { checkNotPostponed, Delivery, encodeBatch, inheritFrom, Publish } from "../message.js";
import type { Nodes } from "../nodes.js";
import { transaction } from "../request.js";
import { failureSettlement, findMistake, isOutage, isVerdict, OUTAGE_PAUSE_MS } from "../runner/handler.js";
import { SetupError, truncate } from "../runner/handler.js";
import { HeldJobs } from "../runner/held.js";
import { Starter } from "../runner/starter.js";
import { Stoppable } from "../runner/stoppable.js";
import { transact } from "../runner/transaction.js";
import { Timeout } from "../timeout.js";

export interface HandlerRunnerOptions {
  task: TaskInfo;
  handler: (message: Delivery) => unknown;
  /** The share of messages that the handler is given twice. */
  duplicates: number;
  logger: { error(message: string, error: unknown): void };
  warn: (text: string) => void;
  report: (report: Report) => void;
  /** Stops the worker. */
  fail: (error: unknown) => void;
  /** Precedes the handler of the first message with a key. It must not reject. */
  checkOrder: () => Promise<void>;
}

/** Handlers start with the context in which this was created. */
export class HandlerRunner {
  readonly #nodes: Nodes;
  readonly #options: HandlerRunnerOptions;
  readonly #starter = new Starter((call: Call) => this.#run(call));
  readonly #running = new AbortController();
  /** The unfinished calls, by their serials. */
  readonly #calls = new Map<number, Call>();
  readonly #held: HeldJobs;
  #hasSeenKey = false;
  /** While it is pending, every handler waits for it, so that they start in order. */
  #orderCheck: Promise<unknown> | undefined;
  #isStopping = false;

  constructor(nodes: Nodes, options: HandlerRunnerOptions) {
    this.#nodes = nodes;
    this.#options = options;
    this.#held = new HeldJobs(options.report);
    setMaxListeners(0, this.#running.signal);
  }

  /** Runs none of the application's code before it returns. */
  readonly handle = (order: Order): void => {
    this.#held.handle(order);
    if (order.type === "start") {
      this.#add(order);
    } else if (order.type === "interrupt") {
      const call = this.#calls.get(order.serial);
      const interrupt = (): void => call?.interrupt(order.cause, this.#options.task);
      // Until its handler is called, its signal has no listeners.
      if (call?.isCalled) queueMicrotask(interrupt);
      else interrupt();
    } else if (order.type === "conclude") {
      // The error of a handler is logged when it is thrown, also in the last attempt.
      this.#options.report({ type: "concluding", serial: order.serial });
    } else if (order.type === "stopping") {
      this.#isStopping = true;
    }
  };

  /** Gives up the transactions that the broker has not taken. */
  close(): void {
    this.#running.abort();
  }

  #add({ serial, fields }: JobOrder): void {
    const call = new Call(serial, fields);
    this.#calls.set(serial, call);
    this.#starter.add(call);
  }

  async #run(call: Call): Promise<void> {
    const { serial, message } = call;
    const { report, checkOrder } = this.#options;
    if (message.key !== undefined && !this.#hasSeenKey) {
      this.#hasSeenKey = true;
      this.#orderCheck = checkOrder().then(() => (this.#orderCheck = undefined));
    }
    if (this.#orderCheck) await this.#orderCheck;

    let settlement = RELEASE;
    // The dispatcher may answer this report with an interrupt.
    if (!this.#isStopping && !call.stopReason) report({ type: "started", serial });
    if (!this.#isStopping && !call.stopReason) {
      call.isCalled = true;
      const { tracing, current } = this.#nodes;
      const process = (): Promise<Settlement> => inheritFrom(message, () => this.#process(call));
      try {
        settlement = await (tracing ? tracing.process(message, current, process) : process());
      } catch (error) {
        settlement = await this.#settleFailure(call, error);
      }
    }
    this.#calls.delete(serial);
    const successor = this.#held.take(message.topic);
    if (successor) this.#add(successor);
    report({ type: "finished", serial, settlement });
  }

  async #process(call: Call): Promise<Settlement> {
    let result = await this.#callHandler(call);
    checkNotPostponed(call.message);
    const mistake = findMistake(result);
    if (mistake?.cause) throw mistake;
    if (mistake) {
      this.#options.fail(mistake);
      return RELEASE;
    }

    if (Math.random() < this.#options.duplicates && !call.stopReason) {
      result = await this.#callHandler(call);
      checkNotPostponed(call.message);
    }
    // A handler that was told to stop may have returned without doing its work.
    if (call.stopReason) return RELEASE;
    return result instanceof Publish ? this.#commit(call, result) : ACK;
  }

  #callHandler(call: Call): unknown {
    const { handler, task } = this.#options;
    return task.timeoutMs === undefined ? handler(call.message) : this.#callWithTimeout(call, task.timeoutMs);
  }

  /** Unlike the dispatcher's clock, a `Timeout` lets a handler catch up after another has blocked the event loop. */
  async #callWithTimeout(call: Call, timeoutMs: number): Promise<unknown> {
    const { handler, report } = this.#options;
    const deadline = performance.now() + timeoutMs;
    const running = Promise.resolve(handler(call.message));
    const expire = report.bind(null, { type: "overdue", serial: call.serial });
    const timeout = new Timeout(deadline - performance.now(), expire).unref();

    return running.finally(() => {
      timeout.clear();
      if (call.stopReason instanceof HandlerTimeoutError) throw call.stopReason;
    });
  }

  /** Outlasts outages, and throws a refusal. */
  async #commit({ serial, message }: Call, output: Publish): Promise<Settlement> {
    const { report, warn } = this.#options;
    const messages = encodeBatch(output.messages);
    if (messages.length === 0) return ACK;

    const request = transaction(message.topic, message.group, [message.receiptHandle], output.topic, messages);
    report({ type: "returned", serial });
    const isAcked = await transact(this.#nodes, { ...request, signal: this.#running.signal }, warn);
    return isAcked ? { action: "committed" } : RELEASE;
  }

  async #settleFailure({ message, stopReason }: Call, error: unknown): Promise<Settlement> {
    const { topic, group, partition, sequence, attempt } = message;
    const { logger, fail } = this.#options;
    if (error instanceof SetupError) {
      fail(error);
      return RELEASE;
    }
    if (isOutage(error)) {
      logger.error(`mortarmq ${topic}/${group}: cannot use the database, and will keep trying`, error);
      await sleep(OUTAGE_PAUSE_MS);
      return RELEASE;
    }
    if (this.#running.signal.aborted || (stopReason && !(stopReason instanceof HandlerTimeoutError))) return RELEASE;

    if (error instanceof Postpone && error.pauseTask) error = new TypeError(PAUSE_PROBLEM, { cause: error });
    if (error instanceof Postpone && error.pauseKey) error = new TypeError(KEY_PAUSE_PROBLEM, { cause: error });
    if (isVerdict(error)) return failureSettlement(error, storable(error.message));

    logger.error(`mortarmq: the handler failed for ${topic} ${partition}:${sequence}, attempt ${attempt}`, error);
    const reason = isError(error) ? `${error.name}: ${error.message}` : error;
    return { action: "nack", reason: storable(typeof reason === "string" ? reason : inspect(reason)) };
  }
}

/** One attempt of a message. */
class Call extends Stoppable {
  readonly serial: number;
  readonly message: Delivery;
  isCalled = false;

  constructor(serial: number, fields: JobFields) {
    super();
    this.serial = serial;
    this.message = new Delivery(fields, this);
  }

  interrupt(cause: Interruption, task: TaskInfo): void {
    const { topic, partition, sequence } = this.message;
    if (cause === "timeout") this.stop(new HandlerTimeoutError(timeoutProblem(task)));
    else this.stop(new LeaseLostError(`the lease of ${topic} ${partition}:${sequence} is lost`));
  }
}

/** The broker refuses JSON with half of a surrogate pair. */
function storable(reason: string): string {
  return truncate(reason, REASON_MAX).toWellFormed();
}

const PAUSE_PROBLEM = "only a task can use pauseTask; call `client.pause(topic, { durationMs })` before you postpone";
const KEY_PAUSE_PROBLEM = "only a task can use pauseKey; in a handler, postpone each message of the key";
/** In bytes. */
const REASON_MAX = 1024;
