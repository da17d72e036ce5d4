//! Topic, consumer group, link, exchange and partition series, copied from one snapshot of the state machine.
//!
//! # Invariants
//! 1. Within one scrape, for every topic and group: obliged = delivered + dropped (summed over reasons) + dlq + lag (P9).
//! 2. Every group has every row, even at zero: a query that adds or compares series returns nothing if one is missing.
//!    The reasons for waiting are the exception, because their zeros would double the size of a scrape.
//! 3. Within one scrape, for every link: enqueued = copied + dropped + lag (P9).
//! 4. Within one scrape, for every exchange: received = routed + unroutable + rejected (P9).

use mortarmq_admin_api::{ExchangeBalance, ExchangeCounters, GroupStats, LinkBalance, StatsView, TopicStats};
use mortarmq_shard::DropReason;
use mortarmq_shard::names::{is_reply_queue, source_name};
use mortarmq_types::Cause;

use super::series::Series;

/// All series of one snapshot per shard. `per_partition` adds those that have a row per partition.
pub(super) fn series(mut shards: Vec<StatsView>, per_partition: bool) -> Vec<Series> {
    // A reply queue has a random name and may serve a single request, so its series would only fill the monitoring system.
    for shard in &mut shards {
        shard.topics.retain(|topic| !is_reply_queue(source_name(&topic.topic).unwrap_or(&topic.topic)));
    }

    let mut all = Vec::from(shard_series(&shards));
    all.extend(placement_series(&shards));

    let topics: Vec<_> = shards.iter_mut().flat_map(|shard| shard.topics.drain(..)).collect();
    let links: Vec<_> = shards.iter_mut().flat_map(|shard| shard.links.drain(..)).collect();
    let exchanges: Vec<_> = shards.iter_mut().flat_map(|shard| shard.exchanges.drain(..)).collect();

    all.extend(topic_series(&topics));
    all.push(unread_series(&topics));
    all.extend(path_series(&topics));
    all.extend(enqueue_series(&topics));
    all.push(held_series(&topics));
    all.extend(forwarding_series(&topics));
    all.extend(link_series(&links));
    all.extend(exchange_series(&exchanges));
    all.extend(schedule_series(&topics));
    all.extend(super::tasks::series(&topics));
    if per_partition {
        all.extend(partition_series(&topics));
    }
    all
}

fn shard_series(shards: &[StatsView]) -> [Series; 6] {
    let mut all = [
        Series::gauge("mortarmq_leader_epoch", "Current leader epoch (Raft term)"),
        Series::gauge("mortarmq_commit_index", "Commit index of the state snapshot used for this scrape"),
        Series::gauge("mortarmq_quorum_state", QUORUM_STATE),
        Series::counter("mortarmq_groups_expired", "Groups deleted after being idle for expire_idle_ms"),
        Series::counter("mortarmq_default_exchange_unroutable", "Messages to the default exchange that named no topic"),
        Series::counter("mortarmq_default_exchange_rejected", "Messages to the default exchange that a topic refused"),
    ];

    for stats in shards {
        let ExchangeCounters { unroutable, rejected, .. } = stats.default_exchange;
        let values =
            [stats.epoch, stats.commit_index, stats.quorum_state.into(), stats.groups_expired, unroutable, rejected];
        for (series, value) in all.iter_mut().zip(values) {
            series.add(&[("shard", &stats.shard.to_string())], value);
        }
    }
    all
}

/// Lets a query join the series of a topic or an exchange with those of its shard.
fn placement_series(shards: &[StatsView]) -> [Series; 2] {
    let mut topics = Series::gauge("mortarmq_topic_shard_info", "Always 1; the label is the topic's shard");
    let mut exchanges = Series::gauge("mortarmq_exchange_shard_info", "Always 1; the label is the exchange's shard");

    for stats in shards {
        let shard = stats.shard.to_string();
        for topic in &stats.topics {
            topics.add(&[("topic", &topic.topic), ("shard", &shard)], 1);
        }
        for row in &stats.exchanges {
            exchanges.add(&[("exchange", &row.exchange), ("shard", &shard)], 1);
        }
    }
    [topics, exchanges]
}

