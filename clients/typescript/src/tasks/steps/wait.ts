/** Finds out when the jobs of a wait have ended, and tells the broker which ones must wake their parent. */

import { isError } from "../../checks.js";
import { idOf } from "../../client/jobs.js";
import type { Job } from "../../views.js";
import { READER, validateResult, type JobHandle } from "../job.js";
import { dropUnsetMarks } from "../json.js";
import { BATCH_MAX } from "../producer.js";
import { isOver } from "../statuses.js";
import { inParallel, isPacked } from "../store/codec.js";
import type { Host } from "./host.js";
import { Refusal } from "./refusal.js";
import type { Run } from "./run.js";
import { hiddenName, WAITING_FOR } from "./saved/names.js";
import { outcomeOf, restore, type Outcome } from "./saved/outcomes.js";
import { pauseUntil } from "./suspension.js";
import type { Turn } from "./turns.js";

/** Returns the statuses of jobs when they have ended, or at the timeout. The job may be suspended instead. */
export async function awaitEnds(
  run: Run,
  host: Host,
  turn: Turn,
  jobs: JobHandle[],
  timeoutMs: number,
): Promise<Job[]> {
  const { saved, turns } = run;
  const given = jobs.map(idOf);
  const sinceName = hiddenName(turn.name, "since");
  await saved.fetch(WAITING_FOR);
  if (saved.get(sinceName) === undefined) {
    // A retry from a step hides the later saves, so this order never leaves the time without its list.
    saved.setText(WAITING_FOR, JSON.stringify(given));
    saved.set(sinceName, Date.now());
  }
  const deadline = (saved.get(sinceName) as number) + timeoutMs;
  turn.onOvertaken = () => {
    saved.setForm(turn.name, { $step: "open", order: turn.order });
  };
  turns.start(turn, turn.saved);

  const isListed = (ids: string[]): boolean =>
    String(ids.toSorted()) === String((saved.get(WAITING_FOR) as string[] | undefined)?.sort());

  for (let checks = 0; ; checks++) {
    const isLate = Date.now() >= deadline;
    let awaited = given;

    // A status has the job's result, so those of many jobs are read only once all have ended.
    const mayCount = !isLate && jobs.length > 1 && isListed(given);
    if (mayCount) await saved.flush();
    if (!mayCount || (await host.haveAllEnded())) {
      const statuses = await host.statusesOf(jobs, Math.max(timeoutMs, 0));
      const ids = statuses.map(idOf);
      if (!isListed(ids)) saved.setText(WAITING_FOR, JSON.stringify(ids));
      if (isLate || statuses.every(isOver) || !host.leaveFunction) return statuses;
      // The broker keeps the results of the jobs that a wait names, and where each superseded one leads.
      awaited = [...ids, ...given];
    }

    await turns.pause(turn, { ...pauseUntil(deadline, checks), jobs: [...new Set(awaited)].slice(0, BATCH_MAX) });
  }
}

/**
 * Returns the result or the error of each job, and the JSON of its outcome. That keeps the reference of a stored result,
 * so that erasing the job's key leaves no copy.
 *
 * @param statuses Set if the outcomes are not saved yet, so that a missing result can still become an error.
 */
export async function readResults(
  host: Host,
  jobs: JobHandle[],
  outcomes: Outcome[],
  statuses: Job[] | undefined,
): Promise<{ results: unknown[]; texts: string[] }> {
  // The function may change the results that it gets, so their JSON is taken now.
  const texts = outcomes.map((outcome) => JSON.stringify(outcome));
  const results = texts.map((text) => restore(dropUnsetMarks(JSON.parse(text) as Outcome)));

  const unread = jobs.flatMap((job, index) => {
    const result = results[index];
    return isPacked(result) || (job[READER].result && !isError(result)) ? { job, result, index } : [];
  });
  await inParallel(unread, async ({ job, result, index }) => {
    const reader = job[READER];
    try {
      const json = isPacked(result)
        ? await host.persist("read a stored result", () => reader.codec.unpack(result).then(dropUnsetMarks))
        : result;
      results[index] = await validateResult(reader, json);
    } catch (error) {
      if (!statuses || !(error instanceof Refusal)) throw error;
      const outcome = outcomeOf(job.id, { ...(statuses[index] as Job), result_error: error.message });
      texts[index] = JSON.stringify(outcome);
      results[index] = restore(outcome);
    }
  });
  return { results, texts };
}
