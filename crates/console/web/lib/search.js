// Follows the pages of one of the broker's searches or counts, and adds them up.

import { PAGE_SIZE } from "./paging.js";

/** @import { Query } from "./api.js" */
/** @import { Reader } from "./live.js" */
/** @import { ErrorGroup, JobCount, Skipped } from "#api" */

/** @typedef {{ next_page_token: string, searched?: number | null, skipped?: Skipped[] | null }} Page */
/** @typedef {{ count: number, states: Map<string, number>, errors: ErrorGroup[], otherErrors: number, newestAtMs: number }} Totals */

export const PREVIEW_BYTES = 160;
/** A search within these limits may be repeated with every refresh. */
const CHEAP = { messages: 5000, requests: 8 };

/** @template {Page} P */
export class Search {
  /** @type {P[]} */
  pages = [];
  isStopped = false;

  /**
   * @param {string} path
   * @param {Query} query
   * @param {(page: P) => unknown[]} [rows] With it, the search ends once it has `PAGE_SIZE` rows.
   */
  constructor(path, query, rows) {
    this.path = path;
    this.query = query;
    this.rows = rows;
  }

  /** The token of the next page, which is empty at the end. @returns {string | undefined} */
  get next() {
    return this.pages.at(-1)?.next_page_token;
  }

  /** @returns {number} */
  get searched() {
    return sum(this.pages, ({ searched }) => searched);
  }

  /** @returns {Skipped[]} */
  get skipped() {
    const all = this.pages.flatMap(({ skipped }) => skipped ?? []);
    return [...Map.groupBy(all, ({ reason, topic }) => String([reason, topic])).values()].flatMap((same) =>
      same.slice(0, 1).map((first) => ({ ...first, count: sum(same, ({ count }) => count) })),
    );
  }

  /** @returns {boolean} */
  get isFinished() {
    return this.next === "" || this.#wanted === 0;
  }

  /** Whether no match can be missing. @returns {boolean} */
  get isComplete() {
    return this.next === "" && this.skipped.length === 0;
  }

  /** @returns {boolean} */
  get isCheap() {
    return this.searched <= CHEAP.messages && this.pages.length <= CHEAP.requests;
  }

  /** @returns {number | undefined} */
  get #wanted() {
    return this.rows && Math.max(PAGE_SIZE - this.pages.flatMap(this.rows).length, 0);
  }

  /** Reads one more page. After a failure, it reads the same one again. @type {(reader: Pick<Reader, "get">) => Promise<void>} */
  async step(reader) {
    const token = this.next && { page_token: this.next };
    this.pages.push(await reader.get(this.path, { ...this.query, ...token, limit: this.#wanted }));
  }
}

/** @type {(count: Search<JobCount>) => Totals} */
export function totals({ pages }) {
  const states = Map.groupBy(
    pages.flatMap(({ states }) => Object.entries(states ?? {})),
    ([state]) => state,
  );
  const groups = Map.groupBy(
    pages.flatMap(({ errors }) => errors ?? []),
    ({ group }) => group,
  );
  return {
    count: sum(pages, ({ count }) => count),
    states: new Map([...states].map(([state, parts]) => [state, sum(parts, ([, count]) => count)])),
    errors: [...groups].map(([group, parts]) => mergeGroup(group, parts)).sort(largestFirst),
    otherErrors: sum(pages, ({ other_errors }) => other_errors),
    newestAtMs: Math.max(0, ...pages.map(({ newest_at_ms }) => newest_at_ms ?? 0)),
  };
}

/** @type {(group: string, parts: ErrorGroup[]) => ErrorGroup} */
function mergeGroup(group, parts) {
  const texts = Map.groupBy(
    parts.flatMap(({ texts }) => texts),
    ({ text }) => text,
  );
  return {
    group,
    count: sum(parts, ({ count }) => count),
    texts: [...texts].map(([text, same]) => ({ text, count: sum(same, ({ count }) => count) })).sort(largestFirst),
    more_texts: parts.some(({ more_texts }) => more_texts),
  };
}

/** @type {(one: { count: number }, other: { count: number }) => number} */
const largestFirst = (one, other) => other.count - one.count;

/** @type {<Item>(items: Item[], value: (item: Item) => number | null | undefined) => number} */
const sum = (items, value) => items.reduce((total, item) => total + (value(item) ?? 0), 0);
