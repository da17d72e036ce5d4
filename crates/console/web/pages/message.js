// One message with its status and timeline, addressed by its position or by its id.

import { messageCards, SHOWN_BYTES } from "../components/message.js";
import { timeline } from "../components/timeline.js";
import { detailHeading } from "../components/topic-frame.js";
import { card, empty, heading } from "../components/widgets.js";
import { explainLookup } from "../jobs/find.js";
import { jobStatus } from "../jobs/status.js";
import { chooseGroup, jobIdPath, topicId, topicPath } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { position } from "../lib/format.js";
import { live } from "../lib/live.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { JobView } from "#api" */
/** @import { Target } from "../jobs/actions.js" */
/** @import { MessagePreview } from "../lib/api.js" */
/** @import { Route } from "../lib/urls.js" */

/** @typedef {Pick<Route, "topic" | "partition" | "sequence">} Place */

/** @type {(route: Route) => Child} */
export function messagePage(route) {
  const { signal, topic, partition, sequence, query } = route;
  const content = live(
    signal,
    async (reader) => ({ id: await topicId(topic, reader), ...(await chooseGroup(topic, reader, query.get("group"))) }),
    ({ id, group = "default" }) => jobCards(signal, { topic, id, group, partition, sequence }),
    { once: true },
  );
  return [messageHeading(route), content];
}

/** @type {(route: Route) => Child} */
export function jobPage({ signal, jobId, query }) {
  /** @type {(reader: Reader) => Promise<JobView>} */
  const find = async (reader) => {
    try {
      return await reader.get(jobIdPath(jobId), { group: query.get("group") ?? undefined });
    } catch (error) {
      throw explainLookup(error);
    }
  };
  /** @type {(reader: Reader) => Promise<Target>} */
  const load = async (reader) => {
    const id = await topicId((await find(reader)).topic, reader);
    // The job still exists, so that id is not of a later topic with the same name.
    const { topic, group, partition, sequence } = await find(reader);
    return { topic, id, group, partition, sequence };
  };

  const top = h("div", {}, heading("Job"));
  /** @type {(job: Target) => Child} */
  const view = (job) => {
    update(top, messageHeading(job));
    return jobCards(signal, job);
  };
  return [top, live(signal, load, view, { once: true })];
}

/** @type {(message: Place) => Child} */
const messageHeading = ({ topic, partition, sequence }) =>
  detailHeading(`Message ${position(partition, sequence)}`, topic, "Messages");

/** @type {(signal: AbortSignal, job: Target) => Child} */
const jobCards = (signal, job) => [
  jobStatus(signal, job),
  h("div", { class: "columns" }, contents(signal, job), timeline(signal, job)),
];

/** @type {(signal: AbortSignal, message: Place) => HTMLElement} */
function contents(signal, { topic, partition, sequence }) {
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
