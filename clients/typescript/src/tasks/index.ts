/**
 * Runs functions as background jobs. Each task has a topic of its name, and the broker keeps all state.
 *
 * @module
 */

export { Postpone, Reject, Retry } from "../errors.js";
export { App } from "./app.js";
export type { DrainOptions } from "./drain.js";
export { InvalidInputError, type StandardSchema } from "./input.js";
export { JobFailedError, JobHandle, ResultTimeoutError, ResultUnavailableError, type ResultOptions } from "./job.js";
export type { ListedJob } from "./listing.js";
export type { TaskOptions } from "./options.js";
export type { Context, EnqueueOptions, OutboxEnqueueOptions, Task } from "./task.js";
export type { Logger, RunOptions } from "./worker.js";
