/** The requests of the steps of a leased job. They outlast an outage, until the job must stop. */

import { CANCELLATION_MS } from "../../consumer/index.js";
import { nodesOf, type Client } from "../../client/index.js";
import { pathOfId } from "../../client/jobs.js";
import type { Log } from "../../dispatcher/log.js";
import { subjectOf } from "../../dispatcher/protocol.js";
import { InvalidRequestError, MortarMQError, Reject, StaleLeaseError } from "../../errors.js";
import { backOff } from "../../outage.js";
import { isFromProxy, isTransient, path, send, type Request } from "../../request.js";
import type { Attempt } from "../../runner/attempt.js";
import type { Job } from "../../views.js";
import { JobHandle } from "../job.js";
import type { Child } from "../producer.js";
import { readStatuses } from "../statuses.js";
import type { ChildOptions } from "../step.js";
import type { Host } from "./attempt.js";
import { sha256 } from "./saved.js";

interface SavedResponse {
  values: Record<string, unknown>;
  complete: boolean;
  replay?: number;
}

export class LeasedJob implements Host {
  readonly skipsDelays: boolean;
  readonly #client: Client;
  readonly #attempt: Attempt;
  readonly #log: Log;
  /** Aborts a little after the job's signal, so that a save on its way can still arrive. */
  readonly #requests = new AbortController();
  #saves = 0;
  /** Differs for each replay of the job, and is empty without one. `read` sets it. */
  #replay = "";

  constructor(client: Client, attempt: Attempt, { log, skipsDelays }: { log: Log; skipsDelays: boolean }) {
    this.skipsDelays = skipsDelays;
    this.#client = client;
    this.#attempt = attempt;
    this.#log = log;

    const abort = (): void => {
      this.#requests.abort(attempt.stopReason);
    };
    attempt.signal.addEventListener("abort", () => setTimeout(abort, CANCELLATION_MS / 2).unref());
  }

  get isInFunction(): boolean {
    return this.#attempt.isInFunction;
  }

  get isWorkerStopping(): boolean {
    return this.#attempt.isWorkerStopping;
  }

  readonly leaveFunction = (): void => {
    this.#attempt.leaveFunction();
  };

  throwIfStopped(): void {
    this.#attempt.throwIfStopped();
  }

  close(): void {
    this.#requests.abort();
  }

  async read(): Promise<Record<string, unknown>> {
    const { id, group, cause } = this.#attempt.fields;
    if (cause === "first") return {};

    const request: Request = { method: "GET", path: `${pathOfId(id)}/saved`, query: { group } };
    const saved = await this.#send<SavedResponse>("read its steps", request);
    this.#replay = String(saved.replay ?? "");
    if (saved.complete) return saved.values;
    throw new Reject("retention has removed a part of the job's history, so it cannot resume; enqueue it again");
  }

  async write(values: Record<string, unknown>): Promise<void> {
    const { topic, group, receipt_handle } = this.#attempt.fields;
    // The number keeps a request that the network has delayed from replacing a later value.
    const body = { values, number: ++this.#saves };
    const query = { group, receipt_handle, settle: "save" };
    try {
      await this.#send("save a step", { method: "POST", path: path(topic, "ack"), query, body });
    } catch (error) {
      if (error instanceof StaleLeaseError) this.#attempt.interrupt("lost");
      throw this.#attempt.stopReason ?? error;
    }
  }

  async enqueue(name: string, child: Child, inputs: readonly unknown[], options: ChildOptions): Promise<string[]> {
    const { fields, message, urls } = this.#attempt;
    const { producer, client } = child;
    producer.checkNodes(client, urls);
    const encoded = await producer.encodeMany(inputs, options);
    // The broker cancels a child with its parent only if the child names it.
    const jobs = encoded.map((job) => ({ ...job, headers: { ...job.headers, "mortarmq-parent": fields.id } }));

    const isKeyTaken = child.name === fields.topic && child.hasExclusiveKeys && Boolean(message.key);
    if (isKeyTaken && jobs.some(({ key }) => key === message.key)) {
      throw new Reject(`a child of the step "${name}" has the same key and task as its parent, and would displace it`);
    }

    // A replay and another group run the job under the same id, and need children of their own.
    const idempotencyKey = sha256([fields.id, fields.group, this.#replay, name].join("\n"));
    const identity = { idempotencyKey, signal: this.#requests.signal };
    try {
      return await this.#persist("enqueue its children", () => producer.publishMany(client, jobs, identity));
    } catch (error) {
      const isTooLarge = error instanceof InvalidRequestError && (error.status ?? 413) === 413;
      throw isTooLarge ? new Reject(`the inputs of the step "${name}" exceed a limit: ${error.problem}`) : error;
    }
  }

  handleOf(id: string): JobHandle {
    return new JobHandle(this.#client, id);
  }

  /** It reads as the worker, because the broker wakes the job by what the worker may see. */
  statusesOf(jobs: readonly JobHandle[]): Promise<Job[]> {
    const ids = jobs.map(({ id }) => id);
    return this.#persist("read the jobs that it waits for", () =>
      readStatuses(this.#client, ids, this.#requests.signal),
    );
  }

  #send<T>(action: string, request: Request): Promise<T> {
    const options = { hasConnected: true, signal: this.#requests.signal };
    return this.#persist(action, () => send<T>(nodesOf(this.#client), { ...request, ...options }));
  }

  async #persist<T>(action: string, request: () => Promise<T>): Promise<T> {
    const { fields } = this.#attempt;
    const warn = (text: string): void => {
      this.#log.warn(`${subjectOf(fields)} ${text}`, fields);
    };

    for (;;) {
      try {
        return await request();
      } catch (error) {
        if (!isOutage(error)) throw error;
        await backOff(nodesOf(this.#client), { action, error, warn, signal: this.#requests.signal });
      }
    }
  }
}

/** An enqueue takes a response that is not a broker's for a wrong URL, but this URL has just delivered the job. */
function isOutage(error: unknown): error is MortarMQError {
  return isTransient(error) || (error instanceof MortarMQError && isFromProxy(error));
}
