/**
 * Client for the MortarMQ message broker.
 *
 * `Client` publishes and manages topics, and `Worker` runs a handler for each message. `mortarmq/postgres` makes a
 * handler idempotent, `mortarmq/otel` records spans, and `mortarmq/testing` starts a broker for tests.
 *
 * @module
 */

export { Client, type BatchOptions, type PeekOptions, type Selection, type Settings } from "./client.js";
export * from "./errors.js";
export type { ExchangeOptions, Routed, RouteOptions } from "./exchanges.js";
export type { JobOptions, Position, ScheduleOptions } from "./jobs.js";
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
export { Worker, type Handler, type RunOptions, type WorkerOptions } from "./worker.js";
