/** Decides how many jobs of a task to lease beyond the free slots. There is no I/O here. */

import { BATCH_MAX } from "../request.js";
import { HOLD_MS } from "./protocol.js";

/** How long the jobs of one task take. */
export class Pace {
  /** It starts high, so the batches grow with the evidence. */
  #meanMs = MEAN_MAX_MS;
  #restsUntil = -Infinity;

  /** How many of its jobs one response may bring, if that is more than there are slots. */
  batchSize(now: number): number {
    if (this.#meanMs >= MEAN_MAX_MS || now < this.#restsUntil) return 0;
    return Math.min(Math.floor(BATCH_MS / (this.#meanMs + OVERHEAD_MS)), BATCH_MAX);
  }

  recordRun(durationMs: number, now: number): void {
    this.#meanMs += (durationMs - this.#meanMs) * WEIGHT;
    // The mean soon forgets a rare slow job, but each would cost the release of all jobs behind it.
    if (durationMs <= HOLD_MS) return;
    this.#restsUntil = Math.max(this.#restsUntil, now + Math.min(REST_FACTOR * durationMs, REST_MAX_MS));
  }

  /** The batches must grow again. Unlike a rest, that limits the share of releases however slow the machine is. */
  recordRelease(): void {
    this.#meanMs = Math.max(this.#meanMs, HOLD_MS);
  }

  /** A busy worker would regrow its batches before the jobs are back, and release them again and again. */
  recordRejection(now: number): void {
    this.recordRelease();
    this.#restsUntil = now + REST_MAX_MS;
  }
}

/** The work of one response. It is not per slot, because the slots of a process share one core. */
const BATCH_MS = 3;
/** The runner's own work for a job, which its measurement leaves out. */
const OVERHEAD_MS = 0.02;
/** Beside longer jobs, a request costs too little to be worth it. */
const MEAN_MAX_MS = 1;
const WEIGHT = 1 / 8;
const REST_FACTOR = 10;
const REST_MAX_MS = 1000;
