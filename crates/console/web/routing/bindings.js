// The condition of a binding, for the lists of an exchange and of a topic.

import { muted, userText } from "../components/widgets.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { contains, nameContains } from "../lib/names.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Binding, ExchangeType } from "#api" */

/** `type` is that of the binding's exchange, if it is known. @type {(binding: Binding, type?: ExchangeType) => Child} */
export function condition({ key, match }, type) {
  if (type === "direct" || type === "topic") return key ? userText(key) : muted("an empty routing key");
  if (!type && !match) return key ? userText(key) : muted("no routing key");
  if (type === "fanout" || !match) return muted("every message");

  const lines = Object.entries(match.headers).map(([name, value]) =>
    h("div", {}, userText(name), value === null ? muted(" is present") : [muted(" is "), userText(value)]),
  );
  return [muted(`${match.mode} of ${plural(lines.length, "header")}`), lines];
}

/** Whether the destination, the key or a header contains the text. @type {(search: string, binding: Binding) => boolean} */
export function bindingContains(search, { topic, exchange, key, match }) {
  const texts = [key, ...Object.entries(match?.headers ?? {}).flat()];
  return nameContains(topic ?? exchange ?? "", search) || texts.some((text) => text && contains(text, search));
}