fn forwarding_series(topics: &[TopicStats]) -> [Series; 2] {
    let mut unforwarded = Series::gauge(
        "mortarmq_topic_dead_letters_unforwarded",
        "Dead letters that were neither forwarded nor redriven, purged ones included; only with a dead-letter exchange",
    );
    let mut ttl = Series::gauge(
        "mortarmq_topic_forward_after_seconds",
        "The topic's ttl_ms, rounded up; only with a TTL and a dead-letter exchange",
    );

    for topic in topics {
        let Some(forwarding) = topic.forwarding else { continue };
        unforwarded.add(&[("topic", &topic.topic)], forwarding.unforwarded);
        if forwarding.ttl_ms > 0 {
            ttl.add(&[("topic", &topic.topic)], forwarding.ttl_ms.div_ceil(1000));
        }
    }
    [unforwarded, ttl]
}

fn topic_series(topics: &[TopicStats]) -> Vec<Series> {
    let mut produced = Series::counter("mortarmq_topic_messages_produced", "Messages stored in the topic");
    let mut bytes = Series::counter("mortarmq_topic_bytes", "Bytes of all records ever stored in the topic");
    let mut incarnation =
        Series::gauge("mortarmq_topic_incarnation", "Grows when the topic is deleted and created again");
    for topic in topics {
        let labels = [("topic", topic.topic.as_str())];
        produced.add(&labels, topic.produced);
        bytes.add(&labels, topic.partitions.iter().map(|partition| partition.stored_bytes).sum());
        if let Ok(id) = u64::from_str_radix(&topic.id, 16) {
            incarnation.add(&labels, id);
        }
    }
    vec![produced, bytes, incarnation]
}

/// The terms by which the messages enqueued for a group differ from those stored in its topic.
fn enqueue_series(topics: &[TopicStats]) -> [Series; 2] {
    let mut requeued =
        Series::counter("mortarmq_topic_messages_requeued", "Messages that a redrive or a seek enqueued again");
    let mut before_start =
        Series::gauge("mortarmq_topic_messages_before_start", "Messages of the topic before the group's start");

    for (topic, group) in groups(topics) {
        let labels = [("topic", topic.topic.as_str()), ("group", &group.group)];
        requeued.add(&labels, group.requeued);
        before_start.add(&labels, group.before_start);
    }
    [requeued, before_start]
}

fn held_series(topics: &[TopicStats]) -> Series {
    let help = "Bytes kept past retention_ms for an unsettled or a delayed message; absent if none";
    let mut held = Series::gauge("mortarmq_retention_held_bytes", help);

    for topic in topics {
        for hold in &topic.retention_holds {
            let group = hold.group.as_deref().unwrap_or_default();
            held.add(&[("topic", &topic.topic), ("group", group), ("reason", &hold.reason)], hold.bytes);
        }
    }
    held
}

/// Reads one value from a consumer group's stats.
type Count = fn(&GroupStats) -> u64;

