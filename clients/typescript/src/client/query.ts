/** The filter of a search for jobs. */

import { types } from "node:util";

import { kindOf } from "../checks.js";
import type { Request } from "../request.js";
import { checkTags } from "../tags.js";
import type { JobStateName } from "../views.js";

/** Selects the jobs that meet every condition. `undefined` or an empty value is refused, because it would select all. */
export interface JobQuery {
  state?: JobStateName | readonly JobStateName[];
  /** The job has all of them. */
  tags?: readonly string[];
  key?: string;
  /** Its input contains this text, in any case. A number matches only whole. */
  text?: string;
  /** Its last error contains this text. */
  error?: string;
  /** Its last error is in this group of `JobCount.errors`. */
  errorGroup?: string;
  /** The earliest time of its enqueue, or of its death if the only state is `dead`. */
  since?: Date;
  until?: Date;
}

export type Parameters = NonNullable<Request["query"]>;

/** The query must have no other names than `CONDITIONS`. */
export function encodeQuery(query: JobQuery): Parameters {
  for (const [name, value] of Object.entries(query)) checkNotEmpty(name, value);
  const { state, tags, since, until } = query;
  const encoded = {
    state: state === undefined ? undefined : statesOf(state).join(),
    tag: tags === undefined ? undefined : checkTags(tags),
    key: textOf("key", query.key),
    text: textOf("text", query.text),
    error: textOf("error", query.error),
    error_group: textOf("errorGroup", query.errorGroup),
    since_ms: timeOf("since", since),
    until_ms: timeOf("until", until),
  };
  if (since && until && since > until) throw new RangeError("since is later than until");
  return encoded;
}

export function checkNotEmpty(name: string, value: unknown): void {
  // In a text, white space matches nearly every job.
  const given = typeof value === "string" && ["text", "error"].includes(name) ? value.trim() : value;
  if ((given ?? "") !== "" && !(Array.isArray(given) && given.length === 0)) return;
  throw new RangeError(`${name} is empty; omit it to select jobs without that condition`);
}

export function statesOf(state: NonNullable<JobQuery["state"]>): JobStateName[] {
  const states = [...new Set([state].flat())];
  for (const name of states) {
    if (STATES.includes(name)) continue;
    throw new RangeError(`unknown state ${JSON.stringify(name)}; the states are ${STATES.join(", ")}`);
  }
  return states;
}

function textOf(name: string, value: unknown): string | undefined {
  if (value === undefined || typeof value === "string") return value;
  throw new TypeError(`${name} must be a string, not ${kindOf(value)}`);
}

function timeOf(name: string, value: unknown): number | undefined {
  if (value === undefined) return undefined;
  if (types.isDate(value) && Number.isFinite(value.getTime())) return Math.max(value.getTime(), 0);
  throw new TypeError(`${name} must be a valid Date`);
}

export const CONDITIONS = ["state", "tags", "key", "text", "error", "errorGroup", "since", "until"] as const;
export const WAITING: readonly JobStateName[] = ["pending", "delayed", "retrying", "unreadable"];
const STATES: JobStateName[] = [...WAITING, "running", "done", "dead", "canceled", "dropped", "ended"];
