/** The steps of one attempt: which of them run, and when the job is suspended. It does I/O only through its `Host`. */

import { setImmediate as nextTurn } from "node:timers/promises";

import {
  checkFlag,
  checkNames,
  checkNoOptions,
  DELAY_MAX_MS,
  isTimestamp,
  TIMESTAMP_WARNING,
  warn,
} from "../../checks.js";
import { idOf } from "../../client/jobs.js";
import { RELEASE, type Settlement } from "../../dispatcher/protocol.js";
import { Reject } from "../../errors.js";
import type { Job } from "../../views.js";
import { JobHandle } from "../job.js";
import { copyAsJson } from "../json.js";
import { BATCH_MAX, CHILD_OPTIONS, childOf, type Child } from "../producer.js";
import { isOver } from "../statuses.js";
import type { ChildOptions, Step, StepWaitOptions } from "../step.js";
import { enclosure } from "./enclosure.js";
import { findOutcomes, outcomeOf, restore, setOutcomes, type Outcome } from "./outcomes.js";
import { asPlain, checkName, derivedName, SavedValues, WAITING_FOR, type Storage } from "./saved.js";

/** A leased job, or a direct call. */
export interface Host extends Storage {
  /** False before and after the task's function, as in middleware. */
  readonly isInFunction: boolean;
  readonly isWorkerStopping: boolean;
  /** Whether a sleep is over as soon as its job runs again. */
  readonly skipsDelays: boolean;
  /** Stops waiting for the task's function. Absent if the job cannot be suspended. */
  readonly leaveFunction?: () => void;
  throwIfStopped(): void;
  /** Ends the requests that are still on their way. */
  close(): void;
  /** Returns the ids of the children. A repeat for the same name returns the same ones. */
  enqueue(name: string, child: Child, inputs: readonly unknown[], options: ChildOptions): Promise<string[]>;
  handleOf(id: string): JobHandle;
  /** The statuses of jobs, or of their successors. A host that cannot suspend waits up to `timeoutMs` for their ends. */
  statusesOf(jobs: readonly JobHandle[], timeoutMs: number): Promise<Job[]>;
}

export class Steps implements Step {
  readonly #host: Host;
  readonly #saved: SavedValues;
  /** Whether each name of this attempt belongs to a step, or to `save`. */
  readonly #names = new Map<string, "step" | "save">();
  readonly #running = new Set<Promise<unknown>>();
  /** The name of the sleep or wait that is in progress. */
  #waiting: string | undefined;
  /** The last wait, until the function goes past it. A failure that ends the attempt is thus read again next time. */
  #unsavedWait: { name: string; json: Buffer; hasError: boolean } | undefined;
  /** The save of the last wait with an error. No step may act on an error that a later run might not get. */
  #savingError: Promise<void> | undefined;
  #suspension: Settlement | undefined;

  constructor(host: Host) {
    this.#host = host;
    this.#saved = new SavedValues(host);
  }

