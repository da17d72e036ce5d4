// The dialog that changes all matches of a filter: a count, a confirmation, progress, and the result.

import { closeButton, failure, form, openDialog } from "../components/form.js";
import { searchAgain, skippedNotice } from "../components/live-search.js";
import { nameLabel } from "../components/names.js";
import { progress } from "../components/settle.js";
import { button, userText } from "../components/widgets.js";
import { direct } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";
import { totals } from "../lib/search.js";
import { childrenEffect, childrenLeft } from "./actions.js";
import { BATCH, bulkAttributes, CANCEL, changeJobs, isChanged, STOPS_RUNNING } from "./bulk.js";
import { filterFacts } from "./filter.js";
import { jobCount, sourceOf } from "./listing.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Totals } from "../lib/search.js" */
/** @import { JobPage } from "#api" */
/** @import { BulkAction } from "./bulk.js" */
/** @import { List } from "./listing.js" */

/** @typedef {{ action: BulkAction, list: List, states: string[], counted: Totals }} Plan */
/** @typedef {{ changed: number, sent: number, descendants: number, errors: string[], isStopped: boolean }} Outcome */

/** @type {(action: BulkAction, list: List, label?: string) => HTMLElement} */
export const allButton = (action, list, label = `${action.verb} all…`) =>
  button(label, () => allDialog(action, list), { "data-key": action.route, ...bulkAttributes(action, list.topic) });

/** @type {(action: BulkAction, list: List) => Promise<void>} */
async function allDialog(action, list) {
  const { topic, group, state, isTask, filter = {} } = list;
  const states = state ? [state] : action.states;
  const scope = filterFacts(
    filter,
    [isTask ? "Task" : "Topic", topic ? nameLabel(topic) : "all"],
    group !== undefined && !isTask && ["Group", group],
  );
  const meter = h("p", { class: "loading" }, "Counting…");
  const content = h("div", { class: "stack" }, meter, h("div", { class: "row actions" }, closeButton("Close")));
  const dialog = openDialog(`${action.verb} all matching jobs`, scope, content);
  /** @type {(...children: Child[]) => void} */
  const finish = (...children) => {
    const close = closeButton("Close");
    const result = h("div", { class: "stack", role: "status" }, children);
    content.replaceChildren(result, h("div", { class: "row actions" }, close));
    close.focus();
  };

  const search = jobCount(list, states.join());
  try {
    while (!search.isFinished) {
      await search.step(direct);
      if (!dialog.open) return;
      meter.textContent = `Counting: ${count(totals(search).count)} in ${plural(search.searched, "message")} so far…`;
    }
  } catch (error) {
    finish(failure(error));
    return;
  }

  const counted = totals(search);
  const parts = states.flatMap((name) =>
    counted.states.has(name) ? `${count(counted.states.get(name) ?? 0)} ${name}` : [],
  );
  const forecast = [
    skippedNotice(search.skipped),
    h(
      "p",
      {},
      "Dry run: ",
      h("b", {}, plural(counted.count, "job")),
      ` would be ${action.past}${!state && parts.length > 0 ? ` (${parts.join(", ")})` : ""}.`,
    ),
  ];
  if (counted.count === 0) {
    finish(forecast);
    return;
  }

  // A job that starts after the count is stopped only if the dialog has spoken of running ones.
  const kept = states.filter((name) => name !== "running" || counted.states.has(name));
  content.replaceChildren(confirmation({ action, list, states: kept, counted }, forecast, finish));
  content.querySelector("button")?.focus();
}

/** @type {(plan: Plan, forecast: Child, finish: (result: Child) => void) => HTMLElement} */
function confirmation(plan, forecast, finish) {
  const { action, states, counted } = plan;
  const stopsRunning = states.includes("running");
  const effect = [action.effect, stopsRunning && STOPS_RUNNING, action === CANCEL && childrenEffect(stopsRunning)];
  const meter = h("div", { class: "stack" });
  const close = closeButton("Close");
  const label = `${action.verb} ${plural(counted.count, "job")}`;
  const confirm = h("button", { class: action.isFinal ? "danger solid" : "primary" }, label);

  const submit = async () => {
    /** @type {Outcome} */
    const outcome = { changed: 0, sent: 0, descendants: 0, errors: [], isStopped: false };
    close.textContent = "Stop";
    close.onclick = () => (outcome.isStopped = true);
    close.focus();
    confirm.disabled = true;

    const proceeds = () => {
      update(meter, progress(outcome.sent, counted.count));
      return !outcome.isStopped && meter.isConnected;
    };
    const error = await changeAll(plan, outcome, proceeds).catch(failure);
    finish([error, report(plan, outcome, Boolean(error))]);
    searchAgain();
    return undefined;
  };
  const note = h(
    "p",
    { class: "muted" },
    effect.filter(Boolean).join(" "),
    " Jobs that arrive after the dry run stay.",
  );
  return form([forecast, note, meter], [close, confirm], submit);
}

/** Changes no more jobs than the user has confirmed. @type {(plan: Plan, outcome: Outcome, proceeds: () => boolean) => Promise<undefined>} */
async function changeAll({ action, list, states, counted }, outcome, proceeds) {
  const [path, filter] = sourceOf(list);
  const query = { ...filter, state: states.join(), order: "newest", until_ms: counted.newestAtMs };
  const options = { group: list.group ?? "default", ...(states.includes("running") && { running: true }) };

  /** @type {string | undefined} */
  let token;
  while (token !== "" && outcome.sent < counted.count && proceeds()) {
    const limit = Math.min(BATCH, counted.count - outcome.sent);
    /** @type {JobPage} */
    const page = await direct.get(path, { ...query, limit, include_messages: "false", page_token: token });
    token = page.next_page_token;
    if (!proceeds()) break;

    const ids = page.jobs.flatMap(({ id }) => id ?? []);
    for (const result of await changeJobs(action, ids, options)) {
      outcome.sent++;
      outcome.descendants += result.job?.children?.left ?? 0;
      if (isChanged(action, result)) outcome.changed++;
      else outcome.errors.push(result.error ?? "");
    }
  }
  return undefined;
}

/** @type {(plan: Plan, outcome: Outcome, hasFailed: boolean) => Child} */
function report({ action, counted }, { changed, sent, descendants, errors, isStopped }, hasFailed) {
  const rest = counted.count - sent;
  const isCut = hasFailed || (isStopped && rest > 0);
  const text = `${plural(changed, "job")} ${action.past}${changed < counted.count ? `, of ${count(counted.count)}` : ""}.`;
  /** @type {(...children: Child[]) => HTMLElement} */
  const warning = (...children) => h("p", { class: "notice warn" }, h("span", {}, children));
  return [
    isCut
      ? h("p", { class: "notice info" }, `Stopped: ${text} Start again to continue with the rest.`)
      : h("p", { class: "notice good" }, text),
    errors.length > 0 &&
      warning(`${plural(errors.length, "job")} left out. The first reason: `, userText(errors[0] ?? "")),
    !isCut && rest > 0 && warning(`${plural(rest, "job")} no longer matched, or could not be read.`),
    descendants > 0 && warning(childrenLeft(descendants)),
  ];
}
