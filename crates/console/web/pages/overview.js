// The overview: what is wrong, whether the counters balance, the rates, the largest backlogs and the nodes.

import { backlogOf, balanceBar, equation } from "../components/balance.js";
import { chart, SPAN_MAX_MS } from "../components/chart.js";
import { newTopicButton } from "../components/create.js";
import { allClear, findingList, findingsLoader } from "../components/findings.js";
import { topicLink } from "../components/names.js";
import { nodeTable } from "../components/nodes.js";
import { problems } from "../components/problems.js";
import { loadNodes, loadSummary, missingNotice, noWorkingTopics, shardTable } from "../components/shards.js";
import { card, empty, figure, heading, muted, table } from "../components/widgets.js";
import { h } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";
import { live } from "../lib/live.js";
import { pathText } from "../lib/names.js";
import { GAP_MAX_MS, GAP_MIN_MS } from "../lib/rates.js";
import { identity } from "../lib/session.js";

/** @import { Point } from "../components/chart.js" */
/** @import { Findings } from "../components/findings.js" */
/** @import { Nodes } from "../components/shards.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { TopicTotals } from "#api" */
/** @import { Summary } from "../components/shards.js" */
/** @import { Route } from "../lib/urls.js" */

/** @typedef {{ summary: Summary, findings: Findings, nodes: Nodes }} Status */

/** The totals that this tab has seen. The node keeps no history. @type {{ time: number, totals: TopicTotals, missing: string }[]} */
let samples = [];
/** A busy link always has something to copy, so it lags only if that has not shrunk for this long. */
const LINK_LAG_MS = 20_000;

/** @type {(route: Route) => Child} */
export const overviewPage = ({ signal }) => [
  heading("Overview"),
  live(signal, load.bind(null, findingsLoader()), view),
];

/** @type {(loadFindings: (reader: Reader) => Promise<Findings>, reader: Reader) => Promise<Status>} */
async function load(loadFindings, reader) {
  const [summary, findings] = await Promise.all([
    loadSummary(reader, { sort: "depth", limit: 5 }),
    loadFindings(reader),
  ]);
  const time = performance.now();
  samples = samples.filter((sample) => time - sample.time <= SPAN_MAX_MS);
  if (!summary.stale && time - (samples.at(-1)?.time ?? -Infinity) >= GAP_MIN_MS)
    samples.push({ time, totals: summary.totals, missing: summary.missing.join() });
  return { summary, findings, nodes: await loadNodes(reader) };
}

/** @type {(status: Status) => Child} */
function view({ summary, findings, nodes }) {
  const hasShards = nodes.shards.length > 0;
  const backlog = series(backlogOf);
  const charts = [
    chart({ title: "Published", unit: "per second", color: "published" }, rates("stored")),
    chart({ title: "Acked", unit: "per second", color: "delivered" }, rates("delivered")),
    chart({ title: "Redelivered", unit: "per second", color: "redelivered" }, rates("redeliveries")),
    chart({ title: "Backlog", unit: backlog.at(-1)?.value === 1 ? "message" : "messages", color: "depth" }, backlog),
  ];

  const troubles = [
    problems({ nodes, summary, linksLag: linksLag(), hasFindings: "findings" in findings }),
    missingNotice(summary),
    findingList(findings, { hasShards }),
  ];
  const isHealthy = !troubles.some(Boolean) && !summary.stale && summary.unbalanced.length === 0;
  return [
    h("div", { class: "contents" }, isHealthy ? allClear() : troubles),
    balance(summary, { hasShards, isHealthy }),
    h("div", { class: "charts" }, charts),
    h("div", { class: "columns" }, backlogs(summary), nodeCard(nodes)),
    hasShards && card("Shards", shardTable(nodes.shards), h("a", { href: "#/shards" }, "Nodes and moves")),
  ];
}

/** @type {(nodes: Nodes) => HTMLElement} */
function nodeCard(nodes) {
  if (nodes.cluster.members.length === 0)
    return card("Nodes", empty("Not available", "While shard 0 has no leader, only its replicas can list the nodes."));
  return card("Nodes", nodeTable(nodes), nodes.shards.length > 0 && muted("State and lag in shard 0"));
}

/** @type {(summary: Summary, page: { hasShards: boolean, isHealthy: boolean }) => HTMLElement} */
function balance({ totals, unbalanced, topic_count, commit_index }, { hasShards, isHealthy }) {
  const scope = [plural(topic_count, "topic"), plural(totals.groups, "group"), plural(totals.links, "link")].join(", ");
  const isBalanced = unbalanced.length === 0;
  const verdict = isBalanced
    ? `All counters balance${identity.admin ? "" : " in your topics"}`
    : "Counters do not balance";
  const report = `This is a bug. Save the output of "mortarmq balance" and report it. Affected: ${unbalanced.map(pathText).join(", ")}`;
  return card(
    // The balance says only that no message is lost, so it must not look like good health beside a finding.
    h("span", { class: isBalanced ? isHealthy && "verdict good" : "verdict bad" }, verdict),
    [
      !isBalanced && h("p", { class: "notice bad" }, report),
      balanceBar(totals),
      equation(totals),
      totals.unread !== undefined &&
        muted(`Topics without a group also have ${plural(totals.unread, "unread message")}.`),
    ],
    // Each shard counts its own commits.
    muted(hasShards ? scope : `${scope}, at commit ${count(commit_index)}`),
  );
}

/** @type {(summary: Summary) => HTMLElement} */
function backlogs({ topics, missing }) {
  if (topics.length === 0 && missing.length > 0) return card("Topics", noWorkingTopics());
  if (topics.length === 0) return card("Topics", empty("No topics yet", newTopicButton()));
  const list = table(
    "Largest backlogs",
    [
      { title: "Topic", cell: ({ topic }) => topicLink(topic) },
      { title: "Backlog", class: "number", cell: (row) => figure(backlogOf(row)) },
      { title: "Dead letters", class: "number", cell: (row) => figure(row.dead_letters) },
    ],
    topics,
    (row) => row.topic,
  );
  return card("Largest backlogs", list, h("a", { href: "#/topics?sort=depth" }, "All topics"));
}

/** @type {(value: (totals: TopicTotals, before?: TopicTotals, seconds?: number) => number | undefined) => Point[]} */
const series = (value) =>
  samples.flatMap(({ time, totals, missing }, index) => {
    const before = samples[index - 1];
    // The counters of a shard that returns would look like a burst.
    if (before?.missing === missing && time - before.time <= GAP_MAX_MS)
      return { time, value: value(totals, before.totals, (time - before.time) / 1000) };
    return [undefined, value(totals)].map((value) => ({ time, value }));
  });

/** A sum falls when a topic or group is deleted, and then there is no rate. @type {(counter: Exclude<keyof TopicTotals, "unread">) => Point[]} */
const rates = (counter) =>
  series((totals, before, seconds = 1) =>
    before && totals[counter] >= before[counter] ? (totals[counter] - before[counter]) / seconds : undefined,
  );

/** @returns {boolean} */
function linksLag() {
  const start = samples.findLastIndex(({ time }) => performance.now() - time >= LINK_LAG_MS);
  const [first = 0, ...later] = samples.slice(start).map(({ totals }) => totals.link_due);
  return start >= 0 && first > 0 && later.length > 0 && later.every((due) => due >= first);
}
