/** The variables of a run that a function captures. A resume creates them again, and so loses their changes. */

import { EventEmitter } from "node:events";
import { Duplex } from "node:stream";
import { types } from "node:util";

import { kindOf } from "../../checks.js";
import { scopesOf, type Closure } from "./closures.js";
import {
  codeAfter,
  codeOf,
  fieldsSetIn,
  mayAdvance,
  mayAssign,
  mayAssignMember,
  mayBeShadowed,
  mayHandOn,
} from "./sources.js";
import { mayMutate, membersIn, namesIn, sourceOf, WORD, wordOf, type Mention } from "./sources.js";

interface Variable extends Mention {
  value: unknown;
  /** That of the function that captures it. */
  source: string;
  /** Returns its current value, which takes a call of the inspector. */
  read(): unknown;
}

/** What the code of a function seems to do to the variables of its run. */
export interface Uses {
  /** `readSlots` returns the current value, and the size and the items of each container in that. */
  written: { name: string; readSlots(): unknown[]; isOwn?: true }[];
  /** The name of an iterator that it advances. */
  advanced: string | undefined;
  /** That of a field of `this` which it sets. Like an iterator, it cannot be compared. */
  field: string | undefined;
  /** Whether the same code may do something else at its next call, because it captures a function or hands on a value. */
  mayVary: boolean;
}

/** Leaves out what outlasts the run: the variables of modules, and those that the task's own functions capture. */
export class Captures {
  readonly #lastingScopes = new Set<string>();
  readonly #lastingValues = new WeakSet<object>();
  /** The task's functions and those that they use, each with its source. */
  readonly #sources = new Map<unknown, string>();
  readonly #laterCodes = new Map<string, string | undefined>();

  /** Only the first run of a task searches the functions that it uses, which takes milliseconds. */
  static of(taskFunctions: readonly object[]): Captures {
    const [first = Captures] = taskFunctions;
    const captures = byTask.getOrInsertComputed(first, () => new Captures());
    for (const it of taskFunctions) captures.#addTask(it);
    return captures;
  }

  #addTask(root: unknown): void {
    const functions = new Set([root]);
    for (const it of functions) {
      const scopes = scopesOf(it);
      for (const scope of scopes) this.#addLasting(scope);
      if (this.#sources.has(it)) continue;
      this.#sources.set(it, sourceOf(it));

      // A wrapper captures the task's code, and a function that a factory has made captures that factory's variables.
      const words = new Set(codeOf(sourceOf(it)).match(WORD));
      for (const value of scopes.flatMap(({ variables }) => valuesOf(variables, words))) {
        for (const used of isPlain(value) ? valuesOf(value, words) : [value]) {
          if (typeof used === "function" && functions.size < FUNCTIONS_MAX) functions.add(used);
        }
      }
    }
  }

  /** Includes the variables of the local functions that it captures. */
  #variablesOf(root: unknown): Variable[] {
    const found: Variable[] = [];
    const functions = new Set([root]);
    for (const it of functions) {
      if (this.#lastingValues.has(it as object)) continue;
      const source = sourceOf(it);
      const code = codeOf(source);
      const scopes = this.#scopesOfRun(it);

      for (const name of namesIn(code)) {
        const depth = scopes.findIndex(({ variables }) => name in variables);
        if (depth < 0) continue;
        const value = scopes[depth]?.variables[name];
        found.push({ name, value, source, code, read: () => scopesOf(it)[depth]?.variables[name] });
        if (typeof value === "function" && functions.size < FUNCTIONS_MAX) functions.add(value);
      }
    }
    return found;
  }

