// Reads a topic's unsettled dead letters without their payloads, a bounded number at a time, and groups them by cause.

import { topicPath } from "./api.js";

/** @import { Reader } from "./live.js" */
/** @import { DeadLetter, Group } from "./types.js" */

/** @typedef {{ key: string, reason: string, error: string, letters: DeadLetter[] }} Cause */

/** The records that one step reads. Settled dead letters count too, because the API lists them. */
const STEP = 2000;
const PAGE = 500;
/** The least that a request counts for, so that a step through many small partitions is short too. */
const REQUEST_COST = 20;

/** @type {(group: Group) => string} */
const versionOf = ({ produced, depth }) => String([produced, depth]);

export class DeadLetterScan {
  /** @type {DeadLetter[]} */
  letters = [];
  /** Whether the next `advance` reads. */
  wantsMore = true;

  /**
   * @param {string} topic
   * @param {string} id The topic's id, read before anything else.
   * @param {Group} group The group of the dead-letter topic that tracks the unsettled ones.
   */
  constructor(topic, id, group) {
    this.topic = topic;
    this.id = id;
    this.version = versionOf(group);
    this.unread = group.partitions.filter(({ depth }) => depth > 0).map((partition) => ({ ...partition }));
  }

  /** @type {(group: Group) => boolean} */
  isCurrent(group) {
    return this.version === versionOf(group);
  }

  /** Reads one step, if one is wanted. @type {(reader: Reader) => Promise<void>} */
  async advance(reader) {
    for (let budget = STEP, next = this.unread[0]; this.wantsMore && budget > 0 && next; next = this.unread[0]) {
      const max = Math.min(PAGE, Math.max(next.depth, STEP - budget));
      const query = { partition: next.partition, from: next.floor, max, max_payload_bytes: 0 };
      /** @type {{ dead_letters: DeadLetter[] }} */
      const { dead_letters: page } = await reader.get(topicPath(this.topic, "dlq"), query);
      const unsettled = page.filter(({ standing }) => standing !== "settled");
      this.letters.push(...unsettled);
      budget -= Math.max(page.length, REQUEST_COST);
      next.depth -= unsettled.length;
      const last = page.at(-1);
      if (last && next.depth > 0) next.floor = last.message.sequence + 1;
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
    return [...Map.groupBy(this.letters, ({ reason, error }) => `${reason} ${error}`)]
      .map(([key, letters]) => ({ key, reason: letters[0]?.reason ?? "", error: letters[0]?.error ?? "", letters }))
      .sort((one, other) => rank(one) - rank(other) || other.letters.length - one.letters.length);
  }
}
