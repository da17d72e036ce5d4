/** Checks for mistakes that would otherwise change a call silently, above all in JavaScript. */

import { types } from "node:util";

/** Throws unless `options` is an object with no other names than these. It shows no value, which may be a secret. */
export function checkNames<T extends object>(
  options: T,
  names: readonly (keyof T & string)[],
  subject = "the options",
): void {
  if (kindOf(options) !== "Object") throw new TypeError(`${subject} must be an object, not ${kindOf(options)}`);
  const unknown = Object.keys(options).find((name) => !names.includes(name as keyof T & string));
  if (unknown !== undefined) {
    throw new TypeError(`unknown name ${JSON.stringify(unknown)} in ${subject}; expected one of ${names.join(", ")}`);
  }
}

/** Throws if an argument after the last parameter has options, such as `dryRun`. */
export function checkNoOptions(surplus: unknown): void {
  // Only an object counts, because `Array.map` passes an index there.
  const [name] = isObject(surplus) ? Object.keys(surplus) : [];
  if (name) throw new TypeError(`${JSON.stringify(name)} is in an argument that this call does not take`);
}

/** Whether a value is an object literal or an instance of an ordinary class. */
export function isObject(value: unknown): value is Record<string, unknown> {
  return kindOf(value) === "Object";
}

/** In Jest, the errors of Node.js are no instances of `Error`. In Bun, `Error.isError` refuses a `DOMException`. */
export function isError(value: unknown): value is Error {
  return value instanceof Error || Error.isError(value);
}

/** JavaScript programs also pass `null` for an option that is not set, although its type has no `null`. */
export function withoutNull<T>(option: T | null | undefined): T | undefined {
  return option ?? undefined;
}

export function isIntegerIn(value: number, least: number, most = Infinity): boolean {
  return Number.isInteger(value) && value >= least && value <= most;
}

export function checkFlag(name: string, value: unknown): void {
  if (value !== undefined && typeof value !== "boolean") throw new TypeError(`${name} must be true or false`);
}

/** Refuses a duration within ten years of the current time, which is probably `Date.now()` plus the duration. */
export function checkNoTimestamp(name: string, ms: number | undefined): void {
  if (ms === undefined || !(Math.abs(ms - Date.now()) < 10 * 365 * 86_400_000)) return;
  throw new RangeError(`${name} of ${ms} looks like a timestamp; pass the time from now, \`when - Date.now()\``);
}

/** The broker's limit on a delay or a postponement. */
export const DELAY_MAX_MS = 100 * 365 * 86_400_000;

export function warn(text: string): void {
  process.emitWarning(text, "MortarMQWarning");
}

/** Throws if JSON would lose a part of the value: it turns a `Map` into `{}`, and `NaN` into `null`, or "not set". */
export function checkJson(value: unknown, name: string): void {
  if (typeof value === "string" || typeof value === "boolean" || Number.isFinite(value)) return;
  if (value === undefined || value === null) return;
  const hasToJson = typeof (value as Date).toJSON === "function";
  const json: unknown = hasToJson ? (value as Date).toJSON(name) : value;
  if (json === null && types.isDate(value)) throw lossy("an Invalid Date", name);
  if (Array.isArray(json)) {
    for (const item of json) checkJson(item, name);
  } else if (kindOf(json) === "Object") {
    for (const key of Object.keys(json as object)) checkJson((json as Record<string, unknown>)[key], key);
  } else if (!Object.is(json, value)) {
    checkJson(json, name);
  } else {
    throw lossy(typeof value === "number" ? String(value) : `the ${kindOf(value)}`, name);
  }
}

function lossy(what: string, name: string): TypeError {
  return new TypeError(`JSON cannot represent ${what} in ${JSON.stringify(name)}`);
}

/** The built-in type, such as `Map`. An instance of an ordinary class is an `Object`. */
export function kindOf(value: unknown): string {
  // The general way takes a tenth of the time of a publish.
  if (value && Object.getPrototypeOf(value) === Object.prototype) return "Object";
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}

/** As `JSON.parse`, but it throws for an integer that it would round, such as a 64-bit id from another language. */
export function parseExactly(text: string): unknown {
  const value: unknown = JSON.parse(text);
  replaceRounded(text, (digits) => {
    throw new RangeError(`JavaScript cannot hold the integer ${digits.slice(0, 40)}; send it as a string`);
  });
  return value;
}

/** Replaces each integer of a JSON text that `JSON.parse` would round. */
export function replaceRounded(text: string, replace: (digits: string) => string): string {
  if (!/(?<![\w."])\d{16}/.test(text)) return text;

  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g, (token) =>
    // JavaScript writes its own large numbers with digits that are rounded, so those must pass.
    /^-?\d{16,}$/.test(token) && String(Number(token)) !== token ? replace(token) : token,
  );
}
