/** Starts the application's functions in order, one at a time. */

import { AsyncResource } from "node:async_hooks";

/** Functions start with the context in which this was created. */
export class Starter<T> {
  readonly #start: (attempt: T) => unknown;
  readonly #context = new AsyncResource("mortarmq");
  readonly #unstarted: T[] = [];
  #isStarting = false;
  /** When the event loop last had a turn, if attempts have started since. */
  #busySince: number | undefined;

  constructor(start: (attempt: T) => unknown) {
    this.#start = start;
  }

  /** Returns before the attempt starts. */
  add(attempt: T): void {
    this.#unstarted.push(attempt);
    if (!this.#isStarting) this.#schedule();
  }

  /** Lets an attempt that waits for nothing finish before the next starts, which may block or crash the process. */
  #schedule(): void {
    this.#isStarting = true;
    void Promise.resolve().then(this.#afterMicrotasks);
  }

  readonly #afterMicrotasks = (): void => {
    process.nextTick(this.#startNext);
  };

  readonly #startNext = (): void => {
    const now = performance.now();
    if (this.#busySince === undefined) {
      this.#busySince = now;
      setImmediate(() => (this.#busySince = undefined));
    } else if (now - this.#busySince > BUSY_MAX_MS) {
      // Functions that never wait for I/O would keep the event loop from everything else.
      setImmediate(this.#startNext);
      return;
    }

    // Each attempt gets a copy of the context, because `AsyncLocalStorage.enterWith` changes the current one.
    const copy = this.#context.runInAsyncScope(() => new AsyncResource("mortarmq"));
    copy.runInAsyncScope(this.#start, undefined, this.#unstarted.shift());

    if (this.#unstarted.length > 0) this.#schedule();
    else this.#isStarting = false;
  };
}

/** How long attempts are started without a turn of the event loop. */
const BUSY_MAX_MS = 10;
