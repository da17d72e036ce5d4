// Jobs by state: those of all tasks or of one, and those of a topic's group.

import { select } from "../components/form.js";
import { nameLabel } from "../components/names.js";
import { loadPartial } from "../components/shards.js";
import { topicFrame } from "../components/topic-frame.js";
import { card, field, heading, userText } from "../components/widgets.js";
import { filterForm, filterIn, isFiltered } from "../jobs/filter.js";
import { jobList } from "../jobs/list.js";
import { STATES } from "../jobs/states.js";
import { countJobs, jobsUrl, jobTabs } from "../jobs/tabs.js";
import { ApiError, chooseGroup, describeTopic, loadTopic, request, taskPath, topicPath } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { isName, taskJobsUrl, taskUrl } from "../lib/urls.js";

/** @import { Filter } from "../jobs/filter.js" */
/** @import { JobState } from "../jobs/states.js" */
/** @import { Counts } from "../jobs/tabs.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Route } from "../lib/urls.js" */
/** @import { TasksView } from "#api" */

/** @typedef {{ groups: string[], group?: string, isTask: boolean }} Choices */

const SUGGESTIONS_MAX = 50;

/** @type {(query: URLSearchParams) => JobState | undefined} */
const stateIn = (query) => STATES.find((state) => state === query.get("state"));

/** @type {(route: Route) => Child} */
export function jobsPage({ signal, query }) {
  const state = stateIn(query);
  const requested = query.get("task") ?? "";
  const task = requested || undefined;
  const filter = filterIn(query);
  const [box, suggestions] = taskChoice(requested);
  const top = [
    heading("Jobs", { topic: isName(requested) ? task : undefined }),
    filterForm(filter, (chosen) => taskJobsUrl(box.value.trim() || undefined, state, chosen), [box, suggestions]),
  ];
  const missing = () => noSuchTask(signal, requested, (name) => taskJobsUrl(name, state, filter));
  if (task && !isName(task)) return [top, missing()];

  /** @type {(reader: Reader) => Promise<{ jobs: Counts }>} */
  const loadCounts = (reader) => (task ? reader.get(taskPath(task)) : loadPartial(reader, "v1/tasks", { limit: 0 }));
  /** @type {(counts?: Counts) => Child} */
  const tabs = (counts) => jobTabs(counts, (state) => taskJobsUrl(task, state, filter), state);
  const scope = isFiltered(filter) ? "matches in any state" : "unfinished and dead jobs";
  const links = h(
    "div",
    { class: "row links" },
    state
      ? h("a", { href: taskJobsUrl(task, undefined, filter) }, `Show all ${scope}`)
      : h("span", { class: "muted" }, `All ${scope}`),
    task && h("a", { href: taskUrl(task) }, "Open the task"),
  );

  // The buttons depend on the task's owner. A name that is no task gets one error, not one for each part.
  /** @type {(reader: Reader) => Promise<boolean>} */
  const exists = async (reader) => {
    try {
      if (task) await Promise.all([reader.get(taskPath(task)), loadTopic(task, reader)]);
      return true;
    } catch (error) {
      if (error instanceof ApiError && [400, 403, 404].includes(error.status)) return false;
      throw error;
    }
  };
  const view = () => [
    isFiltered(filter) ? tabs() : live(signal, loadCounts, ({ jobs }) => tabs(jobs)),
    links,
    jobList(signal, { topic: task, state, filter, isTask: true }, query),
  ];
  return [top, live(signal, exists, (found) => (found ? view() : missing()), { once: true })];
}

