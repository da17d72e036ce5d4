/** The thread that `Standby` starts. */

import { setTimeout as sleep } from "node:timers/promises";
import { parentPort } from "node:worker_threads";

import { MortarMQError } from "../errors.js";
import { Nodes } from "../nodes.js";
import { BATCH_MAX, path, send } from "../request.js";
import { handleAt, Pages, type SharedLeases } from "./pages.js";
import { claim, clockOrigin, poll } from "./protocol.js";
import type { Delegation, Heartbeat, Received, Registration, StandbyTopic } from "./protocol.js";

interface Slot {
  topic: StandbyTopic;
  shared: SharedLeases;
  index: number;
}

/** Renews those leases of one worker that are half spent. The worker itself renews them after a third. */
class Renewer {
  readonly #worker: Registration;
  readonly #nodes: Nodes;
  readonly #clockOffset: number;
  readonly #pages: Pages;
  #held: SharedLeases[] = [];
  #polling: AbortController | undefined;
  #isRenewing = false;
  #heartbeats: NodeJS.Timeout | undefined;

  constructor(worker: Registration) {
    this.#worker = worker;
    this.#nodes = Object.assign(new Nodes({ urls: worker.nodes.urls, token: "" }), worker.nodes);
    this.#clockOffset = clockOrigin() - worker.origin;
    this.#pages = new Pages(worker.topics, (page) => {
      this.#hold(page);
    });

    worker.port.on("message", (message: SharedLeases | Delegation | Heartbeat | "hang up") => {
      if (message === "hang up") this.#polling?.abort();
      else if ("handles" in message) this.#hold(message);
      else if ("heartbeat" in message) this.#setHeartbeat(message);
      else void this.#poll(message);
    });
    worker.port.on("close", () => {
      this.#polling?.abort();
      clearInterval(this.#heartbeats);
      renewers.delete(this);
    });
  }

  /** This check allocates nothing, so that an idle worker costs little. */
  get mayRenew(): boolean {
    return !this.#isRenewing && this.#held.some(hasLease);
  }

  async renew(): Promise<void> {
    const due = this.#held.flatMap((shared) => this.#overdue(shared));
    if (due.length === 0) return;

    this.#isRenewing = true;
    const requests = [];
    for (const topic of new Set(due.map((slot) => slot.topic))) {
      const slots = due.filter((slot) => slot.topic === topic);
      while (slots.length > 0) requests.push(this.#extend(topic, slots.splice(0, BATCH_MAX)));
    }
    await Promise.all(requests);
    this.#isRenewing = false;
  }

  /** Adds a page, and frees those whose leases have all ended. */
  #hold(page: SharedLeases): void {
    this.#held = [...this.#held.filter(({ ended }) => ended.includes(0)), page];
  }

  /** The worker sets it again after each request of its own, so the timer fires only while those stay out. */
  #setHeartbeat({ heartbeat, intervalMs }: Heartbeat): void {
    clearInterval(this.#heartbeats);
    if (!heartbeat) return;

    this.#heartbeats = setInterval(() => {
      if (this.#blockedMs() < BLOCKED_MS) return;
      // The worker meets any failure in its own next request, and reports it.
      send(this.#nodes, { ...heartbeat, isSingleAttempt: true }).catch(() => undefined);
    }, intervalMs);
  }

  async #poll(delegation: Delegation): Promise<void> {
    this.#polling = new AbortController();
    const limited = {
      ...delegation.request,
      timeoutMs: Math.min(this.#nodes.timeoutMs, POLL_TIMEOUT_MS),
      // A task worker logs an outage at once, and so must meet it in a request of its own.
      isSingleAttempt: delegation.claimMs !== undefined,
      signal: this.#polling.signal,
    };
    const received = await poll(this.#nodes, limited, this.#pages, () => this.#now()).catch(() => undefined);
    this.#worker.port.postMessage(received);

    if (delegation.claimMs === undefined || !received?.body.messages?.length) return;
    await sleep(delegation.claimMs);
    if (claim(delegation)) await this.#release(received);
  }

  /** The messages of one response are all of one topic. */
  async #release({ body: { messages = [] }, shared, first }: Received): Promise<void> {
    shared.ended.fill(1, first, first + messages.length);
    const { name, group } = this.#topicAt(shared, first);
    try {
      await send(this.#nodes, {
        method: "POST",
        path: path(name, "ack"),
        query: { group, settle: "release" },
        body: { receipt_handles: messages.map((message) => message.receipt_handle) },
      });
    } catch (error) {
      // The messages return when their leases end.
      if (!(error instanceof MortarMQError)) throw error;
    }
  }

  #overdue(shared: SharedLeases): Slot[] {
    const now = this.#now();
    const blockedMs = this.#blockedMs();

    const slots = [];
    // The slots from the first one without a deadline are unused.
    for (let index = shared.ended.indexOf(0); shared.deadlines[index]; index = shared.ended.indexOf(0, index + 1)) {
      const deadline = shared.deadlines[index] ?? 0;
      const leaseMs = shared.lengthsMs[index] ?? 0;
      const isDue = deadline < now + leaseMs / 2;
      const topic = this.#topicAt(shared, index);
      const isHung = blockedMs > Math.max(BLOCKED_LEASES_MAX * leaseMs, topic.timeoutMs ?? 0);
      if (isDue && !isHung) slots.push({ topic, shared, index });
    }
    return slots;
  }

  async #extend({ name, group }: StandbyTopic, slots: Slot[]): Promise<void> {
    const leaseMs = Math.max(...slots.map(({ shared, index }) => shared.lengthsMs[index] ?? 0));
    const deadline = this.#now() + leaseMs;

    try {
      const { results } = await send<{ results: { status: number }[] }>(this.#nodes, {
        method: "POST",
        path: path(name, "ack"),
        query: { group, extend: "true", lease_ms: leaseMs },
        body: { receipt_handles: slots.map(({ shared, index }) => handleAt(shared, index)) },
        timeoutMs: Math.min(leaseMs, this.#nodes.timeoutMs),
      });

      for (const [position, { shared, index }] of slots.entries()) {
        if (results[position]?.status === 204) shared.deadlines[index] = deadline;
        if (results[position]?.status === 410) shared.ended[index] = 1;
      }
    } catch (error) {
      // The worker meets the same failure in its own renewal, and reports it.
      if (!(error instanceof MortarMQError)) throw error;
    }
  }

  #topicAt({ topics }: SharedLeases, index: number): StandbyTopic {
    return this.#worker.topics[topics[index] ?? 0] as StandbyTopic;
  }

  #blockedMs(): number {
    return this.#now() - (this.#worker.progressAt[0] ?? 0);
  }

  #now(): number {
    return performance.now() + this.#clockOffset;
  }
}

function hasLease({ deadlines, ended }: SharedLeases): boolean {
  return Boolean(deadlines[ended.indexOf(0)]);
}

const TICK_MS = 100;
/** An event loop that turns records its progress more often than this. */
const BLOCKED_MS = 1000;
/** After this long, the worker polls for itself again. */
const POLL_TIMEOUT_MS = 9000;
/** An event loop that is blocked for this many lease lengths counts as hung, and its leases are left to expire. */
const BLOCKED_LEASES_MAX = 5;

const renewers = new Set<Renewer>();

parentPort?.on("message", (worker: Registration) => renewers.add(new Renewer(worker)));
setInterval(() => {
  for (const renewer of renewers) if (renewer.mayRenew) void renewer.renew();
}, TICK_MS).unref();
