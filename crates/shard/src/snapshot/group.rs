//! The snapshot sections of a group: one for the group and its members, and one for its state in each partition.
//!
//! The group section:
//!
//! | field | bytes | meaning, unit | guards against |
//! |---|---|---|---|
//! | topic | 8 | incarnation of its topic | a group attached to the wrong topic (P4) |
//! | name | 2 + n | length-prefixed UTF-8 | two groups with one name |
//! | settings | 1 + n × 9 | count, then (number, value) pairs, ascending; unlisted ones are the topic's | values out of range |
//! | idle_since | 8 | cluster time, ms, since which it has no members; 0 if it has some | a group that expires early or never |
//! | cursor | 8 | the partition that the next `Deliver` tries first | replicas that deliver differently |
//! | reserved | 8 | the member being drained for an isolated message; 0 = none | a poison message leased along with others |
//! | since | 8 | only if a member is reserved: since when, lease time, ms | a member kept empty forever |
//! | partition count | 2 | partitions with stored state; in the topic's other partitions the group has its initial state | |
//! | partitions | n × 2 | their numbers, ascending | state lost or attributed to the wrong partition (P4) |
//! | member count | 8 | number of members, which follow by ascending id | |
//! | member | 8 | the member's id, not 0 | a lost or duplicate session |
//! | secret_hash | 8 | hash of the secret needed to resume | session hijacking |
//! | held_messages | 4 | pushed messages that it holds | credit lost or granted twice |
//! | held_bytes | 8 | pushed bytes that it holds | as above |
//! | node_incarnation | 8 | of the node that took its last nonempty pull; 0 if none | a repeated pull getting new messages (P5) |
//! | pull_id | 8 | that pull's id on the node; 0 if none | as above |
//! | granted_at | 8, 8 | leader epoch and commit index of the command that served it; 0, 0 if none | as above |
//!
//! In an exclusive group, the [`assignment`] follows. Version 3 appends the [retention state](super::retention), and then each
//! member's `subscribed_at` (8), which keeps a stale connection from resuming it, and its `joined_at` (8), role (1),
//! `lease_ms` (4) and `is_exempt` (1). Version 4 appends whether the group has key order by default (1), and the ends of its
//! history: a count (8), then each partition (2) with its sequence (8). The per-partition state has its own format:
//! see `snapshot` in the delivery crate.

use super::head::Head;
use super::section::{Body, put_settings, put_text};
use super::{SnapshotError, assignment};
use crate::names::check_name;
use crate::settings::{GroupSettings, GroupTraits, Setting};
use crate::state::group::limits::RateWindow;
use crate::state::group_partitions::GroupPartitions;
use crate::state::{Group, MEMBERS_MAX, Member, MemberTerms, PartitionState, Pulled, Reserved, Role, Topic};
use bytes::{BufMut, BytesMut};
use mortarmq_delivery::{GroupPartition, Now};
use mortarmq_types::{CommitIndex, Epoch, LeaseTime, MemberId, Partition, Position, Seq, TopicIncarnation, TopicTime};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) fn put(out: &mut BytesMut, group: &Group, numbers: impl ExactSizeIterator<Item = Partition>) {
    out.put_u64(group.topic.get());
    put_text(out, &group.name);
    put_settings(out, |setting| group.settings.get(setting));
    out.put_u64(group.idle_since.map_or(0, TopicTime::get));
    out.put_u64(group.cursor as u64);
    out.put_u64(group.reserved.map_or(0, |reserved| reserved.member.get()));
    if let Some(reserved) = group.reserved {
        out.put_u64(reserved.since.get());
    }
    out.put_u16(u16::try_from(numbers.len()).expect("at most 1024 partitions"));
    numbers.for_each(|number| out.put_u16(number.get()));
    out.put_u64(group.members.len() as u64);
    for (id, member) in &group.members {
        out.put_u64(id.get());
        out.put_u64(member.secret_hash);
        out.put_u32(member.held_messages);
        out.put_u64(member.held_bytes);
        let none = Pulled { node_incarnation: 0, pull_id: 0, granted_at: Position::default() };
        let Pulled { node_incarnation, pull_id, granted_at } = member.pulled.unwrap_or(none);
        out.put_u64(node_incarnation);
        out.put_u64(pull_id);
        out.put_u64(granted_at.epoch.get());
        out.put_u64(granted_at.commit_index.get());
    }
    if let Some(found) = &group.assignment {
        assignment::put(out, found, group.members.keys());
    }
}

pub(super) fn put_version_3(out: &mut BytesMut, group: &Group) {
    super::retention::put_group(out, group);
    for member in group.members.values() {
        out.put_u64(member.subscribed_at.get());
        out.put_u64(member.joined_at.get());
        member.terms.encode(out);
    }
}

