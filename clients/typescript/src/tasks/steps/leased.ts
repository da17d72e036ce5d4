/** The requests of the steps of a leased job. */

import type { Client } from "../../client/index.js";
import { pathOfId } from "../../client/jobs.js";
import type { Log } from "../../dispatcher/log.js";
import { InvalidRequestError, StaleLeaseError } from "../../errors.js";
import { path, type Request } from "../../request.js";
import type { Attempt } from "../../runner/attempt.js";
import { StepRequests } from "../../runner/step-requests.js";
import type { Job } from "../../views.js";
import { JobHandle } from "../job.js";
import type { Child } from "../producer.js";
import { readStatuses } from "../statuses.js";
import type { ChildOptions } from "../step.js";
import type { RunningJob } from "../task.js";
import { ancestorOf, ANCESTORS } from "./children.js";
import type { Host } from "./host.js";
import { Refusal } from "./refusal.js";
import { sha256 } from "./saved.js";

interface SavedResponse {
  values: Record<string, unknown>;
  complete: boolean;
  replay?: number;
}

interface Options {
  log: Log;
  skipsDelays: boolean;
  graceMs: number;
}

export class LeasedJob implements Host {
  readonly skipsDelays: boolean;
  readonly #client: Client;
  readonly #attempt: Attempt;
  readonly #requests: StepRequests;
  readonly #graceMs: number;
  #saves = 0;
  /** Differs for each replay of the job, and is empty without one. `read` sets it. */
  #replay = "";

  constructor(client: Client, attempt: Attempt, { log, skipsDelays, graceMs }: Options) {
    this.#graceMs = graceMs;
    this.skipsDelays = skipsDelays;
    this.#client = client;
    this.#attempt = attempt;
    this.#requests = new StepRequests(client, attempt, log);
  }

  get isInFunction(): boolean {
    return this.#attempt.isInFunction;
  }

  get job(): RunningJob {
    return this.#attempt.job;
  }

  get followUps(): number {
    return this.#attempt.followUps?.size ?? 0;
  }

  readonly leaveFunction = (): void => {
    this.#attempt.leaveFunction();
  };

  readonly confirmLease = (): Promise<void> | undefined => this.#requests.confirmLease();

  isOutOfTime(stepMs: number): boolean {
    const { stoppingSince } = this.#attempt;
    if (stoppingSince === undefined) return false;
    const leftMs = stoppingSince + this.#graceMs - performance.now();
    return leftMs <= Math.max(stepMs, GRACE_RESERVE * this.#graceMs);
  }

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
    throw new Refusal("retention has removed a part of the job's history, so it cannot resume; enqueue it again");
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
    const { fields, message, task, urls } = this.#attempt;
    const { producer, client } = child;
    producer.checkNodes(client, urls);
    const encoded = await producer.encodeMany(inputs, options, child.hasExclusiveKeys ? undefined : message.key);

    const ancestors = message.headers[ANCESTORS]?.split(",") ?? [];
    if (task.hasExclusiveKeys && message.key) ancestors.push(ancestorOf(fields.topic, message.key));
    if (child.hasExclusiveKeys && encoded.some(({ key }) => key && ancestors.includes(ancestorOf(child.name, key)))) {
      const problem = `the step "${name}" starts a job with the key of its ancestor, which would wait for it`;
      throw new Refusal(`${child.name}: ${problem}; give the child another key`);
    }

    // The broker cancels a child with its parent only if the child names it.
    const headers = { "mortarmq-parent": fields.id, ...(ancestors.length > 0 && { [ANCESTORS]: ancestors.join() }) };
    const jobs = encoded.map((job) => ({ ...job, headers: { ...job.headers, ...headers } }));

    // A replay and another group run the job under the same id, and need children of their own.
    const idempotencyKey = sha256([fields.id, fields.group, this.#replay, name].join("\n"));
    const identity = { idempotencyKey, signal: this.#requests.signal };
    try {
      return await this.#requests.persist("enqueue its children", () => producer.publishMany(client, jobs, identity));
    } catch (error) {
      const isTooLarge = error instanceof InvalidRequestError && (error.status ?? 413) === 413;
      throw isTooLarge ? new Refusal(`the inputs of the step "${name}" exceed a limit: ${error.problem}`) : error;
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

/** The last part of the grace period, in which a job begins no step. */
const GRACE_RESERVE = 0.2;
