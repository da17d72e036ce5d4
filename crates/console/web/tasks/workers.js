// The table of task workers, with their slots and the jobs that they run.

import { bar } from "../components/balance.js";
import { nameLabel } from "../components/names.js";
import { badge, muted, table, userText } from "../components/widgets.js";
import { h } from "../lib/dom.js";
import { count, duration, oneLine } from "../lib/format.js";
import { jobUrl, taskUrl } from "../lib/urls.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { TaskWorker } from "#api" */

/** A worker sends a heartbeat every 10 s. */
const SILENT_MS = 15_000;
const UNFOLDED = 3;

/** @type {(workers: TaskWorker[]) => HTMLElement} */
export const workerTable = (workers) =>
  table(
    "Workers",
    [
      { title: "Worker", cell: nameCell },
      {
        title: "Tasks",
        class: "lines optional",
        cell: ({ tasks, task_count }) => folded(tasks.map(taskLink), task_count),
      },
      { title: "Free slots", class: "slots", cell: slots },
      { title: "Running jobs", class: "lines", cell: ({ jobs, running }) => folded(jobs.map(jobLink), running) },
    ],
    workers,
    ({ id }) => id,
  );

/** @type {(worker: TaskWorker) => Child} */
const nameCell = ({ host, pid, app, user, address, client, last_seen_ms }) => [
  h(
    "div",
    { title: oneLine(client) },
    h("b", {}, userText(host || address)),
    pid != null && muted(` pid ${pid}`),
    last_seen_ms > SILENT_MS && [" ", badge(`silent for ${duration(last_seen_ms)}`, "warn")],
  ),
  h(
    "small",
    {},
    app != null && ["App ", h("bdi", {}, app), " · "],
    h("bdi", {}, oneLine(user ? `${user}@${address}` : address)),
  ),
];

/** @type {(worker: TaskWorker) => Child} */
function slots({ slots, free_slots: free }) {
  if (slots == null || free == null) return muted("unknown");

  const parts = [
    { name: "depth", value: slots - free },
    { name: "rest", value: free },
  ];
  return [`${count(free)} of ${count(slots)}`, bar(parts, `${count(slots - free)} busy`)];
}

/** @type {(task: string) => Child} */
const taskLink = (task) => h("a", { href: taskUrl(task) }, nameLabel(task));

/** @type {(job: TaskWorker["jobs"][number]) => Child} */
const jobLink = ({ id, task, attempt, running_ms }) => [
  id ? h("a", { href: jobUrl(id), title: id, "data-key": id }, nameLabel(task)) : nameLabel(task),
  " ",
  muted(
    [running_ms != null && `for ${duration(running_ms)}`, attempt > 1 && `attempt ${count(attempt)}`]
      .filter(Boolean)
      .join(", "),
  ),
];

/** The broker lists only the first of `total` items. @type {(items: Child[], total: number) => Child} */
function folded(items, total) {
  if (total === 0) return muted("none");

  const lines = items.map((item) => h("div", {}, item));
  const unlisted = total > items.length && muted(`${count(total - items.length)} are not listed.`);
  const rest = h(
    "details",
    {},
    h("summary", {}, muted(`${count(total - UNFOLDED)} more`)),
    lines.slice(UNFOLDED),
    unlisted,
  );
  return [lines.slice(0, UNFOLDED), total > UNFOLDED && rest];
}
