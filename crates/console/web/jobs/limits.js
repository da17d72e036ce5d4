// The buttons that pause, resume and limit a group.

import { actionButton, changeDialog, closeButton, openDialog } from "../components/form.js";
import { loadSchemas, settingsForm } from "../components/settings-form.js";
import { button } from "../components/widgets.js";
import { describeTopic, request, topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { needsOwner } from "../lib/session.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { GroupView } from "#api" */

const LIMITS = ["rate_limit", "rate_interval_ms", "max_leases", "max_leases_per_key", "key_interval_ms"];

/** @type {(topic: string, group: Pick<GroupView, "group" | "paused">, isTask?: boolean) => Child} */
export const groupButtons = (topic, { group, paused }, isTask) => [
  limitsButton(topic, group),
  paused
    ? resumeButton(topic, group, isTask)
    : button("Pause…", pauseDialog.bind(null, topic, group, isTask), needsOwner(topic)),
];

/** @type {(topic: string, group: string, isTask?: boolean) => HTMLElement} */
export const resumeButton = (topic, group, isTask) =>
  actionButton(`Resume the ${isTask ? "task" : "group"}`, () => post(topic, group, "resume"), {
    class: "primary",
    ...needsOwner(topic),
  });

/** The broker cannot end the pause of only one key. @type {(topic: string, group: string) => HTMLElement} */
export const resumeKeysButton = (topic, group) =>
  actionButton("Resume all keys", () => post(topic, group, "resume"), needsOwner(topic));

/** @type {(topic: string, group: string, keys?: string[]) => HTMLElement} */
export const limitsButton = (topic, group, keys = LIMITS) =>
  button("Change limits…", limitsDialog.bind(null, topic, group, keys), needsOwner(topic));

/** @type {(topic: string, group: string, action: string) => Promise<undefined>} */
async function post(topic, group, action) {
  await request("POST", topicPath(topic, "groups", group, action), { body: {} });
}

/** @type {(topic: string, group: string, isTask?: boolean) => void} */
function pauseDialog(topic, group, isTask) {
  const effect = isTask
    ? "No job starts until you resume it, so none uses up its attempts. Running jobs finish, and new ones wait."
    : "Its consumers get no more messages until you resume it. Running jobs finish, and publishing continues.";
  const title = isTask ? "Pause this task" : `Pause group ${group}`;
  changeDialog(title, h("p", {}, effect), "Pause", () => post(topic, group, "pause"));
}

/** @type {(topic: string, group: string, keys: string[]) => void} */
function limitsDialog(topic, group, keys) {
  const path = topicPath(topic, "groups", group);
  const closed = new AbortController();
  const { signal } = closed;

  const content = live(
    signal,
    async (reader) => ({
      initial: /** @type {GroupView} */ (await reader.get(path)),
      all: await loadSchemas(reader),
      about: await describeTopic(topic, reader),
    }),
    ({ initial, all, about }) => {
      const schema = Object.fromEntries(Object.entries(all.group).filter(([key]) => keys.includes(key)));
      return settingsForm({
        signal,
        path,
        level: "group",
        initial,
        schema,
        forbidden: false,
        isTask: about.isTask && group === "default",
        actions: closeButton("Close"),
      });
    },
    { once: true },
  );
  openDialog(`Limits of group ${group}`, content).addEventListener("close", () => {
    closed.abort();
  });
}
