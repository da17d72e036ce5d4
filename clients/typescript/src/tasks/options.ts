/** The options of a task, and the broker's settings that they stand for. */

import { checkNames, isIntegerIn } from "../checks.js";

/** A worker applies the settings that are given, and leaves all others as they are. */
export interface TaskOptions<Input = unknown> {
  /** The time after which the context's `signal` aborts, and the attempt fails; no limit by default. */
  timeoutMs?: number;
  /** The attempts before a job is dead; 40 by default, and 0 for no limit. */
  maxAttempts?: number;
  /** The pause before the second attempt, which then doubles; 2 s by default. */
  backoffMs?: number;
  /** The longest pause between attempts; an hour by default. */
  maxBackoffMs?: number;
  /** How many jobs all workers together may start in any `rateIntervalMs`; 0 for no limit. */
  rateLimit?: number;
  /** A second by default. */
  rateIntervalMs?: number;
  /** How many jobs all workers together may run at once; 0 for no limit. */
  maxLeases?: number;
  /** The time until a job returns if its worker dies; 30 s by default. */
  leaseMs?: number;
  /** Whether the jobs of one `key` run one at a time, in order; false by default. */
  ordered?: boolean;
  /** The highest `priority` of its jobs. It cannot change once the topic exists. */
  maxPriority?: number;
  /** Enqueues a job at each occurrence of an expression such as "0 9 * * MON-FRI". */
  cron?: string;
  /** The zone of `cron`, such as "Europe/Berlin"; UTC by default. */
  timeZone?: string;
  /** The input of the jobs that `cron` enqueues. */
  cronInput?: Input;
}

export function checkOptions(options: TaskOptions & { schema?: unknown }): void {
  checkNames(options, ["schema", "timeoutMs", ...SETTINGS.keys(), "ordered", "cron", "timeZone", "cronInput"]);
  const { schema, timeoutMs = 1, ordered = false } = options;

  if (schema !== undefined && !("~standard" in Object(schema))) {
    throw new TypeError("schema must be a Standard Schema validator, such as one of zod 3.24 or later");
  }
  if (!isIntegerIn(timeoutMs, 1, 2 ** 31 - 1))
    throw new RangeError("timeoutMs must be an integer from 1 to 2147483647");
  if (typeof ordered !== "boolean") throw new TypeError("ordered must be true or false");

  for (const name of SETTINGS.keys()) {
    const value = options[name];
    if (value !== undefined && !isIntegerIn(value, 0)) throw new RangeError(`${name} must be an integer of at least 0`);
  }
  for (const [name, needed] of DEPENDENCIES) {
    if (options[name] !== undefined && options[needed] === undefined) throw new TypeError(`${name} needs ${needed}`);
  }
}

/** The settings that the options give, under the broker's names. */
export function settingsOf(options: TaskOptions): Record<string, string | number> {
  const settings: Record<string, string | number> = {};
  for (const [name, setting] of SETTINGS) {
    const value = options[name];
    if (value !== undefined) settings[setting] = value;
  }
  if (options.ordered !== undefined) settings.order = options.ordered ? "key" : "none";
  return settings;
}

/** The options that are numbers, with their settings. */
const SETTINGS = new Map([
  ["maxAttempts", "max_attempts"],
  ["backoffMs", "retry_backoff_base_ms"],
  ["maxBackoffMs", "retry_backoff_max_ms"],
  ["rateLimit", "rate_limit"],
  ["rateIntervalMs", "rate_interval_ms"],
  ["maxLeases", "max_leases"],
  ["leaseMs", "lease_ms"],
  ["maxPriority", "max_priority"],
] as const);

/** The first option of each pair has no effect without the second. */
const DEPENDENCIES = [
  ["rateIntervalMs", "rateLimit"],
  ["timeZone", "cron"],
  ["cronInput", "cron"],
] as const;

/** The consumer group of every task. */
export const GROUP = "default";
