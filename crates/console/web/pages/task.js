// One task: what is wrong with it, its jobs by state, its commonest error, its history and its workers.

import { findingList, findingsLoader } from "../components/findings.js";
import { nameLabel } from "../components/names.js";
import { loadPartial } from "../components/shards.js";
import { card, empty, facts, figure, heading, muted, relativeTime, userBlock } from "../components/widgets.js";
import { allButton } from "../jobs/bulk-all.js";
import { RETRY, RUN } from "../jobs/bulk.js";
import { filterForm } from "../jobs/filter.js";
import { groupButtons } from "../jobs/limits.js";
import { startWorkerButton } from "../jobs/start-worker.js";
import { jobTabs } from "../jobs/tabs.js";
import { loadTopic, queryString, taskPath, topicPath } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { clock, count, duration, plural } from "../lib/format.js";
import { live } from "../lib/live.js";
import { may } from "../lib/session.js";
import { declaredScheduleUrl, jobUrl, taskJobsUrl, taskUrl, topicUrl } from "../lib/urls.js";
import { failureShare, historyCharts, repeats, taskBadges, timeFigure } from "../tasks/figures.js";
import { workerTable } from "../tasks/workers.js";

/** @import { Findings } from "../components/findings.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Route } from "../lib/urls.js" */
/** @import { Committed_TaskDetails, GroupView, TaskView, WorkersView } from "#api" */

/** @typedef {[Committed_TaskDetails, WorkersView, Findings, unknown]} Loaded */

const WORKERS_MAX = 5;
const HOUR_MS = 3_600_000;

/** @type {(route: Route) => Child} */
export function taskPage({ signal, topic }) {
  const loadFindings = findingsLoader();
  /** @type {(reader: Reader) => Promise<[...Loaded, GroupView | undefined]>} */
  const load = async (reader) => {
    /** @type {Loaded} */
    const responses = await Promise.all([
      reader.get(taskPath(topic)),
      loadPartial(reader, "v1/workers", { task: topic, limit: WORKERS_MAX }),
      loadFindings(reader),
      loadTopic(topic, reader),
    ]);
    return [...responses, responses[0].paused ? await reader.get(topicPath(topic, "groups", "default")) : undefined];
  };

  const actions = h("div", { class: "row" });
  /** @type {(loaded: [...Loaded, GroupView | undefined]) => Child} */
  const view = ([task, workers, findings, , group]) => {
    const settings = h("a", { class: "button", href: topicUrl(topic) }, "Open its topic");
    update(actions, groupButtons(topic, { group: "default", paused: task.paused }, true), settings);

    const own = findingList(findings, {
      about: (finding) => [finding.topic, finding.child_topic].includes(topic),
      here: taskUrl(topic),
    });
    return [
      about(task, group?.resumes_in_ms),
      h("div", { class: "contents" }, own),
      jobTabs(task.jobs, (state) => taskJobsUrl(topic, state)),
      h("div", { class: "columns" }, lastHour(task), failures(task)),
      historyCharts(task.history, ["run", "wait"], task.jobs.pending),
      workerCard(task, workers),
    ];
  };
  return [
    heading(nameLabel(topic), { trail: [["Tasks", "#/tasks"]], actions, topic }),
    filterForm({}, (filter) => taskJobsUrl(topic, undefined, filter)),
    live(signal, load, view),
  ];
}

/** @type {(task: TaskView, resumesInMs?: number | null) => Child} */
function about(task, resumesInMs) {
  const { name, app, schedule, oldest_pending_ms } = task;
  const parts = [
    app != null && ["App ", h("bdi", {}, app)],
    schedule && [
      h("a", { href: declaredScheduleUrl(name) }, "Schedule"),
      " ",
      repeats(schedule),
      !schedule.paused && [", next ", relativeTime(schedule.next_at_ms)],
    ],
    oldest_pending_ms > 0 && `The oldest pending job has waited for ${duration(oldest_pending_ms)}`,
  ];
  return h(
    "p",
    { class: "row about" },
    taskBadges(task, resumesInMs),
    parts.map((part) => part && muted(part)),
  );
}

/** When the history starts, if that is within the hour, as after a restart. @type {(task: Committed_TaskDetails) => string | false} */
const knownSince = ({ history: { from_ms, to_ms } }) => to_ms - from_ms < HOUR_MS && clock(from_ms);

/** @type {(task: Committed_TaskDetails) => HTMLElement} */
function lastHour(task) {
  const { last_hour: hour } = task;
  /** @type {(mean?: number | null, max?: number | null) => Child} */
  const times = (mean, max) => [
    timeFigure(mean),
    max != null && h("div", {}, h("small", {}, "at most ", timeFigure(max))),
  ];

  const figures = facts(
    ["Done", figure(hour.done)],
    ["Failed attempts", figure(hour.failed)],
    ["Failures", failureShare(task)],
    ["Mean run time", times(hour.run_mean_ms, hour.run_max_ms)],
    ["Mean waiting time", times(hour.wait_mean_ms, hour.wait_max_ms)],
  );
  figures.classList.add("thirds");
  const since = knownSince(task);
  return card(since ? `Since ${since}` : "The last hour", figures, since && muted("Earlier history is unknown."));
}

/** @type {(task: Committed_TaskDetails) => HTMLElement} */
function failures(task) {
  const { name, error, jobs } = task;
  const since = knownSince(task);
  const none = may("read", name)
    ? empty(since ? `No failure since ${since}` : "No recent failure")
    : empty("Not available", "Reading errors needs the read grant.");
  const text = error && [
    userBlock(error.text),
    h(
      "p",
      {},
      muted(
        error.group !== error.text && "Errors like it were ",
        `${count(error.count)} of the last ${plural(error.of, "failure")}, most recently `,
        relativeTime(error.last_at_ms),
        ". ",
      ),
    ),
    h(
      "p",
      { class: "row links" },
      error.job_id && h("a", { href: jobUrl(error.job_id) }, "See its stack trace"),
      h("a", { href: taskJobsUrl(name, undefined, { error_group: error.group }) }, "See the jobs with this error"),
    ),
  ];
  const list = { topic: name, isTask: true };
  const remedies = [
    jobs.retrying > 0 &&
      allButton(RUN, { ...list, state: "retrying" }, `Run ${plural(jobs.retrying, "retrying job")} now…`),
    jobs.dead > 0 && allButton(RETRY, { ...list, state: "dead" }, `Retry ${plural(jobs.dead, "dead job")}…`),
  ];
  return card("Commonest error", [text ?? none, remedies.some(Boolean) && h("div", { class: "row" }, remedies)]);
}

/** @type {(task: TaskView, list: WorkersView) => HTMLElement} */
function workerCard({ name, workers }, list) {
  if (workers === 0) {
    const start = startWorkerButton({ topic: name, group: "default", isTask: true });
    return card("Workers", empty("No worker runs this task"), start);
  }
  if (list.total === 0)
    return card(plural(workers, "worker"), muted("Only the task's owner and admins see its workers."));

  const all = h("a", { href: `#/workers${queryString({ task: name })}` }, "All its workers");
  return card(plural(list.total, "worker"), workerTable(list.workers), list.total > list.workers.length && all);
}
