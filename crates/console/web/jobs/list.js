// A list of jobs, with the actions on those that are selected and on all matches.

import { errorGroups } from "../components/error-groups.js";
import { liveSearch, nothingFound } from "../components/live-search.js";
import { card, muted, table, tokenPager } from "../components/widgets.js";
import { unlessMissing } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { capitalized, count, plural } from "../lib/format.js";
import { inParallel } from "../lib/live.js";
import { totals } from "../lib/search.js";
import { may } from "../lib/session.js";
import { withQuery } from "../lib/urls.js";
import { jobPath } from "./actions.js";
import { allButton } from "./bulk-all.js";
import { bulkActions, bulkButton } from "./bulk.js";
import { jobColumns } from "./columns.js";
import { isFiltered } from "./filter.js";
import { mayBeId } from "./find.js";
import { jobCount, jobSearch, rowName, rowOf, sourceOf } from "./listing.js";

/** @import { Column } from "../components/widgets.js" */
/** @import { Query } from "../lib/api.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Search } from "../lib/search.js" */
/** @import { JobRow, List, Listed } from "./listing.js" */
/** @import { Job } from "./status.js" */

/** @type {(signal: AbortSignal, list: List, query: URLSearchParams) => Child} */
export function jobList(signal, list, query) {
  const { topic, group, state, filter, isTask } = list;
  const token = query.get("page_token") ?? undefined;
  const kept = { ...(group ? { group } : { task: topic }), state, ...filter };
  const [path, conditions] = sourceOf(list);
  /** @type {Set<string>} */
  const selected = new Set();
  /** Only a status has a job's result, which never changes. @type {Map<string, Job | undefined>} */
  let results = new Map();

  /** @type {(search: Search<Listed>) => JobRow[]} */
  const rowsOf = ({ pages }) =>
    pages
      .flatMap(({ jobs }) => jobs)
      .map(({ message, ...job }) => ({ ...rowOf(results.get(job.id ?? "") ?? job, isTask), message }));

  /** @type {(search: Search<Listed>, reader: Reader) => Promise<void>} */
  const addResults = async (search, reader) => {
    const rows = rowsOf(search).filter(({ topic }) => state === "done" && may("read", topic));
    const found = new Map(rows.map(({ id }) => [id, results.get(id)]));
    await inParallel(rows, async (row) => {
      const read = () => unlessMissing(reader.get(jobPath(row), { group: group ?? "default" }, "result"));
      found.set(row.id, found.get(row.id) ?? /** @type {Job | undefined} */ (await read()));
    });
    results = found;
  };

  /** @type {(search: Search<Listed>, redraw: () => void) => Child} */
  const view = (search, redraw) => {
    /** @type {(rows: JobRow[], isSelected: boolean) => void} */
    const choose = (rows, isSelected) => {
      for (const { id } of rows) selected[isSelected ? "add" : "delete"](id);
      redraw();
    };
    const rows = rowsOf(search);
    const columns = jobColumns(state, rows);
    if (bulkActions(state).length > 0) columns.unshift(checkboxes(rows, selected, choose));

    const chosen = rows.filter(({ id }) => selected.has(id));
    return [
      rows.length > 0
        ? [
            toolbar(list, chosen, choose.bind(null, chosen, false)),
            table(state ? `${capitalized(state)} jobs` : "Jobs", columns, rows, ({ id }) => id),
          ]
        : nothing(list, search, token),
      tokenPager(token, (search.isFinished && search.next) || "", kept),
    ];
  };
  const start = () => jobSearch(path, { ...conditions, page_token: token });
  const jobs = liveSearch(signal, start, view, { isHeld: () => selected.size > 0, complete: addResults });
  return [
    state === "dead" && token === undefined && may("read", topic) && deadErrors(signal, list, kept),
    h("div", { class: "card" }, jobs),
  ];
}

/** The errors of all dead jobs that the list matches. @type {(signal: AbortSignal, list: List, kept: Query) => HTMLElement} */
function deadErrors(signal, list, kept) {
  const groups = errorGroups({
    url: (error_group) => withQuery({ ...kept, error_group }),
    actions: (error_group) =>
      bulkActions("dead").map((action) =>
        allButton(action, { ...list, filter: { ...list.filter, error_group } }, `${action.verb}…`),
      ),
  });
  return liveSearch(signal, jobCount.bind(null, list, "dead"), (search) => {
    const found = totals(search);
    const title = `Errors of ${search.isComplete ? "" : "≥ "}${plural(found.count, "dead job")}`;
    return found.count > 0 && card(title, groups(found, search.isComplete));
  });
}

/** @type {(rows: JobRow[], selected: Set<string>, choose: (rows: JobRow[], isSelected: boolean) => void) => Column<JobRow>} */
function checkboxes(rows, selected, choose) {
  /** @type {(label: string, covered: JobRow[]) => HTMLElement} */
  const checkbox = (label, covered) => {
    const checked = covered.every(({ id }) => selected.has(id));
    return h("input", {
      type: "checkbox",
      "aria-label": label,
      checked,
      onchange: choose.bind(null, covered, !checked),
    });
  };
  return {
    title: checkbox("Select all on this page", rows),
    class: "check",
    cell: (row) => checkbox(`Select ${rowName(row)}`, [row]),
  };
}

/** @type {(list: List, rows: JobRow[], onDone: () => void) => Child} */
function toolbar(list, rows, onDone) {
  const { topic, group, state, filter = {} } = list;
  const actions = bulkActions(state);
  if (actions.length === 0) return undefined;

  const buttons = actions.map((action) => bulkButton(action, { topic, group, rows, onDone }));
  const hint = rows.length > 0 ? `${count(rows.length)} selected. The list is paused.` : "No job is selected.";
  const all = (state !== undefined || isFiltered(filter)) && actions.map((action) => allButton(action, list));
  return h(
    "div",
    { class: "card-head" },
    h("div", { class: "row", role: "group", "aria-label": "Selected jobs" }, buttons, muted(hint)),
    all && h("div", { class: "row", role: "group", "aria-label": "All matching jobs" }, all),
  );
}

/** @type {(list: List, search: Search<Listed>, token?: string) => HTMLElement} */
function nothing({ topic, state, filter = {} }, search, token) {
  const further = token ? "further " : "";
  if (!isFiltered(filter)) return nothingFound(search, `No ${further}${state ?? "unfinished or dead"} jobs`);

  return nothingFound(
    search,
    `No ${further}${state ? `${state} ` : ""}job matches`,
    mayBeId(filter.search ?? "") && "A job's id may be mistyped, or from another cluster or a deleted topic. ",
    !topic && "This covers the retained jobs of your tasks. To search another topic, open it first.",
  );
}
