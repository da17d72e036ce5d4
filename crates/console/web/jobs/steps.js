// The list of a job's steps with their values, a page at a time.

import { valueView } from "../components/values.js";
import { button, card, muted, table, userText } from "../components/widgets.js";
import { memberSources } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { count, dateTime, plural, size } from "../lib/format.js";
import { refresh } from "../lib/live.js";
import { retryFromButton } from "./retry-from.js";
import { deadlineOf, fieldsOf, idsIn, pageLoader, signalWaitOf, unreadable } from "./saved.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Target } from "./actions.js" */
/** @import { Address, Page, SignalWait, Step } from "./saved.js" */

/** @typedef {{ before?: number, skipped: number }} Cursor A page of the API, and how many of its newest steps to skip. */

/**
 * @typedef {object} StepList
 * @property {Page} page
 * @property {number} start The index in `page.steps` of the first row.
 * @property {number} end
 * @property {boolean} isNewest Whether `page` is.
 * @property {(() => void) | false} older Turns the page, unless it is the last.
 * @property {(() => void) | false} newer
 */

const ROWS_MAX = 100;

/** Keeps the user's position in the list across refreshes. */
export class StepPager {
  /** The way from the newest rows to the current ones. @type {Cursor[]} */
  #trail = [];
  #loadPage = pageLoader();

  /**
   * @param {Reader} reader
   * @param {Omit<Address, "jobId"> & { jobId?: string | null }} job
   * @param {Page} newest
   * @returns {Promise<StepList>}
   */
  async load(reader, { topic, group, jobId }, newest) {
    const trail = this.#trail;
    const { before, skipped = 0 } = trail.at(-1) ?? {};
    const isNewest = before === undefined || jobId == null;
    const page = isNewest ? newest : await this.#loadPage(reader, { topic, group, jobId }, before).catch(unreadable);

    const end = Math.max(page.steps.length - skipped, 0);
    const start = Math.max(end - ROWS_MAX, 0);
    const next = start > 0 ? { before, skipped: skipped + ROWS_MAX } : { before: page.before, skipped: 0 };
    /** @type {(to: Cursor[]) => () => void} */
    const turn = (to) => () => {
      this.#trail = to;
      refresh();
    };
    const older = (start > 0 || page.before !== undefined) && turn([...trail, next]);
    return { page, start, end, isNewest, older, newer: trail.length > 0 && turn(trail.slice(0, -1)) };
  }
}

/** @type {(job: Target & { state_name: string, purged?: boolean | null }, list: StepList) => Child} */
export function stepsCard(job, list) {
  const { page, start, end, older, newer } = list;
  const notice = page.warning && h("p", { class: "notice warn" }, page.warning);
  if (start === end && !older && !newer) return notice;

  /** @type {(step: Step) => Child} */
  const retry = (step) => retryFromButton(job, step, page.steps, list.isNewest);
  const rows = table(
    "Steps",
    [
      { title: "Step", class: "step", cell: ({ name }) => userText(name) },
      { title: "Saved value", class: "text rest", cell: stepValue },
      ...(job.state_name === "dead" && !job.purged ? [{ title: "Action", class: "step-action", cell: retry }] : []),
    ],
    page.steps.slice(start, end),
    ({ name }) => name,
  );
  const turns = (older || newer) && [turnButton("Older", older), turnButton("Newer", newer)];
  return card("Steps", [notice, rows], [muted(extent(list)), turns]);
}

/** A disabled button would lose the focus. @type {(label: string, turn: (() => void) | false) => HTMLElement} */
const turnButton = (label, turn) => button(label, turn || (() => undefined), { "aria-disabled": !turn && "true" });

/** @type {(list: StepList) => string} */
function extent({ page: { steps, before, bytes = 0 }, start, end, isNewest }) {
  if (!isNewest || before !== undefined) return `${plural(end - start, "step")} shown; ${size(bytes)} saved in all`;
  if (end - start === steps.length) return plural(steps.length, "step");
  const range = end === steps.length ? `The last ${ROWS_MAX}` : `${count(Math.min(start + 1, end))}–${count(end)}`;
  return `${range} of ${count(steps.length)}`;
}

/** Pages are reused across refreshes, and so are the scans of their large values. @type {WeakMap<Step, Map<string, string>>} */
const members = new WeakMap();

/** The JSON text of a field of a step's record, or else of the record. @type {(step: Step, name: string) => string} */
function source(step, name) {
  if (!members.has(step)) members.set(step, memberSources(step.json));
  return members.get(step)?.get(name) ?? step.json;
}

/** @type {(step: Step) => Child} */
function stepValue(step) {
  const { json, kind, fields } = step;
  const deadline = deadlineOf(step);
  const wait = signalWaitOf(step);
  if (deadline !== undefined) return `${deadline > Date.now() ? "Sleeps" : "Slept"} until ${dateTime(deadline)}`;
  if (wait) return signalValue(step, wait);
  if (kind === "children") return `Started ${plural(idsIn(fields.ids).length, "job")}`;
  if (kind === "value") return valueView(source(step, "value"));
  if (kind === "loop" && "done" in fields) return ["The loop has returned", valueView(source(step, "done"))];
  if (kind === "loop" && "state" in fields) return ["The loop has the state", valueView(source(step, "state"))];
  if (kind === "error") return ["Failed", valueView(source(step, "details"))];
  if (kind !== "wait") return valueView(json);

  const { outcomes } = fields;
  if (!Array.isArray(outcomes)) return "Waited for jobs whose results are too large to show here";
  const failed = outcomes.filter((outcome) => "error" in fieldsOf(outcome)).length;
  const summary = `Waited for ${plural(outcomes.length, "job")}${failed > 0 ? `, of which ${count(failed)} failed` : ""}`;
  return valueView(source(step, "outcomes"), summary);
}

/** @type {(step: Step, wait: SignalWait) => Child} */
function signalValue(step, { signal, until, isOpen }) {
  const name = userText(signal);
  if (isOpen) return ["Waits for the signal ", name, until !== undefined && ` until ${dateTime(until)}`];
  if (step.fields.timed_out) return ["Timed out waiting for the signal ", name];
  return ["Received the signal ", name, valueView(source(step, "value"))];
}
