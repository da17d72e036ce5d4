// Requests to the node that served the page. Paths are relative, so the console also works below a proxy's prefix.

import { memberSources } from "./bytes.js";
import { authorization, expire, known, owners } from "./session.js";

/** @import { Reader } from "./live.js" */
/** @import { BatchMessage, DeadLetterInfo, ErrorBody, Message, TopicView } from "#api" */

// The API takes and returns any JSON as a payload. The console always uses Base64, and reads with `max_payload_bytes`.
/** @typedef {Message & { payload: string, payload_bytes: number }} MessagePreview */
/** @typedef {DeadLetterInfo & { message: MessagePreview }} DeadLetterPreview */
/** @typedef {BatchMessage & { payload: string }} Outgoing */

/** @typedef {Record<string, string | number | string[] | undefined>} Query A list repeats its parameter. */

/** A failed request. */
export class ApiError extends Error {
  /**
   * @param {string} message
   * @param {number} status 0 if there was no response.
   * @param {Partial<ErrorBody>} [body]
   */
  constructor(message, status, { code, subcode, stale, state_name } = {}) {
    super(message);
    this.status = status;
    this.isStale = stale ?? false;
    this.code = code;
    this.subcode = subcode;
    this.stateName = state_name;
  }

  /** @returns {boolean} Whether the same request may succeed soon. */
  get isTemporary() {
    if (this.code === "UPGRADE_REQUIRED") return false;
    return this.status === 0 || this.status === 429 || this.status >= 500;
  }
}

/**
 * @typedef {object} RequestOptions
 * @property {Query} [query]
 * @property {object | string} [body] Sent as JSON. A string is JSON text already.
 * @property {AbortSignal} [signal]
 * @property {string} [login] An `Authorization` value to try, in place of the stored one.
 * @property {string} [idempotencyKey]
 * @property {boolean} [isRead] Whether it changes nothing. By default, only a `GET` does.
 * @property {string} [verbatim] A member of the response to return as its JSON text.
 */

/**
 * Makes a request and returns its JSON. If the stored credentials are rejected, it signs out.
 * @template T
 * @param {string} method
 * @param {string} path
 * @param {RequestOptions} [options]
 * @returns {Promise<T>}
 */
export async function request(method, path, options = {}) {
  const { json, text } = await send(method, path, options);
  const { verbatim } = options;
  return /** @type {T} */ (verbatim ? { ...json, [verbatim]: memberSources(text).get(verbatim) } : json);
}

/**
 * Like `request`, but returns all parts of the response.
 * @param {string} method
 * @param {string} path
 * @param {RequestOptions} options
 * @returns {Promise<{ json: object, text: string, headers: Headers }>}
 */
export async function send(
  method,
  path,
  { query = {}, body, signal, login, idempotencyKey, isRead = method === "GET" },
) {
  const headers = new Headers(body ? { "Content-Type": "application/json" } : {});
  const content = typeof body === "string" ? body : JSON.stringify(body);
  if (idempotencyKey) headers.set("Idempotency-Key", idempotencyKey);
  const credentials = login ?? authorization();
  if (credentials) headers.set("Authorization", credentials);
  let response, text;
  try {
    // Without `omit`, a 401 would open the browser's own password prompt.
    const options = { method, headers, signal, body: content, cache: "no-store", credentials: "omit" };
    response = await fetch(path + queryString(query), /** @type {RequestInit} */ (options));
    text = await response.text();
  } catch {
    throw new ApiError(`Cannot reach the node.${isRead ? "" : UNKNOWN_OUTCOME}`, 0);
  }
  const json = [202, 204].includes(response.status) && !text ? {} : parse(text);
  if (response.ok && json) return { json, text, headers: response.headers };
  if (response.status === 401 && credentials && !login) expire();

  const details = /** @type {Partial<ErrorBody>} */ (json ?? {});
  const { error, outcome } = details;
  // A proxy may have passed the request on before it failed.
  const isUnknown = !isRead && (outcome ? outcome === "unknown" : response.status >= 500);
  const message = error ?? `The response to ${path} is not from the API (status ${response.status}).`;
  throw new ApiError(message + (isUnknown ? UNKNOWN_OUTCOME : ""), response.status, details);
}

