/** The saved values of a job, as one attempt reads and changes them. It reads only as many as it needs. */

import { isObject } from "../../../checks.js";
import { copyOutput, findExcess, VALUE_MAX } from "../../json.js";
import { isPacked } from "../../store/codec.js";
import type { SavedError } from "./errors.js";
import { hiddenName, isStepName } from "./names.js";
import { Pending, type Change, type Emitted, type Save, type SaveOptions } from "./pending.js";
import { StoredValues, type StoreAccess } from "./stored.js";
import { Refusal } from "../refusal.js";
import type { Order } from "../turns.js";

export interface Storage extends StoreAccess {
  /** The values of the earlier attempts: one, or the newest that are older than `before`. */
  read(query: ReadQuery): Promise<Read>;
  /** Stores all of a save or nothing. Calls do not overlap, and `queued` returns the saves that wait for this one. */
  write(save: Save, queued: () => Save[]): Promise<void>;
}

export interface ReadQuery {
  name?: string;
  max_bytes?: number;
  before?: number;
}

export interface Read {
  values: Record<string, unknown>;
  partial: boolean;
  /** Leads to the next older values of a partial read. */
  before?: number;
  /** The totals of all the job's values. */
  names: number;
  bytes: number;
  output_bytes: number;
}

export class SavedValues {
  /** The size of the output of earlier attempts, once that is known. */
  outputBytes = 0;
  readonly #storage: Storage;
  /** The JSON of each value that is known, including the pending ones. */
  readonly #texts = new Map<string, string>();
  readonly #pending = new Pending();
  readonly #stored: StoredValues;
  /** The prefixes under which the values of earlier attempts no longer count. */
  readonly #dropped = new Set<string>();
  #bytes = 0;
  /** The totals of the values that only the broker has. */
  #unread = { names: 0, bytes: 0 };
  /** The bytes that reads by name may still cost before one read of everything is cheaper. */
  #budget = 0;
  #loading: Promise<void> | undefined;
  #loadingAll: Promise<void> | undefined;
  /** The last write. After one has failed, all later ones fail too. */
  #writing = Promise.resolve();

  constructor(storage: Storage) {
    this.#storage = storage;
    this.#stored = new StoredValues(storage);
  }

