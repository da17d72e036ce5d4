// The buttons and dialogs that cancel, run or retry many jobs.

import { changeDialog, dangerDialog } from "../components/form.js";
import { button, userText } from "../components/widgets.js";
import { request } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { count, plural, readable } from "../lib/format.js";
import { needs } from "../lib/session.js";
import { changeGrant, childrenEffect, childrenLeft } from "./actions.js";
import { rowName } from "./listing.js";

/** @import { JobChanges, JobPage } from "#api" */
/** @import { Child } from "../lib/dom.js" */
/** @import { JobRow } from "./listing.js" */

/** @typedef {{ topic?: string, group?: string, rows: JobRow[], onDone?: () => void }} Selection Without `topic`, the jobs are of any tasks. */
/** @typedef {{ route: string, verb: string, past: string, effect: string, states: string[], options?: object }} BulkAction */

/** @typedef {{ task?: string, state: string, total: number }} AllJobs */

/** The jobs of one request, when all of a state are changed. */
const BATCH = 500;

/** @type {BulkAction} */
const CANCEL = {
  route: "cancel",
  verb: "Cancel",
  past: "canceled",
  effect: "They will not run. This cannot be undone.",
  states: ["pending", "delayed", "retrying", "running"],
};
/** @type {BulkAction} */
export const RUN = {
  route: "reschedule",
  verb: "Run",
  past: "made pending",
  effect: "They become pending at once, and run when a worker is free.",
  states: ["delayed", "retrying"],
  options: { delay_ms: 0 },
};
/** @type {BulkAction} */
export const RETRY = {
  route: "retry",
  verb: "Retry",
  past: "retried",
  effect: "Each runs again, from attempt 1.",
  states: ["dead"],
};

/** The actions for jobs of one state or, without it, of several. @type {(state?: string) => BulkAction[]} */
export const bulkActions = (state) => [RUN, RETRY, CANCEL].filter(({ states }) => !state || states.includes(state));

/** Acts on those of the rows whose state allows it. @type {(action: BulkAction, selection: Selection) => HTMLElement} */
export function bulkButton(action, selection) {
  const { topic } = selection;
  const rows = selection.rows.filter(({ status }) => status && action.states.includes(status.state_name));
  const open = bulkDialog.bind(null, action, { ...selection, rows });
  return button(action === RUN ? "Run now…" : `${action.verb}…`, open, {
    class: action === CANCEL && "danger",
    disabled: rows.length === 0,
    ...(topic ? changeGrant({ topic }) : needs("consume")),
  });
}

/** @type {(action: BulkAction, selection: Selection) => void} */
function bulkDialog(action, selection) {
  const { group, rows, onDone } = selection;
  const { route, verb, past, effect, options } = action;
  const title = `${verb} ${plural(rows.length, "job")}`;
  const refusals = h("div", { class: "contents", role: "status" });
  // A job that has started since it was selected is stopped only if the user has also chosen a running one.
  const stopsRunning = rows.some(({ status }) => status?.state_name === "running");

  const submit = async () => {
    const body = { ids: rows.map(({ id }) => id), group, ...options, ...(stopsRunning && { running: true }) };
    /** @type {JobChanges} */
    const { results } = await request("POST", `v1/jobs/${route}`, { body });
    onDone?.();

    // A cancel that is repeated after a lost response finds its own result.
    const failed = results.filter(
      ({ status, job }) => status !== 200 && !(action === CANCEL && job?.state_name === "canceled"),
    );
    const started = action === CANCEL && !stopsRunning ? failed.filter(({ job }) => job?.state_name === "running") : [];
    const notes = [
      ...failed.filter((result) => !started.includes(result)),
      ...results.filter(({ warnings }) => warnings?.length),
    ];
    const left = results.reduce((sum, { job }) => sum + (job?.children?.left ?? 0), 0);
    update(
      refusals,
      notes.length > 0 && noteList(notes, rows),
      started.length > 0 && startedNotice(selection, started, dialog),
      left > 0 && h("p", { class: "notice warn" }, childrenLeft(left)),
    );
    return `${plural(rows.length - failed.length, "job")} ${past}${failed.length > 0 ? `, of ${rows.length}` : ""}.`;
  };
  const scope = [
    stopsRunning && " The workers of running jobs are told to stop them.",
    action === CANCEL && ` ${childrenEffect(stopsRunning)}`,
    group !== undefined && !rows.some(({ isTask }) => isTask) && ` Only group ${group} is affected.`,
  ];
  const open = action === CANCEL ? dangerDialog : changeDialog;
  const dialog = open(title, [h("p", {}, effect, scope), refusals], title, submit);
}

