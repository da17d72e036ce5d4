/** The steps of a task that is called directly. They need no broker: children run at once, and nothing sleeps. */

import { AsyncLocalStorage } from "node:async_hooks";

import { isError } from "../../checks.js";
import type { Client } from "../../client/index.js";
import { shared } from "../../copies.js";
import { Reject } from "../../errors.js";
import { Publish } from "../../message.js";
import { summarize } from "../../runner/failure.js";
import { storable } from "../../runner/settlement.js";
import { inheritTags } from "../../tags.js";
import type { Job } from "../../views.js";
import { errorOf, JobHandle } from "../job.js";
import { directCallError } from "../remote.js";
import { blankJob, readStatuses } from "../statuses.js";
import { wrap, type Codec } from "../store/codec.js";
import type { RunningJob } from "../task.js";
import type { Host, Signal, Start } from "./host.js";
import { Refusal } from "./refusal.js";
import { NOTHING_SAVED, type Read } from "./saved/index.js";
import type { Save } from "./saved/pending.js";

export class DirectCall implements Host {
  /** Set before the function is called. */
  job!: RunningJob;
  functions: readonly object[] = [];
  isInFunction = true;
  readonly isCaller = true;
  readonly followUps = 0;
  readonly skipsDelays = true;
  readonly codec: Codec;
  readonly owner = {};
  /** The values of middleware, which the children get too. */
  readonly provided: unknown;
  /** Only a child has any. */
  readonly tags: readonly string[];
  readonly #client: Client;
  readonly #children = new Map<string, InlineJob>();
  readonly #signals = suppliedSignals.getStore();
  /** The step that has used each signal. */
  readonly #users = new Map<string, string>();

  constructor(client: Client, codec: Codec, provided: unknown, tags: readonly string[]) {
    this.codec = codec.inMemory();
    this.#client = client;
    this.provided = provided;
    this.tags = tags;
  }

  persist<T>(_action: string, request: () => Promise<T>): Promise<T> {
    return request();
  }

  read(): Promise<Read> {
    return Promise.resolve(NOTHING_SAVED);
  }

  write({ used_signals = {} }: Save): Promise<void> {
    for (const [signal, step] of Object.entries(used_signals)) this.#users.set(signal, step);
    return Promise.resolve();
  }

  isOutOfTime(): boolean {
    return false;
  }

  throwIfStopped(): void {
    // Nothing stops a direct call.
  }

  close(): void {
    // It has no requests to end.
  }

  async start({ child, inputs, options }: Start): Promise<string[]> {
    const { producer, call } = child;
    if (!call) throw directCallError(child.name);

    // An invalid input fails the parent, as it does in a job.
    const payloads = await producer.encodeInputs(inputs);
    const encoder = await producer.encoderFor(this.#client, options);
    for (const payload of payloads) encoder.encode(payload, options);
    const tags = inheritTags(child.name, this.tags, options.tags, Refusal);

    const ids = [];
    for (const input of inputs) {
      const end = await call(input, this.provided, tags).then((result) => successOf(result, child.codec), deathOf);
      const id = `inline-${this.#children.size + 1}`;
      this.#children.set(id, new InlineJob(this.#client, { ...blankJob(id), topic: child.name, attempts: 1, ...end }));
      ids.push(id);
    }
    return ids;
  }

  handleOf(id: string): JobHandle {
    return this.#children.get(id) as InlineJob;
  }

  readSignal(name: string): Promise<Signal | undefined> {
    const text = this.#signals?.get(name);
    if (text === undefined) return Promise.resolve(undefined);
    return Promise.resolve({ value: wrap(JSON.parse(text)), used_by: this.#users.get(name) ?? null });
  }

  haveAllEnded(): Promise<boolean> {
    // `statusesOf` waits for them.
    return Promise.resolve(true);
  }

  async statusesOf(jobs: readonly JobHandle[], timeoutMs: number): Promise<Job[]> {
    await Promise.allSettled(jobs.map((job) => job.result({ timeoutMs })));

    const ids = jobs.filter((job) => !(job instanceof InlineJob)).map(({ id }) => id);
    const stored = await readStatuses(this.#client, ids);
    return jobs.map((job) =>
      job instanceof InlineJob ? { ...job.end, result: wrap(job.end.result) } : (stored.shift() as Job),
    );
  }
}

/** A child that has run inside a direct call. No broker knows it. */
class InlineJob extends JobHandle {
  readonly end: Job;

  constructor(client: Client, end: Job) {
    super(client, end.id);
    this.end = end;
  }

  override status(): Promise<Job> {
    return Promise.resolve(this.end);
  }

  override result(): Promise<unknown> {
    const error = errorOf(this.end);
    return error ? Promise.reject(error) : Promise.resolve(this.end.result);
  }

  protected override get client(): Client {
    throw new TypeError("a child of a direct call has already ended, and has only `status` and `result`");
  }
}

function successOf(result: unknown, codec: Codec): Partial<Job> {
  try {
    return { ...DONE, result: result === undefined || result instanceof Publish ? null : storable(result, codec) };
  } catch (error) {
    return { ...DONE, result: null, result_error: isError(error) ? error.message : String(error) };
  }
}

function deathOf(error: unknown): Partial<Job> {
  return { ...DEAD, cause: error instanceof Reject ? "rejected" : "nacked", last_error: summarize(error) };
}

/** The JSON of the signals that `withSignals` supplies, by name. */
export const suppliedSignals = shared("suppliedSignals", () => new AsyncLocalStorage<Map<string, string>>());

const DONE = { state: "acked", state_name: "done" } as const;
const DEAD = { state: "dead", state_name: "dead" } as const;