pub(super) fn put_version_4(out: &mut BytesMut, group: &Group) {
    out.put_u8(group.settings.traits.is_ordered.into());
    out.put_u64(group.history_ends.len() as u64);
    for (partition, end) in &group.history_ends {
        out.put_u16(partition.get());
        out.put_u64(end.get());
    }
}

fn take_version_4(body: &mut Body, topic: &Topic, group: &mut Group) -> Result<(), SnapshotError> {
    let is_ordered = super::retention::take_flag(body, "is_ordered")?;
    group.settings.traits = GroupTraits { is_ordered, exempts_retries: true, ..GroupTraits::default() };

    for _ in 0..body.count("history", 10)? {
        let partition = Partition::new(body.u16()?);
        let follows = group.history_ends.last_key_value().is_none_or(|(last, _)| *last < partition);
        let Some(stored) = topic.partitions.get(partition.index()).filter(|_| follows) else {
            return Err(body.wrong("history partition", partition.get().into()));
        };
        let end = body.u64_in("history end", 1, stored.last_seq.next().get())?;
        group.history_ends.insert(partition, Seq::new(end));
    }
    Ok(())
}

/// Decodes a group and the numbers of its stored partitions, which have their own sections.
pub(super) fn take(
    body: &mut Body,
    topics: &BTreeMap<TopicIncarnation, Topic>,
    head: &Head,
) -> Result<(Group, Vec<Partition>), SnapshotError> {
    let incarnation = TopicIncarnation::new(body.u64()?);
    let topic = topics.get(&incarnation).ok_or_else(|| body.wrong("topic", incarnation.get()))?;
    let group_name = body.text("group")?;
    if check_name(&group_name).is_err() {
        return Err(body.wrong("group", group_name.len() as u64));
    }
    let settings = GroupSettings::new(&topic.settings, &body.settings()?);
    let idle_since = TopicTime::new(body.u64_in("idle_since", 0, head.now(topic.clock).cluster.get())?);
    let cursor = body.u64_in("cursor", 0, topic.partitions.len() as u64 - 1)?;
    let cursor = usize::try_from(cursor).expect("less than 1024 partitions");
    let reserved = match MemberId::new(body.u64()?) {
        MemberId::ZERO => None,
        member => Some(Reserved { member, since: LeaseTime::new(body.u64()?) }),
    };
    let numbers = take_numbers(body, topic.partitions.len())?;
    let members = take_members(body, head)?;
    if !members.is_empty() && idle_since != TopicTime::ZERO {
        return Err(body.wrong("idle_since", idle_since.get()));
    }
    let idle_since = members.is_empty().then_some(idle_since);
    let assignment = match settings.get(Setting::Type) {
        0 => None,
        found if head.layout_version() < 2 => return Err(body.wrong("type", found)),
        _ => Some(Box::new(assignment::take(body, topic.partitions.len(), members.keys())?)),
    };
    let mut group = Group {
        topic: incarnation,
        name: group_name,
        settings,
        partitions: GroupPartitions::default(),
        members,
        consumers: BTreeSet::new(),
        idle_since,
        is_unread: false,
        history_ends: BTreeMap::new(),
        is_spared: false,
        is_paused: false,
        paused_until: None,
        rate: RateWindow::default(),
        cursor,
        reserved,
        assignment,
    };
    if head.layout_version() >= 3 {
        super::retention::take_group(body, &mut group)?;
        for member in group.members.values_mut() {
            member.subscribed_at = CommitIndex::new(body.u64_in("subscribed_at", 0, head.commit_index.get())?);
            member.joined_at = CommitIndex::new(body.u64_in("joined_at", 0, head.commit_index.get())?);
            member.terms = take_terms(body)?;
        }
    }
    if head.layout_version() >= 4 {
        take_version_4(body, topic, &mut group)?;
    }
    group.settings.traits.caps_hot_keys = head.layout_version() >= 5;

    group.consumers = group.find_consumers().collect();
    Ok((group, numbers))
}

fn take_terms(body: &mut Body) -> Result<MemberTerms, SnapshotError> {
    let number = body.u8()?;
    let role = Role::from_repr(number).ok_or_else(|| body.wrong("role", number.into()))?;
    let lease_ms = body.u32()?;

    match body.u8()? {
        flag @ (0 | 1) => Ok(MemberTerms { role, lease_ms, is_exempt: flag == 1 }),
        found => Err(body.wrong("is_exempt", found.into())),
    }
}

