/** The steps of one attempt: what each kind does. It does I/O only through its `Host`. */

import { types } from "node:util";

import { checkFlag, checkNames, checkNoOptions, checkNoTimestamp, DELAY_MAX_MS, isError } from "../../checks.js";
import { surround, type Middleware } from "../../runner/middleware.js";
import type { Job } from "../../views.js";
import { checkSchema } from "../input.js";
import { JobHandle, ResultTimeoutError } from "../job.js";
import { CHILD_OPTIONS, childOf, type Child } from "../producer.js";
import type { ChildOptions, Emit, SignalOptions, Step, StepOptions, StepWaitOptions } from "../step.js";
import { checkCount, digestOf } from "./children.js";
import { enclosure, runningStepOf, type RunningStep } from "./enclosure.js";
import type { Host } from "./host.js";
import { Done, loop } from "./loop.js";
import { isAwaited } from "./output.js";
import { findOutcomes, isPermanent, outcomeOf, setOutcomes } from "./saved/outcomes.js";
import { Refusal } from "./refusal.js";
import { Run, type Ending, type Perform, type Result } from "./run.js";
import { toJson, type Forms, type SavedValues } from "./saved/index.js";
import { awaitSignal } from "./signals.js";
import { frames } from "./stack.js";
import { awaitEnds, readResults } from "./wait.js";

export class Steps implements Step {
  readonly #host: Host;
  readonly #run: Run;
  readonly #saved: SavedValues;

  constructor(host: Host) {
    this.#host = host;
    this.#run = new Run(host, this);
    this.#saved = this.#run.saved;
  }

  run<T>(name: string, ...rest: unknown[]): Promise<T> {
    return this.#run.watchRun(name, this.#runFunction(name, rest));
  }

  async #runFunction<T>(name: string, rest: unknown[]): Promise<T> {
    const [options, action] = (rest.length === 2 ? rest : [{}, ...rest]) as [StepOptions, unknown];
    if (typeof action !== "function" || typeof options !== "object" || rest.length > 2) {
      throw new TypeError("expected the name of a step, any options, and then a function without arguments");
    }
    checkNames(options, ["use"]);
    if (!["function", "undefined"].includes(typeof options.use)) throw new TypeError("use must be a middleware");

