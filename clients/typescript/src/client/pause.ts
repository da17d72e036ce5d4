/** Pauses a consumer group. */

import { checkNames, checkNoOptions, checkNoTimestamp, isObject, warn } from "../checks.js";
import { wholeMs } from "../message.js";
import type { Nodes } from "../nodes.js";
import { path, send } from "../request.js";
import type { Group } from "../views.js";

export interface PauseOptions {
  /** The time after which the pause ends by itself. Without it, the pause lasts until `resume`. */
  durationMs?: number;
}

/** @param args The group and the options, each of which can be absent. */
export async function pause(nodes: Nodes, topic: string, args: unknown[]): Promise<Group> {
  const [group = "default", options = {}, surplus] = isObject(args[0]) ? [undefined, ...args] : args;
  if (typeof group !== "string" || typeof options === "number") {
    throw new TypeError("pause takes a topic, a group's name and options; pass a duration as `{ durationMs }`");
  }
  checkNoOptions(surplus);
  const body = bodyOf(options as PauseOptions);

  const route = path(topic, "groups", group, "pause");
  const paused = await send<Group>(nodes, { method: "POST", path: route, body });
  if (body && paused.paused && typeof paused.resumes_in_ms !== "number") {
    warn(`${topic}/${group} is paused until \`resume\`, because a duration never shortens a pause`);
  }
  return paused;
}

function bodyOf(options: PauseOptions): object | undefined {
  checkNames(options, ["durationMs"]);
  const { durationMs } = options;
  if (durationMs === undefined) return undefined;

  if (durationMs <= 0) throw new RangeError(`durationMs must be above 0, not ${durationMs}`);
  checkNoTimestamp("durationMs", durationMs);
  return { duration_ms: wholeMs("durationMs", durationMs) };
}
