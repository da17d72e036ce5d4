// One message with its status and timeline.

import { messageCards, SHOWN_BYTES } from "../components/message.js";
import { timeline } from "../components/timeline.js";
import { detailHeading } from "../components/topic-frame.js";
import { card, empty } from "../components/widgets.js";
import { jobStatus } from "../jobs/status.js";
import { chooseGroup, topicId, topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { position } from "../lib/format.js";
import { live } from "../lib/live.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { MessagePreview } from "../lib/api.js" */
/** @import { Route } from "../lib/urls.js" */

/** @type {(route: Route) => Child} */
export function messagePage(route) {
  const { signal, topic, partition, sequence, query } = route;
  const content = live(
    signal,
    async (reader) => ({ id: await topicId(topic, reader), ...(await chooseGroup(topic, reader, query.get("group"))) }),
    ({ id, group = "default" }) => {
      const job = { topic, id, group, partition, sequence };
      return [jobStatus(signal, job), h("div", { class: "columns" }, contents(route), timeline(signal, job))];
    },
    { once: true },
  );
  return [detailHeading(`Message ${position(partition, sequence)}`, topic, "Messages"), content];
}

/** @type {(route: Route) => HTMLElement} */
function contents({ signal, topic, partition, sequence }) {
  /** @type {(reader: Reader) => Promise<{ messages: MessagePreview[] }>} */
  const load = (reader) =>
    reader.get(topicPath(topic, "peek"), { partition, from: sequence, max: 1, max_payload_bytes: SHOWN_BYTES });
  const gone = () =>
    card("Payload", empty("Not available", "This message does not exist, or retention has removed it."));
  return live(
    signal,
    load,
    ({ messages: [message] }) => (message?.sequence === sequence ? messageCards(message) : gone()),
    { once: true },
  );
}
