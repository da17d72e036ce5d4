/** Middleware: functions that surround an attempt. */

import { isObject, kindOf } from "../checks.js";
import type { RunningJob } from "../tasks/task.js";
import { isVerdict } from "./handler.js";

/**
 * Surrounds every attempt, and must await or return one call of `next`.
 *
 * An exception fails the attempt. If it catches that of `next`, the attempt succeeds without a result. Otherwise the
 * job's result is that of its function, whatever the middleware returns. If a step suspends the job, `next` resolves.
 */
export type Middleware<Provided = object, Returned = unknown> = (job: RunningJob & Provided, next: Next) => Returned;

/** Runs the later middleware and the task's function. Both find the given values in the job, as further properties. */
export type Next = <Values extends object = object>(values?: Values) => Promise<Outcome<Values>>;

/** The result of a task's function. A middleware that returns it shows the compiler which values it provides. */
export interface Outcome<Values> {
  readonly [provided]: Values;
}

declare const provided: unique symbol;

/** The values of a middleware that returns `Returned`. */
export type ProvidedBy<Returned> = [ValuesOf<Returned>] extends [never] ? object : ValuesOf<Returned>;
type ValuesOf<Returned> = Returned extends Outcome<infer Values> ? Values : never;

/** Calls `inner` inside the middleware from `index` on, and resolves to its result. */
export function surround<T>(
  chain: readonly Middleware[],
  job: RunningJob,
  inner: () => Promise<T>,
  index = 0,
): Promise<T | undefined> {
  const middleware = chain[index];
  if (!middleware) return inner();
  return new Layer(middleware, job, () => surround(chain, job, inner, index + 1)).run();
}

/** Adds the values that middleware provides to a job. */
export function provide(job: RunningJob, values: unknown): void {
  if (values === undefined) return;
  if (!isObject(values)) throw new TypeError(`provided values must be an object such as { db }, not ${kindOf(values)}`);

  const taken = RESERVED.find((name) => name in values);
  if (taken) throw new TypeError(`${JSON.stringify(taken)} cannot be provided, because every job has that property`);
  Object.assign(job, values);
}

/** For a direct call that passes no values: reading one throws. Only running the middleware would show their names. */
export function withoutProvided(job: RunningJob): RunningJob {
  return new Proxy(job, {
    get(target, name): unknown {
      // `await` and `JSON.stringify` look for these two in any object.
      if (typeof name === "symbol" || name in target || name === "then" || name === "toJSON")
        return Reflect.get(target, name);

      const remedy = `pass it, as in \`task(input, { ${name} })\``;
      throw new TypeError(`${job.task} reads "${name}", but no middleware runs in a direct call; ${remedy}`);
    },
  });
}

/** One middleware in one attempt. */
class Layer<T> {
  readonly #middleware: Middleware;
  readonly #job: RunningJob;
  readonly #inner: () => Promise<T>;
  /** The call of `inner`, while it runs. */
  #running: Promise<T> | undefined;
  #wasCalled = false;
  #hasReturned = false;
  #result: T | undefined;
  /** A wrong use of `next`, which fails the attempt even if the middleware catches it. */
  #mistake: Error | undefined;

  constructor(middleware: Middleware, job: RunningJob, inner: () => Promise<T>) {
    this.#middleware = middleware;
    this.#job = job;
    this.#inner = inner;
  }

  async run(): Promise<T | undefined> {
    try {
      const returned = await this.#middleware.call(undefined, this.#job, this.#next as Next);
      if (isVerdict(returned)) this.#fail(`returned ${returned.name} instead of throwing it`);
      if (!this.#wasCalled) this.#fail("returned without calling next()");
      if (this.#running) this.#fail("returned before next() had ended; await or return it");
    } finally {
      this.#hasReturned = true;
      // A job keeps its slot and its lease until its code has stopped.
      if (this.#running) await Promise.allSettled([this.#running]);
    }

    if (this.#mistake) throw this.#mistake;
    return this.#result;
  }

  readonly #next = (values?: object): Promise<unknown> => {
    if (this.#hasReturned) this.#fail("called next() after it had returned");
    if (this.#wasCalled) this.#fail("called next() twice; throw to retry the job");
    this.#wasCalled = true;

    try {
      provide(this.#job, values);
    } catch (error) {
      throw (this.#mistake = error as Error);
    }
    return (this.#running = this.#callInner());
  };

  async #callInner(): Promise<T> {
    // After this step, even a function that ends at once is still running when a middleware returns without awaiting it.
    await Promise.resolve();
    try {
      return (this.#result = await this.#inner());
    } finally {
      this.#running = undefined;
    }
  }

  #fail(problem: string): never {
    const { name } = this.#middleware;
    throw (this.#mistake ??= new TypeError(`${name ? `the middleware ${name}` : "a middleware"} ${problem}`));
  }
}

const RESERVED: (keyof RunningJob)[] = ["task", "id", "attempt", "isLastAttempt", "input", "tags", "signal", "step"];
