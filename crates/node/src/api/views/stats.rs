//! Builds `GET /stats`: topic and group counters from one consistent state, so the balance holds in every response.

use std::collections::BTreeMap;

use mortarmq_admin_api::{ForwardingStats, GroupPartitionStats, GroupStats, PartitionStats, RetentionHold, TopicStats};
use mortarmq_delivery::DropReason;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::retention::holds::HoldReason;
use mortarmq_shard::{Group, Setting, State, Topic};
use mortarmq_types::{Cause, ClusterTime, Partition, TopicIncarnation};

pub(crate) fn topic_stats(
    state: &State,
    id: TopicIncarnation,
    topic: &Topic,
    leader: Option<u16>,
    now: ClusterTime,
) -> TopicStats {
    let partitions = topic
        .partitions
        .iter()
        .enumerate()
        .map(|(number, partition)| PartitionStats {
            partition: u16::try_from(number).expect("at most 1024 partitions"),
            leader,
            first_seq: partition.kept.first_seq.get(),
            last_seq: partition.last_seq.get(),
            bytes: partition.kept_bytes(),
            stored_bytes: partition.bytes,
        })
        .collect();
    TopicStats {
        shard: super::shards::id(state),
        topic: topic.name.clone(),
        id: id.to_hex(),
        produced: super::topics::messages(topic),
        schedules: Vec::new(),
        retention_holds: retention_holds(state, topic, now),
        partitions,
        unread: super::topics::unread_messages(topic),
        groups: topic.groups.values().map(|id| group_stats(state, &state.groups[id], now)).collect(),
        task: None,
        forwarding: topic.settings.dead_letter_exchange().map(|_| ForwardingStats {
            ttl_ms: topic.settings.get(Setting::TtlMs),
            unforwarded: state.dead_letters_of(id).map_or(0, |dead_letters| unforwarded(state, dead_letters)),
        }),
    }
}

/// The messages of a dead-letter topic that the forwarder has passed, and that were neither forwarded nor redriven.
fn unforwarded(state: &State, id: TopicIncarnation) -> u64 {
    let topic = &state.topics[&id];
    let mut passed = 0;
    for (number, partition) in (0..).zip(&topic.partitions) {
        let position = state.forwarding.get(&(id, Partition::new(number)));
        passed += position.map_or(partition.last_seq.get(), |next| next.get() - 1);
    }

    let partitions = topic.groups.get(QUEUE_GROUP).into_iter().flat_map(|queue| state.groups[queue].partitions.made());
    passed.saturating_sub(partitions.map(|(_, partition)| partition.dropped_by(DropReason::Redriven)).sum())
}

pub(crate) fn group_stats(state: &State, group: &Group, now: ClusterTime) -> GroupStats {
    let topic = &state.topics[&group.topic];
    let counters = state.counters(group);
    let dropped =
        |reason: DropReason| group.partitions.made().map(|(_, partition)| partition.dropped_by(reason)).sum::<u64>();
    let retries = |cause: Cause| group.partitions.made().map(|(_, partition)| partition.retries_by(cause)).sum::<u64>();
    let partitions = group
        .partitions_of(topic)
        .enumerate()
        .map(|(number, (partition, found))| GroupPartitionStats {
            partition: u16::try_from(number).expect("at most 1024 partitions"),
            floor: found.floor(partition).get(),
            depth: partition.counters(found.last_seq).depth,
        })
        .collect();
    let clock = state.now_at(topic, now);
    GroupStats {
        group: group.name.clone(),
        produced: counters.produced,
        requeued: group.partitions.made().map(|(_, partition)| partition.requeued()).sum(),
        before_start: group.partitions.made().map(|(_, partition)| partition.before_start()).sum(),
        delivered: counters.delivered,
        dropped: counters.dropped,
        dlq: counters.dlq,
        depth: counters.depth,
        dropped_by: DropReason::ALL
            .iter()
            .filter(|reason| dropped(**reason) > 0)
            .map(|reason| (reason.word().to_owned(), dropped(*reason)))
            .collect(),
        paused: group.is_paused_at(clock),
        resumes_in_ms: group.resumes_at(clock).map(|end| end.since_ms(clock.cluster)),
        full: !topic.evicts_overflow() && state.check_free_room(group, 1).is_err(),
        in_flight: group.partitions.made().map(|(_, partition)| partition.in_flight()).sum(),
        scheduled: group
            .partitions_of(topic)
            .map(|(partition, found)| partition.scheduled() + found.delayed_at(partition, state.now(topic).delay))
            .sum(),
        stopping: group.partitions.made().map(|(_, partition)| partition.canceled_leases()).sum(),
        retrying: group.partitions.made().map(|(_, partition)| partition.scheduled()).sum(),
        unreadable: group.partitions.made().map(|(_, partition)| partition.unreadable()).sum(),
        // The state has no clock and no connections, so the caller fills these in.
        oldest_ready_s: 0,
        oldest_leased_s: 0,
        waiting_by: BTreeMap::new(),
        retries_by: Cause::ALL
            .iter()
            .filter(|cause| **cause != Cause::First && retries(**cause) > 0)
            .map(|cause| (cause.word().to_owned(), retries(*cause)))
            .collect(),
        consumers: 0,
        demand: state.demand(group, now).total(),
        state: String::new(),
        partitions,
    }
}

/// Sums a topic's holds over its partitions, so that the response does not grow with them.
fn retention_holds(state: &State, topic: &Topic, now: ClusterTime) -> Vec<RetentionHold> {
    let mut holds = Vec::new();
    for number in 0..topic.partitions.len() {
        holds.extend(state.retention_holds(topic, number, now).into_iter().map(|hold| (number, hold)));
    }
    holds.sort_by_key(|(_, hold)| std::cmp::Reverse(hold.bytes));

    let mut rows = BTreeMap::new();
    for (number, hold) in holds {
        let (reason, group) = match hold.reason {
            HoldReason::Delayed => ("delayed", None),
            HoldReason::Unsettled(group) => ("unsettled", group),
        };
        let row = rows.entry(hold.reason).or_insert_with(|| RetentionHold {
            reason: reason.to_owned(),
            group: group.map(|id| state.groups[&id].name.clone()),
            partition: Partition::from_index(number).get(),
            seq: hold.seq.get(),
            bytes: 0,
        });
        row.bytes += hold.bytes;
    }
    rows.into_values().collect()
}
