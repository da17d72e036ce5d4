// The part of a page that shows a search or count while it runs, and says how far it has come.

import { h, update } from "../lib/dom.js";
import { capitalized, plural, readable } from "../lib/format.js";
import { live, refresh } from "../lib/live.js";
import { nameLabel } from "./names.js";
import { button, empty, muted } from "./widgets.js";

/** @import { Child, Children } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Page, Search } from "../lib/search.js" */
/** @import { Skipped } from "#api" */

/** @typedef {Omit<Search<Page>, "rows"> & { rows?: object }} AnySearch */

let repeats = 0;

/** Like `refresh`, but also repeats the long searches. @returns {void} */
export function searchAgain() {
  repeats++;
  refresh();
}

/**
 * Like `live`, for a search. It continues until it is finished or stopped, and only a cheap one is repeated unasked.
 * @template {Page} P
 * @param {AbortSignal} signal
 * @param {() => Search<P>} start
 * @param {(search: Search<P>, redraw: () => void) => Child} view
 * @param {object} [options]
 * @param {() => boolean} [options.isHeld] Keeps the rows in place, even against a refresh that began before.
 * @param {(search: Search<P>, reader: Reader) => Promise<void>} [options.complete] Loads what else the rows need.
 * @returns {HTMLElement}
 */
export function liveSearch(signal, start, view, { isHeld = () => false, complete } = {}) {
  let search = start();
  let version = repeats;

  /** @type {(reader: Reader) => Promise<void>} */
  const load = async (reader) => {
    const isAsked = version !== repeats;
    if (!isHeld() && (isAsked || (search.isFinished && search.isCheap))) {
      const asked = repeats;
      const fresh = start();
      while (!fresh.isFinished && fresh.isCheap) await fresh.step(reader);
      await complete?.(fresh, reader);
      if (isHeld()) return;
      search = fresh;
      version = asked;
    }

    while (!search.isFinished && !search.isStopped && (version === repeats || isHeld())) {
      if (search.pages.length > 0) redraw();
      await search.step(reader);
      await complete?.(search, reader);
    }
  };

  /** @type {() => Child} */
  const draw = () => [
    h("div", { class: "contents" }, skippedNotice(search.skipped)),
    h("div", { class: "contents" }, view(search, redraw)),
    coverage(search, redraw),
  ];
  const redraw = () => {
    update(element, draw());
  };
  const element = live(signal, load, draw, { isCostly: true });
  return element;
}

/** It is below the rows, or its appearance would push another one under the pointer. @type {(search: AnySearch, redraw: () => void) => Child} */
function coverage(search, redraw) {
  const searched = `Searched ${plural(search.searched, "message")}`;
  /** @type {(text: string, label: string, onclick: () => void) => HTMLElement} */
  const notice = (text, label, onclick) =>
    h("p", { class: "notice info pinned" }, text, button(label, onclick, { "data-key": label }));
  /** @type {(isStopped: boolean) => void} */
  const stop = (isStopped) => {
    search.isStopped = isStopped;
    redraw();
    refresh();
  };

  if (search.isFinished && search.isCheap) return search.rows && search.searched > 0 && muted(`${searched}.`);
  if (search.isFinished)
    return notice(`${searched}. A search this long does not refresh.`, "Search again", searchAgain);
  if (search.isStopped) return notice(`${searched}, and stopped before the end.`, "Continue", stop.bind(null, false));
  return notice(`${searched} so far…`, "Stop searching", stop.bind(null, true));
}

/** @type {(skipped: Skipped[]) => Child} */
export function skippedNotice(skipped) {
  const items = skipped.map(({ reason, topic, count }) =>
    h(
      "li",
      {},
      topic && [nameLabel(topic), ": "],
      topic ? readable(reason) : capitalized(readable(reason)),
      Boolean(count) && ` (${plural(count ?? 0, "job")})`,
    ),
  );
  const text = h("div", {}, h("b", {}, "Not everything was searched, so matches may be missing."), h("ul", {}, items));
  return items.length > 0 && h("div", { class: "notice warn", role: "alert" }, text);
}

/** In place of the rows. Only a complete search may claim that there are none. @type {(search: AnySearch, title: string, ...hint: Children) => HTMLElement} */
export function nothingFound(search, title, ...hint) {
  if (search.isComplete) return empty(title, hint);
  return empty(search.isFinished ? "Nothing found in the part that was searched" : "Nothing found so far");
}
