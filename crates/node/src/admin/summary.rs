//! Builds `GET /v1/summary` from the state. One pass sums all selected topics, and only the requested page leaves the event loop.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mortarmq_admin_api::{StalledGroup, SummaryView, TopicActivity, TopicOrder, TopicRow, TopicTotals};
use mortarmq_calls::TopicSelection;
use mortarmq_shard::dead_letter::DEAD_LETTER_GROUP;
use mortarmq_shard::names::{is_reserved, source_name, unqualified};
use mortarmq_shard::{State, Topic};
use mortarmq_types::{Cause, TopicIncarnation};

use crate::admin::ages::Ages;
use crate::admin::group_view::live_stats;
use crate::api::views::{links, topics};
use crate::consume::Consumers;
use crate::engine::Engine;
use crate::waiting::{Diagnosis, WaitReason, lease_scan_limit};

pub(crate) fn view(engine: &Engine, consumers: &Consumers, ages: &Ages, selection: &TopicSelection) -> SummaryView {
    let state = engine.base.state();
    let diagnosis = Diagnosis::new(engine, consumers, lease_scan_limit(state.topics.values().map(|topic| &**topic)));
    let search = selection.search.to_lowercase();
    let dead_letter_topics: BTreeMap<&str, _> =
        state.names.iter().filter_map(|(name, id)| Some((source_name(name)?, &state.topics[id]))).collect();
    let mut summary = SummaryView::default();
    let mut rows = Vec::new();
    for (name, id) in &state.names {
        let is_visible = selection.visible.as_ref().is_none_or(|visible| visible.contains(id));
        if is_reserved(name) || !is_visible || !is_found(&state.topics[id].name, &search) {
            continue;
        }
        let topic = &*state.topics[id];
        let mut totals = sum_groups(state, topic, &mut summary.unbalanced);
        add_stalled(state, topic, &diagnosis, &mut summary);
        if let Some(dead) = dead_letter_topics.get(name.as_str()) {
            let own = sum_groups(state, dead, &mut summary.unbalanced);
            add_stalled(state, dead, &diagnosis, &mut summary);
            totals.bytes += own.bytes;
            totals.unreadable += own.unreadable;
            totals.dead_letters =
                dead.groups.get(DEAD_LETTER_GROUP).map_or(0, |id| state.counters(&state.groups[id]).depth);
        }
        if let Some(link) = links::balance(state, *id, topic, engine.base.time()) {
            (totals.links, totals.link_due) = (u64::from(link.attached), link.due);
            summary.unbalanced.extend((link.difference() != 0).then(|| link.name()));
        }
        summary.unbalanced.truncate(UNBALANCED_MAX);
        summary.topic_count += 1;
        summary.totals += totals;
        rows.push((*id, totals));
    }
    // The sort is stable, so ties stay in name order.
    rows.sort_by_key(|(_, totals)| rank(selection.order, totals));
    let row = |(id, totals): (TopicIncarnation, TopicTotals)| TopicRow {
        topic: state.topics[&id].name.clone(),
        partitions: u16::try_from(state.topics[&id].partitions.len()).expect("at most 1024 partitions"),
        totals,
        activity: activity(id, totals.unread, ages, &diagnosis),
    };
    summary.topics = rows.into_iter().skip(selection.offset).take(selection.limit).map(row).collect();
    summary
}

/// Whether a name contains a text in lower case, as it is stored or as an AMQP client wrote it.
fn is_found(name: &str, search: &str) -> bool {
    let as_written = || Some(String::from_utf8_lossy(&unqualified(name)?).to_lowercase());
    search.is_empty()
        || name.to_ascii_lowercase().contains(search)
        || as_written().is_some_and(|it| it.contains(search))
}

