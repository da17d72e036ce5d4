/**
 * Notices a sleep or wait that is given to `Promise.race` or `Promise.any`, whose other promises a suspension discards,
 * a step that the function takes up again after a race, and a value that only a decided race gets.
 *
 * `await` never calls a promise's `then`, so only the combinators and chains pay for a stack trace. Nothing shows a
 * race around another function, and a pending timer alone proves nothing: most belong to calls that have long ended.
 */

const listeners = new WeakMap<object, () => void>();
const uptakes = new WeakMap<object, Uptake>();

/** A subclass would hide the caller, and a `then` on the promise itself would slow down all promises in V8. */
const WATCHED = Object.create(Promise.prototype, { then: { value: then, writable: true } }) as object;

/** `await`, `then` and the combinators all read a promise's `constructor`. */
const COUNTED = Object.create(WATCHED, {
  // eslint-disable-next-line @typescript-eslint/no-base-to-string -- This describes a property, and is no constructor.
  constructor: {
    get(this: object): PromiseConstructor {
      uptakes.get(this)?.noteRead();
      return Promise;
    },
  },
}) as object;

export function watchForRace<T>(promise: Promise<T>, onRace: () => void, uptake?: Uptake): Promise<T> {
  listeners.set(promise, onRace);
  if (uptake) uptakes.set(promise, uptake);
  return Object.setPrototypeOf(promise, uptake ? COUNTED : WATCHED) as Promise<T>;
}

function then(this: Promise<unknown>, ...handlers: Parameters<Promise<unknown>["then"]>): Promise<unknown> {
  const caller = String(new Error().stack).split("\n")[2] ?? "";
  if (/ (Function|Promise)\.(race|any) \(<anonymous>\)/.test(caller)) {
    listeners.get(this)?.();
    if (handlers[0]) handlers[0] = uptakes.get(this)?.enterRace(handlers[0]) ?? handlers[0];
  }
  return Promise.prototype.then.apply(this, handlers);
}

/** Tells when the function takes a promise's value: by waiting for it outside a race, or as the winner of one. */
export class Uptake {
  /** The reads of the promise's `constructor` that no race has made. */
  #reads = 0;
  #isTaken = false;
  #action: (() => void) | undefined;

  /** Calls the action at most once, and before the function has the value. */
  whenTaken(action: () => void): void {
    if (this.#isTaken) action();
    else this.#action = action;
  }

  noteRead(): void {
    this.#reads++;
    queueMicrotask(() => {
      if (this.#reads > 0) this.#take();
    });
  }

  /** Wraps the function that resolves a race. */
  enterRace(resolve: (value: unknown) => unknown): (value: unknown) => unknown {
    // A race makes one read in `Promise.resolve`, and one in `then`.
    this.#reads -= 2;
    // Only a race that is still open calls a thenable.
    return (value) =>
      resolve({
        then: (win: typeof resolve) => {
          this.#take();
          win(value);
        },
      });
  }

  #take(): void {
    if (this.#isTaken) return;
    this.#isTaken = true;
    this.#action?.();
  }
}

const followers = new WeakMap<object, () => void>();

/** `await`, `then` and the combinators all read a promise's `constructor`. */
const FOLLOWED = Object.create(Promise.prototype, {
  // eslint-disable-next-line @typescript-eslint/no-base-to-string -- This describes a property, and is no constructor.
  constructor: {
    get(this: object): PromiseConstructor {
      followers.get(this)?.();
      return Promise;
    },
  },
  then: {
    value(this: Promise<unknown>, ...handlers: Parameters<Promise<unknown>["then"]>): Promise<unknown> {
      return follow(Promise.prototype.then.apply(this, handlers), followers.get(this) as () => void);
    },
    writable: true,
  },
}) as object;

/** Reports each time that code begins to wait for a promise, or for one that is chained to it. */
export function follow<T>(promise: Promise<T>, onAwait: () => void): Promise<T> {
  followers.set(promise, onAwait);
  return Object.setPrototypeOf(promise, FOLLOWED) as Promise<T>;
}
