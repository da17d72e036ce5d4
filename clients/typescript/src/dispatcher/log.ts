/** The log of a worker, and how its records reach the application's logger. */

import { Console } from "node:console";
import { format } from "node:util";

import { isError } from "../checks.js";
import { summarize } from "../runner/failure.js";
import { isFatal, subjectOf, taskOf, type JobFields, type LoggedJob, type Settlement } from "./protocol.js";

/**
 * Each message is complete by itself. A line about a job also has the job's fields, and the error if there is one.
 * A logger with a method `child`, such as pino, gets them through that, with the error as `err`.
 */
export interface Logger {
  info(message: string): void;
  warn(message: string, error?: unknown, job?: LogFields): void;
  error(message: string, error: unknown, job?: LogFields): void;
}

/** Names the job that a line of the log is about. */
export interface LogFields {
  task: string;
  jobId: string;
  attempt: number;
}

export interface LogRecord {
  level: keyof Logger;
  message: string;
  job?: LogFields;
  /** Only a runner has errors, so the records of a dispatcher are JSON. */
  error?: unknown;
}

export class Log {
  readonly write: (record: LogRecord) => void;

  constructor(write: (record: LogRecord) => void) {
    this.write = write;
  }

  info(message: string): void {
    this.write({ level: "info", message: escapeControls(message) });
  }

  warn(message: string, job?: LoggedJob, error?: unknown): void {
    this.write({ level: "warn", message: escapeControls(message), job: job && fieldsOf(job), error });
  }

  error(message: string, job?: LoggedJob, error?: unknown): void {
    this.write({ level: "error", message: escapeControls(message), job: job && fieldsOf(job), error });
  }

  /** Logs a failed attempt. A fatal one is not logged yet, because its job can still run again. It gets a `conclusion`. */
  failure(job: JobFields, settlement: Settlement, problem: string, error?: unknown): void {
    if (isFatal(job, settlement)) return;
    const { action, delay_ms } = settlement;
    if (action === "dead" || job.last_attempt) {
      this.death(job, problem, error);
      return;
    }
    const delayMs = delay_ms ?? job.retry_delay_ms;
    const when = delayMs === undefined ? "after its backoff" : `in ${formatDuration(delayMs)}`;
    this.warn(`${subjectOf(job)} failed in attempt ${job.attempt}, and is retried ${when}: ${problem}`, job, error);
  }

  /** Logs a fatal attempt, once the broker has responded to its settlement or the worker has given up. */
  conclusion(job: LoggedJob, isDead: boolean, problem: string, error?: unknown): void {
    const doubt = `failed in attempt ${job.attempt}, but the broker has not confirmed its death`;
    if (isDead) this.death(job, problem, error);
    else this.warn(`${subjectOf(job)} ${doubt}: ${problem}`, job, error);
  }

  death(job: LoggedJob, problem: string, error?: unknown): void {
    const outcome = job.dead_letter ? "gives up" : "is dead";
    const attempts = `${job.attempt} attempt${job.attempt === 1 ? "" : "s"}`;
    this.error(`${subjectOf(job)} ${outcome} after ${attempts}: ${problem}`, job, error);
  }

  /** Logs one line for each distinct problem, because a shard that is down gives all its tasks the same one. */
  warnOfTopics(problems: readonly { topic: string; problem: string }[]): void {
    for (const distinct of new Set(problems.map(({ problem }) => problem))) {
      const topics = problems.filter(({ problem }) => problem === distinct).map(({ topic }) => topic);
      const others = topics.length > NAMED_MAX ? ` and ${topics.length - NAMED_MAX} more` : "";
      this.warn(`mortarmq ${topics.slice(0, NAMED_MAX).join(", ")}${others}: ${distinct}`);
    }
  }
}

export function checkLogger(logger: Logger): void {
  if (LEVELS.some((level) => typeof (logger as Partial<Logger> | null)?.[level] !== "function")) {
    throw new TypeError("logger must have the methods info, warn and error");
  }
}

/** A logger that throws, as one can on an odd error, must not keep a job from its settlement. */
export function writeRecord(logger: Logger, record: LogRecord): void {
  try {
    if (logger instanceof Console || logger[record.level] === console[record.level]) writeToConsole(logger, record);
    else writeWithFields(logger, record);
  } catch {
    console.error(record.message);
  }
}

/** The fields would only repeat the message. */
function writeToConsole(logger: Logger, { level, message, error }: LogRecord): void {
  if (error === undefined) {
    (logger as Console)[level](message);
    return;
  }

  // Every line after the first is indented, so that the text of an error cannot pass for a record.
  const text = format(error);
  const lines = text.split("\n").map(escapeControls);
  const safe = lines.map((line, index) => (index === 0 || /^( |}$)/.test(line) ? line : `    ${line}`)).join("\n");
  // The message ends with the error's summary, and the text begins with it, unless the error has changed since its stack.
  const summary = ` ${escapeControls(summarize(error))}`;
  const isRepeated = message.endsWith(summary) && (!isError(error) || text.includes(error.message));
  const start = isRepeated ? message.slice(0, -summary.length) : message;
  // `%c` prints nothing for its argument, in which an error tracker still finds the error.
  const template = safe === text ? escapePercents(start) : `${escapePercents(`${start} ${safe}`)}%c`;
  (logger as Console)[level](template, error);
}

function escapePercents(text: string): string {
  return text.replaceAll("%", "%%");
}

/** Keeps a text on one line, and harmless for a terminal. It can have a part of a job's input. */
function escapeControls(text: string): string {
  return text.replace(/(?!\t)[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu, (character) =>
    character === "\n" ? "\\n" : `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
}

function writeWithFields(logger: Logger, { level, message, job, error: thrown }: LogRecord): void {
  // An error tracker needs an error also where nothing was thrown, as after a crash.
  const error = thrown ?? (level === "error" ? new Error(message) : undefined);
  if (level === "info" || (!job && error === undefined)) {
    (logger as Console)[level](message);
  } else if (hasChildren(logger)) {
    const child = logger.child(error === undefined ? { ...job } : { ...job, err: error });
    // winston finds the stack only in a second argument, but pino would take that as the value of a placeholder.
    if (error === undefined || message.includes("%")) child[level](message);
    else child[level](message, error);
  } else {
    logger[level](message, error, job);
  }
}

function hasChildren(logger: Logger): logger is Logger & { child(fields: object): Console } {
  return "child" in logger && typeof logger.child === "function";
}

/** The handlers of a death are logged under the job that has died. */
function fieldsOf({ topic, id, attempt, dead_letter }: LoggedJob): LogFields {
  return { task: taskOf(topic), jobId: dead_letter?.job_id ?? id, attempt };
}

function formatDuration(ms: number): string {
  const seconds = ms / 1000;
  if (seconds < 120) return `${seconds.toFixed(1)} s`;
  return seconds < 7200 ? `${Math.round(seconds / 60)} min` : `${(seconds / 3600).toFixed(1)} h`;
}

const LEVELS = ["info", "warn", "error"] as const;
/** The topics that one line names. */
const NAMED_MAX = 5;
