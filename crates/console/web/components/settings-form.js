// Edits the settings of a topic or group. Their types and descriptions come from the node's OpenAPI document.

import { request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { duration, size } from "../lib/format.js";
import { refresh } from "../lib/live.js";
import { form, submitButton } from "./form.js";
import { field, muted } from "./widgets.js";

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
 * A form that sends only the keys that were edited, so it does not undo someone else's change of another key.
 * @param {{ path: string, settings: Settings, schema: Schema, forbidden: string | false }} options
 * @returns {HTMLElement}
 */
export function settingsForm({ path, settings, schema, forbidden }) {
  const ordered = Object.entries(schema).sort(([one], [other]) => Number(FIRST.test(other)) - Number(FIRST.test(one)));
  const rows = ordered.flatMap(([key, { type, description, enum: names }]) => {
    if (!(key in settings)) return [];
    const [saved, choices] = [String(settings[key]), type === "boolean" ? ["true", "false"] : names];
    const options = choices?.map((choice) => h("option", { selected: choice === saved }, choice));
    const control = options
      ? h("select", {}, options)
      : h("input", { value: saved, inputmode: "numeric", required: true });
    control.disabled = Boolean(forbidden);
    const meaning = h("b");
    (control.oninput = () => (meaning.textContent = inUnits(key, Number(control.value))))();
    const element = field(key, control, [meaning, description.replaceAll("`", "").replace(/ Accepts .*/, "")]);
    return { key, type, saved, control, element };
  });
  const save = async () => {
    const edits = rows
      .filter((row) => row.control.value !== row.saved)
      .map((row) => ({ row, text: row.control.value }));
    if (edits.length === 0) return "Nothing was changed.";
    const body = Object.fromEntries(edits.map(({ row, text }) => [row.key, parse(row, text)]));
    await request("PATCH", path, { body });
    for (const { row, text } of edits) row.saved = text;
    refresh();
    return `Saved ${Object.keys(body).join(", ")}.`;
  };
  const fields = h("div", { class: "settings" }, ...rows.map(({ element }) => element));
  return form(fields, forbidden ? muted(forbidden) : submitButton("Save changes"), save);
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
