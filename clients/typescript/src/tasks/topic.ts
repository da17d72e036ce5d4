/** Finds or creates the topic of a task. */

import type { Client } from "../client/index.js";
import { isNameTaken } from "../client/topics.js";
import { ConflictError, ForbiddenError, InvalidRequestError, NotFoundError } from "../errors.js";
import type { Topic } from "../views.js";
import { settingsOf } from "./options.js";
import type { Target } from "./task.js";

/** Returns the task's topic, and creates it if needed. It reads first, so that an existing one needs no `create` grant. */
export async function openTopic(client: Client, task: Target): Promise<Topic> {
  return checkPreset((await unlessMissing(client.getTopic(task.name))) ?? (await create(client, task)));
}

export function checkPreset(topic: Topic): Topic {
  if (topic.preset === "jobs") return topic;

  const problem = `the topic ${topic.name} has the preset ${topic.preset}, so it belongs to no task`;
  const remedy = "Give the task another name, or delete the topic. A task's topic has the preset jobs.";
  throw new ConflictError(problem, { code: "TOPIC_EXISTS_MISMATCH", remedy });
}

async function create(client: Client, task: Target): Promise<Topic> {
  try {
    return await client.createTopic(task.name, { preset: "jobs", ...settingsOf(task) });
  } catch (error) {
    if (isNameTaken(error)) return client.getTopic(task.name);
    throw explainCreation(error, task);
  }
}

export function priorityConflict({ name, max_priority = 0 }: Topic, wanted: number): ConflictError {
  const remedy = "It is fixed at creation: change the task's maxPriority, or give the task another name.";
  const problem = `the topic ${name} exists with max_priority=${max_priority}, not ${wanted}`;
  return new ConflictError(problem, { code: "TOPIC_EXISTS_MISMATCH", remedy });
}

/** The value for `publish`, which would store a string without its quotes. */
export function asMessage(payload: unknown): unknown {
  return typeof payload === "object" && payload !== null ? payload : JSON.stringify(payload);
}

export function isTopicMissing(error: unknown): boolean {
  return error instanceof NotFoundError && error.code === "UNKNOWN_TOPIC";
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
function explainCreation(error: unknown, task: Target): unknown {
  if (!(error instanceof ForbiddenError || error instanceof InvalidRequestError)) return error;
  const { code, status } = error;
  const problem = `cannot create the topic of the task ${task.name}: ${error.problem}`;

  if (error instanceof InvalidRequestError) {
    return new InvalidRequestError(problem, { code, status, remedy: "Correct the task's name or options." });
  }
  const flags = Object.entries(settingsOf(task)).map((setting) => ` --set ${setting.join("=")}`);
  const command = `mortarmq topics create ${task.name} --preset jobs${flags.join("")}`;
  const remedy = `Use credentials with the grant \`create\`, or run \`${command}\`.`;
  return new ForbiddenError(problem, { code, status, remedy });
}
