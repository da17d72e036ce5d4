// All tasks: what is wrong, their jobs by state, the last hours, and a row for each.

import { findingList, findingsLoader } from "../components/findings.js";
import { nameLabel } from "../components/names.js";
import { noMatch, searchBox, searchIn } from "../components/search.js";
import { loadPartial, missingNotice } from "../components/shards.js";
import { card, empty, figure, heading, muted, pager, table, userText } from "../components/widgets.js";
import { startWorkerButton } from "../jobs/start-worker.js";
import { countClass, jobTabs } from "../jobs/tabs.js";
import { h } from "../lib/dom.js";
import { capitalized, count, plural, readable } from "../lib/format.js";
import { live } from "../lib/live.js";
import { PAGE_SIZE } from "../lib/paging.js";
import { pageIn, taskJobsUrl, taskUrl, withQuery } from "../lib/urls.js";
import { failureShare, historyCharts, lacksWorker, repeats, taskBadges, timeFigure } from "../tasks/figures.js";

/** @import { Findings } from "../components/findings.js" */
/** @import { Coverage } from "../components/shards.js" */
/** @import { Column } from "../components/widgets.js" */
/** @import { JobState } from "../jobs/states.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Route } from "../lib/urls.js" */
/** @import { TasksView, TaskView } from "#api" */

/** @typedef {{ list: TasksView & Coverage, findings: Findings, search?: string, sort?: string, page: number }} Listed */

/** @type {(route: Route) => Child} */
export function tasksPage({ signal, query }) {
  const loadFindings = findingsLoader();
  /** @type {(reader: Reader) => Promise<Listed>} */
  const load = async (reader) => {
    const search = searchIn(query);
    const sort = query.get("sort") ?? undefined;
    const page = pageIn(query);
    const range = { offset: (page - 1) * PAGE_SIZE, limit: PAGE_SIZE };

    /** @type {[Listed["list"], Findings]} */
    const responses = await Promise.all([
      loadPartial(reader, "v1/tasks", { search, sort: sort ?? "attention", history: "true", ...range }),
      loadFindings(reader),
    ]);
    return { list: responses[0], findings: responses[1], search, sort, page };
  };
  return [heading("Tasks", { actions: searchBox(signal, "Search tasks", query) }), live(signal, load, view)];
}

/** @type {(listed: Listed) => Child} */
function view(listed) {
  const { list, findings, search } = listed;
  const troubles = h("div", { class: "contents" }, missingNotice(list), !search && findingList(findings));
  if (list.total === 0) return [troubles, h("div", { class: "card" }, search ? noMatch("task", search) : noTasks())];

  // The totals lead to the jobs of all tasks, so they would not match those of a search.
  return [
    troubles,
    h("div", { class: "contents" }, !search && jobTabs(list.jobs, (state) => taskJobsUrl(undefined, state))),
    list.history && historyCharts(list.history, ["pending", "wait"], list.jobs.pending),
    taskTable(listed),
  ];
}

/** @type {() => HTMLElement} */
const noTasks = () =>
  empty(
    "No tasks yet",
    h("p", {}, "A task appears when its worker starts, or with its first job."),
    startWorkerButton({ topic: "", group: "default", isTask: true }),
  );

/** @type {(listed: Listed) => HTMLElement} */
function taskTable({ list, search, sort, page }) {
  /** @type {(key: string) => Column<TaskView>["sort"]} */
  const by = (key) => ({
    href: withQuery({ search, sort: key }),
    order: key !== sort ? undefined : key === "name" ? "ascending" : "descending",
  });
  /** @type {(state: JobState, kind?: string) => Column<TaskView>} */
  const jobs = (state, kind = "") => ({
    title: capitalized(state),
    class: `number ${kind}`,
    sort: ["delayed", "done"].includes(state) ? undefined : by(state),
    cell: ({ name, jobs }) =>
      jobs[state] > 0
        ? h(
            "a",
            { class: countClass(state, jobs[state]) ?? "quiet", href: taskJobsUrl(name, state) },
            count(jobs[state]),
          )
        : figure(0),
  });
  /** @type {Column<TaskView>[]} */
  const columns = [
    { title: "Task", class: "grow task", sort: by("name"), cell: nameCell },
    { title: "App", class: "key optional wide", cell: ({ app }) => muted(h("bdi", {}, app ?? "–")) },
    jobs("pending"),
    jobs("delayed", "optional wide"),
    jobs("retrying"),
    jobs("running"),
    jobs("done", "optional wide"),
    jobs("dead"),
    { title: "Failures", class: "number optional", sort: by("failures"), cell: failureShare },
    {
      title: "Run time",
      class: "number optional",
      sort: by("run_time"),
      cell: (task) => timeFigure(task.last_hour.run_mean_ms),
    },
    {
      title: "Waiting time",
      class: "number optional wide",
      sort: by("wait_time"),
      cell: (task) => timeFigure(task.last_hour.wait_mean_ms),
    },
    { title: "Workers", class: "number optional", cell: ({ workers }) => figure(workers) },
  ];

  // The broker's order follows the number of pending jobs, which would shuffle healthy rows at every refresh.
  /** @type {(task: TaskView) => number} */
  const urgency = (task) => (task.failing ? 2 : lacksWorker(task) ? 1 : 0);
  const rows = sort
    ? list.tasks
    : list.tasks.toSorted((one, other) => urgency(other) - urgency(one) || one.name.localeCompare(other.name));
  return card(
    plural(list.total, "task"),
    [
      table("Tasks", columns, rows, ({ name }) => name),
      pager({ page, size: PAGE_SIZE, total: list.total }, (page) => withQuery({ search, sort, page })),
    ],
    h("span", { class: "muted optional" }, "Failures and mean times cover up to the last hour."),
  );
}

/** @type {(task: TaskView) => Child} */
function nameCell(task) {
  const { name, schedule, error, failing } = task;
  return [
    h("div", {}, h("a", { href: taskUrl(name) }, nameLabel(name)), taskBadges(task)),
    schedule && h("small", {}, "Schedule: ", repeats(schedule)),
    error && h("small", { class: failing && "failure", title: readable(error.text) }, userText(error.text)),
  ];
}
