/** Sends one request, with retries and failover. */

import { setTimeout as sleep } from "node:timers/promises";

import { checkJson, isError, isObject, replaceRounded, warn } from "./checks.js";
import { Combiner } from "./client/combine.js";
import type { Combinable } from "./client/writes.js";
import {
  AuthenticationError,
  ConflictError,
  ForbiddenError,
  InvalidRequestError,
  JobConflictError,
  NotFoundError,
  OutcomeUnknownError,
  StaleLeaseError,
  UnavailableError,
  UnreachableError,
  type MortarMQError,
  type RefusedError,
} from "./errors.js";
import type { HttpResponse } from "./http.js";
import type { Message } from "./message.js";
import type { Nodes } from "./nodes.js";
import { outageLogOf } from "./outage.js";
import { withholdRoundedResults } from "./rounded.js";
import type { Job } from "./views.js";

export interface Request {
  method: "GET" | "POST" | "PUT" | "PATCH" | "DELETE";
  path: string;
  query?: Record<string, string | number | readonly string[] | undefined>;
  body?: object;
  headers?: Record<string, string>;
  /** False if it must not be sent again after an attempt that may have taken effect. */
  isRepeatable?: boolean;
  /** Set if the caller does the retries. */
  isSingleAttempt?: boolean;
  /** Set if a stale response must cause a failover. A stale refusal is then an `UnavailableError`. */
  needsLeader?: boolean;
  /** Set if the URLs are known to lead to a broker. A response of anything else, such as a proxy, is then an outage. */
  hasConnected?: boolean;
  /** The time that the broker may take on purpose, in addition to the timeout. */
  waitMs?: number;
  /** Replaces the client's. */
  timeoutMs?: number;
  signal?: AbortSignal;
  /** Called before each attempt. */
  onAttempt?: () => void;
  /** A body of more bytes is refused without being sent. */
  sizeMax?: number;
  /** An error code that is usually retried, but not for this request. */
  finalCode?: string;
  /** For a route that responds in headers: builds the result of a success, or nothing if they are missing. */
  readHeaders?: (header: HttpResponse["header"]) => object | undefined;
  /** Set if the response has messages whose 64-bit ids must not be rounded. Their payloads must be in Base64. */
  needsExactIds?: boolean;
  /** Gets each integer of the response that JavaScript would round, and returns the JSON to take its place. */
  onRounded?: (digits: string) => string;
  /** Set if its first attempt may share a request with others. It does not if it has its own headers or timeout. */
  combinable?: Combinable;
  /** Describes the request for tracing. With `topic`, it publishes the `messages` or the `message` of its body. */
  span?: { topic: string } | { action: string; group: string; messages: Message[] };
}

/** An HTTP request that has ended, with a reply or else the error of the system. */
export interface Sent {
  url: string;
  sentAt: number;
  reply?: Reply;
  cause?: unknown;
}

export interface Reply extends HttpResponse {
  /** The text, if it is a JSON object. */
  body: Body | undefined;
}

type Attempt = { body: unknown } | Failure;

interface Failure {
  error: MortarMQError;
  isStale?: boolean;
  /** Set if something else has responded in the place of a broker that was reachable before. */
  isFromProxy?: boolean;
  retryAfterMs?: number;
}

/** Returns the parsed body of the response, or `undefined` if it has none. */
export function send<T>(nodes: Nodes, request: Request): Promise<T> {
  if (nodes.refusal) return Promise.reject(new Error(nodes.refusal));
  if (!nodes.tracing) return sendWithRetries(nodes, request);
  return nodes.tracing.request(request, nodes.current, (traced) => sendWithRetries<T>(nodes, traced));
}