  /** Its variables by name. Of a plain object, these are the members that it names, such as `state.page`, if any. */
  inputsOf(root: unknown): [name: string, value: unknown][] {
    return this.#variablesOf(root).flatMap((variable): [string, unknown][] => {
      const { name, value, code } = variable;
      if (mayBeShadowed(variable) || this.#lastingValues.has(value as object)) return [];
      if (!isPlain(value)) return [[name, value]];

      const keys = membersIn(code, name);
      if (keys.length === 0) return [[name, value]];
      return valuesOf(value, keys).map((member, index) => [`${name}.${keys[index]}`, member]);
    });
  }

  usesOf(root: unknown): Uses {
    const variables = this.#variablesOf(root).filter((it) => !mayBeShadowed(it));
    const isWritten = (it: Variable): boolean =>
      mayAssign(it) || mayAssignMember(it) || (isContainer(it.value) && mayMutate(it));
    const written = variables
      .filter((it) => isWritten(it) && this.#isShared(it))
      .map((it) => ({
        name: it.name,
        isOwn: true as const,
        readSlots: () => this.#slotsOf(mayAssign(it) ? it.read() : it.value),
      }));

    const handed = variables.filter((it) => !isWritten(it) && mayHandOn(it) && this.#laterCodeOf(it) !== undefined);
    const isAdvanced = (it: Variable): boolean =>
      isIterator(it.value) &&
      !this.#lastingValues.has(it.value) &&
      (mayAdvance(it) || (handed.includes(it) && isIterable(it.value)));
    return {
      written: [...written, ...handed.flatMap((it) => this.#placesIn(it))],
      advanced: variables.find(isAdvanced)?.name,
      field: this.#fieldSetBy(sourceOf(root)),
      mayVary: variables.some((it) => typeof it.value === "function" || (handed.includes(it) && isNothing(it.value))),
    };
  }

  /** A field that only methods and helpers read is private, like the token of a client. */
  #placesIn(variable: Variable): Uses["written"] {
    const { name, value } = variable;
    if (this.#lastingValues.has(value as object)) return [];
    if (isContainer(value)) return [{ name, readSlots: () => this.#slotsOf(value) }];
    if (!hasFields(value)) return [];

    const keys = new Set(membersIn(this.#laterCodeOf(variable) ?? "", name));
    const fields = [...keys].filter((key) => !key.startsWith("_") && (Object.hasOwn(value, key) || !(key in value)));
    return fields.map((key) => ({ name: `${name}.${key}`, readSlots: () => this.#slotsOf(valuesOf(value, [key])[0]) }));
  }

  /** The inspector does not show the `this` of an arrow function. */
  #fieldSetBy(source: string): string | undefined {
    const outer = this.#sources.values().filter((it) => it.includes(source));
    const others = [...outer].map((it) => codeOf(it.replace(source, ""))).join();
    return fieldsSetIn(codeOf(source)).find((name) => new RegExp(String.raw`${wordOf(name)}(?!\s*=[^=])`).test(others));
  }

  /** The code of an outer function that can run after the one which captures a variable, if it names that. */
  #laterCodeOf({ name, source }: Variable): string | undefined {
    const key = `${name} ${source}`;
    return this.#laterCodes.getOrInsertComputed(key, () =>
      this.#sources
        .values()
        .map((outer) => codeAfter(source, name, outer))
        .find((code) => namesIn(code).has(name)),
    );
  }

  /** Whether an outer function names it besides its declaration. Otherwise it is private, like a cache or a library's counter. */
  #isShared({ name, source }: Variable): boolean {
    const word = new RegExp(String.raw`(?<!\w\.)${wordOf(name)}`, "g");
    const outer = this.#sources.values().filter((it) => it.includes(source) && /\bstep\b|\.run\(/.test(it));
    return outer.some((it) => (codeOf(it.replace(source, "")).match(word)?.length ?? 0) > 1);
  }

  #slotsOf(value: unknown): unknown[] {
    const slots = [value];
    const values = new Set(slots);
    for (const it of values) {
      if (this.#lastingValues.has(it as object) || !hasFields(it) || (it !== value && !isContainer(it))) continue;
      const size = sizeOf(it);
      const items = slots.length + size <= SLOTS_MAX ? itemsOf(it) : [];
      slots.push(size, ...items);
      for (const item of items) if (typeof item === "object") values.add(item);
    }
    return slots;
  }

  /** Returns a function that names a variable with another value or other contents. Many calls take no longer for large ones. */
  snapshot(root: unknown): (isLast: boolean) => string | undefined {
    const watches = this.#variablesOf(root).map((variable) => {
      const { name, value } = variable;
      const { tests, cost } = this.#watchContents(value);
      if (mayAssign(variable)) tests.push(() => Object.is(variable.read(), value));
      // No iterator shows if it has advanced.
      if (isIterator(value) && !this.#lastingValues.has(value) && !mayBeShadowed(variable)) tests.push(() => false);
      return { name, tests, interval: Math.ceil(cost / ITEMS_PER_ROUND) };
    });

    let rounds = -1;
    return (isLast) => {
      rounds++;
      const due = watches.filter(({ interval }) => isLast || rounds % interval === 0);
      return due.find(({ tests }) => !tests.every((isSame) => isSame()))?.name;
    };
  }

  /** Returns a test for each container of the run in a value: of its items up to a limit, and then of its size. */
  #watchContents(value: unknown): { tests: (() => boolean)[]; cost: number } {
    const tests = [];
    const values = new Set([value]);
    if (!this.#lastingValues.has(value as object) && !isContainer(value) && hasFields(value)) {
      const keys = Object.keys(value).filter((key) => !key.startsWith("_"));
      const fields = valuesOf(value, keys);
      tests.push(() => valuesOf(value, keys).every((field, at) => Object.is(field, fields[at])));
      for (const it of fields.filter(isCollection)) values.add(it);
    }

    let cost = 1;
    for (const it of values) {
      if (this.#lastingValues.has(it as object) || !isContainer(it)) continue;
      const size = sizeOf(it);
      cost += size;
      const items = cost <= ITEMS_MAX ? itemsOf(it) : undefined;
      for (const item of items ?? []) if (typeof item === "object") values.add(item);
      tests.push(() => sizeOf(it) === size && (!items || itemsOf(it).every((item, at) => Object.is(item, items[at]))));
    }
    return { tests, cost };
  }

  /** Its innermost scopes, up to the first that outlasts the run. */
  #scopesOfRun(it: unknown): Closure[] {
    const scopes = scopesOf(it);
    let end = scopes.findIndex((it) => /^(Module|Script)/.test(it.title) || this.#lastingScopes.has(idOf(it)));
    if (end < 0) {
      // A CommonJS module is an anonymous function, and the task's own function can be one too.
      const source = sourceOf(it);
      const isInTask = this.#sources.values().some((outer) => outer.includes(source));
      end = isInTask ? scopes.length : scopes.findLastIndex(({ title }) => NAMED.test(title)) + 1;
    }
    for (const scope of scopes.splice(end)) this.#addLasting(scope);
    return scopes;
  }

  #addLasting(scope: Closure): void {
    this.#lastingScopes.add(idOf(scope));
    for (const value of Object.values(scope.variables)) {
      if (Object(value) === value) this.#lastingValues.add(value as object);
    }
  }
}

const byTask = new WeakMap<object, Captures>();

/** The inspector returns a copy of a scope, so only its names identify it. */
function idOf({ title, variables }: Closure): string {
  return [title, ...Object.keys(variables)].join();
}

type Collection = unknown[] | Map<unknown, unknown> | Set<unknown>;

function isIterable(value: object): boolean {
  return Symbol.iterator in value || Symbol.asyncIterator in value;
}

function isNothing(value: unknown): boolean {
  return value === undefined || value === null;
}

function isCollection(value: unknown): value is Collection {
  return Array.isArray(value) || types.isMap(value) || types.isSet(value);
}

/** Leaves out a `Buffer`, which is often only reused. */
function isNumbers(value: unknown): value is Float64Array {
  return types.isTypedArray(value) && !Buffer.isBuffer(value);
}

/** These keep their contents in private fields. Naming `Headers` would load `fetch`. */
function isPartOfRequest(value: unknown): value is URL | Iterable<string[]> {
  return typeof value === "object" && !types.isProxy(value) && /^(URL|URLSearchParams|Headers)$/.test(kindOf(value));
}

export function isPlain(value: unknown): value is object {
  if (typeof value !== "object" || value === null) return false;
  if (types.isProxy(value) || types.isModuleNamespaceObject(value)) return false;
  // A test runner can have an `Object` of its own.
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

/** An instance of another class, or an object with methods, may be a client, whose inner objects change themselves. */
function isContainer(value: unknown): value is object {
  if (isCollection(value) || types.isDate(value) || isNumbers(value) || isPartOfRequest(value)) return true;
  return isPlain(value) && !itemsOf(value).some((it) => typeof it === "function");
}

/** Includes whatever else advances unseen: a cursor, a file, a stream that is no connection, a hash, and disposals. */
function isIterator(value: unknown): value is object {
  if (typeof value !== "object" || value === null || types.isProxy(value)) return false;
  const { next, constructor } = value as { next?: unknown; constructor?: { name: string } };
  if (typeof next === "function") return next.length === 0 || Symbol.iterator in value || Symbol.asyncIterator in value;
  return ADVANCING.test(constructor?.name ?? "") || (Symbol.asyncIterator in value && !(value instanceof Duplex));
}

/** A connection or a stream changes its public fields itself. */
function hasFields(value: unknown): value is object {
  if (typeof value !== "object" || value === null) return false;
  return !(types.isProxy(value) || value instanceof EventEmitter || ArrayBuffer.isView(value));
}

function sizeOf(container: object): number {
  if (isNumbers(container)) return container.length;
  if (!isCollection(container)) return Object.keys(container).length;
  return Array.isArray(container) ? container.length : container.size;
}

function itemsOf(container: object): unknown[] {
  if (Array.isArray(container) || isNumbers(container)) return Array.from(container);
  if (types.isDate(container)) return [container.getTime()];
  if (isPartOfRequest(container)) return container instanceof URL ? [container.href] : [...container].flat();
  if (isCollection(container)) return [...container.keys(), ...container.values()];
  const keys = Object.keys(container);
  return [...keys, ...valuesOf(container, keys)];
}

/** Calls no getter. */
export function valuesOf(owner: object, keys: Iterable<string>): unknown[] {
  return Array.from(keys, (key): unknown => Object.getOwnPropertyDescriptor(owner, key)?.value);
}

const ADVANCING = /^(FileHandle|ReadableStream\w+Reader|Hash|Hmac|(Async)?DisposableStack)$/;
/** Matches the title of a scope in a function that has a name. */
const NAMED = /\((?!anonymous\))/;
/** The number of items that are compared for one variable. Of further containers, only the sizes are. */
const ITEMS_MAX = 100_000;
/** As `ITEMS_MAX`, for a variable that is compared around each step. */
const SLOTS_MAX = 1000;
/** A variable with more items is compared after the first and last rounds of a run, and only after some others. */
const ITEMS_PER_ROUND = 100;
/** The number of functions that one search follows, each with a call of the inspector. */
const FUNCTIONS_MAX = 64;
