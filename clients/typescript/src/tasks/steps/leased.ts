/** The requests of the steps of a leased job. */

import { nodesOf, type Client } from "../../client/index.js";
import { pathOfId } from "../../client/jobs.js";
import type { Log } from "../../dispatcher/log.js";
import { InvalidRequestError, RefusedError, StaleLeaseError } from "../../errors.js";
import { encodeBatch, type Outgoing } from "../../message.js";
import { BATCH_BYTES_MAX, path, send, type Request } from "../../request.js";
import { currentAttempt, type Attempt } from "../../runner/attempt.js";
import { StepRequests } from "../../runner/step-requests.js";
import { inheritTags } from "../../tags.js";
import type { Job } from "../../views.js";
import type { Encoded } from "../encoder.js";
import { JobHandle, type Progress, type ResultReader } from "../job.js";
import { pathOfSignals } from "../signals.js";
import { progressRequest, readStatuses } from "../statuses.js";
import type { Codec, Owner } from "../store/codec.js";
import type { RunningJob } from "../task.js";
import { ancestorOf, ANCESTORS } from "./children.js";
import type { Host, Signal, Start } from "./host.js";
import { Refusal } from "./refusal.js";
import { NOTHING_SAVED, type Read, type ReadQuery } from "./saved/index.js";
import type { Save } from "./saved/pending.js";

interface Options {
  log: Log;
  codec: Codec;
  skipsDelays: boolean;
  graceMs: number;
}

export class LeasedJob implements Host {
  readonly skipsDelays: boolean;
  readonly codec: Codec;
  readonly #client: Client;
  readonly #attempt: Attempt;
  readonly #requests: StepRequests;
  readonly #graceMs: number;
  /** The number of its saves and starts. */
  #writes = 0;
  /** The broker takes a start for a repeat if a later one has overtaken it, so they are sent one at a time. */
  #starting: Promise<unknown> = Promise.resolve();

  constructor(client: Client, attempt: Attempt, { log, codec, skipsDelays, graceMs }: Options) {
    this.codec = codec;
    this.#graceMs = graceMs;
    this.skipsDelays = skipsDelays;
    this.#client = client;
    this.#attempt = attempt;
    this.#requests = new StepRequests(client, attempt, log);
  }

  get isInFunction(): boolean {
    return this.#attempt.isInFunction;
  }

  get isCaller(): boolean {
    return currentAttempt.getStore() === this.#attempt;
  }

  get job(): RunningJob {
    return this.#attempt.job;
  }

  get owner(): Owner {
    return this.#attempt.message;
  }

  get functions(): readonly object[] {
    return this.#attempt.task.functions;
  }

  get followUps(): number {
    return this.#attempt.followUps?.size ?? 0;
  }

  readonly leaveFunction = (): void => {
    this.#attempt.leaveFunction();
  };

  readonly confirmLease = (): Promise<void> | undefined => this.#requests.confirmLease();

  beginStep(hasUnsavedWork: () => boolean): void {
    this.#requests.beginStep(hasUnsavedWork);
  }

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

  persist<T>(action: string, request: () => Promise<T>): Promise<T> {
    return this.#requests.persist(action, request);
  }

  async read(query: ReadQuery): Promise<Read> {
    const { id, group, cause } = this.#attempt.fields;
    if (cause === "first") return NOTHING_SAVED;

    const request: Request = { method: "GET", path: `${pathOfId(id)}/saved`, query: { group, ...query } };
    const saved = await this.#requests.send<Read & { complete: boolean }>("read its steps", request);
    if (saved.complete) return saved;
    throw new Refusal("retention has removed a part of the job's history, so it cannot resume; enqueue it again");
  }

