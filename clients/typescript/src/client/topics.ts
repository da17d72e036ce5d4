/** Creates topics, also on a broker without presets. */

import { ConflictError, InvalidRequestError, OutcomeUnknownError } from "../errors.js";
import type { Nodes } from "../nodes.js";
import { path, send } from "../request.js";
import type { Topic } from "../views.js";
import { checkExisting, withoutUnset, type Settings } from "./settings.js";

export async function createTopic(nodes: Nodes, name: string, settings: Settings): Promise<Topic> {
  const { preset = "standard", ...others } = withoutUnset(settings);
  if (others.default_group === true) delete others.default_group;

  try {
    return await send(nodes, { method: "POST", path: "/topics", body: { preset, ...others, name } });
  } catch (error) {
    const fallback = PRESET_SETTINGS.get(preset);
    if (!(fallback && error instanceof InvalidRequestError && error.problem.includes('"preset"'))) throw error;

    // Under such a broker's own default, one slow message would stop its partition.
    return send(nodes, {
      method: "POST",
      path: "/topics",
      body: { max_acked_ahead: 0, ...fallback, ...others, name },
    });
  }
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

/** The presets, for a broker from before `apply_version` 3. */
const PRESET_SETTINGS = new Map<unknown, Settings>([
  ["standard", { order: "key", max_attempts: 5, retry_backoff_base_ms: 1000, retry_backoff_max_ms: 30_000 }],
  ["simple", {}],
]);
