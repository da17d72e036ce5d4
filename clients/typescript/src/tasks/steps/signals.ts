/** The step that waits for a signal. */

import { formatIssues, type StandardSchema } from "../input.js";
import { dropUnsetMarks } from "../json.js";
import { checkSignalName, SignalTimeoutError } from "../signals.js";
import type { Host } from "./host.js";
import { Refusal } from "./refusal.js";
import type { Ending, Run } from "./run.js";
import type { Form, Forms, SavedValues } from "./saved/index.js";
import { isUnder } from "./stack.js";
import { pauseUntil } from "./suspension.js";
import type { Turn } from "./turns.js";

export interface SignalWait {
  signal: string;
  schema: StandardSchema | undefined;
  timeoutMs: number;
}

/** Ends with the signal's value, or at the timeout. The job may be suspended instead. */
export async function awaitSignal(
  run: Run,
  host: Host,
  turn: Turn,
  saved: Forms["signal"] | undefined,
  wait: SignalWait,
): Promise<Ending> {
  const { signal, timeoutMs } = wait;
  checkSignalName(signal, Refusal);
  if (saved && saved.signal !== signal) {
    throw new Refusal(
      `the step "${turn.name}" was saved for the signal "${saved.signal}"; give the new one another name`,
    );
  }
  if (saved && "value" in saved) return run.replay(turn, saved, await convert(wait, saved.value));

  const deadline = Math.ceil(Date.now() + Math.max(timeoutMs, 0));
  const until = saved ? saved.until : Number.isSafeInteger(deadline) ? deadline : null;
  const waiting = { $step: "signal", signal, until } as const;
  if (saved?.timed_out) return fail(run, turn, saved, waiting, new SignalTimeoutError(signal));
  if (!saved) run.saved.setForm(turn.name, waiting);
  turn.onOvertaken = () => {
    run.saved.setForm(turn.name, { ...waiting, order: turn.order });
  };
  run.turns.start(turn, saved?.order ?? turn.saved);

  const isSkipped = !host.leaveFunction || (saved !== undefined && until !== null && host.skipsDelays);
  for (let checks = 0; ; checks++) {
    // The clock comes first, so that a signal from before the deadline is always found.
    const isLate = Date.now() >= (until ?? Infinity) || (isSkipped && checks > 0);
    const found = await host.readSignal(signal);
    if (found ?? isLate) run.reporter.release();

    if (found) {
      const wasLeft = found.used_by === UNAWAITED;
      if (found.used_by !== null && !wasLeft) await checkUser(run.saved, found.used_by, signal);
      const form = await run.saved.unpack(turn.name, { ...waiting, value: found.value });
      // A value that the schema rejects is saved too, so that the dead job shows it.
      const value = await convert(wait, form.value).catch((error: unknown) => {
        run.saved.setForm(turn.name, form, { usedSignal: [signal, turn.name] });
        throw error;
      });
      return await run.consume(turn, form, value, () => {
        const isTaken = !turn.prefix || isUnder("awaitRoundOfLoop") || (wasLeft && run.turns.isFirst(turn));
        return { usedSignal: [signal, isTaken ? turn.name : UNAWAITED] };
      });
    }
    if (isLate) {
      const error = until === null ? unsupplied(signal) : new SignalTimeoutError(signal);
      return fail(run, turn, () => ({ ...waiting, timed_out: true }), waiting, error);
    }

    const { untilMs, wakeAtMs } = pauseUntil(until ?? Infinity, checks);
    await run.turns.pause(turn, { untilMs, wakeAtMs: isSkipped ? untilMs : wakeAtMs, isSkipped, isForSignal: true });
  }
}

async function fail(run: Run, turn: Turn, form: Form | (() => Form), open: Form, error: Error): Promise<Ending> {
  const unsaved = await run.defer(turn, form, [error]);
  return { error, unsaved: unsaved && { ...unsaved, open } };
}

/** A loop that waits for one name in each round would otherwise get the same value for ever. */
async function checkUser(saved: SavedValues, step: string, signal: string): Promise<void> {
  await saved.fetch(step);
  const form = saved.get(step) as Partial<Forms["signal"]> | null | undefined;
  if (form?.$step === "signal" && form.signal === signal && "value" in form) return;

  const remedy = "give each signal its own name, such as message-7";
  throw new Refusal(`an earlier round of a loop has used the signal "${signal}"; ${remedy}`);
}

/** The first value of a name stays, so every retry would fail too. */
async function convert({ signal, schema }: SignalWait, value: unknown): Promise<unknown> {
  // The value is still to be saved, so it must not change.
  const copy = dropUnsetMarks(structuredClone(value));
  if (!schema) return copy;
  const result = await schema["~standard"].validate(copy);
  if (!result.issues) return result.value;
  throw new Refusal(`the signal "${signal}" is invalid: ${formatIssues(result.issues, "value")}`);
}

function unsupplied(signal: string): Error {
  const remedy = "supply it through `withSignals` of mortarmq/testing, or give the wait a timeoutMs";
  return new Error(`a direct call would wait for ever for the signal "${signal}"; ${remedy}`);
}

/** The user of a signal whose wait may have lost a race. It frees a slot, and a later round still gets it. */
const UNAWAITED = "$unawaited";
