/** Reads the current statuses of up to 1,000 jobs, for a wait and a drain. */

import { nodesOf, type Client } from "../client/index.js";
import { hasEnded, pathOfId } from "../client/jobs.js";
import { errorOfResponse, send, type Body, type Request } from "../request.js";
import type { Job, JobState, JobStateName } from "../views.js";
import { GROUP } from "./options.js";

/** A superseded job has the status of the one that runs in its place. */
export async function readStatuses(client: Client, ids: readonly string[], signal?: AbortSignal): Promise<Job[]> {
  const found = new Map<string, Job>();
  for (;;) {
    const unread = [...new Set(ids)].filter((id) => !found.has(id));
    if (unread.length === 0) return ids.map((id) => found.get(id) as Job);

    for (const [id, job] of await readSome(client, unread, signal)) found.set(id, job);
  }
}

/** Counts the jobs of a job's latest wait, and reads none of their results. */
export function progressRequest(id: string, group: string): Request {
  return { method: "GET", path: `${pathOfId(id)}/progress`, query: { group } };
}

/** Whether a job has ended, or is unknown to the broker, as after a restore. */
export function isOver(job: Job): boolean {
  return hasEnded(job) || !hasStatus(job);
}

export function hasStatus(job: Job): boolean {
  return job.state_name !== UNKNOWN.state_name;
}

/** Stands in for a status that was not read. */
export function blankJob(id: string): Job {
  const position = { id, topic: "", group: GROUP, partition: 0, sequence: 0 };
  const history = { due_at_ms: null, due_in_ms: null, attempts: 0, last_error: null, cause: null };
  return { ...position, ...history, state: "pending", state_name: "pending", reason: null };
}

/** Returns at least one status. The broker leaves out the others once its response is large. */
async function readSome(client: Client, ids: string[], signal: AbortSignal | undefined): Promise<Map<string, Job>> {
  const nodes = nodesOf(client);
  const url = nodes.current;
  const { results } = await send<{ results: (Body & { status: number })[] }>(nodes, {
    method: "POST",
    path: "/jobs/status",
    body: { ids, group: GROUP, follow: true },
    needsLeader: true,
    hasConnected: true,
    signal,
  });

  const jobs = new Map<string, Job>();
  let failure: Error | undefined;
  for (const [index, result] of results.entries()) {
    const { status, job } = result;
    const id = ids[index] as string;
    if (job) jobs.set(id, job);
    else if (status === 400 || status === 404) jobs.set(id, { ...blankJob(id), ...UNKNOWN });
    else failure ??= errorOfResponse(url, status, { outcome: "refused", ...result }, JSON.stringify(result));
  }
  if (jobs.size > 0) return jobs;

  // The node may be cut off from the leader.
  nodes.failOver(url);
  throw failure ?? new TypeError(`${url} has responded without any status`);
}

/** No broker reports this state. Only the errors of a wait have it. */
const UNKNOWN = { state: "unknown" as JobState, state_name: "unknown" as JobStateName, cause: "unknown" };
