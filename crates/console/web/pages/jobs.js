// A group's jobs by state, with the actions on those that are selected.

import { select } from "../components/form.js";
import { topicFrame } from "../components/topic-frame.js";
import { empty, field, muted, table, tokenPager } from "../components/widgets.js";
import { bulkActions, bulkButton } from "../jobs/bulk.js";
import { jobColumns } from "../jobs/columns.js";
import { JobListing, rowName } from "../jobs/listing.js";
import { FINAL, STATES } from "../jobs/states.js";
import { countJobs, jobsUrl, jobTabs } from "../jobs/tabs.js";
import { chooseGroup, describeTopic, topicPath } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { capitalized, count } from "../lib/format.js";
import { live } from "../lib/live.js";
import { may } from "../lib/session.js";
import { topicUrl, withQuery } from "../lib/urls.js";

/** @import { Column } from "../components/widgets.js" */
/** @import { JobRow, List, Listed } from "../jobs/listing.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Route } from "../lib/urls.js" */

/** @typedef {{ groups: string[], group?: string, isTask: boolean }} Choices */

/** A token that starts above every sequence. */
const NEWEST = "9".repeat(15);

/** @type {(route: Route) => Child} */
export function jobsPage({ signal, topic, query }) {
  const state = STATES.find((state) => state === query.get("state")) ?? "pending";

  /** @type {(reader: Reader) => Promise<Choices>} */
  const load = async (reader) => ({
    ...(await describeTopic(topic, reader)),
    ...(await chooseGroup(topic, reader, query.get("group"))),
  });
  /** @type {(choices: Choices) => Child} */
  const view = ({ groups, group, isTask }) => {
    if (!group) {
      return [
        h("p", { class: "notice info" }, "No group reads this topic yet. These jobs wait for its first consumer."),
        h("div", { class: "card" }, jobs(signal, { topic, group: "default", state: "pending", isTask }, query)),
      ];
    }

    const list = { topic, group, state, isTask };
    return [groupChoice(list, groups), counts(signal, list), h("div", { class: "card" }, jobs(signal, list, query))];
  };
  return topicFrame(topic, "Jobs", live(signal, load, view, { once: true }));
}

/** @type {(list: List, groups: string[]) => Child} */
function groupChoice({ topic, group, state }, groups) {
  const choice = select(Object.fromEntries(groups.map((name) => [name, name])), group);
  choice.onchange = () => (location.hash = jobsUrl(topic, choice.value, state));
  return groups.length > 1 && h("div", { class: "row" }, field("Group", choice));
}

/** @type {(signal: AbortSignal, list: List) => HTMLElement} */
const counts = (signal, { topic, group, state }) =>
  live(
    signal,
    async (reader) => countJobs(reader, topic, await reader.get(topicPath(topic, "groups", group))),
    (found) => jobTabs(found, jobsUrl.bind(null, topic, group), state),
  );

/** @type {(signal: AbortSignal, list: List, query: URLSearchParams) => HTMLElement} */
function jobs(signal, list, query) {
  const { topic, group, state } = list;
  if (FINAL.has(state) && !may("consume", topic))
    return empty("Not available", `Listing ${state} jobs needs the consume grant.`);

  const token = query.get("page_token") ?? undefined;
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
            table(`${capitalized(state)} jobs`, columns, rows, ({ id }) => id),
          ]
        : nothing(state, token, next),
      tokenPager(token, next, { group, state }),
      skipsBacklog && backlogNote(withQuery({ group, state, page_token: NEWEST })),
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
  const causes = state === "dead" && h("a", { href: topicUrl(topic, "dead-letters") }, "Redrive or purge by cause");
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