  async write(save: Save, queued: () => Save[]): Promise<void> {
    const { topic, group, receipt_handle } = this.#attempt.fields;
    // The number keeps a request that the network has delayed from replacing a later value.
    const body = { ...save, number: ++this.#writes };
    const query = { group, receipt_handle, settle: "save" };
    const later = (): object[] => queued().map((it, index) => ({ ...it, number: this.#writes + 1 + index }));
    try {
      await this.#requests.send("save a step", { method: "POST", path: path(topic, "ack"), query, body }, later);
    } catch (error) {
      throw this.#explain(error);
    }
    if (save.advanced) this.#attempt.advance();
  }

  async start(start: Start): Promise<string[] | undefined> {
    try {
      const jobs = await this.#encode(start);
      const starting = this.#starting.then(() => {
        const number = ++this.#writes;
        const { producer, client } = start.child;
        return this.#requests.persist("start its children", () =>
          producer.publishMany(client, jobs, (messages) => this.#sendStart(start, number, messages)),
        );
      });
      this.#starting = starting.catch(() => undefined);
      return await starting;
    } catch (error) {
      const isTooLarge = error instanceof InvalidRequestError && (error.status ?? 413) === 413;
      if (isTooLarge) throw new Refusal(`the inputs of the step "${start.name}" exceed a limit: ${error.problem}`);
      throw this.#explain(error);
    }
  }

  handleOf(id: string, task: ResultReader = { codec: this.codec }): JobHandle {
    return new JobHandle(this.#client, id, task);
  }

  async readSignal(name: string): Promise<Signal | undefined> {
    const { id, group } = this.#attempt.fields;
    const onRounded = (digits: string): never => {
      const problem = `JavaScript cannot hold the integer ${digits.slice(0, 40)} in the signal "${name}"`;
      throw new Refusal(`${problem}; send it as a string`);
    };
    const request: Request = { method: "GET", path: pathOfSignals(id), query: { group, name }, onRounded };
    return (await this.#requests.send<{ signals: Signal[] }>("read a signal", request)).signals[0];
  }

  async haveAllEnded(): Promise<boolean> {
    const { id, group } = this.#attempt.fields;
    const request = progressRequest(id, group);
    const { ended, total } = await this.#requests.send<Progress>("count the jobs that it waits for", request);
    return ended === total;
  }

  /** It reads as the worker, because the broker wakes the job by what the worker may see. */
  statusesOf(jobs: readonly JobHandle[]): Promise<Job[]> {
    const ids = jobs.map(({ id }) => id);
    return this.#requests.persist("read the jobs that it waits for", () =>
      readStatuses(this.#client, ids, this.#requests.signal),
    );
  }

  /** Adds what the children inherit. */
  async #encode({ name, child, inputs, options }: Start): Promise<Encoded[]> {
    const { fields, message, task, urls } = this.#attempt;
    const { producer, client } = child;
    producer.checkNodes(client, urls);
    const tags = inheritTags(child.name, message.tags, options.tags, Refusal);
    const payloads = await producer.encodeInputs(inputs);

    const encoder = await producer.encoderFor(client, options, (read) => this.persist(`look up ${child.name}`, read));
    const missingKey = encoder.missingKey(options);
    if (missingKey) throw new Refusal(missingKey);
    const key = options.key ?? (encoder.hasExclusiveKeys ? undefined : message.key);
    const encoded = payloads.map((payload) => encoder.encode(payload, { ...options, tags, key }));

    const ancestors = message.headers[ANCESTORS]?.split(",") ?? [];
    if (task.hasExclusiveKeys && message.key) ancestors.push(ancestorOf(fields.topic, message.key));
    if (encoder.hasExclusiveKeys && encoded.some(({ key }) => key && ancestors.includes(ancestorOf(child.name, key)))) {
      const problem = `the step "${name}" starts a job with the key of its ancestor, which would wait for it`;
      throw new Refusal(`${child.name}: ${problem}; give the child another key`);
    }

    const headers = { "mortarmq-parent": fields.id, ...(ancestors.length > 0 && { [ANCESTORS]: ancestors.join() }) };
    return encoded.map((job) => ({ ...job, headers: { ...job.headers, ...headers } }));
  }

  async #sendStart({ name, digest, child }: Start, number: number, jobs: Outgoing[]): Promise<string[] | undefined> {
    const { topic, group, receipt_handle } = this.#attempt.fields;
    try {
      const { ids } = await send<{ ids: string[] }>(nodesOf(this.#client), {
        method: "POST",
        path: path(topic, "start"),
        query: { group },
        body: { receipt_handle, number, name, digest, topic: child.name, messages: encodeBatch(jobs) },
        span: { topic: child.name },
        sizeMax: BATCH_BYTES_MAX,
        // A move of the topics can take long, and the job must not hold its slot meanwhile.
        finalCode: "BACKPRESSURE",
        hasConnected: true,
        signal: this.#requests.signal,
      });
      return ids;
    } catch (error) {
      if (error instanceof RefusedError && error.subcode === "TOPICS_MOVING") return undefined;
      throw error;
    }
  }

  /** Stops the job if the broker has refused its lease, and returns the error to throw. */
  #explain(error: unknown): unknown {
    if (error instanceof StaleLeaseError) this.#attempt.interrupt("lost");
    return this.#attempt.stopReason ?? error;
  }
}

/** The last part of the grace period, in which a job begins no step. */
const GRACE_RESERVE = 0.2;
