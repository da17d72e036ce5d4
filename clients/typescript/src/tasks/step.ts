/** The calls with which a job resumes, sleeps, and waits for other jobs. */

import type { Next, ProvidedBy } from "../runner/middleware.js";
import type { StandardSchema } from "./input.js";
import type { JobFailedError, JobHandle, ResultTimeoutError, ResultUnavailableError } from "./job.js";
import type { Done } from "./steps/loop.js";
import type { EnqueueOptions, RemoteTask, RunningJob, Stored } from "./task.js";

/**
 * A retried or resumed job runs its function from the top, and skips each step whose name has a saved value.
 *
 * A sleep or a wait suspends the job, and so does a worker that is stopping. The step's promise then never settles, so
 * no `catch` or `finally` around it runs.
 */
export interface Step {
  /**
   * Calls a function, and saves its value as JSON of up to 1 MiB, or more if the app has a `store`. Its exception is
   * saved only if a later step begins.
   *
   * The function runs again if its worker fails before the save. It can call `save`, `load`, `progress` and `emit`.
   */
  run<Result>(name: string, action: () => Result): Promise<Stored<Awaited<Result>>>;
  /** As the other form, inside a middleware that ends before the save, such as one that provides a transaction. */
  run<Result, Returned>(
    name: string,
    options: StepOptions<Returned>,
    action: (job: RunningJob & ProvidedBy<Awaited<Returned>>) => Result,
  ): Promise<Stored<Awaited<Result>>>;
  /** Continues `delayMs` after the job first came here. Meanwhile, it holds no slot. */
  sleep(name: string, delayMs: number): Promise<void>;
  /** As `sleep`, until a time. One in the past means now. */
  sleepUntil(name: string, time: Date): Promise<void>;
  /** Enqueues one child job. */
  start<Input, Result, Decoded>(
    name: string,
    task: RemoteTask<Input, Result, Decoded>,
    ...rest: StartArguments<NoInfer<Input>>
  ): Promise<JobHandle<Stored<Result>>>;
  /** Enqueues a child job for each of up to 1,000 inputs, all or none. Every run must pass the same inputs. */
  map<Input, Result, Decoded>(
    name: string,
    task: RemoteTask<Input, Result, Decoded>,
    inputs: readonly NoInfer<Input>[],
    options?: ChildOptions,
  ): Promise<JobHandle<Stored<Result>>[]>;
  /**
   * Continues when a job, or each of up to 1,000, has ended, and returns the results. Meanwhile, it holds no slot.
   *
   * @throws The first `JobError` in the order of the jobs, unless `returnExceptions` is set.
   */
  wait<const Jobs extends JobHandle | readonly JobHandle[], ReturnsExceptions extends boolean = false>(
    name: string,
    jobs: Jobs,
    options?: StepWaitOptions<ReturnsExceptions>,
  ): Promise<ResultsOf<Jobs, true extends ReturnsExceptions ? JobError : never>>;
  /**
   * Returns the value that `JobHandle.signal` has sent under the name `signal`, even before the job came here.
   * Meanwhile, it holds no slot. Without a schema, the value's type is not checked.
   *
   * @throws {SignalTimeoutError} It has not arrived within `timeoutMs`.
   */
  waitForSignal<Value = unknown>(name: string, signal: string, options?: SignalOptions<Value>): Promise<Value>;
  /**
   * Calls `round` with a JSON state, and again with each state that it returns, until it returns `step.done(value)`.
   *
   * A round ends when the children that it has started have ended. Its steps are then dropped, and the next reuses their names.
   * It must not change a variable of the run outside it, so collect results in the state.
   */
  loop<State, Result = never>(
    name: string,
    state: State,
    round: (state: State) => Awaitable<NoInfer<State> | Done<Result>>,
  ): Promise<Stored<Result>>;
  /** What a round returns to end its `loop` with this value. */
  done<Result = void>(value?: Result): Done<Result>;
  /** Saves a value under a name that may be saved again, such as the cursor of a long loop. */
  save(name: string, value: unknown): Promise<void>;
  /** The last value of `save` under this name, or `undefined`. Its type is not checked. */
  load<Value = unknown>(name: string): Promise<Value | undefined>;
  /** Reports a value for `JobHandle.progress`. It is saved in the background, at most once a second. */
  progress(value: unknown): void;
  /**
   * Adds a JSON value of up to 1 MiB to the output that `JobHandle.events` reads. It is saved in the background.
   *
   * A job with steps can call it only inside the function of `run`. Once the job must stop, it throws the reason of
   * the job's `signal`, except in a callback that nothing awaits. Reading this property in a step binds it to that
   * step, so pass `step.emit` itself to a library, whose callbacks may have the context of another step. If a value's
   * step is in doubt, the job is dead.
   */
  readonly emit: Emit;
}

/** Adds a value to a job's output. */
export type Emit = (value: unknown) => void;

export interface StepOptions<Returned = unknown> {
  /** A middleware that surrounds only this step's function, which gets its values. */
  use?: (job: RunningJob, next: Next) => Returned;
}

/** A child is stored at most once, so it needs no idempotency key. */
export type ChildOptions = Omit<EnqueueOptions, "idempotencyKey" | "immediate">;

export interface StepWaitOptions<ReturnsExceptions extends boolean = boolean> {
  /** The time after which each unfinished job counts as a `ResultTimeoutError`. It continues all the same. */
  timeoutMs?: number;
  /** Returns the error of each job without a result in its place. */
  returnExceptions?: ReturnsExceptions;
}

export interface SignalOptions<Value = unknown> {
  /** Validates and converts the value. One that it rejects makes the job dead. */
  schema?: StandardSchema<unknown, Value>;
  /** Counts from when the job first came here; no limit by default. */
  timeoutMs?: number;
}

/** Why a job has no result. */
export type JobError = JobFailedError | ResultUnavailableError | ResultTimeoutError;

type Awaitable<T> = T | Promise<T>;

type StartArguments<Input> = undefined extends Input
  ? [input?: Input, options?: ChildOptions]
  : [input: Input, options?: ChildOptions];

type ResultsOf<Jobs, Failure> =
  Jobs extends JobHandle<infer Result>
    ? Result | Failure
    : { -readonly [Index in keyof Jobs]: ResultsOf<Jobs[Index], Failure> };
