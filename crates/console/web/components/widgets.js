// Small pieces that many pages use.

import { indentJson } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { count, dateTime, duration, firstLine, readable } from "../lib/format.js";
import { previousPage, turnTo } from "../lib/trail.js";
import { withQuery } from "../lib/urls.js";

/** @import { Query } from "../lib/api.js" */
/** @import { Attributes, Child, Children } from "../lib/dom.js" */
/** @typedef {"good" | "warn" | "bad" | "info" | "plain"} Tone */

/**
 * A page's heading. `topic` is the topic that the page is about.
 * @type {(title: Child, options?: { trail?: [Child, string][], actions?: Child, topic?: string }) => HTMLElement}
 */
export function heading(title, { trail = [], actions, topic } = {}) {
  const links = trail.map(([label, href]) => h("a", { href }, label));
  const above = links.length > 0 && h("nav", { class: "trail", "aria-label": "Breadcrumb" }, links);
  return h(
    "div",
    { class: "heading", "data-topic": topic },
    h("div", {}, above, h("h1", {}, title)),
    h("div", { class: "row" }, actions),
  );
}

/** @type {(title: Child, body: Child, actions?: Child) => HTMLElement} */
export const card = (title, body, actions) =>
  h(
    "section",
    { class: "card" },
    h("div", { class: "card-head" }, h("h2", {}, title), h("div", { class: "row" }, actions)),
    body,
  );

/** @type {(title: string, ...rest: Children) => HTMLElement} */
export const empty = (title, ...rest) =>
  h("div", { class: "empty" }, h("strong", {}, title), h("div", { class: "muted" }, rest));

/** @type {(text: string, tone?: Tone) => HTMLElement} */
export const badge = (text, tone = "plain") => h("span", { class: `badge ${tone}` }, text);

/** @type {(...children: Children) => HTMLElement} */
export const muted = (...children) => h("span", { class: "muted" }, children);

/** A count that recedes when it is zero. @type {(value: number) => Child} */
export const figure = (value) => (value ? count(value) : muted("0"));

/** Text that a producer or consumer wrote. @type {(text: string) => HTMLElement} */
export const userText = (text) => h("bdi", { class: "user" }, readable(text));

/** @type {(label: string, onclick: (event: Event) => unknown, attributes?: Attributes) => HTMLButtonElement} */
export const button = (label, onclick, attributes = {}) =>
  h("button", { type: "button", onclick, ...attributes }, label);

/** A link that looks like a button, and is disabled without an address. @type {(label: string, href: string | false) => HTMLElement} */
export const pageLink = (label, href) =>
  h("a", { class: "button", id: `page-${label}`, href, role: "link", "aria-disabled": !href && "true" }, label);

/** The links back and forward in a list that can be read only forward. @type {(back: string, forward: string, next: string | false) => Child} */
export function turnLinks(back, forward, next) {
  const link = pageLink(forward, next);
  if (next) link.onclick = turnTo.bind(null, next);
  return [pageLink(back, previousPage()), link];
}

/** Names with their values. @type {(...entries: ([string, Child] | false)[]) => HTMLElement} */
export const facts = (...entries) =>
  h(
    "dl",
    { class: "facts" },
    entries.map((entry) => entry && h("div", {}, h("dt", {}, entry[0]), h("dd", {}, entry[1]))),
  );

/** Like `facts`, but each entry is as wide as its value. @type {typeof facts} */
export function wideFacts(...entries) {
  const list = facts(...entries);
  list.classList.add("wide");
  return list;
}

/** The warnings of a response to a change. @type {(warnings: string[]) => Child} */
export const warningLines = (warnings) => warnings.map((text) => h("b", {}, `Warning: ${readable(text)}`));

/** A card with a button that copies `text`. @type {(title: string, text: string, body: Child) => HTMLElement} */
export function copyableCard(title, text, body) {
  const copy = copyButton(() => text);
  return card(title, body, copy);
}

/** @type {(label: string, control: HTMLElement, hint?: Child) => HTMLElement} */
export function field(label, control, hint) {
  control.id ||= `field-${++fields}`;
  if (hint) control.setAttribute("aria-describedby", `${control.id}-hint`);
  const below = hint && h("small", { id: `${control.id}-hint` }, hint);
  return h("div", { class: "field" }, h("label", { for: control.id }, label), control, below);
}
let fields = 0;

/**
 * @template Row
 * @typedef {object} Column
 * @property {Child} title
 * @property {(row: Row) => Child} cell
 * @property {string} [class] `number`, `grow`, or `optional` to hide it on a narrow screen.
 * @property {{ href: string, order?: "ascending" | "descending" }} [sort]
 */

/**
 * @template Row
 * @param {string} label
 * @param {Column<Row>[]} columns
 * @param {Row[]} rows
 * @param {(row: Row) => string} key Identifies a row across refreshes.
 * @returns {HTMLElement}
 */
