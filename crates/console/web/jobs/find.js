// The dialog that finds a job by its id or position, and otherwise starts a search.

import { changeDialog } from "../components/form.js";
import { field } from "../components/widgets.js";
import { ApiError, describeTopic, direct, jobIdPath, queryString, request, topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { nameText } from "../lib/names.js";
import { JOB_ID, jobUrl, messageUrl, taskJobsUrl, topicUrl } from "../lib/urls.js";

/** @import { TopicView } from "#api" */

export const MALFORMED =
  "This is not a job id. Paste the whole id that the publish returned, such as 5f0c9a1e-73b2-8d41-96e0-c4a81f27b935.";
/** No id is shorter, and no word that names another route below `v1/jobs` is as long. */
const ID_LENGTH_MIN = 16;

/** @returns {void} */
export function findDialog() {
  const topic = document.querySelector("main [data-topic]")?.getAttribute("data-topic") ?? undefined;
  const typed = { autocapitalize: "none", autocomplete: "off", spellcheck: "false" };
  const search = h("input", { ...typed, required: true, maxlength: 256 });
  const group = h("input", typed);
  const groupField = field("Group", group, "The group in which to show the job.");
  groupField.hidden = true;
  const hint = [
    "A number or text from its arguments is enough, such as: customer 42.",
    topic && ` A position in ${nameText(topic)} is PARTITION:SEQUENCE, such as 0:5.`,
  ];

  const find = async () => {
    // An id is often copied from JSON or a log line, with its quotes.
    const text = search.value.trim().replace(/^(["'])([^"']*)\1$/, "$2");
    try {
      const job = await locateJob(text, group.value.trim() || undefined);
      return job ?? (topic && (await inTopic(topic, text))) ?? taskJobsUrl(undefined, undefined, { search: text });
    } catch (error) {
      if (isAboutGroup(error)) groupField.hidden = false;
      throw error;
    }
  };
  changeDialog("Find a job", [field("Job id, tag, key or argument", search, hint), groupField], "Find", async () => {
    const url = await find();
    // The user may have closed the dialog during a slow lookup.
    if (search.isConnected) location.hash = url;
    return undefined;
  });
}

/** @type {(text: string) => boolean} */
export const mayBeId = (text) => text.length >= ID_LENGTH_MIN && new RegExp(`^${JOB_ID}$`).test(text);

/** The address of the job with this id, if there is one. @type {(text: string, group?: string) => Promise<string | undefined>} */
export async function locateJob(text, group) {
  if (!mayBeId(text)) return undefined;
  try {
    await request("GET", jobIdPath(text), { query: { group } });
    return jobUrl(text, group);
  } catch (error) {
    // An application's own ids look alike.
    if (error instanceof ApiError && [400, 404].includes(error.status) && !isAboutGroup(error)) return undefined;
    throw error;
  }
}

/** Whether the id is valid, but the job's topic has no group that the node can choose for it. @type {(error: unknown) => boolean} */
const isAboutGroup = (error) =>
  error instanceof ApiError &&
  (error.code === "UNKNOWN_GROUP" || error.subcode === "GROUP_REQUIRED" || error.subcode === "GROUP_STARTS_LATER");

/** Words the failure of a lookup by id for a user who pasted that id. @type {(error: unknown) => unknown} */
export function explainLookup(error) {
  if (!(error instanceof ApiError) || isAboutGroup(error)) return error;
  if (error.status === 400) return new ApiError(MALFORMED, 400);
  if (error.status !== 404) return error;
  return new ApiError("No job has this id. It may be mistyped, or from another cluster or a deleted topic.", 404);
}

/**
 * The address of the job at `PARTITION:SEQUENCE`, or of a search of the topic if that of all tasks would miss it.
 * @type {(topic: string, text: string) => Promise<string | undefined>}
 */
async function inTopic(topic, text) {
  const [, partition, sequence = 0] = /^(\d+):(\d+)$/.exec(text)?.map(Number) ?? [];
  if (sequence > 0) {
    /** @type {TopicView} */
    const { partition_stats: partitions } = await request("GET", topicPath(topic));
    const found = partitions.find(({ index, last_seq }) => index === partition && sequence <= last_seq);
    if (found) return messageUrl(topic, found.index, sequence);
  }

  const { isTask } = await describeTopic(topic, direct);
  return isTask ? undefined : topicUrl(topic, "jobs") + queryString({ search: text });
}
