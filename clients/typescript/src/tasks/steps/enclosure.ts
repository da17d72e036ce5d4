/** The kind of function inside which some code runs, if that rules out steps or follow-ups. */

import { AsyncLocalStorage } from "node:async_hooks";

import { shared } from "../../copies.js";
import type { Steps } from "./attempt.js";
import type { Emitter } from "./output.js";

/** The function of a `run` step. */
export interface RunningStep extends Emitter {
  steps: Steps;
  name: string;
  /** Has the values of the step's own middleware. */
  job?: object;
}

/** The step of this attempt inside whose function the calling code runs. */
export function runningStepOf(steps: object): RunningStep | undefined {
  const caller = enclosure.getStore();
  return typeof caller === "object" && caller.steps === steps ? caller : undefined;
}

/** Has the step whose `run` has called the code, or "idempotent" inside the transaction of such a function. */
export const enclosure = shared("enclosure", () => new AsyncLocalStorage<RunningStep | "idempotent">());
