/**
 * Client for the MortarMQ message broker.
 *
 * `mortarmq/tasks` runs functions as background jobs. Beside it, `Client` publishes and manages topics, and `Worker` runs
 * a handler for each message. `mortarmq/postgres` makes a handler idempotent, `mortarmq/otel` records spans, and
 * `mortarmq/testing` starts a broker for tests.
 *
 * @module
 */

export type { Selection } from "./client/dead-letters.js";
export type { ExchangeOptions, Routed, RouteOptions } from "./client/exchanges.js";
export { Client } from "./client/index.js";
export type { CancelOptions, JobChange, JobFilter, JobId, JobOptions, RetryOptions } from "./client/jobs.js";
export type { ListOptions, Position, WaitOptions } from "./client/jobs.js";
export type { PeekOptions } from "./client/pages.js";
export type { PauseOptions } from "./client/pause.js";
export type { BatchOptions } from "./client/publish.js";
export type { JobQuery } from "./client/query.js";
export type { ScheduleOptions } from "./client/schedules.js";
export { IncompleteSearchError } from "./client/search.js";
export type { BulkCancelOptions, BulkOptions, BulkResult, JobCount } from "./client/search.js";
export type { Settings } from "./client/settings.js";
export * from "./errors.js";
export {
  Delivery,
  Message,
  Publish,
  type DeadLetter,
  type Outgoing,
  type PublishOptions,
  type Published,
} from "./message.js";
export type { ClientOptions } from "./nodes.js";
export type * from "./views.js";
export { Worker, type Handler, type RunOptions, type WorkerOptions } from "./worker/index.js";
