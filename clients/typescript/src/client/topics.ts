/** Creates topics. */

import { ConflictError, OutcomeUnknownError } from "../errors.js";
import type { Nodes } from "../nodes.js";
import { path, send } from "../request.js";
import type { Topic } from "../views.js";
import { checkExisting, withoutUnset, type Settings } from "./settings.js";

export async function createTopic(nodes: Nodes, name: string, settings: Settings): Promise<Topic> {
  return send(nodes, {
    method: "POST",
    path: "/topics",
    body: { preset: "standard", ...withoutUnset(settings), name },
  });
}

export async function ensureTopic(nodes: Nodes, name: string, settings: Settings): Promise<Topic> {
  try {
    return await createTopic(nodes, name, settings);
  } catch (error) {
    if (!isNameTaken(error)) throw error;
  }

  const topic = await send<Topic>(nodes, { method: "GET", path: path(name) });
  checkExisting(topic, withoutUnset(settings));
  return topic;
}

/** Whether a creation failed because the topic exists, perhaps from an earlier attempt of the same call. */
export function isNameTaken(error: unknown): boolean {
  const last = error instanceof OutcomeUnknownError ? error.cause : error;
  return last instanceof ConflictError && last.code === "TOPIC_EXISTS_MISMATCH";
}
