//! Builds a message's current status in each consumer group and link, for `GET /v1/topics/{topic}/trace` (P7).

use mortarmq_admin_api::{JobState, MessageId, TraceEvent, TraceStanding, link_name};
use mortarmq_delivery::{GroupPartition, State as Standing};
use mortarmq_shard::{Link, MessageLocation, State};
use mortarmq_types::{ClusterTime, Partition, Seq, TopicIncarnation, TopicTime, mutant};

/// The job id of a message; `None` before apply version 3.
pub(crate) fn message_id(state: &State, topic: TopicIncarnation, partition: Partition, seq: Seq) -> Option<String> {
    state.catalog.lineage.cluster_id()?;
    Some(MessageId(state.catalog.job_id(MessageLocation { topic, partition, seq })).to_string())
}

/// The state only knows that a message is settled; this looks up how in its history.
pub(crate) fn resolve_settled(row: &mut TraceStanding, events: &[TraceEvent], is_kept: bool) {
    if row.standing != JobState::Ended {
        mutant!(
            PendingTracedAsAcked,
            if row.standing == JobState::Running {
                row.standing = JobState::Done;
            }
        );
        return;
    }
    let settles = |event: &&TraceEvent| event.path == row.path && matches!(&*event.stage, "acked" | "dead" | "dropped");
    row.standing = match events.iter().rev().find(settles) {
        Some(last) if last.stage == "acked" => JobState::Done,
        Some(last) if last.stage == "dead" => JobState::Dead,
        Some(_) => JobState::Dropped,
        None if !is_kept => JobState::Gone,
        // `retention_bytes` has cut the history.
        None => JobState::Ended,
    };
}

/// A message's status in every group of its topic, by name, and then in every link.
pub(crate) fn statuses(
    state: &State,
    (topic, partition, seq): (TopicIncarnation, Partition, Seq),
    now: ClusterTime,
) -> Vec<TraceStanding> {
    let Some(topic) = state.topics.get(&topic) else { return Vec::new() };
    let number = partition.index();
    let due = topic.partitions[number].schedule.due_of(seq);
    let groups = topic.groups.iter().map(|(group, id)| {
        (format!("{}/{group}", topic.name), group_status(&state.groups[id].partitions[number], seq, due))
    });
    let in_link = |link: &Link| match &link.partitions[number] {
        own if seq < own.start => JobState::NotOwed,
        own if seq < own.position => JobState::Copied,
        _ if seq < link.due_below(topic, number, state.now_at(topic, now).delay) => JobState::Pending,
        _ => JobState::Delayed,
    };
    let name = |link: &Link| link_name(&topic.name, &state.topics[&link.child].name);
    let links = state.links_from(topic).map(|link| (name(link), in_link(link)));
    groups
        .chain(links)
        .map(|(path, standing)| TraceStanding { path, standing, waiting: None, due_at_ms: None })
        .collect()
}

/// A message's status in one group. `due` is its due time, if it is in the partition's schedule.
pub(crate) fn group_status(group: &GroupPartition, seq: Seq, due: Option<TopicTime>) -> JobState {
    match group.lease_of(seq).map(|entry| entry.state) {
        Some(Standing::Waiting { .. }) => JobState::Pending,
        Some(Standing::Scheduled { .. }) => JobState::Retrying,
        Some(Standing::Deferred { .. }) => JobState::Delayed,
        Some(Standing::Leased(_)) => JobState::Running,
        Some(Standing::Held) => JobState::Unreadable,
        None if due.is_some_and(|due| group.is_delayed(due, seq)) || group.deferred_until(seq).is_some() => {
            JobState::Delayed
        }
        None if group.owes(seq, due) => JobState::Pending,
        None if seq < group.start() => JobState::NotOwed,
        None => JobState::Ended,
    }
}
