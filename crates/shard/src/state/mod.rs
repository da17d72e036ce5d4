//! The state of a shard: its clock and counters, the topic catalog, the groups and the [`links`].
//!
//! # Invariants
//! 1. Names and topics map one to one; each group belongs to exactly one topic, under its name.
//! 2. Counters never decrease: commit index, delivery ids, incarnations, group ids (P10).
//! 3. A member's held message and byte counts equal those of its pushed deliveries.
//! 4. On every group: produced = delivered + dropped + dlq + depth (P9).
//! 5. The timer of each (group, partition) is the group's next due time in that partition.
//! 6. A partition's delay timer is the next due time among its delayed messages that have not been announced as due. The delayed
//!    messages of all partitions are counted.
//! 7. A dead-letter topic has a source with the same partition count, and a group `default`; none of its groups limits attempts.
//! 8. A topic's pinned dead letters are exactly the sources of its groups' redriven messages, each the source of one message.
//! 9. A group is idle exactly while it has no members; its idle timer fires `expire_idle_ms` after its last activity.
//! 10. All entries are counted: producers' publishes, delayed messages, idempotency keys, index entries and group entries.
//! 11. A member that holds an isolated message holds nothing else. A group has at most one such member, and while it has one, no
//!     member is reserved. A reserved member is a current member.
//! 12. Nothing remains of a deleted topic except memory waiting to be freed ([`groups`]).
//! 13. Exactly the exclusive groups have an [`assignment`], with one place per partition and a timer for its next change.
//! 14. The settings that a group inherits agree with its topic's.
//!
//! Snapshots are copy-on-write and share everything that grows with load. Topics, partitions, producer buckets and producer
//! streams are behind `Arc`; index entries, unsettled messages and settle runs are in persistent collections. Data that changes
//! while a snapshot exists is copied in small pieces, so no step of the loop pays for a full copy.

pub mod assignment;
mod check;
pub mod clock;
pub mod demand;
mod derive;
pub mod entries;
pub(crate) mod expiry;
pub(crate) mod group;
pub mod group_partitions;
pub mod groups;
pub mod index_window;
pub mod links;
mod look_ahead;
pub mod marks;
mod member;
pub(crate) mod pins;
mod priority;
pub mod queues;
pub(crate) mod quota;
pub mod ready;
pub mod returned;
pub mod timers;

use crate::catalog::{Catalog, Listing};
use crate::command::Room;
use crate::dead_letter::DEAD_LETTER_GROUP;
use crate::declaration::Declarations;
use crate::exchange::traffic::Routing;
use crate::family::Move;
use crate::family::ties::Ties;
use crate::forwarding::Forwarding;
use crate::idempotency::Keys;
use crate::move_task::MoveTasks;
use crate::names::{dead_letter_name, lower_case_name, name_key, source_name};
use crate::nodes::NodeTable;
use crate::parents::Parents;
use crate::placement::TopicRow;
use crate::placement::{AppliedPlacement, Placement};
use crate::producer::Producers;
use crate::recurring::RecurringMessages;
use crate::retention::Kept;
use crate::rule::Rule;
use crate::schedule::Schedule;
use crate::settings::{Defaults, GroupSettings, Setting, SettingsPatch, TopicSettings};
use crate::state::index_window::{IndexView, IndexWindow};
use crate::uniqueness::UniquenessRuns;
use clock::ClockOffsets;
use entries::Entries;
use group_partitions::ChangedPartitions;
use groups::Groups;
use imbl::OrdMap;
use links::Links;
use mortarmq_delivery::{Counters, DuePosition, GroupPartition, Uniqueness};
use mortarmq_types::{
    Cause, ClusterTime, CommitIndex, DeliveryId, Epoch, GroupId, KeyHash, MemberId, MoveId, Partition, Position, Seq,
    TopicIncarnation, TopicTime, WallTime, mutant,
};
use queues::lifetime::Lifetime;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use timers::{ByTopic, GroupPartitionId, Timers};

pub use group::Group;
pub(crate) use group::Reserved;
pub(crate) use member::GrantKind;
pub use member::roles::{MemberTerms, Role, Seniority};
pub use member::{Member, Pulled};

/// The maximum number of members in a group.
pub const MEMBERS_MAX: usize = 4096;
/// The maximum number of partitions across all topics of a shard.
pub const PARTITIONS_MAX: usize = 65_536;
/// The maximum sum of all topics' `max_priority`, from apply version 4 on. The partitions for these priorities then count toward no
/// other limit, apart from those of a topic's further groups and links.
pub const PRIORITIES_MAX: usize = 393_216;
/// The maximum number of groups and links across all topics of a shard.
pub const GROUPS_MAX: usize = 16_384;