  async run<T>(name: string, action: () => unknown): Promise<T> {
    if (typeof action !== "function" || arguments.length > 2) {
      throw new TypeError("expected the name of a step, and then a function without arguments");
    }
    return this.#step(name, "step", async () => {
      const saved = this.#saved.find(name, "value");
      if (saved) return saved.value;
      if (this.#host.isWorkerStopping) return this.#suspend(RELEASE);

      const result = await enclosure.run(this, action);
      // A function that was told to stop may have returned without doing its work.
      this.#host.throwIfStopped();
      const value = toJson(name, result);
      await this.#store(name, asPlain(value));
      return value;
    });
  }

  async sleep(name: string, delayMs: number): Promise<void> {
    checkNoOptions(arguments[2]);
    // A delay that is computed from a date is negative once the job resumes.
    if (!Number.isFinite(delayMs) || delayMs > DELAY_MAX_MS) {
      throw new RangeError(`delayMs must be a number of at most ${DELAY_MAX_MS}, not ${delayMs}`);
    }
    if (isTimestamp(delayMs)) warn(TIMESTAMP_WARNING);

    return this.#waitingStep(name, () => {
      const now = Date.now();
      const saved = this.#saved.find(name, "sleep")?.until_ms;
      const isSkipped = saved !== undefined && saved > now && this.#host.skipsDelays;
      const until = isSkipped ? now : (saved ?? now + Math.ceil(delayMs));

      if (until !== saved) this.#saved.set(name, { $step: "sleep", until_ms: until });
      if (until <= now || !this.#host.leaveFunction) return undefined;
      return this.#suspend({ action: "postpone", delay_ms: until - now });
    });
  }

  async start<T>(name: string, task: unknown, ...[input, options, surplus]: unknown[]): Promise<JobHandle<T>> {
    checkNoOptions(surplus);
    const [job] = await this.map<T>(name, task, [input], options as ChildOptions | undefined);
    return job as JobHandle<T>;
  }

  async map<T>(
    name: string,
    task: unknown,
    inputs: readonly unknown[],
    options: ChildOptions = {},
  ): Promise<JobHandle<T>[]> {
    checkNoOptions(arguments[4]);
    checkNames(options, CHILD_OPTIONS, "the options of a child");
    const child = childOf(task);
    checkCount(name, inputs);

    const ids = await this.#step<string[]>(name, "step", async () => {
      const saved = this.#saved.find(name, "children");
      if (saved) return saved.ids;
      if (this.#host.isWorkerStopping) return this.#suspend(RELEASE);

      // Even a job that was told to stop saves the ids, or its next run could enqueue a second set.
      const ids = await this.#host.enqueue(name, child, inputs, options);
      await this.#store(name, { $step: "children", ids });
      return ids;
    });
    return ids.map((id) => this.#host.handleOf(id) as JobHandle<T>);
  }

  async wait<T>(name: string, given: JobHandle | readonly JobHandle[], options: StepWaitOptions = {}): Promise<T> {
    checkNames(options, ["timeoutMs", "returnExceptions"]);
    const { timeoutMs = Infinity, returnExceptions = false } = options;
    checkFlag("returnExceptions", returnExceptions);
    if (!(timeoutMs >= 0)) throw new RangeError(`timeoutMs must be at least 0, not ${timeoutMs}`);

    const jobs: unknown[] = Array.isArray(given) ? given : [given];
    if (!jobs.every((job) => job instanceof JobHandle)) {
      throw new TypeError("step.wait takes a job or an array of jobs; is an `await` missing?");
    }
    checkCount(name, jobs);

    const ids = jobs.map(({ id }) => id);
    const outcomes = await this.#waitingStep<Outcome[]>(
      name,
      () => findOutcomes(this.#saved, name, ids) ?? this.#checkJobs(name, jobs, timeoutMs),
    );
    const results = outcomes.map(restore);
    const failed = outcomes.findIndex((outcome) => "error" in outcome);
    if (failed >= 0 && !returnExceptions) throw results[failed];
    return (Array.isArray(given) ? results : results[0]) as T;
  }

  async save(name: string, value: unknown): Promise<void> {
    checkNoOptions(arguments[2]);
    const copy = asPlain(toJson(name, value));
    const isInsideStep = enclosure.getStore() === this;

    return this.#step(name, "save", async () => {
      this.#saved.find(name, "value");
      await this.#store(name, copy);
      return this.#host.isWorkerStopping && !isInsideStep ? this.#suspend(RELEASE) : undefined;
    });
  }

  async load<T>(name: string): Promise<T | undefined> {
    if (arguments.length > 1) throw new TypeError("step.load takes only a name; write `?? value` for a default");
    checkName(name);
    if (this.#isSuspended()) return forever();
    this.#checkCaller();

    await this.#saved.load();
    return this.#saved.find(name, "value")?.value as T | undefined;
  }

  progress(value: unknown): void {
    this.#saved.report(toJson("progress", value));
  }

  /**
   * Call it when the function has ended or was left. It waits for the running steps, and stores what is pending.
   *
   * @returns The settlement of the job, if a step has suspended it.
   */
  async finish(): Promise<Settlement | undefined> {
    await this.#untilIdle();
    const closing = this.#saved.close();
    // Without a suspension, nothing depends on what is pending.
    await (this.#suspension ? closing : atMost(LAST_SAVE_MS, closing));
    this.#host.close();
    return this.#suspension;
  }

  /** Returns the outcomes of the jobs, or suspends this one until they have ended. */
  async #checkJobs(name: string, jobs: JobHandle[], timeoutMs: number): Promise<Outcome[] | typeof SUSPENDED> {
    const sinceName = derivedName(name, "since");
    const savedSince = this.#saved.get(sinceName) as number | undefined;
    const since = savedSince ?? Date.now();

    const statuses = await this.#host.statusesOf(jobs, timeoutMs);
    const waitedMs = Date.now() - since;
    const until = statuses.filter((job) => !isOver(job)).map(idOf);
    if (until.length === 0 || waitedMs >= timeoutMs || !this.#host.leaveFunction) {
      const outcomes = jobs.map(({ id }, index) => outcomeOf(id, statuses[index] as Job));
      // The function may change the results that it gets, so their JSON is taken now.
      const json = JSON.stringify(outcomes);
      this.#unsavedWait = { name, json: Buffer.from(json), hasError: outcomes.some((it) => "error" in it) };
      return JSON.parse(json) as Outcome[];
    }

    const ids = statuses.map(idOf);
    if (savedSince === undefined) this.#saved.set(sinceName, since);
    if (String(this.#saved.get(WAITING_FOR)) !== String(ids)) this.#saved.set(WAITING_FOR, ids);

    // The broker usually wakes the job earlier, but forgets to if its node stops.
    const delayMs = Math.min(Math.max(waitedMs / 4, CHECK_MIN_MS), CHECK_MAX_MS, timeoutMs - waitedMs);
    return this.#suspend({ action: "postpone", delay_ms: Math.ceil(delayMs), until });
  }

  /** A job has one delay, so it can be in only one sleep or wait. */
  async #waitingStep<T>(name: string, perform: () => unknown): Promise<T> {
    if (this.#waiting !== undefined) {
      throw new Error(`the job cannot sleep or wait in "${this.#waiting}" and in "${name}" at once`);
    }
    this.#waiting = name;
    try {
      return await this.#step(name, "step", perform);
    } finally {
      this.#waiting = undefined;
    }
  }

  /** Calls `perform` when the saved values are loaded. It returns the step's value, or `SUSPENDED`. */
  async #step<T>(name: string, use: "step" | "save", perform: () => unknown): Promise<T> {
    checkName(name);
    if (this.#isSuspended()) return forever();
    this.#checkCaller();
    this.#claim(name, use);

    const running = Promise.all([this.#saved.load(), this.#savingError]).then(() => {
      this.#host.throwIfStopped();
      return perform();
    });
    this.#running.add(running);
    const value = await running.finally(() => this.#running.delete(running));
    return value === SUSPENDED ? forever() : (value as T);
  }

  #claim(name: string, use: "step" | "save"): void {
    const caller = enclosure.getStore();
    if (caller === "idempotent") {
      throw new Error(`the step "${name}" is inside an idempotent function, whose rollback would not undo it`);
    }
    if (caller === this && use === "step") throw new Error(`the step "${name}" is inside the function of another`);

    const earlier = this.#names.get(name);
    if (earlier === "step" || (earlier && use === "step")) throw new Error(`the job uses the name "${name}" twice`);
    this.#names.set(name, use);

    const passed = this.#unsavedWait;
    if (!passed || caller === this) return;
    this.#unsavedWait = undefined;
    setOutcomes(this.#saved, passed.name, passed.json);
    if (passed.hasError) this.#savingError = this.#saved.flush();
  }

  /** The function of a running step goes on until it has finished. */
  #isSuspended(): boolean {
    return this.#suspension !== undefined && !this.#isInRunningStep();
  }

  #isInRunningStep(): boolean {
    return enclosure.getStore() === this && this.#running.size > 0;
  }

  #checkCaller(): void {
    this.#host.throwIfStopped();
    if (this.#host.isInFunction || this.#isInRunningStep()) return;
    throw new Error("steps work only while the task's function runs, and not in middleware; is an `await` missing?");
  }

  #store(name: string, value: unknown): Promise<void> {
    this.#saved.set(name, value);
    return this.#saved.flush();
  }

  #suspend(settlement: Settlement): typeof SUSPENDED {
    this.#suspension ??= settlement;
    // The further turn lets the failure of a running step reach the function, and so fail the attempt.
    void this.#untilIdle()
      .then(() => nextTurn())
      .then(this.#host.leaveFunction);
    return SUSPENDED;
  }

  async #untilIdle(): Promise<void> {
    while (this.#running.size > 0) await Promise.allSettled(this.#running);
  }
}

