// A list of jobs, with the actions on those that are selected.

import { empty, muted, table, tokenPager } from "../components/widgets.js";
import { h, update } from "../lib/dom.js";
import { capitalized, count } from "../lib/format.js";
import { live } from "../lib/live.js";
import { may } from "../lib/session.js";
import { topicUrl, withQuery } from "../lib/urls.js";
import { bulkActions, bulkButton } from "./bulk.js";
import { jobColumns } from "./columns.js";
import { JobListing, rowName } from "./listing.js";
import { FINAL } from "./states.js";

/** @import { Column } from "../components/widgets.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { JobRow, List, Listed } from "./listing.js" */

/** A token that starts above every sequence. */
const NEWEST = "9".repeat(15);

/** @type {(signal: AbortSignal, list: List, query: URLSearchParams) => HTMLElement} */
export function jobList(signal, list, query) {
  const { topic, state } = list;
  if (FINAL.has(state) && !may("read", topic))
    return empty("Not available", `Listing ${state} jobs needs the read grant.`);

  const token = query.get("page_token") ?? undefined;
  const kept = Object.fromEntries([...query].filter(([name]) => name !== "page_token"));
  const listing = new JobListing(list, token);
  /** @type {Set<string>} */
  const selected = new Set();
  /** @type {Listed} */
  let shown = { rows: [], next: "" };

  /** Rows must not move while the user is selecting them, even for a refresh that began before. @type {(reader: Reader) => Promise<void>} */
  const load = async (reader) => {
    const found = selected.size === 0 && (await listing.read(reader));
    if (found && selected.size === 0) shown = found;
  };

  /** @type {(rows: JobRow[], isSelected: boolean) => void} */
  const choose = (rows, isSelected) => {
    for (const { id } of rows) selected[isSelected ? "add" : "delete"](id);
    update(element, view());
  };

  /** @type {() => Child} */
  const view = () => {
    const { rows, next, skipsBacklog } = shown;
    const columns = jobColumns(state, rows);
    if (bulkActions(state).length > 0) columns.unshift(checkboxes(rows, selected, choose));

    const chosen = rows.filter(({ id }) => selected.has(id));
    return [
      rows.length > 0
        ? [
            toolbar(list, chosen, choose.bind(null, chosen, false)),
            table(state ? `${capitalized(state)} jobs` : "Jobs", columns, rows, ({ id }) => id),
          ]
        : nothing(state ?? "unfinished or dead", token, next),
      tokenPager(token, next, kept),
      skipsBacklog && backlogNote(withQuery({ ...kept, page_token: NEWEST })),
    ];
  };
  const element = live(signal, load, view, { isCostly: true });
  return element;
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
function toolbar({ topic, group, state }, rows, onDone) {
  const buttons = bulkActions(state).map((action) => bulkButton(action, { topic, group, rows, onDone }));
  const hint = rows.length > 0 ? `${count(rows.length)} selected. The list is paused.` : "No job is selected.";
  const causes =
    state === "dead" && topic && h("a", { href: topicUrl(topic, "dead-letters") }, "Redrive or purge by cause");
  return (
    buttons.length > 0 && h("div", { class: "card-head" }, h("div", { class: "row" }, buttons, muted(hint)), causes)
  );
}

/** Claims no more than what was read. @type {(adjective: string, token: string | undefined, next: string) => HTMLElement} */
function nothing(adjective, token, next) {
  if (next) return empty("No match so far", "Press Next to search further.");
  return empty(`No ${token ? "further " : ""}${adjective} jobs`);
}

/** @type {(href: string) => HTMLElement} */
const backlogNote = (href) =>
  h(
    "p",
    { class: "notice info" },
    "This list skips the newer part of the backlog, where jobs may have been canceled or dropped.",
    h("a", { href }, "Search from the newest message"),
  );