/// The maximum number of (group or link, partition) pairs in a shard. Each has its own positions and leases.
pub const GROUP_PARTITIONS_MAX: usize = 262_144;

/// The complete state of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The last applied command.
    pub commit_index: CommitIndex,
    /// The epoch of the last applied command.
    pub epoch: Epoch,
    /// The timestamp of the last applied batch.
    pub time: ClusterTime,
    /// The wall clock of the last applied batch, for display.
    pub wall: WallTime,
    /// The total downtime, in which no client could settle or renew.
    pub gaps_ms: u64,
    /// The total time of outages that cluster time missed and the wall clock measured. Only delays count it.
    pub missed_ms: u64,
    /// The last assigned delivery id.
    pub last_delivery: DeliveryId,
    /// The cluster defaults, once the first leader has written them.
    pub defaults: Option<Defaults>,
    /// Topics by incarnation.
    pub topics: BTreeMap<TopicIncarnation, Arc<Topic>>,
    /// Incarnations by lower-case name.
    pub names: BTreeMap<String, TopicIncarnation>,
    /// Owners, schemas, exchanges and users. The pointer changes whenever a shared catalog does.
    pub catalog: Arc<Catalog>,
    /// Groups by id.
    pub groups: Groups,
    /// Links from parents to children.
    pub links: Links,
    /// The tasks that move messages between queues.
    pub move_tasks: MoveTasks,
    /// The positions of the dead-letter forwarder.
    pub forwarding: Forwarding,
    /// The schedules that publish a message at each occurrence.
    pub recurring: RecurringMessages,
    /// The open moves of families.
    pub moves: BTreeMap<MoveId, Move>,
    pub(crate) ties: Ties,
    /// The wanted nodes. The pointer changes whenever the table does.
    pub nodes: Arc<NodeTable>,
    /// The cluster's shards and their topics. The pointer changes whenever the table does.
    pub placement: Arc<Placement>,
    /// The result of the table's instructions to this shard.
    pub applied_placement: Arc<AppliedPlacement>,
    /// The incarnations that are reserved for dead-letter topics that do not exist yet, by source.
    pub(crate) dead_letter_ids: OrdMap<TopicIncarnation, TopicIncarnation>,
    /// The highest incarnation that the shard has created or been sent, even if it was deleted since.
    pub last_topic: TopicIncarnation,
    /// The id of the group or link that this shard created last.
    pub last_group_id: GroupId,
    pub(crate) routing: Routing,
    pub(crate) timers: ByTopic<GroupPartitionId>,
    /// The next due time of each partition's delayed messages, in the shard's delay time.
    pub(crate) delays: ByTopic<Partition>,
    /// The number of delayed messages in all partitions.
    pub(crate) delayed: u64,
    /// The expiry times of idle groups.
    pub(crate) idle: ByTopic<GroupId>,
    /// When a partition of each exclusive group next needs to change hands.
    pub(crate) handovers: ByTopic<GroupId>,
    /// When each temporary topic is to be deleted, in the shard's lease time.
    pub(crate) deletions: Timers<TopicIncarnation>,
    /// The number of groups that have expired.
    pub groups_expired: u64,
    /// Members whose leases are still being ended, a bounded number per batch.
    pub(crate) ending: VecDeque<(GroupId, MemberId, Cause)>,
    pub(crate) producer_entries: u64,
    /// Counts and ages of the other state entries.
    pub(crate) entries: Entries,
    /// The number of partitions in all topics, excluding dead-letter topics.
    pub(crate) partitions_total: usize,
    /// The number of those that are for a priority above 0.
    pub(crate) priorities_total: usize,
    /// The number of groups and links that count toward the catalog limits.
    pub(crate) groups_total: usize,
    /// The total number of partitions of those groups and links.
    pub(crate) group_partitions_total: usize,
    /// Partitions in which this batch unpinned an already trimmed record. Its file may be deleted at the end of the batch.
    pub(crate) unpinned: BTreeSet<(TopicIncarnation, Partition)>,
    /// The leader's corrections to the room in queues, which last until the end of this batch.
    pub(crate) room: BTreeMap<TopicIncarnation, Room>,
}

