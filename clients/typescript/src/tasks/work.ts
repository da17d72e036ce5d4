/** Runs a job of a task, and stores its result or failure with the settlement. */

import { failureSettlement, isVerdict, truncate } from "../consumer/handler.js";
import { ACK, type Lease, type Settlement } from "../consumer/leases.js";
import type { Work } from "../consumer/runner.js";
import { Postpone } from "../errors.js";
import type { Delivery } from "../message.js";
import { describeFailure, STORED_MAX } from "./failure.js";
import { validate } from "./input.js";
import { copyAsJson } from "./json.js";
import type { Context, Definition } from "./task.js";
import type { Logger } from "./worker.js";

export class TaskWork implements Work {
  readonly duplicates = 0;
  readonly survivesMistakes = true;
  attempts = 0;
  readonly #task: Definition;
  readonly #logger: Logger;

  constructor(task: Definition, logger: Logger) {
    this.#task = task;
    this.#logger = logger;
  }

  readonly handler = (message: Delivery): unknown => {
    const { name, schema, handler } = this.#task;
    const context = new JobContext(message);
    this.attempts++;

    if (!schema) return handler(message.json(), context);
    return validate(name, schema, message.json()).then((input) => handler(input, context));
  };

  /** The job has done its work, so a result that cannot be stored must not make it run again. */
  settleResult(lease: Lease, result: unknown): Settlement {
    try {
      lease.result = storable(result);
      return ACK;
    } catch (error) {
      const problem = truncate(error instanceof Error ? error.message : String(error), STORED_MAX).toWellFormed();
      this.#logger.warn(`${this.#subject(lease.message)} has run, but its result is not stored: ${problem}`);
      return { settle: "ack", body: { result_error: problem } };
    }
  }

  settleError(message: Delivery, error: unknown): Settlement {
    if (error instanceof Postpone) return failureSettlement(error, {});

    const text = `${this.#subject(message)} failed in attempt ${message.attempt}`;
    if (isVerdict(error)) this.#logger.warn(`${text}: ${error.name}: ${error.message}`);
    else this.#logger.error(text, error);
    return failureSettlement(error, { body: { reason: describeFailure(error) } });
  }

  #subject({ id }: Delivery): string {
    return `mortarmq ${this.#task.name}: the job ${String(id)}`;
  }
}

class JobContext implements Context {
  readonly id: string;
  readonly attempt: number;
  readonly #message: Delivery;

  constructor(message: Delivery) {
    this.id = message.id ?? "";
    this.attempt = message.attempt;
    this.#message = message;
  }

  /** A signal costs more than all the rest of a short job, so it is created on demand. */
  get signal(): AbortSignal {
    return this.#message.signal;
  }
}

/** A copy, because the ack is sent later. One oversized result would make the broker refuse its whole batch. */
function storable(result: unknown): unknown {
  if (result === undefined) return undefined;

  const copy = copyAsJson(result, "result");
  const bytes = Buffer.byteLength(JSON.stringify(copy));
  if (bytes > STORED_MAX) throw new RangeError(`the result has ${bytes} bytes of JSON, and the limit is ${STORED_MAX}`);
  return copy;
}