async function sendWithRetries<T>(nodes: Nodes, request: Request): Promise<T> {
  const { method, signal, isRepeatable = true, timeoutMs = nodes.timeoutMs } = request;
  const target = `/v1${request.path}${queryString(request.query)}`;
  const body = request.body && JSON.stringify(request.body);
  // This comes second, because `stringify` reports a circular value.
  checkJson(request.body, "body");
  if (body && request.sizeMax && Buffer.byteLength(body) > request.sizeMax) {
    throw new InvalidRequestError(
      `the request has ${Buffer.byteLength(body)} bytes, and the limit is ${request.sizeMax}`,
    );
  }

  let failures: Map<string, MortarMQError> | undefined;
  let deadline = performance.now() + timeoutMs;
  let unknown: MortarMQError | undefined;
  for (let count = 1; ; count++) {
    const sharing = count === 1 ? sendCombined(nodes, request, target, body) : undefined;
    let sent = sharing && (await sharing);
    if (!sent) {
      request.onAttempt?.();
      signal?.throwIfAborted();
      sent = await sendOnce(nodes, request, target, body);
    }
    if (!sent.reply) signal?.throwIfAborted();

    const { url, sentAt } = sent;
    const result = attemptOf(sent, request);
    recordReachability(nodes, url, result);
    if ("body" in result) {
      if (request.needsLeader && (result.body as Body | undefined)?.stale) nodes.failOver(url);
      return result.body as T;
    }
    let { error } = result;
    if (request.needsLeader && result.isStale) {
      const { problem, code, status } = error;
      error = new UnavailableError(`${url} has no leader, and may be out of date: ${problem}`, { code, status });
    }
    if (unknown && error instanceof StaleLeaseError && error.acked) {
      // A plain ack proves that no attempt has committed, so the outcome is known.
      if (error.committed === false) throw error;

      // The attempt with the unknown outcome has committed the transaction.
      return undefined as T;
    }
    if (error.outcome === "unknown" && method === "GET") {
      const { code, status, cause } = error;
      error = new (code ? UnavailableError : UnreachableError)(error.problem, { code, status, cause });
    } else if (error.outcome === "unknown") {
      unknown ??= error;
      deadline = Math.min(deadline, sentAt + REPEAT_WINDOW_MS);
    }
    if (error.code && error.code === request.finalCode) throw final(error, unknown);
    if (!(result.isStale || isTransient(error)) || (unknown && !isRepeatable)) throw final(error, unknown);

    failures ??= new Map();
    const errors = [...failures.set(url, error).values()];
    let { retryAfterMs = 0 } = result;
    // A password lockout is long, and applies to one node only.
    if (retryAfterMs > timeoutMs / 3 && errors.length < nodes.urls.length) retryAfterMs = 0;
    if (!retryAfterMs) nodes.failOver(url);

    const pauseMs = Math.max(backoffMs(count / nodes.urls.length, timeoutMs), retryAfterMs);
    const isHopeless = errors.length === nodes.urls.length && errors.every(isUntrusted);
    if (isHopeless || request.isSingleAttempt || performance.now() + pauseMs >= deadline) {
      // A response says more about the cluster than a node that is down.
      throw final(errors.find(({ status }) => status) ?? error, unknown);
    }
    await sleep(pauseMs, undefined, { signal });
  }
}

function recordReachability(nodes: Nodes, url: string, result: Attempt): void {
  const log = outageLogOf(nodes);
  if (!log) return;

  if ("body" in result || (result.error.status && !result.isFromProxy)) {
    log.recordResponse(url);
  } else if (result.isFromProxy || (result.error instanceof UnreachableError && !isUntrusted(result.error))) {
    log.recordFailure(url, result.error.problem);
  }
}

/** Whether the same request can succeed later. */
export function isTransient(error: unknown): error is MortarMQError {
  return error instanceof OutcomeUnknownError || error instanceof UnavailableError || error instanceof UnreachableError;
}

/** Whether a node's certificate was rejected, which no retry changes. */
export function isUntrusted(error: MortarMQError): boolean {
  return error instanceof UnreachableError && isError(error.cause) && isCertificateError(error.cause);
}

/** Whether something else has responded in the place of a broker. A proxy's limit on sizes does not count. */
export function isFromProxy({ code, status }: MortarMQError): boolean {
  return !code && status !== undefined && !TOO_LARGE.includes(status);
}

/** The path of a topic, or of something in it. */
export function path(...names: string[]): string {
  return `/topics${segments(names, "a topic, group or schedule")}`;
}

export function segments(names: string[], subject: string): string {
  for (const name of names) {
    // URL parsers remove such a segment, so the request would go to another route.
    if (!name || isObject(name) || name === "." || name === "..") {
      throw new TypeError(`${isObject(name) ? "an object" : JSON.stringify(name)} is not the name of ${subject}`);
    }
  }
  return names.map((name) => `/${encodeURIComponent(name)}`).join("");
}

/** It needs no idempotency key: the commit ends the leases, so a repeat is refused. */
export function transaction(
  source: string,
  group: string,
  handles: readonly string[],
  target: string,
  messages: object[],
): Request {
  const body = { receipt_handles: handles, topic: target, messages };
  return {
    method: "POST",
    path: path(source, "transaction"),
    query: { group },
    body,
    sizeMax: BATCH_BYTES_MAX,
    combinable: { kind: "transaction", topic: source, messages: messages.length },
    span: { topic: target },
  };
}

function sendCombined(
  nodes: Nodes,
  { combinable, query, headers, timeoutMs, onAttempt, signal }: Request,
  target: string,
  body: string | undefined,
): Promise<Sent | undefined> | undefined {
  if (!combinable || !body || headers || timeoutMs !== undefined || onAttempt) return undefined;
  const { kind, topic, messages } = combinable;
  return combiners
    .getOrInsertComputed(nodes, newCombiner)
    .attempt({ kind, topic, messages, target, query, body, signal });
}

