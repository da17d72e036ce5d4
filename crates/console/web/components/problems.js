// Finds what is degraded, and links each problem to its runbook.

import { h } from "../lib/dom.js";
import { plural, size } from "../lib/format.js";
import { runbookUrl } from "../lib/urls.js";
import { healthOf, isUnresponsive } from "./nodes.js";
import { isDown, isWorking } from "./shards.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Summary } from "./shards.js" */
/** @import { Nodes } from "./shards.js" */

/** @typedef {{ text: string, tone: "warn" | "bad", runbook: [string, string] }} Problem */

/** @type {Record<"quorum" | "shard" | "replicas" | "node" | "corrupt" | "disk" | "lost" | "link", [string, string]>} */
export const RUNBOOKS = {
  quorum: ["RB-1-quorum-lost", "quorum lost"],
  shard: ["RB-9-shard-stops", "shard has no leader"],
  replicas: ["RB-9-shard-stops", "shard lacks replicas"],
  node: ["RB-1-quorum-lost", "node down or lagging"],
  corrupt: ["RB-2-quarantine", "corrupt data"],
  disk: ["RB-4-disk-full", "disk full"],
  lost: ["RB-5-lost-disk", "lost disk"],
  link: ["RB-6-link-lags", "link lags"],
};

/** @type {Record<string, string>} */
const FOLLOWER_STATES = {
  silent: "does not respond to the leader",
  lagging: "lags behind the leader",
  catching_up: "is catching up from a snapshot",
};

/** The sign in the header of every page. @type {(nodes: Nodes) => Child} */
export function problemSign(nodes) {
  const found = [...nodeProblems(nodes), ...missingReplicas(nodes)];
  const worst = found.find(({ tone }) => tone === "bad") ?? found[0];
  const title = found.map(({ text }) => text).join("\n");
  return worst && h("a", { class: `badge ${worst.tone}`, href: "#/overview", title }, `Degraded: ${worst.runbook[1]}`);
}

/** @type {(nodes: Nodes) => Problem[]} */
function outages({ broker, shards }) {
  // These two fields describe shard 0.
  const lacksMajority = broker.leader_id === undefined || broker.quorum_state === 2;
  if (lacksMajority && !shards.slice(1).some(isWorking)) {
    const text = "This node cannot reach a majority, so it rejects publishes and acks. Confirmed messages are safe.";
    return [{ text, tone: "bad", runbook: RUNBOOKS.quorum }];
  }

  const down = shards.filter((shard) => (shard.id === 0 ? lacksMajority : isDown(shard)));
  return down.map(({ id }) => {
    const more = id === 0 ? " Creating topics, using exchanges and some logins also fail." : "";
    const text = `Shard ${id} has no leader. Only its topics are stopped, and their confirmed messages are safe.${more}`;
    return { text, tone: "bad", runbook: RUNBOOKS.shard };
  });
}

/** @type {(nodes: Nodes) => Problem[]} */
function nodeProblems(nodes) {
  const { broker, cluster } = nodes;
  const found = outages(nodes);
  for (const { id, state = "", voter, role } of cluster.members) {
    const node = `Node ${id}`;
    const health = healthOf(broker, id);
    const trouble = state ? FOLLOWER_STATES[state] : isUnresponsive(broker, id) && "does not respond";

    const isLearner = !voter && role !== "no_replica";
    if (isLearner) found.push({ text: `${node} does not vote yet.`, tone: "warn", runbook: RUNBOOKS.lost });
    else if (trouble) found.push({ text: `${node} ${trouble}.`, tone: "warn", runbook: RUNBOOKS.node });
    if (health?.disk_low) {
      const text = `${node} is too low on disk space to store messages: ${size(health.disk_free_bytes)} is free.`;
      found.push({ text, tone: "bad", runbook: RUNBOOKS.disk });
    }
    if (health?.corrupt_ranges) {
      const text = `${node} has ${plural(health.corrupt_ranges, "corrupt range")} on its disk.`;
      found.push({ text, tone: "bad", runbook: RUNBOOKS.corrupt });
    }
  }
  for (const { id } of cluster.asking ?? []) {
    found.push({
      text: `Node ${id} has lost its data and waits to be readmitted.`,
      tone: "warn",
      runbook: RUNBOOKS.lost,
    });
  }
  return found;
}

/** @type {(nodes: Nodes) => Problem[]} */
const missingReplicas = ({ shards }) =>
  shards.flatMap(({ id, wanted_replicas = 0, missing_replicas = 0 }) => {
    const text = `Shard ${id} lacks ${missing_replicas} of its ${plural(wanted_replicas, "replica")}.`;
    return missing_replicas > 0 ? [{ text, tone: "warn", runbook: RUNBOOKS.replicas }] : [];
  });

/**
 * The findings report missing replicas, so this list has them only while the findings are unavailable.
 * @param {{ nodes: Nodes, summary: Summary, linksLag: boolean, hasFindings: boolean }} status
 * @returns {Child}
 */
export function problems({ nodes, summary, linksLag, hasFindings }) {
  const found = [...nodeProblems(nodes), ...(hasFindings ? [] : missingReplicas(nodes))];

  const { unreadable, link_due } = summary.totals;
  if (unreadable > 0) {
    const text = `Corrupt records keep ${plural(unreadable, "message")} from being delivered.`;
    found.push({ text, tone: "bad", runbook: RUNBOOKS.corrupt });
  }
  if (linksLag) {
    const text = `Links to children have not caught up, and have ${plural(link_due, "message")} to copy.`;
    found.push({ text, tone: "warn", runbook: RUNBOOKS.link });
  }
  return found.length > 0 && h("ul", { class: "problems", "aria-label": "Problems" }, found.map(item));
}

/** @type {(problem: Problem) => HTMLElement} */
const item = ({ text, tone, runbook }) =>
  h(
    "li",
    { class: `notice ${tone}` },
    h("span", {}, text),
    h("a", { href: runbookUrl(runbook[0]) }, `Runbook: ${runbook[1]}`),
  );
