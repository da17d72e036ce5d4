/**
 * Turns an argument, result, step value or signal into what the broker holds, and back.
 *
 * A large value goes to the app's store, and the broker gets `{"$stored": PATH, "bytes": N}`. An object that has a
 * `$stored` of its own is wrapped. The Python client has the same forms.
 */

import { isError, isIntegerIn, parseExactly } from "../../checks.js";
import { InvalidRequestError, UnavailableError } from "../../errors.js";
import { stringify, VALUE_MAX } from "../json.js";
import { sha256 } from "../key.js";
import { Refusal } from "../steps/refusal.js";

/** Holds the values that are too large or too personal for the broker. A worker repeats a call that fails. */
export interface Store {
  /** Resolves when the bytes are durable. A path always gets the same bytes. */
  put(path: string, bytes: Uint8Array): Promise<unknown>;
  /** Resolves to nothing only if the path does not exist. */
  get(path: string): Promise<Uint8Array | null | undefined>;
  /** Deletes every path that begins with the prefix, which ends with a slash. */
  erase(prefix: string): Promise<unknown>;
}

export interface StoreOptions {
  /** Takes each argument, result, step value and signal above `inlineBytes`, which may then have 256 MiB. */
  store?: Store;
  /** The most JSON that stays in the broker; 64 KiB by default. With 0, it does not get the texts of errors either. */
  inlineBytes?: number;
}

/** What the broker holds in place of a value: a reference, or a wrapper. */
export interface Packed {
  $stored: unknown;
  bytes?: unknown;
  value?: unknown;
}

/** A value that must be in the store before the broker gets its reference. */
export interface Upload {
  path: string;
  bytes: Buffer;
  isDone?: true;
}

/** The job to which a value belongs. */
export interface Owner {
  readonly key?: string | null;
}

export class Codec {
  /** The most bytes of JSON in a value. */
  readonly valueMax: number;
  readonly hidesErrors: boolean;
  readonly #app: string;
  readonly #store: Store | undefined;
  /** The option, if the app has set it. */
  readonly #inlineBytes: number | undefined;
  readonly #tasks: ReadonlyMap<string, unknown> | undefined;

  /** @param tasks Those of the app, by their topics. */
  constructor(app = NONE, { store, inlineBytes }: StoreOptions = {}, tasks?: ReadonlyMap<string, unknown>) {
    checkOptions({ store, inlineBytes });
    this.valueMax = store ? STORED_MAX : VALUE_MAX;
    this.hidesErrors = inlineBytes === 0;
    this.#app = app;
    this.#store = store;
    this.#inlineBytes = inlineBytes;
    this.#tasks = tasks;
  }

  get hasStore(): boolean {
    return this.#store !== undefined;
  }

  /** The most bytes of JSON that stay in the broker, if there is a store. */
  get inlineBytes(): number {
    return this.#inlineBytes ?? INLINE_BYTES;
  }

  get hasOwnLimit(): boolean {
    return this.#inlineBytes !== undefined;
  }

