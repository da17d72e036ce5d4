/** Derives the key of a `unique` or debounced job. The Python client derives the same key from equal JSON. */

import { createHash } from "node:crypto";

import { isObject } from "../checks.js";
import { stringify } from "./json.js";

/** @param defaults The digests of the arguments that the task's own language leaves out, by their names. */
export function deriveKey(task: string, payload: unknown, defaults?: Record<string, string>): string {
  const text = canonical([task, defaults && isObject(payload) ? withoutDefaults(payload, defaults) : payload]);
  return "sha256:" + sha256(text);
}

function withoutDefaults(payload: object, defaults: Record<string, string>): object {
  const isDefault = (name: string, value: unknown): boolean =>
    Object.hasOwn(defaults, name) && defaults[name] === sha256(canonical(value)).slice(0, 16);
  return Object.fromEntries(Object.entries(payload).filter(([name, value]) => !isDefault(name, value)));
}

export function sha256(data: string | Uint8Array): string {
  return createHash("sha256").update(data).digest("hex");
}

/** JSON without spaces, and with sorted names. By default, numbers have the one notation that suits all magnitudes. */
export function canonical(value: unknown, notation = (number: number): string => number.toExponential()): string {
  if (typeof value === "number") return notation(value);
  if (typeof value !== "object" || value === null) return stringify(value);
  if (Array.isArray(value)) return `[${value.map((item) => canonical(item, notation)).join(",")}]`;

  const entries = Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1));
  return `{${entries.map(([name, item]) => `${canonical(name)}:${canonical(item, notation)}`).join(",")}}`;
}
