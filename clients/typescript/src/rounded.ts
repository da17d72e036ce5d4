/** Keeps the results of jobs from being read with rounded integers. */

import { replaceRounded } from "./checks.js";
import type { Job } from "./views.js";

const ROUNDED = "it has an integer that JavaScript cannot hold, so return it as a string";

/** The places in a response that can have the status of a job. */
interface Statuses extends Pick<Job, "result" | "result_error"> {
  job?: Statuses;
  jobs?: Statuses[];
  results?: Statuses[];
}

/** Gives each such job in a response a `result_error` instead. `text` is the JSON of `body`. */
export function withholdRoundedResults(body: object, text: string): void {
  if (!text.includes('"result_error"')) return;
  const marked = replaceRounded(text, () => "null");
  if (marked === text) return;

  const twins = statusesIn(JSON.parse(marked) as Statuses);
  for (const [index, job] of statusesIn(body).entries()) {
    const isRounded = JSON.stringify(job.result) !== JSON.stringify(twins[index]?.result);
    if (isRounded) Object.assign(job, { result: null, result_error: ROUNDED });
  }
}

function statusesIn(body: Statuses): Statuses[] {
  const parts = [body.job, body.jobs, body.results].flat();
  return [body, ...parts.flatMap((part) => (part ? statusesIn(part) : []))];
}
