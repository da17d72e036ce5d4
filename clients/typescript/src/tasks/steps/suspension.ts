/** Turns the sleeps and waits of a job into its suspension. A job has one delay, and one set of jobs that wakes it. */

import type { Settlement } from "../../dispatcher/protocol.js";
import { Refusal } from "./refusal.js";
import type { Pause, Turn } from "./turns.js";

/** The pause of a wait that has looked `checks` times before. It looks again only while other steps keep the job running. */
export function pauseUntil(deadline: number, checks: number): Pause {
  const untilMs = Math.min(deadline, Date.now() + FOREVER_MS);
  const intervalMs = Math.min(RECHECK_MIN_MS * 2 ** checks, RECHECK_MAX_MS);
  return { untilMs, wakeAtMs: Math.min(Date.now() + intervalMs, untilMs) };
}

/** @param awaited The turns that cannot have lost a race. */
export function findConflict([first, second]: Turn[], { isSkipped }: Pause, pauses: Pause[]): Refusal | undefined {
  if (first && second) {
    const problem = `the job cannot sleep or wait in "${first.name}" and in "${second.name}" at once`;
    const remedy =
      pauses.filter((it) => it.isForSignal).length > 1
        ? "wait for one signal whose value says which case it is"
        : "pass all jobs to one wait, and give that a timeoutMs";
    return new Refusal(`${problem}; ${remedy}`);
  }
  if (isSkipped || !first?.isRaced) return undefined;

  // No other step is open or has ended since this one began, so its rival is no step.
  const problem = `the step "${first.name}" suspends the job, which would discard the timer or other rival in its race`;
  return new Refusal(`${problem}; give a wait its own timeoutMs, and a sleep a shorter duration`);
}

/** @param pauses In the order in which their steps began. An earlier one may have lost a race. */
export function suspensionOf(pauses: Pause[]): Settlement {
  const untilMs = Math.min(...pauses.map((pause) => pause.untilMs));
  const delay_ms = Math.ceil(Math.max(untilMs - Date.now(), 0));
  const until = pauses.findLast(({ jobs }) => jobs)?.jobs;
  return { action: "postpone", delay_ms, until, on_signal: pauses.some((it) => it.isForSignal) || undefined };
}

/** Whether only a signal ends this suspension. */
export function needsSignal({ on_signal, until, delay_ms = 0 }: Settlement): boolean {
  return on_signal === true && !until && delay_ms > FOREVER_MS / 2;
}

/** The delay of a wait without a timeout, which the broker ends. */
const FOREVER_MS = 10 * 365 * 86_400_000;
const RECHECK_MIN_MS = 250;
const RECHECK_MAX_MS = 10_000;
