// The progress that a job has reported.

import { bar } from "../components/balance.js";
import { valueView } from "../components/values.js";
import { muted } from "../components/widgets.js";
import { h } from "../lib/dom.js";
import { count, percent } from "../lib/format.js";
import { fieldsOf } from "./saved.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Saved } from "./saved.js" */

/** A share from 0 to 1 and `{"done": N, "total": M}` get a bar. @type {(saved: Saved) => Child} */
export function progressView({ progress: json }) {
  if (json === undefined) return undefined;

  /** @type {unknown} */
  const value = JSON.parse(json);
  const { done, total, ...others } = fieldsOf(value);
  const isCounted = typeof done === "number" && typeof total === "number";
  const share = isCounted ? done / total : value;
  const hasBar = typeof share === "number" && share >= 0 && share <= 1;

  const text =
    hasBar && (isCounted ? `${count(share < 1 ? Math.floor(done) : done)} of ${count(total)}` : percent(share));
  return h(
    "div",
    { class: "progress", role: "group", "aria-label": "Progress" },
    h("p", {}, muted("Progress "), h("b", {}, text)),
    hasBar && shareBar(share, String(text)),
    (!hasBar || Object.keys(others).length > 0) && valueView(json),
  );
}

/** @type {(share: number, label: string) => SVGElement} */
const shareBar = (share, label) =>
  bar(
    [
      { name: "depth", value: share },
      { name: "rest", value: 1 - share },
    ],
    label,
  );
