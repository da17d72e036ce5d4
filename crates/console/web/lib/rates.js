// Rates, from the counters that successive refreshes return. The node keeps no history.

import { compact } from "./format.js";

/** Samples that are further apart give no rate. */
export const GAP_MAX_MS = 30_000;
/** Closer samples would give a noisy one. */
export const GAP_MIN_MS = 1000;

/** @type {Map<string, { time: number, value: number, text: string }>} */
const latest = new Map();

/**
 * Records a counter's value, and returns its growth per second, or a dash if that is not known yet.
 * @type {(counter: string, value: number) => string}
 */
export function rate(counter, value) {
  const time = performance.now();
  for (const [name, sample] of latest) {
    if (time - sample.time > GAP_MAX_MS) latest.delete(name);
  }

  const before = latest.get(counter);
  if (before && time - before.time < GAP_MIN_MS) return before.text;

  // A counter falls when a topic or group is deleted.
  const text = before && value >= before.value ? compact((1000 * (value - before.value)) / (time - before.time)) : "–";
  latest.set(counter, { time, value, text });
  return text;
}
