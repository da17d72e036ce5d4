// Edits the settings of a topic or group. Their types and descriptions come from the node's OpenAPI document.

import { request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { duration, size } from "../lib/format.js";
import { live, refresh } from "../lib/live.js";
import { closeButton, form, openDialog, submitButton } from "./form.js";
import { button, field, muted } from "./widgets.js";

/** @import { Reader } from "../lib/live.js" */
/** @import { Settings } from "../lib/types.js" */

/** @typedef {Record<string, { type: string, description: string, enum?: string[] }>} Schema */
/** @typedef {{ components: { schemas: Record<"ChangeTopic" | "GroupSettings", { properties: Schema }> } }} OpenApi */

/** The settings that are changed most often come first, and the others follow by name. */
const FIRST = /^(partitions|retention_.*|lease_ms|max_attempts|order|retry_.*)$/;

/** @type {OpenApi | undefined} */
let openApi;

/** The descriptions of the settings in each scope. @type {(reader: Reader) => Promise<{ topic: Schema, group: Schema }>} */
export async function loadSchemas(reader) {
  openApi ??= /** @type {OpenApi} */ (await reader.get("v1/openapi.json"));
  const { ChangeTopic, GroupSettings } = openApi.components.schemas;
  const own = Object.entries(ChangeTopic.properties).filter(([key]) => !(key in GroupSettings.properties));
  // A group's type is fixed when it is created.
  const changeable = Object.entries(GroupSettings.properties).filter(([key]) => key !== "type");
  return { topic: Object.fromEntries(own), group: Object.fromEntries(changeable) };
}

/**
 * A form that sends only the keys that were edited, so it does not undo someone else's change of another key. The other
 * fields follow the node.
 * @param {{ signal: AbortSignal, path: string, settings: Settings, schema: Schema, forbidden: string | false }} options
 * @returns {HTMLElement}
 */
export function settingsForm({ signal, path, settings, schema, forbidden }) {
  const ordered = Object.entries(schema).sort(([one], [other]) => Number(FIRST.test(other)) - Number(FIRST.test(one)));
  const rows = ordered.flatMap(([key, { type, description, enum: names }]) => {
    if (!(key in settings)) return [];
    const choices = type === "boolean" ? ["true", "false"] : names;
    const options = choices?.map((choice) => h("option", {}, choice));
    const control = options ? h("select", {}, options) : h("input", { inputmode: "numeric", required: true });
    control.disabled = Boolean(forbidden);
    const meaning = h("b");
    const explain = () => (meaning.textContent = inUnits(key, Number(control.value)));
    const element = field(key, control, [meaning, description.replaceAll("`", "").replace(/ Accepts .*/, "")]);
    const row = { key, type, control, explain, element, isEdited: false };
    control.oninput = () => {
      row.isEdited = true;
      explain();
    };
    return row;
  });
  /** @type {(current: { settings: Settings }) => undefined} */
  const follow = ({ settings }) => {
    for (const { key, control, explain, isEdited } of rows) {
      if (isEdited || control.value === String(settings[key])) continue;
      control.value = String(settings[key]);
      explain();
    }
  };
  follow({ settings });
  const poll = live(signal, (reader) => reader.get(path), follow);
  // The fields are already filled, so there is no loading to show.
  poll.replaceChildren();
  const save = async () => {
    const edits = rows
      .filter((row) => row.isEdited)
      .map((row) => ({ row, text: row.control.value, value: parse(row, row.control.value) }));
    /** @type {{ settings: Settings }} */
    const { settings: current } = await request("GET", path, { signal });
    const changes = edits.filter(({ row, value }) => value !== current[row.key]);
    const body = Object.fromEntries(changes.map(({ row, value }) => [row.key, value]));
    const warnings = changes.flatMap(
      ({ row: { key }, value }) => warning(key, Number(current[key]), Number(value)) ?? [],
    );
    if (warnings.length > 0 && !(await isConfirmed(warnings))) return undefined;
    if (changes.length > 0) await request("PATCH", path, { body });
    for (const { row, text } of edits) row.isEdited = row.control.value !== text;
    refresh();
    return changes.length > 0 ? `Saved ${Object.keys(body).join(", ")}.` : "Nothing was changed.";
  };
  const fields = h("div", { class: "settings" }, ...rows.map(({ element }) => element));
  return form([fields, poll], forbidden ? muted(forbidden) : submitButton("Save changes"), save);
}

/** What a change does, if it can delete data or cannot be undone. @type {(key: string, from: number, to: number) => string | undefined} */
function warning(key, from, to) {
  if (key === "partitions" && to > from) {
    return `The number of partitions grows from ${from} to ${to}, and can never be lowered. Keys may move to other partitions, so their order is not kept across the change.`;
  }
  if (key === "keep_settled" && !to) return "Stored messages that every group has settled will be deleted.";
  /** @type {Record<string, string>} */
  const limits = {
    retention_ms: `Messages and dead letters older than ${duration(to)} will be deleted, even if unsettled.`,
    retention_bytes: `The oldest messages and dead letters beyond ${size(to)} per partition will be deleted, even if unsettled.`,
    ttl_ms: `New messages without their own TTL will be dropped if they are not consumed within ${duration(to)}.`,
    expire_idle_ms: `A group with this setting will be deleted after ${duration(to)} without a consumer, and its unsettled messages dropped.`,
  };
  // For all of these, 0 means no limit.
  return to > 0 && (from === 0 || to < from) ? limits[key] : undefined;
}

/** @type {(warnings: string[]) => Promise<boolean>} */
function isConfirmed(warnings) {
  const accept = () => {
    dialog.close("save");
  };
  const dialog = openDialog(
    "Save these changes?",
    warnings.map((text) => h("p", { class: "notice warn" }, text)),
    h("div", { class: "row actions" }, closeButton("Cancel"), button("Save anyway", accept, { class: "danger solid" })),
  );
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      resolve(dialog.returnValue === "save");
    });
  });
}

/** @type {(setting: { key: string, type: string }, text: string) => number | boolean | string} */
function parse({ key, type }, text) {
  if (type !== "integer") return type === "boolean" ? text === "true" : text;
  if (/^\s*\d{1,15}\s*$/.test(text)) return Number(text);
  throw new Error(`${key} must be a whole number of at most 15 digits.`);
}

/** @type {(key: string, value: number) => string} */
function inUnits(key, value) {
  if (!Number.isSafeInteger(value) || value <= 0) return "";
  if (key.endsWith("_ms")) return `${duration(value)}. `;
  return key.endsWith("_bytes") ? `${size(value)}. ` : "";
}
