// One dead letter: why it failed, its contents, and the timeline of the message that it was.

import { messageCards, SHOWN_BYTES } from "../components/message.js";
import { RECREATED, settleButtons } from "../components/settle.js";
import { timeline } from "../components/timeline.js";
import { detailHeading } from "../components/topic-frame.js";
import { card, copyableId, empty, userBlock, wideFacts } from "../components/widgets.js";
import { queryString, topicId, topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, position, words } from "../lib/format.js";
import { live } from "../lib/live.js";
import { nameText } from "../lib/names.js";
import { messageUrl, topicUrl } from "../lib/urls.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { DeadLetterPreview } from "../lib/api.js" */
/** @import { Route } from "../lib/urls.js" */

/** @typedef {{ id: string, letter?: DeadLetterPreview }} Found */

/** A dead letter keeps 512 bytes of an error, less a character that this would cut in two. */
const CUT_ERROR_BYTES = 509;

/** @type {(route: Route) => Child} */
export function deadLetterPage({ signal, topic, partition, sequence }) {
  /** @type {(reader: Reader, bytes: number) => Promise<Found>} */
  const load = async (reader, bytes) => {
    const id = await topicId(topic, reader);
    const query = { partition, from: sequence, max: 1, max_payload_bytes: bytes };
    /** @type {{ dead_letters: DeadLetterPreview[] }} */
    const { dead_letters } = await reader.get(topicPath(topic, "dlq"), query);
    return { id, letter: dead_letters.find(({ message }) => message.sequence === sequence) };
  };
  /** @type {(found: Found) => Child} */
  const view = ({ id, letter }) => {
    if (!letter) {
      return h(
        "div",
        { class: "card" },
        empty("Not available", "This dead letter does not exist, or retention has removed it."),
      );
    }
    const { reason, attempts, error, origin, message, job_id } = letter;
    const href = messageUrl(topic, origin.partition, origin.sequence, origin.path.split("/")[1]);
    const original = position(origin.partition, origin.sequence);
    const failure = wideFacts(
      ["Reason", words(reason)],
      ["Attempts", count(attempts)],
      ["Group", origin.path.split("/")[1]],
      ["Message", h("a", { href }, original)],
      [`In ${nameText(`$dlq.${topic}`)}`, position(partition, sequence)],
      job_id != null && ["Job id", copyableId(job_id)],
    );
    const errorText = [
      userBlock(error),
      new TextEncoder().encode(error).length >= CUT_ERROR_BYTES &&
        h("p", {}, "A dead letter keeps only the start of an error. ", h("a", { href }, "See the whole error"), "."),
    ];
    // The broker's own headers are already shown as the failure.
    const headers = message.headers?.filter(({ name }) => !name.startsWith("mortarmq-dlq-"));
    /** @type {(now: Found) => Child} */
    const standing = (now) => {
      const obstacle = now.id === id ? whyInactive(now.letter) : RECREATED;
      if (obstacle) return h("p", { class: "notice info" }, obstacle);
      return h("div", { class: "row" }, settleButtons({ topic, id, letter }));
    };
    const actions = live(signal, (reader) => load(reader, 0), standing);
    const contents = h(
      "div",
      { class: "stack" },
      card("Failure", [failure, error && errorText, actions]),
      messageCards({ ...message, headers }, (tag) => topicUrl(topic, "dead-letters") + queryString({ tag })),
    );
    return h("div", { class: "columns" }, contents, timeline(signal, { topic, ...origin }));
  };
  const content = live(signal, (reader) => load(reader, SHOWN_BYTES), view, { once: true });
  return [detailHeading("Dead letter", topic, "Dead letters"), content];
}

/** @type {(letter?: DeadLetterPreview) => string | false} */
function whyInactive(letter) {
  if (!letter) return "Retention has removed this dead letter.";
  return letter.state_name === "ended" && "This dead letter is settled: it was redriven, purged or acked.";
}
