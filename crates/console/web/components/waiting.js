// Why messages wait, and which of them keep data past its retention.

import { h } from "../lib/dom.js";
import { plural, position, readable, size } from "../lib/format.js";
import { isDeadLetterTopic, messageUrl } from "../lib/urls.js";
import { muted } from "./widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { RetentionHold, WaitView } from "#api" */

/** @type {(topic: string, group: string, waits: WaitView[]) => Child} */
export const waitReasons = (topic, group, waits) =>
  h(
    "div",
    { class: "contents" },
    waits.length > 0 &&
      h(
        "ul",
        { class: "problems", "aria-label": "Why messages wait" },
        ...waits.map((wait) => reason(topic, group, wait)),
      ),
  );

/** @type {(topic: string, group: string, wait: WaitView) => HTMLElement} */
function reason(topic, group, { reason, blocking, partitions = 1, partition, sequence, detail, remedy }) {
  const tone = blocking ? "warn" : "plain";
  const text = h(
    "div",
    {},
    h(
      "p",
      {},
      h("b", {}, blocking ? "Blocked " : "Waiting ", h("code", {}, reason)),
      ": ",
      readable(detail),
      partitions > 1 && muted(` (${plural(partitions, "partition")})`),
    ),
    remedy && h("p", {}, h("b", {}, "Remedy"), ": ", readable(remedy)),
  );
  return h("li", { class: `notice ${tone}` }, text, sequence != null && messageLink(topic, partition, sequence, group));
}

/** @type {(reader: Reader, topic: string) => Promise<RetentionHold[]>} */
export async function loadHolds(reader, topic) {
  /** @type {{ topics: { topic: string, retention_holds?: RetentionHold[] }[] }} */
  const { topics } = await reader.get("stats", { topic });
  return topics.find((row) => row.topic === topic)?.retention_holds ?? [];
}

/** @type {(topic: string, holds: RetentionHold[]) => Child} */
export const holdNotices = (topic, holds) =>
  h("div", { class: "contents" }, ...holds.map((hold) => holdNotice(topic, hold)));

/** @type {(topic: string, hold: RetentionHold) => HTMLElement} */
function holdNotice(topic, { reason, group, partition, seq, bytes }) {
  const held = `${size(bytes)} past the retention`;
  let text = `Group ${group ?? ""} holds ${held}. Consume or purge its messages, delete it, or set retention_ms to drop them.`;
  if (reason === "delayed") text = `Delayed messages hold ${held}.`;
  else if (group === null) text = `Unread messages hold ${held}. Consume them, or set retention_ms to drop them.`;
  else if (group === "default" && isDeadLetterTopic(topic))
    text = `Unsettled dead letters hold ${held}. Redrive or purge them.`;

  return h("p", { class: "notice warn" }, h("span", {}, text), messageLink(topic, partition, seq));
}

/** @type {(topic: string, partition: number, sequence: number, group?: string) => HTMLElement} */
export const messageLink = (topic, partition, sequence, group) =>
  h("a", { href: messageUrl(topic, partition, sequence, group) }, `Message ${position(partition, sequence)}`);
