// The fields of a message to send, and the dialog that publishes one.

import { closeButton, durationField, form, openDialog, submitButton } from "../components/form.js";
import { copyableId, field } from "../components/widgets.js";
import { request, topicPath } from "../lib/api.js";
import { decode, fromBase64, toBase64 } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { position } from "../lib/format.js";
import { refresh } from "../lib/live.js";
import { nameText } from "../lib/names.js";
import { messageUrl } from "../lib/urls.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { TopicView } from "#api" */
/** @import { Outgoing } from "../lib/api.js" */

/** @typedef {{ partition: number, offset: number, id?: string | null, canceled?: boolean }} Stored */

/** @type {Outgoing} */
const EXAMPLE = { payload: toBase64('{"hello": "world"}'), payload_encoding: "base64" };

/** @type {(topic: string) => void} */
export function publishDialog(topic) {
  const message = messageFields(topic);
  const delay = durationField("Delay", 0);
  const publish = publisher(topic);

  const submit = () => publish({ ...message.read(), delay_ms: delay.ms() || undefined });
  openDialog(
    `Publish to ${nameText(topic)}`,
    form([message.fields, delay.element], [closeButton("Close"), submitButton("Publish")], submit),
  );
}

/** Returns a function that publishes a message and links to it. @type {(topic: string, group?: string) => (message: Outgoing) => Promise<Child>} */
export const publisher = (topic, group) =>
  withIdempotencyKey(async (/** @type {Outgoing} */ message, key) => {
    const body = { messages: [{ ...message, idempotency_key: key }] };
    /** @type {{ messages: [Stored] }} */
    const { messages } = await request("POST", topicPath(topic, "produce", "batch"), { body });
    return storedNotice(topic, messages[0], group);
  });

/**
 * Gives `send` an idempotency key. Sending the same input again after a failure repeats the key, so the message cannot
 * be stored twice.
 * @template Input, Output
 * @param {(input: Input, key: string) => Promise<Output>} send
 * @returns {(input: Input) => Promise<Output>}
 */
export function withIdempotencyKey(send) {
  let unconfirmed = { json: "", key: "" };
  return async (input) => {
    const json = JSON.stringify(input);
    if (json !== unconfirmed.json) unconfirmed = { json, key: newIdempotencyKey() };

    const output = await send(input, unconfirmed.key);
    unconfirmed.json = "";
    refresh();
    return output;
  };
}

/** @type {() => string} */
export const newIdempotencyKey = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

/** The result of a publish. @type {(topic: string, stored: Stored, group?: string) => Child} */
export function storedNotice(topic, { partition, offset, id, canceled }, group) {
  return [
    `Stored as message ${position(partition, offset + 1)}. `,
    canceled && h("b", {}, "It has since been canceled, and will not run."),
    h("a", { href: messageUrl(topic, partition, offset + 1, group) }, "Follow this message"),
    id && copyableId(id),
  ];
}

/**
 * `read` changes only the edited parts of `base`, which defaults to `initial`, because a field cannot hold all bytes. A
 * message for an exchange has no `topic`.
 * @type {(topic: string | undefined, initial?: Outgoing) => { fields: Child, read: (base?: Outgoing) => Outgoing }}
 */
export function messageFields(topic, initial = EXAMPLE) {
  const { text, isValid } = decode(fromBase64(initial.payload), { isCut: false });
  const lines = Object.entries(initial.headers ?? {}).map(([name, value]) => `${name}: ${value}`);
  const payload = h("textarea", { rows: 4, required: true, spellcheck: "false" }, isValid ? text : initial.payload);
  const key = h("input", { spellcheck: "false", value: initial.key ?? undefined });
  const headers = h("textarea", { rows: 2, spellcheck: "false" }, lines.join("\n"));
  const priority = h("input", {
    type: "number",
    min: 0,
    max: 255,
    placeholder: 0,
    value: initial.priority ?? undefined,
  });

  const fields = [
    field("Payload", payload, !isValid && "In Base64, because it is not text."),
    field(
      "Key",
      key,
      initial.key_encoding
        ? "In Base64, because it is not text."
        : "Optional. Related messages share a key, such as a customer's id.",
    ),
    field("Headers", headers, "Optional. Write one per line, as name: value."),
    priorityField(topic, priority),
  ];

  const shown = { payload: payload.value, key: key.value, headers: headers.value, priority: priority.value };
  const read = (base = initial) => ({
    ...base,
    ...(payload.value !== shown.payload && { payload: isValid ? toBase64(payload.value) : payload.value }),
    ...(key.value !== shown.key && { key: key.value || undefined, key_encoding: initial.key_encoding }),
    ...(headers.value !== shown.headers && { headers: parseHeaders(headers.value) }),
    ...(priority.value !== shown.priority && { priority: Number(priority.value), partition: undefined }),
  });
  return { fields, read };
}

/** It appears if the topic has priorities, or if that cannot be read. @type {(topic: string | undefined, input: HTMLInputElement) => HTMLElement} */
function priorityField(topic, input) {
  const element = field("Priority", input, "Higher priorities are delivered first.");
  if (!topic) return element;
  element.hidden = true;

  request("GET", topicPath(topic), { query: { partition: 0 } }).then(
    (/** @type {TopicView} */ { max_priority = 0 }) => {
      input.max = String(max_priority);
      input.placeholder = `0 to ${max_priority}`;
      element.hidden = max_priority === 0;
    },
    () => (element.hidden = false),
  );
  return element;
}

/** @type {(text: string) => Record<string, string>} */
export function parseHeaders(text) {
  const pairs = text.split("\n").flatMap(parseHeader);
  for (const [name, same] of Map.groupBy(pairs, ([name]) => name)) {
    if (same.length > 1) throw new Error(`The header ${name} is repeated. Give each name only once.`);
  }
  return Object.fromEntries(pairs);
}

/** @type {(line: string) => [string, string][]} */
function parseHeader(line) {
  if (!line.trim()) return [];
  const colon = line.indexOf(":");
  if (colon < 0) throw new Error(`This header has no colon: ${line}`);
  return [[line.slice(0, colon).trim(), line.slice(colon + 1).trim()]];
}