    const checks = this.#run.checksOf(action);
    const call = async (fullName: string): Promise<Result> => {
      this.#host.beginStep?.(this.#run.hasUnsavedWork);
      const running: RunningStep = { steps: this, name: fullName };
      this.#run.output.begin(running);
      try {
        const value = await this.#call(running, action as () => unknown, options.use);
        this.#run.output.end(running);
        return { form: { $step: "value", value }, value, isAdvance: true };
      } catch (error) {
        const discarding = this.#run.output.discard(running);
        if (discarding) await discarding;
        throw error;
      }
    };
    const perform: Perform<"value"> = async (turn, saved) => {
      if (saved) return this.#run.replay(turn, saved, saved.value);

      this.#run.overtakes.watch(turn, (order) => {
        this.#saved.setForm(turn.name, { $step: "open", order });
      });
      return this.#run.perform(turn, () => call(turn.name), checks);
    };
    return await this.#run.step<"value", T>(name, "value", perform, checks);
  }

  sleep(name: string, delayMs: number): Promise<void> {
    return this.#run.watchPause(name, this.#sleepFor(name, delayMs, arguments[2]));
  }

  sleepUntil(name: string, time: Date): Promise<void> {
    return this.#run.watchPause(name, this.#sleepUntil(name, time, arguments[2]));
  }

  wait<T>(name: string, jobs: JobHandle | readonly JobHandle[], options?: StepWaitOptions): Promise<T> {
    return this.#run.watchPause(name, this.#wait(name, jobs, options));
  }

  waitForSignal<T>(name: string, signal: string, options?: SignalOptions<T>): Promise<T> {
    return this.#run.watchPause(name, this.#waitForSignal(name, signal, options));
  }

  async #waitForSignal<T>(name: string, signal: string, options: SignalOptions<T> = {}): Promise<T> {
    if (typeof signal !== "string") throw new TypeError("expected the name of a step, and then that of a signal");
    checkNames(options, ["schema", "timeoutMs"]);
    const { schema, timeoutMs = Infinity } = options;
    checkSchema(schema);
    checkTimeout(timeoutMs);

    return await this.#run.step<"signal", T>(name, "signal", (turn, saved) =>
      awaitSignal(this.#run, this.#host, turn, saved, { signal, schema, timeoutMs }),
    );
  }

  async #sleepFor(name: string, delayMs: number, surplus: unknown): Promise<void> {
    checkNoOptions(surplus);
    // A delay that is computed from a date is negative once the job resumes.
    if (!Number.isFinite(delayMs) || delayMs > DELAY_MAX_MS) {
      throw new RangeError(`delayMs must be a number of at most ${DELAY_MAX_MS}, not ${delayMs}`);
    }
    checkNoTimestamp("delayMs", delayMs);
    await this.#sleep(name, Date.now() + Math.ceil(Math.max(delayMs, 0)));
  }

  async #sleepUntil(name: string, time: Date, surplus: unknown): Promise<void> {
    checkNoOptions(surplus);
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

  async #wait<T>(name: string, given: JobHandle | readonly JobHandle[], options: StepWaitOptions = {}): Promise<T> {
    checkNames(options, ["timeoutMs", "returnExceptions"]);
    const { timeoutMs = Infinity, returnExceptions = false } = options;
    checkFlag("returnExceptions", returnExceptions);
    checkTimeout(timeoutMs);

    const jobs: unknown[] = Array.isArray(given) ? [...(given as unknown[])] : [given];
    if (!jobs.every((job) => job instanceof JobHandle)) {
      throw new TypeError("step.wait takes a job or an array of jobs; is an `await` missing?");
    }

    const { children } = this.#run.scope;
    return await this.#run.step<"wait", T>(name, "wait", async (turn, saved) => {
      checkCount(turn.name, jobs);
      const ids = jobs.map(({ id }) => id);
      const statuses = saved ? undefined : await awaitEnds(this.#run, this.#host, turn, jobs, timeoutMs);
      const outcomes = saved
        ? await findOutcomes(this.#saved, turn.name, saved, ids)
        : ids.map((id, index) => outcomeOf(id, statuses?.[index] as Job));
      const { results, texts } = await readResults(this.#host, jobs, outcomes, statuses);
      const errors = results.filter(isError);

      for (const [index, id] of ids.entries()) if (!(results[index] instanceof ResultTimeoutError)) children.delete(id);
      if (!saved) this.#run.reporter.release();

      const ending: Ending =
        errors.length > 0 && !returnExceptions
          ? { error: errors[0] }
          : { value: Array.isArray(given) ? results : results[0] };
      const form = saved ?? (() => setOutcomes(this.#saved, turn.name, texts));
      return { ...ending, unsaved: await this.#run.defer(turn, form, errors, errors.filter(isPermanent)) };
    });
  }

  async loop<T>(name: string, state: unknown, round: (state: never) => unknown): Promise<T> {
    checkNoOptions(arguments[3]);
    if (typeof round !== "function") throw new TypeError("expected the name of a loop, its state, and then a function");

    return (await loop(this.#run, this.#host, name, state, round as (state: unknown) => unknown)) as T;
  }

  done<T>(value?: T): Done<T> {
    return new Done(value as T);
  }

  async save(name: string, value: unknown): Promise<void> {
    checkNoOptions(arguments[2]);
    await this.#run.save(name, (fullName) => this.#saved.toJson(fullName, value));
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

  get emit(): Emit {
    const step = runningStepOf(this);
    return this.#emitFor(step && this.#run.output.isCalledBy(step) ? step : undefined);
  }

  /** Without a step, the context of each call decides. */
  #emitFor(step: RunningStep | undefined): Emit {
    const { output } = this.#run;
    return (value) => {
      const emitter = step ?? output.emitterFor(runningStepOf(this));
      if (emitter instanceof Refusal) {
        // An exception could end a connection that other jobs need.
        this.#run.fail(emitter);
        return;
      }

      try {
        if (emitter) output.emit(value, emitter);
      } catch (error) {
        if (emitter && error instanceof Refusal) emitter.refusal = error;
        // The attempt ends with the error even if it is not thrown.
        this.#run.fail(error);
        if (isAwaited()) throw error;
      }
    };
  }

  /** Call it before the function. See `SavedValues.preload`. */
  preload(): Promise<void> {
    return this.#saved.preload();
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
    // An outage must not stop a job that has only its output left to save.
    if (this.#run.output.hasUnsent) this.#host.beginStep?.(this.#run.hasUnsavedWork);
    return this.#run.finish();
  }

  /** Call it when the middleware has ended too. It returns a promise if there is output left to save. */
  close(): Promise<void> | undefined {
    const { output, hasUnsavedWork } = this.#run;
    const close = this.#host.close.bind(this.#host);
    output.close();
    if (output.hasUnsent) {
      this.#host.beginStep?.(hasUnsavedWork);
      return output.drain().finally(close);
    }
    close();
    return undefined;
  }

  /** Checks the value inside the step's middleware, so that a transaction there rolls back if it cannot be saved. */
  #call(running: RunningStep, action: (job?: object) => unknown, use: Middleware | undefined): Promise<unknown> {
    const call = async (): Promise<unknown> => {
      const result = await frames.awaitFunctionOfStep(() => (use ? action(running.job) : action()));
      if (running.refusal) throw running.refusal;
      // A function that was told to stop may have returned without doing its work.
      this.#host.throwIfStopped();
      return this.#saved.toJson(running.name, result);
    };
    if (!use) return enclosure.run(running, call);

    const { job } = this.#host;
    const own = { ...job, input: job.input, signal: job.signal, step: this };
    running.job = own;
    return enclosure.run(running, async () => (await surround([use], own, call)) ?? null);
  }

  async #sleep(name: string, deadline: number): Promise<void> {
    await this.#run.step(name, "sleep", async (turn, saved) => {
      if (saved?.order?.number !== undefined) return this.#run.replay(turn, saved, undefined);
      const untilMs = saved?.until_ms ?? deadline;
      if (!saved) this.#saved.set(turn.name, { $step: "sleep", until_ms: untilMs });
      turn.onOvertaken = () => {
        this.#saved.setForm(turn.name, { $step: "sleep", until_ms: untilMs, order: turn.order });
      };
      this.#run.turns.start(turn, saved?.order);

      const isSkipped = !this.#host.leaveFunction || (saved !== undefined && this.#host.skipsDelays);
      if (untilMs > Date.now()) await this.#run.turns.pause(turn, { untilMs, wakeAtMs: untilMs, isSkipped });

      // A later run must find the sleep over, even if its worker's clock is behind.
      const form = { $step: "sleep", until_ms: Math.min(untilMs, Date.now()) } as const;
      if (form.until_ms < untilMs) this.#saved.setForm(turn.name, { ...form, order: turn.order ?? saved?.order });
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
    const { children, prefix } = this.#run.scope;

    const ids = await this.#run.step<"children", string[]>(name, "children", async (turn, saved) => {
      checkCount(turn.name, inputs);
      const remember = (ids: string[]): string[] => {
        if (prefix) for (const id of ids) children.add(id);
        return ids;
      };

      if (call === "start") await this.#run.compareInput(turn.name, inputs[0], saved !== undefined);

      // The broker saves the value, so the order has a name of its own.
      const order = await this.#run.overtakes.watchApart(turn, saved?.order);

      if (saved) {
        if (call === "map") checkInputs(turn.name, saved, inputs, child);
        const value = remember(saved.ids);
        if (order ? order.number !== undefined : !turn.overlaps)
          return this.#run.replay(turn, { ...saved, order }, value);

        // The worker has died between the start and the save of its number, so the function has never had these ids.
        this.#run.turns.start(turn, order);
        return this.#run.complete(turn, { form: saved, value, isSaved: true });
      }

      const checked = digestOf(turn.name, inputs, child);
      const digest = call === "map" ? checked : undefined;
      return this.#run.perform(turn, async () => {
        if (inputs.length === 0) return { form: { $step: "children", ids: [], digest }, value: [] };
        this.#saved.checkRoom(turn.name, inputs.length * ID_BYTES);
        // A retry from a step goes by the order of the saves.
        await this.#saved.flush();

        const ids = await this.#host.start({ name: turn.name, digest, child, inputs, options });
        if (!ids) return { action: "postpone", delay_ms: MOVE_DELAY_MS };
        const form = { $step: "children", ids, digest } as const;
        this.#saved.keep(turn.name, form);
        return { form, value: remember(ids), isSaved: true };
      });
    });
    return ids.map((id) => this.#host.handleOf(id, child.producer.task) as JobHandle<T>);
  }
}

/** A timeout that is computed from a date can be negative once the job resumes. */
function checkTimeout(timeoutMs: number): void {
  if (!(timeoutMs >= -Infinity)) throw new RangeError(`timeoutMs must be a number, not ${timeoutMs}`);
  checkNoTimestamp("timeoutMs", timeoutMs);
}

/** The children of a `map` are matched by position. The values of 0.5.0 have no digest. */
function checkInputs(name: string, { ids, digest }: Forms["children"], inputs: readonly unknown[], child: Child): void {
  if (ids.length === inputs.length && (!digest || digest === digestOf(name, inputs, child))) return;
  const remedy = "get them from a run step, so that every run has the same";
  throw new Refusal(`the map "${name}" was saved for other inputs; ${remedy}`);
}

/** How long a job is suspended while the broker moves the topic of its children beside its own. */
const MOVE_DELAY_MS = 500;
/** A generous size of a child's id in a saved value. */
const ID_BYTES = 64;
