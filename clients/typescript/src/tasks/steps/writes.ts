/**
 * Notices a step that has written to a variable of the run. A resume skips the step's function, and so lacks that.
 *
 * Only a write in the code of a local function counts. A method or a helper often changes an object in ways that no
 * later code depends on, as when a client keeps its token.
 */

import { sourceOf, type Captures, type Written } from "./captures.js";
import { digestOfScalar } from "./cursors.js";
import { Refusal } from "./refusal.js";
import { withExtra, type Form } from "./saved/index.js";

export class Writes {
  readonly #variables: readonly Written[];
  readonly #before: unknown[][];

  private constructor(variables: readonly Written[]) {
    this.#variables = variables;
    this.#before = variables.map((it) => it.readSlots());
  }

  /** Call it before the step's function. The inspector is slower than a step, so it sees harmless code only once. */
  static of(action: object, run: { captures: Captures }): Writes | undefined {
    const source = sourceOf(action);
    if (harmless.has(source)) return undefined;

    const variables = run.captures.writtenBy(action);
    if (variables.length > 0) return new Writes(variables);
    harmless.add(source);
    return undefined;
  }

  /** Follows the step's function. It notes the first slot that has changed, with a digest of its old value. */
  addTo(form: Form): Form {
    for (const [at, variable] of this.#variables.entries()) {
      const [before = [], after] = [this.#before[at], variable.readSlots()];
      const index = before.findIndex((old, slot) => !Object.is(old, after[slot]));
      if (index >= 0) return withExtra(form, { wrote: [variable.name, index, digestOfScalar(before[index])] });
    }
    return form;
  }

  /** A run may have the change anyway, as from a database, or because another branch has made it. */
  checkReplay(step: string, { wrote }: Form): void {
    if (!wrote) return;
    const [name, index, digest] = wrote;
    if (!this.#variables.some((it) => it.name === name && digestOfScalar(it.readSlots()[index]) === digest)) return;

    const problem = `the step "${step}" has changed "${name}", which this resume lacks`;
    throw new Refusal(`${problem}; return the new value from the step, and assign it outside`);
  }
}

/** The sources of the functions that write to no variable of their run. */
const harmless = new Set<string>();
