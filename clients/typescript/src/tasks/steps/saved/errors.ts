/**
 * The saved form of a step's error, and the error that a later run gets in its place.
 *
 * JavaScript cannot find a class by its name. A restored error therefore has stand-ins for the classes of the
 * application, and takes the real one when `instanceof` is applied to a class of the same names.
 */

import { inspect } from "node:util";

import { isError } from "../../../checks.js";
import { shared } from "../../../copies.js";
import * as errors from "../../../errors.js";
import { InvalidInputError } from "../../input.js";
import { JobFailedError, ResultTimeoutError, ResultUnavailableError } from "../../job.js";
import { copyAsJson, VALUE_MAX } from "../../json.js";
import { SignalTimeoutError } from "../../signals.js";

export interface SavedError {
  /** The name of its class, or "" for a thrown value that is no error, which is then the attribute `value`. */
  type: string;
  /** The names of the further classes, up to the first that every process knows. */
  bases?: string[];
  message: string;
  attributes: Record<string, unknown>;
  /** The attributes that are errors or arrays of them, such as `cause`. */
  nested?: Record<string, SavedError | SavedError[]>;
  /** The names of the methods, and of the attributes that are too large or have no JSON form. */
  omitted?: string[];
}

/** @throws {TypeError} The error cannot be restored. */
export function saveError(thrown: unknown): SavedError {
  if (isError(thrown)) {
    const foreign = prototypesOf(thrown).find((it) => !knownClass(nameOf(it)) && !usesErrorsInstanceOf(it));
    if (foreign) throw new TypeError(`${nameOf(foreign)} is no class that extends Error, or has its own instanceof`);
  }

  const saved = isError(thrown)
    ? describe(thrown, { bytes: ATTRIBUTES_MAX }, 0)
    : { type: "", message: "", attributes: { value: thrown === undefined ? thrown : copyAsJson(thrown, "error") } };
  if (Buffer.byteLength(JSON.stringify(saved)) > VALUE_MAX) throw new TypeError(`it exceeds ${VALUE_MAX} bytes`);
  return saved;
}

/** @param onOmitted Throws. It is called when the function reads what was not saved, and so might take another path. */
export function restoreError(saved: SavedError, onOmitted: (attribute: string) => never): unknown {
  const { type, bases = [], message, attributes, nested = {}, omitted = [] } = saved;
  if (type === "") return attributes.value;

  const names = [type, ...bases];
  const base = knownClass(names.at(-1) as string) ?? Error;
  const standIn = names
    .slice(0, -1)
    .reduceRight((Base, name) => ({ [name]: class extends Base {} })[name] as Class, base);
  const error = Reflect.construct<[], Error>(Error, [], standIn);
  if (standIn !== base) standFor(error, names.join());

  const define = (name: string, value: unknown): void => {
    const enumerable = !["name", "message", "cause", "errors"].includes(name);
    Object.defineProperty(error, name, { value, enumerable, writable: true, configurable: true });
  };
  const restore = (inner: SavedError): unknown => restoreError(inner, onOmitted);
  for (const [name, value] of Object.entries({ ...attributes, message })) define(name, value);
  for (const [name, it] of Object.entries(nested)) define(name, Array.isArray(it) ? it.map(restore) : restore(it));
  for (const name of omitted) {
    Object.defineProperty(error, name, {
      get: () => onOmitted(name),
      set: define.bind(null, name),
      configurable: true,
    });
  }

  error.stack = `${error.name}: ${message}\n    at an earlier run of the job`;
  // Logging an error must not read what is omitted.
  if (omitted.length > 0) Object.defineProperty(error, inspect.custom, { value: () => error.stack });
  return error;
}

function describe(error: Error, budget: { bytes: number }, depth: number): SavedError {
  const prototypes = prototypesOf(error);
  const [type = "Error", ...bases] = prototypes.map(nameOf);
  const message = String((error as { message: unknown }).message).toWellFormed();
  budget.bytes -= Buffer.byteLength(message) + ERROR_BYTES;

  const attributes: SavedError["attributes"] = {};
  const nested: SavedError["nested"] = {};
  const omitted = [];
  const names = [error, ...prototypes.slice(0, -1)].flatMap((it) => Object.getOwnPropertyNames(it));
  for (const name of new Set(["name", "code", ...names].filter((name) => !IGNORED.includes(name)))) {
    try {
      const value: unknown = Reflect.get(error, name);
      const inner = (it: Error): SavedError => {
        if (depth === DEPTH_MAX || budget.bytes < 0) throw new RangeError("too many errors");
        return describe(it, budget, depth + 1);
      };

      if (isError(value)) nested[name] = inner(value);
      else if (Array.isArray(value) && value.length > 0 && value.every(isError)) nested[name] = value.map(inner);
      else if (value !== undefined) attributes[name] = copyWithin(value, budget);
    } catch {
      omitted.push(name);
    }
  }
  return { type, message, attributes, ...withoutEmpty({ bases, nested, omitted }) };
}

