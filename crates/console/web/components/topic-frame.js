// The heading and tabs that all pages of a topic share.

import { publishDialog } from "../jobs/publish.js";
import { h } from "../lib/dom.js";
import { needs } from "../lib/session.js";
import { isDeadLetterTopic, topicUrl } from "../lib/urls.js";
import { nameLabel } from "./names.js";
import { button, heading } from "./widgets.js";

/** @import { Child, Children } from "../lib/dom.js" */

/** @type {[string, string[]][]} */
const TABS = [
  ["Groups", []],
  ["Jobs", ["jobs"]],
  ["Messages", ["messages"]],
  ["Dead letters", ["dead-letters"]],
  ["Bindings", ["bindings"]],
  ["Schedules", ["schedules"]],
  ["Settings", ["settings"]],
  ["Snippets", ["snippets"]],
];

/** @type {(topic: string, tab: string, ...content: Children) => Child} */
export function topicFrame(topic, tab, ...content) {
  const isOwn = !isDeadLetterTopic(topic);
  const tabs = TABS.filter(([label]) => isOwn || ["Groups", "Messages"].includes(label)).map(([label, path]) =>
    h("a", { href: topicUrl(topic, ...path), "aria-current": label === tab && "page" }, label),
  );
  const attributes = { class: "primary", ...needs("produce", topic) };
  const actions = isOwn && button("Publish a message", publishDialog.bind(null, topic), attributes);
  const top = heading(nameLabel(topic), { trail: [["Topics", "#/topics"]], actions, topic });
  return [top, h("nav", { class: "tabs", "aria-label": "Topic" }, tabs), content];
}

/** The heading of a page below one of a topic's tabs. @type {(title: string, topic: string, tab: string, actions?: Child) => Child} */
export function detailHeading(title, topic, tab, actions) {
  const path = TABS.find(([label]) => label === tab)?.[1] ?? [];
  /** @type {[Child, string][]} */
  const trail = [
    ["Topics", "#/topics"],
    [nameLabel(topic), topicUrl(topic)],
    [tab, topicUrl(topic, ...path)],
  ];
  return heading(title, { trail, actions, topic });
}