  /** For a direct call, which has the same limits, and leaves nothing behind. */
  inMemory(): Codec {
    if (!this.#store) return this;
    const values = new Map<string, Uint8Array>();
    const store: Store = {
      put: (path, bytes) => Promise.resolve(values.set(path, bytes)),
      get: (path) => Promise.resolve(values.get(path)),
      erase: () => Promise.resolve(),
    };
    return new Codec(this.#app, { store, inlineBytes: this.#inlineBytes });
  }

  /** A sender need not define the task, so the topic's name decides if it has not. */
  isOwnTopic(topic: string): boolean {
    if (this.#tasks?.has(topic)) return true;
    return this.#app === NONE ? !topic.includes(".") : topic.startsWith(`${this.#app}.`);
  }

  /** Whether a JSON value goes to the store. */
  isLarge(value: unknown): boolean {
    return this.hasStore && bytesAbove(value, this.inlineBytes) !== undefined;
  }

  /**
   * Returns what the broker gets for a JSON value.
   *
   * @param topicBytes The `inline_bytes` of the topic. It replaces the default, but not a lower option of the app.
   */
  pack(value: unknown, owner: Owner, topicBytes?: number): { json: unknown; upload?: Upload } {
    const limit = topicBytes === undefined ? this.inlineBytes : Math.min(topicBytes, this.#inlineBytes ?? Infinity);
    const bytes = this.#store && bytesAbove(value, limit);
    if (!bytes) return { json: wrap(value) };
    if (bytes.length > STORED_MAX) {
      throw new InvalidRequestError(`the value has ${bytes.length} bytes of JSON, and the limit is ${STORED_MAX}`);
    }

    return referTo(this.#prefixOf(owner) + sha256(bytes), bytes);
  }

  /** Skips the uploads that an earlier call has finished. */
  async put(uploads: readonly Upload[]): Promise<void> {
    await inParallel(uploads, async (upload) => {
      if (!upload.isDone) await this.#use((store) => store.put(upload.path, upload.bytes));
      upload.isDone = true;
    });
  }

  /**
   * Returns the JSON text of a value. Without `owner`, it may be that of any job of the app.
   *
   * @throws {Refusal} No retry could read it.
   * @throws {UnavailableError} The store has failed.
   */
  async read(packed: Packed, owner?: Owner): Promise<string> {
    const { $stored: path, value = null } = packed;
    if (path === null) return JSON.stringify(value);

    // A producer can forge a reference, such as to the value of another tenant.
    const prefix = owner ? this.#prefixOf(owner) : `${this.#app}/`;
    const actual = typeof path === "string" ? PATH.exec(path)?.groups?.owner : undefined;
    if (typeof path !== "string" || !actual || (this.#store && !actual.startsWith(prefix))) {
      throw new Refusal(`the stored value ${JSON.stringify(path).slice(0, 200)} is outside of ${prefix}`);
    }

    const bytes = await this.#use((store) => store.get(path));
    if (!bytes) throw new Refusal(`the stored value ${path} is missing; it was erased, or has expired`);
    if (bytes.length !== packed.bytes || !path.endsWith(sha256(bytes))) {
      throw new Refusal(`the stored value ${path} is corrupt, because its size or its hash differs`);
    }
    return new TextDecoder().decode(bytes);
  }

  /** As `read`, and parses the text. */
  async unpack(packed: Packed, owner?: Owner): Promise<unknown> {
    const text = await this.read(packed, owner);
    try {
      return parseExactly(text);
    } catch (error) {
      throw new Refusal(`the stored value ${String(packed.$stored)} is invalid: ${(error as Error).message}`);
    }
  }

  async erase(key: string): Promise<void> {
    const prefix = this.#prefixOf({ key });
    for (const it of [prefix, SCHEDULES + prefix]) await this.#use((store) => store.erase(it));
  }

  #prefixOf({ key }: Owner): string {
    return `${this.#app}/${key ? sha256(key) : NONE}/`;
  }

  async #use<T>(call: (store: Store) => Promise<T>): Promise<T> {
    // A deploy can add the store, so this is no refusal.
    if (!this.#store) throw new Error("the stored value needs a store, and this app has none; pass `store` to App");
    try {
      return await call(this.#store);
    } catch (cause) {
      const problem = `the app's store has failed: ${isError(cause) ? cause.message : String(cause)}`;
      throw new UnavailableError(problem, { cause, remedy: "Check the store, and try again." });
    }
  }
}

/** The JSON of a value, if it exceeds a limit. `null` exceeds none, since it holds no data. */
export function bytesAbove(value: unknown, limit: number): Buffer | undefined {
  if (value === null) return undefined;
  const bytes = Buffer.from(stringify(value));
  return bytes.length > limit ? bytes : undefined;
}

export function isPacked(json: unknown): json is Packed {
  return typeof json === "object" && json !== null && Object.hasOwn(json, "$stored");
}

/** What the broker gets for a JSON value that stays there. */
export function wrap(value: unknown): unknown {
  return isPacked(value) ? { $stored: null, value } : value;
}

/** Moves the stored input of a schedule to a path that does not expire. */
export function forSchedule(upload: Upload): { json: Packed; upload: Upload } {
  return referTo(SCHEDULES + upload.path, upload.bytes);
}

function referTo(path: string, bytes: Buffer): { json: Packed; upload: Upload } {
  return { json: { $stored: path, bytes: bytes.length }, upload: { path, bytes } };
}

/** Calls a store for each item, with a limited number at once. The first failure ends that. */
export async function inParallel<T>(items: readonly T[], call: (item: T) => Promise<void>): Promise<void> {
  // A generator, unlike the iterator of an array, ends for all loops when one leaves it.
  const queue = (function* () {
    yield* items;
  })();
  const work = async (): Promise<void> => {
    for (const item of queue) await call(item);
  };
  await Promise.all(items.slice(0, PARALLEL_MAX).map(work));
}

function checkOptions({ store, inlineBytes }: StoreOptions): void {
  const methods = Object(store) as Record<string, unknown>;
  if (store !== undefined && !["put", "get", "erase"].every((name) => typeof methods[name] === "function")) {
    throw new TypeError("store must have the methods put, get and erase, as that of `directoryStore(path)` does");
  }
  if (inlineBytes === undefined) return;
  if (!store) throw new TypeError("inlineBytes needs a store");
  if (!isIntegerIn(inlineBytes, 0, VALUE_MAX)) {
    throw new RangeError(`inlineBytes must be an integer from 0 to ${VALUE_MAX}`);
  }
}

export const PARALLEL_MAX = 16;
/** Stands for an app without a name, or a job without a key. */
const NONE = "_";
/** Precedes the paths of schedules' inputs. They are put only once, so the expiry of `APP/` must not cover them. */
const SCHEDULES = "_schedules/";
const PATH = new RegExp(String.raw`^(${SCHEDULES})?(?<owner>[\w-][\w.-]*/(_|[\da-f]{64})/)[\da-f]{64}$`);
const INLINE_BYTES = 65_536;
const STORED_MAX = 256 * 2 ** 20;