/// Decodes strictly ascending partition numbers below the topic's partition count.
fn take_numbers(body: &mut Body, of_topic: usize) -> Result<Vec<Partition>, SnapshotError> {
    let count = usize::from(body.u16()?);
    if count > of_topic {
        return Err(body.wrong("partition count", count as u64));
    }
    let (mut numbers, mut least) = (Vec::with_capacity(count), 0);
    for _ in 0..count {
        let number = Partition::new(body.u16()?);
        if number.index() < least || number.index() >= of_topic {
            return Err(body.wrong("partition number", u64::from(number.get())));
        }
        least = number.index() + 1;
        numbers.push(number);
    }
    Ok(numbers)
}

/// Finds a partition that is unlisted although it has been trimmed. That is invalid: a group starts at the first message of
/// an unlisted partition, and no group can be behind the first retained message.
pub(super) fn left_out(topic: &Topic, numbers: &[Partition]) -> Option<usize> {
    let mut listed = numbers.iter().map(|number| number.index()).peekable();
    let mut found = topic.partitions.iter().enumerate();
    let is_left_out = |(number, partition): &(usize, &Arc<PartitionState>)| {
        listed.next_if_eq(number).is_none() && partition.kept.first_seq > Seq::FIRST
    };
    found.find(is_left_out).map(|(number, _)| number)
}

fn take_members(body: &mut Body, head: &Head) -> Result<BTreeMap<MemberId, Member>, SnapshotError> {
    let count = body.count("members", MEMBER_BYTES)?;
    if count > MEMBERS_MAX {
        return Err(body.wrong("members", count as u64));
    }
    let mut members = BTreeMap::new();
    for _ in 0..count {
        let id = MemberId::new(body.u64_in("member", 1, u64::MAX)?);
        if members.last_key_value().is_some_and(|(before, _)| *before >= id) {
            return Err(body.wrong("member", id.get()));
        }
        let (secret_hash, held_messages, held_bytes) = (body.u64()?, body.u32()?, body.u64()?);
        let pulled = take_pulled(body, head)?;
        members.insert(id, Member { secret_hash, held_messages, held_bytes, pulled, ..Member::default() });
    }
    Ok(members)
}

/// Decodes a member's last pull. Commit indexes start at 1, so 0 means that there is none.
fn take_pulled(body: &mut Body, head: &Head) -> Result<Option<Pulled>, SnapshotError> {
    let (node_incarnation, pull_id) = (body.u64()?, body.u64()?);
    let granted_at = Position { epoch: Epoch::new(body.u64()?), commit_index: CommitIndex::new(body.u64()?) };
    let is_none = granted_at.commit_index == CommitIndex::ZERO;
    if granted_at > (Position { epoch: head.epoch, commit_index: head.commit_index })
        || is_none && (node_incarnation, pull_id, granted_at) != (0, 0, Position::default())
    {
        return Err(body.wrong("granted_at", granted_at.commit_index.get()));
    }
    Ok((!is_none).then_some(Pulled { node_incarnation, pull_id, granted_at }))
}

/// Checks a group's state in one partition against the rest of the shard.
pub(super) fn check_partition(
    body: &Body,
    partition: &GroupPartition,
    found: &PartitionState,
    head: &Head,
    now: Now,
) -> Result<(), SnapshotError> {
    if partition.reached() > found.last_seq.next() {
        return Err(body.wrong("position", partition.reached().get()));
    }
    if partition.replay_end() > found.last_seq.next() {
        return Err(body.wrong("replay_end", partition.replay_end().get()));
    }
    if partition.kept_from() < found.kept.first_seq || partition.kept_from() > found.last_seq.next() {
        return Err(body.wrong("kept_from", partition.kept_from().get()));
    }
    if let Some(end) = partition.sizes_end()
        && head.layout_version() < 3
    {
        return Err(body.wrong("sizes", end.get()));
    }
    if partition.latest_delivery() > head.last_delivery {
        return Err(body.wrong("delivery_id", partition.latest_delivery().get()));
    }
    if partition.latest_grant() > (Position { epoch: head.epoch, commit_index: head.commit_index }) {
        return Err(body.wrong("granted_at", partition.latest_grant().commit_index.get()));
    }
    let last = partition.due_position();
    if last.due > now.delay || last.seq > found.last_seq {
        return Err(body.wrong("due", last.due.get()));
    }
    let skipped = partition.skipped(found.schedule.places()).map_err(|seq| body.wrong("delayed", seq.get()))?;
    if skipped != partition.delayed() {
        return Err(body.wrong("delayed", partition.delayed()));
    }
    if partition.latest_run() > now.cluster {
        return Err(body.wrong("opened", partition.latest_run().get()));
    }
    Ok(())
}

const MEMBER_BYTES: usize = 8 + 8 + 4 + 8 + 4 * 8;
