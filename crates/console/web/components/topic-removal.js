// The buttons and dialogs that purge and delete a topic.

import { request, topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { nameText } from "../lib/names.js";
import { needsOwner } from "../lib/session.js";
import { dangerDialog, select } from "./form.js";
import { checkTopic } from "./settle.js";
import { button, field, warningLines } from "./widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Committed_Dropped, GroupView, TopicView } from "#api" */

/** @type {(topic: TopicView, groups: GroupView[], deadLetters: number) => Child} */
export function removalButtons(topic, groups, deadLetters) {
  const attributes = { class: "danger", ...needsOwner(topic.name) };
  return [
    groups.length > 0 && button("Purge…", purgeDialog.bind(null, topic, groups), attributes),
    button("Delete…", deleteDialog.bind(null, topic, groups, deadLetters), attributes),
  ];
}

/** @type {(groups: GroupView[]) => string} */
const unsettled = (groups) =>
  plural(
    groups.reduce((sum, { depth }) => sum + depth, 0),
    "unsettled message",
  );

/** @type {(topic: TopicView, groups: GroupView[]) => void} */
function purgeDialog({ name: topic, id }, groups) {
  const choices = groups.map((row) => h("option", { value: row.group }, `${row.group}: ${unsettled([row])}`));
  const group = select(groups.length > 1 ? { "": `All groups: ${unsettled(groups)}` } : {});
  group.append(...choices);
  const effect =
    "This drops every unsettled message, including running and delayed ones, and those that arrive before you confirm. Dead letters stay.";

  dangerDialog(`Purge ${nameText(topic)}`, [h("p", {}, effect), field("Group", group)], "Purge", async () => {
    await checkTopic({ topic, id });
    const body = { group: group.value || undefined };
    /** @type {Committed_Dropped} */
    const { dropped, warnings = [] } = await request("POST", topicPath(topic, "purge"), { body });
    return [`${plural(dropped, "message")} dropped.`, warningLines(warnings)];
  });
}

/** @type {(topic: TopicView, groups: GroupView[], deadLetters: number) => void} */
function deleteDialog({ name: topic, id, unread }, groups, deadLetters) {
  const backlog = unread === undefined ? unsettled(groups) : plural(unread, "unread message");
  const effect = [
    h("p", {}, "This deletes the topic with its messages, groups, dead letters, schedules and bindings."),
    h(
      "p",
      { class: "notice warn" },
      `It has ${backlog} and ${plural(deadLetters, "dead letter")}. This cannot be undone.`,
    ),
  ];

  dangerDialog(`Delete ${nameText(topic)}`, effect, "Delete the topic", async () => {
    await checkTopic({ topic, id });
    await request("DELETE", topicPath(topic));
    location.hash = "#/topics";
    return undefined;
  });
}
