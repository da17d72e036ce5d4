/** The kind of function inside which some code runs, if that rules out steps or follow-ups. */

import { AsyncLocalStorage } from "node:async_hooks";

import { shared } from "../../copies.js";
import type { Step } from "../step.js";

/** Has the steps whose `run` has called the code, or "idempotent" inside the transaction of such a function. */
export const enclosure = shared("enclosure", () => new AsyncLocalStorage<Step | "idempotent">());
