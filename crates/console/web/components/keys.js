// The keys with the largest backlogs in a fair group.

import { ApiError, topicPath } from "../lib/api.js";
import { count } from "../lib/format.js";
import { live } from "../lib/live.js";
import { may } from "../lib/session.js";
import { card, empty, figure, muted, table, userText } from "./widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { GroupView, KeysView, KeyView } from "#api" */

const TITLE = "Backlog by key";

/** Shows nothing while the group is not fair. @type {(signal: AbortSignal, topic: string, group: string) => HTMLElement} */
export function topKeys(signal, topic, group) {
  /** @type {(reader: Reader) => Promise<KeyView[] | "not fair" | "forbidden">} */
  const load = async (reader) => {
    /** @type {GroupView} */
    const { settings } = await reader.get(topicPath(topic, "groups", group));
    if (!settings.fair) return "not fair";
    if (!may("read", topic)) return "forbidden";

    /** @type {KeysView} */
    const { keys } = await reader.get(topicPath(topic, "groups", group, "keys"));
    return keys;
  };

  /** Fairness can end between the two requests, and the page itself reports a missing group. @type {(error: unknown) => "not fair"} */
  const hide = (error) => {
    if (error instanceof ApiError && [404, 409].includes(error.status)) return "not fair";
    throw error;
  };
  return live(signal, (reader) => load(reader).catch(hide), view, { isCostly: true });
}

/** @type {(keys: KeyView[] | "not fair" | "forbidden") => Child} */
function view(keys) {
  if (keys === "not fair") return undefined;
  if (keys === "forbidden") return card(TITLE, muted("Reading keys needs the read grant."));
  if (keys.length === 0) return card(TITLE, empty("No keys", "Only keys with a due or running message are listed."));

  const list = table(
    TITLE,
    [
      { title: "Key", class: "grow", cell: keyName },
      { title: "Partition", class: "number optional", cell: ({ partition }) => String(partition) },
      { title: "Backlog", class: "number", cell: ({ depth }) => count(depth) },
      { title: "Running", class: "number", cell: ({ leases }) => figure(leases) },
    ],
    keys,
    // Two keys can have the same text, if they are unreadable or not UTF-8.
    (row) => String(keys.indexOf(row)),
  );
  return card(TITLE, list, muted("The largest, without delayed messages"));
}

/** @type {(row: KeyView) => Child} */
function keyName({ key }) {
  if (key == null) return muted("unreadable");
  return key === "" ? muted("no key") : userText(key);
}
