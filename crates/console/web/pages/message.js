// One message with its timeline.

import { messageCards, SHOWN_BYTES } from "../components/message.js";
import { timeline } from "../components/timeline.js";
import { detailHeading } from "../components/topic-frame.js";
import { card, empty } from "../components/widgets.js";
import { topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { position } from "../lib/format.js";
import { live } from "../lib/live.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Message } from "../lib/types.js" */
/** @import { Route } from "../lib/urls.js" */

/** @type {(route: Route) => Child} */
export function messagePage({ signal, topic, partition, sequence }) {
  /** @type {(reader: Reader) => Promise<{ messages: Message[] }>} */
  const load = (reader) =>
    reader.get(topicPath(topic, "peek"), { partition, from: sequence, max: 1, max_payload_bytes: SHOWN_BYTES });
  const gone = () =>
    card("Payload", empty("Not available", "This message does not exist, or retention has removed it."));
  const contents = live(
    signal,
    load,
    ({ messages: [message] }) => (message?.sequence === sequence ? messageCards(message) : gone()),
    { once: true },
  );
  return [
    detailHeading(`Message ${position(partition, sequence)}`, topic, "Messages"),
    h("div", { class: "columns" }, contents, timeline(signal, { topic, partition, sequence })),
  ];
}
