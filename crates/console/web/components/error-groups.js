// The broker's groups of errors, each with its exact texts.

import { h } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";
import { muted, table, userText } from "./widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Totals } from "../lib/search.js" */
/** @import { ErrorGroup } from "#api" */

/** @typedef {{ url: (error: string) => string, actions: (error: string) => Child }} Links Each takes a group or one of its texts. */

/** A count merges the texts of its pages, so a group can have many. */
const TEXTS_MAX = 10;

/** @type {(error: string) => Child} */
export const errorText = (error) => (error ? userText(error) : muted("no error text"));

/**
 * Returns a function that draws the groups. Those that it has drawn before keep their order.
 * @type {(links: Links) => (totals: Totals, isComplete: boolean) => Child}
 */
export function errorGroups(links) {
  /** @type {Map<string, number>} */
  const ranks = new Map();
  return ({ errors, otherErrors }, isComplete) => {
    for (const { group } of errors) ranks.set(group, ranks.get(group) ?? ranks.size);
    const isExact = isComplete && otherErrors === 0;

    const list = table(
      "Errors",
      [
        { title: "Count", class: "number tight", cell: (group) => figure(group.count, isExact) },
        { title: "Error", class: "text rest", cell: (group) => errorCell(group, links, isExact) },
      ],
      errors.toSorted((one, other) => (ranks.get(one.group) ?? 0) - (ranks.get(other.group) ?? 0)),
      ({ group }) => group,
    );
    return [
      errors.length > 0 && h("div", { class: "errors" }, list),
      otherErrors > 0 && muted(`${count(otherErrors)} more have rarer errors. Filter by error to find them.`),
    ];
  };
}

/** @type {(value: number, isExact: boolean) => string} */
const figure = (value, isExact) => `${isExact ? "" : "≥ "}${count(value)}`;

/** No filter selects an empty text. @type {(error: string, links: Links, prefix?: Child) => HTMLElement} */
const errorLine = (error, { url, actions }, prefix) =>
  h(
    "div",
    { class: "error-line" },
    h("span", {}, prefix, error ? h("a", { href: url(error) }, userText(error)) : errorText(error)),
    error && h("div", { class: "row small" }, actions(error)),
  );

/** A group of one text is shown and selected as that text. @type {(group: ErrorGroup, links: Links, isExact: boolean) => Child} */
function errorCell({ group, texts, more_texts }, links, isExact) {
  if (texts.length < 2 && !more_texts) return errorLine(texts[0]?.text ?? group, links);

  const items = texts
    .slice(0, TEXTS_MAX)
    .map(({ text, count }) =>
      h("li", { "data-key": text }, errorLine(text, links, muted(`${figure(count, isExact && !more_texts)} × `))),
    );
  const title = plural(items.length, "exact text") + (more_texts || texts.length > TEXTS_MAX ? ", and others" : "");
  return [errorLine(group, links), h("details", {}, h("summary", { class: "muted" }, title), h("ul", {}, items))];
}
