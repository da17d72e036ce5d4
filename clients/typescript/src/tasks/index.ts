/**
 * Runs functions as background jobs. Each task has a topic of its name, and the broker keeps all state.
 *
 * @module
 */

export type { LogFields, Logger } from "../dispatcher/log.js";
export { Postpone, Reject, Retry } from "../errors.js";
export type { Middleware, Next, Outcome } from "../runner/middleware.js";
export { App, type AppOptions, type AppStore } from "./app.js";
export type { EventsOptions, JobEvent } from "./events.js";
export { InvalidInputError, type StandardSchema } from "./input.js";
export { JobFailedError, JobHandle, ResultTimeoutError, ResultUnavailableError } from "./job.js";
export type { Progress, ResultOptions } from "./job.js";
export type { ListedJob } from "./listing.js";
export type { TaskOptions } from "./options.js";
export type { TaskSchedule, TaskScheduleOptions } from "./schedules.js";
export type { TaskCondition } from "./search.js";
export { SignalTimeoutError, type SignalResult } from "./signals.js";
export type { ChildOptions, Emit, JobError, SignalOptions, Step, StepOptions, StepWaitOptions } from "./step.js";
export type { Done } from "./steps/loop.js";
export type { Store } from "./store/codec.js";
export { directoryStore } from "./store/directory.js";
export type { Context, EnqueueOptions, FollowUpOptions, OutboxEnqueueOptions } from "./task.js";
export type { RemoteTask, RunningJob, Task } from "./task.js";
export type { DeadHandler, DeadJob } from "./worker/dead.js";
export type { DrainOptions } from "./worker/drain.js";
export type { RunOptions } from "./worker/index.js";
