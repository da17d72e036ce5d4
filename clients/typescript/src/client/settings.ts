/** Compares the settings that a caller asks for with those of an existing topic. */

import { inspect, isDeepStrictEqual } from "node:util";

import { checkJson, warn } from "../checks.js";
import { ConflictError } from "../errors.js";
import type { Topic } from "../views.js";

/** Topic or group settings under the broker's names, such as `{ partitions: 1, lease_ms: "2m" }`. */
export type Settings = Record<string, unknown>;

export function withoutUnset(settings: Settings): Settings {
  checkJson(settings, "settings");
  return Object.fromEntries(
    Object.entries({ ...settings }).filter(([, value]) => value !== undefined && value !== null),
  );
}

/** Throws if a topic has another preset or priorities, or lacks its order, schema or parent. It warns of the rest. */
export function checkExisting(topic: Topic, wanted: Settings): void {
  const actual: Record<string, unknown> = { ...UNLISTED, ...topic, ...topic.settings };

  for (const [name, value] of Object.entries(wanted)) {
    if (!(name in actual) || !differs(value, actual[name])) continue;

    const difference = name === "schema" ? "another schema" : `${name}=${inspect(actual[name])}, not ${inspect(value)}`;
    const problem = `the topic ${topic.name} exists with ${difference}`;
    if (["preset", "max_priority"].includes(name)) {
      const remedy = `It is fixed at creation: omit \`${name}\`, or use another topic.`;
      throw new ConflictError(problem, { code: "TOPIC_EXISTS_MISMATCH", remedy });
    }
    if ((name === "order" && value === "key") || (["schema", "parent"].includes(name) && !actual[name])) {
      const remedy = `Give the existing topic that ${name}, or omit \`${name}\`.`;
      throw new ConflictError(problem, { code: "TOPIC_EXISTS_MISMATCH", remedy });
    }
    warn(`${problem}, and stays as it is`);
  }
}

/** Only the broker knows every unit, so text in a rare one counts as equal. */
function differs(wanted: unknown, actual: unknown): boolean {
  if (typeof wanted === "string" && typeof actual === "number") {
    const [, count, unit] = /^(\d+) ?([a-z]*)$/.exec(wanted.toLowerCase()) ?? [];
    const factor = unit === undefined ? undefined : UNITS[unit];
    return factor !== undefined && Number(count) * factor !== actual;
  }
  return !isDeepStrictEqual(wanted, actual);
}

/** A topic does not list these unless it has them. */
const UNLISTED = {
  max_priority: 0,
  schema: null,
  parent: null,
  max_ready: null,
  max_ready_bytes: null,
  dead_letter_exchange: null,
  dead_letter_routing_key: null,
  dead_letter_retention_ms: null,
};

const UNITS: Record<string, number> = {
  "": 1,
  ms: 1,
  s: 1000,
  m: 60_000,
  h: 3_600_000,
  d: 86_400_000,
  kib: 2 ** 10,
  mib: 2 ** 20,
  gib: 2 ** 30,
};