/** Links to the tasks whose name or app contains the text. @type {(signal: AbortSignal, search: string, url: (task: string) => string) => Child} */
function noSuchTask(signal, search, url) {
  /** @type {(list: TasksView) => Child} */
  const view = ({ tasks }) => {
    const links = tasks.map(({ name }) => h("li", {}, h("a", { href: url(name) }, nameLabel(name))));
    return links.length > 0 && card("Matching tasks", h("ul", { class: "chips" }, links));
  };
  const instead = h("a", { href: taskJobsUrl(undefined, undefined, { search }) }, "Search the jobs for it");
  return [
    h(
      "p",
      { class: "notice warn", role: "alert" },
      h("span", {}, "You have no task named ", userText(search), "."),
      instead,
    ),
    live(
      signal,
      (reader) => loadPartial(reader, "v1/tasks", { search: search.slice(0, 200), limit: SUGGESTIONS_MAX }),
      view,
    ),
  ];
}

/** There can be thousands of tasks, so the box suggests those that match what is typed. @type {(task: string) => [HTMLInputElement, HTMLElement]} */
function taskChoice(task) {
  const suggestions = h("datalist", { id: "task-names" });
  const label = { placeholder: "All tasks", "aria-label": "Task", autocomplete: "off", spellcheck: "false" };
  const input = h("input", { id: "task", type: "search", list: suggestions.id, value: task, maxlength: 200, ...label });

  const suggest = async () => {
    const search = input.value.trim();
    /** @type {Promise<TasksView>} */
    const response = request("GET", "v1/tasks", { query: { search, limit: SUGGESTIONS_MAX } });
    // Suggestions are optional, and the list reports a node that does not respond.
    const found = await response.catch(() => undefined);
    if (!found || search !== input.value.trim()) return;

    const options = found.tasks.map(({ name }) => h("option", { value: name }));
    update(suggestions, options);
  };
  input.onfocus = suggest;
  input.oninput = (event) => {
    // Picking a suggestion or clearing the box is a complete choice. Typing is not.
    if (event instanceof InputEvent && event.inputType !== "insertReplacementText") void suggest();
    else input.form?.requestSubmit();
  };
  return [input, suggestions];
}

/** @type {(route: Route) => Child} */
export function groupJobsPage({ signal, topic, query }) {
  const filter = filterIn(query);
  const state = stateIn(query) ?? (isFiltered(filter) ? undefined : "pending");

  /** @type {(reader: Reader) => Promise<Choices>} */
  const load = async (reader) => ({
    ...(await describeTopic(topic, reader)),
    ...(await chooseGroup(topic, reader, query.get("group"))),
  });
  /** A search covers all states, unless the user has chosen one. @type {(group: string) => Child} */
  const form = (group) => filterForm(filter, (chosen) => jobsUrl(topic, group, stateIn(query), chosen));
  /** @type {(choices: Choices) => Child} */
  const view = ({ groups, group, isTask }) => {
    if (!group) {
      return [
        h("p", { class: "notice info" }, "No group reads this topic yet. These jobs wait for its first consumer."),
        form("default"),
        jobList(signal, { topic, group: "default", state: "pending", filter, isTask }, query),
      ];
    }

    const choice = select(Object.fromEntries(groups.map((name) => [name, name])), group);
    choice.onchange = () => (location.hash = jobsUrl(topic, choice.value, state, filter));
    /** @type {(reader: Reader) => Promise<Counts>} */
    const loadCounts = async (reader) => countJobs(reader, topic, await reader.get(topicPath(topic, "groups", group)));
    /** @type {(counts?: Counts) => Child} */
    const tabs = (counts) => jobTabs(counts, (state) => jobsUrl(topic, group, state, filter), state);
    const any = h("a", { href: jobsUrl(topic, group, undefined, filter) }, "Show all matches in any state");
    return [
      groups.length > 1 && h("div", { class: "row" }, field("Group", choice)),
      form(group),
      isFiltered(filter) ? [tabs(), state && h("p", {}, any)] : live(signal, loadCounts, tabs),
      jobList(signal, { topic, group, state, filter, isTask }, query),
    ];
  };
  return topicFrame(topic, "Jobs", live(signal, load, view, { once: true }));
}
