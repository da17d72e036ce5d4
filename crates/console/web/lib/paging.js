// Searches a list that the API pages by token but cannot filter.

/** @import { Reader } from "./live.js" */

export const PAGE_SIZE = 25;
/** The most rows that the API returns at a time. */
const CHUNK = 1000;
/** The most requests of one step. The next page continues the search. */
const REQUESTS_MAX = 10;

/**
 * Reads one page of the rows that match, or of all rows without `matches`.
 * @template Row
 * @param {Reader} reader
 * @param {{ path: string, member: string, token: string | undefined }} list `member` is the response's array.
 * @param {(row: Row) => boolean} [matches]
 * @returns {Promise<{ rows: Row[], next: string }>}
 */
export async function readPage(reader, { path, member, token }, matches) {
  /** @type {(limit: number) => Promise<{ rows: Row[], next: string }>} */
  const read = async (limit) => {
    /** @type {Record<string, Row[]> & { next_page_token: string }} */
    const page = await reader.get(path, { limit, page_token: token });
    return { rows: page[member] ?? [], next: page.next_page_token };
  };
  if (!matches) return read(PAGE_SIZE);

  /** @type {Row[]} */
  const rows = [];
  for (let requests = 1; ; requests++) {
    let chunk = await read(CHUNK);
    // Only the node can make a token, so a chunk with too many matches is read again, up to the first surplus one.
    const surplus = chunk.rows.filter(matches)[PAGE_SIZE - rows.length];
    if (surplus) chunk = await read(chunk.rows.indexOf(surplus));

    rows.push(...chunk.rows.filter(matches));
    if (!chunk.next || rows.length >= PAGE_SIZE || requests === REQUESTS_MAX) return { rows, next: chunk.next };
    token = chunk.next;
  }
}
