// The buttons and dialogs that create, change, pause, run and delete a schedule.

import { actionButton, changeDialog, durationField, NAME_HINT, nameIn, nameInput, select } from "../components/form.js";
import { button, field } from "../components/widgets.js";
import { request, send, topicPath, unlessMissing } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { nameText } from "../lib/names.js";
import { needs } from "../lib/session.js";
import { messageFields, newIdempotencyKey, storedNotice } from "./publish.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { ScheduleView } from "#api" */
/** @import { Outgoing } from "../lib/api.js" */

/** @type {(topic: string) => HTMLElement} */
export const newScheduleButton = (topic) =>
  button("Create a schedule", createDialog.bind(null, topic), needs("produce", topic));

/** @type {(schedule: ScheduleView) => Child} */
export const scheduleButtons = ({ topic, name, paused }) => [
  button("Run now…", runDialog.bind(null, topic, name), needs("produce", topic)),
  actionButton(
    paused ? "Resume" : "Pause",
    () => request("POST", topicPath(topic, "schedules", name, paused ? "resume" : "pause"), { body: {} }),
    needs("produce", topic),
  ),
  // A change sends the message again, so it must be readable.
  actionButton("Change…", () => editDialog(topic, name), { ...needs("consume", topic), ...needs("produce", topic) }),
  button("Delete…", deleteDialog.bind(null, topic, name), { class: "danger", ...needs("produce", topic) }),
];

/** Another try after a failure repeats the idempotency key, so it cannot publish twice. @type {(topic: string, name: string) => void} */
function runDialog(topic, name) {
  const effect = h(
    "p",
    {},
    `This publishes its message to ${nameText(topic)} once. The schedule's times do not change.`,
  );
  const idempotencyKey = newIdempotencyKey();

  changeDialog(`Run schedule ${name} now`, effect, "Run now", async () => {
    const { headers } = await send("POST", topicPath(topic, "schedules", name, "run"), { body: {}, idempotencyKey });
    return storedNotice(topic, {
      partition: Number(headers.get("Mortar-Partition")),
      offset: Number(headers.get("Mortar-Offset")),
      id: headers.get("Mortar-Id"),
      canceled: headers.has("Mortar-Canceled"),
    });
  });
}

/** @type {(topic: string) => void} */
function createDialog(topic) {
  const name = nameInput();
  const { fields, save } = editor(topic, {});

  changeDialog("Create a schedule", [field("Name", name, NAME_HINT), fields], "Create", async () => {
    const path = topicPath(topic, "schedules", nameIn(name));
    /** @type {ScheduleView | undefined} */
    const existing = await unlessMissing(request("GET", path));
    if (existing) throw new Error("A schedule of this name exists. Change it, or choose another name.");
    return save(path);
  });
}

/** @type {(topic: string, name: string) => Promise<void>} */
async function editDialog(topic, name) {
  const path = topicPath(topic, "schedules", name);
  /** @type {ScheduleView} */
  const current = await request("GET", path, { query: { payload_encoding: "base64" } });
  if (!current.message) throw new Error("Changing a schedule here needs the consume grant.");
  // A second click may have opened it already.
  if (document.querySelector("dialog[open]")) return;

  const { fields, save } = editor(topic, current);
  changeDialog(`Change schedule ${name}`, fields, "Save", () => save(path));
}

/** @type {(topic: string, current: Partial<ScheduleView>) => { fields: Child, save: (path: string) => Promise<undefined> }} */
function editor(topic, current) {
  const kind = select(
    { cron: "By a cron expression", interval: "At an interval" },
    current.interval_ms ? "interval" : "cron",
  );
  const cron = h("input", {
    required: true,
    spellcheck: "false",
    value: current.cron ?? "",
    placeholder: "0 9 * * MON-FRI",
  });
  const zone = h("input", { required: true, spellcheck: "false", value: current.time_zone ?? "UTC" });
  const interval = durationField("Every", current.interval_ms ?? 60_000);
  const message = messageFields(topic, /** @type {Outgoing | undefined} */ (current.message));

  const calendar = h(
    "div",
    { class: "fields" },
    field("Cron expression", cron, "Minute, hour, day, month, weekday."),
    field("Time zone", zone, "Such as Europe/Berlin."),
  );
  const timing = h("div");
  const showTiming = () => {
    timing.replaceChildren(kind.value === "cron" ? calendar : interval.element);
  };
  kind.onchange = showTiming;
  showTiming();

  /** @type {(path: string) => Promise<undefined>} */
  const save = async (path) => {
    const times =
      kind.value === "cron"
        ? { cron: cron.value.trim(), time_zone: zone.value.trim() }
        : { interval_ms: interval.ms() };
    await request("PUT", path, { body: { ...times, message: message.read() } });
  };
  return { fields: [field("Repeat", kind), timing, message.fields], save };
}

/** @type {(topic: string, name: string) => void} */
function deleteDialog(topic, name) {
  const effect = h("p", {}, `It publishes no more messages to ${nameText(topic)}. Those that it has published stay.`);
  changeDialog(`Delete schedule ${name}`, effect, "Delete", async () => {
    await request("DELETE", topicPath(topic, "schedules", name));
    return undefined;
  });
}
