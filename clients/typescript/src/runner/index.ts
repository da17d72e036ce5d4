/** Runs the attempts that a dispatcher sends, and reports how each goes. It holds no lease, and polls nothing. */

import { AsyncResource } from "node:async_hooks";
import { setMaxListeners } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { ACK, isFatal, monotonicMs, RELEASE, timeoutReason } from "../dispatcher/protocol.js";
import type { Interruption, JobFields, JobOrder, Order, Settlement } from "../dispatcher/protocol.js";
import { HandlerTimeoutError } from "../errors.js";
import { inheritFrom, Publish } from "../message.js";
import type { Nodes } from "../nodes.js";
import { Attempt, currentAttempt, type Services, type Work } from "./attempt.js";
import { ackOf, checkOneOutput, commit, outputOf } from "./commit.js";
import { summarize } from "./failure.js";
import { findMistake, isOutage, OUTAGE_PAUSE_MS } from "./handler.js";
import { HeldJobs } from "./held.js";
import { surround, type Middleware } from "./middleware.js";
import { isPlannedRetry, refusalOfPause, settleError } from "./settlement.js";
import { Starter } from "./starter.js";

export interface RunnerOptions extends Services {
  tasks: readonly Work[];
  /** Gets the error of each attempt that fails without asking for its retry, before the attempt is settled. */
  onFailure?: (error: unknown) => void;
  /** Gets each attempt that has finished, before it is settled. */
  onFinished?: (job: JobFields, settlement: Settlement) => void;
}

/** Functions start with the context in which this was created. */
export class Runner {
  readonly #nodes: Nodes;
  readonly #options: RunnerOptions;
  readonly #tasks: Map<string, Work>;
  /** Surrounds the middleware of the app, and the commit of a job's output. */
  readonly #outermost: Middleware[];
  readonly #starter = new Starter((attempt: Attempt) => currentAttempt.run(attempt, () => this.#run(attempt)));
  readonly #running = new AbortController();
  /** The unfinished attempts, by their serials. */
  readonly #attempts = new Map<number, Attempt>();
  readonly #held: HeldJobs;
  /** Ends the span of each settlement that the broker does not have yet. */
  readonly #spans = new Map<number, () => void>();
  /** Logs each fatal attempt whose settlement the broker does not have yet, in the context of its job. */
  readonly #deaths = new Map<number, (isDead: boolean) => void>();