fn path_series(topics: &[TopicStats]) -> Vec<Series> {
    let counters: [(&'static str, &'static str, Count); 3] = [
        ("mortarmq_path_obliged", "Messages ever enqueued for the group: the left side of the balance", |group| {
            group.produced
        }),
        ("mortarmq_topic_messages_delivered", "Messages acked by the group", |group| group.delivered),
        ("mortarmq_topic_messages_dlq", "Messages moved to the dead-letter topic", |group| group.dlq),
    ];
    let gauges: [(&'static str, &'static str, Count); 8] = [
        ("mortarmq_group_lag", "Unsettled messages, including leased and scheduled ones", |group| group.depth),
        ("mortarmq_group_in_flight", "Messages under an active lease", |group| group.in_flight),
        ("mortarmq_group_scheduled", "Retries in backoff and delayed messages that are not yet due", |group| {
            group.scheduled
        }),
        ("mortarmq_group_oldest_ready_seconds", OLDEST_READY, |group| group.oldest_ready_s),
        ("mortarmq_group_oldest_leased_seconds", OLDEST_LEASED, |group| group.oldest_leased_s),
        ("mortarmq_group_unreadable", "Messages withheld because their record is corrupt", |group| group.unreadable),
        ("mortarmq_group_consumers", CONSUMERS, |group| group.consumers),
        ("mortarmq_group_demand", DEMAND, |group| group.demand),
    ];
    let counters = counters.map(|(name, help, count)| (Series::counter(name, help), count));
    let gauges = gauges.map(|(name, help, count)| (Series::gauge(name, help), count));
    let mut all: Vec<Series> = counters
        .into_iter()
        .chain(gauges)
        .map(|(mut series, count)| {
            for (topic, group) in groups(topics) {
                series.add(&[("topic", &topic.topic), ("group", &group.group)], count(group));
            }
            series
        })
        .collect();
    all.push(dropped_series(topics));
    all.push(retries_series(topics));
    all.push(waiting_series(topics));
    all.push(paused_series(topics));
    all
}

fn unread_series(topics: &[TopicStats]) -> Series {
    let help = "Retained messages of a topic that has no group and no child; otherwise 0";
    let mut unread = Series::gauge("mortarmq_topic_unread", help);
    for topic in topics {
        unread.add(&[("topic", &topic.topic)], topic.unread);
    }
    unread
}

fn dropped_series(topics: &[TopicStats]) -> Series {
    let help = "Messages dropped for the group, by reason";
    let mut dropped = Series::counter("mortarmq_topic_messages_dropped", help);
    for (topic, group) in groups(topics) {
        for reason in DropReason::ALL {
            let count = group.dropped_by.get(reason.word()).copied().unwrap_or(0);
            dropped.add(&[("topic", &topic.topic), ("group", &group.group), ("reason", reason.word())], count);
        }
    }
    dropped
}

fn retries_series(topics: &[TopicStats]) -> Series {
    let mut retries = Series::counter("mortarmq_group_retries", "Redeliveries, by cause");
    for (topic, group) in groups(topics) {
        for cause in Cause::ALL.iter().filter(|cause| **cause != Cause::First) {
            let count = group.retries_by.get(cause.word()).copied().unwrap_or(0);
            retries.add(&[("topic", &topic.topic), ("group", &group.group), ("cause", cause.word())], count);
        }
    }
    retries
}

fn paused_series(topics: &[TopicStats]) -> Series {
    let mut paused = Series::gauge("mortarmq_group_paused", "1 if the group is paused without a duration, otherwise 0");
    for (topic, group) in groups(topics) {
        let needs_resume = group.paused && group.resumes_in_ms.is_none();
        paused.add(&[("topic", &topic.topic), ("group", &group.group)], u64::from(needs_resume));
    }
    paused
}

fn waiting_series(topics: &[TopicStats]) -> Series {
    let help = "Partitions that have unsettled messages and deliver none, by reason; zeros are omitted";
    let mut waiting = Series::gauge("mortarmq_group_waiting_partitions", help);
    for (topic, group) in groups(topics) {
        for (reason, count) in &group.waiting_by {
            waiting.add(&[("topic", &topic.topic), ("group", &group.group), ("reason", reason)], *count);
        }
    }
    waiting
}

fn link_series(links: &[LinkBalance]) -> [Series; 5] {
    let mut all = [
        Series::counter("mortarmq_link_enqueued", "Messages that the parent stored while the child was attached"),
        Series::counter("mortarmq_link_copied", "Messages copied into the child"),
        Series::counter("mortarmq_link_dropped", "Messages that were not copied yet when the link ended"),
        Series::gauge("mortarmq_link_lag", "Messages not copied yet, including those that wait for the link's delay"),
        Series::gauge("mortarmq_link_due", "Messages not copied yet that no longer wait for the link's delay"),
    ];
    for link in links {
        for (series, value) in all.iter_mut().zip([link.enqueued, link.copied, link.dropped, link.lag, link.due]) {
            series.add(&[("parent", &link.parent), ("child", &link.child)], value);
        }
    }
    all
}

