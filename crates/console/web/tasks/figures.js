// The figures of a task that its row and its page share, and the charts of its history.

import { BAR_SPAN_MAX_MS, barChart } from "../components/chart.js";
import { pausedBadge } from "../components/group.js";
import { badge, muted, userText } from "../components/widgets.js";
import { h } from "../lib/dom.js";
import { clock, compact, duration, percent } from "../lib/format.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { TaskHistory, TaskView } from "#api" */

/** @typedef {TaskHistory["points"][number]} Minute */

/** Whether due jobs wait for a worker that does not exist. @type {(task: TaskView) => boolean} */
export const lacksWorker = ({ workers, jobs }) => workers === 0 && jobs.pending > 0 && jobs.running === 0;

/** @type {(task: TaskView, resumesInMs?: number | null) => Child} */
export const taskBadges = (task, resumesInMs) => [
  task.failing && [" ", badge("failing", "bad")],
  lacksWorker(task) && [" ", badge("no worker", "warn")],
  task.paused && [" ", pausedBadge(resumesInMs)],
];

/** @type {(task: TaskView) => Child} */
export function failureShare({ failing, last_hour: { failure_share: share } }) {
  if (!share) return muted(share === 0 ? "0 %" : "–");
  return h("span", { class: failing && "alarm" }, percent(share));
}

/** @type {(ms: number | null | undefined) => Child} */
export const timeFigure = (ms) => (ms == null ? muted("–") : ms < 1 ? "< 1 ms" : duration(ms));

/** @type {(schedule: NonNullable<TaskView["schedule"]>) => Child} */
export const repeats = ({ cron, time_zone, interval_ms, paused }) => [
  cron ? [userText(cron), ` ${time_zone ?? "UTC"}`] : `every ${duration(interval_ms ?? 0)}`,
  paused && ", paused",
];

/** @type {(history: TaskHistory, last: ("pending" | "run" | "wait")[], pending: number) => HTMLElement} */
export function historyCharts(history, last, pending) {
  const { points, from_ms, to_ms, step_ms } = history;
  const frame = { start: from_ms, end: to_ms, step: step_ms };
  /** @type {(value: (minute: Minute) => number | null | undefined) => { time: number, value: number | undefined }[]} */
  const series = (value) => points.map((minute) => ({ time: minute.at_ms, value: value(minute) ?? undefined }));

  const unit = `since ${clock(Math.max(from_ms, to_ms - BAR_SPAN_MAX_MS)).slice(0, "23:59".length)}`;
  /** @type {(title: string, color: string, name: "done" | "failed") => HTMLElement} */
  const counted = (title, color, name) => {
    const figure = compact(points.reduce((sum, minute) => sum + minute[name], 0));
    return barChart(
      { title: `${title} by minute`, color, figure, unit },
      frame,
      series((minute) => minute[name]),
    );
  };
  /** @type {(title: string, color: string, name: "run_mean_ms" | "wait_mean_ms") => HTMLElement} */
  const timed = (title, color, name) => {
    const latest = points.findLast((minute) => minute[name] != null)?.[name];
    const figure = latest == null ? "–" : duration(latest);
    return barChart(
      { title, color, figure, unit: "latest mean", isTime: true },
      frame,
      series((minute) => minute[name]),
    );
  };
  const others = {
    pending: () =>
      barChart(
        { title: "Pending", color: "depth", figure: compact(pending), unit: "now" },
        frame,
        series((minute) => minute.pending),
      ),
    run: () => timed("Run time", "published", "run_mean_ms"),
    wait: () => timed("Waiting time", "redelivered", "wait_mean_ms"),
  };
  return h(
    "div",
    { class: "charts" },
    counted("Done", "delivered", "done"),
    counted("Failures", "dlq", "failed"),
    last.map((name) => others[name]()),
  );
}
