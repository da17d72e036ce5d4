// Edits the settings of a topic or group. Their types and descriptions come from the node's OpenAPI document.

import { ApiError, request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { duration, plural, readable, size } from "../lib/format.js";
import { live, refresh } from "../lib/live.js";
import { closeButton, failure, form, openDialog, submitButton } from "./form.js";
import { badge, button, field, muted, warningLines } from "./widgets.js";

/** @import { Reader } from "../lib/live.js" */
/** @import { TopicView } from "#api" */

/** @typedef {Record<string, { type: string, description: string, enum?: string[] }>} Schema */
/** @typedef {{ components: { schemas: Record<"ChangeTopic" | "GroupSettings", { properties: Schema }> } }} OpenApi */
/** @typedef {number | boolean | string | null} Value `null` unsets a setting. */
/** @typedef {{ settings: Record<string, unknown>, sources?: TopicView["sources"], depth?: number }} Configured A topic or a group. */

/** The settings that are changed most often come first, and the others follow by name. */
const FIRST =
  /^(partitions|retention_.*|lease_ms|max_attempts|order|retry_.*|rate_.*|max_leases.*|fair|key_interval_ms)$/;

/** The queue settings that a topic can gain, but does not list while they are unset. */
const OPTIONAL = /^(max_ready|dead_letter_.*)$/;
/** Stands for an empty text, because an empty field means "unset". */
const EMPTY = '""';

export const DECLARED =
  "If the task's code declares a value, your change lasts until a deploy changes that value in the code.";

/** @type {Record<string, string>} */
const SOURCES = {
  group: "set on the group",
  topic: "set on the topic",
  cluster: "cluster default",
  preset: "from the preset",
  stored: "from before the upgrade",
};

/** @type {OpenApi | undefined} */
let openApi;

/**
 * The descriptions of the settings in each scope. `inherited` has the group settings that a topic can also set.
 * @type {(reader: Reader) => Promise<{ topic: Schema, group: Schema, inherited: Schema }>}
 */
export async function loadSchemas(reader) {
  openApi ??= /** @type {OpenApi} */ (await reader.get("v1/openapi.json"));
  const { ChangeTopic, GroupSettings } = openApi.components.schemas;
  const own = Object.entries(ChangeTopic.properties).filter(([key]) => !(key in GroupSettings.properties));
  // A group's type is fixed when it is created.
  const changeable = Object.entries(GroupSettings.properties).filter(([key]) => key !== "type");
  const inherited = changeable.filter(([key]) => key !== "keep_latest");
  return {
    topic: Object.fromEntries(own),
    group: Object.fromEntries(changeable),
    inherited: Object.fromEntries(inherited),
  };
}

/**
 * A form that sends only the keys that were edited, so it does not undo someone else's change of another key. The other
 * fields follow the node.
 * @param {object} options
 * @param {AbortSignal} options.signal
 * @param {string} options.path
 * @param {"topic" | "group"} options.level
 * @param {Configured} options.initial
 * @param {Schema} options.schema
 * @param {string | false} options.forbidden
 * @param {boolean} options.isTask Whether a worker's code may declare these settings.
 * @param {HTMLElement} [options.actions] Shown beside the button that saves.
 * @returns {HTMLElement}
 */
export function settingsForm({ signal, path, level, initial, schema, forbidden, isTask, actions }) {
  const rows = Object.entries(schema)
    .filter(([key]) => key in initial.settings || (OPTIONAL.test(key) && "overflow" in initial.settings))
    .sort(([one], [other]) => Number(FIRST.test(other)) - Number(FIRST.test(one)))
    .map(([key, property]) => new Row(key, property, { level, disabled: Boolean(forbidden) }));

  /** @type {(current: Configured) => undefined} */
  const follow = (current) => {
    for (const row of rows) row.follow(current);
  };
  follow(initial);
  const poll = live(signal, (reader) => reader.get(path), follow);
  // The fields are already filled, so there is no loading to show.
  poll.replaceChildren();

  const send = async () => {
    const edits = rows
      .filter((row) => row.isEdited)
      .map((row) => ({ row, text: row.control.value, value: row.parse() }));
    /** @type {Configured} */
    const current = await request("GET", path, { signal });
    const changes = edits.filter(({ row, value }) => row.isChangedBy(value, current));

    const risks = changes.flatMap(({ row, value }) => warning(row.key, value, current) ?? []);
    if (risks.length > 0 && !(await isConfirmed(risks))) return undefined;

    const body = Object.fromEntries(changes.map(({ row, value }) => [row.key, value]));
    /** @type {{ warnings?: string[] }} */
    const { warnings = [] } = changes.length > 0 ? await request("PATCH", path, { body }) : {};
    for (const { row, text } of edits) row.isEdited = row.control.value !== text;
    refresh();

    if (changes.length === 0) return "Nothing was changed.";
    return [`Saved ${Object.keys(body).join(", ")}.`, warningLines(warnings)];
  };
  const save = async () => {
    for (const row of rows) row.mark();
    try {
      return await send();
    } catch (error) {
      const refused = refusedRow(rows, error);
      if (!refused) throw error;
      refused.mark(error);
      return undefined;
    }
  };
  const fields = h("div", { class: "settings" }, ...rows.map(({ element }) => element));
  const note = isTask && h("p", { class: "notice info" }, DECLARED);
  return form([note, fields, poll], forbidden ? muted(forbidden) : [actions, submitButton("Save changes")], save);
}

/** The edited setting that a refusal names first. It only decides where the text appears. @type {(rows: Row[], error: unknown) => Row | undefined} */
function refusedRow(rows, error) {
  if (!(error instanceof Error) || (error instanceof ApiError && error.isTemporary)) return undefined;
  return error.message.split(/\W+/).flatMap((word) => rows.filter(({ key, isEdited }) => isEdited && key === word))[0];
}

/** The field of one setting, with its source. An empty field stands for "unset". */
class Row {
  isEdited = false;
  #meaning = h("b");
  #source = badge("");
  #unset = button("Unset", () => {
    this.control.value = "";
    this.control.focus();
    this.control.dispatchEvent(new Event("input", { bubbles: true }));
  });
  #error = h("div", { role: "alert", hidden: true });

  /**
   * @param {string} key
   * @param {Schema[string]} property
   * @param {{ level: string, disabled: boolean }} options
   */
  constructor(key, { type, description, enum: names }, { level, disabled }) {
    this.key = key;
    this.type = type;
    this.level = level;

    const choices = type === "boolean" ? ["true", "false"] : names;
    const options = choices?.map((choice) => h("option", {}, choice));
    this.control = options
      ? h("select", { disabled }, h("option", { value: "", hidden: true }, "unset"), options)
      : h("input", { disabled, required: key === "partitions", placeholder: "unset", spellcheck: "false" });
    this.control.oninput = this.#edit.bind(this);
    this.#unset.title = `Unset ${key}`;

    this.element = field(key, this.control, [
      this.#meaning,
      withoutMarkdown(description).replace(/ Accepts .*/, ""),
      type === "string" && !names && ` Enter ${EMPTY} for an empty one.`,
    ]);
    this.control.after(h("div", { class: "row small source" }, this.#source, this.#unset), this.#error);
  }

  /** @type {(current: Configured) => void} */
  follow(current) {
    if (this.isEdited) return;

    const source = current.sources?.[this.key] ?? "";
    const isOwn = this.#isOwn(current);
    this.#showSource(SOURCES[source] ?? source, isOwn ? "info" : "plain");
    this.#unset.hidden = !source || !isOwn || this.control.disabled || this.control.required;

    const value = /** @type {Value} */ (current.settings[this.key]);
    const text = value === "" ? EMPTY : String(value ?? "");
    if (this.control.value !== text) this.control.value = text;
    this.#meaning.textContent = inUnits(this.key, Number(text));
  }

  /** Shows an error at the field, or without one removes it. @type {(error?: unknown) => void} */
  mark(error) {
    this.#error.hidden = !error;
    this.control.ariaInvalid = error ? "true" : null;
    this.#error.replaceChildren(error ? failure(error) : "");
    if (!error) return;

    this.control.focus();
    this.element.scrollIntoView({ block: "center" });
  }

  /** A value with a unit stays text, which the node parses. @returns {Value} */
  parse() {
    const text = this.control.value.trim();
    if (!text) return null;
    if (text === EMPTY) return "";
    if (this.type !== "integer") return this.type === "boolean" ? text === "true" : text;
    if (/^\d{1,15}$/.test(text)) return Number(text);
    if (/_(ms|bytes)$/.test(this.key)) return text;
    throw new Error(`${this.key} must be a whole number of at most 15 digits.`);
  }

  /** Entering the inherited value is a change too: it sets it. @type {(value: Value, current: Configured) => boolean} */
  isChangedBy(value, current) {
    return this.#isOwn(current) ? value !== current.settings[this.key] : value !== null;
  }

  /** @type {(current: Configured) => boolean} */
  #isOwn({ settings, sources }) {
    return this.key in settings && [this.level, "stored", undefined].includes(sources?.[this.key]);
  }

  /** @returns {void} */
  #edit() {
    this.isEdited = true;
    this.mark();
    this.#showSource("not saved", "warn");
    this.#meaning.textContent = inUnits(this.key, Number(this.control.value));
  }

  /** @type {(text: string, tone: string) => void} */
  #showSource(text, tone) {
    this.#source.textContent = text;
    this.#source.className = `badge ${tone}`;
    this.#source.hidden = !text;
  }
}

