// Jobs by state: those of all tasks or of one, and those of a topic's group.

import { select } from "../components/form.js";
import { nameLabel } from "../components/names.js";
import { loadPartial } from "../components/shards.js";
import { topicFrame } from "../components/topic-frame.js";
import { card, empty, field, heading, userText } from "../components/widgets.js";
import { allButton, RETRY, RUN } from "../jobs/bulk.js";
import { jobList } from "../jobs/list.js";
import { FINAL, STATES } from "../jobs/states.js";
import { countJobs, jobsUrl, jobTabs } from "../jobs/tabs.js";
import { ApiError, chooseGroup, describeTopic, loadTopic, request, taskPath, topicPath } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { live } from "../lib/live.js";
import { isName, taskJobsUrl, taskUrl } from "../lib/urls.js";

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
  const top = heading("Jobs", { actions: taskChoice(requested, state), topic: isName(requested) ? task : undefined });
  if (task && !isName(task)) return [top, noSuchTask(signal, task, state)];

  /** @type {(reader: Reader) => Promise<{ jobs: Counts }>} */
  const loadCounts = (reader) => (task ? reader.get(taskPath(task)) : loadPartial(reader, "v1/tasks", { limit: 0 }));
  /** @type {(found: { jobs: Counts }) => Child} */
  const countsView = ({ jobs }) => [
    jobTabs(jobs, (state) => taskJobsUrl(task, state), state),
    h(
      "div",
      { class: "card-head scope" },
      h(
        "div",
        { class: "row links" },
        state
          ? h("a", { href: taskJobsUrl(task) }, "Show all unfinished and dead jobs")
          : h("span", { class: "muted" }, "All unfinished and dead jobs"),
        task && h("a", { href: taskUrl(task) }, "Open the task"),
      ),
      state === "retrying" && allButton(RUN, { task, state, total: jobs.retrying }),
      state === "dead" && allButton(RETRY, { task, state, total: jobs.dead }),
    ),
  ];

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
    live(signal, loadCounts, countsView),
    h(
      "div",
      { class: "card" },
      state && FINAL.has(state) && !task
        ? taskLinks(signal, state)
        : jobList(signal, { topic: task, state, isTask: true }, query),
    ),
  ];
  return [
    top,
    live(signal, exists, (found) => (found ? view() : noSuchTask(signal, requested, state)), { once: true }),
  ];
}

/** Links to the tasks whose name or app contains the text. @type {(signal: AbortSignal, search: string, state?: JobState) => Child} */
function noSuchTask(signal, search, state) {
  /** @type {(list: TasksView) => Child} */
  const view = ({ tasks }) => {
    const links = tasks.map(({ name }) => h("li", {}, h("a", { href: taskJobsUrl(name, state) }, nameLabel(name))));
    return links.length > 0 && card("Matching tasks", h("ul", { class: "chips" }, links));
  };
  const text = [
    "You have no task named ",
    userText(search),
    ". This filter takes a task, and does not search arguments.",
  ];
  return [
    h("p", { class: "notice warn", role: "alert" }, h("span", {}, text)),
    live(
      signal,
      (reader) => loadPartial(reader, "v1/tasks", { search: search.slice(0, 200), limit: SUGGESTIONS_MAX }),
      view,
    ),
  ];
}

/** Jobs that have ended are found by reading one task's history. @type {(signal: AbortSignal, state: JobState) => HTMLElement} */
function taskLinks(signal, state) {
  /** @type {(list: TasksView) => Child} */
  const view = ({ tasks, jobs }) => {
    if (jobs[state] === 0) return empty(`No ${state} jobs`);

    const links = tasks
      .filter((task) => task.jobs[state] > 0)
      .map(({ name, jobs }) =>
        h("li", {}, h("a", { href: taskJobsUrl(name, state) }, nameLabel(name)), ` ${count(jobs[state])}`),
      );
    return empty(
      "Choose a task",
      `The ${state} jobs are listed for one task at a time.`,
      h("ul", { class: "chips" }, links),
    );
  };
  return live(signal, (reader) => loadPartial(reader, "v1/tasks", { limit: SUGGESTIONS_MAX }), view);
}

/** There can be thousands of tasks, so the box suggests those that match what is typed. @type {(task: string, state?: JobState) => HTMLElement} */
function taskChoice(task, state) {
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
  /** @type {(event: Event) => void} */
  const apply = (event) => {
    event.preventDefault();
    location.hash = taskJobsUrl(input.value.trim() || undefined, state);
  };
  input.onfocus = suggest;
  input.oninput = (event) => {
    // Picking a suggestion or clearing the box is a complete choice. Typing is not.
    if (event instanceof InputEvent && event.inputType !== "insertReplacementText") void suggest();
    else apply(event);
  };
  return h("form", { class: "row", role: "search", onsubmit: apply }, input, suggestions, h("button", {}, "Filter"));
}

/** @type {(route: Route) => Child} */
export function groupJobsPage({ signal, topic, query }) {
  const state = stateIn(query) ?? "pending";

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
        h("div", { class: "card" }, jobList(signal, { topic, group: "default", state: "pending", isTask }, query)),
      ];
    }

    const choice = select(Object.fromEntries(groups.map((name) => [name, name])), group);
    choice.onchange = () => (location.hash = jobsUrl(topic, choice.value, state));
    const counts = live(
      signal,
      async (reader) => countJobs(reader, topic, await reader.get(topicPath(topic, "groups", group))),
      (found) => jobTabs(found, jobsUrl.bind(null, topic, group), state),
    );
    return [
      groups.length > 1 && h("div", { class: "row" }, field("Group", choice)),
      counts,
      h("div", { class: "card" }, jobList(signal, { topic, group, state, isTask }, query)),
    ];
  };
  return topicFrame(topic, "Jobs", live(signal, load, view, { once: true }));
}
