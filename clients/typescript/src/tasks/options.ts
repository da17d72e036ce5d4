/** The options of a task, and the broker's settings that they stand for. */

import { checkFlag, checkNames, isIntegerIn } from "../checks.js";
import type { Terms } from "../views.js";
import { checkSchema } from "./input.js";
import type { Target } from "./task.js";

/** A worker declares these to the broker, which resets an option once no live worker of the app declares it. */
export interface TaskOptions<Input = unknown> {
  /**
   * The time after which the context's `signal` aborts; no limit by default. The attempt fails when its function has
   * stopped. If it does not, `mortarmq-worker` kills its process.
   */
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
  /** Whether the keys of its jobs take turns; true by default. */
  fair?: boolean;
  /** How many jobs of one `key` all workers together may run at once; 0 for no limit. */
  maxLeasesPerKey?: number;
  /** The least time between the starts of two attempts with the same `key`; 0 for no limit. */
  keyIntervalMs?: number;
  /** Whether a job supersedes the waiting ones that have an equal input, or an equal `uniqueKey`. */
  unique?: boolean;
  /** As `unique`, and delays each job by this time, so that only the last of a burst runs. */
  debounceMs?: number;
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
  checkNames(options, [
    "schema",
    "timeoutMs",
    ...SETTINGS.keys(),
    ...FLAGS,
    "debounceMs",
    "cron",
    "timeZone",
    "cronInput",
  ]);
  const { schema, timeoutMs = 1, debounceMs = 1 } = options;

  checkSchema(schema);
  if (!isIntegerIn(timeoutMs, 1, 2 ** 31 - 1))
    throw new RangeError("timeoutMs must be an integer from 1 to 2147483647");
  if (!isIntegerIn(debounceMs, 1)) throw new RangeError("debounceMs must be an integer of at least 1");

  for (const name of FLAGS) checkFlag(name, options[name]);
  for (const name of SETTINGS.keys()) {
    const value = options[name];
    if (value !== undefined && !isIntegerIn(value, 0)) throw new RangeError(`${name} must be an integer of at least 0`);
  }
  for (const [name, needed] of DEPENDENCIES) {
    if (options[name] !== undefined && options[needed] === undefined) throw new TypeError(`${name} needs ${needed}`);
  }
  checkKeyOptions(options);
}

function checkKeyOptions(options: TaskOptions): void {
  for (const [name, implied] of IMPLICATIONS) {
    if (options[name] && options[implied] === false)
      throw new TypeError(`${name} cannot be combined with ${implied}: false`);
  }
  if (isUnique(options) && options.maxLeasesPerKey) {
    throw new TypeError("maxLeasesPerKey has no effect, since unique and debounceMs imply 1");
  }
  for (const name of ["ordered", "maxLeasesPerKey", "keyIntervalMs"] as const) {
    if (options[name] && options.maxPriority) {
      const problem = "it would apply to each priority separately";
      throw new TypeError(`${name} cannot be combined with maxPriority, since ${problem}; remove one`);
    }
  }
  if (options.debounceMs && options.cron !== undefined) {
    throw new TypeError("a schedule cannot delay its jobs, so use unique with cron, not debounceMs");
  }
}

/** Whether the task's group needs `keep_latest`, which a topic cannot have. */
export function isUnique({ unique = false, debounceMs }: TaskOptions): boolean {
  return unique || debounceMs !== undefined;
}

/** Whether a job of the task blocks or supersedes another with the same key. */
export function hasExclusiveKeys(options: TaskOptions): boolean {
  return options.ordered === true || isUnique(options);
}

/** The headers of a job with a key. They say whether it can be superseded, whatever is deployed later. */
export function headersOf(task: string, options: TaskOptions): Record<string, string> {
  return { [isUnique(options) ? "mortarmq-unique" : "mortarmq-distinct"]: task };
}

/** The settings that a task's options and its app's store give, under the broker's names. */
export function settingsOf({ options, codec }: Target): Record<string, string | number | boolean> {
  // The first worker of a remote task can add priorities only to a topic with one partition.
  // The app's default limit would send values to a store that the workers may lack.
  if (!options) return { partitions: 1, ...(codec.hasOwnLimit && { inline_bytes: codec.inlineBytes }) };

  const settings: Record<string, string | number | boolean> = {};
  for (const [name, setting] of SETTINGS) {
    const value = options[name];
    if (value !== undefined) settings[setting] = value;
  }
  if (codec.hasStore) settings.inline_bytes = codec.inlineBytes;
  if (options.ordered !== undefined) settings.order = options.ordered ? "key" : "none";
  if (options.fair !== undefined) settings.fair = options.fair;
  // Only a fair group looks ahead for a job's successor.
  if (isUnique(options)) settings.fair = true;
  // A limit per key that an earlier version has set would keep the group fair.
  if (options.fair === false) Object.assign(settings, { max_leases_per_key: 0, key_interval_ms: 0 });
  return settings;
}

/** What the producer of a remote task must know beside the settings. */
export function termsOf(options: TaskOptions): Terms {
  return { unique: isUnique(options) || undefined, debounce_ms: options.debounceMs };
}

/** The options that are numbers, with their settings. */
const SETTINGS = new Map([
  ["maxAttempts", "max_attempts"],
  ["backoffMs", "retry_backoff_base_ms"],
  ["maxBackoffMs", "retry_backoff_max_ms"],
  ["rateLimit", "rate_limit"],
  ["rateIntervalMs", "rate_interval_ms"],
  ["maxLeases", "max_leases"],
  ["maxLeasesPerKey", "max_leases_per_key"],
  ["keyIntervalMs", "key_interval_ms"],
  ["leaseMs", "lease_ms"],
  ["maxPriority", "max_priority"],
] as const);

const FLAGS = ["ordered", "fair", "unique"] as const;

/** The first option of each pair turns the second on. */
const IMPLICATIONS = [
  ["maxLeasesPerKey", "fair"],
  ["keyIntervalMs", "fair"],
  ["unique", "fair"],
  ["debounceMs", "fair"],
  ["debounceMs", "unique"],
] as const;

/** The first option of each pair has no effect without the second. */
const DEPENDENCIES = [
  ["rateIntervalMs", "rateLimit"],
  ["timeZone", "cron"],
  ["cronInput", "cron"],
] as const;

/** The consumer group of every task. */
export const GROUP = "default";
