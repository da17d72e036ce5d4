// The lists of schedules: those of one topic, and all of them.

import { topicLink } from "../components/names.js";
import { searchBox, searchIn } from "../components/search.js";
import { topicFrame } from "../components/topic-frame.js";
import {
  badge,
  card,
  copyableId,
  empty,
  facts,
  figure,
  heading,
  muted,
  tokenPager,
  userText,
} from "../components/widgets.js";
import { newScheduleButton, scheduleButtons } from "../jobs/schedule-dialogs.js";
import { topicPath } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { dateTime, duration, oneLine, readable } from "../lib/format.js";
import { live } from "../lib/live.js";
import { messageUrl } from "../lib/urls.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { ScheduleView } from "#api" */
/** @import { Route } from "../lib/urls.js" */

/** @typedef {{ schedules: ScheduleView[], next_page_token: string }} Page */

const PAGE_SIZE = 20;
const PURPOSE = "A schedule publishes a stored message by a cron expression, or at an interval.";

/** @type {(route: Route) => Child} */
export function topicSchedulesPage({ signal, topic, query }) {
  const list = live(
    signal,
    async (reader) => {
      const prefix = searchIn(query);
      const token = query.get("page_token") ?? undefined;
      /** @type {Page} */
      const page = await reader.get(topicPath(topic, "schedules"), { prefix, limit: PAGE_SIZE, page_token: token });
      return { ...page, prefix, token };
    },
    ({ schedules, next_page_token: next, prefix, token }) => [
      schedules.length === 0 && (prefix ? noMatch(prefix) : none(PURPOSE, token)),
      schedules.map((schedule) => scheduleCard(nameOf(schedule), schedule)),
      tokenPager(token, next, { search: prefix }),
    ],
  );

  const actions = [searchBox(signal, "Search by prefix", query), newScheduleButton(topic)];
  return topicFrame(topic, "Schedules", h("div", { class: "row" }, actions), list);
}

/** @type {(route: Route) => Child} */
export function schedulesPage({ signal, query }) {
  const token = query.get("page_token") ?? undefined;
  /** @type {(schedule: ScheduleView) => Child} */
  const title = (schedule) => [topicLink(schedule.topic, "schedules"), " / ", nameOf(schedule)];
  /** @type {(page: Page) => Child} */
  const view = ({ schedules, next_page_token: next }) => [
    schedules.length === 0 && none("Create one on the Schedules tab of a topic.", token),
    schedules.map((schedule) => scheduleCard(title(schedule), schedule)),
    tokenPager(token, next),
  ];

  const list = live(signal, (reader) => reader.get("v1/schedules", { limit: PAGE_SIZE, page_token: token }), view);
  return [heading("Schedules"), list];
}

/** A later page is empty if its schedules were deleted. @type {(hint: string, token?: string) => HTMLElement} */
const none = (hint, token) => h("div", { class: "card" }, empty(token ? "No more schedules" : "No schedules", hint));

/** @type {(prefix: string) => HTMLElement} */
const noMatch = (prefix) =>
  h("div", { class: "card" }, empty("No schedule matches", "No name starts with ", h("q", {}, userText(prefix)), "."));

/** @type {(schedule: ScheduleView) => HTMLElement} */
const nameOf = ({ name }) => userText(oneLine(name));

/** @type {(title: Child, schedule: ScheduleView) => HTMLElement} */
function scheduleCard(title, schedule) {
  const { topic, name, cron, time_zone, interval_ms, next_at_ms, last_id, paused, blocked } = schedule;
  const figures = facts(
    ["Repeats", cron ? [userText(cron), ` in ${time_zone ?? "UTC"}`] : `every ${duration(interval_ms ?? 0)}`],
    paused ? ["State", badge("paused", "warn")] : ["Next", next_at_ms === null ? muted("never") : dateTime(next_at_ms)],
    ["Last scheduled run", lastJob(schedule)],
    ["Scheduled runs", figure(schedule.published)],
    ["Missed", figure(schedule.missed)],
  );

  const obstacle = blocked && h("p", { class: "notice warn" }, `Blocked: ${readable(blocked)}`);
  const last = last_id != null && facts(["Last job's id", copyableId(last_id)]);
  const element = card(title, [figures, last, obstacle], scheduleButtons(schedule));
  element.dataset.key = `${topic}/${name}`;
  return element;
}

/** @type {(schedule: ScheduleView) => Child} */
function lastJob({ topic, last_at_ms, last_partition, last_offset }) {
  if (last_at_ms == null || last_partition == null || last_offset == null) return muted("never");
  return h("a", { href: messageUrl(topic, last_partition, last_offset + 1) }, dateTime(last_at_ms));
}
