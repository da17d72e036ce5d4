/** Saves what a job reports: at most once a second, and not while a resume is skipping saved steps. */

import { PROGRESS } from "./saved/names.js";
import type { SavedValues } from "./saved/index.js";

export class Reporter {
  readonly #saved: SavedValues;
  /** The saved steps that the run has reached. */
  readonly #reached = new Set<string>();
  /** The saved steps that it has not, which are read at the first report. */
  #unreached: Set<string> | undefined;
  #isReading = false;
  #isReleased = false;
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
    this.#text = JSON.stringify(value);
    this.#save();
    if (this.#isReleased || this.#isReading) return;

    this.#isReading = true;
    this.#saved.stepNames().then(
      (names) => {
        this.#unreached = new Set(names.filter((name) => !this.#reached.has(name)));
        this.#save();
      },
      // The next step gets the error.
      () => undefined,
    );
  }

  /** Records that the run has found a saved step. An earlier run has made the reports that came before it. */
  skip(...names: string[]): void {
    if (this.#isReleased) return;
    this.#text = undefined;
    for (const name of names) {
      this.#reached.add(name);
      this.#unreached?.delete(name);
    }
  }

  /** Records that the run does new work. */
  release(): void {
    this.#isReleased = true;
    this.#save();
  }

  /** Sets the last value, for the next flush. */
  close(): void {
    this.#isClosed = true;
    clearTimeout(this.#timer);
    this.#take();
  }

  #save(): void {
    this.#isReleased ||= this.#unreached?.size === 0;
    if (this.#text === undefined || this.#timer || !this.#isReleased) return;

    this.#take();
    this.#saved.flush().catch(() => undefined);
    this.#timer = setTimeout(() => {
      this.#timer = undefined;
      this.#save();
    }, INTERVAL_MS);
  }

  #take(): void {
    if (this.#text !== undefined) this.#saved.setText(PROGRESS, this.#text);
    this.#text = undefined;
  }
}

const INTERVAL_MS = 1000;