fn activity(id: TopicIncarnation, unread: u64, ages: &Ages, diagnosis: &Diagnosis<'_>) -> TopicActivity {
    let state = diagnosis.engine.base.state();
    let oldest_ready_s = if unread > 0 { ages.oldest_unread_s(state, id) } else { 0 };

    let mut activity = TopicActivity { ready: unread, oldest_ready_s, ..TopicActivity::default() };
    for group in state.topics[&id].groups.values().map(|id| live_stats(*id, ages, diagnosis)) {
        activity.consumers += group.consumers;
        activity.ready += group.ready();
        activity.in_flight += group.in_flight;
        activity.scheduled += group.scheduled;
        activity.paused_groups += u64::from(group.paused);
        if group.ready() > 0 {
            activity.oldest_ready_s = activity.oldest_ready_s.max(group.oldest_ready_s);
        }
    }
    activity
}

/// Adds the summary of another shard.
pub(crate) fn add(all: &mut SummaryView, more: SummaryView) {
    all.topic_count += more.topic_count;
    all.totals += more.totals;
    all.topics.extend(more.topics);

    all.unbalanced.extend(more.unbalanced);
    all.unbalanced.truncate(UNBALANCED_MAX);

    all.stalled_count += more.stalled_count;
    all.stalled.extend(more.stalled);
    keep_deepest(&mut all.stalled);
}

/// Reduces the rows of several shards to the selected page.
pub(crate) fn cut_page(summary: &mut SummaryView, selection: &TopicSelection) {
    summary.topics.sort_by_cached_key(|row| (rank(selection.order, &row.totals), row.topic.to_ascii_lowercase()));
    summary.topics = summary.topics.drain(..).skip(selection.offset).take(selection.limit).collect();
}

const fn rank(order: TopicOrder, totals: &TopicTotals) -> Reverse<u64> {
    Reverse(match order {
        TopicOrder::Name => 0,
        TopicOrder::Depth => totals.depth + totals.unread,
        TopicOrder::DeadLetters => totals.dead_letters,
        TopicOrder::Bytes => totals.bytes,
    })
}

fn keep_deepest(groups: &mut Vec<StalledGroup>) {
    groups.sort_by_key(|stalled| Reverse(stalled.depth));
    groups.truncate(STALLED_MAX);
}

/// Sums a topic's groups. Each is checked by itself, because two errors could cancel out in a sum.
fn sum_groups(state: &State, topic: &Topic, unbalanced: &mut Vec<String>) -> TopicTotals {
    let mut totals = TopicTotals {
        stored: topics::messages(topic),
        unread: topics::unread_messages(topic),
        bytes: topic.partitions.iter().map(|partition| partition.kept_bytes()).sum(),
        ..TopicTotals::default()
    };
    for (group_name, id) in &topic.groups {
        let group = &state.groups[id];
        let counters = state.counters(group);
        if counters.produced != counters.delivered + counters.dropped + counters.dlq + counters.depth {
            unbalanced.push(format!("{}/{group_name}", topic.name));
        }
        totals.groups += 1;
        totals.produced += counters.produced;
        totals.delivered += counters.delivered;
        totals.dropped += counters.dropped;
        totals.dlq += counters.dlq;
        totals.depth += counters.depth;
        for (_, partition) in group.partitions.made() {
            let causes = Cause::ALL.iter().filter(|cause| **cause != Cause::First);
            totals.redeliveries += causes.map(|cause| partition.retries_by(*cause)).sum::<u64>();
            totals.unreadable += partition.unreadable();
        }
    }
    totals
}

fn add_stalled(state: &State, topic: &Topic, diagnosis: &Diagnosis<'_>, summary: &mut SummaryView) {
    for (group_name, id) in &topic.groups {
        let group = &state.groups[id];
        // A group without messages has no waits.
        let paused = group.is_paused.then_some(WaitReason::Paused);
        let reasons = diagnosis.waits(*id).into_iter().map(|wait| wait.reason).chain(paused);
        let Some(reason) = reasons.filter(|reason| reason.is_blocking()).min() else { continue };

        summary.stalled_count += 1;
        summary.stalled.push(StalledGroup {
            topic: topic.name.clone(),
            group: group_name.clone(),
            reason: reason.name().to_owned(),
            depth: state.counters(group).depth,
        });
        keep_deepest(&mut summary.stalled);
    }
}

const STALLED_MAX: usize = 10;
const UNBALANCED_MAX: usize = 10;
