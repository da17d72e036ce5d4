/** The steps of one attempt: what each kind does. It does I/O only through its `Host`. */

import { types } from "node:util";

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
import { surround, type Middleware } from "../../runner/middleware.js";
import type { Job } from "../../views.js";
import { JobHandle } from "../job.js";
import { copyAsJson } from "../json.js";
import { CHILD_OPTIONS, childOf } from "../producer.js";
import { isOver } from "../statuses.js";
import type { ChildOptions, Step, StepOptions, StepWaitOptions } from "../step.js";
import { checkCount, digestOf } from "./children.js";
import { enclosure, type RunningStep } from "./enclosure.js";
import type { Host } from "./host.js";
import { findOutcomes, isPermanent, outcomeOf, restore, setOutcomes, type Outcome } from "./outcomes.js";
import { Refusal } from "./refusal.js";
import { Run, type Ending } from "./run.js";
import { encode, hiddenName, WAITING_FOR, type Forms, type SavedValues } from "./saved.js";
import type { Turn } from "./turns.js";

export class Steps implements Step {
  readonly #host: Host;
  readonly #run: Run;
  readonly #saved: SavedValues;

  constructor(host: Host) {
    this.#host = host;
    this.#run = new Run(host, this);
    this.#saved = this.#run.saved;
  }

