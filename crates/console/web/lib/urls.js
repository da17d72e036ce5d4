// The console's own URLs. The fragment holds everything that a page shows, so any page can be shared.

import { queryString } from "./api.js";

/** @import { Query } from "./api.js" */

/**
 * What a page is built from.
 * @typedef {object} Route
 * @property {AbortSignal} signal Aborts when the user leaves the page.
 * @property {URLSearchParams} query
 * @property {string} topic
 * @property {string} group
 * @property {string} exchange
 * @property {string} jobId
 * @property {string} connection
 * @property {number} partition
 * @property {number} sequence
 */

/** @type {(topic: string, ...rest: (string | number)[]) => string} */
export const topicUrl = (topic, ...rest) => `#/topics/${[topic, ...rest].map(encodeURIComponent).join("/")}`;

/** @type {(topic: string, partition: number, sequence: number, group?: string) => string} */
export const messageUrl = (topic, partition, sequence, group) =>
  topicUrl(topic, "messages", partition, sequence) + queryString({ group: group === "default" ? undefined : group });

/** Only valid names match, so a link cannot steer a request to another path or put a command into a snippet. */
export const NAME = String.raw`(?!\.\.?(?:/|$))[\w.@:~-]{1,200}`;

/** @type {(text: string) => boolean} */
export const isName = (text) => new RegExp(`^${NAME}$`).test(text);

/** @type {(task: string) => string} */
export const taskUrl = (task) => `#/tasks/${encodeURIComponent(task)}`;

/** The schedule of a task's code, which may be one of 100,000. @type {(task: string) => string} */
export const declaredScheduleUrl = (task) => topicUrl(task, "schedules") + queryString({ search: "task" });

/** The jobs of a task, or of all. @type {(task?: string, state?: string, filter?: Query) => string} */
export const taskJobsUrl = (task, state, filter) => `#/jobs${queryString({ task, state, ...filter })}`;

/** The characters of a job's id. Only the node knows its format. */
export const JOB_ID = String.raw`[\w~-]{1,200}`;

/** @type {(id: string, group?: string) => string} */
export const jobUrl = (id, group) => `#/jobs/${id}${queryString({ group })}`;

/** @type {(exchange: string) => string} */
export const exchangeUrl = (exchange) => `#/exchanges/${encodeURIComponent(exchange)}`;

/** The current page with other parameters. @type {(query: Query) => string} */
export const withQuery = (query) => (location.hash.split("?")[0] ?? "") + queryString(query);

/** @type {(runbook: string) => string} */
export const runbookUrl = (runbook) => `console/runbooks/${runbook}`;

/** A parameter that is a whole number, or `undefined`. @type {(query: URLSearchParams, name: string) => number | undefined} */
export function numberIn(query, name) {
  const text = query.get(name) ?? "";
  return /^\d{1,15}$/.test(text) ? Number(text) : undefined;
}

/** Pages count from 1. @type {(query: URLSearchParams) => number} */
export const pageIn = (query) => Math.max(1, numberIn(query, "page") ?? 1);

/** @type {(topic: string) => boolean} */
export const isDeadLetterTopic = (topic) => topic.startsWith("$dlq.");

/** The node's address, for use in code. @returns {string} */
export function apiUrl() {
  // The address comes from a link, so every character that a shell or a string literal treats specially is escaped.
  const path = new URL(".", location.href).pathname.replace(
    /[^\w./%-]/g,
    (sign) => `%${sign.charCodeAt(0).toString(16)}`,
  );
  return location.origin + path.slice(0, -1);
}
