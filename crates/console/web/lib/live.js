// Parts of a page that poll the API, and the record of which of them are out of date.

import { ApiError, request } from "./api.js";
import { h, update } from "./dom.js";
import { readable } from "./format.js";

/** @import { Query, RequestOptions } from "./api.js" */
/** @import { Child } from "./dom.js" */

export const POLL_MS = 2000;
/** A request that takes longer marks its data as stale. */
const SLOW_MS = 2000;
const TIMEOUT_MS = 15_000;
/** A costly request is followed by a pause this many times as long. */
export const REST_FACTOR = 50;
const REST_MAX_MS = 30_000;
/** Leaves the browser connections for the rest of the page. */
const PARALLEL = 4;
const NO_LEADER = "This node knows no leader, and shows its own copy of the state.";

/** @typedef {{ reason: string, since?: number }} Staleness `since` is when the data was last current. */

/** @type {Map<Element, Staleness>} */
const stale = new Map();
/** Dispatches `staleness` when that changes, and `refresh` to end every wait. */
export const events = new EventTarget();

/** @type {() => Staleness | undefined} */
export const staleness = () => [...stale.values()][0];

let refreshes = 0;

/** Reloads everything now, for example after a change. @returns {void} */
export function refresh() {
  refreshes++;
  events.dispatchEvent(new Event("refresh"));
}

/** Makes the requests of one refresh, and notes whether any response was stale. */
export class Reader {
  isStale = false;

  /**
   * @param {AbortSignal} signal
   * @param {() => void} onSlow
   */
  constructor(signal, onSlow) {
    this.signal = signal;
    this.onSlow = onSlow;
  }

  /**
   * @template T
   * @param {string} path
   * @param {Query} [query]
   * @param {string} [verbatim] A member of the response to return as its JSON text.
   * @returns {Promise<T>}
   */
  get(path, query, verbatim) {
    return this.#read("GET", path, { query, verbatim });
  }

  /**
   * A read whose parameters need a body.
   * @template T
   * @param {string} path
   * @param {object} body
   * @returns {Promise<T>}
   */
  query(path, body) {
    return this.#read("POST", path, { body, isRead: true });
  }

  /**
   * @template T
   * @param {string} method
   * @param {string} path
   * @param {RequestOptions} options
   * @returns {Promise<T>}
   */
  async #read(method, path, options) {
    // `AbortSignal.any` would keep one dependent signal per request alive for as long as the page is open.
    const abort = new AbortController();
    const end = () => {
      abort.abort();
    };
    const timers = [setTimeout(this.onSlow, SLOW_MS), setTimeout(end, TIMEOUT_MS)];
    this.signal.addEventListener("abort", end);
    try {
      this.signal.throwIfAborted();
      /** @type {T & { stale?: boolean }} */
      const body = await request(method, path, { ...options, signal: abort.signal });
      this.isStale ||= body.stale === true;
      return body;
    } catch (error) {
      this.isStale ||= error instanceof ApiError && error.isStale;
      throw error;
    } finally {
      timers.forEach(clearTimeout);
      this.signal.removeEventListener("abort", end);
    }
  }
}

/**
 * Returns an element that shows `view(await load())`, and repeats that until `signal` aborts. It keeps its content
 * through a temporary failure, and makes no requests while the tab is hidden.
 * @template T
 * @param {AbortSignal} signal
 * @param {(reader: Reader) => Promise<T>} load
 * @param {(data: T) => Child} view
 * @param {object} [options]
 * @param {boolean} [options.once] Stops after the first result, for content that holds the user's input.
 * @param {boolean} [options.isCostly] Waits longer if loading is slow, for a request whose cost has no bound.
 * @returns {HTMLElement}
 */
export function live(signal, load, view, { once = false, isCostly = false } = {}) {
  const element = h("div", { class: "stack" }, h("p", { class: "loading" }, "Loading…"));
  /** @type {number | undefined} */
  let since;
  /** @type {(reason?: string) => void} */
  const report = (reason) => {
    if (reason && !signal.aborted) stale.set(element, { reason, since });
    else stale.delete(element);
    events.dispatchEvent(new Event("staleness"));
  };

  /** @type {() => Promise<boolean>} */
  const attempt = async () => {
    const reader = new Reader(signal, report.bind(null, "The node is slow to respond."));
    let isLoaded = false;
    try {
      update(element, view(await load(reader)));
      isLoaded = true;
    } catch (error) {
      if (signal.aborted) return false;
      if (!(error instanceof ApiError)) reportError(error);
      const message = readable(error instanceof Error ? error.message : String(error));
      if (error instanceof ApiError && error.isTemporary) {
        report(message);
        return false;
      }
      update(element, h("p", { class: "notice bad", role: "alert", "data-key": "error" }, message));
    }
    if (!reader.isStale) since = Date.now();
    report(reader.isStale && !once ? NO_LEADER : undefined);
    return isLoaded;
  };

  signal.addEventListener("abort", report.bind(null, undefined));
  void (async () => {
    for (let previousMs = 0; !signal.aborted;) {
      const started = performance.now();
      const refreshesBefore = refreshes;
      if ((await attempt()) && once) return;
      // A response that was in flight during a change may not show it.
      if (refreshes !== refreshesBefore && !document.hidden) continue;

      // One slow response, such as during a failover, says nothing about the cost.
      const tookMs = performance.now() - started;
      const restMs = isCostly ? Math.min(REST_FACTOR * Math.min(previousMs, tookMs), REST_MAX_MS) : 0;
      previousMs = tookMs;
      do await pause(Math.max(POLL_MS, restMs));
      while (document.hidden);
    }
  })();
  return element;
}

/** A refresh ends it early. @type {(ms: number) => Promise<void>} */
export function pause(ms) {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      events.removeEventListener("refresh", end);
      resolve();
    };
    const timer = setTimeout(end, ms);
    events.addEventListener("refresh", end);
  });
}

/** @type {(ms: number) => Promise<void>} */
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** @type {<Item>(items: Item[], run: (item: Item) => Promise<void>) => Promise<void>} */
export async function inParallel(items, run) {
  for (let start = 0; start < items.length; start += PARALLEL) {
    await Promise.all(items.slice(start, start + PARALLEL).map(run));
  }
}

document.addEventListener("visibilitychange", refresh);
