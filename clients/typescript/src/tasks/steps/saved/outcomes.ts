/** How the jobs of a `wait` have ended, in the form that is saved. */

import type { Job, JobState, JobStateName } from "../../../views.js";
import { errorOf, JobFailedError, ResultUnavailableError } from "../../job.js";
import { blankJob } from "../../statuses.js";
import { Refusal } from "../refusal.js";
import { hiddenName } from "./names.js";
import type { Forms, SavedValues } from "./index.js";

/** `id` is the one that `wait` was given, even if a successor has run in that job's place. */
export type Outcome = { id: string } & ({ value: unknown } | { error: Failure });

interface Failure {
  /** It is only copied, for the application and for workers of 0.5.0. */
  state: JobState;
  /** The errors that 0.5.0 has saved lack it. */
  state_name?: JobStateName;
  cause: string | null;
  /** The first line of its last error, or why its result was not stored. */
  message: string | null;
  topic: string;
}

export function outcomeOf(id: string, job: Job): Outcome {
  if (!errorOf(job)) return { id, value: job.result };

  const { state, state_name, cause, topic, last_error, result_error } = job;
  const message = state_name === "done" ? result_error : last_error?.split("\n", 1)[0];
  return { id, error: { state, state_name, cause, message: message ?? null, topic } };
}

/** The result or the error of a job. An error has only what is saved, so that it is the same in every run. */
export function restore(outcome: Outcome): unknown {
  if ("value" in outcome) return outcome.value;

  const { message, ...fields } = outcome.error;
  const state_name = fields.state_name ?? STATE_NAMES[fields.state] ?? (fields.state as JobStateName);
  const details = state_name === "done" ? { result: null, result_error: message } : { last_error: message };
  return errorOf({ ...blankJob(outcome.id), ...fields, state_name, ...details });
}

/** Whether no retry of any job can change an error of a wait. A dead job can be retried, and a late one can end. */
export function isPermanent(error: unknown): boolean {
  return (
    error instanceof ResultUnavailableError || (error instanceof JobFailedError && error.job.state_name !== "dead")
  );
}

/** Returns the saved outcomes in the order of `ids`, which can differ between runs. */
export async function findOutcomes(
  saved: SavedValues,
  name: string,
  head: Forms["wait"],
  ids: readonly string[],
): Promise<Outcome[]> {
  const outcomes = (head.outcomes ?? (await readOutcomes(saved, name, head))) as Outcome[];
  const byId = new Map(outcomes.map((outcome) => [outcome.id, outcome]));
  return ids.map((id) => {
    const outcome = byId.get(id);
    if (!outcome) throw new Refusal(`the wait "${name}" was saved for other jobs, and has no outcome of ${id}`);
    return outcome;
  });
}

/** Sets the pages of large outcomes, and returns the form of their wait. `texts` has the JSON of each outcome. */
export function setOutcomes(saved: SavedValues, name: string, texts: readonly string[]): Forms["wait"] {
  const pages: string[][] = [[]];
  let bytes = "[".length;
  for (const text of texts) {
    const size = Buffer.byteLength(text) + ",".length;
    if (bytes + size > PAGE_MAX && bytes > "[".length) {
      pages.push([]);
      bytes = "[".length;
    }
    pages.at(-1)?.push(text);
    bytes += size;
  }
  if (pages.length === 1 && bytes <= INLINE_MAX) {
    return { $step: "wait", outcomes: texts.map((text) => JSON.parse(text) as unknown) };
  }

  for (const [index, page] of pages.entries()) saved.setPage(hiddenName(name, index), `[${page.join()}]`);
  return { $step: "wait", pages: pages.length };
}

async function readOutcomes(saved: SavedValues, name: string, { pages, parts = 0 }: Forms["wait"]): Promise<unknown[]> {
  const pieces = [];
  for (let index = 0; index < (pages ?? parts); index++) pieces.push(await saved.readPage(hiddenName(name, index)));
  if (pages !== undefined) return pieces.flat();

  // The parts of 0.5.0 are the Base64 of one text.
  return JSON.parse(Buffer.concat(pieces.map((part) => Buffer.from(part as string, "base64"))).toString()) as unknown[];
}

/** By `state`, where they differ. */
const STATE_NAMES: Partial<Record<JobState, JobStateName>> = {
  scheduled: "delayed",
  leased: "running",
  acked: "done",
  settled: "ended",
};
/** In bytes of JSON. */
const INLINE_MAX = 4096;
/** A larger outcome has a page to itself. */
const PAGE_MAX = 512 * 1024;
