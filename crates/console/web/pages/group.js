// One consumer group: its figures, consumers, backlog by partition and key, partition owners, and settings.

import { groupFigures, groupState } from "../components/group.js";
import { topKeys } from "../components/keys.js";
import { loadSchemas, settingsForm } from "../components/settings-form.js";
import { detailHeading } from "../components/topic-frame.js";
import { holdNotices, loadHolds } from "../components/waiting.js";
import { badge, card, code, copyableCard, empty, figure, muted, pager, table } from "../components/widgets.js";
import { memberLabel, workerLabel } from "../components/workers.js";
import { groupButtons } from "../jobs/limits.js";
import { startWorkerButton } from "../jobs/start-worker.js";
import { countJobs, jobsUrl, jobTabs } from "../jobs/tabs.js";
import { describeTopic, loadTopic, topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, duration, plural, position, size } from "../lib/format.js";
import { live } from "../lib/live.js";
import { whyUnmanaged } from "../lib/session.js";
import { isDeadLetterTopic, messageUrl, pageIn, withQuery } from "../lib/urls.js";

/** @import { Column } from "../components/widgets.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Reader } from "../lib/live.js" */
/** @import { GroupView, OwnerView, TopicView, WorkerView } from "#api" */
/** @import { Route } from "../lib/urls.js" */

const ROWS_MAX = 16;
const RANGES_MAX = 6;
const OWNERS_PER_PAGE = 32;

/** @type {(route: Route) => Child} */
export function groupPage({ signal, topic, group, query }) {
  const page = pageIn(query);
  const path = topicPath(topic, "groups", group);
  /** @type {(reader: Reader) => Promise<{ about: TopicView, group: GroupView }>} */
  const load = async (reader) => ({ about: await loadTopic(topic, reader), group: await reader.get(path) });
  const figures = live(
    signal,
    async (reader) => {
      const { about, group } = await load(reader);
      const jobs = !isDeadLetterTopic(topic) && (await countJobs(reader, topic, group));
      return { about, group, jobs, holds: await loadHolds(reader, topic) };
    },
    ({ about, group, jobs, holds }) => [
      jobs && jobTabs(jobs, (state) => jobsUrl(topic, group.group, state)),
      holdNotices(
        topic,
        holds.filter((hold) => hold.group === group.group),
      ),
      card("Balance", groupFigures(topic, group), [
        group.assignment && badge("exclusive", "info"),
        groupState(group),
        groupButtons(topic, group),
      ]),
      h("div", { class: "columns" }, consumers(topic, group), backlog(about, group)),
      group.assignment && [owners(group.assignment.partitions, page), joinCommand(topic, group.group)],
    ],
  );
  const settings = live(
    signal,
    async (reader) => {
      const schemas = await loadSchemas(reader);
      const { isTask } = await describeTopic(topic, reader);
      return {
        initial: /** @type {GroupView} */ (await reader.get(path)),
        schema: isDeadLetterTopic(topic) ? schemas.inherited : schemas.group,
        isTask: isTask && group === "default",
      };
    },
    (found) =>
      card("Settings", settingsForm({ signal, path, level: "group", forbidden: whyUnmanaged(topic), ...found })),
    { once: true },
  );
  return [detailHeading(`Group ${group}`, topic, "Groups"), figures, topKeys(signal, topic, group), settings];
}

/** @type {(total: number) => Child} */
const cutNote = (total) => total > ROWS_MAX && muted(`The top ${count(ROWS_MAX)} of ${count(total)}`);

/** @type {(topic: string, group: GroupView) => HTMLElement} */
function consumers(topic, group) {
  const { assignment, workers = [] } = group;
  // An AMQP consumer is both a member and a worker, and its row as a worker says more.
  const members = group.members.filter(({ protocol }) => protocol !== "amqp" || workers.length === 0);
  const owned = Map.groupBy(assignment?.partitions ?? [], ({ member }) => member);
  /** @type {Column<{ member: string }>} */
  const partitions = { title: "Partitions", cell: ({ member }) => ranges(owned.get(member) ?? []) };
  const none = empty(
    "No consumers",
    assignment
      ? "No partition has an owner until a consumer joins."
      : "None is connected, holds a lease, or has polled in the last 30 seconds.",
  );
  const list = table(
    "Consumers",
    [
      {
        title: "Consumer",
        class: assignment ? "tight" : undefined,
        cell: ({ member }) => memberLabel(member),
      },
      ...(assignment ? [partitions] : []),
      { title: "Messages held", class: "number", cell: (member) => figure(member.held_messages) },
      { title: "Size", class: "number", cell: (member) => size(member.held_bytes) },
    ],
    members.toSorted((one, other) => other.held_messages - one.held_messages).slice(0, ROWS_MAX),
    ({ member }) => member,
  );

  const total = group.consumers;
  const unlisted =
    workers.length === 0 &&
    total > members.length &&
    muted(
      `${plural(total - members.length, "HTTP or SQS worker")}. Only the topic's owner and admins see their addresses.`,
    );
  const lists = [members.length > 0 && list, workers.length > 0 && workerTable(workers), unlisted];
  if (total === 0) return card("Consumers", none, !assignment && startWorkerButton({ topic, group: group.group }));
  return card("Consumers", lists, cutNote(Math.max(members.length, workers.length)));
}

