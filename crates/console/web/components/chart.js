// A line chart of one figure over the last minutes.

import { h, svg } from "../lib/dom.js";
import { compact, duration } from "../lib/format.js";

/** @typedef {{ time: number, value: number | undefined }} Point A point without a value is a gap in the line. */

export const SPAN_MAX_MS = 300_000;
const WIDTH = 300;
const HEIGHT = 100;

/**
 * @param {{ title: string, unit: string, color: string }} series `color` is a class of the style sheet.
 * @param {Point[]} points Oldest first.
 * @returns {HTMLElement}
 */
export function chart({ title, unit, color }, points) {
  const [start, end] = [points[0]?.time ?? 0, points.at(-1)?.time ?? 0];
  const span = [30_000, 60_000, 120_000].find((span) => span >= end - start) ?? SPAN_MAX_MS;
  const peak = Math.max(0, ...points.map(({ value }) => value ?? 0));
  const top = roundUp(peak);
  /** @type {{ x: number, y: number }[][]} */
  const runs = [[]];
  for (const { time, value } of points) {
    if (value === undefined) runs.push([]);
    else runs.at(-1)?.push({ x: WIDTH * (1 - (end - time) / span), y: HEIGHT * (1 - value / top) });
  }
  const grid = [0, HEIGHT / 2, HEIGHT].map((y) => svg("line", { x2: WIDTH, y1: y, y2: y }));
  const label = `${title} over the last ${duration(span)}; the peak was ${compact(peak)}`;
  const frame = { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none" };
  const latest = points.at(-1)?.value;
  return h(
    "section",
    { class: `card chart ${color}` },
    h("h2", {}, title),
    h("p", { class: "value" }, h("b", {}, latest === undefined ? "–" : compact(latest)), ` ${unit}`),
    h(
      "div",
      { class: "plot" },
      h(
        "div",
        { class: "axis y", "aria-hidden": "true" },
        [top, top / 2, 0].map((value) => h("span", {}, compact(value))),
      ),
      svg("svg", { ...frame, role: "img", "aria-label": label }, grid, runs.map(line)),
      h(
        "div",
        { class: "axis x", "aria-hidden": "true" },
        h("span", {}, `${duration(span)} ago`),
        h("span", {}, "now"),
      ),
    ),
  );
}

/** @type {(run: { x: number, y: number }[]) => SVGElement[]} */
function line(run) {
  const [first, last] = [run[0], run.at(-1)];
  if (!first || !last) return [];
  /** @type {(points: { x: number, y: number }[]) => string} */
  const path = (points) => points.map(({ x, y }) => `${x.toFixed(1)},${y.toFixed(1)}`).join(" ");
  const floor = [last, first].map(({ x }) => ({ x, y: HEIGHT }));
  return [svg("polygon", { points: path([...run, ...floor]) }), svg("polyline", { points: path([first, ...run]) })];
}

/** A round number at or above the value, whose half is round too. @type {(value: number) => number} */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return power * ([2, 4, 6, 8].find((digit) => digit * power >= value) ?? 10);
}
