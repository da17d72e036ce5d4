/** The schedules of a task that are set at run time, such as one for each user. */

import { checkNames, kindOf } from "../checks.js";
import { nodesOf, type Client } from "../client/index.js";
import { paged } from "../client/pages.js";
import { NotFoundError, OutcomeUnknownError } from "../errors.js";
import { path, send } from "../request.js";
import { readTags, TAGS_HEADER } from "../tags.js";
import type { Schedule } from "../views.js";
import { UPLOAD } from "./encoder.js";
import { inputOf, type Decoded } from "./listing.js";
import type { Producer } from "./producer.js";
import { forSchedule } from "./store/codec.js";
import type { EnqueueOptions, Target } from "./task.js";
import { isTopicMissing, unlessMissing } from "./topic.js";

export interface TaskScheduleOptions extends Pick<EnqueueOptions, (typeof JOB_OPTIONS)[number]> {
  /** An expression such as "0 9 * * MON-FRI". */
  cron: string;
  /** The zone of `cron`, such as "Europe/Berlin" or "UTC". */
  timeZone: string;
}

export interface TaskSchedule<Input = unknown> {
  readonly name: string;
  /** With `timeZone`, it is `null` only if a client or a command has set an interval. */
  readonly cron: string | null;
  readonly timeZone: string | null;
  /** The next occurrence, or `null` while it is paused. */
  readonly nextAt: Date | null;
  readonly paused: boolean;
  /** The key, tags and input of its jobs. Reading them needs the grant `read`. */
  readonly key: string | undefined;
  readonly tags: readonly string[];
  readonly input?: Input;
  /** Why `input` is absent. */
  readonly inputError?: string;
}

export async function setSchedule(
  client: Client,
  producer: Producer,
  name: string,
  input: unknown,
  given: TaskScheduleOptions,
): Promise<TaskSchedule> {
  const storedName = storedNameOf(name);
  checkNames(given, ["cron", "timeZone", ...JOB_OPTIONS], "the options of a schedule");
  const { cron, timeZone, immediate, ...options } = given;
  producer.checkOutsideTransaction(immediate, "set the schedule in a follow-up");
  if (typeof cron !== "string") throw new TypeError('a schedule needs cron, such as "0 9 * * MON-FRI"');
  // A user without a stored zone must not get UTC by accident.
  if (typeof timeZone !== "string" || !timeZone) {
    throw new TypeError('a schedule needs a timeZone, such as "Europe/Berlin" or "UTC"');
  }

  const { task } = producer;
  const { payload, output } = await producer.encodeInput(input);
  const encoder = await producer.encoderFor(client, options);
  if (encoder.rules.options.debounceMs) {
    throw new TypeError(`${task.name}: a schedule cannot delay its jobs, so it needs a task without debounceMs`);
  }

  const job = encoder.encode(payload, options);
  if (job[UPLOAD]) ({ json: job.value, upload: job[UPLOAD] } = forSchedule(job[UPLOAD]));
  const { value, key, headers, ttlMs, priority } = job;
  const view = await producer.publishMany(client, [job], () =>
    client.setSchedule(task.name, storedName, value, { cron, timeZone, key, headers, ttlMs, priority }),
  );
  return scheduleOf(view, job, { input: output });
}

export async function getSchedule(client: Client, task: Target, name: string): Promise<TaskSchedule | undefined> {
  const request = { ...READ, path: path(task.name, "schedules", storedNameOf(name)) };
  const view = await unlessMissing(send<Schedule>(nodesOf(client), request));
  return view && decoded(task, view);
}

export async function* listSchedules(client: Client, task: Target): AsyncGenerator<TaskSchedule, void> {
  const request = { ...READ, path: path(task.name, "schedules") };
  try {
    for await (const view of paged<Schedule>(nodesOf(client), request, "schedules")) {
      if (view.name !== DECLARED_SCHEDULE) yield await decoded(task, view);
    }
  } catch (error) {
    // A task has no topic until its first job, schedule or worker.
    if (!isTopicMissing(error)) throw error;
  }
}

export async function deleteSchedule(client: Client, task: Target, name: string): Promise<void> {
  const route = path(task.name, "schedules", storedNameOf(name));
  const request = send(nodesOf(client), { method: "DELETE", path: route, needsLeader: true });
  await unlessMissing(request).catch((error: unknown) => {
    // After a lost response, the repeat finds nothing to delete.
    if (!(error instanceof OutcomeUnknownError && error.cause instanceof NotFoundError && error.cause.code))
      throw error;
  });
}

/** The message of a schedule, as `READ` returns it. */
interface ScheduledMessage {
  payload?: string;
  key?: string;
  headers?: Record<string, string>;
}

async function decoded(task: Target, view: Schedule): Promise<TaskSchedule> {
  const message: ScheduledMessage | undefined = view.message;
  if (!message) return scheduleOf(view, {}, { inputError: "reading the input of a schedule needs the grant `read`" });
  return scheduleOf(view, message, await inputOf(task, Buffer.from(message.payload ?? "", "base64"), message));
}

function scheduleOf(view: Schedule, { key, headers }: ScheduledMessage, input: Decoded): TaskSchedule {
  return {
    name: ESCAPED.test(view.name) ? view.name.replace(/^_/, "") : view.name,
    cron: view.cron,
    timeZone: view.time_zone,
    nextAt: view.paused ? null : new Date(view.next_at_ms),
    paused: view.paused,
    key,
    tags: readTags(headers?.[TAGS_HEADER]),
    ...input,
  };
}

function storedNameOf(name: unknown): string {
  if (typeof name !== "string") throw new TypeError(`the name of a schedule must be a string, not ${kindOf(name)}`);
  const stored = ESCAPED.test(name) ? `_${name}` : name;
  if (/^\P{Cc}+$/u.test(stored) && stored.isWellFormed() && Buffer.byteLength(stored) <= NAME_MAX) return stored;

  const rule = `1 to ${NAME_MAX} bytes without control characters`;
  throw new RangeError(`the name of a schedule must have ${rule}, not ${JSON.stringify(name.slice(0, NAME_MAX))}`);
}

/** The options of an enqueue that a schedule can honor. */
const JOB_OPTIONS = ["key", "uniqueKey", "tags", "priority", "ttlMs", "immediate"] as const;
/** The name of the schedule that a task's `cron` declares. */
export const DECLARED_SCHEDULE = "task";
/** These names get one more "_" in the broker, so that none is that of the declared schedule, or a step in a URL. */
const ESCAPED = /^_*(task|\.\.?)$/;
/** The broker's limit, in bytes. */
const NAME_MAX = 255;
/** In Base64, no integer of an input is rounded. */
const READ = { method: "GET", query: { payload_encoding: "base64" } } as const;
