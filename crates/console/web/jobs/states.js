// The states of a job, by their `state_name`.

import { badge } from "../components/widgets.js";

/** @import { Tone } from "../components/widgets.js" */

/** @typedef {"pending" | "delayed" | "retrying" | "running" | "done" | "dead" | "canceled" | "dropped"} JobState */
/** @typedef {{ state_name: string, purged?: boolean | null }} Standing */

/** @type {JobState[]} */
export const STATES = ["pending", "delayed", "retrying", "running", "done", "dead", "canceled", "dropped"];

/** The states that a job never leaves. A dead job can still be retried. @type {Set<string | undefined>} */
export const FINAL = new Set(["done", "canceled", "dropped", "ended"]);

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

/** @type {(job: Standing) => boolean} */
export const hasEnded = ({ state_name }) => FINAL.has(state_name) || state_name === "dead";

/** The state under which a job is counted and listed. @type {(job: Standing) => string} */
export const stateOf = ({ state_name, purged }) => (purged ? "dropped" : state_name);

/** @type {(job: Standing) => HTMLElement} */
export const stateBadge = ({ state_name, purged }) =>
  purged ? badge("purged") : badge(state_name === "not_owed" ? "before its start" : state_name, TONES[state_name]);
