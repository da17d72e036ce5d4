/** How the jobs of a `wait` have ended, in the form that is saved. */

import type { Job, JobState, JobStateName } from "../../views.js";
import { errorOf, JobFailedError, ResultUnavailableError } from "../job.js";
import { VALUE_MAX } from "../json.js";
import { blankJob } from "../statuses.js";
import { Refusal } from "./refusal.js";
import { hiddenName, WAITING_FOR, type Forms, type SavedValues } from "./saved.js";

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
export function findOutcomes(saved: SavedValues, name: string, head: Forms["wait"], ids: readonly string[]): Outcome[] {
  const parts = Array.from({ length: head.parts ?? 0 }, (_, index) => saved.get(hiddenName(name, index)) as string);
  const outcomes = (head.outcomes ??
    JSON.parse(Buffer.concat(parts.map((part) => Buffer.from(part, "base64"))).toString())) as Outcome[];

  const byId = new Map(outcomes.map((outcome) => [outcome.id, outcome]));
  return ids.map((id) => {
    const outcome = byId.get(id);
    if (!outcome) throw new Refusal(`the wait "${name}" was saved for other jobs, and has no outcome of ${id}`);
    return outcome;
  });
}

/** Sets the parts of large outcomes, and returns the form of their wait. `texts` has the JSON of each outcome. */
export function setOutcomes(saved: SavedValues, name: string, texts: readonly string[]): Forms["wait"] {
  if (saved.get(WAITING_FOR) !== undefined) saved.set(WAITING_FOR, []);
  const json = Buffer.from(`[${texts.join()}]`);
  if (json.length <= OUTCOMES_MAX) return { $step: "wait", outcomes: JSON.parse(json.toString()) as unknown[] };

  const parts = Math.ceil(json.length / PART_BYTES);
  for (let index = 0; index < parts; index++) {
    saved.set(hiddenName(name, index), json.toString("base64", index * PART_BYTES, (index + 1) * PART_BYTES));
  }
  return { $step: "wait", parts };
}

/** By `state`, where they differ. */
const STATE_NAMES: Partial<Record<JobState, JobStateName>> = {
  scheduled: "delayed",
  leased: "running",
  acked: "done",
  settled: "ended",
};
const OUTCOMES_MAX = VALUE_MAX - 2048;
/** In Base64 and quotes, this many bytes fit into a value. */
const PART_BYTES = 48_000;
