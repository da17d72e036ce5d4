/**
 * Sends the parent's requests through a child, for an app that reaches the broker only with its own `fetch`, dispatcher
 * or TLS settings. That child runs no jobs, so nothing blocks it.
 */

import { setTimeout as sleep } from "node:timers/promises";

import type { HttpRequest, HttpResponse } from "../http.js";
import { Nodes } from "../nodes.js";
import { Timeout } from "../timeout.js";
import { WorkerError } from "./arguments.js";
import { FAILURES_MAX, RESTART_PAUSE_MS } from "./pool.js";
import type { RelayedResponse, Settings } from "./protocol.js";
import { EXIT_MS } from "./runner-state.js";
import type { Subprocess } from "./subprocess.js";

export class RelayedNodes extends Nodes {
  /** Ends each request in flight, by its id. */
  readonly #pending = new Map<number, (outcome: Omit<RelayedResponse, "type" | "id">) => void>();
  #lastId = 0;
  #child: Subprocess | undefined;
  #isClosed = false;

  constructor(settings: Settings["nodes"]) {
    super({ urls: settings.urls, token: "" });
    Object.assign(this, settings);
  }

  /** Keeps a child running until `close`. Rejects if none can start. */
  async run(spawn: () => Subprocess): Promise<void> {
    for (let failures = 0; !this.#isClosed;) {
      const child = spawn();
      this.#child = child;
      child.onMessages = (messages) => {
        for (const message of messages) if (message.type === "response") this.#pending.get(message.id)?.(message);
      };

      failures = (await child.hello) ? 0 : failures + 1;
      const { text } = await child.ended;
      this.#child = undefined;
      for (const end of this.#pending.values()) end({ error: { message: `the relay process ended with ${text}` } });
      if (failures === FAILURES_MAX) throw new WorkerError(START_PROBLEM);
      await sleep(RESTART_PAUSE_MS);
    }
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#child?.exit(EXIT_MS);
    await this.#child?.ended;
  }

  override exchange(url: string, request: HttpRequest, limitMs: number, signal?: AbortSignal): Promise<HttpResponse> {
    const id = ++this.#lastId;
    const child = this.#child;
    if (!child) return Promise.reject(new Error("the relay process is being replaced"));

    return new Promise((resolve, reject) => {
      const giveUp = (): void => this.#pending.get(id)?.({ error: { message: "timed out" } });
      const timeout = new Timeout(limitMs, giveUp);
      signal?.addEventListener("abort", giveUp);

      this.#pending.set(id, ({ response, error }) => {
        this.#pending.delete(id);
        timeout.clear();
        signal?.removeEventListener("abort", giveUp);
        if (!response) reject(Object.assign(new Error(), error));
        else resolve({ ...response, header: (name) => (name === "retry-after" ? response.retryAfter : undefined) });
      });

      // Before its hello, the app may not have set up its transport.
      void child.hello.then(() => {
        if (this.#pending.has(id)) child.send({ type: "request", id, url, request, limitMs });
      });
    });
  }
}

const START_PROBLEM =
  "the process that relays the requests cannot start; it imports the app too, so that must not bind a fixed port";
