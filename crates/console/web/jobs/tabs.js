// The tabs that count a group's jobs by state.

import { ApiError, queryString, topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { topicUrl } from "../lib/urls.js";

/** @import { Reader } from "../lib/live.js" */
/** @import { GroupView } from "#api" */

/** @typedef {"pending" | "running" | "delayed" | "retrying" | "dead" | "done"} JobState */
/** @typedef {{ group: GroupView, dead: string }} JobCounts `dead` is text, because it can be an upper bound. */

/** @type {Record<JobState, string>} */
export const STATES = {
  pending: "Pending",
  running: "Running",
  delayed: "Delayed",
  retrying: "Retrying",
  dead: "Dead",
  done: "Done",
};

/** @type {(topic: string, group: string, state: JobState, outcome?: string) => string} */
export const jobsUrl = (topic, group, state, outcome) =>
  topicUrl(topic, "jobs") + queryString({ group, state, outcome });

/** @type {(reader: Reader, topic: string, group: GroupView) => Promise<JobCounts>} */
export async function countJobs(reader, topic, group) {
  if (group.dlq === 0) return { group, dead: "0" };

  // `dlq` counts every dead letter that the group ever had. The unsettled ones are counted only for the whole topic.
  /** @type {GroupView} */
  let deadLetters;
  try {
    deadLetters = await reader.get(topicPath(`$dlq.${topic}`, "groups", "default"));
  } catch (error) {
    if (error instanceof ApiError && error.status === 404) return { group, dead: "0" };
    throw error;
  }

  const { produced, depth } = deadLetters;
  const most = Math.min(depth, group.dlq);
  const isExact = most === 0 || produced === group.dlq || produced === depth;
  return { group, dead: isExact ? count(most) : `≤ ${count(most)}` };
}

/** @type {(topic: string, counts: JobCounts, current?: JobState) => HTMLElement} */
export function jobTabs(topic, { group, dead }, current) {
  const { depth, in_flight, scheduled, unreadable, retrying = 0 } = group;
  /** @type {Record<JobState, string>} */
  const counts = {
    pending: count(Math.max(depth - in_flight - scheduled - unreadable, 0)),
    running: count(in_flight),
    delayed: count(scheduled - retrying),
    retrying: count(retrying),
    dead,
    done: count(group.delivered + group.dropped),
  };

  const tabs = /** @type {JobState[]} */ (Object.keys(STATES)).map((state) =>
    h(
      "a",
      { id: `jobs-${state}`, href: jobsUrl(topic, group.group, state), "aria-current": state === current && "page" },
      `${STATES[state]} `,
      h("b", { class: state === "dead" && dead !== "0" && "alarm" }, counts[state]),
    ),
  );
  return h("nav", { class: "states", "aria-label": "Jobs by state" }, tabs);
}

/** The tabs that tell finished jobs apart. @type {(topic: string, group: GroupView, current: string | null) => HTMLElement} */
export function outcomeTabs(topic, { group, delivered, dropped, dropped_by: { canceled = 0 } }, current) {
  /** @type {[string, string | undefined, number][]} */
  const outcomes = [
    ["All", undefined, delivered + dropped],
    ["Acked", "acked", delivered],
    ["Canceled", "canceled", canceled],
    ["Dropped", "dropped", dropped - canceled],
  ];

  const tabs = outcomes.map(([label, outcome, total]) => {
    const isCurrent = outcome === (current ?? undefined);
    const href = jobsUrl(topic, group, "done", outcome);
    return h("a", { id: `jobs-${label}`, href, "aria-current": isCurrent && "page" }, `${label} ${count(total)}`);
  });
  return h("nav", { class: "tabs", "aria-label": "Outcome" }, tabs);
}
