/**
 * Notices a step that has changed a variable of the run. A resume skips the step's function, and so lacks that.
 *
 * A change counts only if other code can miss it. Many are private, as when a client keeps its token.
 */

import { isDeepStrictEqual } from "node:util";

import type { Captures, Uses } from "./captures.js";
import { digestOfValue } from "./cursors.js";
import { Refusal } from "./refusal.js";
import { withExtra, type Form } from "./saved/index.js";
import { sourceOf } from "./sources.js";

export class Writes {
  readonly #uses: Uses;
  readonly #before: unknown[][];

  private constructor(uses: Uses) {
    this.#uses = uses;
    this.#before = uses.written.map((it) => it.readSlots());
  }

  /** Call it just before the step's function. The inspector is slower than a step, so it sees harmless code only once. */
  static of(action: object, run: { captures: Captures; functions: readonly object[] }): Writes | undefined {
    const source = sourceOf(action);
    const harmless = harmlessByTask.getOrInsertComputed(run.functions[0] ?? Writes, () => new Set());
    if (harmless.has(source)) return undefined;

    const uses = run.captures.usesOf(action);
    if (uses.written.length > 0 || uses.advanced || uses.field) return new Writes(uses);
    if (!uses.mayVary) harmless.add(source);
    return undefined;
  }

  /** Follows the step's function. It notes an iterator, or the first changed slot with a digest of its old value. */
  addTo(form: Form): Form {
    const unseen = this.#uses.advanced ?? this.#uses.field;
    if (unseen) return withExtra(form, { wrote: [unseen] });

    for (const [at, variable] of this.#uses.written.entries()) {
      const [before = [], after] = [this.#before[at], variable.readSlots()];
      // A resume gets a change from a step that returns the variable.
      if (variable.isOwn && after.length > 1 && form.$step === "value" && isDeepStrictEqual(after[0], form.value))
        continue;
      const index = before.findIndex(
        (old, slot) => !Object.is(old, after[slot]) && digestOfValue(old) !== digestOfValue(after[slot]),
      );
      if (index >= 0) return withExtra(form, { wrote: [variable.name, index, digestOfValue(before[index])] });
    }
    return form;
  }

  checkReplay(step: string, wrote: NonNullable<Form["wrote"]>): void {
    const { written, advanced, field } = this.#uses;
    if (field === wrote[0]) throw lacking(step, field);
    if (advanced === wrote[0]) {
      const problem = `the step "${step}" has advanced "${advanced}", which this resume would repeat`;
      throw new Refusal(`${problem}; take the items outside the step`);
    }
    if (wrote.length === 1) return;

    // A run may have the change anyway, as from a database, or because another branch has made it.
    const [name, index, digest] = wrote;
    if (written.some((it) => it.name === name && digestOfValue(it.readSlots()[index]) === digest)) {
      throw lacking(step, name);
    }
  }
}

function lacking(step: string, variable: string): Refusal {
  const problem = `the step "${step}" has changed "${variable}", which this resume lacks`;
  return new Refusal(`${problem}; let the step return a value, and make the change outside it`);
}

/** The sources of the functions that change no variable of their run. */
const harmlessByTask = new WeakMap<object, Set<string>>();
