// The nodes, shards and moves of a cluster. The overview links here once there are several shards.

import { disk, healthOf, isUnresponsive, linkTo } from "../components/nodes.js";
import { isWorking, shardTable } from "../components/shards.js";
import { badge, card, empty, heading, muted, table, userText } from "../components/widgets.js";
import { h } from "../lib/dom.js";
import { count, plural, size } from "../lib/format.js";
import { live } from "../lib/live.js";
import { nameText } from "../lib/names.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { BrokerStatus, PlanView, ShardView, TopicMoveView } from "#api" */
/** @import { Route } from "../lib/urls.js" */

/** @typedef {{ broker: BrokerStatus, shards: ShardView[], moves?: TopicMoveView[], plan?: PlanView }} Status */

const NAMES_SHOWN = 3;

/** @type {(route: Route) => Child} */
export const shardsPage = ({ signal }) => [
  heading("Shards", { trail: [["Overview", "#/"]] }),
  live(signal, load, view),
];

/** @type {(reader: Reader) => Promise<Status>} */
async function load(reader) {
  /** @type {[BrokerStatus, Omit<Status, "broker">]} */
  const responses = await Promise.all([reader.get("v1/broker"), reader.get("v1/cluster/shards")]);
  const [broker, list] = responses;

  // The list is marked as stale while shard 0 has no leader, although the other leaders have just answered.
  reader.isStale = !list.shards.some(isWorking);
  return { broker, ...list };
}

/** @type {(status: Status) => Child} */
const view = ({ broker, shards, moves = [], plan }) => [
  h("div", { class: "contents" }, plan && planNotice(plan)),
  card("Shards", shardTable(shards)),
  card("Nodes", nodeTable(broker, shards)),
  card("Moves", moves.length > 0 ? moveTable(moves) : empty("No recent moves")),
];

/** @type {(plan: PlanView) => Child} */
function planNotice({ removes, running, done, total, failure }) {
  const name = removes == null ? "The rebalance" : `The removal of shard ${removes}`;
  if (running) return h("p", { class: "notice" }, `${name} has taken ${count(done)} of ${plural(total, "step")}.`);
  return failure != null && h("p", { class: "notice warn" }, `${name} is incomplete: `, userText(failure));
}

/** @type {(broker: BrokerStatus, shards: ShardView[]) => HTMLElement} */
function nodeTable(broker, shards) {
  const nodes = [broker.node_id, ...(broker.peers ?? []).map(({ id }) => id)].sort((one, other) => one - other);
  /** @type {(found: ShardView[]) => Child} */
  const list = (found) => found.map(({ id }) => id).join(", ") || muted("–");

  return table(
    "Nodes",
    [
      { title: "Node", cell: (id) => [String(id), id === broker.node_id && muted(" (this one)")] },
      {
        title: "State",
        cell: (id) => (isUnresponsive(broker, id) ? badge("unreachable", "bad") : badge("up", "good")),
      },
      { title: "Zone", cell: (id) => (id === broker.node_id ? broker : linkTo(broker, id))?.zone ?? muted("–") },
      { title: "Shards", cell: (id) => list(shards.filter(({ replicas }) => replicas.includes(id))) },
      { title: "Leads", cell: (id) => list(shards.filter(({ leader_id }) => leader_id === id)) },
      { title: "Disk", class: "number", cell: (id) => disk(healthOf(broker, id)) },
    ],
    nodes,
    String,
  );
}

/** @type {(moves: TopicMoveView[]) => HTMLElement} */
const moveTable = (moves) =>
  table(
    "Moves",
    [
      { title: "Move", cell: ({ id }) => String(id) },
      { title: "Topics", cell: names },
      { title: "Shards", cell: ({ from, to }) => `${from} to ${to}` },
      {
        title: "Phase",
        cell: ({ phase }) => badge(phase, phase === "done" ? "good" : phase === "aborted" ? "warn" : "info"),
      },
      { title: "Details", cell: details },
    ],
    [...moves].reverse(),
    ({ id }) => String(id),
  );

/** The list leaves out the topics that the user may not see. @type {(move: TopicMoveView) => Child} */
function names({ topics }) {
  const more = topics.length > NAMES_SHOWN && muted(" and more");
  return topics.length > 0 ? [topics.slice(0, NAMES_SHOWN).map(nameText).join(", "), more] : muted("–");
}

/** @type {(move: TopicMoveView) => Child} */
function details({ reason, copied_bytes, total_bytes }) {
  if (reason) return userText(reason);
  return total_bytes > 0 ? `${size(copied_bytes)} of ${size(total_bytes)} copied` : muted("–");
}
