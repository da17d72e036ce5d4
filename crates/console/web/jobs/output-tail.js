// The end of a job's output by step, in bounded memory.

/** @import { EventView } from "#api" */

/** @typedef {{ text: string, isCut: boolean }} Part */

/** The browser lays out a step's text again whenever it grows. */
const CHARACTERS_MAX = 100_000;
const STEPS_MAX = 100;

export class OutputTail {
  /** In the order of their first output. A job without steps has the step `null`. @type {Map<string | null, Part>} */
  parts = new Map();
  /** Whether earlier steps were left out. */
  isCut = false;
  /** The last sign of output that was not stored. A reset does not lift the job's limit, so it stays. @type {EventView | undefined} */
  truncation;

  /** @param {EventView[]} events */
  add(events) {
    for (const event of events) {
      const { type, step = null, value } = event;
      if (type === "reset") this.parts.delete(step);
      if (type === "truncated") this.truncation = event;
      if (type !== "output") continue;

      const part = this.parts.get(step) ?? { text: "", isCut: false };
      part.text += typeof value === "string" ? value : `${JSON.stringify(value)}\n`;
      this.parts.set(step, part);
    }
    this.#trim();
  }

  #trim() {
    let left = CHARACTERS_MAX;
    for (const [index, [step, part]] of [...this.parts].reverse().entries()) {
      if (left <= 0 || index >= STEPS_MAX) {
        this.parts.delete(step);
        this.isCut = true;
      } else if (part.text.length > left) {
        part.text = part.text.slice(-left);
        part.isCut = true;
      }
      left -= part.text.length;
    }
  }
}
