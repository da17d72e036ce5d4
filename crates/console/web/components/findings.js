// The broker's findings: what is wrong, each with a link to the page where one can act on it.

import { startWorkerButton } from "../jobs/start-worker.js";
import { ApiError } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { capitalized, count, duration, plural, readable, words } from "../lib/format.js";
import { Reader, REST_FACTOR } from "../lib/live.js";
import { identity } from "../lib/session.js";
import { declaredScheduleUrl, jobUrl, messageUrl, runbookUrl, taskJobsUrl, taskUrl, topicUrl } from "../lib/urls.js";
import { nameLabel } from "./names.js";
import { RUNBOOKS } from "./problems.js";
import { badge, card, muted, userText } from "./widgets.js";
import { leaseHolder } from "./workers.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Finding, FindingsView } from "#api" */

/** @typedef {FindingsView | { unavailable: string }} Findings */

/**
 * @typedef {object} Context
 * @property {boolean} [hasShards]
 * @property {(finding: Finding) => boolean} [about] Chooses the findings that belong on the page.
 * @property {string} [here] The page's address, which needs no link.
 */

/** @type {Record<string, [string, "bad" | "warn"]>} */
const KINDS = {
  missing_replicas: ["Missing replicas", "bad"],
  blocked: ["Blocked", "bad"],
  full: ["Full", "bad"],
  failing_task: ["Failing task", "bad"],
  old_lease: ["Old lease", "warn"],
  no_consumer: ["No consumer", "warn"],
  stuck_parent: ["Stuck parent", "warn"],
  failed_move: ["Failed move", "warn"],
  orphan_schedule: ["Schedule without a worker", "warn"],
  dead_letters: ["Dead letters", "warn"],
  paused: ["Paused", "warn"],
};
/** The titles that differ for a task. @type {Record<string, string>} */
const TASK_TITLES = { old_lease: "Hung job", no_consumer: "No worker", dead_letters: "Dead jobs" };
/** The further findings of a kind are folded, so that one kind cannot push the others off the screen. */
const UNFOLDED = 3;
const REST_MAX_MS = 10_000;

/**
 * Returns a function that loads the findings. The broker examines every group for them, so a response is reused for a
 * while if the last two were slow.
 * @type {() => (reader: Reader) => Promise<Findings>}
 */
export function findingsLoader() {
  /** @type {{ findings: Findings, tookMs: number, reuseUntil: number } | undefined} */
  let last;
  return async (reader) => {
    const started = performance.now();
    if (last && started < last.reuseUntil) return last.findings;

    const findings = await loadFindings(reader);
    const tookMs = "unavailable" in findings ? 0 : performance.now() - started;
    const restMs = Math.min(REST_FACTOR * Math.min(last?.tookMs ?? 0, tookMs), REST_MAX_MS);
    last = { findings, tookMs, reuseUntil: started + restMs };
    return findings;
  };
}

/** A failure does not keep the rest of the overview from loading. @type {(parent: Reader) => Promise<Findings>} */
async function loadFindings({ signal, onSlow }) {
  // A partial response is marked as stale although it is current, so the summary decides that for the page.
  const reader = new Reader(signal, onSlow);
  try {
    return await reader.get("v1/findings", { partial: "true" });
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    return { unavailable: error.message };
  }
}

/** @type {() => HTMLElement} */
export const allClear = () =>
  h(
    "section",
    { class: "notice good clear" },
    h("h2", { class: "verdict good" }, `Nothing needs attention${identity.admin ? "" : " in your topics"}`),
    h("span", {}, "No backlog lacks a consumer, no task fails, no job hangs, and no group is blocked, full or paused."),
  );

/** @type {(findings: Findings, context?: Context) => Child} */
export function findingList(response, context = {}) {
  if ("unavailable" in response) {
    const text = h("span", {}, h("b", {}, "Findings are unavailable. "), readable(response.unavailable));
    return h("p", { class: "notice warn" }, text);
  }
  const findings = response.findings.filter(context.about ?? Boolean);
  if (findings.length === 0) return undefined;

  // The broker's counts include the findings that are not chosen.
  const counts = context.about ? {} : response.counts;
  /** @type {(finding: Finding) => HTMLElement} */
  const row = (finding) => item(finding, context);
  const kinds = [...Map.groupBy(findings, ({ kind }) => kind)].map(([kind, all]) => {
    const total = counts[kind] ?? all.length;
    const more = h(
      "details",
      {},
      h("summary", {}, `${count(total - UNFOLDED)} more of this kind`),
      h("ul", { class: "findings" }, all.slice(UNFOLDED).map(row)),
      total > all.length && muted(`These are the first ${count(all.length)} of ${count(total)}.`),
    );
    return [
      all.slice(0, UNFOLDED).map(row),
      all.length > UNFOLDED && h("li", { class: "more", "data-key": kind }, more),
    ];
  });

  const total = Object.values(counts).reduce((sum, value) => sum + value, 0) || findings.length;
  return card(
    "Needs attention",
    h("ul", { class: "findings", "aria-label": "Findings" }, kinds),
    muted(plural(total, "finding")),
  );
}

