// The columns of a list of jobs, which depend on their state.

import { preview, textOrHex, typeOf } from "../components/message.js";
import { stateBadge } from "../components/timeline.js";
import { foldedText, muted, userText } from "../components/widgets.js";
import { leaseHolder } from "../components/workers.js";
import { h } from "../lib/dom.js";
import { count, dateTime, position, words } from "../lib/format.js";
import { messageUrl } from "../lib/urls.js";

/** @import { Column } from "../components/widgets.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { JobRow } from "./listing.js" */
/** @import { JobState } from "./tabs.js" */

/** @type {Column<JobRow>} */
const STORED = {
  title: "Stored",
  class: "tight optional",
  cell: ({ message }) => message && dateTime(message.timestamp * 1000),
};
/** @type {Column<JobRow>} */
const DUE = {
  title: "Due",
  class: "tight",
  cell: ({ status }) => status?.due_at_ms != null && dateTime(status.due_at_ms),
};
/** @type {Column<JobRow>} */
const ATTEMPTS = { title: "Attempts", class: "number optional", cell: ({ status }) => count(status?.attempts ?? 0) };
/** @type {Column<JobRow>} */
const ERROR = {
  title: "Last error",
  class: "text",
  cell: ({ status }) => (status?.last_error ? foldedText(status.last_error) : muted(words(status?.cause ?? "–"))),
};
/** @type {Column<JobRow>} */
const WORKER = {
  title: "Worker",
  class: "text",
  cell: ({ status }) => leaseHolder(status?.worker, status?.waiting?.member) ?? muted("unknown"),
};
/** @type {Column<JobRow>} */
const OUTCOME = { title: "Outcome", class: "tight", cell: ({ status }) => status && stateBadge(status.state) };
/** @type {Column<JobRow>} */
const RESULT = { title: "Result", class: "text", cell: result };

/** @type {Record<JobState, Column<JobRow>[]>} */
const BY_STATE = {
  pending: [STORED],
  running: [ATTEMPTS, WORKER],
  delayed: [DUE],
  retrying: [ATTEMPTS, { ...DUE, class: "tight optional" }, ERROR],
  dead: [ATTEMPTS, ERROR],
  done: [STORED, OUTCOME, RESULT],
};

/** @type {(list: { topic: string, group: string, state: JobState }, rows: JobRow[]) => Column<JobRow>[]} */
export function jobColumns({ topic, group, state }, rows) {
  const messages = rows.flatMap(({ message }) => message ?? []);
  const own = BY_STATE[state];
  /** @type {(Column<JobRow> | false)[]} */
  const shared = [
    {
      title: "Job",
      class: "tight",
      cell: ({ partition, sequence }) =>
        h("a", { href: messageUrl(topic, partition, sequence, group) }, position(partition, sequence)),
    },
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
      title: "Payload",
      class: own.some((column) => column.class === "text") ? "grow shared optional" : "grow",
      cell: ({ message }) => message && preview(message),
    },
  ];
  return [...shared.filter((column) => column !== false), ...own];
}

/** @type {(row: JobRow) => Child} */
function result({ status }) {
  const { state, cause, result, result_error } = status ?? {};
  if (result_error != null) return [muted("Not stored:"), foldedText(result_error)];
  if (result !== undefined && result !== "null") return foldedText(result);
  return muted(cause && cause !== state ? words(cause) : "–");
}
