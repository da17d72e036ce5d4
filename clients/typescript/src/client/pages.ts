/** Reads the lists and messages that the broker returns in pages. */

import { checkNames } from "../checks.js";
import { Message, type MessageFields } from "../message.js";
import type { Nodes } from "../nodes.js";
import { path, send, type Request } from "../request.js";
import type { Topic } from "../views.js";

export interface PeekOptions {
  /** By default, one partition after another. */
  partition?: number;
  /** The first sequence. */
  start?: number;
  /** 100 by default. */
  limit?: number;
}

/** Yields the items in `field` of each page. */
export async function* paged<T>(nodes: Nodes, request: Request, field: string): AsyncGenerator<T, void> {
  for (let token: string | undefined; token !== "";) {
    const query = { ...request.query, limit: PAGE_MAX, page_token: token };
    const page = await send<Record<string, T[]> & { next_page_token: string }>(nodes, { ...request, query });
    yield* page[field] as T[];
    token = page.next_page_token;
  }
}

export async function allPages<T>(nodes: Nodes, request: Request, field: string): Promise<T[]> {
  const items: T[] = [];
  for await (const item of paged<T>(nodes, request, field)) items.push(item);
  return items;
}

export function peek(nodes: Nodes, topic: string, options: PeekOptions): Promise<Message[]> {
  return readMessages(nodes, topic, "peek", options, ({ messages }: { messages: MessageFields[] }) => ({
    items: messages.map((fields) => new Message(fields)),
    last: messages.at(-1),
  }));
}

/** Reads a route that pages by sequence. `parse` returns the wanted items of a page, and its last message. */
export async function readMessages<T>(
  nodes: Nodes,
  topic: string,
  route: string,
  options: PeekOptions,
  parse: (page: never) => { items: T[]; last: MessageFields | undefined },
): Promise<T[]> {
  checkNames(options, ["partition", "start", "limit"]);
  const { partition: only, start = 1, limit = 100 } = options;
  if (!(limit >= 0)) throw new RangeError(`limit must be at least 0, not ${limit}`);

  const found: T[] = [];
  for (const partition of only === undefined ? await partitionsOf(nodes, topic) : [only]) {
    for (let from = start; found.length < limit;) {
      const query = { partition, from, max: Math.min(Math.max(limit, 100), PAGE_MAX), payload_encoding: "base64" };
      const request = { method: "GET", path: path(topic, route), query, needsExactIds: true } as const;
      const { items, last } = parse(await send<never>(nodes, request));
      if (!last) break;
      found.push(...items);
      from = last.sequence + 1;
    }
  }
  return found.slice(0, limit);
}

async function partitionsOf(nodes: Nodes, topic: string): Promise<Iterable<number>> {
  const { partitions } = await send<Topic>(nodes, { method: "GET", path: path(topic) });
  return Array(partitions).keys();
}

const PAGE_MAX = 1000;