/// One incarnation of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// Its name, in the case used at creation.
    pub name: String,
    pub settings: TopicSettings,
    /// The leader's epoch at creation.
    pub created_epoch: Epoch,
    /// The wall clock at creation, for display.
    pub created_at: WallTime,
    /// The offsets of its clocks.
    pub clock: ClockOffsets,
    /// Its lock, and the times that lead to its automatic deletion.
    pub lifetime: Lifetime,
    pub partitions: Vec<Arc<PartitionState>>,
    /// What the code of its task workers says about it.
    pub declarations: Declarations,
    /// Its unsettled jobs that have children or wait for other jobs, from apply version 6 on.
    pub parents: Parents,
    /// Its groups by name.
    pub groups: BTreeMap<String, GroupId>,
    /// The links to its children, ascending.
    pub children: Vec<GroupId>,
    /// The link from its parent.
    pub parent: Option<GroupId>,
    /// Whether that link has a delay, which every publish checks.
    pub(crate) is_delay_child: bool,
    /// Whether it has ever stored a message with a TTL, from apply version 3 on.
    pub has_ttl: bool,
    /// Whether it may have stored a message with a key, from apply version 4 on.
    pub has_keys: bool,
    /// The highest uniqueness of any message that the topic has stored, from apply version 5 on.
    pub(crate) uniqueness: Uniqueness,
    /// Whether any of its groups has had a consumer, from apply version 4 on.
    pub has_read_group: bool,
    pub(crate) producers: Producers,
    pub(crate) keys: Keys,
    pub(crate) round_robin: u64,
    pub(crate) changed: ChangedPartitions,
    /// The number of cached index entries in all partitions.
    pub(crate) facts: u64,
    /// The number of delayed messages in all partitions.
    pub(crate) delayed: u64,
    /// A copy of its listing's schema version, which every publish checks.
    pub(crate) schema_version: u32,
    /// A copy of its profile's dead-letter topic, which every settle checks.
    pub(crate) dead_letter_topic: Option<String>,
    /// A copy of its profile's allowed sources, which every settle in a source checks.
    pub(crate) allowed_sources: Option<Vec<String>>,
}

/// One partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionState {
    /// The last assigned sequence; 0 if none.
    pub last_seq: Seq,
    /// The total bytes of all records. Apply never sees the record of a copy, so that counts as payload plus record overhead.
    pub bytes: u64,
    /// Cached index entries of the newest messages.
    pub facts: IndexWindow,
    /// Delayed messages that some group has not yet seen become due.
    pub schedule: Schedule,
    /// Dead letters that hold a redriven message's payload, each with the group that must settle it. Their segments are kept.
    pub(crate) pins: pins::Pins,
    /// The retention state.
    pub kept: Kept,
    pub(crate) uniqueness: UniquenessRuns,
}

impl State {
    /// The least time that delays count as missed. A smaller difference between wall time and cluster time is rounding, or skew
    /// between the clocks of two leaders.
    pub const MISSED_MIN_MS: u64 = 1000;

    /// The cluster defaults, or this build's defaults until the first leader has written them.
    #[must_use]
    pub fn defaults(&self) -> &Defaults {
        self.defaults.as_ref().unwrap_or(&Defaults::BUILD)
    }

    /// The number of entries that count toward `state_entries_max`: remembered publishes, delayed messages, idempotency keys,
    /// index entries, offered but unsettled messages, settle runs and due marks. Topics and groups themselves do not count.
    #[must_use]
    pub fn entries(&self) -> u64 {
        self.producer_entries + self.delayed + self.entries.keys + self.entries.facts + self.entries.groups
    }

