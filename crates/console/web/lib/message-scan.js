// Reads the partitions of a topic backwards, and merges their messages, newest first, in bounded steps.

import { topicPath } from "./api.js";
import { PAGE_SIZE } from "./paging.js";

/** @import { Reader } from "./live.js" */
/** @import { TopicPartitionView } from "#api" */
/** @import { MessagePreview } from "./api.js" */

/** @typedef {{ topic: string, group?: string, reader: Reader }} Source */

export const PREVIEW_BYTES = 160;
/** The limits of one request. The node reads whole records, even for previews. */
const CHUNK = { messages: 1000, bytes: 4 << 20 };
/** The limits of one step. */
const STEP = { messages: 20_000, bytes: 256 << 20 };
/** A step within these limits may be repeated with every refresh. */
const CHEAP = { messages: 1000, bytes: 4 << 20, requests: 32 };
/** Leaves the browser connections for the rest of the page. */
const PARALLEL = 4;

/** The sequences `from` to `to` of one partition, which have not been examined yet. */
export class Cursor {
  /** The newest of them, oldest first. @type {MessagePreview[]} */
  buffer = [];
  requests = 0;

  /**
   * @param {TopicPartitionView} partition
   * @param {{ from: number, to: number }} range
   */
  constructor({ index, first_seq, last_seq, size_bytes }, { from, to }) {
    this.partition = index;
    this.from = Math.max(from, first_seq);
    this.to = Math.min(to, last_seq);
    this.chunkMax = Math.min(CHUNK.messages, Math.ceil((CHUNK.bytes * (last_seq + 1 - first_seq)) / (size_bytes + 1)));
  }

  /** The log orders the messages of different partitions. @returns {number} */
  get newest() {
    return this.buffer.at(-1)?.commit_index ?? -1;
  }

  /** Fills an empty buffer. Each chunk is larger than the last. @type {(source: Source, firstChunk: number) => Promise<void>} */
  async fill({ topic, group, reader }, firstChunk) {
    if (this.buffer.length > 0 || this.to < this.from) return;

    const chunk = Math.min(firstChunk * 4 ** this.requests, this.chunkMax);
    // A response holds fewer messages than requested if they are large.
    for (let from = Math.max(this.from, this.to + 1 - chunk); from <= this.to; this.requests++) {
      const query = {
        partition: this.partition,
        from,
        max: this.to + 1 - from,
        group,
        max_payload_bytes: PREVIEW_BYTES,
      };
      /** @type {{ messages: MessagePreview[] }} */
      const { messages } = await reader.get(topicPath(topic, "peek"), query);
      this.buffer.push(...messages.filter(({ sequence }) => sequence <= this.to));
      from = (messages.at(-1)?.sequence ?? this.to) + 1;
    }

    // Retention has removed the rest.
    if (this.buffer.length === 0) this.to = 0;
  }
}

/**
 * @typedef {object} Step
 * @property {MessagePreview[]} messages
 * @property {number} examined
 * @property {boolean} isCheap
 * @property {number[] | false} rest The sequence at which each cursor continues, if any does.
 */

/**
 * Finds up to one page of matching messages.
 * @type {(source: Source, cursors: Cursor[], matches: (message: MessagePreview) => boolean) => Promise<Step>}
 */
export async function scanMessages(source, cursors, matches) {
  const open = cursors.filter(({ from, to }) => from <= to);
  const firstChunk = Math.min(PAGE_SIZE, Math.ceil((4 * PAGE_SIZE) / open.length) + 1);
  await inParallel(open, (cursor) => cursor.fill(source, firstChunk));

  const messages = [];
  let examined = 0;
  let bytes = 0;
  while (open.length > 0) {
    const cursor = open.reduce((best, other) => (other.newest > best.newest ? other : best));
    const message = cursor.buffer.pop();
    if (!message) break;

    cursor.to = message.sequence - 1;
    examined++;
    bytes += message.payload_bytes;
    if (matches(message)) messages.push(message);

    if (messages.length === PAGE_SIZE || examined === STEP.messages || bytes >= STEP.bytes) break;
    await cursor.fill(source, firstChunk);
  }

  const requests = open.reduce((sum, cursor) => sum + cursor.requests, 0);
  const isCheap = examined <= CHEAP.messages && bytes <= CHEAP.bytes && requests <= CHEAP.requests;
  return { messages, examined, isCheap, rest: open.some(({ from, to }) => from <= to) && cursors.map(({ to }) => to) };
}

/** @type {<Item>(items: Item[], run: (item: Item) => Promise<void>) => Promise<void>} */
export async function inParallel(items, run) {
  for (let start = 0; start < items.length; start += PARALLEL) {
    await Promise.all(items.slice(start, start + PARALLEL).map(run));
  }
}
