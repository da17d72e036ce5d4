// The buttons and dialogs that create, change, pause, run and delete a schedule.

import { actionButton, changeDialog, durationField, nameIn, nameInput, select } from "../components/form.js";
import { DECLARED } from "../components/settings-form.js";
import { button, field } from "../components/widgets.js";
import { request, send, topicPath, unlessMissing } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { nameText, plainName } from "../lib/names.js";
import { needs } from "../lib/session.js";
import { messageFields, newIdempotencyKey, storedNotice } from "./publish.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { ScheduleView } from "#api" */
/** @import { Outgoing } from "../lib/api.js" */

const NAME_HINT = "Any text of up to 255 bytes, such as a customer's address.";
const RECREATED =
  "If the task's code has a cron option, the code owns this schedule. It cannot be deleted while a worker runs, and the next worker that starts creates it again, active. Pause it instead, or remove the option.";

/** A task's code declares the schedule named `task`. @type {(name: string, text: string) => Child} */
const declaredNote = (name, text) => name === "task" && h("p", { class: "notice info" }, text);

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
    `This publishes its message to ${nameText(topic)} once. The schedule's times and counts do not change.`,
  );
  const idempotencyKey = newIdempotencyKey();

  changeDialog(`Run schedule ${plainName(name)} now`, effect, "Run now", async () => {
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
  const { fields, apply } = editor(topic, {});

  changeDialog("Create a schedule", [field("Name", name, NAME_HINT), fields], "Create", async () => {
    const path = topicPath(topic, "schedules", nameIn(name));
    if (await readSchedule(path)) throw new Error("A schedule of this name exists. Change it, or choose another name.");
    await request("PUT", path, { body: apply({}) });
    return undefined;
  });
}

/** @type {(path: string) => Promise<ScheduleView | undefined>} */
const readSchedule = (path) => unlessMissing(request("GET", path, { query: { payload_encoding: "base64" } }));

/** @type {(topic: string, name: string) => Promise<void>} */
async function editDialog(topic, name) {
  const path = topicPath(topic, "schedules", name);
  const read = async () => {
    const schedule = await readSchedule(path);
    if (!schedule) throw new Error("This schedule has been deleted in the meantime.");
    if (!schedule.message) throw new Error("Changing a schedule here needs the consume grant.");
    return schedule;
  };
  const { fields, apply } = editor(topic, await read());
  // A second click may have opened it already.
  if (document.querySelector("dialog[open]")) return;

  changeDialog(`Change schedule ${plainName(name)}`, [declaredNote(name, DECLARED), fields], "Save", async () => {
    await request("PUT", path, { body: apply(await read()) });
    return undefined;
  });
}

/**
 * `apply` returns the definition of the current schedule, with the user's edits of `shown`.
 * @type {(topic: string, shown: Partial<ScheduleView>) => { fields: Child, apply: (current: Partial<ScheduleView>) => object }}
 */
function editor(topic, shown) {
  const kind = select(
    { cron: "By a cron expression", interval: "At an interval" },
    shown.interval_ms ? "interval" : "cron",
  );
  const cron = h("input", {
    required: true,
    spellcheck: "false",
    value: shown.cron ?? "",
    placeholder: "0 9 * * MON-FRI",
  });
  const zone = h("input", { required: true, spellcheck: "false", value: shown.time_zone ?? "UTC" });
  const interval = durationField("Every", shown.interval_ms ?? 60_000);
  const message = messageFields(topic, /** @type {Outgoing | undefined} */ (shown.message));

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

  /** @type {(current: Partial<ScheduleView>) => object} */
  const times = (current) => {
    const unchanged = { cron: current.cron, time_zone: current.time_zone, interval_ms: current.interval_ms };
    if (kind.value !== "cron") return interval.ms() === shown.interval_ms ? unchanged : { interval_ms: interval.ms() };

    const [expression, time_zone] = [cron.value.trim(), zone.value.trim()];
    const [keepsCron, keepsZone] = [expression === shown.cron, time_zone === shown.time_zone];
    if (keepsCron && keepsZone) return unchanged;
    return {
      cron: (keepsCron && current.cron) || expression,
      time_zone: (keepsZone && current.time_zone) || time_zone,
    };
  };
  /** @type {(current: Partial<ScheduleView>) => object} */
  const apply = (current) => ({
    ...times(current),
    message: message.read(/** @type {Outgoing | undefined} */ (current.message)),
  });
  return { fields: [field("Repeat", kind), timing, message.fields], apply };
}

/** @type {(topic: string, name: string) => void} */
function deleteDialog(topic, name) {
  const effect = h("p", {}, `It publishes no more messages to ${nameText(topic)}. Those that it has published stay.`);
  changeDialog(`Delete schedule ${plainName(name)}`, [effect, declaredNote(name, RECREATED)], "Delete", async () => {
    await request("DELETE", topicPath(topic, "schedules", name));
    return undefined;
  });
}
