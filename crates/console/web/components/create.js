// The dialogs that create a topic or a group. They send only what the user has set, so that the defaults apply.

import { request, topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { needs } from "../lib/session.js";
import { topicUrl } from "../lib/urls.js";
import { closeButton, form, NAME_HINT, nameIn, nameInput, openDialog, select, submitButton } from "./form.js";
import { button, field } from "./widgets.js";

/** @type {Record<string, string>} */
const PRESET_HINTS = {
  standard: "Order by key, and retries for about a day.",
  jobs: "For background jobs: no order, and retries for about a day.",
  simple: "No order, attempt limit or backoff.",
  amqp: "Like a RabbitMQ queue.",
};

/** @type {() => HTMLElement} */
export const newTopicButton = () => button("Create a topic", newTopicDialog, { class: "primary", ...needs("create") });

/** @type {(topic: string, isOwner: boolean) => HTMLElement} */
export const newGroupButton = (topic, isOwner) =>
  button("Create a group", newGroupDialog.bind(null, topic), isOwner ? {} : needs("consume", topic));

/** @returns {void} */
function newTopicDialog() {
  const name = nameInput();
  const preset = select(Object.fromEntries(Object.keys(PRESET_HINTS).map((name) => [name, name])));
  const presetHint = h("span", { "aria-live": "polite" }, PRESET_HINTS[preset.value]);
  preset.onchange = () => (presetHint.textContent = PRESET_HINTS[preset.value] ?? "");
  const partitions = h("input", { type: "number", min: 1, max: 1024, placeholder: "Default" });
  const priority = h("input", { type: "number", min: 0, max: 255, placeholder: "No priorities" });
  const attempts = h("input", { type: "number", min: 0, max: 1000, placeholder: "Default" });
  const defaultGroup = select({ now: "Create it now", later: "Omit it" });
  const fields = [
    field("Name", name, NAME_HINT),
    field("Preset", preset, presetHint),
    field("Partitions", partitions, "You can add more later."),
    field(
      "Highest priority",
      priority,
      "It cannot be changed later. Each priority is one partition, so leave Partitions empty.",
    ),
    field("Attempts", attempts, "A message that fails this often becomes a dead letter. 0 means no limit."),
    field("Default group", defaultGroup, "Omit it if all consumers use other groups, or its backlog only grows."),
  ];

  const create = async () => {
    const body = {
      name: name.value.trim(),
      preset: preset.value,
      ...(partitions.value && { partitions: partitions.valueAsNumber }),
      ...(priority.value && { max_priority: priority.valueAsNumber }),
      ...(attempts.value && { max_attempts: attempts.valueAsNumber }),
      ...(defaultGroup.value === "later" && { default_group: false }),
    };
    await request("POST", "v1/topics", { body });
    location.hash = topicUrl(body.name);
    return undefined;
  };
  openDialog("Create a topic", form(fields, [closeButton("Cancel"), submitButton("Create")], create));
}

/** @type {(topic: string) => void} */
function newGroupDialog(topic) {
  const name = nameInput();
  const start = select({ earliest: "The oldest retained message", latest: "The next new message" });
  const fields = [
    field("Name", name, NAME_HINT),
    field("Start at", start, "A group that already exists keeps its position."),
  ];

  const create = async () => {
    const group = nameIn(name);
    await request("PUT", topicPath(topic, "groups", group), { body: { start: start.value } });
    location.hash = topicUrl(topic, "groups", group);
    return undefined;
  };
  openDialog("Create a group", form(fields, [closeButton("Cancel"), submitButton("Create")], create));
}
