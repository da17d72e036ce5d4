/** Follows the output, the progress and the state of a job. */

import { setTimeout as sleep } from "node:timers/promises";

import { checkNames } from "../checks.js";
import { pathOfId, WAIT_MAX_MS } from "../client/jobs.js";
import { NotFoundError, StaleLeaseError } from "../errors.js";
import type { Nodes } from "../nodes.js";
import { isTransient, isUntrusted, send, type Request } from "../request.js";
import type { JobStateName } from "../views.js";
import { GROUP } from "./options.js";

export interface EventsOptions {
  /** The `id` of the last event that the reader has, such as the header `Last-Event-ID`. */
  after?: string | string[] | null;
  /** Aborting it rejects the iteration. */
  signal?: AbortSignal;
}

/**
 * - `output`: a step has emitted `value`. `step` is `null` in a job without steps.
 * - `reset`: the step runs again or has failed, so discard its output so far.
 * - `truncated`: some output was not stored.
 * - `progress`: the job has reported `value`.
 * - `state`: the job's state has changed. The last change is `end`.
 */
export type JobEvent<Value = unknown> = { id: string } & (
  | { type: "output"; step: string | null; value: Value; state?: undefined }
  | { type: "reset" | "truncated"; step: string | null; value?: undefined; state?: undefined }
  | { type: "progress"; step?: undefined; value: unknown; state?: undefined }
  | { type: "state" | "end"; step?: undefined; value?: undefined; state: JobStateName }
);

interface Page {
  events: { id: string; state_name?: JobStateName }[];
  ended: boolean;
}

export async function* readEvents(nodes: Nodes, id: string, options: EventsOptions): AsyncGenerator<JobEvent, void> {
  checkNames(options, ["after", "signal"]);
  const { signal } = options;
  let after = (Array.isArray(options.after) ? options.after.at(-1) : options.after) ?? undefined;
  if (!["string", "undefined"].includes(typeof after)) throw new TypeError("after must be the id of an event");

  for (;;) {
    const sentAt = performance.now();
    const { events, ended } = await readPage(nodes, id, after, signal);
    for (const { state_name, ...event } of events) {
      signal?.throwIfAborted();
      after = event.id;
      yield (state_name ? { ...event, state: state_name } : event) as JobEvent;
    }
    if (ended) return;

    // A broker that is down, or does not wait, must not get a flood of requests.
    const pauseMs = events.length > 0 ? 0 : sentAt + EMPTY_PAGE_MS - performance.now();
    if (pauseMs > 0) await sleep(pauseMs, undefined, { signal }).catch(() => undefined);
  }
}

/** In an outage, the page is empty. */
async function readPage(nodes: Nodes, id: string, after: string | undefined, signal?: AbortSignal): Promise<Page> {
  const request: Request = {
    method: "GET",
    path: `${pathOfId(id)}/events`,
    query: { group: GROUP, after, wait: `${WAIT_MAX_MS}ms` },
    waitMs: WAIT_MAX_MS,
    needsLeader: true,
    hasConnected: true,
    // An error would keep the reader from all later events, so such an integer becomes a string.
    onRounded: JSON.stringify,
    signal,
  };
  try {
    return await send<Page>(nodes, request);
  } catch (error) {
    signal?.throwIfAborted();
    if (isTransient(error) && !isUntrusted(error)) return { events: [], ended: false };
    if (!(error instanceof StaleLeaseError)) throw error;

    const { problem, code, status } = error;
    throw new NotFoundError(problem, { code, status, remedy: "Read the job's status or result instead." });
  }
}

const EMPTY_PAGE_MS = 200;
