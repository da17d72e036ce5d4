// A consumer group's balance, ages and redeliveries.

import { h } from "../lib/dom.js";
import { count, duration, words } from "../lib/format.js";
import { rate } from "../lib/rates.js";
import { balanceBar, equation } from "./balance.js";
import { CAUSES } from "./timeline.js";
import { waitReasons } from "./waiting.js";
import { badge, facts, figure, muted, wideFacts } from "./widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { GroupView, TopicView } from "#api" */

/** @type {(topic: string, group: GroupView) => Child} */
export function groupFigures(topic, group) {
  const { depth, in_flight, scheduled, settings } = group;
  const figures = facts(
    ["Acked/s", rate(`${topic}/${group.group} acked`, group.delivered)],
    ["Oldest pending", age(group.oldest_ready_s, depth > in_flight + scheduled)],
    ["Running", figure(in_flight)],
    ["Oldest lease", age(group.oldest_leased_s, in_flight > 0)],
    ["Delayed or retrying", figure(scheduled)],
    ["Consumers", figure(group.consumers)],
    group.demand != null && ["Demand", figure(group.demand)],
    ["Attempts", attempts(group)],
    Boolean(settings.rate_limit) && [
      "Rate limit",
      `${count(Number(settings.rate_limit))} per ${duration(Number(settings.rate_interval_ms))}`,
    ],
    Boolean(settings.max_leases) && ["Lease limit", count(Number(settings.max_leases))],
    Boolean(settings.fair) && ["Keys", settings.keep_latest ? "take turns, latest only" : "take turns"],
    Boolean(settings.max_leases_per_key) && ["Lease limit per key", count(Number(settings.max_leases_per_key))],
    Boolean(settings.key_interval_ms) && ["Interval per key", duration(Number(settings.key_interval_ms))],
  );
  const reasons = wideFacts(
    ["Redeliveries by cause", breakdown(group.retries_by, CAUSES)],
    group.dropped > 0 && ["Dropped by reason", breakdown(group.dropped_by, {})],
  );
  return [balanceBar(group), equation(group), figures, reasons, waitReasons(topic, group.group, group.waiting ?? [])];
}

/** The attempts before a message becomes a dead letter, and how long they last. @type {(view: GroupView | TopicView) => string} */
export function attempts({ settings, total_backoff_ms }) {
  if (!settings.max_attempts) return "no limit";

  const limit = count(Number(settings.max_attempts));
  return total_backoff_ms ? `${limit}, with up to ${duration(total_backoff_ms)} of backoff` : limit;
}

/** @type {(resumesInMs?: number | null) => HTMLElement} */
export const pausedBadge = (resumesInMs) =>
  badge(resumesInMs == null ? "paused" : `paused for another ${duration(resumesInMs)}`, "warn");

/** @type {(group: GroupView) => HTMLElement} */
export function groupState(group) {
  if (group.paused) return pausedBadge(group.resumes_in_ms);
  return group.consumers > 0 || group.in_flight > 0 ? badge("active", "good") : badge("idle");
}

/** @type {(seconds: number, exists: boolean) => Child} */
const age = (seconds, exists) => (seconds > 0 ? duration(seconds * 1000) : muted(exists ? "just now" : "none"));

/** @type {(counts: Record<string, number>, meanings: Record<string, string>) => Child} */
function breakdown(counts, meanings) {
  const items = Object.entries(counts)
    .sort(([, one], [, other]) => other - one)
    .map(([name, value]) => h("li", { title: meanings[name] }, h("b", {}, count(value)), ` ${words(name)}`));
  return items.length ? h("ul", { class: "chips" }, items) : muted("none");
}
