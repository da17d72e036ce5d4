// The jobs that a job has started or waits for, and the remedies for those that hold it up.

import { bar } from "../components/balance.js";
import { card, muted, table } from "../components/widgets.js";
import { ApiError, topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";
import { inParallel } from "../lib/live.js";
import { nameText } from "../lib/names.js";
import { PREVIEW_BYTES } from "../lib/search.js";
import { may } from "../lib/session.js";
import { taskUrl } from "../lib/urls.js";
import { bulkButton, RETRY, RUN } from "./bulk.js";
import { jobColumns } from "./columns.js";
import { rowOf } from "./listing.js";
import { startWorkerButton } from "./start-worker.js";
import { FINAL, hasEnded, stateOf } from "./states.js";

/** @import { MessagePreview } from "../lib/api.js" */
/** @import { JobRow } from "./listing.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Job } from "./status.js" */
/** @import { Saved } from "./saved.js" */

/**
 * @typedef {object} Children
 * @property {Job[]} jobs Those whose status is known, the failed and unfinished ones first.
 * @property {JobRow[]} rows The first of them, with their arguments.
 * @property {number} total
 * @property {number} unread The number whose status was not read: beyond the limit, gone, or hidden from the user.
 * @property {number} awaited The number that the job waits for now.
 * @property {number} outstanding The number of awaited jobs that have not ended.
 */

/** The most ids of one request. A wait has no more either. */
const READ_MAX = 1000;
const ROWS_MAX = 25;
/** The states with the colors of their parts of the bar. Children that need attention are listed first. */
const COLORS = {
  dead: "dlq",
  retrying: "redelivered",
  running: "depth",
  pending: "rest",
  delayed: "rest",
  canceled: "dropped",
  dropped: "dropped",
  done: "delivered",
};

/**
 * Returns a function that loads the statuses of a job's children. It asks again only for those that can still change.
 * @type {() => (reader: Reader, saved: Saved) => Promise<Children>}
 */
export function childrenLoader() {
  /** @type {Map<string, Job>} */
  let known = new Map();
  /** @type {JobRow[]} */
  let rows = [];
  return async (reader, { awaited, children }) => {
    const all = [...new Set([...awaited, ...children])];
    const wanted = [...new Set([...awaited, ...children.slice(-READ_MAX)])].slice(0, READ_MAX);
    known = new Map(wanted.flatMap((id) => finalStatus(id, known.get(id))));

    const ids = wanted.filter((id) => !known.has(id));
    /** @type {{ results: { id: string, job?: Job | null }[] }} */
    const { results } = ids.length > 0 ? await reader.query("v1/jobs/status", { ids }) : { results: [] };
    // Parsing has rounded the large numbers of a result, so it is left to the child's own page.
    for (const { id, job } of results) if (job) known.set(id, { ...job, result: undefined });

    const jobs = wanted.flatMap((id) => known.get(id) ?? []).sort((one, other) => rank(one) - rank(other));
    rows = await withArguments(reader, jobs.slice(0, ROWS_MAX), rows);
    const outstanding = awaited.flatMap((id) => known.get(id) ?? []).filter((job) => !hasEnded(job)).length;
    return { jobs, rows, total: all.length, unread: all.length - jobs.length, awaited: awaited.length, outstanding };
  };
}

/** @type {(job: Job) => number} */
function rank(job) {
  const order = Object.keys(COLORS);
  return order.includes(stateOf(job)) ? order.indexOf(stateOf(job)) : order.length;
}

/** A status has no arguments. Those of the `shown` rows are not read again. @type {(reader: Reader, jobs: Job[], shown: JobRow[]) => Promise<JobRow[]>} */
async function withArguments(reader, jobs, shown) {
  const messages = new Map(shown.map(({ id, message }) => [id, message]));
  const rows = jobs.map((job) => rowOf(job, true));
  const unread = rows.filter(({ id, topic }) => !messages.get(id) && may("read", topic));

  try {
    await inParallel(unread, async ({ id, topic, partition, sequence }) => {
      const query = { partition, from: sequence, max: 1, max_payload_bytes: PREVIEW_BYTES };
      /** @type {{ messages: MessagePreview[] }} */
      const {
        messages: [message],
      } = await reader.get(topicPath(topic, "peek"), query);
      if (message?.sequence === sequence) messages.set(id, message);
    });
  } catch (error) {
    // The parent's status and buttons must not depend on them.
    if (!(error instanceof ApiError)) throw error;
  }
  return rows.map((row) => ({ ...row, message: messages.get(row.id) }));
}

/** @type {(id: string, job?: Job) => [string, Job][]} */
const finalStatus = (id, job) => (job && FINAL.has(job.state_name) ? [[id, job]] : []);

/** Whether a cancel of the children could stop any. @type {(children: Children) => boolean} */
export const hasUnfinished = ({ jobs, total }) => total > READ_MAX || !jobs.every(hasEnded);

/** @type {(children: Children) => Child} */
export function childrenCard({ jobs, rows, total, unread }) {
  if (total === 0) return undefined;

  const parts = [...Map.groupBy(jobs, stateOf)].reverse().map(([state, { length }]) => ({
    name: Object.entries(COLORS).find(([name]) => name === state)?.[1] ?? "dropped",
    value: length,
    state,
  }));
  const legend = parts.map(({ name, value, state }) =>
    h("span", { class: `term ${name}` }, h("b", {}, count(value)), ` ${state} `),
  );

  const content = jobs.length > 0 && [
    bar(parts, "The children by state"),
    h("p", { class: "equation" }, legend),
    obstacles(jobs),
    table("Children", jobColumns(undefined, rows), rows, ({ id }) => id),
  ];
  const notes = [
    jobs.length > ROWS_MAX &&
      `These are ${ROWS_MAX} of ${count(jobs.length)}, with the failed and unfinished ones first. `,
    unread > 0 &&
      `The state of ${plural(unread, "job")} is not shown: only the latest ${count(READ_MAX)} are read, within your grants and their retention.`,
  ];
  return card("Children", [content, notes.some(Boolean) && muted(notes)], muted(plural(total, "job")));
}

/** What keeps children from ending well, each with its remedy. @type {(jobs: Job[]) => Child} */
function obstacles(jobs) {
  /** @type {(tone: string, text: string, remedy: Child) => HTMLElement} */
  const item = (tone, text, remedy) => h("li", { class: `notice ${tone}` }, h("span", {}, text), remedy);
  /** @type {(all: Job[], one: string, many: string) => string} */
  const subject = ({ length }, one, many) => `${count(length)} ${length === 1 ? `child ${one}` : `children ${many}`}`;
  /** @type {(all: Job[]) => Parameters<typeof bulkButton>[1]} */
  const selection = (all) => ({ rows: all.map((job) => rowOf(job, true)) });
  /** @type {(matches: (job: Job) => boolean | undefined) => [string, Job[]][]} */
  const byTask = (matches) => [...Map.groupBy(jobs.filter(matches), ({ topic }) => topic)];

  const dead = jobs.filter((job) => stateOf(job) === "dead");
  const retrying = jobs.filter((job) => job.state_name === "retrying");
  const items = [
    dead.length > 0 &&
      item("bad", `${subject(dead, "is", "are")} dead. Fix the cause, then retry.`, bulkButton(RETRY, selection(dead))),
    retrying.length > 0 &&
      item("warn", `${subject(retrying, "is", "are")} retrying.`, bulkButton(RUN, selection(retrying))),
    ...byTask(({ reason }) => reason === "no_consumer").map(([task, all]) =>
      item(
        "warn",
        `${subject(all, "waits", "wait")} because no worker runs ${nameText(task)}.`,
        startWorkerButton({ topic: task, group: "default", isTask: true }),
      ),
    ),
    ...byTask(({ waiting }) => waiting?.blocking).map(([task, all]) =>
      item(
        "warn",
        `${subject(all, "waits", "wait")} because ${nameText(task)} is ${all[0]?.reason === "paused" ? "paused" : "at a limit"}.`,
        h("a", { class: "button", href: taskUrl(task) }, "Open the task"),
      ),
    ),
  ];
  return h(
    "div",
    { class: "contents" },
    items.some(Boolean) && h("ul", { class: "problems", "aria-label": "What holds up the children" }, items),
  );
}
