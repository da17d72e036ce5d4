// Converts between the stored name of a topic or exchange and the name that an AMQP client wrote. `my jobs` in the
// vhost `shop` is stored as `@shop:my~20jobs`. Requests, addresses and commands always use the stored name.

import { decode } from "./bytes.js";
import { oneLine } from "./format.js";

const STORED = /^(?<deadLetters>\$dlq\.)?(?:@(?<vhost>[^:]*):)?(?<name>.*?)(?:~~(?<hash>[\da-f]{32}))?$/s;
/** Enough of a hash to tell two long names apart. */
const HASH_DIGITS = 8;
const RIGHT_TO_LEFT = /[\u0590-\u08ff\ufb1d-\ufefc\u{10800}-\u{10fff}\u{1e800}-\u{1efff}]/u;

/**
 * The parts of a stored name, safe to show. `vhost` is absent for the vhost `/`.
 * @type {(stored: string) => { name: string, vhost?: string }}
 */
export function parseName(stored) {
  const { deadLetters = "", vhost, name = "", hash } = STORED.exec(stored)?.groups ?? {};
  // The hash replaces the end of a long name, and can cut an escape in two.
  const text = hash
    ? `${unescaped(name.replace(/~[\dA-F]?$/, ""), true)}…${hash.slice(0, HASH_DIGITS)}`
    : unescaped(name, false);

  if (!text || vhost === "") return { name: oneLine(stored) };
  return { name: oneLine(deadLetters + text), vhost: vhost && oneLine(unescaped(vhost, false)) };
}

/** A name for a title or a sentence, where it cannot have an element of its own. @type {(stored: string) => string} */
export function nameText(stored) {
  const { name, vhost } = parseName(stored);
  return vhost ? `${isolated(name)} (vhost ${isolated(vhost)})` : isolated(name);
}

/** As `nameText`, for a name that is stored as it was written, such as a schedule's. @type {(name: string) => string} */
export const plainName = (name) => isolated(oneLine(name));

/** A group, `topic/group`, or a link, `parent->child`. @type {(path: string) => string} */
export const pathText = (path) =>
  path.includes("/") ? path.replace(/^[^/]*/, nameText) : path.split("->").map(nameText).join(" → ");

/** Whether a name contains the text, as it is stored or as it is shown. @type {(stored: string, search: string) => boolean} */
export const nameContains = (stored, search) => contains(stored, search) || contains(nameText(stored), search);

/** @type {(text: string, search: string) => boolean} */
export const contains = (text, search) => text.toLowerCase().includes(search.toLowerCase());

/**
 * The stored form of a name that a user typed. Text that already has that form is returned as it is.
 * @type {(text: string, vhost: string) => string}
 */
export function storedName(text, vhost) {
  if (/^[\w.@:~-]*$/.test(text) && /^@.*:|~[\dA-F]{2}|~~/.test(text)) return text;

  const prefix = ["", "/"].includes(vhost) ? "" : `@${escaped(vhost, /[^\w.@-]/gu)}:`;
  return prefix + escaped(text, /^@|[^\w.@:-]/gu);
}

/** @type {(text: string, special: RegExp) => string} */
const escaped = (text, special) =>
  text.replace(special, (character) =>
    Array.from(new TextEncoder().encode(character), (byte) => `~${byte.toString(16).padStart(2, "0")}`)
      .join("")
      .toUpperCase(),
  );

/** A name that is not UTF-8 keeps its escapes. @type {(stored: string, isCut: boolean) => string} */
function unescaped(stored, isCut) {
  if (!stored.includes("~")) return stored;

  const bytes = Uint8Array.from(stored.match(/~[\dA-F]{2}|./gs) ?? [], (token) =>
    token.length === 1 ? token.charCodeAt(0) : parseInt(token.slice(1), 16),
  );
  const { text, isValid } = decode(bytes, { isCut });
  return isValid ? text : stored;
}

/** Keeps right-to-left text from reordering the words around it. @type {(text: string) => string} */
const isolated = (text) => (RIGHT_TO_LEFT.test(text) ? `\u2068${text}\u2069` : text);
