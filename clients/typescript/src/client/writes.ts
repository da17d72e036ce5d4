/** Builds the request that several calls share, and finds each call's part of its response. There is no I/O here. */

import type { Body, Reply, Request, Sent } from "../request.js";

/** Describes a request that can be a write of `POST /v1/writes`. */
export interface Combinable {
  kind: "produce" | "save" | "transaction";
  topic: string;
  /** The number of messages in its body. */
  messages: number;
}

/** The first attempt of a combinable request. */
export interface Call extends Combinable {
  /** The path and the query of its own route. */
  target: string;
  query: Request["query"];
  body: string;
  signal: AbortSignal | undefined;
}

/** One save, one transaction, or all the publishes to one topic, which are stored together or not at all. */
type Write<C> = [C, ...C[]];

export class SharedRequest<C extends Call> {
  readonly target: string;
  readonly body: string;
  readonly #writes: Write<C>[] = [];

  constructor(calls: readonly C[]) {
    const produces = new Map<string, Write<C>>();
    for (const call of calls) {
      const produce = call.kind === "produce" ? produces.get(call.topic) : undefined;
      const write = produce ?? [call];
      if (produce) produce.push(call);
      else this.#writes.push(write);
      if (call.kind === "produce") produces.set(call.topic, write);
    }

    const only = this.#writes.length === 1 ? this.#writes[0] : undefined;
    this.target = only ? only[0].target : "/v1/writes";
    this.body = only ? bodyOf(only) : `{"writes":[${this.#writes.map(encode).join(",")}]}`;
  }

  /** Whether a gateway does not pass `POST /v1/writes` on. */
  isBlocked({ reply }: Sent): boolean {
    return this.#writes.length > 1 && reply !== undefined && [403, 404, 405].includes(reply.status);
  }

  /** Reports what each call's own route would have responded, or nothing if the call must go alone to find out. */
  divide(sent: Sent, report: (call: C, share: Sent | undefined) => void): void {
    const { url, sentAt } = sent;
    const writes = this.#writes;
    for (const [index, write] of writes.entries()) {
      const reply = sent.reply && (writes.length === 1 ? sent.reply : replyOfWrite(sent.reply, index, writes.length));
      // A refusal of several calls may be due to one of them, or to their number.
      const isOwn = write.length === 1 && (writes.length === 1 || sent.reply?.status === 200);
      const total = write.reduce((sum, call) => sum + call.messages, 0);

      let first = 0;
      for (const call of write) {
        if (!reply) report(call, sent);
        else if (isOwn) report(call, { url, sentAt, reply });
        else if (isRefusal(reply)) report(call, undefined);
        else report(call, { url, sentAt, reply: replyOfMessages(reply, first, call.messages, total) });
        first += call.messages;
      }
    }
  }

  /** The topics that have had no response or a temporary failure. */
  failedTopics({ reply }: Sent): string[] {
    const writes = this.#writes;
    const hasFailed = (_: Write<C>, index: number): boolean => {
      const status = resultsOf(reply, writes.length)?.[index]?.status ?? reply?.status ?? 500;
      return status === 429 || status >= 500;
    };
    return writes.filter(hasFailed).map(([call]) => call.topic);
  }
}

/** An upper bound for the characters that a call adds to a request. */
export function sizeOf({ target, body }: Call): number {
  // The target has the same names as the write, with more around them.
  return target.length + body.length + WRITE_PUNCTUATION;
}

function encode(write: Write<Call>): string {
  const { kind, topic, query } = write[0];
  // In a query, an empty group stands for the default.
  const group = query?.group === "" ? undefined : query?.group;
  const members = JSON.stringify({ topic, group, receipt_handle: query?.receipt_handle });
  return `${members.slice(0, -1)},"${kind}":${bodyOf(write)}}`;
}

function bodyOf(write: Write<Call>): string {
  if (write.length === 1) return write[0].body;
  return PREFIX + write.map(({ body }) => body.slice(PREFIX.length, -SUFFIX.length)).join(",") + SUFFIX;
}

interface Result extends Body {
  status?: number;
  retry_after_ms?: number;
}

function resultsOf(reply: Reply | undefined, count: number): (Result | null)[] | undefined {
  const results = reply?.status === 200 && (reply.body as { results?: unknown } | undefined)?.results;
  return Array.isArray(results) && results.length === count ? (results as (Result | null)[]) : undefined;
}

function replyOfWrite(reply: Reply, index: number, count: number): Reply {
  if (reply.status >= 300) return reply;
  const result = resultsOf(reply, count)?.[index];
  if (!result?.status) return unreadable(reply);

  const header = (name: string): string | undefined =>
    name === "retry-after" && result.retry_after_ms ? String(result.retry_after_ms / 1000) : undefined;
  return { status: result.status, header, text: reply.text, body: result };
}

function replyOfMessages(reply: Reply, first: number, count: number, total: number): Reply {
  if (reply.status >= 300) return reply;
  const stored = (reply.body as { messages?: unknown } | undefined)?.messages;
  if (!Array.isArray(stored) || stored.length !== total) return unreadable(reply);

  const body = { ...reply.body, messages: stored.slice(first, first + count) };
  return { ...reply, body };
}

/** A success without a body leaves the outcome unknown. The status 204 would confirm a save. */
function unreadable(reply: Reply): Reply {
  return { ...reply, status: 200, body: undefined };
}

function isRefusal({ status, body }: Reply): boolean {
  return status >= 300 && (body?.outcome ? body.outcome === "refused" : status < 500);
}

const [PREFIX, SUFFIX] = ['{"messages":[', "]}"];
const WRITE_PUNCTUATION = 16;