function newCombiner(nodes: Nodes): Combiner {
  return new Combiner((target, body, signal) => sendOnce(nodes, { method: "POST", signal }, target, body));
}

async function sendOnce(
  nodes: Nodes,
  request: Omit<Request, "path">,
  target: string,
  content: string | undefined,
): Promise<Sent> {
  const { method, signal, needsExactIds, onRounded, timeoutMs = nodes.timeoutMs, waitMs = 0 } = request;
  const url = nodes.current;
  const sentAt = performance.now();
  // A dispatcher may write this node's host into the headers.
  const headers = Object.assign({}, nodes.headers, request.headers);

  let response: HttpResponse;
  try {
    // A node that hangs gets a third of the time, so that two others can be tried.
    response = await nodes.exchange(url + target, { method, headers, body: content }, timeoutMs / 3 + waitMs, signal);
  } catch (cause) {
    // With such an error from its `fetch`, Next.js stops prerendering a route. It must get that error back.
    if (isError(cause) && "digest" in cause) throw cause;
    return { url, sentAt, cause };
  }

  const text = onRounded ? replaceRounded(response.text, onRounded) : response.text;
  const body = parseJson(needsExactIds ? quoteLongIds(text) : text);
  if (body) withholdRoundedResults(body, text);
  return { url, sentAt, reply: { status: response.status, header: response.header, text, body } };
}

function attemptOf({ url, reply, cause }: Sent, { readHeaders, hasConnected }: Request): Attempt {
  if (!reply) return { error: errorWithoutResponse(url, cause as SystemError) };

  const { status, header, text, body } = reply;
  if (status >= 300 && status < 400) {
    const Refusal = hasConnected ? UnreachableError : InvalidRequestError;
    const error = new Refusal(`${url} responded with a redirect`, { status, remedy: MISDIRECTED_REMEDY });
    return { error, isFromProxy: hasConnected };
  }
  for (const warning of body?.warnings ?? []) warn(warning);
  const fields = status < 300 && readHeaders?.(header);
  if (fields) return { body: fields };
  if (status === 204 || (status < 300 && body)) return { body };
  const retryAfterMs = status === 429 ? 1000 * Number(header("retry-after")) || 0 : 0;
  const error = errorOfResponse(url, status, body, text);
  if (!hasConnected || !isFromProxy(error) || body?.acked) {
    return { error, isStale: body?.stale, retryAfterMs };
  }
  const outage = error.outcome === "unknown" ? error : new UnreachableError(error.problem, { status });
  return { error: outage, isFromProxy: true, retryAfterMs };
}

export interface SystemError extends Error {
  code?: string;
  syscall?: string;
  cause?: SystemError;
  /** One for each address of the host. */
  errors?: SystemError[];
}

function errorWithoutResponse(url: string, cause: SystemError): MortarMQError {
  const { message, code = "", syscall } = originOf(cause);
  if (isCertificateError(cause)) {
    return new UnreachableError(`cannot connect to ${url}: ${message}`, { cause, remedy: TLS_REMEDY });
  }
  const isUnsent =
    syscall === "connect" ||
    syscall === "getaddrinfo" ||
    message === "bad port" ||
    ["UND_ERR_CONNECT_TIMEOUT", "ERR_SSL_WRONG_VERSION_NUMBER"].includes(code);
  return isUnsent
    ? new UnreachableError(`cannot connect to ${url}: ${message.trim()}`, { cause })
    : new OutcomeUnknownError(`no response from ${url}: ${message}`, { cause });
}

/** The error of the system, which `fetch` wraps. */
export function originOf(error: SystemError): SystemError {
  const inner = error.cause ?? error;
  return inner.errors?.[0] ?? inner;
}

function isCertificateError(error: Error): boolean {
  return /CERT|UNABLE_TO_VERIFY/.test(originOf(error as SystemError).code ?? "");
}

export interface Body {
  warnings?: string[];
  error?: string;
  code?: string;
  subcode?: string;
  outcome?: string;
  stale?: boolean;
  acked?: boolean;
  committed?: boolean;
  job?: Job;
}

