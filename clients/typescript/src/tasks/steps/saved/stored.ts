/** The part of a step's form that may be in the app's store. The rest stays in the broker. */

import {
  inParallel,
  isPacked,
  PARALLEL_MAX,
  type Owner,
  type Codec,
  type Packed,
  type Upload,
} from "../../store/codec.js";
import { Refusal } from "../refusal.js";
import type { Form } from "./index.js";

/** The store, as one job uses it. */
export interface StoreAccess {
  readonly codec: Codec;
  readonly owner: Owner;
  /** Repeats a request through an outage. `action` completes the sentence "cannot ...". */
  persist<T>(action: string, request: () => Promise<T>): Promise<T>;
}

export class StoredValues {
  readonly #access: StoreAccess;
  /** The references of earlier runs by their names, each with the next in the order of the saves. */
  readonly #unread = new Map<string, Entry>();
  #last: Entry | undefined;

  constructor(access: StoreAccess) {
    this.#access = access;
  }

  /** Returns the form that the broker gets. */
  pack(form: Form): { form: Form; upload?: Upload } {
    const { codec, owner } = this.#access;
    if (form.$step === "error") {
      const { $step, type, order, tentative, digests, wrote, ...details } = form;
      const { json, upload } = codec.pack(details, owner);
      const packed = { $step, type, details: json, order, tentative, digests, wrote };
      return upload ? { form: packed as unknown as Form, upload } : { form };
    }

    const [field, content] = contentOf(form);
    if (!field) return { form };
    const { json, upload } = codec.pack(content, owner);
    return { form: json === content ? form : { ...form, [field]: json }, upload };
  }

  /** Records a value of an earlier run, in case it has a reference. */
  note(name: string, saved: unknown): void {
    if (!this.#access.codec.hasStore) return;
    const packed = isPacked(saved) ? saved : contentOf(Object(saved) as object)[1];
    if (!isPacked(packed)) return;

    const entry = { packed };
    if (this.#last) this.#last.next = entry;
    this.#unread.set(name, (this.#last = entry));
  }

  /** Resolves when the recorded values are in memory, as far as they fit. */
  preload(): Promise<void> {
    const { codec, owner } = this.#access;
    let bytes = 0;
    const entries = [...this.#unread.values()].filter(({ packed }) => (bytes += sizeOf(packed)) <= AHEAD_BYTES_MAX);

    return inParallel(entries, async (entry) => {
      entry.isBegun = true;
      entry.reading = this.#access.persist("read a stored value", () => codec.unpack(entry.packed, owner));
      await entry.reading.catch((error: unknown) => {
        // Only a step that the resume reaches gets it.
        if (!(error instanceof Refusal)) throw error;
      });
    });
  }

  /** @param upload That of the form, if it is still pending. */
  async unpack<T extends Form>(name: string, form: T, upload: Upload | undefined): Promise<T> {
    const [field, packed] = contentOf(form);
    if (!field || !isPacked(packed)) return form;

    const content: unknown = upload ? JSON.parse(upload.bytes.toString()) : await this.read(name, packed);
    return field === "details"
      ? { ...form, ...(content as object), details: undefined }
      : { ...form, [field]: content };
  }

  /** Also begins to read the values that were saved next, which a resume asks for one at a time. */
  read(name: string, packed: Packed): Promise<unknown> {
    const { codec, owner } = this.#access;
    const entry = this.#unread.get(name);
    this.#unread.delete(name);
    let early = entry?.packed.$stored === packed.$stored ? entry?.reading : undefined;
    if (entry) Object.assign(entry, { reading: undefined, isBegun: true });

    const reading = this.#access.persist("read a stored value", () => {
      const attempt = early ?? codec.unpack(packed, owner);
      early = undefined;
      return attempt;
    });
    this.#readAhead(entry?.next);
    return reading;
  }

  #readAhead(first: Entry | undefined): void {
    const { codec, owner } = this.#access;
    let bytes = 0;
    for (let entry = first, count = 1; entry && count < PARALLEL_MAX; entry = entry.next, count++) {
      bytes += sizeOf(entry.packed);
      if (bytes > AHEAD_BYTES_MAX) return;
      if (entry.isBegun) continue;

      entry.isBegun = true;
      entry.reading = codec.unpack(entry.packed, owner);
      // Only a step that the resume reaches gets the error.
      entry.reading.catch(() => undefined);
    }
  }
}

interface Entry {
  packed: Packed;
  next?: Entry;
  isBegun?: true;
  reading?: Promise<unknown>;
}

function sizeOf({ bytes }: Packed): number {
  return Number(bytes ?? 0);
}

function contentOf(form: object): [field?: string, content?: unknown] {
  const field = FIELDS.find((name) => name in form);
  return field ? [field, Reflect.get(form, field)] : [];
}

/** A form has at most one of these. */
const FIELDS = ["value", "state", "done", "outcomes", "details"];
const AHEAD_BYTES_MAX = 64 * 2 ** 20;
