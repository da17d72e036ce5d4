/** The arguments and requests of the calls on one job and on schedules. */

import { checkNames } from "./checks.js";
import { encodeBatch, traced, wholeMs, type PublishOptions } from "./message.js";
import { path, type Request } from "./request.js";

/** Names a job. The result of `publish` is one, and so is a message. */
export interface Position {
  partition: number;
  sequence: number;
}

export interface JobOptions {
  /** Defaults to the topic's only group, or else to `default`. */
  group?: string;
}

export interface ScheduleOptions extends Pick<PublishOptions, "key" | "headers" | "ttlMs" | "priority"> {
  /** An expression such as "0 9 * * MON-FRI". */
  cron?: string;
  /** The zone of `cron`, such as "Europe/Berlin"; UTC by default. */
  timeZone?: string;
  /** The time between occurrences, in place of `cron`. */
  intervalMs?: number;
}

export function jobRequest(topic: string, position: Position, options: JobOptions, action?: string): Request {
  const { partition, sequence } = { ...position };
  if (!Number.isSafeInteger(partition) || !Number.isSafeInteger(sequence)) {
    throw new TypeError("position must be the result of `publish`, a message, or { partition, sequence } as integers");
  }
  if (partition < 0 || sequence < 1) {
    throw new RangeError(`${partition}:${sequence} is no position: partitions start at 0, and sequences at 1`);
  }
  if ("topic" in position && position.topic !== topic) {
    throw new RangeError(`the message is in the topic ${String(position.topic)}, not in ${topic}`);
  }
  checkNames(options, ["group"]);

  const target = path(topic, "jobs", String(partition), String(sequence - 1));
  const common = { query: { group: options.group ?? undefined }, isNewRoute: true };
  return action
    ? { method: "POST", path: `${target}/${action}`, ...common }
    : { method: "GET", path: target, ...common };
}

export function scheduleRequest(topic: string, name: string, value: unknown, options: ScheduleOptions): Request {
  checkNames(options, ["cron", "timeZone", "intervalMs", "key", "headers", "ttlMs", "priority"]);
  const { cron, timeZone, intervalMs, ...others } = options;

  // An empty context keeps the trace of a calling handler out of all future messages.
  const [message] = traced.run(undefined, encodeBatch, [{ ...others, value }]);
  const interval = intervalMs === undefined ? undefined : wholeMs("intervalMs", intervalMs);

  const body = { cron, time_zone: timeZone, interval_ms: interval, message };
  return { method: "PUT", path: path(topic, "schedules", name), body, isNewRoute: true, finalCode: "QUOTA_EXCEEDED" };
}
