// The columns of a list of jobs, which depend on their state.

import { preview, textOrHex, typeOf } from "../components/message.js";
import { nameLabel } from "../components/names.js";
import { foldedText, muted, relativeTime, userText } from "../components/widgets.js";
import { leaseHolder } from "../components/workers.js";
import { h } from "../lib/dom.js";
import { count, duration, position, words } from "../lib/format.js";
import { jobUrl, messageUrl } from "../lib/urls.js";
import { stateBadge } from "./states.js";

/** @import { Column } from "../components/widgets.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { JobRow } from "./listing.js" */
/** @import { JobState } from "./states.js" */

/** @type {Column<JobRow>} */
const STATE = { title: "State", class: "tight", cell: ({ status }) => status && stateBadge(status) };
/** @type {Column<JobRow>} */
const ENQUEUED = {
  title: "Enqueued",
  class: "tight optional",
  cell: ({ message }) => message && relativeTime(message.timestamp * 1000),
};
/** @type {Column<JobRow>} */
const DUE = {
  title: "Due",
  class: "tight",
  cell: ({ status }) => status?.due_at_ms != null && relativeTime(status.due_at_ms),
};
/** @type {Column<JobRow>} */
const RUNNING = {
  title: "Running for",
  class: "tight",
  cell: ({ status }) => status?.running_ms != null && duration(status.running_ms),
};
/** @type {Column<JobRow>} */
const ENDED = {
  title: "Ended",
  class: "tight",
  cell: ({ status }) => status?.ended_at_ms != null && relativeTime(status.ended_at_ms),
};
/** @type {Column<JobRow>} */
const TIME = { title: "Time", class: "tight optional", cell: time };
/** @type {Column<JobRow>} */
const ATTEMPTS = { title: "Attempts", class: "number optional", cell: ({ status }) => count(status?.attempts ?? 0) };
/** @type {Column<JobRow>} */
const ERROR = { title: "Last error", class: "text", cell: (row) => error(row) ?? muted("–") };
/** @type {Column<JobRow>} */
const WORKER = { title: "Worker", class: "text", cell: (row) => worker(row) || muted("unknown") };
/** @type {Column<JobRow>} */
const RESULT = { title: "Result", class: "text", cell: result };
/** @type {Column<JobRow>} */
const CAUSE = {
  title: "Cause",
  class: "tight",
  cell: ({ status }) => (status?.purged ? "purged" : words(status?.cause ?? "–")),
};
/** @type {Column<JobRow>} */
const DETAIL = {
  title: "Worker or last error",
  class: "text detail",
  cell: (row) => (row.status?.state_name === "running" ? worker(row) : row.status?.state_name !== "done" && error(row)),
};

/** @type {Record<JobState, Column<JobRow>[]>} */
const BY_STATE = {
  pending: [ENQUEUED],
  delayed: [ENQUEUED, DUE],
  retrying: [ATTEMPTS, { ...DUE, class: "tight optional" }, ERROR],
  running: [ATTEMPTS, RUNNING, WORKER],
  done: [{ ...ENDED, class: "tight optional" }, RESULT],
  dead: [ATTEMPTS, { ...ENDED, class: "tight optional" }, ERROR],
  canceled: [ENQUEUED, ENDED],
  dropped: [ENQUEUED, ENDED, CAUSE],
};

/** Without a state, the list has jobs of several. @type {(state: JobState | undefined, rows: JobRow[]) => Column<JobRow>[]} */
export function jobColumns(state, rows) {
  const messages = rows.flatMap(({ message }) => message ?? []);
  const own = state ? BY_STATE[state] : [STATE, TIME, DETAIL];
  /** @type {(Column<JobRow> | false)[]} */
  const shared = [
    { title: "Job", class: "job", cell: jobLink },
    messages.some(({ key }) => key) && {
      title: "Key",
      class: "key optional",
      cell: ({ message }) => message?.key && textOrHex(message.key, message.key_encoding),
    },
    messages.some(typeOf) && {
      title: "Type",
      class: "key optional",
      cell: ({ message }) => message && userText(typeOf(message) ?? ""),
    },
    messages.length > 0 && {
      title: rows.some(({ isTask }) => isTask) ? "Arguments" : "Payload",
      class: own.some((column) => column.class?.startsWith("text")) ? "grow shared optional" : "grow",
      cell: ({ message }) => message && preview(message),
    },
  ];
  return [...shared.filter((column) => column !== false), ...own];
}

/** A task's job is known by its task and its id, and another message by its position. @type {(row: JobRow) => Child} */
function jobLink({ id, isTask, topic, partition, sequence, status }) {
  const group = status?.group === "default" ? undefined : status?.group;
  const link = isTask
    ? h("a", { href: jobUrl(id, group) }, nameLabel(topic))
    : h("a", { href: messageUrl(topic, partition, sequence, group) }, position(partition, sequence));
  return [link, status?.id != null && h("code", {}, h("bdi", {}, id))];
}

/** @type {(row: JobRow) => Child} */
const worker = ({ status, isTask }) => leaseHolder(status?.worker, status?.waiting?.member, isTask);

/** The time that matters most in the job's state. @type {(row: JobRow) => Child} */
function time({ status, message }) {
  const { running_ms, due_at_ms, ended_at_ms } = status ?? {};
  if (running_ms != null) return `for ${duration(running_ms)}`;
  if (due_at_ms != null) return [muted("due "), relativeTime(due_at_ms)];
  if (ended_at_ms != null) return [muted("ended "), relativeTime(ended_at_ms)];
  return message && [muted("enqueued "), relativeTime(message.timestamp * 1000)];
}

/** @type {(row: JobRow) => Child} */
function error({ status }) {
  if (status?.last_error) return foldedText(status.last_error);
  return status?.cause && status.cause !== status.state_name ? muted(words(status.cause)) : undefined;
}

/** @type {(row: JobRow) => Child} */
function result({ status }) {
  const { state_name, result, result_error } = status ?? {};
  if (state_name === "ended") return muted("It has ended, and retention has removed how.");
  if (result_error != null) return [muted("Not stored:"), foldedText(result_error)];
  return result !== undefined && result !== "null" ? foldedText(result) : muted("–");
}
