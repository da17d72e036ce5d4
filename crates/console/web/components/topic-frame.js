// The heading and tabs that all pages of a topic share, with the dialog that publishes a test message.

import { request, topicPath } from "../lib/api.js";
import { toBase64 } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { position } from "../lib/format.js";
import { refresh } from "../lib/live.js";
import { needs } from "../lib/session.js";
import { isDeadLetterTopic, topicUrl } from "../lib/urls.js";
import { closeButton, form, openDialog, submitButton } from "./form.js";
import { button, field, heading } from "./widgets.js";

/** @import { Child, Children } from "../lib/dom.js" */

/** @type {[string, string[]][]} */
const TABS = [
  ["Groups", []],
  ["Messages", ["messages"]],
  ["Dead letters", ["dead-letters"]],
  ["Settings", ["settings"]],
  ["Snippets", ["snippets"]],
];

/** @type {(topic: string, tab: string, ...content: Children) => Child} */
export function topicFrame(topic, tab, ...content) {
  const isOwn = !isDeadLetterTopic(topic);
  const tabs = (isOwn ? TABS : TABS.slice(0, 2)).map(([label, path]) =>
    h("a", { href: topicUrl(topic, ...path), "aria-current": label === tab && "page" }, label),
  );
  const attributes = { class: "primary", ...needs("produce", topic) };
  const actions = isOwn && button("Publish a message", publishDialog.bind(null, topic), attributes);
  const top = heading(topic, { trail: [["Topics", "#/topics"]], actions });
  return [top, h("nav", { class: "tabs", "aria-label": "Topic" }, tabs), content];
}

/** The heading of a page below one of a topic's tabs. @type {(title: string, topic: string, tab: string, actions?: Child) => Child} */
export function detailHeading(title, topic, tab, actions) {
  const path = TABS.find(([label]) => label === tab)?.[1] ?? [];
  /** @type {[string, string][]} */
  const trail = [
    ["Topics", "#/topics"],
    [topic, topicUrl(topic)],
    [tab, topicUrl(topic, ...path)],
  ];
  return heading(title, { trail, actions });
}

/** @type {(topic: string) => void} */
function publishDialog(topic) {
  const payload = h("textarea", { rows: 6, required: true, spellcheck: "false" }, '{"hello": "world"}');
  const key = h("input", { spellcheck: "false" });
  const headers = h("textarea", { rows: 2, spellcheck: "false" });
  const fields = [
    field("Payload", payload),
    field("Key", key, "Optional. Messages with the same key go to the same partition."),
    field("Headers", headers, "Optional. Write one per line, as name: value."),
  ];
  // Submitting the same message again after a failure repeats its idempotency key, so it cannot be stored twice.
  let unconfirmed = { json: "", id: "" };
  const publish = async () => {
    const message = {
      payload: toBase64(payload.value),
      payload_encoding: "base64",
      key: key.value || undefined,
      headers: parseHeaders(headers.value),
    };
    const json = JSON.stringify(message);
    if (json !== unconfirmed.json) unconfirmed = { json, id: crypto.getRandomValues(new Uint32Array(4)).join("-") };
    const body = { messages: [{ ...message, idempotency_key: unconfirmed.id }] };
    /** @type {{ messages: [{ partition: number, offset: number }] }} */
    const { messages } = await request("POST", topicPath(topic, "produce", "batch"), { body });
    unconfirmed.json = "";
    refresh();
    const [{ partition, offset }] = messages;
    const sequence = offset + 1;
    const link = h("a", { href: topicUrl(topic, "messages", partition, sequence) }, "Follow this message");
    return [`Stored as message ${position(partition, sequence)}. `, link];
  };
  openDialog(`Publish to ${topic}`, form(fields, [closeButton("Close"), submitButton("Publish")], publish));
}

/** @type {(text: string) => Record<string, string>} */
function parseHeaders(text) {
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
