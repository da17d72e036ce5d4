/** Finds the job that would keep a drain from ending. */

import { subjectOf, type JobFields, type Settlement } from "../../dispatcher/protocol.js";

export class Repeats {
  readonly #counts = new Map<string, { runs: number; repeats: number }>();

  /** Counts a finished attempt, and returns an error if its job has had too many. */
  count(job: JobFields, { action, pause, pause_key }: Settlement): Error | undefined {
    if (action === "ack" || action === "committed") return undefined;

    const counts = this.#counts.getOrInsert(job.id, { runs: 0, repeats: 0 });
    counts.runs++;
    counts.repeats += (pause ?? pause_key) ? PAUSE_REPEATS : 1;
    if (counts.repeats <= REPEATS_MAX) return undefined;

    const problem = `has run ${counts.runs} times without success; does it postpone itself or fail forever?`;
    return new Error(`${subjectOf(job)} ${problem}`);
  }
}

/** The broker's limit on `max_attempts`. */
const REPEATS_MAX = 1000;
/** The repeats that a pause counts as, so that a mock that always throttles fails its test in seconds. */
const PAUSE_REPEATS = 10;
