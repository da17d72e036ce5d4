/** The messages between a worker and its standby thread, and the functions that both use. */

import type { MessagePort } from "node:worker_threads";

import type { Settlement } from "../dispatcher/protocol.js";
import type { LeaseFields } from "../message.js";
import type { Nodes } from "../nodes.js";
import { LEASE_MIN_MS, send, type Request } from "../request.js";
import type { Pages, Slots } from "./pages.js";

/** Introduces a worker to the thread. */
export interface Registration {
  nodes: Pick<Nodes, "urls" | "headers" | "timeoutMs">;
  topics: readonly StandbyTopic[];
  /** Carries `SharedLeases`, and polls with their results. It closes when the worker has stopped. */
  port: MessagePort;
  /** One element: when the event loop last made progress. */
  progressAt: Float64Array;
  /** The worker's `clockOrigin`. All shared times are by its `performance.now`. */
  origin: number;
}

export interface StandbyTopic {
  name: string;
  group: string;
  /** Its leases are renewed during a block of this length, even if the event loop would otherwise count as hung. */
  timeoutMs?: number;
}

export interface Received extends Slots {
  body: { messages?: LeaseFields[] };
  /** When the thread releases the jobs that were leased ahead and have not started, by `monotonicMs`. */
  heldUntil?: number;
  /** Set by the worker, if it has repeated a request that has failed in the thread. */
  isRepeat?: boolean;
  /** Set by the worker, if the thread has sent the request. */
  shareAck?: (index: number, ack: Settlement) => void;
}

/** The body of a request that receives, as far as the two threads look into it. */
export interface ReceiveBody {
  receive: { max: number; ahead?: object };
}

/** An ack for the thread to send, if a later job of the same response blocks the event loop. */
export interface SharedAck {
  /** That of the delegation. */
  id: number;
  /** That of the job's slot in its page. */
  index: number;
  ack: Settlement;
}

/** Answers a `Delegation`. It has no response if the request has failed. */
export interface Reply {
  id: number;
  received: Received | undefined;
}

/** A request that receives, for the thread to send. The message `{ hangUp: id }` ends it. */
export interface Delegation {
  id: number;
  request: Request;
  /** How long the event loop has to claim the messages. Without it, the thread renews their leases. */
  claimMs: number | undefined;
  /** One element, for `claim`. */
  claimed: Int32Array;
}

/** A request that tells the broker that a worker is alive. */
export interface Heartbeat {
  /** Absent when the worker is stopping. */
  heartbeat: Request | undefined;
  intervalMs: number;
}

/** Whether the caller is the first of the two threads to take the messages of a poll. */
export function claim({ claimed }: Delegation): boolean {
  return Atomics.exchange(claimed, 0, 1) === 0;
}

/** Sends a request that receives. Its leases count from its start, because a stall can delay the response for any time. */
export async function poll(nodes: Nodes, request: Request, pages: Pages, now: () => number): Promise<Received> {
  let sentAt = now();
  const onAttempt = (): void => {
    sentAt = now();
  };
  const body = (await send<Received["body"] | undefined>(nodes, { ...request, onAttempt })) ?? {};
  const { messages = [] } = body;

  const leaseMs = Math.max(messages.at(-1)?.lease_ms ?? 0, LEASE_MIN_MS);
  return { body, ...pages.add(messages, sentAt, leaseMs) };
}

/** The zero of this thread's `performance.now`, on a monotonic clock that all threads share. */
export function clockOrigin(): number {
  const now = performance.now();
  return Number(process.hrtime.bigint()) / 1e6 - now;
}
