// The buttons and dialogs that cancel, run or retry the selected jobs.

import { changeDialog, dangerDialog } from "../components/form.js";
import { button, userText } from "../components/widgets.js";
import { request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { plural, position } from "../lib/format.js";
import { changeGrant } from "./actions.js";

/** @import { JobChanges } from "#api" */
/** @import { JobRow } from "./listing.js" */
/** @import { JobState } from "./tabs.js" */

/** @typedef {{ topic: string, group: string, rows: JobRow[], onDone: () => void }} Selection */
/** @typedef {{ route: string, verb: string, past: string, effect: string, options?: object }} BulkAction */

/** @type {BulkAction} */
const CANCEL = {
  route: "cancel",
  verb: "Cancel",
  past: "canceled",
  effect: "They will not run. This cannot be undone.",
};
/** @type {BulkAction} */
const RUN = {
  route: "reschedule",
  verb: "Run",
  past: "made pending",
  effect: "They become pending at once, and run when a consumer is free.",
  options: { delay_ms: 0 },
};
/** @type {BulkAction} */
const RETRY = { route: "retry", verb: "Retry", past: "retried", effect: "Each runs again, from attempt 1." };

/** @type {Partial<Record<JobState, BulkAction[]>>} */
export const BULK_ACTIONS = { pending: [CANCEL], delayed: [RUN, CANCEL], retrying: [RUN, CANCEL], dead: [RETRY] };

/** @type {(action: BulkAction, selection: Selection) => HTMLElement} */
export const bulkButton = (action, selection) =>
  button(action === RUN ? "Run now…" : `${action.verb}…`, bulkDialog.bind(null, action, selection), {
    class: action === CANCEL && "danger",
    disabled: selection.rows.length === 0,
    ...changeGrant(selection),
  });

/** @type {(action: BulkAction, selection: Selection) => void} */
function bulkDialog(action, { group, rows, onDone }) {
  const { route, verb, past, effect, options } = action;
  const title = `${verb} ${plural(rows.length, "job")}`;
  const refusals = h("div", { class: "contents", role: "status" });

  const submit = async () => {
    const body = { ids: rows.map(({ id }) => id), group, ...options };
    /** @type {JobChanges} */
    const { results } = await request("POST", `v1/jobs/${route}`, { body });
    onDone();

    // A cancel that is repeated after a lost response finds its own result.
    const failed = results.filter(
      ({ status, job }) => status !== 200 && !(action === CANCEL && job?.state === "canceled"),
    );
    const notes = [...failed, ...results.filter(({ warnings }) => warnings?.length)];
    if (notes.length > 0) refusals.replaceChildren(noteList(notes, rows));
    return `${plural(rows.length - failed.length, "job")} ${past}${failed.length > 0 ? `, of ${rows.length}` : ""}.`;
  };
  const fields = [h("p", {}, `${effect} Only group ${group} is affected.`), refusals];
  (action === CANCEL ? dangerDialog : changeDialog)(title, fields, title, submit);
}

/** The errors and warnings, each with the jobs that have it. @type {(results: JobChanges["results"], rows: JobRow[]) => HTMLElement} */
function noteList(results, rows) {
  const positions = new Map(rows.map(({ id, partition, sequence }) => [id, position(partition, sequence)]));
  const notes = Map.groupBy(results, (result) => result.error ?? result.warnings?.join(" "));

  const items = [...notes].map(([text = "", jobs]) =>
    h("li", { class: "notice warn" }, h("b", {}, jobs.map(({ id }) => positions.get(id)).join(", ")), userText(text)),
  );
  return h("ul", { class: "problems" }, items);
}
