/** The saved values of a job, as one attempt reads and changes them. */

import { createHash } from "node:crypto";

import { isObject } from "../../checks.js";
import { Reject } from "../../errors.js";
import { VALUE_MAX } from "../json.js";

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
  /** The progress that waits for `#progressTimer`. */
  #progress: string | undefined;
  #progressTimer: NodeJS.Timeout | undefined;
  #isClosed = false;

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

  /** The value of a step of this kind, or `undefined`. A plain value is returned as `{ value }`. */
  find<Kind extends keyof Forms>(name: string, kind: Kind): Forms[Kind] | undefined {
    const saved = this.get(name);
    if (saved === undefined) return undefined;

    const form = isTagged(saved) ? saved : { $step: "value", value: saved };
    if (form.$step === kind) return form as unknown as Forms[Kind];
    throw new Reject(`the step "${name}" was saved by another kind of step; give the new one another name`);
  }

  /** Changes a value for this attempt. `flush` stores it. */
  set(name: string, value: unknown): void {
    const text = encode(name, value);
    if (!this.#texts.has(name) && this.#texts.size >= NAMES_MAX) {
      throw new Reject(`the job has reached the limit of ${NAMES_MAX} saved names; keep a cursor with step.save`);
    }
    if (this.#bytes + Buffer.byteLength(text) - this.#sizeOf(name) > TOTAL_MAX) {
      throw new Reject(`the saved values of the job exceed the limit of ${TOTAL_MAX} bytes`);
    }
    this.#keep(name, text);
    this.#pending.add(name);
  }

  /** Resolves when every value that was set before is stored. Concurrent steps share a request. */
  flush(): Promise<void> {
    return (this.#writing = this.#writing.then(async () => {
      while (this.#pending.size > 0) await this.#storage.write(this.#takeBatch());
    }));
  }

  /** After `close`, it drops the value: a late event of a stream must not crash the process. */
  report(progress: unknown): void {
    if (this.#isClosed) return;
    this.#progress = encode(PROGRESS, progress);
    if (!this.#progressTimer) this.#saveProgress();
  }

  /** Stores what is left, including the last progress. */
  close(): Promise<void> {
    this.#isClosed = true;
    clearTimeout(this.#progressTimer);
    this.#takeProgress();
    return this.flush();
  }

  readonly #saveProgress = (): void => {
    this.#progressTimer = undefined;
    if (this.#progress === undefined) return;

    this.#takeProgress();
    // The next step gets the error.
    this.flush().catch(() => undefined);
    this.#progressTimer = setTimeout(this.#saveProgress, PROGRESS_INTERVAL_MS);
  };

  #takeProgress(): void {
    if (this.#progress === undefined) return;
    this.#keep(PROGRESS, this.#progress);
    this.#pending.add(PROGRESS);
    this.#progress = undefined;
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

/** What each kind of step saves, beside `$step` with its kind. The Python client and the broker read the same forms. */
interface Forms {
  value: { value: unknown };
  sleep: { until_ms: number };
  children: { ids: string[] };
  wait: { outcomes?: unknown[]; parts?: number };
}

/** The form in which `find` recognizes a plain value. */
export function asPlain(value: unknown): unknown {
  return isTagged(value) ? { $step: "value", value } : value;
}

export function checkName(name: string): void {
  if (typeof name !== "string" || name === "" || /\p{Cc}/u.test(name) || !name.isWellFormed()) {
    throw new TypeError("the first argument of a step must be its name: a string without control characters");
  }
  if (name === PROGRESS || name === WAITING_FOR || name.startsWith("$")) {
    throw new TypeError(`the name "${name}" is reserved, so a step cannot have it`);
  }
  if (Buffer.byteLength(name) > NAME_MAX) throw new Reject(`the name of a step exceeds the limit of ${NAME_MAX} bytes`);
}

/** The name of a further value that belongs to a step. */
export function derivedName(name: string, suffix: string | number): string {
  return `$${sha256(name).slice(0, 32)}.${suffix}`;
}

export function sha256(text: string): string {
  return createHash("sha256").update(text).digest("hex");
}

function isTagged(value: unknown): value is { $step: unknown } {
  return isObject(value) && "$step" in value;
}

function encode(name: string, value: unknown): string {
  const text = JSON.stringify(value);
  const bytes = Buffer.byteLength(text);
  if (bytes > VALUE_MAX) {
    throw new Reject(`the value of "${name}" has ${bytes} bytes of JSON, and the limit is ${VALUE_MAX}`);
  }
  return text;
}

export const PROGRESS = "progress";
export const WAITING_FOR = "waiting_for";

const NAME_MAX = 200;
const NAMES_MAX = 10_000;
const TOTAL_MAX = 16 * 2 ** 20;
/** The broker's limits on a save. The other fields of its body take the rest of a MiB. */
const BATCH_BYTES_MAX = 2 ** 20 - 64;
const BATCH_NAMES_MAX = 1000;
const PROGRESS_INTERVAL_MS = 1000;
