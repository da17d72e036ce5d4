// Reads a topic's unsettled dead letters without their payloads, a bounded number at a time, and groups them by cause.

import { deadLetterGroupPath, topicId, topicPath, unlessMissing } from "./api.js";
import { firstLine } from "./format.js";
import { refresh } from "./live.js";

/** @import { Reader } from "./live.js" */
/** @import { GroupView } from "#api" */
/** @import { DeadLetterPreview } from "./api.js" */

/** @typedef {{ key: string, reason: string, error: string, letters: DeadLetterPreview[] }} Cause */

/** The records that one step reads. Settled dead letters count too, because the API lists them. */
const STEP = 2000;
const PAGE = 500;
/** The least that a request counts for, so that a step through many small partitions is short too. */
const REQUEST_COST = 20;
/** Up to this many dead letters are read again whenever they change. More are read only on request. */
const FOLLOWED_MAX = 200;

/** Kept so that selecting a cause or turning a page does not repeat it. @type {{ key: string, scan: DeadLetterScan } | undefined} */
let last;
let rereads = 0;

/** Discards what was read, including by a refresh that is in flight. @returns {void} */
export function readAgain() {
  rereads++;
  refresh();
}

/** @type {(reader: Reader, topic: string) => Promise<{ group: GroupView, scan: DeadLetterScan } | undefined>} */
export async function scanDeadLetters(reader, topic) {
  const id = await topicId(topic, reader);
  const key = String([topic, id, rereads]);
  // The dead-letter topic is created with the first dead letter.
  /** @type {GroupView | undefined} */
  const group = await unlessMissing(reader.get(deadLetterGroupPath(topic)));
  if (!group || group.depth === 0) return undefined;
  if (last?.key !== key || (!last.scan.isCurrent(group) && group.depth <= FOLLOWED_MAX)) {
    last = { key, scan: new DeadLetterScan(topic, id, group) };
  }
  const { scan } = last;
  await scan.advance(reader);
  return { group, scan };
}

/** Numbers, and hexadecimal ids such as UUIDs. A status code is kept, because it tells causes apart. */
const VARIABLE =
  /(\b(?:http|status|code|errno|returned)[ :=]{1,3}\d{1,3}\b)|\b(?=[a-f-]{0,35}\d)[\da-f-]{8,}\b|\d+(?:\.\d+)*/gi;

/** @type {(error: string) => string} */
const withoutNumbers = (error) =>
  error.replace(VARIABLE, (_, /** @type {string | undefined} */ status) => status ?? "#");

/**
 * Only the first line counts, because the rest of a stack trace varies. It is cut last, so that the length of its
 * numbers does not move the cut.
 * @type {(error: string) => string}
 */
const pattern = (error) => firstLine(withoutNumbers(error));

/** @type {(failure: { reason: string, error: string }) => string} */
export const causeKey = ({ reason, error }) => `${reason} ${pattern(error)}`;

/** @type {(key: string, letters: DeadLetterPreview[]) => Cause} */
function cause(key, letters) {
  const { reason = "", error = "" } = letters[0] ?? {};
  const line = firstLine(error);
  // A link names a cause by its text, so that text must lead to the same key.
  const isExact =
    causeKey({ reason, error: line }) === key && letters.every((letter) => firstLine(letter.error) === line);
  return { key, reason, error: isExact ? line : pattern(error), letters };
}

/** @type {(group: GroupView) => string} */
const versionOf = ({ produced, depth }) => String([produced, depth]);

export class DeadLetterScan {
  /** @type {DeadLetterPreview[]} */
  letters = [];
  /** Whether the next `advance` reads. */
  wantsMore = true;

  /**
   * @param {string} topic
   * @param {string} id The topic's id, read before anything else.
   * @param {GroupView} group The group of the dead-letter topic that tracks the unsettled ones.
   */
  constructor(topic, id, group) {
    this.topic = topic;
    this.id = id;
    this.version = versionOf(group);
    this.unread = group.partitions.filter(({ depth }) => depth > 0).map((partition) => ({ ...partition }));
  }

  /** @type {(group: GroupView) => boolean} */
  isCurrent(group) {
    return this.version === versionOf(group);
  }

  /** Reads one step, if one is wanted. @type {(reader: Reader) => Promise<void>} */
  async advance(reader) {
    for (let budget = STEP, next = this.unread[0]; this.wantsMore && budget > 0 && next; next = this.unread[0]) {
      const max = Math.min(PAGE, Math.max(next.depth, STEP - budget));
      const query = { partition: next.partition, from: next.floor, max, max_payload_bytes: 0 };
      /** @type {{ dead_letters: DeadLetterPreview[] }} */
      const { dead_letters: page } = await reader.get(topicPath(this.topic, "dlq"), query);
      const unsettled = page.filter(({ state_name }) => state_name !== "ended");
      this.letters.push(...unsettled);
      budget -= Math.max(page.length, REQUEST_COST);
      next.depth -= unsettled.length;
      const end = page.at(-1);
      if (end && next.depth > 0) next.floor = end.message.sequence + 1;
      else this.unread.shift();
    }
    this.wantsMore = false;
  }

  /**
   * Causes that are already shown keep their order. The others follow, the most frequent first.
   * @type {(shown: Cause[]) => Cause[]}
   */
  causes(shown) {
    const ranks = new Map(shown.map(({ key }, index) => [key, index]));
    /** @type {(cause: Cause) => number} */
    const rank = ({ key }) => ranks.get(key) ?? ranks.size;
    return [...Map.groupBy(this.letters, causeKey)]
      .map(([key, letters]) => cause(key, letters))
      .sort((one, other) => rank(one) - rank(other) || other.letters.length - one.letters.length);
  }
}
