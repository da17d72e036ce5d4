// One message: its payload as JSON, text or hex, and its key and headers.

import { amqpProperties, PROPERTIES_HEADER } from "../lib/amqp-properties.js";
import { parse } from "../lib/api.js";
import { decode, fromBase64, hex, hexDump, indentJson } from "../lib/bytes.js";
import { h, update } from "../lib/dom.js";
import { count, dateTime, readable, size } from "../lib/format.js";
import { JOB_ID, jobUrl } from "../lib/urls.js";
import { nameLabel } from "./names.js";
import { LINES_MAX, shownPart, storedView } from "./values.js";
import { badge, button, card, code, copyButton, muted, table, userText, wideFacts } from "./widgets.js";

/** @import { AmqpProperties } from "../lib/amqp-properties.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Header } from "#api" */
/** @import { MessagePreview } from "../lib/api.js" */

/** The most of a payload that a page shows. */
export const SHOWN_BYTES = 256 * 1024;
/** Holds the stored name of the exchange that a message was published to. */
const EXCHANGE_HEADER = "mortarmq-exchange";
/** Holds the id of the job that has started a child. */
const PARENT_HEADER = "mortarmq-parent";
/** Holds a job's tags, as a JSON list. */
const TAGS_HEADER = "mortarmq-tags";
const TAGS = { max: 10, bytes: 128 };

/** A key or header. Bytes that are not UTF-8 are shown in hex. @type {(text: string, encoding?: string | null) => Child} */
export const textOrHex = (text, encoding) =>
  encoding ? [badge("hex"), " ", userText(hex(fromBase64(text)))] : userText(text);

/** The beginning of a payload, on one line. @type {(message: MessagePreview) => Child} */
export function preview({ payload, payload_bytes }) {
  const bytes = fromBase64(payload);
  const { text, isValid } = decode(bytes, { isCut: bytes.length < payload_bytes });
  if (payload_bytes === 0) return muted("empty");
  return isValid ? userText(bytes.length < payload_bytes ? `${text}…` : text) : textOrHex(payload, "base64");
}

/** The AMQP property `type`, which usually names the task or event. @type {(message: MessagePreview) => string | undefined} */
export const typeOf = (message) => amqpProperties(message)?.properties.get("type");

/**
 * The headers without those that repeat a property, and with the AMQP headers that the broker keeps no text copy of.
 * @type {(message: MessagePreview, amqp: AmqpProperties | undefined) => Header[]}
 */
function shownHeaders({ headers = [] }, amqp) {
  if (!amqp) return headers;

  const own = headers.filter(
    ({ name, value }) => name !== PROPERTIES_HEADER && amqp.properties.get(name.replace("-", "_")) !== value,
  );
  const uncopied = amqp.headers.filter(([name]) => !own.some((header) => header.name === name));
  return [...own, ...uncopied.map(([name, value]) => ({ name, value }))];
}

/** @type {(header: Header) => Child} */
function headerValue({ name, value, value_encoding }) {
  if (name === EXCHANGE_HEADER && !value_encoding)
    return /^(@[^:]*:)?$/.test(value) ? muted("the default exchange") : nameLabel(value);
  return textOrHex(value, value_encoding);
}

/** A header that the broker would not search has none. @type {(headers: Header[]) => string[]} */
function tagsIn(headers) {
  const tags = parse(headers.find(({ name }) => name === TAGS_HEADER)?.value ?? "");
  /** @type {(tag: unknown) => boolean} */
  const isTag = (tag) => typeof tag === "string" && tag !== "" && new TextEncoder().encode(tag).length <= TAGS.bytes;
  return Array.isArray(tags) && tags.length <= TAGS.max && tags.every(isTag) ? tags.map(String) : [];
}

/** `title` is that of the payload. @type {(message: MessagePreview, tagUrl: (tag: string) => string, title?: string) => Child} */
export function messageCards(message, tagUrl, title = "Payload") {
  const { key, key_encoding } = message;
  const amqp = amqpProperties(message);
  const tags = tagsIn(message.headers ?? []).map((tag) => h("li", {}, h("a", { href: tagUrl(tag) }, userText(tag))));
  const headers = shownHeaders(message, amqp).filter(({ name }) => name !== TAGS_HEADER || tags.length === 0);
  const parent = headers.find(({ name }) => name === PARENT_HEADER)?.value ?? "";

  const details = wideFacts(
    new RegExp(`^${JOB_ID}$`).test(parent) && ["Parent job", h("a", { href: jobUrl(parent) }, h("code", {}, parent))],
    tags.length > 0 && ["Tags", h("ul", { class: "chips" }, tags)],
    ["Key", key == null ? muted("none") : textOrHex(key, key_encoding)],
    message.priority != null && ["Priority", String(message.priority)],
    ["Size", size(message.payload_bytes)],
    ["Stored", dateTime(message.timestamp * 1000)],
  );
  const headerTable = table(
    "Headers",
    [
      { title: "Header", cell: (header) => textOrHex(header.name, header.name_encoding) },
      { title: "Value", cell: headerValue },
    ],
    headers,
    (header) => header.name,
  );
  return [
    payloadCard(message, title),
    card("Details", [details, headers.length > 0 && headerTable]),
    amqp && amqp.properties.size > 0 && propertyCard(amqp),
  ];
}

/** @type {(amqp: AmqpProperties) => HTMLElement} */
function propertyCard({ properties }) {
  /** @type {[string, Child][]} */
  const entries = [...properties].map(([name, value]) => [name, userText(value)]);
  return card("AMQP properties", wideFacts(...entries));
}

/** @type {(message: MessagePreview, title: string) => HTMLElement} */
function payloadCard({ payload, payload_bytes }, title) {
  const bytes = fromBase64(payload);
  const isCut = bytes.length < payload_bytes;
  const { text, isValid } = decode(bytes, { isCut });
  const json = isValid && !isCut ? indentJson(text, LINES_MAX) : undefined;
  const formats = { JSON: json, Text: text, Hex: hexDump(bytes) };

  const choices = h("div", { class: "segments", role: "group", "aria-label": "Format" });
  const content = code("");
  const overflow = muted("The rest is too long to show in this format. Copy includes it.");
  let shown = "";
  /** @type {(format: string) => void} */
  const show = (format) => {
    const buttons = Object.entries(formats).map(([name, text]) => {
      if (name === format) shown = text ?? "";
      const state = { "aria-pressed": String(name === format), disabled: text === undefined };
      return button(name, show.bind(null, name), state);
    });
    update(choices, buttons);

    const whole = readable(shown);
    content.textContent = shownPart(whole);
    overflow.hidden = content.textContent === whole;
    content.classList.toggle("wrap", format !== "Hex");
  };
  show(formats.JSON ? "JSON" : isValid ? "Text" : "Hex");
  const note = `These are the first ${count(bytes.length)} of ${count(payload_bytes)} bytes.`;
  return card(
    title,
    [json && storedView(text), content, overflow, isCut && muted(note)],
    [choices, copyButton(() => shown)],
  );
}
