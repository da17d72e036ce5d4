// The tabs that count jobs by state.

import { deadLetterGroupPath, queryString, unlessMissing } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { capitalized, count } from "../lib/format.js";
import { topicUrl } from "../lib/urls.js";
import { STATES } from "./states.js";

/** @import { Reader } from "../lib/live.js" */
/** @import { GroupView } from "#api" */
/** @import { Filter } from "./filter.js" */
/** @import { JobState } from "./states.js" */

/** @typedef {Record<JobState, number> & { bounds?: Partial<Record<JobState, string | false>> }} Counts `bounds` has the sign of an inexact count. */

/** @type {(topic: string, group: string, state?: JobState, filter?: Filter) => string} */
export const jobsUrl = (topic, group, state, filter) =>
  topicUrl(topic, "jobs") + queryString({ group, state, ...filter });

/** @type {(reader: Reader, topic: string, group: GroupView) => Promise<Counts>} */
export async function countJobs(reader, topic, group) {
  const { depth, in_flight, scheduled, unreadable, retrying = 0, stopping = 0, delivered, dropped } = group;
  const { canceled = 0 } = group.dropped_by;
  const { dead, purged, bounds } = await countDead(reader, topic, group);
  return {
    pending: Math.max(depth - in_flight - scheduled - unreadable, 0),
    delayed: scheduled - retrying,
    retrying,
    running: in_flight - stopping,
    done: delivered,
    canceled: canceled + stopping,
    dropped: dropped - canceled + purged,
    dead,
    bounds,
  };
}

/** @type {(reader: Reader, topic: string, group: GroupView) => Promise<Pick<Counts, "dead" | "bounds"> & { purged: number }>} */
async function countDead(reader, topic, { dlq }) {
  // `dlq` counts every dead letter that the group ever had. Their outcomes are counted only for the whole topic.
  /** @type {GroupView | undefined} */
  const deadLetters = dlq > 0 ? await unlessMissing(reader.get(deadLetterGroupPath(topic))) : undefined;
  if (!deadLetters) return { dead: 0, purged: dlq };

  const { produced, depth, dropped_by } = deadLetters;
  const { redriven = 0 } = dropped_by;
  const dead = Math.min(depth, dlq);
  const purged = Math.max(dlq - depth - redriven, 0);
  const purgedMax = Math.min(dlq, produced - depth - redriven);
  const isExact = dead === 0 || produced === dlq || produced === depth;
  return { dead, purged, bounds: { dead: !isExact && "≤ ", dropped: purged < purgedMax && "≥ " } };
}

/** The tabs of a filtered list have no counts. @type {(counts: Counts | undefined, url: (state: JobState) => string, current?: JobState) => HTMLElement} */
export function jobTabs(counts, url, current) {
  const tabs = STATES.map((state) =>
    h(
      "a",
      { id: `jobs-${state}`, href: url(state), "aria-current": state === current && "page" },
      `${capitalized(state)} `,
      counts && h("b", { class: countClass(state, counts[state]) }, counts.bounds?.[state], count(counts[state])),
    ),
  );
  return h("nav", { class: "states", "aria-label": "Jobs by state" }, tabs);
}

/** Failures stand out, and a zero recedes. @type {(state: JobState, value: number) => string | undefined} */
export function countClass(state, value) {
  if (value === 0) return "muted";
  return state === "dead" ? "alarm" : state === "retrying" ? "caution" : undefined;
}
