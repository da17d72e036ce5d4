// What a job has saved: its progress, its steps with their values, and the ids of its children.

import { bar } from "../components/balance.js";
import { card, foldedJson, muted, table, userText } from "../components/widgets.js";
import { ApiError, jobIdPath } from "../lib/api.js";
import { memberSources } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { count, dateTime, plural, readable } from "../lib/format.js";
import { may } from "../lib/session.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */

/** @typedef {{ name: string, json: string, kind: string, fields: Record<string, unknown> }} Step */

/**
 * @typedef {object} Saved
 * @property {Step[]} steps In the order in which they were last saved.
 * @property {string} [progress] JSON text.
 * @property {string[]} awaited The ids of the jobs that it waits for now.
 * @property {string[]} children The ids of the jobs that it has started.
 * @property {string} [warning] Why steps may be missing.
 */

/** The names that a producer may read too. They are not steps. */
const PUBLIC_NAMES = ["progress", "waiting_for"];
/** A job can have 10,000 steps of 64 KiB each. */
const STEPS_MAX = 100;

/** @type {(reader: Reader, job: { topic: string, group: string, jobId?: string | null }) => Promise<Saved>} */
export async function loadSaved(reader, { topic, group, jobId }) {
  /** @type {Map<string, string>} */
  const values = new Map();
  let warning;
  const names = may("read", topic) ? [undefined] : may("produce", topic) ? PUBLIC_NAMES : [];

  for (const name of names) {
    if (jobId == null) break;
    try {
      /** @type {{ values: string, complete: boolean }} */
      const saved = await reader.get(jobIdPath(jobId, "saved"), { group, name }, "values");
      for (const [name, json] of memberSources(saved.values)) values.set(name, json);
      // The history is also incomplete before the first attempt, when nothing can be missing.
      if (!saved.complete && values.size > 0) warning = "Retention has removed some of this job's steps.";
    } catch (error) {
      // The status and its buttons must not depend on the history.
      if (!(error instanceof ApiError)) throw error;
      if (error.isTemporary)
        warning = `Its steps, progress and children cannot be read now: ${readable(error.message)}`;
    }
  }

  // A name that starts with `$` holds the clients' own bookkeeping.
  const named = [...values].filter(([name]) => !PUBLIC_NAMES.includes(name) && !name.startsWith("$"));
  const steps = named.map(([name, json]) => parseStep(name, json));
  return {
    steps,
    progress: values.get("progress"),
    awaited: idsIn(JSON.parse(values.get("waiting_for") ?? "[]")),
    children: steps.flatMap(({ kind, fields }) => (kind === "children" ? idsIn(fields.ids) : [])),
    warning,
  };
}

/** The clients mark their own kinds of value with `$step`. @type {(name: string, json: string) => Step} */
function parseStep(name, json) {
  const fields = json.includes('"$step"') ? fieldsOf(JSON.parse(json)) : {};
  return { name, json, kind: typeof fields.$step === "string" ? fields.$step : "", fields };
}

/** The broker does not check a saved value, so it can have any shape. @type {(value: unknown) => Record<string, unknown>} */
const fieldsOf = (value) => (typeof value === "object" ? { ...value } : {});

/** @type {(value: unknown) => string[]} */
const idsIn = (value) => (Array.isArray(value) ? value.filter((id) => typeof id === "string") : []);

/** When the sleep ends that the job is in. @type {(saved: Saved) => number | undefined} */
export const sleepEnd = ({ steps }) => steps.map(deadlineOf).findLast((ms) => ms !== undefined && ms > Date.now());

/** @type {(step: Step) => number | undefined} */
function deadlineOf({ kind, fields: { until_ms } }) {
  const isDate = typeof until_ms === "number" && until_ms >= 0 && until_ms < Date.UTC(9999);
  return kind === "sleep" && isDate ? until_ms : undefined;
}

/** A share from 0 to 1 and `{"done": N, "total": M}` get a bar. @type {(saved: Saved) => Child} */
export function progressView({ progress: json }) {
  if (json === undefined) return undefined;

  /** @type {unknown} */
  const value = JSON.parse(json);
  const { done, total, ...others } = fieldsOf(value);
  const isCounted = typeof done === "number" && typeof total === "number";
  const share = isCounted ? done / total : value;
  const hasBar = typeof share === "number" && share >= 0 && share <= 1;

  const text = hasBar && (isCounted ? `${count(done)} of ${count(total)}` : `${count(100 * share)} %`);
  return h(
    "div",
    { class: "progress", role: "group", "aria-label": "Progress" },
    h("p", {}, muted("Progress "), h("b", {}, text)),
    hasBar && shareBar(share, String(text)),
    (!hasBar || Object.keys(others).length > 0) && foldedJson(json),
  );
}

/** @type {(share: number, label: string) => SVGElement} */
const shareBar = (share, label) =>
  bar(
    [
      { name: "depth", value: share },
      { name: "rest", value: 1 - share },
    ],
    label,
  );

/** @type {(saved: Saved) => Child} */
export function stepsCard({ steps, warning }) {
  const notice = warning && h("p", { class: "notice warn" }, warning);
  if (steps.length === 0) return notice;

  const list = table(
    "Steps",
    [
      { title: "Step", class: "step", cell: ({ name }) => userText(name) },
      { title: "Saved value", class: "text rest", cell: stepValue },
    ],
    steps.slice(-STEPS_MAX),
    ({ name }) => name,
  );
  const extent =
    steps.length > STEPS_MAX ? `The last ${STEPS_MAX} of ${count(steps.length)}` : plural(steps.length, "step");
  return card("Steps", [notice, list], muted(extent));
}

/** @type {(step: Step) => Child} */
function stepValue(step) {
  const { json, kind, fields } = step;
  const deadline = deadlineOf(step);
  if (deadline !== undefined) return `${deadline > Date.now() ? "Sleeps" : "Slept"} until ${dateTime(deadline)}`;
  if (kind === "children") return `Started ${plural(idsIn(fields.ids).length, "job")}`;
  if (kind === "value") return foldedJson(memberSources(json).get("value") ?? json);
  if (kind !== "wait") return foldedJson(json);

  const { outcomes } = fields;
  if (!Array.isArray(outcomes)) return "Waited for jobs whose results are too large to show here";
  const failed = outcomes.filter((outcome) => "error" in fieldsOf(outcome)).length;
  const summary = `Waited for ${plural(outcomes.length, "job")}${failed > 0 ? `, of which ${count(failed)} failed` : ""}`;
  return foldedJson(memberSources(json).get("outcomes") ?? json, summary);
}
