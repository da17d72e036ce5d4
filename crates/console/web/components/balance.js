// The balance, `produced = delivered + dropped + dlq + depth`, as a stacked bar and as an equation.

import { h, svg } from "../lib/dom.js";
import { count } from "../lib/format.js";

/** @import { TopicTotals } from "#api" */

/** @typedef {Pick<TopicTotals, "produced" | "delivered" | "dropped" | "dlq" | "depth">} Balance */

/** @type {[keyof Balance, string][]} */
const PARTS = [
  ["delivered", "acked"],
  ["dropped", "dropped"],
  ["dlq", "dead-lettered"],
  ["depth", "in backlog"],
];

/** One failed message among millions must still be visible. */
const SHARE_MIN = 0.012;

/** Messages that wait for a topic's first group are in no balance. @type {(totals: TopicTotals) => number} */
export const backlogOf = ({ depth, unread = 0 }) => depth + unread;

/** @type {(parts: { name: string, value: number }[], label: string) => SVGElement} */
export function bar(parts, label) {
  const total = parts.reduce((sum, { value }) => sum + value, 0);
  const shares = parts
    .filter(({ value }) => value > 0)
    .map((part) => ({ ...part, share: Math.max(part.value / total, SHARE_MIN) }));
  const scale = 100 / shares.reduce((sum, { share }) => sum + share, 0);
  let left = 0;
  const rectangles = shares.map(({ name, share }) => {
    const x = left;
    left += share * scale;
    return svg("rect", { class: name, x: `${x.toFixed(2)}%`, width: `${(share * scale).toFixed(2)}%`, height: "100%" });
  });
  return svg("svg", { class: "bar", role: "img" }, svg("title", {}, label), rectangles);
}

/** @type {(balance: Balance) => SVGElement} */
export const balanceBar = (balance) =>
  bar(
    PARTS.map(([name]) => ({ name, value: balance[name] })),
    PARTS.map(([name, label]) => `${count(balance[name])} ${label}`).join(", "),
  );

/** The equation, which is also the bar's legend. @type {(balance: Balance) => HTMLElement} */
export function equation(balance) {
  const isBalanced = balance.produced === PARTS.reduce((sum, [name]) => sum + balance[name], 0);
  const terms = PARTS.map(([name, label], index) => [
    h("span", { class: "sign" }, index > 0 ? " + " : isBalanced ? " = " : " ≠ "),
    h("span", { class: `term ${name}` }, h("b", {}, count(balance[name])), ` ${label}`),
  ]);
  return h("p", { class: "equation" }, h("span", {}, h("b", {}, count(balance.produced)), " produced"), terms);
}
