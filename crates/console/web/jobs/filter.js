// The filter of a list of jobs or dead letters: its form, and its description in a dialog.

import { searchAgain } from "../components/live-search.js";
import { button, field, userText, wideFacts } from "../components/widgets.js";
import { h } from "../lib/dom.js";
import { jobUrl } from "../lib/urls.js";
import { locateJob } from "./find.js";

/** @import { Child } from "../lib/dom.js" */

/**
 * The address and the API use the same names.
 * @typedef {{ search?: string, tag?: string[], key?: string, text?: string, error?: string, error_group?: string }} Filter
 */

const LABELS = {
  search: "Search",
  tag: "Tag",
  key: "Key",
  text: "Text in the arguments",
  error: "Text in the error",
  error_group: "Error",
};
const TYPED = { type: "search", maxlength: 256, autocapitalize: "none", autocomplete: "off", spellcheck: "false" };

/** @type {(query: URLSearchParams) => Filter} */
export function filterIn(query) {
  const entries = Object.keys(LABELS).flatMap((name) => {
    const values = query.getAll(name).filter(Boolean);
    return values.length > 0 ? [/** @type {const} */ ([name, name === "tag" ? values : values[0]])] : [];
  });
  return Object.fromEntries(entries);
}

/** @type {(filter: Filter) => boolean} */
export const isFiltered = (filter) => Object.keys(filter).length > 0;

/** @type {(filter: Filter, ...scope: ([string, Child] | false)[]) => Child} */
export function filterFacts(filter, ...scope) {
  /** @type {[string, Child][]} */
  const conditions = Object.entries(LABELS).flatMap(([name, label]) =>
    [filter[/** @type {keyof Filter} */ (name)] ?? []]
      .flat()
      .map((value) => /** @type {[string, Child]} */ ([label, userText(value)])),
  );
  return [...scope, ...conditions].some(Boolean) && wideFacts(...scope, ...conditions);
}

/**
 * Opens `url` with the user's filter, or the job whose id is in the search box.
 * @type {(filter: Filter, url: (filter: Filter) => string, scope?: Child) => HTMLFormElement}
 */
export function filterForm(filter, url, scope) {
  const { search = "", tag = [], error_group, ...rest } = filter;
  const hint = "Find by id, tag, key or argument";
  const box = h("input", {
    ...TYPED,
    id: "search",
    name: "search",
    value: search,
    placeholder: hint,
    "aria-label": hint,
  });
  /** @type {(name: keyof Filter, value?: string, label?: string) => HTMLElement} */
  const input = (name, value, label = LABELS[name]) =>
    field(label, h("input", { ...TYPED, id: label.replaceAll(" ", "-"), name, value }));
  const fields = [
    [...tag, ""].map((value, index) => input("tag", value, index > 0 ? `Tag ${index + 1}` : undefined)),
    input("key", filter.key),
    input("text", filter.text),
    input("error", filter.error),
  ];

  /** @type {(event: Event) => Promise<void>} */
  const onsubmit = async (event) => {
    event.preventDefault();
    const typed = [...form.querySelectorAll("input")].map(({ name, value }) => [name, value.trim()]);
    const chosen = { ...filterIn(new URLSearchParams(typed)), ...(error_group !== undefined && { error_group }) };
    // The job's own page explains a failure.
    const job = await locateJob(chosen.search ?? "").catch(() => jobUrl(chosen.search ?? ""));
    const target = job ?? url(chosen);
    if (target === location.hash) searchAgain();
    else if (form.isConnected) location.hash = target;
  };
  const clear = isFiltered(filter) && button("Clear", () => (location.hash = url({})));
  const form = h(
    "form",
    { class: "filter", role: "search", onsubmit },
    h("div", { class: "row" }, box, scope, h("button", {}, "Search"), clear),
    h(
      "details",
      { open: tag.length > 0 || isFiltered(rest) },
      h("summary", {}, "More filters"),
      h("div", { class: "fields" }, fields),
    ),
    error_group !== undefined && filterFacts({ error_group }),
  );
  return form;
}