  constructor(nodes: Nodes, options: RunnerOptions) {
    this.#nodes = nodes;
    this.#options = options;
    this.#tasks = new Map(options.tasks.map((task) => [task.name, task]));
    this.#held = new HeldJobs(options.report);
    this.#outermost = tracingMiddleware(nodes);
    setMaxListeners(0, this.#running.signal);
  }

  get isIdle(): boolean {
    return this.#attempts.size === 0;
  }

  /** The attempt that has started the calling code. */
  get current(): Attempt | undefined {
    return currentAttempt.getStore();
  }

  /** Runs none of the application's code before it returns, except its logger. */
  handle(order: Order): void {
    this.#held.handle(order);
    switch (order.type) {
      case "start":
        this.#add(order);
        break;
      case "interrupt":
        queueMicrotask(() => {
          this.#interrupt(this.#attempts.get(order.serial), order.cause);
        });
        break;
      case "resume":
        this.#attempts.get(order.serial)?.resume();
        break;
      case "settled":
        this.#spans.get(order.serial)?.();
        this.#spans.delete(order.serial);
        break;
      case "conclude":
        // The report comes first, or a crash during the logger would have the dispatcher log the death again.
        this.#options.report({ type: "concluding", serial: order.serial });
        this.#deaths.get(order.serial)?.(order.isDead);
        this.#deaths.delete(order.serial);
        break;
      case "stopping":
        for (const attempt of this.#attempts.values()) attempt.stoppingSince ??= performance.now();
    }
  }

  /** Interrupts whatever still runs, because nothing renews its lease any more. */
  close(): void {
    this.#running.abort();
    for (const attempt of this.#attempts.values()) this.#interrupt(attempt, "lost");
    for (const end of this.#spans.values()) end();
  }

  #add(order: JobOrder): void {
    const task = this.#tasks.get(order.fields.topic) as Work;
    const attempt = new Attempt(order, task, this.#nodes.urls, this.#options);
    this.#attempts.set(order.serial, attempt);
    this.#starter.add(attempt);
  }

  /** An exception in a listener of the signal ends the process, and the context then names the job. */
  #interrupt(attempt: Attempt | undefined, cause: Interruption): void {
    if (attempt) currentAttempt.run(attempt, attempt.interrupt.bind(attempt), cause);
  }

  async #run(attempt: Attempt): Promise<void> {
    const { serial, startBy, message } = attempt;
    // Other jobs may have run since it got its slot.
    if (attempt.isAhead && !this.#held.allows(attempt)) {
      this.#attempts.delete(serial);
      return;
    }

    // The report counts, because its write can take longer than the job.
    const startedAt = performance.now();
    this.#options.report({ type: "started", serial });
    // The dispatcher reads the clock before the reports, so it never releases a job that passes this check.
    if (attempt.stopReason || (startBy !== undefined && monotonicMs() > startBy)) {
      this.#finish(attempt, RELEASE);
      return;
    }

    const process = (): Promise<Settlement> => inheritFrom(message, () => this.#process(attempt));

    let settlement;
    try {
      settlement = await surround(this.#outermost, attempt.job, process);
    } catch (error) {
      settlement = await this.#settleFailure(attempt, refusalOfPause(attempt, error) ?? error);
      if (attempt.programs) await attempt.programs.end();
    }
    const durationMs = performance.now() - startedAt;

    this.#held.recordEnd(serial, attempt.fields, settlement as Settlement);
    // A job that has waited may have no slot to pass on.
    const successor =
      attempt.hasWaited || this.#running.signal.aborted ? undefined : this.#held.take(attempt.task.name);
    if (successor) {
      this.#add(successor);
      // Its start is now scheduled before this report, so the two share a write to the command's pipe.
      await Promise.resolve();
    }
    this.#finish(attempt, settlement as Settlement, durationMs);
  }

  async #process(attempt: Attempt): Promise<Settlement> {
    const { task, job } = attempt;

    let result;
    try {
      const loading = task.loadInput?.(attempt);
      if (loading) await loading;
      try {
        result = await surround(task.middleware, job, () => callFunction(attempt));
      } finally {
        const closing = attempt.closeSteps();
        if (closing) await closing;
      }
    } catch (error) {
      throw attempt.stopReason ?? error;
    } finally {
      attempt.markReturned();
    }
    attempt.throwIfStopped();
    // The follow-ups of a suspended job are dropped, because its function runs again.
    return attempt.suspension ?? this.#settleResult(attempt, result);
  }

  async #settleResult(attempt: Attempt, result: unknown): Promise<Settlement> {
    const { log, report } = this.#options;
    const persistence = { attempt, nodes: this.#nodes, log, signal: this.#running.signal };
    if (!(result instanceof Publish || attempt.followUps?.target)) return ackOf(persistence, result);

    const output = await outputOf(persistence, result);
    if (output.messages.length === 0) return ACK;
    report({ type: "returned", serial: attempt.serial });
    return commit(persistence, output);
  }

  async #settleFailure(attempt: Attempt, error: unknown): Promise<Settlement> {
    const { task, fields, stopReason } = attempt;
    const { log, onFailure } = this.#options;
    if (this.#running.signal.aborted || (stopReason && !(stopReason instanceof HandlerTimeoutError))) return RELEASE;
    if (onFailure && !isPlannedRetry(fields, error)) onFailure(error);

    if (stopReason) return { action: "nack", reason: timeoutReason(task) };
    if (!isOutage(error)) {
      const settlement = settleError(attempt, error, log);
      if (isFatal(fields, settlement)) {
        const problem = summarize(error);
        const conclude = (isDead: boolean): void => {
          log.conclusion(fields, isDead, problem, error);
        };
        this.#deaths.set(attempt.serial, AsyncResource.bind(conclude));
      }
      if (settlement.action !== "ack") return settlement;
      // An `onDead` handler has given up, but the others may have follow-ups.
      return this.#settleResult(attempt, undefined).catch((refusal: unknown) => this.#settleFailure(attempt, refusal));
    }

    const problem = `cannot use the database, and will keep trying: ${summarize(error)}`;
    log.error(`mortarmq ${fields.topic}/${fields.group}: ${problem}`, fields, error);
    await sleep(OUTAGE_PAUSE_MS);
    return RELEASE;
  }

  #finish({ serial, fields, message, stopReason }: Attempt, settlement: Settlement, durationMs?: number): void {
    this.#attempts.delete(serial);
    this.#options.onFinished?.(fields, settlement);
    const hasTimedOut = stopReason && settlement.action === "nack" ? true : undefined;
    const { tracing, current } = this.#nodes;
    if (!tracing || settlement.action === "committed") {
      this.#options.report({ type: "finished", serial, settlement, durationMs, hasTimedOut });
      return;
    }

    // The dispatcher sends the request, but only this process has the application's tracer.
    const settled = new Promise<void>((resolve) => this.#spans.set(serial, resolve));
    this.#options.report({ type: "finished", serial, settlement, durationMs, hasTimedOut, wantsSettled: true });
    const span = { action: settlement.action, group: fields.group, messages: [message] };
    void tracing.request({ method: "POST", path: "/work", span }, current, () => settled);
  }
}

/** Checks the outcome of the function inside the middleware, so that a transaction there rolls back if the job fails. */
async function callFunction(attempt: Attempt): Promise<unknown> {
  // Middleware may have waited beyond a timeout or a cancel.
  attempt.throwIfStopped();

  let result;
  try {
    result = await attempt.callFunction();
  } catch (error) {
    const failure = attempt.explain(error);
    await attempt.endFunction();
    throw attempt.stopReason ?? failure;
  }
  const ending = attempt.endFunction();
  if (ending) attempt.suspension = await ending;

  // A function that was told to stop may have returned without doing its work.
  attempt.throwIfStopped();
  const mistake = findMistake(result);
  if (mistake) throw mistake;
  checkOneOutput(attempt.followUps, result);
  return result;
}

/** Records a span of each attempt, if the client has `tracing`. */
function tracingMiddleware(nodes: Nodes): Middleware[] {
  const { tracing } = nodes;
  if (!tracing) return [];
  return [(_job, next) => tracing.process((currentAttempt.getStore() as Attempt).message, nodes.current, next)];
}