    /// Whether the number of entries is below the limit.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.entries() < self.defaults().state_entries_max
    }

    /// The commit index and epoch of the last applied command.
    #[must_use]
    pub fn position(&self) -> Position {
        Position { epoch: self.epoch, commit_index: self.commit_index }
    }

    /// The next time at which apply has an expiry or wake-up to process. The leader proposes a batch then.
    #[must_use]
    pub fn next_due(&self) -> Option<ClusterTime> {
        if !self.ending.is_empty() {
            return Some(self.time);
        }
        let delayed = self.delays.earliest().map(|due| ClusterTime::new(due.get().saturating_sub(self.missed_ms)));
        [self.timers.earliest(), delayed, self.idle.earliest(), self.handovers.earliest()].into_iter().flatten().min()
    }

    /// The topic with exactly this name, including case.
    #[must_use]
    pub fn topic_by_name(&self, name: &str) -> Option<(TopicIncarnation, &Topic)> {
        let incarnation = *self.names.get(&name_key(name))?;
        let topic = &self.topics[&incarnation];
        (topic.name == name).then_some((incarnation, topic))
    }

    /// The topic whose name collides with this one. Before apply version 4, the case of a vhost did not matter either.
    pub(crate) fn topic_like(&self, name: &str) -> Option<TopicIncarnation> {
        if self.has(Rule::CaseSensitiveVhosts) {
            return self.names.get(&name_key(name)).copied();
        }

        let lower = name.to_ascii_lowercase();
        let (key, id) = self.names.range(lower.clone()..).next()?;
        (lower_case_name(key) == lower).then_some(*id)
    }

    /// As [`Self::topic_like`], in the placement table.
    pub(crate) fn row_like(&self, name: &str) -> Option<&TopicRow> {
        if self.has(Rule::CaseSensitiveVhosts) {
            return self.placement.topic(name);
        }

        let lower = source_name(name).unwrap_or(name).to_ascii_lowercase();
        let (key, row) = self.placement.topics.range(lower.clone()..).next()?;
        (lower_case_name(key) == lower).then_some(row)
    }

    /// Assigns an incarnation.
    pub(crate) const fn next_incarnation(&mut self) -> TopicIncarnation {
        self.last_topic = TopicIncarnation::new(self.last_topic.get() + 1);
        self.last_topic
    }

    /// The catalog entry of a topic that exists.
    pub(crate) fn listing(&self, topic: TopicIncarnation) -> &Listing {
        self.catalog.topic(&self.topics[&topic].name).expect("catalog invariant 1: every topic is listed")
    }

    /// The group of a member, if `secret_hash` matches. An unknown group, an unknown member and a wrong secret all return
    /// `None`, so guessing reveals nothing.
    #[must_use]
    pub fn group_of_member(
        &self,
        topic: TopicIncarnation,
        group_name: &str,
        member: MemberId,
        secret_hash: u64,
    ) -> Option<GroupId> {
        let group = *self.topics.get(&topic)?.groups.get(group_name)?;
        let found = self.groups[&group].members.get(&member)?;
        mutant!(SecretIgnored, return Some(group));
        (found.secret_hash == secret_hash).then_some(group)
    }

    /// The dead-letter topic of a topic, once it has one.
    #[must_use]
    pub fn dead_letters_of(&self, topic: TopicIncarnation) -> Option<TopicIncarnation> {
        let name = dead_letter_name(&self.topics.get(&topic)?.name);
        self.names.get(&name_key(&name)).copied()
    }

    /// A group's counters, summed over its partitions.
    #[must_use]
    pub fn counters(&self, group: &Group) -> Counters {
        let topic = &self.topics[&group.topic];
        group.partitions_of(topic).map(|(partition, state)| partition.counters(state.last_seq)).fold(
            Counters::default(),
            |sum, counters| Counters {
                produced: sum.produced + counters.produced,
                delivered: sum.delivered + counters.delivered,
                dropped: sum.dropped + counters.dropped,
                dlq: sum.dlq + counters.dlq,
                depth: sum.depth + counters.depth,
            },
        )
    }

    /// The settings that a group has after a change, given its topic's current ones.
    pub(crate) fn changed_settings(&self, group: &Group, patch: &SettingsPatch) -> GroupSettings {
        self.defaults().changed_group(&self.topics[&group.topic].settings, &group.name, &group.settings, patch)
    }

    /// Mutable access to a group.
    pub(crate) fn group_mut(&mut self, id: GroupId) -> Option<&mut Group> {
        self.groups.get_mut(&id)
    }

    /// Whether a member's session has ended and its leases are still being ended.
    pub(crate) fn is_ending(&self, id: GroupId, member: MemberId) -> bool {
        self.ending.iter().any(|(group, other, _)| (*group, *other) == (id, member))
    }
}

