// The broker's findings: what is wrong, each with a link to the page where one can act on it.

import { ApiError } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { capitalized, count, duration, plural, readable, words } from "../lib/format.js";
import { Reader, REST_FACTOR } from "../lib/live.js";
import { identity } from "../lib/session.js";
import { messageUrl, runbookUrl, topicUrl } from "../lib/urls.js";
import { nameLabel } from "./names.js";
import { RUNBOOKS } from "./problems.js";
import { badge, card, muted } from "./widgets.js";
import { leaseHolder } from "./workers.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Finding, FindingsView } from "#api" */

/** @typedef {FindingsView | { unavailable: string }} Findings */

/** @type {Record<string, [string, "bad" | "warn"]>} */
const KINDS = {
  missing_replicas: ["Missing replicas", "bad"],
  blocked: ["Blocked", "bad"],
  full: ["Full", "bad"],
  old_lease: ["Old lease", "warn"],
  no_consumer: ["No consumer", "warn"],
  orphan_schedule: ["Schedule without a worker", "warn"],
  dead_letters: ["Dead letters", "warn"],
  paused: ["Paused", "warn"],
};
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
    const isUpgrading = error.code === "UPGRADE_REQUIRED";
    return { unavailable: isUpgrading ? "They return when the cluster's upgrade is finished." : error.message };
  }
}

/** @type {() => HTMLElement} */
export const allClear = () =>
  h(
    "section",
    { class: "notice good clear" },
    h("h2", { class: "verdict good" }, `Nothing needs attention${identity.admin ? "" : " in your topics"}`),
    h("span", {}, "No backlog lacks a consumer, no job hangs, and no group is blocked, full or paused."),
  );

/** @type {(findings: Findings, hasShards: boolean) => Child} */
export function findingList(response, hasShards) {
  if ("unavailable" in response) {
    const text = h("span", {}, h("b", {}, "Findings are unavailable. "), readable(response.unavailable));
    return h("p", { class: "notice warn" }, text);
  }
  if (response.findings.length === 0) return undefined;

  const { findings, counts } = response;
  /** @type {(finding: Finding) => HTMLElement} */
  const row = (finding) => item(finding, hasShards);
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

  const total = Object.values(counts).reduce((sum, value) => sum + value, 0);
  return card(
    "Needs attention",
    h("ul", { class: "findings", "aria-label": "Findings" }, kinds),
    muted(plural(total, "finding")),
  );
}

/** @type {(finding: Finding, hasShards: boolean) => HTMLElement} */
function item(finding, hasShards) {
  const { kind, topic, group, shard, partition, detail, remedy, worker, member, messages, age_s } = finding;
  const [title, tone] = KINDS[kind] ?? [words(kind), "warn"];
  const subject = topic ? [nameLabel(topic), group && ` / ${group}`] : hasShards && shard != null && `Shard ${shard}`;
  const extent = [messages && plural(messages, "message"), age_s && `for ${duration(age_s * 1000)}`].filter(Boolean);
  const holder = leaseHolder(worker, member);

  const text = h(
    "div",
    {},
    h("p", {}, badge(title, tone), " ", h("b", {}, subject), " ", muted(extent.join(", "))),
    h("p", {}, capitalized(readable(detail))),
    holder && h("p", {}, "Worker: ", holder),
    h("p", { class: "muted advice" }, advice(readable(remedy))),
  );
  const links = remedies(finding, hasShards).map(([label, href]) => h("a", { class: "button", href }, label));
  const key = JSON.stringify([kind, topic, group, shard, partition]);
  return h("li", { "data-key": key }, text, h("div", { class: "row" }, links));
}

/** A remedy ends in a command. @type {(remedy: string) => Child} */
function advice(remedy) {
  const start = remedy.search(/(?<=^|: )mortarmq /);
  if (start < 0) return capitalized(remedy);
  return [capitalized(remedy.slice(0, start)), h("code", {}, remedy.slice(start))];
}

/** The labels and addresses of the pages where one acts. @type {(finding: Finding, hasShards: boolean) => [string, string][]} */
function remedies({ kind, topic, group, partition, sequence }, hasShards) {
  if (kind === "missing_replicas" && !hasShards) return [["Open the runbook", runbookUrl(RUNBOOKS.node[0])]];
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
