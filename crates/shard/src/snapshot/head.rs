//! The shard section of a snapshot: clocks, counters, cluster defaults, and the lists of topics and groups.
//!
//! | field | bytes | meaning, unit | guards against |
//! |---|---|---|---|
//! | commit_index | 8 | the last applied command | a command applied twice or never (P10) |
//! | epoch | 8 | leader term of the last command | a decreasing term (P10) |
//! | time | 8 | cluster time, ms | time going backwards, which would prolong leases |
//! | wall | 8 | the leader's wall clock, ms since 1970, for display | |
//! | gaps | 8 | total downtime, ms, at most `time` | leases ended by an outage (P5) |
//! | last_delivery | 8 | the last delivery id assigned | a reused delivery id (P10) |
//! | last_topic | 8 | the last incarnation assigned | a reused incarnation |
//! | last_group_id | 8 | the last group id assigned | a reused group id |
//! | has_defaults | 1 | 1 if the defaults follow | |
//! | apply_version, producer_window | 4, 4 | version of the apply rules; publishes remembered per producer | diverging replicas |
//! | producer_idle | 8 | ms | as above |
//! | state_entries_max, segment_max_bytes | 8, 8 | entries; bytes | as above |
//! | max_delayed_per_partition | 8 | messages | as above |
//! | idempotency_window | 8 | ms | as above |
//! | settings | 1 + n × 9 | defaults for topics that specify none; encoded as in a topic | as above |
//! | missed | 8 | from version 2 on: delay time minus cluster time, ms | a delay that starts over |
//! | groups_expired | 8 | number of groups deleted for being idle | a decreasing counter (P10) |
//! | ending count | 8 | number of members that are leaving | |
//! | ending | n × 17 | group (8), member (8), cause number (1), in FIFO order | leases held by departed members |
//! | topic count, topics | 8, n × 8 | incarnations, ascending | a lost or duplicate topic |
//! | group count, groups | 8, n × 8 | group ids, ascending | a lost or duplicate group (P4) |
//! | node table | n | only if it is in use: see [`crate::nodes`] | |

use super::SnapshotError;
use super::section::{Body, NUMBER_MAX, put_settings};
use crate::nodes::NodeTable;
use crate::settings::{Defaults, TopicSettings};
use crate::state::clock::ClockOffsets;
use crate::state::{GROUPS_MAX, State};
use bytes::{BufMut, BytesMut};
use mortarmq_delivery::Now;
use mortarmq_types::{
    Cause, ClusterTime, CommitIndex, DeliveryId, Epoch, GroupId, MemberId, TopicIncarnation, WallTime,
};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// The state other than topics and groups.
#[derive(Clone, Debug, Default)]
pub(super) struct Head {
    pub(super) commit_index: CommitIndex,
    pub(super) epoch: Epoch,
    pub(super) time: ClusterTime,
    pub(super) wall: WallTime,
    pub(super) gaps_ms: u64,
    pub(super) missed_ms: u64,
    pub(super) last_delivery: DeliveryId,
    pub(super) last_topic: TopicIncarnation,
    pub(super) last_group_id: GroupId,
    pub(super) defaults: Option<Defaults>,
    pub(super) groups_expired: u64,
    pub(super) ending: VecDeque<(GroupId, MemberId, Cause)>,
    pub(super) nodes: Arc<NodeTable>,
}

impl Head {
    /// The version of the layout in which this state is written.
    pub(super) fn layout_version(&self) -> u8 {
        match self.defaults.as_ref().map_or(1, |defaults| defaults.apply_version) {
            ..2 => 1,
            2 => 2,
            3 => 3,
            4 => 4,
            5 => 5,
            6.. => 6,
        }
    }

    /// The partitions beyond the limits that may turn out to be priorities, which only a later section says.
    pub(super) fn priorities_max(&self) -> usize {
        if self.layout_version() >= 4 { crate::state::PRIORITIES_MAX } else { 0 }
    }

    /// The clocks with these offsets.
    pub(super) const fn now(&self, clock: ClockOffsets) -> Now {
        clock.read(self.time, self.gaps_ms, self.missed_ms)
    }

    pub(super) fn of(state: &State) -> Self {
        Self {
            commit_index: state.commit_index,
            epoch: state.epoch,
            time: state.time,
            wall: state.wall,
            gaps_ms: state.gaps_ms,
            missed_ms: state.missed_ms,
            last_delivery: state.last_delivery,
            last_topic: state.last_topic,
            last_group_id: state.last_group_id,
            defaults: state.defaults.clone(),
            groups_expired: state.groups_expired,
            ending: state.ending.clone(),
            nodes: Arc::clone(&state.nodes),
        }
    }
}

