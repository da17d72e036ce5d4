// The bindings through which exchanges copy messages into a topic.

import { exchangeLink } from "../components/names.js";
import { topicFrame } from "../components/topic-frame.js";
import { card, empty, table, tokenPager } from "../components/widgets.js";
import { topicPath } from "../lib/api.js";
import { live } from "../lib/live.js";
import { readPage } from "../lib/paging.js";
import { condition } from "../routing/bindings.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { IncomingBinding } from "#api" */
/** @import { Route } from "../lib/urls.js" */

/** @type {(route: Route) => Child} */
export function bindingsPage({ signal, topic, query }) {
  const token = query.get("page_token") ?? undefined;
  const list = { path: topicPath(topic, "bindings"), member: "bindings", token };

  /** @type {(page: { rows: IncomingBinding[], next: string }) => Child} */
  const view = ({ rows, next }) => {
    const bindings = table(
      "Incoming bindings",
      [
        { title: "Exchange", cell: ({ source }) => exchangeLink(source) },
        { title: "Matches", cell: (binding) => condition(binding) },
      ],
      rows,
      (binding) => JSON.stringify(binding),
    );
    const none = empty("No bindings", "To route messages to this topic, add a binding on the page of an exchange.");
    return card("Incoming bindings", [rows.length > 0 ? bindings : none, tokenPager(token, next)]);
  };
  return topicFrame(
    topic,
    "Bindings",
    live(signal, (reader) => readPage(reader, list), view),
  );
}