/** @type {(finding: Finding, context: Context) => HTMLElement} */
function item(finding, { hasShards = false, here }) {
  const { kind, topic, group, shard, partition, detail, remedy, worker, member, messages, age_s, error } = finding;
  const isTask = Boolean(finding.is_task);
  const [general, tone] = KINDS[kind] ?? [words(kind), "warn"];
  const title = (isTask && TASK_TITLES[kind]) || general;
  const subject = topic
    ? [nameLabel(topic), group && !(isTask && group === "default") && ` / ${group}`]
    : hasShards && shard != null && `Shard ${shard}`;
  const extent = [messages && plural(messages, isTask ? "job" : "message"), age_s && `for ${duration(age_s * 1000)}`];
  const holder = leaseHolder(worker, member, isTask);

  const text = h(
    "div",
    {},
    h("p", {}, badge(title, tone), " ", h("b", {}, subject), " ", muted(extent.filter(Boolean).join(", "))),
    h("p", {}, capitalized(readable(detail)), error && [". Commonest error: ", userText(error)]),
    holder && h("p", {}, "Worker: ", holder),
    h("p", { class: "muted advice" }, advice(readable(remedy))),
  );
  const places =
    (isTask && topic && (group ?? "default") === "default" && taskRemedies(finding, topic)) ||
    remedies(finding, hasShards);
  const buttons = [
    isTask &&
      topic &&
      ["no_consumer", "orphan_schedule"].includes(kind) &&
      startWorkerButton({ topic, group: group ?? "default", isTask }),
    places.map(([label, href]) => href !== here && h("a", { class: "button", href }, label)),
  ];
  const key = JSON.stringify([kind, topic, group, shard, partition]);
  return h("li", { "data-key": key }, text, h("div", { class: "row" }, buttons));
}

/** A remedy ends in a command. @type {(remedy: string) => Child} */
function advice(remedy) {
  const start = remedy.search(/(?<=^|: )mortarmq /);
  if (start < 0) return capitalized(remedy);
  return [capitalized(remedy.slice(0, start)), h("code", {}, remedy.slice(start))];
}

/** Like `remedies`, for the kinds whose remedy is on the page of a task or job. @type {(finding: Finding, task: string) => [string, string][] | undefined} */
function taskRemedies({ kind, job_id, child_id }, task) {
  /** @type {(label: string, id?: string | null) => [string, string][]} */
  const job = (label, id) => (id ? [[label, jobUrl(id)]] : []);
  switch (kind) {
    case "failing_task":
      return [...job("Open a failed job", job_id), ["Open the task", taskUrl(task)]];
    case "old_lease":
      return job_id ? job("Open the job", job_id) : undefined;
    case "stuck_parent":
      return [...job("Open the child", child_id), ...job("Open the parent", job_id)];
    case "dead_letters":
      return [["Open the dead jobs", taskJobsUrl(task, "dead")]];
    case "orphan_schedule":
      return [["Open the schedule", declaredScheduleUrl(task)]];
    case "no_consumer":
    case "paused":
      return [["Open the task", taskUrl(task)]];
    default:
      return undefined;
  }
}

/** The labels and addresses of the pages where one acts. @type {(finding: Finding, hasShards: boolean) => [string, string][]} */
function remedies({ kind, topic, group, partition, sequence }, hasShards) {
  if (kind === "missing_replicas" && !hasShards) return [["Open the runbook", runbookUrl(RUNBOOKS.node[0])]];
  if (kind === "failed_move") return [["Open the shards", "#/shards"]];
  if (!topic) {
    return [
      ["Open the shards", "#/shards"],
      ["Open the runbook", runbookUrl(RUNBOOKS.replicas[0])],
    ];
  }
  if (kind === "dead_letters") return [["Open the dead letters", topicUrl(topic, "dead-letters")]];
  if (kind === "old_lease" && partition != null && sequence != null)
    return [["Open the job", messageUrl(topic, partition, sequence, group ?? undefined)]];

  /** @type {[string, string]} */
  const consumers = group ? ["Open the group", topicUrl(topic, "groups", group)] : ["Open the topic", topicUrl(topic)];
  return kind === "full" ? [consumers, ["Open the settings", topicUrl(topic, "settings")]] : [consumers];
}
