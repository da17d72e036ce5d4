/** The thread that `Standby` starts. */

import { setTimeout as sleep } from "node:timers/promises";
import { parentPort } from "node:worker_threads";

import { MortarMQError } from "../errors.js";
import { BATCH_MAX } from "../consumer/leases.js";
import { Nodes } from "../nodes.js";
import { path, send, type Request } from "../request.js";
import { clockOrigin, poll, type Registration } from "./index.js";
import { handleAt, Pages, type SharedLeases } from "./pages.js";

interface Slot {
  shared: SharedLeases;
  index: number;
}

/** Renews those leases of one worker that are half spent. The worker itself renews them after a third. */
class Renewer {
  readonly #worker: Registration;
  readonly #nodes: Nodes;
  readonly #clockOffset: number;
  readonly #running = new AbortController();
  readonly #pages = new Pages((page) => this.#held.push(page));
  #held: SharedLeases[] = [];

  constructor(worker: Registration) {
    this.#worker = worker;
    this.#nodes = Object.assign(new Nodes({ urls: worker.nodes.urls, token: "" }), worker.nodes);
    this.#clockOffset = clockOrigin() - worker.origin;

    worker.port.on("message", (message: SharedLeases | Request) => {
      if ("handles" in message) this.#held.push(message);
      else void this.#poll(message);
    });
    worker.port.on("close", () => {
      this.#running.abort();
    });
  }

  async run(): Promise<void> {
    while (!this.#running.signal.aborted) {
      this.#held = this.#held.filter(({ ended }) => ended.includes(0));

      const due = this.#held.flatMap((shared) => this.#overdue(shared));
      const requests = [];
      while (due.length > 0) requests.push(this.#extend(due.splice(0, BATCH_MAX)));
      await Promise.all([...requests, sleep(TICK_MS)]);
    }
  }

  async #poll(request: Request): Promise<void> {
    const limited = {
      ...request,
      timeoutMs: Math.min(this.#nodes.timeoutMs, POLL_TIMEOUT_MS),
      signal: this.#running.signal,
    };
    const received = await poll(this.#nodes, limited, this.#pages, () => this.#now()).catch(() => undefined);
    this.#worker.port.postMessage(received);
  }

  #overdue(shared: SharedLeases): Slot[] {
    const now = this.#now();
    const blockedMs = now - (this.#worker.progressAt[0] ?? 0);

    const slots = [];
    for (const [index, deadline] of shared.deadlines.entries()) {
      const leaseMs = shared.lengthsMs[index] ?? 0;
      const isDue = !shared.ended[index] && now < deadline && deadline < now + leaseMs / 2;
      if (isDue && blockedMs <= BLOCKED_LEASES_MAX * leaseMs) slots.push({ shared, index });
    }
    return slots;
  }

  async #extend(slots: Slot[]): Promise<void> {
    const leaseMs = Math.max(...slots.map(({ shared, index }) => shared.lengthsMs[index] ?? 0));
    const deadline = this.#now() + leaseMs;

    try {
      const { results } = await send<{ results: { status: number }[] }>(this.#nodes, {
        method: "POST",
        path: path(this.#worker.topic, "ack"),
        query: { group: this.#worker.group, extend: "true", lease_ms: leaseMs },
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

  #now(): number {
    return performance.now() + this.#clockOffset;
  }
}

const TICK_MS = 100;
/** After this long, the worker polls for itself again. */
const POLL_TIMEOUT_MS = 9000;
/** An event loop that is blocked for this many lease lengths counts as hung, and its leases are left to expire. */
const BLOCKED_LEASES_MAX = 5;

parentPort?.on("message", (worker: Registration) => void new Renewer(worker).run());
