// The tabs that count jobs by state.

import { deadLetterGroupPath, queryString, unlessMissing } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { capitalized, count } from "../lib/format.js";
import { topicUrl } from "../lib/urls.js";
import { STATES } from "./states.js";

/** @import { Reader } from "../lib/live.js" */
/** @import { GroupView } from "#api" */
/** @import { JobState } from "./states.js" */

/** @typedef {Record<JobState, number> & { isDeadBound?: boolean }} Counts `dead` can be an upper bound. */

/** @type {(topic: string, group: string, state: JobState) => string} */
export const jobsUrl = (topic, group, state) => topicUrl(topic, "jobs") + queryString({ group, state });

/** @type {(reader: Reader, topic: string, group: GroupView) => Promise<Counts>} */
export async function countJobs(reader, topic, group) {
  const { depth, in_flight, scheduled, unreadable, retrying = 0, delivered, dropped } = group;
  const { canceled = 0 } = group.dropped_by;
  return {
    pending: Math.max(depth - in_flight - scheduled - unreadable, 0),
    delayed: scheduled - retrying,
    retrying,
    running: in_flight,
    done: delivered,
    canceled,
    dropped: dropped - canceled,
    ...(await countDead(reader, topic, group)),
  };
}

/** @type {(reader: Reader, topic: string, group: GroupView) => Promise<Pick<Counts, "dead" | "isDeadBound">>} */
async function countDead(reader, topic, group) {
  if (group.dlq === 0) return { dead: 0 };

  // `dlq` counts every dead letter that the group ever had. The unsettled ones are counted only for the whole topic.
  /** @type {GroupView | undefined} */
  const deadLetters = await unlessMissing(reader.get(deadLetterGroupPath(topic)));
  if (!deadLetters) return { dead: 0 };

  const { produced, depth } = deadLetters;
  const most = Math.min(depth, group.dlq);
  const isExact = most === 0 || produced === group.dlq || produced === depth;
  return { dead: most, isDeadBound: !isExact };
}

/** @type {(counts: Counts, url: (state: JobState) => string, current?: JobState) => HTMLElement} */
export function jobTabs(counts, url, current) {
  const tabs = STATES.map((state) =>
    h(
      "a",
      { id: `jobs-${state}`, href: url(state), "aria-current": state === current && "page" },
      `${capitalized(state)} `,
      h(
        "b",
        { class: countClass(state, counts[state]) },
        state === "dead" && counts.isDeadBound && "≤ ",
        count(counts[state]),
      ),
    ),
  );
  return h("nav", { class: "states", "aria-label": "Jobs by state" }, tabs);
}

/** Failures stand out, and a zero recedes. @type {(state: JobState, value: number) => string | undefined} */
export function countClass(state, value) {
  if (value === 0) return "muted";
  return state === "dead" ? "alarm" : state === "retrying" ? "caution" : undefined;
}