/** Offers to cancel the jobs that have started since they were selected. @type {(selection: Selection, started: JobChanges["results"], dialog: HTMLDialogElement) => Child} */
function startedNotice(selection, started, dialog) {
  const rows = selection.rows.flatMap((row) =>
    row.status && started.some(({ id }) => id === row.id)
      ? { ...row, status: { ...row.status, state_name: /** @type {const} */ ("running") } }
      : [],
  );
  const askAgain = () => {
    dialog.close();
    bulkDialog(CANCEL, { ...selection, rows });
  };
  return h(
    "p",
    { class: "notice warn" },
    h("span", {}, h("b", {}, rows.map(rowName).join(", ")), " started in the meantime."),
    button(`Cancel ${plural(rows.length, "running job")}…`, askAgain, { class: "danger" }),
  );
}

/** Acts on all jobs of a state, of one task or of all. @type {(action: BulkAction, jobs: AllJobs) => Child} */
export function allButton(action, jobs) {
  const { task, state, total } = jobs;
  const label = `${action.verb} ${plural(total, `${state} job`)}${action === RUN ? " now" : ""}`;
  const open = () => {
    const progress = h("p", { class: "muted", role: "status" });
    const effect = h(
      "p",
      {},
      `${action.effect} Fix the cause first, or they fail again. Closing this dialog stops it.`,
    );
    changeDialog(label, [effect, progress], label, () => changeAll(action, jobs, progress));
  };
  return (
    total > 0 &&
    button(`${label}…`, open, { "data-key": state, ...(task ? changeGrant({ topic: task }) : needs("consume")) })
  );
}

/** Stops when `progress` leaves the page. @type {(action: BulkAction, jobs: AllJobs, progress: HTMLElement) => Promise<string>} */
async function changeAll({ route, past, options }, { task, state, total }, progress) {
  // A job that fails again returns to the list, so each is taken once, and no more than the user has confirmed.
  /** @type {Set<string>} */
  const seen = new Set();
  /** @type {string[]} */
  const errors = [];
  /** @type {string | undefined} */
  let token;
  while (token !== "" && seen.size < total && progress.isConnected) {
    const query = { task, state, limit: BATCH, include_messages: "false", page_token: token };
    /** @type {JobPage} */
    const { jobs, next_page_token } = await request("GET", "v1/jobs", { query });
    const ids = jobs.flatMap(({ id }) => (id && !seen.has(id) ? id : [])).slice(0, total - seen.size);
    token = next_page_token;
    if (ids.length === 0) continue;

    /** @type {JobChanges} */
    const { results } = await request("POST", `v1/jobs/${route}`, { body: { ids, group: "default", ...options } });
    for (const id of ids) seen.add(id);
    errors.push(...results.flatMap(({ status, error }) => (status === 200 ? [] : (error ?? ""))));
    progress.textContent = `${count(seen.size)} of ${count(total)}`;
  }

  progress.textContent =
    errors.length > 0 ? `${plural(errors.length, "job")} left out. The first reason: ${readable(errors[0] ?? "")}` : "";
  return `${plural(seen.size - errors.length, "job")} ${past}.`;
}

/** The errors and warnings, each with the jobs that have it. @type {(results: JobChanges["results"], rows: JobRow[]) => HTMLElement} */
function noteList(results, rows) {
  const names = new Map(rows.map((row) => [row.id, rowName(row)]));
  const notes = Map.groupBy(results, (result) => result.error ?? result.warnings?.join(" "));

  const items = [...notes].map(([text = "", jobs]) =>
    h("li", { class: "notice warn" }, h("b", {}, jobs.map(({ id }) => names.get(id)).join(", ")), userText(text)),
  );
  return h("ul", { class: "problems" }, items);
}
