// Reads what a job has saved: its progress, its steps with their values, and the ids of its children.

import { ApiError, jobIdPath } from "../lib/api.js";
import { memberSources } from "../lib/bytes.js";
import { readable } from "../lib/format.js";
import { may } from "../lib/session.js";

/** @import { Reader } from "../lib/live.js" */

/** @typedef {{ topic: string, group: string, jobId: string }} Address */
/** @typedef {{ values: string, complete: boolean, partial: boolean, before?: number, names?: number, bytes?: number }} Response */
/** @typedef {{ name: string, json: string, kind: string, fields: Record<string, unknown> }} Step */

/**
 * @typedef {object} Page
 * @property {Step[]} steps In the order in which they were last saved.
 * @property {Map<string, string>} values The JSON texts of the steps and of all other names.
 * @property {number} [before] Selects the next older page, if there is one.
 * @property {number} [bytes] The size of all pages.
 * @property {boolean} [isComplete] Whether it was read, and retention has removed nothing.
 * @property {string} [warning] Why steps may be missing.
 */

/**
 * The newest page, and what follows from it.
 * @typedef {Page & { progress?: string, awaited: string[], children: string[] }} Saved
 * `progress` is JSON text. `awaited` has the ids of the jobs that it waits for now, and `children` of those that it has started.
 */

/** The names that a producer may read too. */
const PUBLIC_NAMES = ["progress", "waiting_for"];
/** The clients' own bookkeeping. The steps of a loop's round, named `$LOOP/STEP`, do not match. */
const HIDDEN_NAME = /(^|\/)\$[^/]*$/;
/** Every refresh reads up to this much. */
const PROBE_BYTES = 64 << 10;
/** Several times the largest value, so that no page is empty. */
const PAGE_BYTES = 4 << 20;

/** @type {Page} */
const EMPTY = { steps: [], values: new Map() };

/** @type {() => (reader: Reader, job: Omit<Address, "jobId"> & { jobId?: string | null }) => Promise<Saved>} */
export function savedLoader() {
  const loadPage = pageLoader();
  return async (reader, { topic, group, jobId }) => {
    if (jobId == null || !(may("read", topic) || may("produce", topic))) return summarize(EMPTY);

    const job = { topic, group, jobId };
    try {
      const page = may("read", topic) ? await loadPage(reader, job) : undefined;
      if (page && page.before === undefined) return summarize(page);

      const named = await Promise.all(PUBLIC_NAMES.map((name) => read(reader, job, { name })));
      const values = new Map(named.flatMap(({ values }) => [...memberSources(values)]));
      return summarize({ ...(page ?? EMPTY), values });
    } catch (error) {
      return summarize(unreadable(error));
    }
  };
}

/**
 * Returns a function that loads one page. It reads a large one again only if its beginning or the job's totals have changed.
 * @type {() => (reader: Reader, job: Address, before?: number) => Promise<Page>}
 */
export function pageLoader() {
  let known = { key: "", page: EMPTY };
  return async (reader, job, before) => {
    const probe = await read(reader, job, { before, max_bytes: PROBE_BYTES });
    const key = String([before, probe.before, probe.names, probe.bytes, probe.complete, probe.values]);
    if (key !== known.key)
      known = {
        key,
        page: parsePage(probe.partial ? await read(reader, job, { before, max_bytes: PAGE_BYTES }) : probe),
      };
    return known.page;
  };
}

/** The status and its buttons must not depend on the history. @type {(error: unknown) => Page} */
export function unreadable(error) {
  if (!(error instanceof ApiError)) throw error;
  const warning = `Its steps, progress and children cannot be read now: ${readable(error.message)}`;
  return error.isTemporary ? { ...EMPTY, warning } : EMPTY;
}

/** @type {(reader: Reader, job: Address, query: Record<string, string | number | undefined>) => Promise<Response>} */
const read = (reader, { jobId, group }, query) => reader.get(jobIdPath(jobId, "saved"), { group, ...query }, "values");

/** @type {(response: Response) => Page} */
function parsePage({ values: text, complete, before, bytes }) {
  const values = memberSources(text);
  const named = [...values].filter(([name]) => !PUBLIC_NAMES.includes(name) && !HIDDEN_NAME.test(name));
  // The history is also incomplete before the first attempt, when nothing can be missing.
  const warning = !complete && values.size > 0 ? "Retention has removed some of this job's steps." : undefined;
  return {
    steps: named.map(([name, json]) => parseStep(name, json)),
    values,
    before,
    bytes,
    isComplete: complete,
    warning,
  };
}

/** The clients mark their own kinds of value with `$step`. @type {(name: string, json: string) => Step} */
function parseStep(name, json) {
  const fields = json.includes('"$step"') ? fieldsOf(JSON.parse(json)) : {};
  return { name, json, kind: typeof fields.$step === "string" ? fields.$step : "", fields };
}

/** @type {(page: Page) => Saved} */
const summarize = (page) => ({
  ...page,
  progress: page.values.get("progress"),
  awaited: idsIn(JSON.parse(page.values.get("waiting_for") ?? "[]")),
  children: page.steps.flatMap(({ kind, fields }) => (kind === "children" ? idsIn(fields.ids) : [])),
});

/** The broker does not check a saved value, so it can have any shape. @type {(value: unknown) => Record<string, unknown>} */
export const fieldsOf = (value) => (typeof value === "object" && !Array.isArray(value) ? { ...value } : {});

/** @type {(value: unknown) => string[]} */
export const idsIn = (value) => (Array.isArray(value) ? value.filter((id) => typeof id === "string") : []);

/** @type {(ms: unknown) => number | undefined} */
const timeIn = (ms) => (typeof ms === "number" && ms >= 0 && ms < Date.UTC(9999) ? ms : undefined);

/** When a sleep ends. @type {(step: Step) => number | undefined} */
export const deadlineOf = ({ kind, fields }) => (kind === "sleep" ? timeIn(fields.until_ms) : undefined);

/** When the sleep ends that the job is in. @type {(saved: Saved) => number | undefined} */
export const sleepEnd = ({ steps }) => steps.map(deadlineOf).findLast((ms) => ms !== undefined && ms > Date.now());

/** @typedef {{ signal: string, until?: number, isOpen: boolean }} SignalWait An open one has saved no outcome. */

/** @type {(step: Step) => SignalWait | undefined} */
export function signalWaitOf({ kind, fields }) {
  const { signal, until, timed_out } = fields;
  // The browser removes such a segment from a path, so the signal would go to another route.
  if (kind !== "signal" || typeof signal !== "string" || ["", ".", ".."].includes(signal)) return undefined;
  return { signal, until: timeIn(until), isOpen: !timed_out && !("value" in fields) };
}
