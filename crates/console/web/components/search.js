// The search box of a list.

import { h } from "../lib/dom.js";
import { refresh } from "../lib/live.js";
import { withQuery } from "../lib/urls.js";
import { empty, userText } from "./widgets.js";

/** The pause in typing after which a search starts. */
const TYPING_MS = 150;

/**
 * Writes its text to `search` in `query` and in the address, returns to the first page, and refreshes. The list must
 * read `query` on every refresh.
 * @type {(signal: AbortSignal, label: string, query: URLSearchParams) => HTMLElement}
 */
export function searchBox(signal, label, query) {
  const value = searchIn(query);
  const input = h("input", { type: "search", value, maxlength: 200, placeholder: label, "aria-label": label });

  const apply = () => {
    if (signal.aborted) return;

    for (const name of ["search", "page", "page_token"]) query.delete(name);
    if (input.value.trim()) query.set("search", input.value.trim());
    history.replaceState(null, "", withQuery(Object.fromEntries(query)));
    refresh();
  };
  let typing = 0;
  input.oninput = () => {
    clearTimeout(typing);
    typing = setTimeout(apply, TYPING_MS);
  };
  return input;
}

/** @type {(query: URLSearchParams) => string | undefined} */
export const searchIn = (query) => query.get("search") || undefined;

/** Claims no more than what was read. @type {(noun: string, search: string, next?: string) => HTMLElement} */
export const noMatch = (noun, search, next) =>
  next
    ? empty("No match so far", "Press Next to search further.")
    : empty(`No ${noun} matches`, "None contains ", h("q", {}, userText(search)), ".");
