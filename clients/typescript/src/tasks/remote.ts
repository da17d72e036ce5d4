/** What a remote task has in place of its workers' code: the rules in its topic, and schemas of its own. */

import { isDeepStrictEqual } from "node:util";

import { checkNames } from "../checks.js";
import { nodesOf, type Client } from "../client/index.js";
import { isTransient, path, send } from "../request.js";
import type { Topic } from "../views.js";
import { Encoder } from "./encoder.js";
import { checkSchema, encodeInput, type Encoded, type StandardSchema } from "./input.js";
import { copyForReader, VALUE_MAX } from "./json.js";
import type { Target } from "./task.js";
import { checkPreset, isTopicMissing, openTopic } from "./topic.js";

export interface RemoteOptions {
  /** Validates each input. The workers get its output, with its defaults and without the members that it strips. */
  schema?: StandardSchema;
  /** Validates each result. `result` and `step.wait` return its output. */
  result?: StandardSchema;
}

export function checkRemoteOptions(options: RemoteOptions): void {
  checkNames(options, ["schema", "result"], "the options of a remote task, whose workers declare all others");
  checkSchema(options.schema);
  checkSchema(options.result, "result");
}

/** No worker runs the schema of a remote task, so the payload is its output. */
export async function encodeRemoteInput({ name, schema }: Target, input: unknown): Promise<Encoded> {
  const given = await encodeInput(name, schema, input);
  const payload = schema ? copyForReader(given.output, "input") : given.payload;
  if (isDeepStrictEqual(payload, given.payload)) return given;

  // A listing validates the payload again, and so does a worker that shares the schema.
  const again = await encodeInput(name, schema, payload).catch(() => undefined);
  if (again && isDeepStrictEqual(copyForReader(again.output, "input"), payload)) return again;
  const remedy = "describe the input as the workers get it, and transform it before the call";
  throw new TypeError(`the schema of the remote task ${name} must accept its own output unchanged; ${remedy}`);
}

export function encoderOf({ name, codec }: Target, { terms, settings, max_priority }: Topic): Encoder {
  const options = {
    unique: terms?.unique,
    debounceMs: terms?.debounce_ms,
    ordered: settings.order === "key",
    fair: settings.fair !== false,
    maxPriority: max_priority,
  };
  const inlineBytes = Number(settings.inline_bytes ?? VALUE_MAX);
  return new Encoder({ name, codec, options, defaults: terms?.defaults, inlineBytes, isUndeclared: !terms });
}

/** In an outage, it returns `last` after at most `limitMs`. */
export async function rereadTopic(client: Client, task: Target, last: Topic, limitMs: number): Promise<Topic> {
  const nodes = nodesOf(client);
  const timeoutMs = Math.min(nodes.timeoutMs, limitMs);
  const request = { method: "GET", path: path(task.name), timeoutMs, hasConnected: true } as const;
  try {
    return checkPreset(await send<Topic>(nodes, request));
  } catch (error) {
    if (isTopicMissing(error)) return openTopic(client, task);
    if (isTransient(error)) return last;
    throw error;
  }
}

export function directCallError(name: string): TypeError {
  return new TypeError(`${name} is a remote task, so this program lacks its function; enqueue it for its workers`);
}

/** Workers declare this often, so a deploy takes about as long to reach the producers as to settle in the broker. */
export const READING_MAX_AGE_MS = 10_000;
/** Outlasts a failover, but is short, because an outbox and a follow-up must not depend on the broker. */
export const REREAD_TIMEOUT_MS = 3000;
