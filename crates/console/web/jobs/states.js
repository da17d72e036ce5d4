// The one name of each state of a job. The API's `state` keeps the values of earlier releases.

import { badge } from "../components/widgets.js";

/** @import { Tone } from "../components/widgets.js" */

/** @typedef {"pending" | "delayed" | "retrying" | "running" | "done" | "dead" | "canceled" | "dropped"} JobState */
/** @typedef {{ state: string, state_name?: string | null, waiting?: { reason: string } | null }} Standing */

/** @type {JobState[]} */
export const STATES = ["pending", "delayed", "retrying", "running", "done", "dead", "canceled", "dropped"];

/** The states that a job never leaves. A dead job can still be retried. @type {Set<string | undefined>} */
export const FINAL = new Set(["done", "canceled", "dropped", "ended"]);

/** @type {Record<string, string>} */
const NAMES = { leased: "running", acked: "done", settled: "ended", not_owed: "before its start" };
/** A scheduled job is named by the reason why it waits. @type {Record<string, string>} */
const SCHEDULED = { delayed: "delayed", backoff: "retrying" };
/** @type {Record<string, Tone>} */
const TONES = {
  pending: "info",
  retrying: "warn",
  running: "info",
  done: "good",
  copied: "good",
  dead: "bad",
  unreadable: "bad",
};

/** @type {(job: Standing) => string} */
export function stateName({ state, state_name, waiting }) {
  // A trace and a peek have no `state_name`, and neither has the leader of an older release.
  if (state_name) return state_name;
  if (state === "scheduled") return SCHEDULED[waiting?.reason ?? ""] ?? "delayed or retrying";
  return NAMES[state] ?? state;
}

/** @type {(job: Standing) => boolean} */
export const hasEnded = (job) => FINAL.has(stateName(job)) || job.state === "dead";

/** @type {(job: Standing) => HTMLElement} */
export const stateBadge = (job) => badge(stateName(job), TONES[stateName(job)]);
