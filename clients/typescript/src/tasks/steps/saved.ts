/** The saved values of a job, as one attempt reads and changes them. */

import { createHash } from "node:crypto";

import { isObject } from "../../checks.js";
import { VALUE_MAX } from "../json.js";
import type { SavedError } from "./errors.js";
import { Refusal } from "./refusal.js";
import type { Order } from "./turns.js";

export interface Storage {
  /** The values of the earlier attempts. */
  read(): Promise<Record<string, unknown>>;
  /** Stores all values or none. Calls do not overlap. */
  write(values: Record<string, unknown>): Promise<void>;
}

export class SavedValues {
  readonly #storage: Storage;
  /** The JSON of each value, including the pending ones. */
  readonly #texts = new Map<string, string>();
  /** The names that the next write takes along, oldest first. */
  readonly #pending = new Set<string>();
  #bytes = 0;
  #loading: Promise<void> | undefined;
  /** The last write. After one has failed, all later ones fail too. */
  #writing = Promise.resolve();

  constructor(storage: Storage) {
    this.#storage = storage;
  }

  /** Comes before `get` and `set`. Only the first call sends a request. */
  load(): Promise<void> {
    this.#loading ??= this.#storage.read().then((values) => {
      for (const [name, value] of Object.entries(values)) {
        if (!this.#texts.has(name)) this.#keep(name, JSON.stringify(value));
      }
    });
    return this.#loading;
  }

  /** A copy of the value, or `undefined`. */
  get(name: string): unknown {
    const text = this.#texts.get(name);
    return text === undefined ? undefined : JSON.parse(text);
  }

  /** The saved form of a step, which must be of one of these kinds, or `undefined`. */
  find<Kind extends keyof Forms>(name: string, ...kinds: Kind[]): Forms[Kind] | undefined {
    const saved = this.get(name);
    if (saved === undefined) return undefined;

    const form = (isTagged(saved) ? saved : { $step: "value", value: saved }) as Form;
    if (!kinds.includes(form.$step as Kind)) {
      throw new Refusal(`the step "${name}" was saved by another kind of step; give the new one another name`);
    }
    if (this.#sizeOf(name) > VALUE_MAX - ORDER_MAX) form.order ??= this.get(hiddenName(name, "order")) as Order;
    return form as Forms[Kind];
  }

  /** The names of the steps that earlier runs have reached. */
  stepNames(): string[] {
    return [...this.#texts.keys()].filter((name) => ![PROGRESS, WAITING_FOR].includes(name) && !APPENDAGE.test(name));
  }

  /** Sets the value of a step. A plain value is saved without its tag if `find` can tell what it is. */
  setForm(name: string, form: Form): void {
    if (form.$step !== "value") {
      this.set(name, form);
      return;
    }

    const { value, order } = form;
    const hasRoom = order !== undefined && Buffer.byteLength(JSON.stringify(form)) <= VALUE_MAX;
    if (order && !hasRoom) this.set(hiddenName(name, "order"), order);
    this.set(name, hasRoom ? form : isTagged(value) ? { $step: "value", value } : value);
  }

  /** Changes a value for this attempt. `flush` stores it. */
  set(name: string, value: unknown): void {
    const text = encode(name, value);
    if (!this.#texts.has(name) && this.#texts.size >= NAMES_MAX) {
      throw new Refusal(`the job has reached the limit of ${NAMES_MAX} saved names; keep a cursor with step.save`);
    }
    if (this.#bytes + Buffer.byteLength(text) - this.#sizeOf(name) > TOTAL_MAX) {
      throw new Refusal(`the saved values of the job exceed the limit of ${TOTAL_MAX} bytes`);
    }
    this.setText(name, text);
  }

  /** As `set`, for JSON that no limit of the job may refuse. */
  setText(name: string, text: string): void {
    this.#keep(name, text);
    this.#pending.add(name);
  }

  /** Resolves when every value that was set before is stored. Concurrent steps share a request. */
  flush(): Promise<void> {
    return (this.#writing = this.#writing.then(async () => {
      while (this.#pending.size > 0) await this.#storage.write(this.#takeBatch());
    }));
  }

  #takeBatch(): Record<string, unknown> {
    const batch: [string, unknown][] = [];
    let bytes = 0;
    for (const name of this.#pending) {
      bytes += Buffer.byteLength(`${JSON.stringify(name)}:,`) + this.#sizeOf(name);
      if (bytes > BATCH_BYTES_MAX || batch.length === BATCH_NAMES_MAX) break;
      batch.push([name, this.get(name)]);
      this.#pending.delete(name);
    }
    return Object.fromEntries(batch);
  }

  #keep(name: string, text: string): void {
    this.#bytes += Buffer.byteLength(text) - this.#sizeOf(name);
    this.#texts.set(name, text);
  }

  #sizeOf(name: string): number {
    return Buffer.byteLength(this.#texts.get(name) ?? "");
  }
}

/** What each kind of step saves. The Python client and the broker read the same forms. */
export type Forms = { [Kind in keyof Fields]: Fields[Kind] & Common & { $step: Kind } };
export type Form = Forms[keyof Forms];

interface Fields {
  value: { value: unknown };
  sleep: { until_ms: number };
  children: { ids: string[]; digest?: string };
  wait: { outcomes?: unknown[]; parts?: number };
  error: SavedError;
  /** The step has no result, and runs again. */
  open: object;
}

interface Common {
  order?: Order;
  /** Set if only the steps of other branches have begun since the function got the step's error. */
  tentative?: true;
}

export function checkName(name: string): void {
  if (name === "" || /\p{Cc}/u.test(name) || !name.isWellFormed()) {
    throw new Refusal(`the name of a step must be text without control characters, not ${JSON.stringify(name)}`);
  }
  if (name === PROGRESS || name === WAITING_FOR || name.startsWith("$")) {
    throw new Refusal(`the name "${name}" is reserved, so a step cannot have it`);
  }
  if (Buffer.byteLength(name) > NAME_MAX)
    throw new Refusal(`the name "${name}" exceeds the limit of ${NAME_MAX} bytes`);
}

/** The name of a further value that belongs to a step. */
export function hiddenName(name: string, suffix: string | number): string {
  return `$${sha256(name).slice(0, 32)}.${suffix}`;
}

export function sha256(text: string): string {
  return createHash("sha256").update(text).digest("hex");
}

function isTagged(value: unknown): value is { $step: unknown } {
  return isObject(value) && "$step" in value;
}

export function encode(name: string, value: unknown): string {
  const text = JSON.stringify(value);
  const bytes = Buffer.byteLength(text);
  if (bytes > VALUE_MAX) {
    throw new Refusal(`the value of "${name}" has ${bytes} bytes of JSON, and the limit is ${VALUE_MAX}`);
  }
  return text;
}

export const PROGRESS = "progress";
export const WAITING_FOR = "waiting_for";

/** Matches the hidden names that no step looks for first. */
const APPENDAGE = /\$[\da-f]{32}\.(\d+|order)$/;

const NAME_MAX = 200;
/** The most bytes that its order adds to a value. */
const ORDER_MAX = 2048;
const NAMES_MAX = 10_000;
const TOTAL_MAX = 16 * 2 ** 20;
/** The broker's limits on a save. The other fields of its body take the rest of a MiB. */
const BATCH_BYTES_MAX = 2 ** 20 - 64;
const BATCH_NAMES_MAX = 1000;
