/** The kind of function inside which some code runs, if that rules out steps or follow-ups. */

import { AsyncLocalStorage } from "node:async_hooks";

import { shared } from "../../copies.js";
import type { Steps } from "./attempt.js";

/** The function of a `run` step. */
export interface RunningStep {
  steps: Steps;
  name: string;
  /** Has the values of the step's own middleware. */
  job?: object;
}

/** Has the step whose `run` has called the code, or "idempotent" inside the transaction of such a function. */
export const enclosure = shared("enclosure", () => new AsyncLocalStorage<RunningStep | "idempotent">());