function copyWithin(value: unknown, budget: { bytes: number }): unknown {
  const copy = copyAsJson(value, "attribute");
  const bytes = Buffer.byteLength(JSON.stringify(copy));
  if (bytes > budget.bytes) throw new RangeError("too large");
  budget.bytes -= bytes;
  return copy;
}

function withoutEmpty<T extends Record<string, object>>(fields: T): Partial<T> {
  return Object.fromEntries(Object.entries(fields).filter(([, it]) => Object.keys(it).length > 0)) as Partial<T>;
}

/** Makes `instanceof` accept an error for the classes with these names. It changes the result for no other value. */
function standFor(error: Error, names: string): void {
  standIns.set(error, names);
  if (Object.hasOwn(Error, Symbol.hasInstance)) return;

  function hasInstance(this: Class, value: unknown): boolean {
    if (Function.prototype[Symbol.hasInstance].call(this, value)) return true;
    const saved = standIns.get(value as object);
    if (saved === undefined) return false;

    const wanted = prototypesOf(Object.create(this.prototype as object) as object)
      .map(nameOf)
      .join();
    if (wanted !== saved) return saved.endsWith(`,${wanted}`);
    // The class has the methods that were omitted.
    for (const name of Object.getOwnPropertyNames(value)) {
      const isOmitted = name !== "stack" && Object.getOwnPropertyDescriptor(value, name)?.get !== undefined;
      if (isOmitted && name in (this.prototype as object)) Reflect.deleteProperty(value as object, name);
    }
    Object.setPrototypeOf(value, this.prototype as object);
    return true;
  }
  // Every class that extends `Error` inherits this.
  Object.defineProperty(Error, Symbol.hasInstance, { value: hasInstance, writable: true, configurable: true });
}

/** The prototypes of an error, up to the first whose class every process knows. */
function prototypesOf(error: object): object[] {
  const found = [];
  for (let it: unknown = Object.getPrototypeOf(error); it; it = Object.getPrototypeOf(it)) {
    found.push(it);
    if (knownClass(nameOf(it)) && (it instanceof Error ? isOwn(it) : true)) break;
  }
  return found;
}

/** The application can have a class with the name of a known one. */
function isOwn(prototype: object): boolean {
  const name = nameOf(prototype);
  return knownClass(name)?.prototype === prototype || Object.hasOwn(prototype, Symbol.for(`mortarmq.class.${name}`));
}

function usesErrorsInstanceOf({ constructor }: object): boolean {
  const isDerived = (constructor as object) !== Object && "captureStackTrace" in constructor;
  return isDerived && !Object.hasOwn(constructor, Symbol.hasInstance);
}

function nameOf({ constructor }: object): string {
  return constructor.name || "(anonymous)";
}

function knownClass(name: string): Class | undefined {
  const own = {
    ...errors,
    InvalidInputError,
    JobFailedError,
    ResultTimeoutError,
    ResultUnavailableError,
    SignalTimeoutError,
  };
  return Reflect.get(BUILT_IN.includes(name) ? globalThis : Object.assign(Object.create(null), own), name) as Class;
}

type Class = new () => Error;

/** The names of the classes of each restored error that has stand-ins. */
const standIns = shared("standIns", () => new WeakMap<object, string>());

const BUILT_IN = [
  "Error",
  "AggregateError",
  "DOMException",
  "EvalError",
  "RangeError",
  "ReferenceError",
  "SyntaxError",
  "TypeError",
  "URIError",
];
/** Loggers call the last two. */
const IGNORED = ["constructor", "message", "stack", "__proto__", "toJSON", "toString"];
const DEPTH_MAX = 4;
/** In bytes. */
const ATTRIBUTES_MAX = 32_768;
/** Roughly the size of an error without its message and attributes. */
const ERROR_BYTES = 200;
