/** Creates the topic of a task, and brings its settings and schedule in line with the task's options. */

import { isDeepStrictEqual } from "node:util";

import type { Client } from "../client/index.js";
import { isNameTaken } from "../client/topics.js";
import { ConflictError, ForbiddenError, InvalidRequestError, NotFoundError } from "../errors.js";
import { upgradeRemedy } from "../request.js";
import type { Schedule, Topic } from "../views.js";
import { encodeInput } from "./input.js";
import { deriveKey } from "./key.js";
import { GROUP, headersOf, isUnique, settingsOf } from "./options.js";
import type { Definition } from "./task.js";

/** Reports on one task. */
export interface Log {
  info(text: string): void;
  warn(text: string): void;
}

/** Returns the task's topic, and creates it if needed. It reads first, so that an existing one needs no `create` grant. */
export async function openTopic(client: Client, task: Definition, log?: Log): Promise<Topic> {
  const existing = await unlessMissing(client.getTopic(task.name));
  if (existing) return existing;

  try {
    const topic = await client.createTopic(task.name, { preset: "jobs", ...settingsOf(task.options) });
    log?.info("created its topic");
    return topic;
  } catch (error) {
    if (isNameTaken(error)) return client.getTopic(task.name);
    throw explainCreation(error, task);
  }
}

export function presetWarning({ preset }: Topic): string | undefined {
  if (preset === "jobs") return undefined;
  return `its topic does not have the preset jobs, so its order and retries default to those of ${preset ?? "standard"}`;
}

export function priorityConflict({ name, max_priority = 0 }: Topic, wanted: number): ConflictError {
  const remedy = "It is fixed at creation: change the task's maxPriority, or give the task another name.";
  const problem = `the topic ${name} exists with max_priority=${max_priority}, not ${wanted}`;
  return new ConflictError(problem, { code: "TOPIC_EXISTS_MISMATCH", remedy });
}

/** Changes only settings that differ, so that a worker needs no ownership while they agree. */
export async function applySettings(client: Client, task: Definition, topic: Topic, log: Log): Promise<void> {
  const { max_priority: maxPriority, ...wanted } = settingsOf(task.options);
  if (maxPriority !== undefined && maxPriority !== (topic.max_priority ?? 0)) {
    throw priorityConflict(topic, Number(maxPriority));
  }
  if (Object.keys(wanted).length === 0) return;

  const group = await unlessMissing(client.getGroup(task.name, GROUP));
  const actual = (group ?? topic).settings;
  const changes = Object.entries(wanted).filter(([name, value]) => actual[name] !== value);
  if (changes.length === 0) return;

  // A value that the group has set itself would hide the topic's.
  const ofGroup = changes.filter(([name]) => group?.sources?.[name] === "group");
  const ofTopic = changes.filter((change) => !ofGroup.includes(change));
  try {
    if (ofTopic.length > 0) await client.updateTopic(task.name, Object.fromEntries(ofTopic));
    if (ofGroup.length > 0) await client.updateGroup(task.name, GROUP, Object.fromEntries(ofGroup));
  } catch (error) {
    if (!(error instanceof ForbiddenError)) throw error;
    const command = `mortarmq groups set ${task.name}/${GROUP} ${changes.map((change) => change.join("=")).join(" ")}`;
    log.warn(`runs without its settings, because only the topic's owner or an admin may \`${command}\``);
    return;
  }
  for (const [name, value] of changes) log.info(`changed ${name} from ${String(actual[name])} to ${String(value)}`);
}

/** Writes only after a change, so that a worker usually needs no further grant. */
export async function applySchedule(client: Client, task: Definition, log: Log): Promise<void> {
  const { cron, timeZone, cronInput } = task.options;
  const existing = await unlessMissing(client.getSchedule(task.name, SCHEDULE));

  try {
    if (cron !== undefined) {
      const { payload } = await encodeInput(task.name, task.schema, cronInput);
      const key = isUnique(task.options) ? deriveKey(task.name, payload) : undefined;
      const headers = key ? headersOf(task.name, task.options) : {};
      if (existing && isSameSchedule(existing, cron, timeZone, { payload, key, headers })) return;

      await client.setSchedule(task.name, SCHEDULE, asMessage(payload), { cron, timeZone, key, headers });
      log.info(`set its schedule to "${cron}" in ${timeZone ?? "UTC"}`);
    } else if (existing) {
      await unlessMissing(client.deleteSchedule(task.name, SCHEDULE));
      log.info("deleted its schedule, because the task has no cron");
    }
  } catch (error) {
    if (error instanceof InvalidRequestError) {
      const { code, status } = error;
      const problem = `cannot set the schedule of the task ${task.name}: ${error.problem}`;
      const remedy = "Correct the task's cron, timeZone or cronInput.";
      throw new InvalidRequestError(problem, { code, status, remedy });
    }
    if (!(error instanceof ForbiddenError)) throw error;
    log.warn(`its schedule differs from its cron option, and cannot be changed: ${error.problem}`);
  }
}

/** The value for `publish`, which would store a string without its quotes. */
export function asMessage(payload: unknown): unknown {
  return typeof payload === "object" && payload !== null ? payload : JSON.stringify(payload);
}

export function isTopicMissing(error: unknown): boolean {
  return error instanceof NotFoundError && error.code === "UNKNOWN_TOPIC";
}

function isSameSchedule(
  schedule: Schedule,
  cron: string,
  timeZone = "UTC",
  message: { payload: unknown; key?: string; headers: object },
): boolean {
  const hasTiming = schedule.cron === cron && (schedule.time_zone ?? "UTC") === timeZone;
  const { payload, key, headers = {} } = schedule.message ?? {};
  return hasTiming && isDeepStrictEqual({ payload, key: key ?? undefined, headers }, message);
}

export async function unlessMissing<T>(request: Promise<T>): Promise<T | undefined> {
  try {
    return await request;
  } catch (error) {
    if (error instanceof NotFoundError && error.code) return undefined;
    throw error;
  }
}

/** The caller has only used a task, so the error must say that this creates a topic. */
function explainCreation(error: unknown, { name, options }: Definition): unknown {
  if (!(error instanceof ForbiddenError || error instanceof InvalidRequestError)) return error;
  const { code, status } = error;
  const problem = `cannot create the topic of the task ${name}: ${error.problem}`;

  if (error instanceof InvalidRequestError) {
    const remedy = error.problem.includes("preset") ? upgradeRemedy("0.4.0") : "Correct the task's name or options.";
    return new InvalidRequestError(problem, { code, status, remedy });
  }
  const flags = Object.entries(settingsOf(options)).map((setting) => ` --set ${setting.join("=")}`);
  const command = `mortarmq topics create ${name} --preset jobs${flags.join("")}`;
  const remedy = `Use credentials with the grant \`create\`, or run \`${command}\`.`;
  return new ForbiddenError(problem, { code, status, remedy });
}

/** The name of the schedule that a task's `cron` becomes. */
const SCHEDULE = "task";
