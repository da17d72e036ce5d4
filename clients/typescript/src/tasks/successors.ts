/** Follows a superseded job to the one that runs in its place. */

import { nodesOf, type Client } from "../client/index.js";
import { Results } from "../client/results.js";
import type { Job } from "../views.js";
import { GROUP } from "./options.js";

/** Returns the last job of the chain when it has ended. After `timeoutMs`, it returns the job that it has reached. */
export async function waitForLast(client: Client, id: string, timeoutMs: number, signals: AbortSignal[]): Promise<Job> {
  const { results, known } = states.getOrInsertComputed(client, () => ({
    results: new Results(nodesOf(client), GROUP),
    known: new Map<string, string>(),
  }));

  const startedAt = performance.now();
  const passed: string[] = [];
  try {
    for (let waitMs = timeoutMs; ;) {
      for (let later = known.get(id); later !== undefined; later = known.get(id)) {
        if (passed.length < KNOWN_MAX) passed.push(id);
        id = later;
      }

      const job = await results.wait(id, waitMs, signals);
      if (!job.superseded_by) return job;
      remember(known, [id], job.superseded_by.id);

      const elapsedMs = performance.now() - startedAt;
      if (elapsedMs >= Math.max(timeoutMs, FOLLOW_MIN_MS)) return job;
      waitMs = Math.max(timeoutMs - elapsedMs, 0);
    }
  } finally {
    remember(known, passed, id);
  }
}

function remember(known: Map<string, string>, earlier: string[], later: string): void {
  if (known.size > 2 * KNOWN_MAX) known.clear();
  for (const id of earlier) known.set(id, later);
}

/** What all waits of one client share. */
interface State {
  results: Results;
  /**
   * The id of a later job of the chain, by the id of a superseded one.
   * Without it, the results of N jobs of one key would take N²/2 requests.
   */
  known: Map<string, string>;
}

const states = new WeakMap<Client, State>();
/** Keeps the ids within a few MiB. */
const KNOWN_MAX = 10_000;
/** The time that even a timeout of 0 has for reading the jobs that are already superseded. */
const FOLLOW_MIN_MS = 1000;
