/** Saves what a job reports: at most once a second, and not while a resume is skipping saved steps. */

import { encode, PROGRESS, type SavedValues } from "./saved.js";

export class Reporter {
  readonly #saved: SavedValues;
  /** The saved steps that this run has not reached. Until it is known, nothing is reported either. */
  #unreached: Set<string> | undefined;
  /** The JSON of the value that is not saved yet. */
  #text: string | undefined;
  #timer: NodeJS.Timeout | undefined;
  #isClosed = false;

  constructor(saved: SavedValues) {
    this.#saved = saved;
  }

  /** After `close`, it drops the value: a late event of a stream must not crash the process. */
  report(value: unknown): void {
    if (this.#isClosed) return;
    this.#text = encode(PROGRESS, value);

    if (this.#unreached) this.#save();
    // The next step gets the error.
    else this.#saved.load().then(this.#save, () => undefined);
  }

  /** Records that the run has found a saved step. An earlier run has made the reports that came before it. */
  skip(name: string): void {
    if (this.#remaining().size > 0) this.#text = undefined;
    this.#remaining().delete(name);
  }

  /** Records that the run does new work. */
  release(): void {
    this.#unreached = new Set();
    this.#save();
  }

  /** Sets the last value, for the next flush. */
  close(): void {
    this.#isClosed = true;
    clearTimeout(this.#timer);
    this.#take();
  }

  #remaining(): Set<string> {
    return (this.#unreached ??= new Set(this.#saved.stepNames()));
  }

  readonly #save = (): void => {
    if (this.#text === undefined || this.#timer || this.#remaining().size > 0) return;

    this.#take();
    this.#saved.flush().catch(() => undefined);
    this.#timer = setTimeout(() => {
      this.#timer = undefined;
      this.#save();
    }, INTERVAL_MS);
  };

  #take(): void {
    if (this.#text !== undefined) this.#saved.setText(PROGRESS, this.#text);
    this.#text = undefined;
  }
}

const INTERVAL_MS = 1000;