export function table(label, columns, rows, key) {
  const titles = columns.map(({ title, sort, class: kind }) =>
    h("th", { scope: "col", class: kind, "aria-sort": sort?.order }, sort ? h("a", { href: sort.href }, title) : title),
  );
  /** @type {(row: Row) => HTMLElement[]} */
  const cells = (row) => columns.map((column) => h("td", { class: column.class }, column.cell(row)));
  const body = rows.map((row) => h("tr", { "data-key": key(row) }, cells(row)));
  const content = h("table", {}, h("thead", {}, h("tr", {}, titles)), h("tbody", {}, body));
  return h("div", { class: "scroll", role: "group", "aria-label": label, tabindex: 0 }, content);
}

/**
 * The position in a list, and links to the neighboring pages.
 * @param {{ page: number, size: number, total: number }} position Pages count from 1.
 * @param {(page: number) => string} url
 * @returns {Child}
 */
export function pager({ page, size, total }, url) {
  const last = Math.max(1, Math.ceil(total / size));
  if (last === 1 && page === 1) return undefined;
  const range = page > last ? "None" : `${count((page - 1) * size + 1)}–${count(Math.min(page * size, total))}`;
  const previous = pageLink("Previous", page > 1 && url(Math.min(page - 1, last)));
  const next = pageLink("Next", page < last && url(page + 1));
  return h("nav", { class: "pager", "aria-label": "Pages" }, muted(`${range} of ${count(total)}`), previous, next);
}

/**
 * The links of a list that the API pages by token. They keep the parameters in `kept`.
 * @type {(token: string | undefined, next: string, kept?: Query) => Child}
 */
export const tokenPager = (token, next, kept = {}) =>
  (token ?? next) &&
  h(
    "nav",
    { class: "pager", "aria-label": "Pages" },
    pageLink("First", token !== undefined && withQuery(kept)),
    turnLinks("Previous", "Next", next !== "" && withQuery({ ...kept, page_token: next })),
  );

/** A block of code or data. @type {(text: string) => HTMLElement} */
export const code = (text) => h("pre", { tabindex: 0 }, text);

/** A block of text that a producer or consumer wrote. @type {(text: string) => HTMLElement} */
export const userBlock = (text) => h("pre", { class: "wrap", tabindex: 0 }, readable(text));

/** A long text, such as a stack trace, shows its first line until it is opened. @type {(text: string) => HTMLElement} */
export function foldedText(text) {
  const line = firstLine(text);
  if (line === text.trim()) return h("p", {}, userText(line));
  return h("details", {}, h("summary", {}, userText(line)), userBlock(text));
}

/** JSON text on one line, which opens to its indented form if it is long or has a summary. @type {(json: string, summary?: string) => HTMLElement} */
export function foldedJson(json, summary) {
  if (!summary && json.length <= JSON_LINE_MAX) return h("p", {}, userText(json));
  const line = summary ?? jsonStart(json);
  return h("details", {}, h("summary", {}, line), userBlock(indentJson(json, JSON_LINES_MAX) ?? json));
}

/** The beginning of a long JSON text. @type {(json: string) => HTMLElement} */
export const jsonStart = (json) =>
  userText(`${[...json.slice(0, 2 * JSON_LINE_MAX)].slice(0, JSON_LINE_MAX).join("")}…`);
const JSON_LINE_MAX = 100;
const JSON_LINES_MAX = 1000;

/** Such as `3 min ago` or `in 2 h`, with the date as a tooltip. @type {(ms: number) => HTMLElement} */
export function relativeTime(ms) {
  const seconds = Math.round((ms - Date.now()) / 1000);
  const span = duration(1000 * Math.abs(seconds));
  return h("time", { title: dateTime(ms) }, seconds === 0 ? "just now" : seconds > 0 ? `in ${span}` : `${span} ago`);
}

/** A job's id, with a button that copies it. @type {(id: string) => HTMLElement} */
export const copyableId = (id) =>
  h(
    "span",
    { class: "job-id", "data-key": id },
    h("code", {}, h("bdi", {}, id)),
    copyButton(() => id, "Copy id"),
  );

/** Copies the id beside it, or else the block of its card. @type {(text: () => string, label?: string) => HTMLElement} */
export function copyButton(text, label = "Copy") {
  /** @type {(event: Event) => Promise<void>} */
  const run = async ({ currentTarget: copy }) => {
    // A refresh moves this handler to the button that is already on the page.
    if (!(copy instanceof Element)) return;
    try {
      await navigator.clipboard.writeText(text());
      copy.textContent = "Copied";
    } catch {
      // Browsers offer the clipboard only over TLS or on loopback.
      const source = copy.closest(".job-id")?.querySelector("code") ?? copy.closest(".card")?.querySelector("pre");
      getSelection()?.selectAllChildren(source ?? copy);
      copy.textContent = "Selected: copy with the keyboard";
    }
    setTimeout(() => (copy.textContent = label), 2000);
  };
  return button(label, run, { "aria-live": "polite" });
}
