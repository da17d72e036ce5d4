// A topic's first tab: its size, its groups and its children.

import { newGroupButton } from "../components/create.js";
import { attempts, groupFigures, groupState } from "../components/group.js";
import { storedNameFact, topicLink } from "../components/names.js";
import { topicFrame } from "../components/topic-frame.js";
import { removalButtons } from "../components/topic-removal.js";
import { holdNotices, loadHolds } from "../components/waiting.js";
import { card, empty, facts, figure, muted, pager, table, userText } from "../components/widgets.js";
import { groupButtons } from "../jobs/limits.js";
import { deadLetterGroupPath, topicPath, unlessMissing } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, duration, size } from "../lib/format.js";
import { live } from "../lib/live.js";
import { rate } from "../lib/rates.js";
import { identity, owners } from "../lib/session.js";
import { isDeadLetterTopic, pageIn, topicUrl, withQuery } from "../lib/urls.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { ChildView, GroupView, TopicPartitionView, TopicView } from "#api" */
/** @import { Route } from "../lib/urls.js" */

const GROUPS_PER_PAGE = 10;

/** @type {(route: Route) => Child} */
export function topicPage({ signal, topic, query }) {
  const page = pageIn(query);
  const content = live(
    signal,
    async (reader) => {
      /** @type {TopicView} */
      const about = await reader.get(topicPath(topic));
      owners.set(topic, about.owner);
      /** @type {{ groups: GroupView[] }} */
      const { groups } = await reader.get(topicPath(topic, "groups"));
      /** @type {{ children: ChildView[] }} */
      const { children } = about.children ? await reader.get(topicPath(topic, "children")) : { children: [] };
      /** @type {GroupView | undefined} */
      const dead = isDeadLetterTopic(topic) ? undefined : await unlessMissing(reader.get(deadLetterGroupPath(topic)));
      return { about, groups, children, deadLetters: dead?.depth ?? 0, holds: await loadHolds(reader, topic) };
    },
    ({ about, groups, children, deadLetters, holds }) => [
      holdNotices(topic, holds),
      card("Topic", description(about), !isDeadLetterTopic(topic) && removalButtons(about, groups, deadLetters)),
      groups.length === 0 &&
        h("div", { class: "card" }, empty("No group reads this topic", "The first consumer creates its group.")),
      groups
        .slice((page - 1) * GROUPS_PER_PAGE, page * GROUPS_PER_PAGE)
        .map((group) =>
          card(
            ["Group ", h("a", { href: topicUrl(topic, "groups", group.group) }, group.group)],
            groupFigures(topic, group),
            [groupState(group), groupButtons(topic, group)],
          ),
        ),
      pager({ page, size: GROUPS_PER_PAGE, total: groups.length }, (page) => withQuery({ page })),
      h("div", { class: "row" }, newGroupButton(topic, about.owner === identity.name)),
      children.length > 0 && card("Children", childTable(children)),
    ],
  );
  return topicFrame(topic, "Groups", content);
}

/** @type {(topic: TopicView) => Child} */
function description(topic) {
  const { name, partition_stats: partitions, preset, unread, retention_ms, schema_version = 0, owner, parent } = topic;
  /** @type {(value: (partition: TopicPartitionView) => number) => number} */
  const sum = (value) => partitions.reduce((total, partition) => total + value(partition), 0);
  const published = sum((partition) => partition.last_seq);

  return facts(
    ["Published", count(published)],
    ["Published/s", rate(`${name} stored`, published)],
    ["Retained", count(sum((partition) => partition.last_seq + 1 - partition.first_seq))],
    unread !== undefined && ["Unread", count(unread)],
    ["Size", size(sum((partition) => partition.size_bytes))],
    topic.max_priority ? ["Priorities", `0 to ${topic.max_priority}`] : ["Partitions", count(partitions.length)],
    preset !== undefined && ["Preset", preset],
    ["Attempts", attempts(topic)],
    ["Retention", retention_ms ? duration(retention_ms) : "forever"],
    schema_version > 0 && ["Schema", `version ${count(schema_version)}`],
    topic.shard !== undefined && ["Shard", String(topic.shard)],
    owner != null && ["Owner", userText(owner)],
    parent != null && ["Parent", topicLink(parent)],
    storedNameFact(name),
  );
}

/** @type {(children: ChildView[]) => Child} */
const childTable = (children) =>
  table(
    "Children",
    [
      { title: "Topic", cell: ({ name }) => topicLink(name) },
      { title: "Delay", class: "number", cell: ({ delay_ms }) => (delay_ms ? duration(delay_ms) : muted("none")) },
      { title: "Lag in messages", class: "number", cell: (child) => figure(child.lag_messages) },
    ],
    children,
    (child) => child.name,
  );