impl PartitionState {
    /// A view of the partition's index, for a group to query.
    #[must_use]
    pub fn facts(&self) -> IndexView<'_> {
        IndexView {
            range: None,
            window: &self.facts,
            schedule: &self.schedule,
            returned: &self.kept.returned,
            uniqueness: &self.uniqueness,
            trusts_hashes: false,
        }
    }

    /// The lowest sequence that a group has not settled in this partition; `last_seq` + 1 if there is none.
    #[must_use]
    pub fn floor(&self, group: &GroupPartition) -> Seq {
        let skipped = |at: &DuePosition| group.is_delayed(at.due, at.seq);
        // Messages that this group has taken may stay scheduled for other groups, so scan past them one by one.
        let delayed = if group.delayed() == 0 { None } else { self.schedule.from_seq(group.due_start()).find(skipped) };
        group.floor(self.last_seq, delayed.map(|at| at.seq))
    }

    /// A sequence below which a group has settled everything: the lowest offered or possibly delayed one, or its position.
    /// Unlike [`Self::floor`], this examines a bounded number of messages and may underestimate.
    #[must_use]
    pub fn settled_below(&self, group: &GroupPartition) -> Seq {
        let delayed = if group.delayed() == 0 { None } else { self.schedule.from_seq(group.due_start()).next() };
        let lowest = group.lowest_offered().into_iter().chain(delayed.map(|at| at.seq));
        lowest.fold(group.position(), Seq::min)
    }

    /// The number of scheduled and deferred messages still ahead of a group: unsettled, and not yet due for it.
    #[must_use]
    pub fn delayed(&self, group: &GroupPartition) -> u64 {
        self.delayed_after(group, group.due_position())
    }

    /// As [`Self::delayed`], without the messages that are due at the delay time `now` but that the group has not taken in yet.
    #[must_use]
    pub fn delayed_at(&self, group: &GroupPartition, now: TopicTime) -> u64 {
        self.delayed_after(group, crate::schedule::all_until(now))
    }

    fn delayed_after(&self, group: &GroupPartition, after: DuePosition) -> u64 {
        if self.schedule.lowest().is_none_or(|lowest| group.due_start() <= lowest) {
            return self.schedule.count_after(after) as u64 - group.withdrawn_after(after) + group.deferred();
        }

        // The group has dropped some of the schedule. A queue limit counts for every publish, so visit the shorter list.
        let ahead = self.schedule.count_after(after);
        if self.schedule.len() - ahead + group.withdrawn_after(after) as usize > ahead {
            let delayed = self.schedule.places_after(after).filter(|at| group.is_delayed(at.due, at.seq));
            return delayed.count() as u64 + group.deferred();
        }

        let due = self.schedule.places().take_while(|at| *at <= after);
        let others = due.chain(group.withdrawn_from(after)).filter(|at| at.seq >= group.due_start());
        (self.schedule.count_from(group.due_start()) - others.count()) as u64 + group.deferred()
    }
}

/// The part of invariant 7 that a topic violates, if any.
pub(crate) fn dead_letters_fault<T: std::borrow::Borrow<Topic>>(
    topic: &Topic,
    topics: &BTreeMap<TopicIncarnation, T>,
    names: &BTreeMap<String, TopicIncarnation>,
    groups: &Groups,
) -> Option<&'static str> {
    let source = source_name(&topic.name)?;
    let source = names.get(&name_key(source)).and_then(|id| topics.get(id)).map(std::borrow::Borrow::borrow);
    let limits = |group: &GroupId| groups[group].settings.get(Setting::MaxAttempts) != 0;
    match source {
        Some(found) if Some(found.name.as_str()) != source_name(&topic.name) => Some("source"),
        None => Some("source"),
        Some(found) if found.partitions.len() != topic.partitions.len() => Some("partitions"),
        Some(_) if !topic.groups.contains_key(DEAD_LETTER_GROUP) => Some("group"),
        Some(_) if topic.settings.get(Setting::MaxAttempts) != 0 => Some("max_attempts"),
        Some(_) if topic.groups.values().any(limits) => Some("max_attempts of a group"),
        Some(_) => None,
    }
}

impl Topic {
    /// The number of its groups and links that count toward the catalog limits: see [`Group::counts`].
    pub(crate) fn counted_groups(&self) -> usize {
        let exempt = usize::from(self.holds_dead_letters() && self.groups.contains_key(DEAD_LETTER_GROUP));
        self.groups.len() + self.children.len() - exempt
    }

    /// The partition that a key selects.
    pub(crate) fn partition_of_key(&self, key: KeyHash) -> usize {
        (key.get() & 0xFFFF_FFFF) as usize % self.partitions.len()
    }

    /// Whether this is a dead-letter topic, which only the broker creates and appends to.
    #[must_use]
    pub fn holds_dead_letters(&self) -> bool {
        source_name(&self.name).is_some()
    }

    /// Mutable access to a partition.
    pub(crate) fn partition_mut(&mut self, number: usize) -> Option<&mut PartitionState> {
        let partition = self.partitions.get_mut(number)?;
        self.changed.0.insert(number);
        Some(Arc::make_mut(partition))
    }
}

/// Mutable access to a topic. Borrows only the map, so the rest of the state remains usable.
pub(crate) fn topic_of(
    topics: &mut BTreeMap<TopicIncarnation, Arc<Topic>>,
    incarnation: TopicIncarnation,
) -> Option<&mut Topic> {
    topics.get_mut(&incarnation).map(Arc::make_mut)
}
