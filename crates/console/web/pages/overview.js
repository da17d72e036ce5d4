// The overview: whether the counters balance, what is degraded, the rates, the largest backlogs and the nodes.

import { backlogOf, balanceBar, equation } from "../components/balance.js";
import { chart, SPAN_MAX_MS } from "../components/chart.js";
import { newTopicButton } from "../components/create.js";
import { nodeTable } from "../components/nodes.js";
import { problems } from "../components/problems.js";
import { badge, card, empty, figure, heading, muted, table } from "../components/widgets.js";
import { h } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";
import { live } from "../lib/live.js";
import { GAP_MAX_MS, GAP_MIN_MS } from "../lib/rates.js";
import { identity } from "../lib/session.js";
import { topicUrl } from "../lib/urls.js";

/** @import { Point } from "../components/chart.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Broker, Members, Summary, Totals } from "../lib/types.js" */
/** @import { Route } from "../lib/urls.js" */

/** The totals that this tab has seen. The node keeps no history. @type {{ time: number, totals: Totals }[]} */
let samples = [];
/** A busy link always has something to copy, so it lags only if that has not shrunk for this long. */
const LINK_LAG_MS = 20_000;

/** @type {(route: Route) => Child} */
export const overviewPage = ({ signal }) => [heading("Overview"), live(signal, load, view)];

/** @type {(reader: Reader) => Promise<{ summary: Summary, cluster: Members, broker: Broker }>} */
async function load(reader) {
  /** @type {Summary} */
  const summary = await reader.get("v1/summary", { sort: "depth", limit: 5 });
  const time = performance.now();
  samples = samples.filter((sample) => time - sample.time <= SPAN_MAX_MS);
  if (!summary.stale && time - (samples.at(-1)?.time ?? -Infinity) >= GAP_MIN_MS)
    samples.push({ time, totals: summary.totals });
  return { summary, cluster: await reader.get("v1/cluster/members"), broker: await reader.get("v1/broker") };
}

/** @type {(status: { summary: Summary, cluster: Members, broker: Broker }) => Child} */
function view({ summary, cluster, broker }) {
  const backlog = series(backlogOf);
  const charts = [
    chart({ title: "Published", unit: "per second", color: "published" }, rates("stored")),
    chart({ title: "Acked", unit: "per second", color: "delivered" }, rates("delivered")),
    chart({ title: "Redelivered", unit: "per second", color: "redelivered" }, rates("redeliveries")),
    chart({ title: "Backlog", unit: backlog.at(-1)?.value === 1 ? "message" : "messages", color: "depth" }, backlog),
  ];
  return [
    h(
      "div",
      { class: "contents" },
      problems({ broker, cluster, summary, linksLag: linksLag() }),
      stalledGroups(summary),
    ),
    balance(summary),
    h("div", { class: "charts" }, charts),
    h("div", { class: "columns" }, backlogs(summary), card("Nodes", nodeTable(broker, cluster.members))),
  ];
}

/** @type {(summary: Summary) => Child} */
function stalledGroups({ stalled = [], stalled_count = 0 }) {
  const title = "Paused or blocked groups";
  const list = table(
    title,
    [
      {
        title: "Group",
        cell: ({ topic, group }) => h("a", { href: topicUrl(topic, "groups", group) }, `${topic}/${group}`),
      },
      { title: "Reason", class: "tight", cell: ({ reason }) => badge(reason, "warn") },
      { title: "Backlog", class: "number", cell: ({ depth }) => figure(depth) },
    ],
    stalled,
    ({ topic, group }) => `${topic}/${group}`,
  );
  const cut = stalled_count > stalled.length && muted(`The top ${count(stalled.length)} of ${count(stalled_count)}`);
  return stalled.length > 0 && card(title, list, cut);
}

/** @type {(summary: Summary) => HTMLElement} */
function balance({ totals, unbalanced, topic_count, commit_index }) {
  const scope = [plural(topic_count, "topic"), plural(totals.groups, "group"), plural(totals.links, "link")].join(", ");
  const isBalanced = unbalanced.length === 0;
  const verdict = isBalanced
    ? `All counters balance${identity.admin ? "" : " in your topics"}`
    : "Counters do not balance";
  const report = `This is a bug. Save the output of "mortarmq balance" and report it. Affected: ${unbalanced.join(", ")}`;
  return card(
    h("span", { class: `verdict ${isBalanced ? "good" : "bad"}` }, verdict),
    [
      !isBalanced && h("p", { class: "notice bad" }, report),
      balanceBar(totals),
      equation(totals),
      totals.unread !== undefined &&
        muted(`Topics without a group also have ${plural(totals.unread, "unread message")}.`),
    ],
    muted(`${scope}, at commit ${count(commit_index)}`),
  );
}

/** @type {(summary: Summary) => HTMLElement} */
function backlogs({ topics }) {
  if (topics.length === 0) return card("Topics", empty("No topics yet", newTopicButton()));
  const list = table(
    "Largest backlogs",
    [
      { title: "Topic", cell: ({ topic }) => h("a", { href: topicUrl(topic) }, topic) },
      { title: "Backlog", class: "number", cell: (row) => figure(backlogOf(row)) },
      { title: "Dead letters", class: "number", cell: (row) => figure(row.dead_letters) },
    ],
    topics,
    (row) => row.topic,
  );
  return card("Largest backlogs", list, h("a", { href: "#/topics?sort=depth" }, "All topics"));
}

/** @type {(value: (totals: Totals, before?: Totals, seconds?: number) => number | undefined) => Point[]} */
const series = (value) =>
  samples.flatMap(({ time, totals }, index) => {
    const before = samples[index - 1];
    if (before && time - before.time <= GAP_MAX_MS)
      return { time, value: value(totals, before.totals, (time - before.time) / 1000) };
    return [undefined, value(totals)].map((value) => ({ time, value }));
  });

/** A sum falls when a topic or group is deleted, and then there is no rate. @type {(counter: Exclude<keyof Totals, "unread">) => Point[]} */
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
