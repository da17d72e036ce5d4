// Numbers, sizes, times and users' text, as people read them.

const exact = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const rounded = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });
const zoned = new Intl.DateTimeFormat("en-US", { timeZoneName: "short" });

/** @type {(value: number) => string} */
export const count = (value) => exact.format(value);

/** Three significant digits, such as `12.3K`. @type {(value: number) => string} */
export const compact = (value) => rounded.format(Math.round(value * 10) / 10);

/** @type {(value: number, noun: string) => string} */
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** A share from 0 to 1. It is 0 % or 100 % only if it is exactly that. @type {(share: number) => string} */
export function percent(share) {
  if (share > 0 && share < 0.01) return "< 1 %";
  return `${share < 1 ? Math.min(Math.round(100 * share), 99) : 100} %`;
}

/** @type {(bytes: number) => string} */
export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  const power = Math.floor(Math.log2(Math.max(bytes, 1)) / 10);
  const value = bytes / 1024 ** power;
  return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${units[power] ?? ""}`;
}

/** @type {(ms: number) => string} */
export function duration(ms) {
  /** @type {[number, string][]} */
  const units = [
    [86_400_000, "d"],
    [3_600_000, "h"],
    [60_000, "min"],
    [1000, "s"],
  ];
  const [length, unit] = units.find(([length]) => ms >= length) ?? [1, "ms"];
  return `${Number((ms / length).toFixed(ms < 10 * length ? 1 : 0))} ${unit}`;
}

/** The local time as `2030-01-31 23:59:59.999`. @type {(ms: number) => string} */
function local(ms) {
  const shifted = new Date(ms - new Date(ms).getTimezoneOffset() * 60_000);
  return shifted.toISOString().slice(0, -1).replace("T", " ");
}

/** The browser's time zone at that time, such as `UTC` or `GMT+1`. @type {(ms: number) => string} */
const zone = (ms) => zoned.formatToParts(ms).find(({ type }) => type === "timeZoneName")?.value ?? "";

/** @type {(ms: number) => string} */
export const dateTime = (ms) => `${local(ms).slice(0, -4)} ${zone(ms)}`;

/** @type {(ms: number) => string} */
export const clock = (ms) => dateTime(ms).slice(11);

/** @type {(ms: number) => string} */
export const preciseClock = (ms) => `${local(ms).slice(11)} ${zone(ms)}`;

/** A message's position, as the command line writes it. @type {(partition: number, sequence: number) => string} */
export const position = (partition, sequence) => `${partition}:${sequence}`;

/** A name from the API, such as `lease_expired`, with spaces. @type {(name: string) => string} */
export const words = (name) => name.replaceAll("_", " ");

/** @type {(text: string) => string} */
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

const LINE_MAX = 200;

/** The first line that is not blank, cut to a length that suits a list. @type {(text: string) => string} */
export function firstLine(text) {
  const characters = [...(text.trimStart().split(/[\r\n]/, 1)[0] ?? "").trimEnd()];
  return characters.length > LINE_MAX ? `${characters.slice(0, LINE_MAX - 1).join("")}…` : characters.join("");
}

/**
 * Escapes the characters that are invisible or reorder the text around them. Tabs and line ends stay.
 * @type {(text: string) => string}
 */
export const readable = (text) => text.replace(/(?!\t|\r?\n)[\p{Cc}\p{Bidi_Control}\ufeff]/gu, codeOf);

/** Like `readable`, but for a name: it also escapes tabs, line ends and spaces without width. @type {(text: string) => string} */
export const oneLine = (text) => readable(text).replace(/[\t\r\n\u200b\u2028\u2029\u2060]/g, codeOf);

/** @type {(character: string) => string} */
const codeOf = (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;