fn exchange_series(exchanges: &[ExchangeBalance]) -> [Series; 7] {
    let mut all = [
        Series::counter("mortarmq_exchange_received", "Messages that entered at the exchange"),
        Series::counter("mortarmq_exchange_routed", "Messages that were stored in at least one topic"),
        Series::counter("mortarmq_exchange_unroutable", "Messages that matched no topic"),
        Series::counter("mortarmq_exchange_rejected", "Messages that no topic stored, because a matching one refused"),
        Series::counter("mortarmq_exchange_copies", "Stored copies of the routed messages"),
        Series::counter("mortarmq_exchange_refused_copies", "Copies that a matching topic refused"),
        Series::gauge("mortarmq_exchange_bindings", "Bindings that lead from the exchange"),
    ];

    for row in exchanges {
        let ExchangeCounters { received, routed, unroutable, rejected, copies, refused_copies } = row.counters;
        let values = [received, routed, unroutable, rejected, copies, refused_copies, row.bindings];
        for (series, value) in all.iter_mut().zip(values) {
            series.add(&[("exchange", &row.exchange)], value);
        }
    }
    all
}

fn schedule_series(topics: &[TopicStats]) -> [Series; 3] {
    let mut messages = Series::counter("mortarmq_schedule_messages", "Messages that the schedule published");
    let mut missed = Series::counter("mortarmq_schedule_missed", "Occurrences that a later one's message covered");
    let mut blocked = Series::gauge("mortarmq_schedule_blocked", "1 if the schedule cannot publish now; otherwise 0");

    for topic in topics {
        for schedule in &topic.schedules {
            let labels = [("topic", topic.topic.as_str()), ("schedule", &schedule.name)];
            messages.add(&labels, schedule.published);
            missed.add(&labels, schedule.missed);
            blocked.add(&labels, schedule.blocked.is_some().into());
        }
    }
    [messages, missed, blocked]
}

fn partition_series(topics: &[TopicStats]) -> Vec<Series> {
    let help = "Last sequence number in the partition; 0 if none";
    let mut last_seq = Series::gauge("mortarmq_partition_last_seq", help);
    for topic in topics {
        for partition in &topic.partitions {
            let number = partition.partition.to_string();
            last_seq.add(&[("topic", &topic.topic), ("partition", &number)], partition.last_seq);
        }
    }
    let mut depth = Series::gauge("mortarmq_partition_depth", "Unsettled messages of the group in the partition");
    for (topic, group) in groups(topics) {
        for partition in &group.partitions {
            let number = partition.partition.to_string();
            let labels = [("topic", topic.topic.as_str()), ("partition", &number), ("group", &group.group)];
            depth.add(&labels, partition.depth);
        }
    }
    vec![last_seq, depth]
}

const QUORUM_STATE: &str = "0 healthy, 1 degraded (a follower lags), 2 read-only (no leader, no majority, or stalled)";
const CONSUMERS: &str = "Members, plus HTTP and SQS workers that wait, hold a lease or polled in the last 30 seconds";
const DEMAND: &str = "Handlers that could be busy now: live leases, plus messages that could be leased";
const OLDEST_READY: &str = "Age of the oldest message that is ready for delivery; 0 if none";
const OLDEST_LEASED: &str = "Age of the oldest active lease; 0 if none";

fn groups(topics: &[TopicStats]) -> impl Iterator<Item = (&TopicStats, &GroupStats)> {
    topics.iter().flat_map(|topic| topic.groups.iter().map(move |group| (topic, group)))
}
