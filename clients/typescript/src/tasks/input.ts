/** Validates the input of a task: at `enqueue` as the worker will see it, and again at the worker. */

import { parseExactly } from "../checks.js";
import { shareClasses } from "../copies.js";
import { copyAsJson, formatPath, type Path } from "./json.js";
import { isPacked, type Packed } from "./store/codec.js";

/** A validator that implements https://standardschema.dev, as zod, Valibot and ArkType do. */
export interface StandardSchema<Input = unknown, Output = Input> {
  readonly "~standard": {
    readonly version: 1;
    readonly validate: (value: unknown) => Validation<Output> | Promise<Validation<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

type Validation<Output> =
  { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/** The schema of a task rejects its input. */
export class InvalidInputError extends TypeError {
  override name = "InvalidInputError";
  readonly issues: readonly Issue[];

  constructor(task: string, issues: readonly Issue[]) {
    super(`invalid input for the task ${task}: ${formatIssues(issues, "input")}`);
    this.issues = issues;
  }
}

export function checkSchema(schema: unknown, option = "schema"): void {
  if (schema === undefined || "~standard" in (Object(schema) as object)) return;
  throw new TypeError(`${option} must be a Standard Schema validator, such as one of zod 3.24 or later`);
}

export interface Encoded {
  /** The JSON to send. It is not the schema's output, which might not validate a second time. */
  payload: unknown;
  /** What the handler will get. */
  output: unknown;
}

/** No input becomes `{}`, as for a Python task without arguments. */
export async function encodeInput(
  task: string,
  schema: StandardSchema | undefined,
  input: unknown = {},
): Promise<Encoded> {
  if (!schema) {
    const payload = copyAsJson(input, "input");
    return { payload, output: payload };
  }

  const converted: { path: Path; json: unknown }[] = [];
  const payload = copyAsJson(input, "input", (value, path) => {
    const json = value.toJSON();
    converted.push({ path, json });
    return json;
  });
  const output = await validate(task, schema, payload, converted);

  const lost = converted.find(({ path, json }) => isSameJson(valueAt(output, path), json));
  if (lost) throw new InvalidInputError(task, [conversionIssue(lost)]);
  return { payload, output };
}

/** The reference or wrapper that a message has in place of its input. Most inputs need no parsing to rule that out. */
export function findPacked(message: Uint8Array): Packed | undefined {
  const bytes = Buffer.isBuffer(message) ? message : Buffer.from(message);
  if (!bytes.includes(PACKED_KEY)) return undefined;
  try {
    const json = parseExactly(bytes.toString());
    return isPacked(json) ? json : undefined;
  } catch {
    // The job fails when it parses its input.
    return undefined;
  }
}

/** Returns the schema's output. `converted` has the values that were not JSON, to explain a rejection. */
export async function validate(
  task: string,
  schema: StandardSchema,
  payload: unknown,
  converted: { path: Path }[] = [],
): Promise<unknown> {
  const result = await schema["~standard"].validate(payload);
  if (!result.issues) return result.value;

  const rejected = new Set(result.issues.map((issue) => locationOf(issue)));
  const hints = converted.map(conversionIssue).filter((hint) => rejected.has(locationOf(hint)));
  throw new InvalidInputError(task, [...result.issues, ...hints]);
}

function conversionIssue({ path }: { path: Path }): Issue {
  return { path, message: "it travels as JSON, so the schema must convert it back, as z.coerce.date() does" };
}

function isSameJson(value: unknown, json: unknown): boolean {
  if (typeof json !== "object") return value === json;
  // A schema that restores a class returns an instance, which has `toJSON` again.
  return (
    typeof value === "object" &&
    value !== null &&
    !("toJSON" in value) &&
    JSON.stringify(value) === JSON.stringify(json)
  );
}

function valueAt(root: unknown, path: Path): unknown {
  return path.reduce((value, key) => (value as Record<PropertyKey, unknown> | undefined)?.[key], root);
}

/** @param subject Names the value that the schema has rejected. */
export function formatIssues(issues: readonly Issue[], subject: string): string {
  return issues.map((issue) => `${locationOf(issue, subject)}: ${issue.message}`).join("; ");
}

function locationOf({ path = [] }: Issue, subject = "input"): string {
  const keys = Array.from(path, (segment) => (typeof segment === "object" ? segment.key : segment));
  return formatPath(subject, keys);
}

const PACKED_KEY = Buffer.from('"$stored"');

shareClasses({ InvalidInputError });