  async run<T>(name: string, ...rest: unknown[]): Promise<T> {
    const [options, action] = (rest.length === 2 ? rest : [{}, ...rest]) as [StepOptions, unknown];
    if (typeof action !== "function" || typeof options !== "object" || rest.length > 2) {
      throw new TypeError("expected the name of a step, any options, and then a function without arguments");
    }
    checkNames(options, ["use"]);
    if (!["function", "undefined"].includes(typeof options.use)) throw new TypeError("use must be a middleware");

    return await this.#run.step<"value", T>(name, "value", async (turn, saved) => {
      if (saved) return this.#run.replay(turn, saved, saved.value);
      return this.#run.perform(turn, async () => {
        const value = await this.#call(turn.name, action as () => unknown, options.use);
        return { form: { $step: "value", value }, value, isAdvance: true };
      });
    });
  }

  async sleep(name: string, delayMs: number): Promise<void> {
    checkNoOptions(arguments[2]);
    // A delay that is computed from a date is negative once the job resumes.
    if (!Number.isFinite(delayMs) || delayMs > DELAY_MAX_MS) {
      throw new RangeError(`delayMs must be a number of at most ${DELAY_MAX_MS}, not ${delayMs}`);
    }
    if (isTimestamp(delayMs)) warn(TIMESTAMP_WARNING);
    await this.#sleep(name, Date.now() + Math.ceil(Math.max(delayMs, 0)));
  }

  async sleepUntil(name: string, time: Date): Promise<void> {
    checkNoOptions(arguments[2]);
    if (!(types.isDate(time) && time.getTime() - Date.now() <= DELAY_MAX_MS)) {
      throw new TypeError("the time of sleepUntil must be a valid Date within 100 years");
    }
    await this.#sleep(name, Math.max(time.getTime(), Date.now()));
  }

  async start<T>(name: string, task: unknown, ...[input, options, surplus]: unknown[]): Promise<JobHandle<T>> {
    checkNoOptions(surplus);
    const [job] = await this.#start<T>(name, task, [input], options as ChildOptions | undefined, "start");
    return job as JobHandle<T>;
  }

  async map<T>(
    name: string,
    task: unknown,
    inputs: readonly unknown[],
    options?: ChildOptions,
  ): Promise<JobHandle<T>[]> {
    checkNoOptions(arguments[4]);
    if (!Array.isArray(inputs)) throw new TypeError(`the inputs of the step "${name}" must be an array`);
    return await this.#start<T>(name, task, inputs, options, "map");
  }

  async wait<T>(name: string, given: JobHandle | readonly JobHandle[], options: StepWaitOptions = {}): Promise<T> {
    checkNames(options, ["timeoutMs", "returnExceptions"]);
    const { timeoutMs = Infinity, returnExceptions = false } = options;
    checkFlag("returnExceptions", returnExceptions);
    // A timeout that is computed from a date can be negative once the job resumes.
    if (!(timeoutMs >= -Infinity)) throw new RangeError(`timeoutMs must be a number, not ${timeoutMs}`);

    const jobs: unknown[] = Array.isArray(given) ? [...(given as unknown[])] : [given];
    if (!jobs.every((job) => job instanceof JobHandle)) {
      throw new TypeError("step.wait takes a job or an array of jobs; is an `await` missing?");
    }

    return await this.#run.step<"wait", T>(name, "wait", async (turn, saved) => {
      checkCount(turn.name, jobs);
      const ids = jobs.map(({ id }) => id);
      const outcomes = saved
        ? findOutcomes(this.#saved, turn.name, saved, ids)
        : await this.#check(turn, jobs, timeoutMs);
      // The function may change the results that it gets, so their JSON is taken now.
      const texts = outcomes.map((outcome) => JSON.stringify(outcome));
      const results = texts.map((text) => restore(JSON.parse(text) as Outcome));
      const errors = results.filter((_, index) => "error" in (outcomes[index] as Outcome));

      const ending: Ending =
        errors.length > 0 && !returnExceptions
          ? { error: errors[0] }
          : { value: Array.isArray(given) ? results : results[0] };
      const form = saved ?? (() => setOutcomes(this.#saved, turn.name, texts));
      return { ...ending, unsaved: await this.#run.defer(turn, form, errors, errors.filter(isPermanent)) };
    });
  }

  async save(name: string, value: unknown): Promise<void> {
    checkNoOptions(arguments[2]);
    await this.#run.save(name, () => toJson(name, value));
  }

  async load<T>(name: string): Promise<T | undefined> {
    if (arguments.length > 1) throw new TypeError("step.load takes only a name; write `?? value` for a default");
    return (await this.#run.load(name)) as T | undefined;
  }

  progress(value: unknown): void {
    try {
      this.#run.reporter.report(toJson("progress", value));
    } catch (error) {
      throw this.#run.fail(error);
    }
  }

  /** Makes the job dead, and returns the error to throw. */
  refuse(problem: string): unknown {
    return this.#run.fail(new Refusal(problem));
  }

  /** Call it when the function has thrown. It returns the error with which the attempt fails. */
  explain(error: unknown): unknown {
    return this.#run.explain(error);
  }

  /** Call it when the function has ended or was left. See `Run.finish`. */
  finish(): ReturnType<Run["finish"]> {
    return this.#run.finish();
  }

  /** Checks the value inside the step's middleware, so that a transaction there rolls back if it cannot be saved. */
  #call(name: string, action: (job?: object) => unknown, use: Middleware | undefined): Promise<unknown> {
    const running: RunningStep = { steps: this, name };
    const call = async (): Promise<unknown> => {
      const result = await (use ? action(running.job) : action());
      // A function that was told to stop may have returned without doing its work.
      this.#host.throwIfStopped();
      return toJson(name, result);
    };
    if (!use) return enclosure.run(running, call);

    const { job } = this.#host;
    const own = { ...job, input: job.input, signal: job.signal, step: this };
    running.job = own;
    return enclosure.run(running, async () => (await surround([use], own, call)) ?? null);
  }

  async #sleep(name: string, deadline: number): Promise<void> {
    await this.#run.step(name, "sleep", async (turn, saved) => {
      if (saved?.order) return this.#run.replay(turn, saved, undefined);
      const untilMs = saved?.until_ms ?? deadline;
      if (!saved) this.#saved.set(turn.name, { $step: "sleep", until_ms: untilMs });
      this.#run.turns.start(turn);

      const isSkipped = !this.#host.leaveFunction || (saved !== undefined && this.#host.skipsDelays);
      if (untilMs > Date.now()) await this.#run.turns.pause(turn, { untilMs, wakeAtMs: untilMs, isSkipped });

      // A later run must find the sleep over, even if its worker's clock is behind.
      const form = { $step: "sleep", until_ms: Math.min(untilMs, Date.now()) } as const;
      if (form.until_ms < untilMs) this.#saved.set(turn.name, form);
      return this.#run.complete(turn, { form, value: undefined, isSaved: true });
    });
  }

  async #start<T>(
    name: string,
    task: unknown,
    inputs: readonly unknown[],
    options: ChildOptions = {},
    call: "start" | "map",
  ): Promise<JobHandle<T>[]> {
    checkNames(options, CHILD_OPTIONS, "the options of a child");
    const child = childOf(task);

    const ids = await this.#run.step<"children", string[]>(name, "children", async (turn, saved) => {
      checkCount(turn.name, inputs);
      if (saved && call === "start") return this.#run.replay(turn, saved, saved.ids);

      const checked = digestOf(turn.name, inputs);
      const digest = call === "map" ? checked : undefined;
      if (saved) return this.#run.replay(turn, saved, idsOf(turn.name, saved, inputs.length, digest));

      return this.#run.perform(turn, async () => {
        // Even a job that was told to stop saves the ids, or its next run could enqueue a second set.
        const ids = await this.#host.enqueue(turn.name, child, inputs, options);
        return { form: { $step: "children", ids, digest }, value: ids };
      });
    });
    return ids.map((id) => this.#host.handleOf(id) as JobHandle<T>);
  }

  /** Returns the outcomes of jobs when they have ended, or at the timeout. The job may be suspended instead. */
  async #check(turn: Turn, jobs: JobHandle[], timeoutMs: number): Promise<Outcome[]> {
    const sinceName = hiddenName(turn.name, "since");
    const savedSince = this.#saved.get(sinceName) as number | undefined;
    const since = savedSince ?? Date.now();
    this.#run.turns.start(turn);

    for (let intervalMs = RECHECK_MIN_MS; ; intervalMs = Math.min(2 * intervalMs, RECHECK_MAX_MS)) {
      const statuses = await this.#host.statusesOf(jobs, Math.max(timeoutMs, 0));
      const now = Date.now();
      const running = statuses.filter((job) => !isOver(job)).map(idOf);
      if (running.length === 0 || now - since >= timeoutMs || !this.#host.leaveFunction) {
        return jobs.map(({ id }, index) => outcomeOf(id, statuses[index] as Job));
      }

      const ids = statuses.map(idOf);
      if (savedSince === undefined) this.#saved.set(sinceName, since);
      if (String(this.#saved.get(WAITING_FOR)) !== String(ids)) this.#saved.set(WAITING_FOR, ids);

      // The broker usually wakes the job earlier, but forgets to if its node stops.
      const checkMs = Math.min(Math.max((now - since) / 4, CHECK_MIN_MS), CHECK_MAX_MS);
      const untilMs = Math.min(now + checkMs, since + timeoutMs);
      await this.#run.turns.pause(turn, { untilMs, wakeAtMs: Math.min(now + intervalMs, untilMs), jobs: running });
    }
  }
}

/** The children of a `map` are matched by position. The values of 0.5.0 have no digest. */
function idsOf(name: string, saved: Forms["children"], count: number, digest: string | undefined): string[] {
  if (saved.ids.length === count && (saved.digest ?? digest) === digest) return saved.ids;
  const remedy = "get them from a run step, so that every run has the same";
  throw new Refusal(`the map "${name}" was saved for other inputs; ${remedy}`);
}

/** A retry would repeat the step's work and fail in the same way, so the job is dead at once. */
function toJson(name: string, value: unknown): unknown {
  let copy;
  try {
    copy = copyAsJson(value ?? null, "value");
  } catch (error) {
    throw new Refusal(`"${name}" cannot be saved: ${(error as Error).message}`);
  }
  encode(name, copy);
  return copy;
}

/** The bounds on the delay after which a waiting job checks its jobs unasked. */
const CHECK_MIN_MS = 30_000;
const CHECK_MAX_MS = 15 * 60_000;
/** The bounds on the interval at which a wait checks its jobs while other steps keep the job running. */
const RECHECK_MIN_MS = 250;
const RECHECK_MAX_MS = 10_000;
