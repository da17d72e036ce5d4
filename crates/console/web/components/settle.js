// The dialog that redrives or purges dead letters: a dry run, a confirmation, progress, and the result.

import { filterFacts, isFiltered } from "../jobs/filter.js";
import { deadLetterGroupPath, direct, request, topicId, topicPath } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { count, firstLine, plural, words } from "../lib/format.js";
import { refresh, sleep } from "../lib/live.js";
import { nameText } from "../lib/names.js";
import { needsOwner } from "../lib/session.js";
import { errorText } from "./error-groups.js";
import { closeButton, failure, form, openDialog } from "./form.js";
import { searchAgain } from "./live-search.js";
import { badge, button, field } from "./widgets.js";

/** @import { Filter } from "../jobs/filter.js" */
/** @import { DeadLetterPreview } from "../lib/api.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { DeadLetterCounts, DeadLetterProgress, GroupView } from "#api" */

/** @typedef {Required<DeadLetterCounts>} Counts */

/** @typedef {"redrive" | "purge"} Action */
/** @typedef {{ partition: number, sequences?: number[], limit?: number }} Part */

/**
 * @typedef {object} Selection
 * @property {string} topic
 * @property {string} id The id that the topic had before the page read its dead letters.
 * @property {DeadLetterPreview} [letter] The only dead letter, in place of a filter.
 * @property {Filter} [filter]
 */

/** @typedef {Selection & { action: Action, signal: AbortSignal }} Operation */

const PROGRESS_MS = 400;

export const RECREATED = "This topic was deleted and created again since the page read it. Reload the page.";

const WORDS = {
  redrive: {
    verb: "Redrive",
    past: "redriven",
    counter: "redriven",
    effect: "Each returns to the group in which it failed, at attempt 1.",
  },
  purge: {
    verb: "Purge",
    past: "purged",
    counter: "purge",
    effect: "They are dropped and can no longer be redriven. This cannot be undone.",
  },
};

/** @type {Record<string, string>} */
const REFUSALS = {
  unknown: "no longer retained",
  settled: "already settled",
  leased: "held by a consumer of the dead-letter topic",
  unsettled: "still unsettled from an earlier redrive or replay",
  group_gone: "from a group that was deleted",
  unreadable: "corrupt",
  moving: "from a group that is being purged or rewound",
  full: "without room in their group",
};

/** The buttons that redrive and purge. @type {(selection: Selection, suffix?: string) => Child} */
export const settleButtons = (selection, suffix = "") =>
  /** @type {Action[]} */ (["redrive", "purge"]).map((action) =>
    button(`${WORDS[action].verb}${suffix}…`, () => settleDialog(action, selection), {
      class: action === "purge" && "danger",
      ...needsOwner(selection.topic),
    }),
  );

/** @type {(action: Action, selection: Selection) => Promise<void>} */
async function settleDialog(action, selection) {
  const { topic, letter, filter = {} } = selection;
  const { verb, past, counter, effect } = WORDS[action];
  const content = h("div", { class: "stack" }, h("p", { class: "loading" }, "Dry run…"));
  const stop = new AbortController();
  const scope = letter
    ? h("p", {}, badge(words(letter.reason), "bad"), " ", errorText(firstLine(letter.error)))
    : filterFacts(filter);
  const dialog = openDialog(`${verb} dead letters of ${nameText(topic)}`, scope, content);
  /** @type {(...children: Child[]) => void} */
  const finish = (...children) => {
    const close = closeButton("Close");
    content.replaceChildren(
      h("div", { class: "stack", role: "status" }, children),
      h("div", { class: "row actions" }, close),
    );
    close.focus();
  };
  // The node stops the operation when its request is aborted.
  dialog.addEventListener("close", () => {
    stop.abort();
    refresh();
  });
  const operation = { ...selection, action, signal: stop.signal };
  let plan;
  try {
    plan = await dryRun(operation);
  } catch (error) {
    finish(failure(error));
    return;
  }
  const total = plan.matched - Object.values(plan.refused).reduce((sum, value) => sum + value, 0);
  const forecast = [
    h("p", {}, "Dry run: ", h("b", {}, plural(total, "dead letter")), ` would be ${past}.`),
    refusals(plan),
  ];
  if (total === 0) {
    finish(forecast);
    return;
  }
  const { parts, matched } = plan;
  const rate = h("input", { type: "number", min: 1, max: 1_000_000 });
  const meter = h("div", { class: "stack" });
  const confirm = h(
    "button",
    { class: action === "purge" ? "danger solid" : "primary" },
    // One that is left out now may qualify by the time that it is reached.
    `${verb} ${matched > total ? "up to " : ""}${plural(matched, "dead letter")}`,
  );
  const fields = [
    forecast,
    h("p", { class: "muted" }, effect, !letter && " Dead letters that arrive after the dry run stay."),
    action === "redrive" && total > 1 && field("Messages per second", rate, "Leave it empty for no limit."),
    meter,
  ];
  const close = closeButton("Cancel");
  const settled = async () => (await deadLetterGroup(topic)).dropped_by[counter] ?? 0;
  const submit = async () => {
    close.textContent = "Stop";
    close.onclick = () => {
      stop.abort();
    };
    close.focus();
    confirm.disabled = rate.disabled = true;
    try {
      await checkTopic(selection);
      const before = await settled();
      try {
        const counts = await run(operation, parts, rate.valueAsNumber || undefined, (done, waitingFor) => {
          update(meter, progress(done, matched, waitingFor));
        });
        finish(h("p", { class: "notice good" }, `${plural(counts.done, "dead letter")} ${past}.`), refusals(counts));
      } catch (error) {
        if (!stop.signal.aborted) throw error;
        // An aborted request returns no counts, and its last command may still commit.
        await sleep(PROGRESS_MS);
        await checkTopic(selection);
        const done = plural((await settled()) - before, "dead letter");
        finish(h("p", { class: "notice info" }, `Stopped: ${done} ${past}. Start again to continue with the rest.`));
      }
    } catch (error) {
      finish(failure(error), h("p", {}, `What was already ${past} stays so. Start again to continue with the rest.`));
    }
    searchAgain();
    return undefined;
  };
  content.replaceChildren(form(fields, [close, confirm], submit));
  close.focus();
}

