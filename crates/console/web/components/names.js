// The names of topics and exchanges, as their users wrote them.

import { h } from "../lib/dom.js";
import { parseName } from "../lib/names.js";
import { exchangeUrl, topicUrl } from "../lib/urls.js";

/** @import { Child } from "../lib/dom.js" */

/** A name with its vhost. The tooltip has the stored name. @type {(stored: string) => Child} */
export function nameLabel(stored) {
  const { name, vhost } = parseName(stored);
  if (name === stored) return stored;

  return h(
    "span",
    { class: "name", title: stored },
    h("bdi", {}, name),
    vhost && [" ", h("span", { class: "vhost" }, "vhost ", h("bdi", {}, vhost))],
  );
}

/** A link to a topic, or to one of its pages. @type {(topic: string, ...rest: string[]) => HTMLElement} */
export const topicLink = (topic, ...rest) => h("a", { href: topicUrl(topic, ...rest) }, nameLabel(topic));

/** @type {(exchange: string) => HTMLElement} */
export const exchangeLink = (exchange) => h("a", { href: exchangeUrl(exchange) }, nameLabel(exchange));

/** The name for commands and the API, if it differs from the one that is shown. @type {(stored: string) => [string, Child] | false} */
export const storedNameFact = (stored) =>
  parseName(stored).name !== stored && ["Stored name", h("code", { class: "stored" }, stored)];
