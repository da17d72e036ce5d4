/** The error for a use of steps that no retry would change. */

import { Reject } from "../../errors.js";

/** Makes the job dead even if its function catches it, which would take a path that the code did not intend. */
export class Refusal extends Reject {}

export function pendingFollowUps(name: string): Refusal {
  const problem = `the step "${name}" cannot be saved while follow-ups are pending, which a failure would drop`;
  return new Refusal(`${problem}; start the jobs with step.start`);
}
