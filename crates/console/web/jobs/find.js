// The dialog that finds a job by its id or, on a page of its topic, by its position.

import { changeDialog } from "../components/form.js";
import { field } from "../components/widgets.js";
import { ApiError, jobIdPath, request, topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { position } from "../lib/format.js";
import { nameText, parseName } from "../lib/names.js";
import { JOB_ID, jobUrl, messageUrl, topicUrl } from "../lib/urls.js";

/** @import { TopicView } from "#api" */

const MALFORMED =
  "This is not a job id. Paste the whole id that the publish returned, such as 5f0c9a1e-73b2-8d41-96e0-c4a81f27b935.";

/** @returns {void} */
export function findDialog() {
  const topic = document.querySelector("main [data-topic]")?.getAttribute("data-topic") ?? undefined;
  const typed = { autocapitalize: "none", autocomplete: "off", spellcheck: "false" };
  const search = h("input", { ...typed, required: true });
  const group = h("input", typed);
  const groupField = field("Group", group, "The group in which to show the job.");
  groupField.hidden = true;

  const hint = topic
    ? [
        `A position in ${nameText(topic)} is PARTITION:SEQUENCE, such as 0:5. To find a key, search its `,
        h("a", { href: topicUrl(topic, "messages"), onclick: () => search.closest("dialog")?.close() }, "messages"),
        ".",
      ]
    : "Every publish returns an id. It finds the job in any topic.";

  const find = async () => {
    // An id is often copied from JSON or a log line, with its quotes.
    const text = search.value.trim().replace(/^(["'])(.*)\1$/, "$2");
    if (/^(\d+\s*:\s*)?\d+$/.test(text)) return byPosition(topic, text);
    if (!new RegExp(`^${JOB_ID}$`).test(text)) throw new Error(MALFORMED);

    const chosen = group.value.trim() || undefined;
    try {
      await request("GET", jobIdPath(text), { query: { group: chosen } });
    } catch (error) {
      if (isAboutGroup(error)) groupField.hidden = false;
      throw explainLookup(error);
    }
    return jobUrl(text, chosen);
  };
  changeDialog(
    "Find a job",
    [field(topic ? "Job id or position" : "Job id", search, hint), groupField],
    "Find",
    async () => {
      const url = await find();
      // The user may have closed the dialog during a slow lookup.
      if (search.isConnected) location.hash = url;
      return undefined;
    },
  );
}

/** Whether the id is valid, but the job's topic has no group that the node can choose for it. @type {(error: unknown) => boolean} */
const isAboutGroup = (error) =>
  error instanceof ApiError &&
  (error.code === "UNKNOWN_GROUP" || error.subcode === "GROUP_REQUIRED" || error.subcode === "GROUP_STARTS_LATER");

/** Words the failure of a lookup by id for a user who pasted that id. @type {(error: unknown) => unknown} */
export function explainLookup(error) {
  if (!(error instanceof ApiError) || isAboutGroup(error)) return error;
  // A word such as `retry` names another route.
  if (error.status === 400 || error.status === 405) return new ApiError(MALFORMED, 400);
  if (error.status !== 404) return error;
  return new ApiError("No job has this id. It may be mistyped, or from another cluster or a deleted topic.", 404);
}

/** The address of the job at `PARTITION:SEQUENCE` or `SEQUENCE`. @type {(topic: string | undefined, text: string) => Promise<string>} */
async function byPosition(topic, text) {
  if (!topic) throw new Error("A position needs a topic. Open the topic first, or enter the job's id.");
  const [sequence = 0, partition] = text.split(":").map(Number).reverse();
  if (sequence === 0) throw new Error("Sequences count from 1. If you have an offset, add 1.");

  /** @type {TopicView} */
  const { partition_stats: partitions } = await request("GET", topicPath(topic));
  if (partition === undefined && partitions.length > 1) {
    throw new Error(
      `${parseName(topic).name} has several partitions. Enter one before the sequence, such as ${position(0, sequence)}.`,
    );
  }
  const found = partitions.find(({ index }) => index === (partition ?? 0));
  if (!found || sequence > found.last_seq) throw new Error(`${parseName(topic).name} has no message ${text}.`);
  return messageUrl(topic, found.index, sequence);
}
