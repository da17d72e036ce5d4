/**
 * Notices a sleep or wait that is given to `Promise.race` or `Promise.any`, whose other promises a suspension discards,
 * and a step that the function takes up again after a race.
 *
 * `await` never calls a promise's `then`, so only the combinators and chains pay for a stack trace. Nothing shows a
 * race around another function, and a pending timer alone proves nothing: most belong to calls that have long ended.
 */

const listeners = new WeakMap<object, () => void>();

/** A subclass would hide the caller, and a `then` on the promise itself would slow down all promises in V8. */
const WATCHED = Object.create(Promise.prototype, { then: { value: then, writable: true } }) as object;

export function watchForRace<T>(promise: Promise<T>, onRace: () => void): Promise<T> {
  listeners.set(promise, onRace);
  return Object.setPrototypeOf(promise, WATCHED) as Promise<T>;
}

function then(this: Promise<unknown>, ...handlers: Parameters<Promise<unknown>["then"]>): Promise<unknown> {
  const caller = String(new Error().stack).split("\n")[2] ?? "";
  if (/ (Function|Promise)\.(race|any) \(<anonymous>\)/.test(caller)) listeners.get(this)?.();
  return Promise.prototype.then.apply(this, handlers);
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
