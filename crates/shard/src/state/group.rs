//! The durable state of one consumer group.

pub(crate) mod ids;
pub(crate) mod limits;

use self::limits::RateWindow;
use super::assignment::Assignment;
use super::group_partitions::GroupPartitions;
use super::{Member, PartitionState, Seniority, Topic};
use crate::dead_letter::DEAD_LETTER_GROUP;
use crate::settings::{GroupSettings, Setting};
use mortarmq_delivery::GroupPartition;
use mortarmq_types::{ClusterTime, LeaseTime, MemberId, Partition, Seq, TopicIncarnation, TopicTime};
use std::collections::{BTreeMap, BTreeSet};

/// The durable state of one consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub topic: TopicIncarnation,
    pub name: String,
    pub settings: GroupSettings,
    /// Its deliveries, by partition of the topic.
    pub partitions: GroupPartitions,
    pub members: BTreeMap<MemberId, Member>,
    /// The members that count as consumers.
    pub consumers: BTreeSet<Seniority>,
    /// When the group became idle; `None` while it has members.
    pub idle_since: Option<TopicTime>,
    /// Whether it has never had a consumer. A group from before apply version 3 is assumed to have had one.
    pub is_unread: bool,
    /// Where its [history](super::queues::workers) ends, in the partitions in which it has any.
    pub(crate) history_ends: BTreeMap<Partition, Seq>,
    /// Whether only its unfinished work has kept it from expiring since its last consumer.
    pub(crate) is_spared: bool,
    /// Whether an operator has paused it. It then grants no lease, and does not expire.
    pub is_paused: bool,
    /// The end of a pause with a duration. It stays set until the group next tries to lease after that time.
    pub(crate) paused_until: Option<TopicTime>,
    /// The deliveries that count toward its `rate_limit`.
    pub(crate) rate: RateWindow,
    /// The partition that the next `Deliver` visits first, for round-robin fairness.
    pub(crate) cursor: usize,
    /// The member that is draining so that it can receive an isolated message.
    pub(crate) reserved: Option<Reserved>,
    /// The owners of its partitions, if it is exclusive.
    pub assignment: Option<Box<Assignment>>,
}

/// A member that receives no more messages until it holds none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reserved {
    pub(crate) member: MemberId,
    /// When the reservation began.
    pub(crate) since: LeaseTime,
}

impl Group {
    /// Whether a member may be given the messages of a partition.
    #[must_use]
    pub fn may_receive(&self, member: MemberId, partition: usize) -> bool {
        self.assignment.as_ref().is_none_or(|assignment| assignment.receiver(partition) == Some(member))
    }

    /// The partition that a member's next `Deliver` visits first.
    pub(crate) fn cursor_of(&self, member: MemberId) -> usize {
        self.assignment.as_ref().map_or(self.cursor, |it| it.cursors.get(&member).copied().unwrap_or_default())
    }

    pub(crate) fn set_cursor(&mut self, member: MemberId, partition: usize) {
        match &mut self.assignment {
            Some(assignment) => _ = assignment.cursors.insert(member, partition),
            None => self.cursor = partition,
        }
    }

    /// When a partition next needs to change hands, given the shard's downtime so far.
    pub(crate) fn handover_timer(&self, topic: &Topic, gaps_ms: u64) -> Option<ClusterTime> {
        let due = self.assignment.as_ref()?.next_due(!self.members.is_empty())?;
        Some(topic.clock.cluster_time(TopicTime::new(due.get()).after_ms(topic.clock.gaps_ms(gaps_ms))))
    }

    /// Whether the group counts toward the catalog limits. All do, except the `default` group of a dead-letter topic.
    pub(crate) fn counts(&self, topic: &Topic) -> bool {
        !(self.name == DEAD_LETTER_GROUP && topic.holds_dead_letters())
    }

    /// The time at which the group expires, if it is idle and `expire_idle_ms` is set.
    pub(crate) fn expiry_timer(&self, topic: &Topic) -> Option<ClusterTime> {
        let after_ms = self.settings.get(Setting::ExpireIdleMs);
        if after_ms == 0 || self.is_paused || !self.counts(topic) {
            return None;
        }

        let wait_ms = if self.is_spared { after_ms.max(SPARED_MIN_MS) } else { after_ms };
        let pause_end = self.paused_until.unwrap_or_default();
        topic.clock.timer(self.idle_since.map(|since| since.max(pause_end).after_ms(wait_ms)))
    }

    /// A copy of the group without its partitions, which a snapshot stores separately.
    pub(crate) fn without_partitions(&self) -> Self {
        Self {
            name: self.name.clone(),
            settings: self.settings.clone(),
            partitions: GroupPartitions::default(),
            members: self.members.clone(),
            consumers: self.consumers.clone(),
            assignment: self.assignment.clone(),
            rate: self.rate.clone(),
            history_ends: self.history_ends.clone(),
            ..*self
        }
    }

    /// The member that holds an isolated message. Holders of takes, and members whose session has ended, do not count.
    #[must_use]
    pub fn alone_with(&self) -> Option<MemberId> {
        let all = self.partitions.isolating().flat_map(|(_, partition)| partition.alone_with());
        all.into_iter().find(|member| self.members.contains_key(member))
    }

    /// Whether the member is draining so that it can receive an isolated message.
    #[must_use]
    pub fn is_reserved(&self, member: MemberId) -> bool {
        self.reserved.is_some_and(|reserved| reserved.member == member)
    }

    /// Whether the member holds no message, in any partition.
    #[must_use]
    pub fn holds_nothing(&self, member: MemberId) -> bool {
        !self.partitions.leased().any(|(_, partition)| partition.holds(member))
    }

    /// The part of invariant 11 that the group violates, if any.
    pub(crate) fn alone_fault(&self) -> Option<&'static str> {
        let all = self.partitions.made().flat_map(|(_, partition)| partition.alone_with());
        let mut alone = all.filter(|member| self.members.contains_key(member));
        let is_member = |reserved: &Reserved| self.members.contains_key(&reserved.member);
        let Some(member) = alone.next() else {
            return self.reserved.is_some_and(|reserved| !is_member(&reserved)).then_some("reserved");
        };
        let held: usize = self.partitions.made().map(|(_, partition)| partition.held_by(member).count()).sum();
        match self.reserved {
            Some(_) => Some("reserved"),
            None if held != 1 => Some("leases alongside an isolated message"),
            None if alone.next().is_some() => Some("members"),
            None => None,
        }
    }

    /// The group's state in each partition of its topic, paired with that partition.
    pub fn partitions_of<'a>(
        &'a self,
        topic: &'a Topic,
    ) -> impl Iterator<Item = (&'a GroupPartition, &'a PartitionState)> {
        let found = topic.partitions.iter().map(|state| &**state);
        self.partitions.all(topic.partitions.len()).zip(found)
    }
}

/// The least time between two checks of a spared group, because each costs a batch.
const SPARED_MIN_MS: u64 = 60_000;
