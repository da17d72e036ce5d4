/** The requests of the steps of a leased job. */

import type { Client } from "../../client/index.js";
import { pathOfId } from "../../client/jobs.js";
import type { Log } from "../../dispatcher/log.js";
import { InvalidRequestError, Reject, StaleLeaseError } from "../../errors.js";
import { path, type Request } from "../../request.js";
import type { Attempt } from "../../runner/attempt.js";
import { StepRequests } from "../../runner/step-requests.js";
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
  readonly #requests: StepRequests;
  #saves = 0;
  /** Differs for each replay of the job, and is empty without one. `read` sets it. */
  #replay = "";

  constructor(client: Client, attempt: Attempt, { log, skipsDelays }: { log: Log; skipsDelays: boolean }) {
    this.skipsDelays = skipsDelays;
    this.#client = client;
    this.#attempt = attempt;
    this.#requests = new StepRequests(client, attempt, log);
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
    this.#requests.close();
  }

  async read(): Promise<Record<string, unknown>> {
    const { id, group, cause } = this.#attempt.fields;
    if (cause === "first") return {};

    const request: Request = { method: "GET", path: `${pathOfId(id)}/saved`, query: { group } };
    const saved = await this.#requests.send<SavedResponse>("read its steps", request);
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
      await this.#requests.send("save a step", { method: "POST", path: path(topic, "ack"), query, body });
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
      return await this.#requests.persist("enqueue its children", () => producer.publishMany(client, jobs, identity));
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
    return this.#requests.persist("read the jobs that it waits for", () =>
      readStatuses(this.#client, ids, this.#requests.signal),
    );
  }
}
