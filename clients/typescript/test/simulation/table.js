// Reads the cases. Their file describes its format.

import { readFileSync } from "node:fs";

const TABLE = new URL("../../../../tests/clients/dispatcher-cases.txt", import.meta.url);
const UNITS_MS = { h: 3_600_000, d: 86_400_000 };
const WINDOW_MS = 500;

export function* readCases() {
  const text = readFileSync(TABLE, "utf8").replace(/^#.*\n/gm, "");
  const [defaults, ...cases] = text.split(/^case /m);
  for (const lines of cases) {
    const [title, ...rows] = lines.trim().split("\n");
    const [name, own = ""] = title.split(" | ");
    const { only = "typescript", ...settings } = splitOptions(`${defaults} ${own}`).options;
    if (only === "typescript") yield { name, settings, rows: rows.map(parseRow) };
  }
}

function parseRow(line) {
  const [, start, end, events, expected] = /^ +(\S+?)(?:\.\.(\S+))? (.*)->(.*)$/.exec(line);
  const endMs = end ? milliseconds(end) : milliseconds(start) + WINDOW_MS;
  return { line, startMs: milliseconds(start), endMs, events: expand(events), expected: expand(expected) };
}

export function milliseconds(text) {
  return text.split("+").reduce((sum, term) => sum + parseFloat(term) * (UNITS_MS[term.at(-1)] ?? 1000), 0);
}

function expand(text) {
  const items = text.split(",").filter((item) => item.trim());
  return items.flatMap((item) => {
    const [verb, subjects = "", ...rest] = item.trim().split(" ");
    const [, prefix, first, last] = /^(\D*)(\d+)\.\.(\d+)$/.exec(subjects) ?? [];
    const numbered = Array.from({ length: last - first + 1 }, (_, index) => prefix + (Number(first) + index));
    return (first ? numbered : subjects.split("/")).map((subject) => [verb, subject, ...rest].join(" ").trim());
  });
}

export function splitOptions(text) {
  const words = text.trim().split(/\s+/);
  const options = words.filter((word) => word.includes("=")).map((word) => word.split("="));
  return { words: words.filter((word) => !word.includes("=")), options: Object.fromEntries(options) };
}