/** Reads outside a refresh. @type {Pick<Reader, "get">} */
export const direct = { get: (path, query) => request("GET", path, { query }) };

/** The response, or `undefined` for a 404. @type {<T>(response: Promise<T>) => Promise<T | undefined>} */
export async function unlessMissing(response) {
  try {
    return await response;
  } catch (error) {
    if (error instanceof ApiError && error.status === 404) return undefined;
    throw error;
  }
}

/**
 * The API path of a topic, or of something below it.
 * @type {(topic: string, ...rest: string[]) => string}
 */
export const topicPath = (topic, ...rest) => ["v1", "topics", topic, ...rest].map(encodeURIComponent).join("/");

/** The group that tracks a topic's unsettled dead letters. @type {(topic: string) => string} */
export const deadLetterGroupPath = (topic) => topicPath(`$dlq.${topic}`, "groups", "default");

/** @type {(id: string, ...rest: string[]) => string} */
export const jobIdPath = (...names) => ["v1", "jobs", ...names].map(encodeURIComponent).join("/");

/** @type {(task: string) => string} */
export const taskPath = (task) => `v1/tasks/${encodeURIComponent(task)}`;

/** @type {(exchange: string, ...rest: string[]) => string} */
export const exchangePath = (...names) => ["v1", "exchanges", ...names].map(encodeURIComponent).join("/");

/** @type {(query: Query) => string} */
export function queryString(query) {
  const pairs = Object.entries(query).flatMap(([name, value]) =>
    [value ?? []].flat().map((one) => [name, String(one)]),
  );
  return pairs.length ? `?${new URLSearchParams(pairs).toString()}` : "";
}

/** Returns `undefined` for text that is not JSON. @type {(text: string) => unknown} */
export function parse(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

const UNKNOWN_OUTCOME = " The change may have been applied.";

/**
 * Reads a topic with only one partition's figures, and records its owner.
 * @type {(topic: string, reader: Pick<Reader, "get">) => Promise<TopicView>}
 */
export async function loadTopic(topic, reader) {
  /** @type {TopicView} */
  const about = await reader.get(topicPath(topic), { partition: 0 });
  owners.set(topic, about.owner);
  return about;
}

/**
 * What tells a topic from an earlier or later one of the same name.
 * @type {(topic: string, reader: Pick<Reader, "get">) => Promise<string>}
 */
export const topicId = async (topic, reader) => (await loadTopic(topic, reader)).id;

/** Finds out whether the user has any task. A node that is slow or cannot tell has none for now. @returns {Promise<void>} */
export async function lookForTasks() {
  const options = { query: { limit: 0, partial: "true" }, signal: AbortSignal.timeout(LOOKUP_MS) };
  try {
    /** @type {{ total: number }} */
    const { total } = await request("GET", "v1/tasks", options);
    known.hasTasks ||= total > 0;
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
  }
}
const LOOKUP_MS = 2000;

/** A topic's id, and whether it is a task. @type {(topic: string, reader: Pick<Reader, "get">) => Promise<{ id: string, isTask: boolean }>} */
export async function describeTopic(topic, reader) {
  const { id, preset } = await loadTopic(topic, reader);
  if (preset === "jobs" || !known.hasTasks) return { id, isTask: preset === "jobs" };

  // A worker can also declare a topic that has another preset.
  try {
    await reader.get(taskPath(topic));
    return { id, isTask: true };
  } catch (error) {
    if (!(error instanceof ApiError) || error.isTemporary) throw error;
    return { id, isTask: false };
  }
}

/**
 * A topic's groups, and the one that a page describes: the requested one, or else `default`, or else the first.
 * @type {(topic: string, reader: Reader, requested: string | null) => Promise<{ groups: string[], group?: string }>}
 */
export async function chooseGroup(topic, reader, requested) {
  /** @type {{ groups: { group: string }[] }} */
  const found = await reader.get(topicPath(topic, "groups"));
  const groups = found.groups.map(({ group }) => group);
  return { groups, group: requested ?? (groups.includes("default") ? "default" : groups[0]) };
}
