// A job's JSON values, which can have 1 MiB or refer to the application's store.

import { indentJson, memberSources } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { readable, size } from "../lib/format.js";
import { closeButton, openDialog } from "./form.js";
import { button, copyableCard, foldedJson, jsonStart, muted, userText } from "./widgets.js";

/** @import { Child } from "../lib/dom.js" */

/** Laying out more than this blocks the tab. Indenting, escaping and hex multiply the size of a value. */
const CHARACTERS_MAX = 300_000;
export const LINES_MAX = 10_000;
/** A list renders its values at every refresh, so a longer one opens in a dialog. */
const FOLDED_MAX = 4096;
/** How the clients begin a reference, and their wrapper around a user's object that looks like one. */
const MARKED = /^\s*\{\s*"(\$stored"|bytes"\s*:\s*\d+\s*,\s*"\$stored")/;

/** @type {(text: string) => string} */
export const shownPart = (text) => text.slice(0, CHARACTERS_MAX).split("\n", LINES_MAX).join("\n");

/** @type {(json: string) => string} */
export const indented = (json) => indentJson(json, LINES_MAX) ?? json;

/** @type {(text: string) => number} */
export const byteLength = (text) => new TextEncoder().encode(text).length;

/** The beginning of a user's text, for a card whose button copies all of it. @type {(text: string) => Child} */
export function longBlock(text) {
  const escaped = readable(text.slice(0, CHARACTERS_MAX + 1));
  const shown = shownPart(escaped);
  return [
    h("pre", { class: "wrap", tabindex: 0 }, shown),
    shown !== escaped && muted("The rest is too long to show. Copy includes it."),
  ];
}

/** A value in a list. `summary` replaces its beginning. @type {(json: string, summary?: string) => Child} */
export function valueView(json, summary) {
  const stored = storedView(json);
  if (stored) return stored;
  if (json.length <= FOLDED_MAX) return foldedJson(unwrapped(json), summary);

  const open = () => {
    valueDialog("Saved value", json);
  };
  return h("p", {}, summary ?? jsonStart(json), " ", button(`Show ${size(byteLength(json))}`, open));
}

/** @type {(title: string, json: string) => void} */
export function valueDialog(title, json) {
  const text = indented(unwrapped(json));
  const content = storedView(json) ?? copyableCard(size(byteLength(json)), text, longBlock(text));
  openDialog(title, content, h("div", { class: "row actions" }, closeButton("Close")));
}

/** Describes the value if it is a reference. @type {(json: string) => HTMLElement | undefined} */
export function storedView(json) {
  if (!MARKED.test(json)) return undefined;

  /** @type {unknown} */
  const parsed = JSON.parse(json);
  const { $stored, bytes } = /** @type {Record<string, unknown>} */ (parsed);
  if (typeof $stored !== "string" || typeof bytes !== "number" || !Number.isSafeInteger(bytes)) return undefined;
  return h(
    "details",
    { class: "reference" },
    h("summary", {}, `${size(bytes)} in the application's store`),
    h("p", {}, muted("The console cannot read it. Its path is "), userText($stored.slice(0, FOLDED_MAX))),
  );
}

/** Removes the clients' wrapper, if the value has one. @type {(json: string) => string} */
export function unwrapped(json) {
  const members = MARKED.test(json) ? memberSources(json) : undefined;
  return (members?.get("$stored") === "null" && members.get("value")) || json;
}

/** Keeps a worker from taking a user's value for a reference. @type {(json: string) => string} */
export const wrapped = (json) => (memberSources(json).has("$stored") ? `{"$stored":null,"value":${json}}` : json);