  /** Comes before `get` and `find` of this name. */
  async fetch(name: string): Promise<void> {
    await this.#load();
    if (this.#unread.names === 0 || this.#texts.has(name) || this.#isDropped(name)) return;

    // Near a limit, the totals must be exact.
    const isNearLimit = this.#totalBytes() > TOTAL_MAX - 2 * VALUE_MAX || this.#totalNames() > NAMES_MAX - 1000;
    this.#budget -= READ_BYTES;
    if (this.#budget <= 0 || isNearLimit) await this.#loadAll();
    else this.#learn(await this.#storage.read({ name }));
  }

  /** Precedes the function, whose timers could otherwise beat a saved step that waits for the store. */
  async preload(): Promise<void> {
    try {
      await this.#load();
      if (this.#totalNames() > PRELOAD_NAMES_MAX || this.#totalBytes() > FULL_READ_BYTES) return;
      if (this.#unread.names > 0) await this.#loadAll();
      await this.#stored.preload();
    } catch (error) {
      // The first step gets this refusal too, and a job without steps does not need its history.
      if (!(error instanceof Refusal)) throw error;
    }
  }

  async readPage(name: string): Promise<unknown> {
    const page = (await this.#storage.read({ name })).values[name];
    return isPacked(page) ? this.#stored.read(name, page) : page;
  }

  /** The names of the steps that earlier runs have reached. */
  async stepNames(): Promise<string[]> {
    await this.#load();
    // The newest steps are the last that a resume reaches, so any of them is enough.
    if (this.#unread.names > 0 && !this.#texts.keys().some(isStepName)) await this.#loadAll();
    return [...this.#texts.keys()].filter(isStepName);
  }

  /** A copy of the value, or `undefined`. */
  get(name: string): unknown {
    const text = this.#texts.get(name);
    return text === undefined ? undefined : JSON.parse(text);
  }

  /** The saved form of a step, which must be of one of these kinds, or `undefined`. `unpack` completes it. */
  find<Kind extends keyof Forms>(name: string, ...kinds: Kind[]): Forms[Kind] | undefined {
    const saved = this.get(name);
    if (saved === undefined) return undefined;

    const form = (isTagged(saved) ? saved : { $step: "value", value: saved }) as Form;
    if (!kinds.includes(form.$step as Kind)) {
      throw new Refusal(`the step "${name}" was saved by another kind of step; give the new one another name`);
    }
    return form as Forms[Kind];
  }

  /** Reads what a form has in the store. */
  unpack<T extends Form>(name: string, form: T): Promise<T> {
    return this.#stored.unpack(name, form, this.#pending.uploadOf(name));
  }

  /** Copies a value that a step is to save. */
  toJson(name: string, value: unknown): unknown {
    return toJson(name, value, this.#storage.codec.valueMax);
  }

  /** Sets the value of a step. A plain value is saved without its tag if `find` can tell what it is. */
  setForm(name: string, form: Form, options?: SaveOptions): void {
    // Only the value that the broker has saved links a job to its children, so nothing may replace it.
    if (form.$step === "children" && form.ids.length > 0) {
      if (form.order) this.set(hiddenName(name, "order"), form.order);
      return;
    }

    const { form: packed, upload } = this.#stored.pack(form);
    const isPlain = packed.$step === "value" && !form.order && !form.digests && !form.wrote && !isTagged(packed.value);
    this.set(name, isPlain ? packed.value : packed, { ...options, upload });
  }

  /** Changes a value for this attempt. `flush` stores it. */
  set(name: string, value: unknown, options?: Omit<Change, "text">): void {
    const text = JSON.stringify(value);
    if (options?.drop !== undefined) this.#drop(options.drop);
    this.checkRoom(name, Buffer.byteLength(text));
    this.setText(name, text, options);
  }

  /** As `set`, for JSON that no limit of the job may refuse. */
  setText(name: string, text: string, options?: Omit<Change, "text">): void {
    this.#keep(name, text);
    this.#pending.set(name, { ...options, text });
  }

  /** Sets JSON that only `readPage` returns, and that counts toward no limit of the job. */
  setPage(name: string, text: string): void {
    const { codec, owner } = this.#storage;
    const { json, upload } = codec.hasStore ? codec.pack(JSON.parse(text), owner) : {};
    this.#pending.set(name, { text: upload ? JSON.stringify(json) : text, isPage: true, upload });
  }

  /** Adds output for the next flush. */
  addOutput(emitted: Emitted[]): void {
    this.#pending.addOutput(emitted);
    if (this.#loading) return;
    // A later read would count this output too. A job without steps can do without the values.
    const loading = this.#load().catch(() => undefined);
    this.#writing = this.#writing.then(() => loading);
  }

  /** Records a value that the broker has stored by itself. */
  keep(name: string, value: unknown): void {
    this.#keep(name, JSON.stringify(value));
  }

  checkRoom(name: string, bytes: number): void {
    const remedy = "keep a cursor with step.save, or use step.loop";
    if (!this.#texts.has(name) && this.#totalNames() >= NAMES_MAX) {
      throw new Refusal(`the step "${name}" exceeds the job's limit of ${NAMES_MAX} saved names; ${remedy}`);
    }
    if (this.#totalBytes() + Buffer.byteLength(name) + bytes - this.#sizeOf(name) > TOTAL_MAX) {
      throw new Refusal(`the step "${name}" exceeds the job's limit of ${TOTAL_MAX} saved bytes; ${remedy}`);
    }
  }

  /** Resolves when every value that was set before is stored. Concurrent steps share a request. */
  flush(): Promise<void> {
    return (this.#writing = this.#writing.then(() => this.#writeAll()));
  }

  async #writeAll(): Promise<void> {
    const storage = this.#storage;
    const pending = this.#pending;
    while (!pending.isEmpty) {
      if (pending.isReady) await storage.write(pending.take(), pending.preview);
      else await storage.persist("store a value", () => storage.codec.put(pending.uploads));
    }
  }

  #load(): Promise<void> {
    return (this.#loading ??= this.#storage.read({ max_bytes: FIRST_READ_BYTES }).then((read) => {
      this.#budget = read.bytes;
      this.outputBytes = read.output_bytes;
      if (read.partial) this.#unread = { names: read.names, bytes: read.bytes };
      this.#learn(read);
    }));
  }

  #loadAll(): Promise<void> {
    return (this.#loadingAll ??= this.#readAll());
  }

  async #readAll(): Promise<void> {
    let read: Read | undefined;
    do {
      read = await this.#storage.read({ max_bytes: FULL_READ_BYTES, before: read?.before });
      this.#learn(read);
    } while (read.partial);
    this.#unread = { names: 0, bytes: 0 };
  }

  #learn({ values }: Read): void {
    for (const [name, value] of Object.entries(values)) {
      if (this.#texts.has(name) || this.#isDropped(name)) continue;
      this.keep(name, value);
      this.#stored.note(name, value);
      const { names, bytes } = this.#unread;
      if (names > 0) this.#unread = { names: names - 1, bytes: bytes - this.#sizeOf(name) };
    }
  }

  #drop(prefix: string): void {
    this.#dropped.add(prefix);
    this.#pending.drop(prefix);
    for (const name of this.#texts.keys()) {
      if (!name.startsWith(prefix)) continue;
      this.#bytes -= this.#sizeOf(name);
      this.#texts.delete(name);
    }
  }

  #isDropped(name: string): boolean {
    return name.startsWith("$") && this.#dropped.values().some((prefix) => name.startsWith(prefix));
  }

  #keep(name: string, text: string): void {
    this.#bytes -= this.#sizeOf(name);
    this.#texts.set(name, text);
    this.#bytes += this.#sizeOf(name);
  }

  /** As the broker counts it. */
  #sizeOf(name: string): number {
    const text = this.#texts.get(name);
    return text === undefined ? 0 : Buffer.byteLength(name) + Buffer.byteLength(text);
  }

  #totalNames(): number {
    return this.#texts.size + this.#unread.names;
  }

