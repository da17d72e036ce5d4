// The shards of a cluster, and the reads that work while one is down. A cluster with one shard counts as having none.

import { request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { size } from "../lib/format.js";
import { POLL_MS, Reader } from "../lib/live.js";
import { badge, empty, figure, muted, table } from "./widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { BrokerStatus, Committed_SummaryView, ListedNode, NodeList, ShardView } from "#api" */

/** @typedef {ListedNode & { id: number }} Member The OpenAPI document gives the id no type. */
/** @typedef {{ members: Member[], asking?: NodeList["asking"] }} Members */
/** @typedef {{ stale?: boolean, missing: number[] }} Coverage */
/** @typedef {Committed_SummaryView & Coverage} Summary */

/** Most clusters never get a second shard, so they are asked only this often. */
const SINGLE_POLL_MS = 30_000;
/** The time for a node to answer from its own state. */
const LOCAL_MS = 1000;

/** The last request, which the header and the page share. @type {{ time: number, shards: Promise<ShardView[]> } | undefined} */
let latest;
let hasSeveral = false;

/** @type {(ageMaxMs?: number) => Promise<ShardView[]>} */
function loadShards(ageMaxMs = hasSeveral ? POLL_MS : SINGLE_POLL_MS) {
  const time = performance.now();
  if (!latest || time - latest.time >= ageMaxMs) latest = { time, shards: requestShards() };
  return latest.shards;
}

/** @returns {Promise<ShardView[]>} */
async function requestShards() {
  // The request outlives a page, and its response is marked as stale whenever a shard has no leader.
  const reader = new Reader(new AbortController().signal, () => undefined);
  try {
    /** @type {{ shards: ShardView[] }} */
    const { shards } = await reader.get("v1/cluster/shards");
    hasSeveral = shards.length > 1;
    return hasSeveral ? shards : [];
  } catch {
    // The other requests of a page report why the node does not respond.
    return [];
  }
}

/** A shard that is still opening has no topics to stop. @type {(shard: ShardView) => boolean} */
export const isDown = ({ open, leader_id, quorum_state }) => open && (leader_id === null || quorum_state === 2);

/** @type {(shard: ShardView) => boolean} */
export const isWorking = (shard) => shard.open && !isDown(shard);

/** @typedef {{ broker: BrokerStatus, cluster: Members, shards: ShardView[] }} Nodes */

/** @type {(reader: Reader) => Promise<Nodes>} */
export async function loadNodes(reader) {
  const wasStale = reader.isStale;
  const shards = await loadShards();
  const [first, ...others] = shards;
  const othersWork = others.some(isWorking);
  const members = first && isDown(first) && othersWork ? localMembers() : reader.get("v1/cluster/members");

  /** @type {[BrokerStatus, Members]} */
  const responses = await Promise.all([reader.get("v1/broker"), members]);
  const [broker, cluster] = responses;
  // The broker's leader is that of shard 0.
  reader.isStale = wasStale || (broker.leader_id === undefined && !othersWork);
  return { broker, cluster, shards };
}

/** A replica of shard 0 answers at once, but another node would wait for a leader. @returns {Promise<Members>} */
async function localMembers() {
  try {
    return await request("GET", "v1/cluster/members", { signal: AbortSignal.timeout(LOCAL_MS) });
  } catch {
    return { members: [] };
  }
}

/** @type {(reader: Reader, query: Record<string, string | number | undefined>) => Promise<Summary>} */
export const loadSummary = (reader, query) => loadPartial(reader, "v1/summary", query);

/**
 * Reads a summary of all shards, and adds the ids of those that it leaves out.
 * @template Body
 * @param {Reader} reader
 * @param {string} path
 * @param {Record<string, string | number | undefined>} query
 * @returns {Promise<Body & Coverage>}
 */
export async function loadPartial(reader, path, query) {
  const wasStale = reader.isStale;
  /** @type {Body & { stale?: boolean }} */
  const summary = await reader.get(path, { ...query, partial: "true" });
  if (!summary.stale) return { ...summary, missing: [] };

  // A partial summary is marked as stale, although its figures are current, and does not say what it lacks.
  let shards = await loadShards();
  if (!shards.some(isDown)) shards = await loadShards(0);
  const missing = shards.some(isWorking) ? shards.filter(isDown).map(({ id }) => id) : [];
  if (missing.length > 0) reader.isStale = wasStale;
  return { ...summary, missing, stale: missing.length === 0 };
}

/** @type {(summary: Coverage) => Child} */
export function missingNotice({ missing }) {
  const which =
    missing.length === 1 ? `shard ${missing.join()}, which has` : `shards ${missing.join(", ")}, which have`;
  return missing.length > 0 && h("p", { class: "notice warn" }, `These figures leave out ${which} no leader.`);
}

/** @type {() => HTMLElement} */
export const noWorkingTopics = () => empty("No topics in the working shards");

/** @type {(shards: ShardView[]) => HTMLElement} */
export const shardTable = (shards) =>
  table(
    "Shards",
    [
      { title: "Shard", cell: ({ id }) => String(id) },
      { title: "State", cell: state },
      { title: "Leader", cell: ({ leader_id }) => (leader_id == null ? muted("–") : String(leader_id)) },
      { title: "Replicas", cell: replicaList },
      { title: "Topics", class: "number", cell: ({ topics }) => figure(topics) },
      { title: "Size", class: "number", cell: ({ bytes }) => (bytes == null ? muted("–") : size(bytes)) },
    ],
    shards,
    ({ id }) => String(id),
  );

/** @type {(shard: ShardView) => Child} */
function state(shard) {
  if (!shard.open) return badge("opening", "info");
  if (isDown(shard)) return badge("no leader", "bad");
  return shard.quorum_state === 0 ? badge("healthy", "good") : badge("degraded", "warn");
}

/** A leaving replica may have stopped voting already. @type {(shard: ShardView) => Child} */
function replicaList({ replicas, leaving, down = [] }) {
  /** @type {(id: number) => string} */
  const remark = (id) => (down.includes(id) ? " (down)" : leaving.includes(id) ? " (leaving)" : "");
  return [...new Set([...replicas, ...leaving])].map((id) => `${id}${remark(id)}`).join(", ") || muted("unknown");
}
