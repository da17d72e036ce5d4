/** Derives the key of a `unique` or debounced job. The Python client derives the same key from equal JSON. */

import { createHash } from "node:crypto";

import { isObject } from "../checks.js";
import { stringify } from "./json.js";

/** @param defaults The digests of those that the task's workers have declared, by their names. */
export function deriveKey(task: string, payload: unknown, defaults?: Record<string, string>): string {
  return (
    "sha256:" + sha256(canonical([task, defaults && isObject(payload) ? withDigests(payload, defaults) : payload]))
  );
}

/** A member that has its default counts as its digest. Left out, it would match any later default too. */
function withDigests(payload: object, defaults: Record<string, string>): object {
  const isOwn = ([name, value]: [string, unknown]): boolean =>
    !Object.hasOwn(defaults, name) || defaults[name] !== sha256(canonical(value)).slice(0, 32);
  return { ...defaults, ...Object.fromEntries(Object.entries(payload).filter(isOwn)) };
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
