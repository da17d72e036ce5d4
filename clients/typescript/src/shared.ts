/**
 * Makes several copies of this package work as one. A process has two if it both imports and requires the package, or
 * if a bundle or a dependency brings its own. The names and the values here must stay compatible between releases.
 */

/** Returns the one value of this name in the process. */
export function shared<T>(name: string, create: () => T): T {
  const key = Symbol.for(`mortarmq.shared.${name}`);
  if (!(key in globalThis)) Object.defineProperty(globalThis, key, { value: create() });
  return Reflect.get(globalThis, key) as T;
}
