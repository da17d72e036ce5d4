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

/**
 * Makes `instanceof` recognize the instances of these classes from every copy. A subclass keeps the usual rule.
 * It also restores their names, which a minifier changes, and from which errors get theirs.
 */
export function shareClasses(classes: Record<string, { readonly prototype: object }>): void {
  for (const [name, type] of Object.entries(classes)) {
    const mark = Symbol.for(`mortarmq.class.${name}`);
    Object.defineProperty(type.prototype, mark, { value: true });

    function hasInstance(this: object, value: unknown): boolean {
      // The base class has the usual rule, which also accepts the errors that a step has restored.
      if (this !== type) return (Object.getPrototypeOf(type) as typeof Object)[Symbol.hasInstance].call(this, value);
      return typeof value === "object" && value !== null && mark in value;
    }
    Object.defineProperties(type, { name: { value: name }, [Symbol.hasInstance]: { value: hasInstance } });
  }
}
