// One consumer group: its figures, consumers, backlog by partition, and settings.

import { groupFigures } from "../components/group.js";
import { loadSchemas, settingsForm } from "../components/settings-form.js";
import { detailHeading } from "../components/topic-frame.js";
import { card, empty, figure, muted, table } from "../components/widgets.js";
import { topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, position, size } from "../lib/format.js";
import { live } from "../lib/live.js";
import { identity } from "../lib/session.js";
import { topicUrl } from "../lib/urls.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { Group } from "../lib/types.js" */
/** @import { Route } from "../lib/urls.js" */

const ROWS_MAX = 16;

/** @type {(route: Route) => Child} */
export function groupPage({ signal, topic, group }) {
  const path = topicPath(topic, "groups", group);
  /** @type {(reader: Reader) => Promise<Group>} */
  const load = (reader) => reader.get(path);
  const figures = live(signal, load, (group) => [
    card("Balance", groupFigures(group)),
    h("div", { class: "columns" }, consumers(group), backlog(topic, group)),
  ]);
  const forbidden = !identity.admin && "Changing a group needs the admin grant.";
  const settings = live(
    signal,
    async (reader) => ({ settings: (await load(reader)).settings, schema: (await loadSchemas(reader)).group }),
    (found) => card("Settings", settingsForm({ signal, path, forbidden, ...found })),
    { once: true },
  );
  return [detailHeading(`Group ${group}`, topic, "Groups"), figures, settings];
}

/** @type {(total: number) => Child} */
const cutNote = (total) => total > ROWS_MAX && muted(`The top ${count(ROWS_MAX)} of ${count(total)}`);

/** @type {(group: Group) => HTMLElement} */
function consumers({ members }) {
  const none = empty(
    "No connected consumers",
    "HTTP and SQS consumers hold leases without a connection, and are not listed.",
  );
  const list = table(
    "Consumers",
    [
      { title: "Consumer", cell: ({ member }) => h("code", {}, member) },
      { title: "Messages held", class: "number", cell: (member) => figure(member.held_messages) },
      { title: "Size", class: "number", cell: (member) => size(member.held_bytes) },
    ],
    members.toSorted((one, other) => other.held_messages - one.held_messages).slice(0, ROWS_MAX),
    ({ member }) => member,
  );
  return card("Consumers", members.length ? list : none, cutNote(members.length));
}

/** @type {(topic: string, group: Group) => HTMLElement} */
function backlog(topic, { partitions }) {
  const behind = partitions.filter(({ depth }) => depth > 0).sort((one, other) => other.depth - one.depth);
  const list = table(
    "Backlog by partition",
    [
      { title: "Partition", cell: ({ partition }) => String(partition) },
      { title: "Backlog", class: "number", cell: ({ depth }) => count(depth) },
      {
        title: "First unsettled",
        class: "number",
        cell: ({ partition, floor }) =>
          h("a", { href: topicUrl(topic, "messages", partition, floor) }, position(partition, floor)),
      },
    ],
    behind.slice(0, ROWS_MAX),
    ({ partition }) => String(partition),
  );
  const none = empty("No backlog", "This group has settled every message.");
  return card("Backlog by partition", behind.length ? list : none, cutNote(behind.length));
}