  #totalBytes(): number {
    return this.#bytes + this.#unread.bytes;
  }
}

/** What each kind of step saves. The Python client and the broker read the same forms. */
export type Forms = { [Kind in keyof Fields]: Fields[Kind] & Common & { $step: Kind } };
export type Form = Forms[keyof Forms];

interface Fields {
  value: { value: unknown };
  sleep: { until_ms: number };
  children: { ids: string[]; digest?: string };
  /** Only 0.5.0 has saved `parts`. */
  wait: { outcomes?: unknown[]; pages?: number; parts?: number };
  /** It is still waiting unless it has `value` or `timed_out`. */
  signal: { signal: string; until: number | null; value?: unknown; timed_out?: true };
  loop: { state?: unknown; done?: unknown };
  error: SavedError;
  /** The step has no result, and runs again. */
  open: object;
}

/** What a step was called with, by name. A deploy can add or remove names, so only those of both runs count. */
export interface Digests {
  cursors: Record<string, string>;
  inputs: Record<string, string>;
}

interface Common {
  /** Set for a `run` step between the `load` and the `save` of a cursor. */
  digests?: Digests;
  /** Set for a `run` step that has advanced an iterator of its run, or changed a slot whose old value has this digest. */
  wrote?: [iterator: string] | [variable: string, slot: number, digest: string];
  order?: Order;
  /** Set if only the steps of other branches have begun since the function got the step's error. */
  tentative?: true;
}

/** Adds what only serves a check, unless it is too large for the room around a step's value. */
export function withExtra(form: Form, fields: Common): Form {
  return Buffer.byteLength(JSON.stringify(fields)) <= EXTRA_MAX ? { ...form, ...fields } : form;
}

/** A retry would repeat the step's work and fail in the same way, so the job is dead at once. */
export function toJson(name: string, value: unknown, max = VALUE_MAX): unknown {
  let copy;
  try {
    copy = copyOutput(value, "value");
  } catch (error) {
    throw new Refusal(`"${name}" cannot be saved: ${(error as Error).message}`);
  }

  const excess = findExcess(copy, `the value of "${name}"`, max, name !== "progress");
  if (excess) throw new Refusal(excess);
  return copy;
}

function isTagged(value: unknown): value is { $step: unknown } {
  return isObject(value) && "$step" in value;
}

export const NOTHING_SAVED: Read = { values: {}, partial: false, names: 0, bytes: 0, output_bytes: 0 };

/** The broker allows 64 KiB around the largest value. Two extras leave enough of that for its tag and its order. */
const EXTRA_MAX = 16_384;
const NAMES_MAX = 100_000;
const TOTAL_MAX = 64 * 2 ** 20;
/** Every resume reads this much, even if it needs only a cursor. */
const FIRST_READ_BYTES = 2048;
/** The cost that is assumed for a read by name. */
const READ_BYTES = 4096;
/** The size of each read of everything. The broker refuses a response of more than 20 MiB. */
const FULL_READ_BYTES = 8 * 2 ** 20;
/** A larger job probably has a cursor, and its resume needs few of its values. */
const PRELOAD_NAMES_MAX = 1000;
