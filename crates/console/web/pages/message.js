// One job or message with its status and timeline, addressed by its position or by its id.

import { showTitle } from "../components/header.js";
import { messageCards, SHOWN_BYTES } from "../components/message.js";
import { nameLabel } from "../components/names.js";
import { timeline } from "../components/timeline.js";
import { detailHeading } from "../components/topic-frame.js";
import { card, empty, heading } from "../components/widgets.js";
import { explainLookup, MALFORMED, mayBeId } from "../jobs/find.js";
import { jobStatus } from "../jobs/status.js";
import { jobsUrl } from "../jobs/tabs.js";
import { ApiError, chooseGroup, describeTopic, jobIdPath, topicPath } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { position } from "../lib/format.js";
import { live } from "../lib/live.js";
import { taskJobsUrl, taskUrl } from "../lib/urls.js";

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
  return jobFrame(signal, messageHeading(route), async (reader) => {
    const about = await describeTopic(topic, reader);
    const { group = "default" } = await chooseGroup(topic, reader, query.get("group"));
    return { ...about, topic, group, partition, sequence };
  });
}

/** @type {(route: Route) => Child} */
export function jobPage({ signal, jobId, query }) {
  /** @type {(reader: Reader) => Promise<JobView>} */
  const find = async (reader) => {
    if (!mayBeId(jobId)) throw new ApiError(MALFORMED, 400);
    try {
      return await reader.get(jobIdPath(jobId), { group: query.get("group") ?? undefined });
    } catch (error) {
      throw explainLookup(error);
    }
  };
  return jobFrame(signal, heading("Job"), async (reader) => {
    const about = await describeTopic((await find(reader)).topic, reader);
    // The job still exists, so that is not a later topic with the same name.
    const { topic, group, partition, sequence } = await find(reader);
    return { ...about, topic, group, partition, sequence, jobId };
  });
}

/** The heading is provisional until the job is found. @type {(signal: AbortSignal, provisional: Child, load: (reader: Reader) => Promise<Target>) => Child} */
function jobFrame(signal, provisional, load) {
  const top = h("div", {}, provisional);
  /** @type {(job: Target) => Child} */
  const view = (job) => {
    update(top, job.isTask ? taskJobHeading(job) : messageHeading(job));
    showTitle();
    return [jobStatus(signal, job), h("div", { class: "columns" }, contents(signal, job), timeline(signal, job))];
  };
  return [top, live(signal, load, view, { once: true })];
}

/** @type {(job: Place) => Child} */
const taskJobHeading = ({ topic }) =>
  heading(nameLabel(topic), {
    trail: [
      ["Tasks", "#/tasks"],
      [nameLabel(topic), taskUrl(topic)],
      ["Jobs", taskJobsUrl(topic)],
    ],
    topic,
  });

/** @type {(message: Place) => Child} */
const messageHeading = ({ topic, partition, sequence }) =>
  detailHeading(`Message ${position(partition, sequence)}`, topic, "Messages");

/** @type {(signal: AbortSignal, job: Target) => HTMLElement} */
function contents(signal, { topic, group, partition, sequence, isTask }) {
  /** @type {(tag: string) => string} */
  const tagUrl = (tag) =>
    isTask ? taskJobsUrl(undefined, undefined, { tag }) : jobsUrl(topic, group, undefined, { tag: [tag] });
  const title = isTask ? "Arguments" : "Payload";
  /** @type {(reader: Reader) => Promise<{ messages: MessagePreview[] }>} */
  const load = (reader) =>
    reader.get(topicPath(topic, "peek"), { partition, from: sequence, max: 1, max_payload_bytes: SHOWN_BYTES });
  const gone = () => card(title, empty("Not available", "This message does not exist, or retention has removed it."));
  return live(
    signal,
    load,
    ({ messages: [message] }) => (message?.sequence === sequence ? messageCards(message, tagUrl, title) : gone()),
    { once: true },
  );
}
