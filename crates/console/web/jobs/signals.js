// A job's signals: the one that it waits for, the dialog that sends it, and those that no step has used.

import { actionButton, changeDialog } from "../components/form.js";
import { byteLength, unwrapped, valueDialog, wrapped } from "../components/values.js";
import { button, card, field, muted, relativeTime, table, userText } from "../components/widgets.js";
import { ApiError, jobIdPath, request, send } from "../lib/api.js";
import { memberSources } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { firstLine, oneLine, readable, size } from "../lib/format.js";
import { may, needs } from "../lib/session.js";
import { deadlineOf, signalWaitOf } from "./saved.js";
import { FINAL } from "./states.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { SignalView } from "#api" */
/** @import { Target } from "./actions.js" */
/** @import { Saved, SignalWait } from "./saved.js" */

/** @typedef {{ signals: SignalView[], warning?: string }} Signals */

const VALUE_BYTES_MAX = 1 << 20;

/** @type {(reader: Reader, job: Target) => Promise<Signals>} */
export async function loadSignals(reader, { topic, group, jobId }) {
  if (jobId == null || !may("read", topic)) return { signals: [] };
  try {
    return await reader.get(jobIdPath(jobId, "signals"), { group });
  } catch (error) {
    // The status and its buttons must not depend on the history.
    if (!(error instanceof ApiError)) throw error;
    const warning = `Its signals cannot be read now: ${readable(error.message)}`;
    return { signals: [], warning: error.isTemporary ? warning : undefined };
  }
}

/**
 * The signal that the job lacks. A dead or retrying job keeps one for its next run, even after the wait's timeout.
 * @type {(job: { state_name: string, saved: Saved, signals: Signals }) => SignalWait | undefined}
 */
export function awaitedSignal({ state_name, saved: { steps }, signals: { signals } }) {
  // A wait that has lost a race stays open, so a later sleep counts instead.
  const last = steps.findLast((step) => signalWaitOf(step) ?? (deadlineOf(step) ?? 0) > Date.now());
  const wait = last && signalWaitOf(last);
  const isAwaited = wait?.isOpen && !FINAL.has(state_name) && !signals.some(({ name }) => name === wait.signal);
  return isAwaited ? wait : undefined;
}

/** @type {(job: Target, name: string) => Child} */
export function signalButton({ topic, group, jobId }, name) {
  if (jobId == null) return undefined;

  const open = () => {
    const input = h("textarea", { rows: 6, required: true, spellcheck: "false", autocapitalize: "none" });
    const hint = 'JSON, such as {"approved": true} or null. The first value wins, and cannot be changed.';
    changeDialog(`Send the signal ${oneLine(name)}`, field("Value", input, hint), "Send", async () => {
      const options = { query: { group }, body: checked(input.value.trim()), verbatim: "value" };
      /** @type {{ accepted: boolean, value: string }} */
      const { accepted, value } = await request("POST", jobIdPath(jobId, "signals", name), options);
      if (accepted) return "The signal is stored.";
      throw new Error(`Another value arrived first, and the job keeps it: ${firstLine(unwrapped(value))}`);
    });
  };
  return button("Send the signal…", open, { class: "primary", ...needs("produce", topic) });
}

/** Returns text, because parsing would round large numbers. @type {(text: string) => string} */
function checked(text) {
  try {
    JSON.parse(text);
  } catch (cause) {
    throw new Error("The value is not JSON. A text needs double quotes.", { cause });
  }
  const json = wrapped(text);
  if (byteLength(json) > VALUE_BYTES_MAX) throw new Error("The value exceeds a signal's limit of 1 MiB.");
  return json;
}

/** @type {(job: Target, signals: Signals) => Child} */
export function signalsCard(job, { signals, warning }) {
  const unused = signals.filter(({ used_by }) => used_by == null);
  if (unused.length === 0) return warning && h("p", { class: "notice warn" }, warning);

  const list = table(
    "Unused signals",
    [
      { title: "Signal", class: "text rest", cell: ({ name }) => userText(name) },
      { title: "Arrived", class: "number optional", cell: ({ at_ms }) => relativeTime(at_ms) },
      { title: "Value", cell: ({ name, bytes }) => actionButton(`Show ${size(bytes)}`, () => showValue(job, name)) },
    ],
    unused,
    ({ name }) => name,
  );
  return card("Unused signals", [list, muted("A signal stays here until a step waits for its name.")]);
}

/** @type {(job: Target, name: string) => Promise<void>} */
async function showValue({ group, jobId }, name) {
  const { text } = await send("GET", jobIdPath(jobId ?? "", "signals"), { query: { group, name } });
  // The list has one item at most.
  const value = memberSources(memberSources(text).get("signals")?.slice(1, -1) ?? "").get("value");
  if (value === undefined) throw new Error("The job no longer has this signal.");
  valueDialog(`Signal ${oneLine(name)}`, value);
}
