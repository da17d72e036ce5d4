/**
 * The errors of steps, and the outcomes of waits, until the function goes past them.
 *
 * If such an error ends the attempt, the retry performs its step again. Once a later step begins, it decides the job's path.
 */

import { Reject } from "../../errors.js";
import { causesOf, summarize } from "../../runner/failure.js";
import { Refusal } from "./refusal.js";
import { saveError } from "./saved/errors.js";
import type { Form } from "./saved/index.js";
import { currentStack } from "./stack.js";

export interface Unsaved {
  name: string;
  /** Empty for a wait whose jobs have all succeeded. */
  errors: readonly unknown[];
  /** Those of its errors that no retry can change. */
  permanent?: readonly unknown[];
  /** Whether it overlapped another step, and so may have won a race. */
  isOrdered: boolean;
  /** Sets the step's value. With `isTentative`, the value says that only other branches have gone on. */
  save(isTentative: boolean): void;
  isTentative?: boolean;
  /** Replaces a tentative value, if the retry needs more than that the step is open, such as its deadline. */
  open?: Form;
}

export class Failures {
  readonly #unsaved = new Map<Unsaved, Branch>();
  /** The step of each error that the function has gone past. */
  readonly #passed = new Map<unknown, string>();

  get hasUnsavedError(): boolean {
    for (const { errors } of this.#unsaved.keys()) if (errors.length > 0) return true;
    return false;
  }

  /** Call it directly before the function gets the result, with the function awaiting the caller. */
  add(step: Unsaved): void {
    this.#unsaved.set(step, step.errors.length > 0 ? currentBranch() : []);
  }

  addPassed(name: string, errors: readonly unknown[]): void {
    for (const error of errors) this.#passed.set(error, name);
  }

  /** Saves what a step of this branch goes past. Returns whether that must be stored before the step has an effect. */
  pass(branch: Branch): boolean {
    let isUrgent = false;
    for (const [step, failed] of this.#unsaved) {
      // A sibling's step saves the error too, so that the path never depends on telling branches apart.
      const isTentative = areSiblings(failed, branch);
      if (isTentative && step.isTentative) continue;

      step.save(isTentative);
      step.isTentative = isTentative;
      isUrgent ||= step.errors.length > 0 || step.isOrdered;
      if (isTentative) continue;
      this.#unsaved.delete(step);
      this.addPassed(step.name, step.errors);
    }
    return isUrgent;
  }

  /** Forgets the steps of a round that has ended. */
  forget(prefix: string): void {
    for (const step of this.#unsaved.keys()) if (step.name.startsWith(prefix)) this.#unsaved.delete(step);
    for (const [error, name] of this.#passed) if (name.startsWith(prefix)) this.#passed.delete(error);
  }

  /** Returns the error with which the attempt fails, and the steps with a tentative value, which must run again. */
  leave(error: unknown): { failure: unknown; tentative: Unsaved[] } {
    const unsaved = [...this.#unsaved.keys()];
    this.#unsaved.clear();
    const causes = causesOf(error);
    // A sibling may have acted on the other errors. But if no step's error leaves, this one may stand for any.
    const leaving = unsaved.filter(({ errors }) => errors.some((it) => causes.has(it)));
    const tentative = (leaving.length > 0 ? leaving : unsaved).filter((it) => it.isTentative);

    for (const cause of causes) {
      const passed = this.#passed.get(cause);
      const wait = unsaved.find(({ permanent }) => permanent?.includes(cause));
      if (passed === undefined && !wait) continue;

      const problem = wait
        ? `the wait "${wait.name}" can never succeed`
        : `the job went past the error of the step "${passed as string}", so a retry would get it again; ` +
          "retry from it, or from the first step that its handler has undone";
      return { failure: new Reject(`${problem}: ${summarize(cause)}`, { cause: error }), tentative };
    }
    return { failure: error, tentative };
  }
}

/** The calls of `Promise.all` and its like that await some code, and the frames that await those, outermost first. */
export type Branch = string[];

/** Only V8's asynchronous stack traces show this. Without them, every step counts as going past an error. */
export function currentBranch(): Branch {
  return (
    currentStack()
      .match(/(?<=^ +at async ).*/gm)
      ?.reverse() ?? []
  );
}

/** Whether two branches are different elements of one `Promise.all`, or the like. */
function areSiblings(failed: Branch, other: Branch): boolean {
  const [outermost = ""] = other;
  // Nothing awaits a `Promise.all` any more that the failure has rejected.
  const isOrphan = outermost.startsWith("Promise.all ") && !failed.includes(outermost);
  if (isOrphan) return failed.some((frame) => frame.startsWith("Promise.all "));

  const fork = other.findIndex((frame, index) => frame !== failed[index]);
  const [first, second] = [failed[fork], other[fork]].map((frame = "") => /^Promise\.\w+ \(index/.exec(frame)?.[0]);
  return first !== undefined && first === second;
}

/** The function may change an error that it gets, so its form is taken now. */
export function errorForm(name: string, error: unknown, extend: (form: Form) => Form): () => Form {
  try {
    const form = extend({ $step: "error", ...saveError(error) });
    return () => form;
  } catch (problem) {
    return () => {
      throw unrestorable(name, (problem as Error).message);
    };
  }
}

export function unrestorable(name: string, why: string): Refusal {
  const remedy = "catch it inside the step's function, and return a value";
  return new Refusal(`the error of the step "${name}" cannot be restored (${why}); ${remedy}`);
}
