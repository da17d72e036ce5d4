// Follows a job's events by long polls, and shows its output as it arrives.

import { card, muted, userText } from "../components/widgets.js";
import { ApiError, jobIdPath } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { readable } from "../lib/format.js";
import { pause, POLL_MS, Reader, refresh } from "../lib/live.js";
import { may } from "../lib/session.js";
import { jobPath } from "./actions.js";
import { OutputTail } from "./output-tail.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { EventPage, EventView } from "#api" */
/** @import { Target } from "./actions.js" */

/** Shorter than a `Reader`'s timeout. */
const WAIT = "10s";
/** The pause after a response, which limits how often the text is laid out. */
const REST_MS = 100;
/** A response with this many events shows that the page is catching up. */
const BACKLOG_EVENTS = 1000;

/** The element stays empty for a job without output. @type {(signal: AbortSignal, job: Target) => Child} */
export function jobOutput(signal, job) {
  const { topic, jobId } = job;
  if (!may("read", topic) && (jobId == null || !may("produce", topic))) return undefined;

  const element = h("div", { class: "contents" });
  void follow(signal, job, (content) => {
    update(element, content);
  });
  return element;
}

/** @type {(signal: AbortSignal, job: Target, show: (content: Child) => void) => Promise<void>} */
async function follow(signal, job, show) {
  const path = job.jobId == null ? jobPath(job, "events") : jobIdPath(job.jobId, "events");
  const reader = new Reader(signal, () => undefined);
  let tail = new OutputTail();
  /** @type {string | undefined} */
  let after;

  while (!signal.aborted) {
    // An ended job can be retried or replayed, so it is polled too.
    let restMs = POLL_MS;
    try {
      if (!document.hidden) {
        /** @type {EventPage} */
        const { events, ended } = await reader.get(path, { group: job.group, after, wait: WAIT });
        // A status that is slow to read would say for many seconds that the job still runs.
        if (after !== undefined && events.at(-1)?.type === "end") refresh();
        after = events.at(-1)?.id ?? after;
        tail.add(events);
        show(view(tail));
        if (!ended) restMs = events.length < BACKLOG_EVENTS ? REST_MS : 0;
      }
    } catch (error) {
      if (!(error instanceof ApiError)) {
        if (!signal.aborted) reportError(error);
        return;
      }
      // The last event is no longer retained, so what remains is read from its beginning.
      if (error.status === 410) [tail, after] = [new OutputTail(), undefined];
      show(view(tail, error.message));
    }
    await pause(restMs);
  }
}

/** @type {(tail: OutputTail, problem?: string) => Child} */
function view({ parts, isCut, truncation }, problem) {
  if (parts.size === 0 && !isCut && !truncation) return undefined;

  const blocks = [...parts].map(([step, part]) =>
    h(
      "div",
      { "data-key": JSON.stringify(step) },
      step !== null && h("h3", {}, userText(step)),
      h("pre", { class: "wrap" }, part.isCut && "…", readable(part.text)),
    ),
  );
  const isPartial = isCut || [...parts.values()].some((part) => part.isCut);
  return card(
    "Output",
    [
      h("div", { class: "output", role: "group", "aria-label": "Output", tabindex: 0 }, h("div", {}, blocks)),
      truncation && truncationNotice(truncation),
      problem && h("p", { class: "notice warn" }, `Further output cannot be read now: ${readable(problem)}`),
    ],
    isPartial && muted("Only the end is shown"),
  );
}

/** @type {(event: EventView) => HTMLElement} */
const truncationNotice = ({ step }) =>
  h(
    "p",
    { class: "notice warn" },
    h("span", {}, "The output was truncated", step != null && [" in the step ", userText(step)], "."),
    "It exceeded a job's limit of 16 MiB, or came faster than the worker could save it.",
  );