/** @type {(workers: WorkerView[]) => HTMLElement} */
const workerTable = (workers) =>
  table(
    "HTTP, SQS and AMQP workers",
    [
      {
        title: "Worker",
        cell: (worker) => [workerLabel(worker), worker.count > 1 && muted(`, ${plural(worker.count, "worker")}`)],
      },
      { title: "Leases", class: "number", cell: ({ leases }) => figure(leases) },
      {
        title: "Last poll",
        class: "number",
        cell: ({ waiting, last_poll_s }) =>
          waiting > 0 || last_poll_s === 0 ? "now" : `${duration(last_poll_s * 1000)} ago`,
      },
    ],
    workers.slice(0, ROWS_MAX),
    ({ protocol, address, user, client }) => String([protocol, address, user, client]),
  );

/** Ascending partitions as `0–3, 8`, cut after a few ranges. @type {(owned: OwnerView[]) => Child} */
function ranges(owned) {
  // Consecutive partitions have the same distance from their index.
  const runs = [
    ...Map.groupBy(
      owned.map(({ partition }) => partition),
      (partition, index) => partition - index,
    ).values(),
  ];
  const shown = runs.slice(0, RANGES_MAX);
  const text = shown.map((run) => (run.length > 1 ? [run[0], run.at(-1)] : run).join("–")).join(", ");
  const rest = owned.length - shown.flat().length;
  return [text || muted("none"), rest > 0 && muted(` and ${count(rest)} more`)];
}

/** @type {(partitions: OwnerView[], page: number) => HTMLElement} */
function owners(partitions, page) {
  const list = table(
    "Partition owners",
    [
      { title: "Partition", class: "tight", cell: ({ partition }) => String(partition) },
      {
        title: "Owner",
        cell: ({ member, revoking }) =>
          h(
            "div",
            { class: "row" },
            member ? h("code", {}, member) : muted("none"),
            revoking && badge("revoking", "warn"),
          ),
      },
      { title: "Backlog", class: "number", cell: ({ lag }) => figure(lag) },
    ],
    partitions.slice((page - 1) * OWNERS_PER_PAGE, page * OWNERS_PER_PAGE),
    ({ partition }) => String(partition),
  );
  const pages = pager({ page, size: OWNERS_PER_PAGE, total: partitions.length }, (page) => withQuery({ page }));
  const revoking = partitions.filter(({ revoking }) => revoking).length;
  const unowned = partitions.filter(({ member }) => !member).length;
  const note =
    revoking > 0 && muted("A partition that is being revoked moves once its owner has finished its messages.");
  return card(
    "Partition owners",
    [list, pages, note],
    [
      revoking > 0 && badge(`${count(revoking)} revoking`, "warn"),
      unowned > 0 && badge(`${count(unowned)} without an owner`),
    ],
  );
}

/** @type {(topic: string, group: string) => HTMLElement} */
function joinCommand(topic, group) {
  const text = `mortarmq sub ${topic} --group ${group} --exclusive`;
  const note = muted(
    "This command acks the messages that it prints, so the group's other consumers never get them. ",
    "Each partition belongs to one consumer at a time. HTTP and SQS consumers cannot read this group.",
  );
  return copyableCard("Join this group", text, [code(text), note]);
}

/** @type {(topic: TopicView, group: GroupView) => HTMLElement} */
function backlog({ name: topic, max_priority }, { group, partitions }) {
  const title = max_priority ? "Backlog by priority" : "Backlog by partition";
  const order = max_priority ? "partition" : "depth";
  const behind = partitions.filter(({ depth }) => depth > 0).sort((one, other) => other[order] - one[order]);

  const list = table(
    title,
    [
      { title: max_priority ? "Priority" : "Partition", cell: ({ partition }) => String(partition) },
      { title: "Backlog", class: "number", cell: ({ depth }) => count(depth) },
      {
        title: "First unsettled",
        class: "number",
        cell: ({ partition, floor }) =>
          h("a", { href: messageUrl(topic, partition, floor, group) }, position(partition, floor)),
      },
    ],
    behind.slice(0, ROWS_MAX),
    ({ partition }) => String(partition),
  );
  const none = empty("No backlog", "This group has settled every message.");
  return card(title, behind.length ? list : none, cutNote(behind.length));
}