/** A retry would repeat the step's work and fail in the same way, so the job is dead at once. */
function toJson(name: string, value: unknown): unknown {
  try {
    return copyAsJson(value ?? null, "value");
  } catch (error) {
    throw new Reject(`"${name}" cannot be saved: ${(error as Error).message}`);
  }
}

function checkCount(name: string, items: readonly unknown[]): void {
  if (!Array.isArray(items)) throw new TypeError(`the inputs of the step "${name}" must be an array`);
  if (items.length <= BATCH_MAX) return;
  throw new Reject(
    `the step "${name}" has ${items.length} jobs, and the limit is ${BATCH_MAX}; let children split them`,
  );
}

/** Nothing refers to this promise, so the suspended function is collected with it. */
function forever(): Promise<never> {
  return new Promise(() => undefined);
}

/** Waits for a promise for a limited time, and ignores its failure. */
function atMost(limitMs: number, promise: Promise<unknown>): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, limitMs);
    const end = (): void => {
      clearTimeout(timer);
      resolve();
    };
    promise.then(end, end);
  });
}

const SUSPENDED = Symbol("suspended");
/** The bounds on the delay after which a waiting job checks its jobs unasked. */
const CHECK_MIN_MS = 30_000;
const CHECK_MAX_MS = 15 * 60_000;
/** How long the last progress may delay a settlement. A full disk refuses saves, and needs the acks. */
const LAST_SAVE_MS = 5000;
