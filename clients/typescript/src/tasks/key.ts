/** Derives the key of a `unique` or debounced job. The Python client derives the same key from equal JSON. */

import { createHash } from "node:crypto";

export function deriveKey(task: string, payload: unknown): string {
  const text = canonical([task, payload]);
  return "sha256:" + createHash("sha256").update(text).digest("hex");
}

/** JSON without spaces, with sorted names, and with numbers in the one notation that suits all magnitudes. */
function canonical(value: unknown): string {
  if (typeof value === "number") return value.toExponential();
  if (typeof value !== "object" || value === null) return JSON.stringify(value);
  if (Array.isArray(value)) return `[${value.map(canonical).join(",")}]`;

  const entries = Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1));
  return `{${entries.map(([name, item]) => `${canonical(name)}:${canonical(item)}`).join(",")}}`;
}
