/** Copies values as JSON does, but refuses those that would arrive as something else. */

import { kindOf } from "../checks.js";

export type Path = readonly PropertyKey[];

/** Decides on a value that has `toJSON`, such as a `Date`. It returns what to send in its place. */
type Convert = (value: { toJSON(): unknown }, path: Path) => unknown;

/**
 * Returns what `JSON.parse(JSON.stringify(value))` would. A property that is `undefined` is left out.
 *
 * @param subject Names the value in an error.
 * @throws {TypeError} The copy would differ in any other way.
 */
export function copyAsJson(value: unknown, subject: string, convert?: Convert): unknown {
  return new Copier(subject, convert, false).copy(value);
}

/** As `copyAsJson`, but an array's `undefined` becomes `null`, as in `Promise.all` of functions that return nothing. */
export function copyOutput(value: unknown, subject: string): unknown {
  return new Copier(subject, undefined, true).copy(value);
}

/** As `copyOutput`, for a reader with a schema of its own. It converts what has `toJSON`, such as a `Date`. */
export function copyForReader(value: unknown, subject: string): unknown {
  return new Copier(subject, (it) => it.toJSON(), true).copy(value);
}

/** As `JSON.stringify`, whose fast path in V8 aborts the process for a string of about 256 MiB. A replacer avoids it. */
export function stringify(json: unknown): string {
  return JSON.stringify(json, hasHugeText(json) ? (_, value: unknown) => value : undefined);
}

function hasHugeText(json: unknown): boolean {
  if (typeof json === "string") return json.length > HUGE_TEXT;
  if (typeof json !== "object" || json === null) return false;
  if (Array.isArray(json)) return json.some(hasHugeText);

  for (const key in json) if (hasHugeText((json as Record<string, unknown>)[key])) return true;
  return false;
}

/** Deletes the members with which Python notes the fields that a model has left at their defaults. Returns `json`. */
export function dropUnsetMarks<T>(json: T): T {
  // Any producer can send JSON that is too deep for recursion.
  for (const pending: unknown[] = [json]; pending.length > 0;) {
    const value = pending.pop();
    if (typeof value !== "object" || value === null) continue;

    if ("mortarmq_unset" in value) delete value.mortarmq_unset;
    for (const item of Object.values(value)) if (typeof item === "object") pending.push(item);
  }
  return json;
}

/** Says why a JSON value is too large, if it is. */
export function findExcess(json: unknown, subject: string, max: number, isStorable = true): string | undefined {
  const bytes = Buffer.byteLength(stringify(json));
  if (bytes <= max) return undefined;
  const remedy = isStorable && max === VALUE_MAX ? "; give the app a `store` for larger values" : "";
  return `${subject} has ${bytes} bytes of JSON, and the limit is ${max}${remedy}`;
}

export function formatPath(subject: string, path: Path): string {
  return [subject, ...path.map(String)].join(".");
}

class Copier {
  readonly #subject: string;
  readonly #convert: Convert | undefined;
  readonly #isOutput: boolean;
  readonly #path: PropertyKey[] = [];

  constructor(subject: string, convert: Convert | undefined, isOutput: boolean) {
    this.#subject = subject;
    this.#convert = convert;
    this.#isOutput = isOutput;
  }

  copy(value: unknown): unknown {
    if (value === null || isScalar(value)) return value;
    if (typeof value === "string") throw this.#illFormed();
    if (value === undefined && this.#isOutput) return null;
    if (typeof value !== "object") throw this.#lossy(value);
    if (this.#path.length === DEPTH_MAX) {
      throw new TypeError(`the ${this.#subject} is circular, or nested more than ${DEPTH_MAX} deep`);
    }

    if (Array.isArray(value)) return this.#copyArray(value);
    if (isPlain(value)) return this.#copyObject(value);

    const converted = hasToJson(value) ? this.#convert?.(value, [...this.#path]) : undefined;
    // An invalid `Date` converts to `null`.
    if (converted === undefined || converted === null) throw this.#lossy(value);
    return this.copy(converted);
  }

  #copyArray(value: unknown[]): unknown[] {
    const copy = [...value];
    for (let index = 0; index < copy.length; index++) {
      if (!isScalar(copy[index])) copy[index] = this.#copyAt(index, copy[index]);
    }
    return copy;
  }

  #copyObject(value: Record<string, unknown>): object {
    // A spread is slow for an object with many keys, and deleting from it makes `JSON.stringify` slow.
    let copy: Record<string, unknown> = {};
    for (const key of Object.keys(value)) {
      const given = value[key];
      if (given === undefined) continue;
      if (!key.isWellFormed()) throw this.#illFormed();

      const item = isScalar(given) ? given : this.#copyAt(key, given);
      // An assignment to `__proto__` would set the prototype, and one to `constructor` throws if that is frozen.
      if (key in Object.prototype) copy = { ...copy, [key]: item };
      else copy[key] = item;
    }
    return copy;
  }

  #copyAt(key: PropertyKey, value: unknown): unknown {
    this.#path.push(key);
    const copy = this.copy(value);
    this.#path.pop();
    return copy;
  }

  /** Strict parsers reject half of a surrogate pair, and with it a whole batch. */
  #illFormed(): TypeError {
    return new TypeError(`${formatPath(this.#subject, this.#path)} has half of a surrogate pair`);
  }

  #lossy(value: unknown): TypeError {
    return new TypeError(`JSON cannot represent the ${describe(value)} in ${formatPath(this.#subject, this.#path)}`);
  }
}

/** Whether JSON holds the value as it is, and it has no parts. */
function isScalar(value: unknown): boolean {
  if (typeof value === "string") return value.isWellFormed();
  return Number.isFinite(value) || typeof value === "boolean" || value === null;
}

/** It also accepts the literals of another realm, which some test runners create. */
function isPlain(value: object): value is Record<string, unknown> {
  const prototype = Object.getPrototypeOf(value) as object | null;
  if (prototype === null) return !isRawJson(value);
  return prototype === Object.prototype || Object.getPrototypeOf(prototype) === null;
}

/** The result of `JSON.rawJSON` looks like a plain object, and its copy would be sent as one. */
function isRawJson(value: unknown): boolean {
  return (JSON as JSON & { isRawJSON(value: unknown): boolean }).isRawJSON(value);
}

function hasToJson(value: object): value is { toJSON(): unknown } {
  return "toJSON" in value && typeof value.toJSON === "function";
}

function describe(value: unknown): string {
  if (typeof value === "number" || value === undefined) return `value ${String(value)}`;
  if (isRawJson(value)) return "result of JSON.rawJSON";
  return (value as { constructor?: { name?: string } }).constructor?.name || kindOf(value);
}

/** The most bytes of JSON that the broker takes in a result, a step's value, a signal or an emitted value. */
export const VALUE_MAX = 2 ** 20;
/** The length from which a string is kept from the fast path, with a margin for characters of two bytes. */
const HUGE_TEXT = 2 ** 26;
/** The broker reads deeper JSON as text. */
const DEPTH_MAX = 90;
