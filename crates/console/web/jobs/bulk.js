// The buttons and dialogs that cancel, run, retry or purge the selected jobs.

import { changeDialog, dangerDialog } from "../components/form.js";
import { searchAgain } from "../components/live-search.js";
import { button, userText } from "../components/widgets.js";
import { request } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { sleep } from "../lib/live.js";
import { needs } from "../lib/session.js";
import { changeGrant, childrenEffect, childrenLeft } from "./actions.js";
import { rowName } from "./listing.js";
import { stateOf } from "./states.js";

/** @import { JobChanges } from "#api" */
/** @import { Attributes, Child } from "../lib/dom.js" */
/** @import { JobRow } from "./listing.js" */

/** @typedef {{ topic?: string, group?: string, rows: JobRow[], onDone?: () => void }} Selection Without `topic`, the jobs are of any tasks. */
/** @typedef {{ route: string, verb: string, past: string, effect: string, states: string[], isFinal?: boolean, options?: object }} BulkAction */
/** @typedef {JobChanges["results"][number]} Result */

/** The most jobs of one request. */
export const BATCH = 200;
/** How often, and after which pause, a request that has changed no job is repeated. */
const STALLS = { max: 5, pauseMs: 500 };

export const STOPS_RUNNING = "The workers of running jobs are told to stop them.";

/** @type {BulkAction} */
export const CANCEL = {
  route: "cancel",
  verb: "Cancel",
  past: "canceled",
  effect: "They will not run. This cannot be undone.",
  states: ["pending", "delayed", "retrying", "running"],
  isFinal: true,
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
  effect: "Each runs again, from attempt 1. Fix the cause first, or they fail again.",
  states: ["dead"],
};
/** @type {BulkAction} */
export const PURGE = {
  route: "purge",
  verb: "Purge",
  past: "purged",
  effect: "They count as dropped, and can no longer be retried. This cannot be undone.",
  states: ["dead"],
  isFinal: true,
};

/** The actions for jobs of one state or, without it, of several. @type {(state?: string) => BulkAction[]} */
export const bulkActions = (state) =>
  [RUN, RETRY, CANCEL, PURGE].filter(({ states }) => !state || states.includes(state));

/** @type {(action: BulkAction, topic?: string) => Attributes} */
export const bulkAttributes = ({ isFinal }, topic) => ({
  class: isFinal && "danger",
  ...(topic ? changeGrant({ topic }) : needs("consume")),
});

/** A cancel or purge that is repeated after a lost response finds its own result. @type {(action: BulkAction, result: Result) => boolean} */
export const isChanged = (action, { status, job }) =>
  status === 200 || (action === CANCEL && job?.state_name === "canceled") || (action === PURGE && Boolean(job?.purged));

/** Repeats the jobs for which the broker had no time or capacity. @type {(action: BulkAction, ids: string[], options: object) => Promise<Result[]>} */
export async function changeJobs(action, ids, options) {
  /** @type {Result[]} */
  const all = [];
  let rest = ids;
  for (let stalls = 0; rest.length > 0;) {
    const body = { ids: rest.slice(0, BATCH), ...action.options, ...options };
    /** @type {JobChanges} */
    const { results } = await request("POST", `v1/jobs/${action.route}`, { body });

    const again = stalls < STALLS.max ? results.filter(({ status }) => status === 429 || status >= 500) : [];
    all.push(...results.filter((result) => !again.includes(result)));
    rest = [...again.map(({ id }) => id), ...rest.slice(BATCH)];
    stalls = again.length === results.length ? stalls + 1 : 0;
    if (stalls > 0) await sleep(STALLS.pauseMs);
  }
  return all;
}

/** Acts on those of the rows whose state allows it. @type {(action: BulkAction, selection: Selection) => HTMLElement} */
export function bulkButton(action, selection) {
  const rows = selection.rows.filter(({ status }) => status && action.states.includes(stateOf(status)));
  const open = bulkDialog.bind(null, action, { ...selection, rows });
  return button(action === RUN ? "Run now…" : `${action.verb}…`, open, {
    disabled: rows.length === 0,
    ...bulkAttributes(action, selection.topic),
  });
}

/** @type {(action: BulkAction, selection: Selection) => void} */
function bulkDialog(action, selection) {
  const { group, rows, onDone } = selection;
  const { verb, past, effect } = action;
  const title = `${verb} ${plural(rows.length, "job")}`;
  const refusals = h("div", { class: "contents", role: "status" });
  // A job that has started since it was selected is stopped only if the user has also chosen a running one.
  const stopsRunning = rows.some(({ status }) => status?.state_name === "running");

  const submit = async () => {
    const ids = rows.map(({ id }) => id);
    const results = await changeJobs(action, ids, { group, ...(stopsRunning && { running: true }) });
    onDone?.();
    searchAgain();

    const failed = results.filter((result) => !isChanged(action, result));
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
    stopsRunning && ` ${STOPS_RUNNING}`,
    action === CANCEL && ` ${childrenEffect(stopsRunning)}`,
    group !== undefined && !rows.some(({ isTask }) => isTask) && ` Only group ${group} is affected.`,
  ];
  const open = action.isFinal ? dangerDialog : changeDialog;
  const dialog = open(title, [h("p", {}, effect, scope), refusals], title, submit);
}

/** Offers to cancel the jobs that have started since they were selected. @type {(selection: Selection, started: Result[], dialog: HTMLDialogElement) => Child} */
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

/** The errors and warnings, each with the jobs that have it. @type {(results: Result[], rows: JobRow[]) => HTMLElement} */
function noteList(results, rows) {
  const names = new Map(rows.map((row) => [row.id, rowName(row)]));
  const notes = Map.groupBy(results, (result) => result.error ?? result.warnings?.join(" "));

  const items = [...notes].map(([text = "", jobs]) =>
    h("li", { class: "notice warn" }, h("b", {}, jobs.map(({ id }) => names.get(id)).join(", ")), userText(text)),
  );
  return h("ul", { class: "problems" }, items);
}
