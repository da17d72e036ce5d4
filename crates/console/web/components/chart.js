// Charts of one figure: a line over the last minutes, or a bar for each minute of the last hours.

import { h, svg } from "../lib/dom.js";
import { clock, compact, duration } from "../lib/format.js";

/** @import { Child } from "../lib/dom.js" */

/** @typedef {{ time: number, value: number | undefined }} Point A point without a value is a gap. */
/** @typedef {{ title: string, unit: string, color: string }} Series `color` is a class of the style sheet. */
/** @typedef {Series & { figure: string, isTime?: boolean }} Captioned With `isTime`, the values are milliseconds. */

export const SPAN_MAX_MS = 300_000;
export const BAR_SPAN_MAX_MS = 3 * 3_600_000;
const BAR_SPANS_MS = [15, 30, 60, 120].map((minutes) => minutes * 60_000);
const WIDTH = 300;
const HEIGHT = 100;

/**
 * @param {Series} series
 * @param {Point[]} points Oldest first.
 * @returns {HTMLElement}
 */
export function chart(series, points) {
  const [start, end] = [points[0]?.time ?? 0, points.at(-1)?.time ?? 0];
  const span = [30_000, 60_000, 120_000].find((span) => span >= end - start) ?? SPAN_MAX_MS;
  const latest = points.at(-1)?.value;

  return frame({ ...series, figure: latest === undefined ? "–" : compact(latest) }, span, points, (top) => {
    /** @type {{ x: number, y: number }[][]} */
    const runs = [[]];
    for (const { time, value } of points) {
      if (value === undefined) runs.push([]);
      else runs.at(-1)?.push({ x: WIDTH * (1 - (end - time) / span), y: HEIGHT * (1 - value / top) });
    }
    return runs.map(line);
  });
}

/**
 * @param {Captioned} series
 * @param {{ start: number, end: number, step: number }} period Nothing is known before `start`. Each bar covers a `step`.
 * @param {Point[]} points
 * @returns {HTMLElement}
 */
export function barChart(series, { start, end, step }, points) {
  const known = Math.floor(end / step) - Math.floor(start / step) + 1;
  const span = BAR_SPANS_MS.find((span) => span >= known * step) ?? BAR_SPAN_MAX_MS;
  const left = (Math.floor(end / step) + 1) * step - span;
  const width = (WIDTH * step) / span;
  const shown = points.filter(({ time }) => time >= left);

  return frame(series, span, shown, (top) =>
    shown.map(({ time, value }) => {
      if (!value) return undefined;
      // One failure beside a tall bar must still be visible.
      const height = Math.max((HEIGHT * value) / top, 1.5);
      const box = { x: (WIDTH * (time - left)) / span, y: HEIGHT - height, width: 0.8 * width, height };
      return svg("rect", box, svg("title", {}, `${clock(time)}: ${(series.isTime ? duration : compact)(value)}`));
    }),
  );
}

/** `draw` gets the value at the top of the plot. @type {(series: Captioned, span: number, points: Point[], draw: (top: number) => Child) => HTMLElement} */
function frame({ title, color, figure, unit, isTime }, span, points, draw) {
  const format = isTime ? duration : compact;
  const peak = Math.max(0, ...points.map(({ value }) => value ?? 0));
  const scale = (isTime && [86_400_000, 3_600_000, 60_000].find((length) => peak >= length)) || 1;
  const top = scale * roundUp(peak / scale);

  const grid = [0, HEIGHT / 2, HEIGHT].map((y) => svg("line", { x2: WIDTH, y1: y, y2: y }));
  const label = `${title} over the last ${duration(span)}; the peak was ${format(peak)}`;
  const box = { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none" };
  return h(
    "section",
    { class: `card chart ${color}` },
    h("h2", {}, title),
    h("p", { class: "value" }, h("b", {}, figure), ` ${unit}`),
    h(
      "div",
      { class: "plot" },
      h(
        "div",
        { class: "axis y", "aria-hidden": "true" },
        [format(top), format(top / 2), "0"].map((text) => h("span", {}, text)),
      ),
      svg("svg", { ...box, role: "img", "aria-label": label }, grid, draw(top)),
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
