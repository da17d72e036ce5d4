// A payload's bytes as text, JSON and hexadecimal.

/** @type {(base64: string) => Uint8Array} */
export const fromBase64 = (base64) => Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));

/** The Base64 of a text's UTF-8. @type {(text: string) => string} */
export const toBase64 = (text) =>
  btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));

/**
 * Decodes UTF-8. A character that the end of a preview cuts in two is left out.
 * @param {Uint8Array} bytes
 * @param {{ isCut: boolean }} options
 * @returns {{ text: string, isValid: boolean }}
 */
export function decode(bytes, { isCut }) {
  /** @type {(fatal: boolean) => string} */
  const run = (fatal) => new TextDecoder("utf-8", { fatal, ignoreBOM: true }).decode(bytes, { stream: isCut });
  try {
    return { text: run(true), isValid: true };
  } catch {
    return { text: run(false), isValid: false };
  }
}

/**
 * Indents JSON. Returns `undefined` for other text, or if it takes too many lines. It copies the tokens, because parsing
 * and printing would round large numbers and drop repeated keys.
 * @type {(text: string, linesMax: number) => string | undefined}
 */
export function indentJson(text, linesMax) {
  try {
    JSON.parse(text);
  } catch {
    return undefined;
  }

  let depth = 0;
  let lines = 1;
  const line = () => (++lines > linesMax ? "" : `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`);
  const indented = text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;
    if (token === "{" || token === "[" || token === ",") return token + line();
    if (token === "}" || token === "]") return line() + token;
    if (token === ":") return ": ";
    return token.startsWith('"') ? token : token.replace(/\s/g, "");
  });
  return lines > linesMax ? undefined : indented;
}

/**
 * The source text of each member's value in a valid JSON object. Parsing would round large numbers, and move the names
 * that are numbers to the front.
 * @type {(json: string) => Map<string, string>}
 */
export function memberSources(json) {
  /** @type {Map<string, string>} */
  const members = new Map();
  let depth = 0;
  let previous = "";
  let member;
  for (const { 0: token, index } of json.matchAll(/"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]/g)) {
    if (depth === 1 && member && (token === "," || token === "}"))
      members.set(member.name, json.slice(member.start, index).trim());
    if (depth === 1 && token === ":") member = { name: String(JSON.parse(previous)), start: index + 1 };
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;
    previous = token;
  }
  return members;
}

/** @type {(bytes: Uint8Array) => string} */
export const hex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

/** Lines of an offset, 16 bytes and their ASCII characters. @type {(bytes: Uint8Array) => string} */
export function hexDump(bytes) {
  const lines = [];
  for (let offset = 0; offset < bytes.length; offset += 16) {
    const row = bytes.subarray(offset, offset + 16);
    const ascii = String.fromCharCode(...row).replace(/[^ -~]/g, ".");
    lines.push(`${offset.toString(16).padStart(8, "0")}  ${hex(row).padEnd(47)}  ${ascii}`);
  }
  return lines.join("\n");
}

/** Keeps the output of deeply nested JSON linear in its size. */
const INDENT_MAX = 20;