/** @type {(topic: string) => Promise<GroupView>} */
const deadLetterGroup = (topic) => request("GET", deadLetterGroupPath(topic));

/** A request names the topic only by name, and a new topic reuses the sequences. @type {(selection: Selection) => Promise<void>} */
export async function checkTopic({ topic, id }) {
  if ((await topicId(topic, direct)) !== id) throw new Error(RECREATED);
}

/** Makes one request, and adds its counts to `sum`. @type {(operation: Operation, options: object, sum: Counts) => Promise<Counts>} */
async function send({ topic, action, signal, filter = {} }, options, sum) {
  const { tag: tags, ...rest } = filter;
  const body = { action, ...options, filter: isFiltered(filter) ? { ...rest, tags } : undefined };
  /** @type {Counts} */
  const counts = await request("POST", topicPath(topic, "dlq"), { body, signal });
  sum.matched += counts.matched;
  sum.done += counts.done;
  for (const [reason, value] of Object.entries(counts.refused))
    sum.refused[reason] = (sum.refused[reason] ?? 0) + value;
  return counts;
}

/**
 * Counts the selection, and returns parts that are limited to those counts. Each partition has its own limit, or new
 * dead letters of one would take the place of old ones of the next.
 * @type {(operation: Operation) => Promise<Counts & { parts: Part[] }>}
 */
async function dryRun(operation) {
  await checkTopic(operation);
  const { topic, letter } = operation;
  const parts = letter
    ? [{ partition: letter.message.partition, sequences: [letter.message.sequence] }]
    : (await deadLetterGroup(topic)).partitions
        .filter(({ depth }) => depth > 0)
        .map(({ partition }) => ({ partition }));
  /** @type {Counts & { parts: Part[] }} */
  const plan = { matched: 0, done: 0, refused: {}, parts: [] };
  for (const part of parts) {
    const { matched } = await send(operation, { ...part, dry_run: true }, plan);
    if (matched > 0) plan.parts.push({ ...part, limit: matched });
  }
  return plan;
}

/**
 * Makes one request per part, and sums their counts.
 * @param {Operation} operation
 * @param {Part[]} parts
 * @param {number | undefined} rate
 * @param {(done: number, waitingFor?: string | null) => void} onProgress
 * @returns {Promise<Counts>}
 */
async function run(operation, parts, rate, onProgress) {
  /** @type {Counts} */
  const sum = { matched: 0, done: 0, refused: {} };
  for (const part of parts) {
    onProgress(sum.done);
    // The node paces each request by itself, and takes its first dead letter at once.
    if (rate && sum.done > 0) await sleep(1000 / rate);
    await checkTopic(operation);
    const finished = new AbortController();
    void watch(operation.topic, finished.signal, (run) => {
      onProgress(sum.done + run.done, run.waiting_for);
    });
    try {
      await send(operation, { ...part, rate }, sum);
    } finally {
      finished.abort();
    }
  }
  return sum;
}

/** @type {(topic: string, signal: AbortSignal, report: (run: NonNullable<DeadLetterProgress["running"]>) => void) => Promise<void>} */
async function watch(topic, signal, report) {
  while (!signal.aborted) {
    await sleep(PROGRESS_MS);
    try {
      /** @type {DeadLetterProgress} */
      const { running } = await request("GET", topicPath(topic, "dlq", "progress"), { signal });
      if (running) report(running);
    } catch {
      // The operation's own request reports a failure.
    }
  }
}

/** @type {(done: number, total: number, waitingFor?: string | null) => Child} */
export const progress = (done, total, waitingFor) => [
  h("progress", { value: done, max: total, "aria-label": "Progress" }),
  h(
    "p",
    {},
    `${count(done)} of ${count(total)} done.`,
    waitingFor && ` Group ${waitingFor} is full: waiting for its consumers.`,
  ),
];

/** @type {(counts: Counts) => Child} */
function refusals({ refused }) {
  const parts = Object.entries(refused).map(([reason, value]) => `${count(value)} ${REFUSALS[reason] ?? reason}`);
  return parts.length > 0 && h("p", { class: "notice warn" }, `Left out: ${parts.join("; ")}.`);
}
