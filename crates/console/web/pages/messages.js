// Browses the messages of one partition, newest first, without leasing them.

import { preview, textOrHex } from "../components/message.js";
import { topicFrame } from "../components/topic-frame.js";
import { card, empty, muted, pageLink, table } from "../components/widgets.js";
import { topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, dateTime, position, size } from "../lib/format.js";
import { live } from "../lib/live.js";
import { numberIn, topicUrl, withQuery } from "../lib/urls.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Message, Partition, Topic } from "../lib/types.js" */
/** @import { Route } from "../lib/urls.js" */

/** @typedef {{ partitions: Partition[], shown: Partition, from: number, to: number, messages: Message[] }} Page */

const PAGE_SIZE = 25;
const PREVIEW_BYTES = 160;

/** @type {(route: Route) => Child} */
export function messagesPage({ signal, topic, query }) {
  let index = numberIn(query, "partition");
  /** Messages never change, so a refresh reads only the new ones. @type {Message[]} */
  let known = [];
  /** @type {(reader: Reader) => Promise<Page | undefined>} */
  const load = async (reader) => {
    /** @type {Topic} */
    const { partition_stats: partitions } = await reader.get(topicPath(topic));
    index ??= partitions.find((partition) => partition.last_seq >= partition.first_seq)?.index;
    const shown = partitions[index ?? 0];
    if (!shown) return undefined;
    const to = Math.min(Math.max(numberIn(query, "to") ?? Infinity, shown.first_seq), shown.last_seq);
    const from = Math.max(shown.first_seq, to - PAGE_SIZE + 1);
    known = known.filter(({ sequence }) => sequence >= from && sequence <= to);
    // A response holds fewer messages than requested if they are large.
    for (let next; (next = (known.at(-1)?.sequence ?? from - 1) + 1) <= to;) {
      const range = { partition: shown.index, from: next, max: to - next + 1, max_payload_bytes: PREVIEW_BYTES };
      /** @type {{ messages: Message[] }} */
      const { messages } = await reader.get(topicPath(topic, "peek"), range);
      if (messages.length === 0) break;
      known.push(...messages);
    }
    return { partitions, shown, from, to, messages: known.toReversed() };
  };
  const missing = () => empty("No such partition", h("a", { href: withQuery({}) }, "Show the messages"));
  return topicFrame(
    topic,
    "Messages",
    live(signal, load, (page) => (page ? view(topic, page) : missing())),
  );
}

/** @type {(topic: string, page: Page) => Child} */
function view(topic, page) {
  const { shown, from, to, messages } = page;
  const list = table(
    "Messages",
    [
      {
        title: "Message",
        class: "tight",
        cell: ({ partition, sequence }) =>
          h("a", { href: topicUrl(topic, "messages", partition, sequence) }, position(partition, sequence)),
      },
      { title: "Stored", class: "tight optional", cell: ({ timestamp }) => dateTime(timestamp * 1000) },
      {
        title: "Key",
        class: "key optional",
        cell: ({ key, key_encoding }) => (key ? textOrHex(key, key_encoding) : muted("none")),
      },
      { title: "Payload", class: "grow", cell: preview },
      { title: "Size", class: "number optional", cell: (message) => size(message.payload_bytes) },
    ],
    messages,
    ({ sequence }) => String(sequence),
  );
  /** @type {(to?: number) => string} */
  const url = (to) => withQuery({ partition: shown.index, to });
  const newer = to + PAGE_SIZE < shown.last_seq ? url(to + PAGE_SIZE) : url();
  const paging = h(
    "nav",
    { class: "pager", "aria-label": "Pages" },
    muted(`Sequences ${count(shown.first_seq)} to ${count(shown.last_seq)} are retained.`),
    pageLink("Newer", to < shown.last_seq && newer),
    pageLink("Older", from > shown.first_seq && url(from - 1)),
  );
  const none = empty("No messages in this partition", "New messages appear here. Browsing does not lease them.");
  return card("Messages", messages.length ? [list, paging] : none, controls(page));
}

/** @type {(page: Page) => Child} */
function controls({ partitions, shown }) {
  const options = partitions.map(({ index }) =>
    h("option", { value: index, selected: index === shown.index }, `Partition ${index}`),
  );
  /** @type {(event: Event) => void} */
  const onchange = ({ target }) => {
    if (target instanceof HTMLSelectElement) location.hash = withQuery({ partition: target.value });
  };
  /** @type {(event: Event) => void} */
  const onsubmit = (event) => {
    event.preventDefault();
    const to = /** @type {HTMLFormElement} */ (event.target).querySelector("input")?.valueAsNumber;
    location.hash = withQuery({ partition: shown.index, to: to || undefined });
  };
  const sequence = h("input", {
    id: "sequence",
    type: "number",
    min: 1,
    placeholder: "Go to sequence",
    "aria-label": "Go to sequence",
  });
  return [
    h("form", { onsubmit }, sequence),
    h("select", { id: "partition", "aria-label": "Partition", onchange }, options),
  ];
}