pub(super) fn put<'a>(
    out: &mut BytesMut,
    head: &Head,
    topics: impl ExactSizeIterator<Item = &'a TopicIncarnation>,
    groups: impl ExactSizeIterator<Item = &'a GroupId>,
) {
    out.put_u64(head.commit_index.get());
    out.put_u64(head.epoch.get());
    out.put_u64(head.time.get());
    out.put_u64(head.wall.get());
    out.put_u64(head.gaps_ms);
    out.put_u64(head.last_delivery.get());
    out.put_u64(head.last_topic.get());
    out.put_u64(head.last_group_id.get());
    out.put_u8(u8::from(head.defaults.is_some()));
    if let Some(defaults) = &head.defaults {
        out.put_u32(defaults.apply_version);
        out.put_u32(defaults.producer_window);
        out.put_u64(defaults.producer_idle_ms);
        out.put_u64(defaults.state_entries_max);
        out.put_u64(defaults.segment_max_bytes);
        out.put_u64(defaults.max_delayed_per_partition);
        out.put_u64(defaults.idempotency_window_ms);
        put_settings(out, |setting| defaults.settings.get(setting));
    }
    if head.layout_version() >= 2 {
        out.put_u64(head.missed_ms);
    }
    out.put_u64(head.groups_expired);
    out.put_u64(head.ending.len() as u64);
    for (group, member, cause) in &head.ending {
        out.put_u64(group.get());
        out.put_u64(member.get());
        out.put_u8(cause.number());
    }
    out.put_u64(topics.len() as u64);
    topics.for_each(|id| out.put_u64(id.get()));
    out.put_u64(groups.len() as u64);
    groups.for_each(|id| out.put_u64(id.get()));
    if head.nodes.is_in_use() {
        head.nodes.encode(out);
    }
}

pub(super) fn take(body: &mut Body) -> Result<(Head, Vec<TopicIncarnation>, Vec<GroupId>), SnapshotError> {
    let mut head = Head {
        commit_index: CommitIndex::new(body.u64_in("commit_index", 0, NUMBER_MAX)?),
        epoch: Epoch::new(body.u64()?),
        time: ClusterTime::new(body.u64()?),
        wall: WallTime::new(body.u64()?),
        ..Head::default()
    };
    head.gaps_ms = body.u64_in("gaps", 0, head.time.get())?;
    head.last_delivery = DeliveryId::new(body.u64_in("last_delivery", 0, NUMBER_MAX)?);
    head.last_topic = TopicIncarnation::new(body.u64_in("last_topic", 0, NUMBER_MAX)?);
    head.last_group_id = GroupId::new(body.u64_in("last_group_id", 0, NUMBER_MAX)?);
    head.defaults = match body.u8()? {
        0 => None,
        1 => Some(Defaults {
            apply_version: body.u32()?,
            producer_window: body.u32()?,
            producer_idle_ms: body.u64()?,
            state_entries_max: body.u64()?,
            segment_max_bytes: body.u64()?,
            max_delayed_per_partition: body.u64()?,
            idempotency_window_ms: body.u64()?,
            settings: TopicSettings::new(&TopicSettings::BUILD, &body.settings()?),
        }),
        found => return Err(body.wrong("has_defaults", u64::from(found))),
    };
    head.missed_ms = if head.layout_version() >= 2 { body.u64()? } else { 0 };
    head.groups_expired = body.u64_in("groups_expired", 0, NUMBER_MAX)?;
    head.ending = take_ending(body, &head)?;
    let topics = take_rising(body, "topics", head.last_topic.get())?;
    let mut groups: Vec<GroupId> = Vec::new();
    for _ in 0..body.count("groups", 8)? {
        groups.push(body.group_id("groups", groups.last().copied().unwrap_or_default(), head.last_group_id)?);
    }
    // The `default` groups of dead-letter topics, at most one per topic, do not count toward the limit.
    if groups.len() > GROUPS_MAX + topics.len() {
        return Err(body.wrong("groups", groups.len() as u64));
    }
    if head.layout_version() >= 2
        && let Some(rest) = body.rest()
    {
        let table = NodeTable::decode(&rest).filter(|table| (1..=head.commit_index.get()).contains(&table.version));
        head.nodes = Arc::new(table.ok_or_else(|| body.wrong("node table", rest.len() as u64))?);
    }
    Ok((head, topics.into_iter().map(TopicIncarnation::new).collect(), groups))
}

/// Decodes the queue of consumers that are being ended. Their group may already be deleted; they are still removed in
/// turn.
fn take_ending(body: &mut Body, head: &Head) -> Result<VecDeque<(GroupId, MemberId, Cause)>, SnapshotError> {
    let count = body.count("ending", 17)?;
    let (mut ending, mut seen) = (VecDeque::with_capacity(count), BTreeSet::new());
    for _ in 0..count {
        let group = body.group_id("ending group", GroupId::ZERO, head.last_group_id)?;
        let member = MemberId::new(body.u64_in("ending consumer", 1, u64::MAX)?);
        let cause = match Cause::from_number(body.u8()?) {
            Some(cause @ (Cause::ConsumerLost | Cause::Released)) => cause,
            Some(Cause::Nacked) if head.layout_version() >= 3 => Cause::Nacked,
            other => return Err(body.wrong("ending cause", other.map_or(u64::MAX, |cause| u64::from(cause.number())))),
        };
        if !seen.insert((group, member)) {
            return Err(body.wrong("ending consumer", member.get()));
        }
        ending.push_back((group, member, cause));
    }
    Ok(ending)
}

/// Decodes strictly ascending numbers from 1 to `most`.
fn take_rising(body: &mut Body, field: &'static str, most: u64) -> Result<Vec<u64>, SnapshotError> {
    let count = body.count(field, 8)?;
    let mut numbers = Vec::with_capacity(count);
    let mut least = 1;
    for _ in 0..count {
        let number = body.u64_in(field, least, most)?;
        numbers.push(number);
        least = number + 1;
    }
    Ok(numbers)
}