export function errorOfResponse(url: string, status: number, body: Body | undefined, text: string): MortarMQError {
  const Refusal = BY_STATUS[status] ?? (status >= 500 ? UnavailableError : InvalidRequestError);
  if (Refusal === StaleLeaseError && body?.error && body.acked) {
    const { code, committed } = body;
    const remedy =
      committed === false
        ? "Publish the output if you need it: the messages were acked without it."
        : "Do not repeat it: an earlier request has acked the messages.";
    return Object.assign(new StaleLeaseError(body.error, { code, status, remedy }), { acked: true, committed });
  }
  if (body?.error && body.code && body.outcome) {
    const { error, code, subcode, job } = body;
    if (body.outcome !== "refused") return new OutcomeUnknownError(error, { code, status });
    if (job) return new JobConflictError(error, { code, status, job });
    return new Refusal(error, { code, subcode, status, remedy: REMEDY_BY_CODE[code] });
  }
  const problem = `${url} responded with status ${status}, but not as a broker does: ${JSON.stringify(text.slice(0, 200))}`;
  // A proxy can fail after it has passed the request on.
  if (status < 300 || status >= 500) return new OutcomeUnknownError(problem, { status });
  if (TOO_LARGE.includes(status)) return new Refusal(problem, { status, remedy: PROXY_LIMIT_REMEDY });

  const isMisdirected = Refusal === NotFoundError || Refusal === InvalidRequestError || Refusal === StaleLeaseError;
  return new Refusal(problem, { status, remedy: isMisdirected ? MISDIRECTED_REMEDY : undefined });
}

/** A refusal describes only its own attempt, so it does not undo an earlier unknown outcome (P2). */
function final(error: MortarMQError, unknown: MortarMQError | undefined): MortarMQError {
  if (!unknown || error.outcome === "unknown") return error;
  const { problem, code, status } = unknown;
  return new OutcomeUnknownError(`${problem}; a retry failed too: ${error.problem}`, { code, status, cause: error });
}

/** There is no pause until every node has been tried. */
function backoffMs(rounds: number, timeoutMs: number): number {
  if (!Number.isInteger(rounds)) return 0;
  return Math.min(FIRST_PAUSE_MS * 2 ** (rounds - 1), timeoutMs / 20, 1000) * (1 - Math.random() / 2);
}

function queryString(query: Request["query"]): string {
  if (!query) return "";
  const parameters = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (Array.isArray(value)) for (const item of value) parameters.append(name, String(item));
    else if (value !== undefined) parameters.set(name, String(value));
  }
  return parameters.size ? `?${parameters.toString()}` : "";
}

/** `JSON.parse` would round these 64-bit ids. The text must not contain users' JSON, which may have the same keys. */
function quoteLongIds(text: string): string {
  return text.replace(/"(producer_id|producer_seq|delivery_id)":(\d{16,})/g, '"$1":"$2"');
}

function parseJson(text: string): Body | undefined {
  try {
    const body: unknown = text ? JSON.parse(text) : undefined;
    return body && typeof body === "object" ? body : undefined;
  } catch {
    return undefined;
  }
}

/** A combiner serves one client, so its calls have the same nodes, credentials and timeout. */
const combiners = new WeakMap<Nodes, Combiner>();

/** The broker remembers an idempotency key for at least 60 s (P3). A later retry could store the message again. */
const REPEAT_WINDOW_MS = 50_000;
/** The broker may hang up on a larger request. That is an unknown outcome, which a worker would repeat forever. */
export const BATCH_BYTES_MAX = 16 * 2 ** 20;
/** The broker's limit on the messages that one request leases or settles. */
export const BATCH_MAX = 100;
export const LEASE_MIN_MS = 1000;
const FIRST_PAUSE_MS = 20;
const TLS_REMEDY =
  "Start Node.js with the broker's CA certificate in NODE_EXTRA_CA_CERTS, and use a host name that it covers.";
const TOO_LARGE = [413, 414, 431];
const MISDIRECTED_REMEDY =
  "Check that the URL is that of a broker's HTTP listener, such as http://127.0.0.1:7191, " +
  "and that the broker is not older than this client.";
const PROXY_LIMIT_REMEDY =
  "The request is too large, probably for a proxy: raise its limit, such as nginx's `client_max_body_size`. " +
  "Bytes and text grow by a third in Base64.";
const REMEDY_BY_CODE: Record<string, string> = {
  EXCHANGE_EXISTS_MISMATCH: "An exchange cannot change: use another name, or delete it first.",
  JOB_CONFLICT: "A repeat must have the same value and key, so leave out what varies, such as the time.",
  NO_ROUTE: "Check the routing key and `listBindings`, or pass `mandatory: false` to discard such messages.",
  UNKNOWN_EXCHANGE: "Check the name. `createExchange` creates an exchange.",
  UNKNOWN_JOB: "Check the id, or the topic and the position. A group has no jobs from before its start.",
  UNKNOWN_SCHEDULE: "Check the name. `schedules` lists them.",
  QUEUE_FULL: "Add consumers, or raise the topic's `max_ready` or `max_ready_bytes`.",
  UPGRADE_REQUIRED: "Finish upgrading every node.",
};
const BY_STATUS: Record<number, typeof RefusedError> = {
  401: AuthenticationError,
  403: ForbiddenError,
  404: NotFoundError,
  409: ConflictError,
  410: StaleLeaseError,
  429: UnavailableError,
};
