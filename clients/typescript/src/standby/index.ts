/**
 * Keeps leases alive while handlers block the event loop. One turn of the loop resumes every ready handler, so many
 * short ones can together outlast a lease. A thread, which all workers share, then sends the overdue renewals.
 * After such a block it also polls, because the leases in a response that nobody reads would expire too.
 *
 * The long polls of a task worker always go through the thread, so that it can release a job that arrives during a block.
 * So does each request that leases ahead. If one of its jobs blocks, the thread acks those before it, and releases the rest.
 * The thread also repeats that worker's declaration during a block, or the broker would take it for dead.
 */

import { MessageChannel, Worker as Thread } from "node:worker_threads";

import { warn } from "../checks.js";
import type { Nodes } from "../nodes.js";
import type { Request } from "../request.js";
import { Pages } from "./pages.js";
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
import { THREAD_SOURCE } from "./source.js";

export class Standby {
  readonly #nodes: Nodes;
  #turnAt = performance.now();
  /** Until when the thread polls. */
  #delegatedUntil = 0;
  #threadFailedAt = -Infinity;
  /** Whether the thread has reached the broker, which it cannot if that takes the application's own `fetch`. */
  #hasThreadConnected = false;
  readonly #channel = new MessageChannel();
  /** Each ends the wait for a delegation, by its id. */
  readonly #replies = new Map<number, (received: Received | undefined) => void>();
  #lastId = 0;
  readonly #pages: Pages;
  readonly #progressAt = new Float64Array(new SharedArrayBuffer(8));

  constructor(nodes: Nodes, topics: readonly StandbyTopic[]) {
    this.#nodes = nodes;
    this.#pages = new Pages(topics, (page) => {
      if (thread) this.#channel.port1.postMessage(page);
    });

    const port = this.#channel.port2;
    const registration: Registration = {
      nodes,
      topics,
      port,
      progressAt: this.#progressAt,
      origin: clockOrigin(),
    };

    if (thread === undefined) startThread();
    thread?.postMessage(registration, [port]);
    this.#channel.port1.on("message", ({ id, received }: Reply) => this.#replies.get(id)?.(received));
    // If the thread dies, its requests must end.
    this.#channel.port1.on("close", () => {
      for (const reply of this.#replies.values()) reply(undefined);
    });
  }

  /** Whether the thread can send requests, as far as that is known. */
  get canDelegate(): boolean {
    return Boolean(thread) && (this.#hasThreadConnected || performance.now() > this.#threadFailedAt + DELEGATION_MS);
  }

  /** Whether the thread sends the requests that receive messages. Those must then be polls. */
  get isPolling(): boolean {
    return Boolean(thread) && performance.now() < this.#delegatedUntil;
  }

  /**
   * Sends a request that receives messages, and shares their leases with the thread.
   *
   * With `claimMs`, the messages are released if the event loop is blocked for that long when they arrive.
   */
  async receive(request: Request, claimMs?: number): Promise<Received> {
    const { receive } = request.body as ReceiveBody;
    const isDelegated = this.isPolling || ((claimMs !== undefined || receive.ahead !== undefined) && this.canDelegate);
    if (isDelegated) {
      const received = await this.#delegate(request, claimMs);
      this.#hasThreadConnected ||= received !== undefined;
      if (received) return received;
      request.signal?.throwIfAborted();

      // Repeating it here reports the error, or succeeds with the application's own `fetch` configuration.
      this.#delegatedUntil = 0;
      this.#threadFailedAt = performance.now();
    }

    // During a block, nothing would release the jobs that this thread has leased ahead.
    delete receive.ahead;
    return { ...(await poll(this.#nodes, request, this.#pages, () => performance.now())), isRepeat: isDelegated };
  }

  /** Call it regularly. A pause of more than `limitMs` between calls counts as a block. */
  recordTurn(limitMs: number): void {
    const now = performance.now();
    if (now - this.#turnAt > limitMs) this.#delegatedUntil = now + DELEGATION_MS;

    this.#turnAt = now;
    this.recordProgress();
  }

  /** Has the thread send a request at its interval, for as long as the event loop is blocked. */
  setHeartbeat(heartbeat: Heartbeat): void {
    if (thread) this.#channel.port1.postMessage(heartbeat);
  }

  recordProgress(): void {
    this.#progressAt[0] = performance.now();
  }

  close(): void {
    this.#channel.port1.close();
  }

  /** Returns nothing if the thread's request has failed. */
  async #delegate({ signal, ...request }: Request, claimMs: number | undefined): Promise<Received | undefined> {
    signal?.throwIfAborted();
    const port = this.#channel.port1;
    const id = ++this.#lastId;
    const delegation: Delegation = { id, request, claimMs, claimed: new Int32Array(new SharedArrayBuffer(4)) };
    port.postMessage(delegation);

    // The thread's reply is awaited even after an abort, because it may already have messages.
    const hangUp = (): void => {
      port.postMessage({ hangUp: id });
    };
    signal?.addEventListener("abort", hangUp);
    const received = await new Promise<Received | undefined>((resolve) => this.#replies.set(id, resolve));
    this.#replies.delete(id);
    signal?.removeEventListener("abort", hangUp);

    if (!received) return undefined;
    received.shareAck = (index, ack) => {
      port.postMessage({ id, index, ack } satisfies SharedAck);
    };
    return claim(delegation) ? received : { ...received, body: { ...received.body, messages: [] } };
  }
}

/** Workers also run without the thread, as where Node.js has no permission to start one. */
function startThread(): void {
  const giveUp = (error: unknown): void => {
    thread = null;
    warn(`leases are not renewed while handlers block the event loop: ${String(error)}`);
  };

  try {
    // The application's flags and preloaded modules are not meant for this thread.
    thread = new Thread(THREAD_SOURCE, { eval: true, execArgv: [], env: { ...process.env, NODE_OPTIONS: "" } });
    thread.on("error", giveUp).unref();
  } catch (error) {
    giveUp(error);
  }
}

const DELEGATION_MS = 600_000;

/** `null` if it has failed. */
let thread: Thread | null | undefined;
