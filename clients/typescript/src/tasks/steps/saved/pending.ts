/** The changes that the broker does not have yet, and their division into saves. */

import type { Upload } from "../../store/codec.js";

/** The body of one request. */
export interface Save {
  /** `first` is the number of values and marks that earlier saves of the lease have had. */
  output?: { first: number; parts: Part[] };
  values: Record<string, unknown>;
  pages?: Record<string, unknown>;
  drop?: string[];
  advanced?: true;
  /** The step that has used each signal. */
  used_signals?: Record<string, string>;
}

type Part = { step: string | null; values: unknown[] } | Mark;

interface Mark {
  step: string | null;
  mark: "reset" | "truncated";
}

/** The JSON of one value of a job's output, or a mark. */
export type Emitted = { step: string | null; text: string } | Mark;

/** What is stored together with a value. */
export interface SaveOptions {
  /** The prefix of the names that it replaces. */
  drop?: string;
  /** Set for the first value of a `run` step, which gives the job all its attempts again. */
  isAdvance?: boolean;
  /** The signal that the step has received, and the name by which it is marked as used. */
  usedSignal?: [signal: string, user: string];
}

export type Change = SaveOptions & { text: string; isPage?: boolean; upload?: Upload };

export class Pending {
  /** By name, oldest first. */
  #changes = new Map<string, Change>();
  #output: Emitted[] = [];
  #outputTaken = 0;

  get isEmpty(): boolean {
    return this.#changes.size === 0 && this.#output.length === 0;
  }

  /** Whether `take` has anything to return. The broker must get no reference before the store has its value. */
  get isReady(): boolean {
    const [first] = this.#changes.values();
    return this.#output.length > 0 || (first !== undefined && !isUploading(first));
  }

  /** The values that the store does not have yet. */
  get uploads(): Upload[] {
    return [
      ...this.#changes
        .values()
        .filter(isUploading)
        .map(({ upload }) => upload as Upload),
    ];
  }

  uploadOf(name: string): Upload | undefined {
    return this.#changes.get(name)?.upload;
  }

  set(name: string, change: Change): void {
    this.#changes.set(name, { ...this.#changes.get(name), upload: undefined, ...change });
  }

  addOutput(emitted: Emitted[]): void {
    this.#output = this.#output.concat(emitted);
  }

  drop(prefix: string): void {
    for (const name of this.#changes.keys()) if (name.startsWith(prefix)) this.#changes.delete(name);
  }

  /** Removes the oldest changes that fit into one request. Output goes first, because a step's value ends it. */
  take(): Save {
    // A step can have the name `__proto__`.
    const save: Save = { values: Object.create(null) as Save["values"] };
    let bytes = this.#output.length > 0 ? this.#takeOutput(save) : 0;
    if (this.#output.length > 0) return save;

    let count = save.output?.parts.length ?? 0;
    for (const [name, change] of this.#changes) {
      if (isUploading(change)) break;
      const { text, isPage, drop, isAdvance, usedSignal } = change;
      const isFirst = bytes === 0;
      bytes += Buffer.byteLength(JSON.stringify([name, drop ?? "", usedSignal])) + Buffer.byteLength(text);
      count += (drop ?? usedSignal) === undefined ? 1 : 2;
      if (!isFirst && (bytes > SAVE_BYTES_MAX || count > SAVE_ITEMS_MAX)) break;

      (isPage ? (save.pages ??= {}) : save.values)[name] = JSON.parse(text);
      if (drop !== undefined) (save.drop ??= []).push(drop);
      if (isAdvance) save.advanced = true;
      if (usedSignal) save.used_signals = { ...save.used_signals, [usedSignal[0]]: usedSignal[1] };
      this.#changes.delete(name);
    }
    return save;
  }

  /** The saves that the next calls of `take` would return. */
  readonly preview = (): Save[] => {
    const copy = new Pending();
    copy.#changes = new Map(this.#changes);
    copy.#output = this.#output;
    copy.#outputTaken = this.#outputTaken;

    const saves = [];
    while (copy.isReady && saves.length < PREVIEW_MAX) saves.push(copy.take());
    return saves;
  };

  /** Returns the bytes that it has added to the save. */
  #takeOutput(save: Save): number {
    const parts: Part[] = [];
    let bytes = 0;
    let count = 0;
    for (const emitted of this.#output) {
      const { step } = emitted;
      const last = parts.at(-1);
      const values = "text" in emitted && last?.step === step && "values" in last ? last.values : undefined;
      const text = "text" in emitted ? emitted.text : "";
      const size =
        Buffer.byteLength(text) + (values ? ",".length : PART_BYTES + Buffer.byteLength(JSON.stringify(step)));
      if (count > 0 && (bytes + size > SAVE_BYTES_MAX || (!values && parts.length === SAVE_ITEMS_MAX))) break;

      if (values) values.push(JSON.parse(text));
      else parts.push("mark" in emitted ? emitted : { step, values: [JSON.parse(text)] });
      bytes += size;
      count++;
    }

    save.output = { first: this.#outputTaken, parts };
    this.#output = this.#output.slice(count);
    this.#outputTaken += count;
    return bytes;
  }
}

function isUploading({ upload }: Change): boolean {
  return upload !== undefined && !upload.isDone;
}

/** With its other fields, a body stays within the 1 MiB that proxies usually allow. A larger value goes alone. */
const SAVE_BYTES_MAX = 2 ** 20 - 128;
/** The broker's limit. */
const SAVE_ITEMS_MAX = 1000;
/** The size of a part without its step and its values. */
const PART_BYTES = 32;
/** The pages of one wait can have a GiB, which no message to the dispatcher could hold. */
const PREVIEW_MAX = 64;