/** What a change does, if it can delete data or cannot be undone. @type {(key: string, to: Value, current: Configured) => string | undefined} */
function warning(key, to, { settings, sources, depth = 0 }) {
  const from = Number(settings[key]);
  if (key === "partitions" && Number(to) > from) {
    return `The number of partitions grows from ${from} to ${Number(to)}, and can never be lowered. Keys may move to other partitions, so their order is not kept across the change.`;
  }

  const evicts = settings.overflow === "evict" && key.startsWith("max_ready") && to !== null && !(Number(to) >= from);
  if (evicts || (key === "overflow" && to === "evict"))
    return "The oldest pending messages beyond the limit will be removed.";
  if (key === "max_ready_bytes" && to === null) return "max_ready_bytes can never be set again on this topic.";
  if (key === "auto_delete" && to) return "The topic and its messages will be deleted when its last consumer ends.";
  if (key === "keep_latest" && to && !settings.keep_latest)
    return `Only the latest waiting message of each key will be kept, and the others dropped. This includes the backlog of ${plural(depth, "message")}.`;

  const limit = typeof to === "number" ? (key.endsWith("_ms") ? duration : size)(to) : readable(String(to));
  /** @type {Record<string, string>} */
  const effects = {
    keep_settled: "Stored messages that every group has settled will be deleted.",
    retention_ms: `Messages and dead letters older than ${limit} will be deleted, even if unsettled.`,
    retention_bytes: `The oldest messages and dead letters beyond ${limit} per partition will be deleted, even if unsettled.`,
    ttl_ms: `New messages without their own TTL will be dropped if they are not consumed within ${limit}.`,
    dead_letter_retention_ms: `Dead letters older than ${limit} will be deleted, even if unsettled.`,
    delete_idle_ms: `The topic and its messages will be deleted after ${limit} without a consumer.`,
    expire_idle_ms: `A group with this setting will be deleted after ${limit} without a consumer, and its unsettled messages dropped.`,
  };
  const effect = effects[key];
  if (to === null)
    return effect && `${key} will take its inherited value. If that is stricter, messages may be deleted.`;
  if (typeof to === "boolean") return to ? undefined : effect;

  // For all limits, 0 means none. A default may spare unsettled messages, so even a higher limit can delete some.
  const isDefault = ["preset", "cluster"].includes(sources?.[key] ?? "");
  const mayDelete = typeof to === "string" ? /[1-9]/.test(to) : to > 0 && (!from || to < from || isDefault);
  return mayDelete ? effect : undefined;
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

/** @type {(description: string) => string} */
const withoutMarkdown = (description) => description.replaceAll("`", "").replace(/\[([^\]]+)\]\([^)]+\)/g, "$1");

/** @type {(key: string, value: number) => string} */
function inUnits(key, value) {
  if (!Number.isSafeInteger(value) || value <= 0) return "";
  if (key.endsWith("_ms")) return `${duration(value)}. `;
  return key.endsWith("_bytes") ? `${size(value)}. ` : "";
}
