/** The changes that the broker does not have yet, and their division into saves. */

/** The body of one request. */
export interface Save {
  values: Record<string, unknown>;
  pages?: Record<string, unknown>;
  drop?: string[];
  advanced?: true;
  /** The step that has used each signal. */
  used_signals?: Record<string, string>;
}

/** What is stored together with a value. */
export interface SaveOptions {
  /** The prefix of the names that it replaces. */
  drop?: string;
  /** Set for the first value of a `run` step, which gives the job all its attempts again. */
  isAdvance?: boolean;
  /** The name of the signal that the step is the first to use. */
  usedSignal?: string;
}

export type Change = SaveOptions & { text: string; isPage?: boolean };

export class Pending {
  /** By name, oldest first. */
  #changes = new Map<string, Change>();

  get isEmpty(): boolean {
    return this.#changes.size === 0;
  }

  set(name: string, change: Change): void {
    this.#changes.set(name, { ...this.#changes.get(name), ...change });
  }

  drop(prefix: string): void {
    for (const name of this.#changes.keys()) if (name.startsWith(prefix)) this.#changes.delete(name);
  }

  /** Removes the oldest changes that fit into one request. */
  take(): Save {
    // A step can have the name `__proto__`.
    const save: Save = { values: Object.create(null) as Save["values"] };
    let bytes = 0;
    let count = 0;
    for (const [name, { text, isPage, drop, isAdvance, usedSignal }] of this.#changes) {
      const isFirst = bytes === 0;
      bytes +=
        Buffer.byteLength(JSON.stringify([name, drop ?? "", usedSignal && [usedSignal, name]])) +
        Buffer.byteLength(text);
      count += (drop ?? usedSignal) === undefined ? 1 : 2;
      if (!isFirst && (bytes > SAVE_BYTES_MAX || count > SAVE_ITEMS_MAX)) break;

      (isPage ? (save.pages ??= {}) : save.values)[name] = JSON.parse(text);
      if (drop !== undefined) (save.drop ??= []).push(drop);
      if (isAdvance) save.advanced = true;
      if (usedSignal) save.used_signals = { ...save.used_signals, [usedSignal]: name };
      this.#changes.delete(name);
    }
    return save;
  }

  /** The saves that the next calls of `take` would return. */
  readonly preview = (): Save[] => {
    const copy = new Pending();
    copy.#changes = new Map(this.#changes);

    const saves = [];
    while (!copy.isEmpty && saves.length < PREVIEW_MAX) saves.push(copy.take());
    return saves;
  };
}

/** With its other fields, a body stays within the 1 MiB that proxies usually allow. A larger value goes alone. */
const SAVE_BYTES_MAX = 2 ** 20 - 128;
/** The broker's limit. */
const SAVE_ITEMS_MAX = 1000;
/** The pages of one wait can have a GiB, which no message to the dispatcher could hold. */
const PREVIEW_MAX = 64;
