/** The thread that `Standby` starts. */

import { setTimeout as sleep } from "node:timers/promises";
import { parentPort, receiveMessageOnPort } from "node:worker_threads";

import { ACK, HOLD_MS, monotonicMs, RELEASE, releaseWithoutBackoff, type Settlement } from "../dispatcher/protocol.js";
import { MortarMQError } from "../errors.js";
import type { LeaseFields } from "../message.js";
import { Nodes } from "../nodes.js";
import { BATCH_MAX, path, send, type Request } from "../request.js";
import { handleAt, Pages, Stage, type SharedLeases } from "./pages.js";
import { claim, clockOrigin, poll } from "./protocol.js";
import type {
  Delegation,
  Heartbeat,
  ReceiveBody,
  Received,
  Registration,
  Reply,
  SharedAck,
  StandbyTopic,
} from "./protocol.js";

type PortMessage = SharedLeases | Delegation | Heartbeat | SharedAck | { hangUp: number };

interface Results {
  results: { status: number }[];
}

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
  /** Each ends a delegation, by its id. */
  readonly #polls = new Map<number, AbortController>();
  /** For each response that is watched, by the id of its delegation: the acks with results, by their slots. */
  readonly #acks = new Map<number, Map<number, Settlement>>();
  #isRenewing = false;
  #heartbeats: NodeJS.Timeout | undefined;

  constructor(worker: Registration) {
    this.#worker = worker;
    this.#nodes = Object.assign(new Nodes({ urls: worker.nodes.urls, token: "" }), worker.nodes);
    this.#clockOffset = clockOrigin() - worker.origin;
    this.#pages = new Pages(worker.topics, (page) => {
      this.#hold(page);
    });

    worker.port.on("message", this.#handle);
    worker.port.on("close", () => {
      for (const polling of this.#polls.values()) polling.abort();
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

  readonly #handle = (message: PortMessage): void => {
    if ("hangUp" in message) this.#polls.get(message.hangUp)?.abort();
    else if ("ack" in message) this.#acks.get(message.id)?.set(message.index, message.ack);
    else if ("handles" in message) this.#hold(message);
    else if ("heartbeat" in message) this.#setHeartbeat(message);
    else void this.#poll(message);
  };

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
    const { id, request, claimMs } = delegation;
    const polling = new AbortController();
    this.#polls.set(id, polling);
    const limited = {
      ...request,
      timeoutMs: Math.min(this.#nodes.timeoutMs, POLL_TIMEOUT_MS),
      // A task worker logs an outage at once, and so must meet it in a request of its own.
      isSingleAttempt: request.isSingleAttempt ?? claimMs !== undefined,
      signal: polling.signal,
    };
    const received = await poll(this.#nodes, limited, this.#pages, () => this.#now()).catch(() => undefined);
    this.#polls.delete(id);
    const heldUntil = monotonicMs() + HOLD_MS;
    this.#worker.port.postMessage({ id, received: received && { ...received, heldUntil } } satisfies Reply);

    if (!received?.body.messages?.length) return;
    const { max } = (request.body as ReceiveBody).receive;
    if (received.body.messages.length > max) void this.#watchAhead(delegation, received, heldUntil);

    if (claimMs === undefined) return;
    await sleep(claimMs);
    if (claim(delegation)) await this.#settle(request, received, (position) => (position < max ? RELEASE : undefined));
  }

  /** Keeps a job that blocks the event loop from delaying the others of its response. */
  async #watchAhead({ id, request }: Delegation, received: Received, heldUntil: number): Promise<void> {
    const { body, shared, first } = received;
    const { max } = (request.body as ReceiveBody).receive;
    const acks = new Map<number, Settlement>();
    this.#acks.set(id, acks);
    // The clock comes first: a job that is not marked after this has not started in time.
    while (monotonicMs() <= heldUntil) await sleep(heldUntil - monotonicMs() + 1);

    const stages = (body.messages ?? []).map((_, position) => Atomics.load(shared.stages, first + position));
    // The worker posts an ack before it marks the job as ended, but this thread may not have had a turn since.
    for (let next; (next = receiveMessageOnPort(this.#worker.port));) this.#handle(next.message as PortMessage);
    this.#acks.delete(id);

    if (stages.every((stage) => stage >= Stage.ended)) return;
    await this.#settle(request, received, (position, message) => {
      if (stages[position] === Stage.unstarted && position >= max) return releaseWithoutBackoff(message);
      return stages[position] === Stage.acked ? ACK : acks.get(first + position);
    });
  }

  /** Settles some jobs of the response to a request. If the worker does so too, the broker ignores the later one. */
  async #settle(
    { path, headers }: Request,
    { body: { messages = [] }, shared, first }: Received,
    settlementOf: (position: number, message: LeaseFields) => Settlement | undefined,
  ): Promise<void> {
    const settle = [];
    const indexes = [];
    for (const [position, message] of messages.entries()) {
      const settlement = settlementOf(position, message);
      if (!settlement || shared.ended[first + position]) continue;
      // The lease of a finished job is still renewed, in case this request fails.
      if (settlement.action !== "ack") shared.ended[first + position] = 1;
      settle.push({ topic: message.topic, receipt_handle: message.receipt_handle, ...settlement });
      indexes.push(first + position);
    }
    if (settle.length === 0) return;

    try {
      const { results } = await send<Results>(this.#nodes, { method: "POST", path, headers, body: { settle } });
      for (const [position, index] of indexes.entries()) {
        if (results[position]?.status === 204) Atomics.store(shared.stages, index, Stage.stored);
      }
    } catch (error) {
      // The worker settles them when its event loop turns again, or they return when their leases end.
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
      const { results } = await send<Results>(this.#nodes, {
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
