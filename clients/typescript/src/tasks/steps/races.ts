/**
 * Notices a sleep or wait that is given to `Promise.race` or `Promise.any`, whose other promises a suspension discards.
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
