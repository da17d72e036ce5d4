//! The ready messages of a topic's [working groups](super::queues::workers), and the limits on them.
//! A message is ready if it is unsettled, due and not leased.

use std::sync::Arc;

use mortarmq_delivery::{Front, GroupPartition, MessageIndex as _, MessageMeta};
use mortarmq_types::{Partition, Seq, TopicIncarnation, TopicTime};

use super::groups::Groups;
use super::{Group, PartitionState, State, Topic};
use crate::command::{DeadLetter, RecordSizes, Room};
use crate::outcome::Refusal;
use crate::queue::QUEUE_GROUP;
use crate::rule::Rule;
use crate::schedule::all_until;
use crate::settings::{Defaults, Preset, Setting};

/// A number of messages and their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// The number of messages.
    pub messages: u64,
    /// Their keys, headers and values.
    pub bytes: u64,
}

/// A message that has just been stored.
#[derive(Clone, Copy)]
pub(crate) struct Stored {
    pub(crate) partition: Partition,
    pub(crate) fact: MessageMeta,
    /// The size of its value, or its whole size if apply cannot tell.
    pub(crate) value_bytes: u32,
    pub(crate) is_delayed: bool,
}

/// What a check of a topic's limits needs from the rest of the state.
#[derive(Clone, Copy)]
pub(crate) struct Queues<'a> {
    pub(crate) groups: &'a Groups,
    pub(crate) apply_version: u32,
    /// The topic's delay time.
    pub(crate) now: TopicTime,
    pub(crate) room: Room,
}

impl Volume {
    /// One message of this size.
    #[must_use]
    pub const fn one(size_bytes: u32) -> Self {
        Self { messages: 1, bytes: size_bytes as u64 }
    }

    /// The sum of both.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self { messages: self.messages.saturating_add(other.messages), bytes: self.bytes.saturating_add(other.bytes) }
    }

    /// Whether both numbers are 0.
    #[must_use]
    pub const fn is_zero(self) -> bool {
        self.messages == 0 && self.bytes == 0
    }
}

impl Topic {
    /// Whether it has `max_ready` or `max_ready_bytes`.
    #[must_use]
    #[inline]
    pub fn limits_ready(&self) -> bool {
        self.settings.queue.is_some() && (self.settings.of_queue(Setting::MaxReady).is_some() || self.limits_bytes())
    }

    /// Whether its limits allow a message of this size in an empty queue.
    #[must_use]
    pub fn can_hold(&self, size_bytes: u32) -> bool {
        let added = Volume::one(size_bytes);
        self.check_limits(None, added, added).is_ok()
    }

    /// Whether it removes the messages that exceed such a limit.
    #[must_use]
    pub fn evicts_overflow(&self) -> bool {
        self.limits_ready() && self.settings.get(Setting::Overflow) != 0
    }

    /// Whether an `Evict` can have work in its groups. Under a byte limit, it at least takes in the messages that become due.
    #[must_use]
    #[inline]
    pub fn needs_eviction(&self) -> bool {
        self.has_ttl
            || self.awaits_superseding()
            || (self.limits_ready() && (self.evicts_overflow() || self.limits_bytes()))
    }

    /// Whether its settings or unique messages must take effect even before it has a group. An `Evict` then creates the group `default`.
    #[must_use]
    pub fn needs_queue(&self) -> bool {
        self.evicts_overflow() || self.keeps_expired() || self.awaits_superseding()
    }

    /// Whether the state should cache the index entries of new messages. Without a group, they tell when the first one expires.
    #[inline]
    pub(crate) fn needs_index(&self, apply_version: u32) -> bool {
        !self.groups.is_empty()
            || !self.children.is_empty()
            || (Rule::IndexCachedForExpiry.is_in_force(apply_version) && self.expires_without_group(apply_version))
    }

    /// Whether the expired and evicted messages of its working groups become dead letters.
    pub(crate) fn keeps_expired(&self) -> bool {
        self.settings.dead_letter_exchange().is_some()
    }

    /// Whether its groups record the size of each message. Its group `default` then exists from the start, and cannot be deleted.
    #[inline]
    pub(crate) fn limits_bytes(&self) -> bool {
        self.settings.of_queue(Setting::MaxReadyBytes).is_some()
    }

    /// The part of a message's size that counts toward the byte limit. RabbitMQ counts only bodies.
    #[must_use]
    pub fn counted_bytes(&self, sizes: RecordSizes, apply_version: u32) -> u32 {
        if self.counts_values(apply_version) { sizes.value_bytes.min(sizes.payload_bytes) } else { sizes.payload_bytes }
    }

    fn counts_values(&self, apply_version: u32) -> bool {
        Rule::AmqpLimitCountsBodies.is_in_force(apply_version) && self.settings.preset() == Preset::Amqp
    }

    /// Records the newest message of a partition, from apply version 3 on.
    #[inline]
    pub(crate) fn note_stored(&mut self, groups: &mut Groups, apply_version: u32, stored: Stored) {
        self.has_ttl |= stored.fact.expires_at_ms != 0;
        if !self.has_keys && stored.fact.key_hash.is_some() && Rule::TopicsTrackKeys.is_in_force(apply_version) {
            self.note_first_key(groups);
        }
        if self.limits_bytes() {
            self.add_size(groups, apply_version, stored);
        }
    }

    /// From now on, the keys of its fair groups take turns. Each partition of theirs follows when it is next used.
    #[cold]
    pub(crate) fn note_first_key(&mut self, groups: &mut Groups) {
        self.has_keys = true;
        for id in self.groups.values() {
            groups.get_mut(id).expect("invariant 1: a topic's groups exist").settings.traits.has_keys = true;
        }
    }

    #[cold]
    fn add_size(&self, groups: &mut Groups, apply_version: u32, stored: Stored) {
        let Stored { partition, fact, value_bytes, is_delayed } = stored;
        let counted_bytes =
            self.counted_bytes(RecordSizes { payload_bytes: fact.size_bytes, value_bytes }, apply_version);

        for id in self.groups.values() {
            if self.records_sizes(&groups[id]) {
                let own = groups.get_mut(id).expect("looked up above").partitions.make(partition.index());
                own.add_size(counted_bytes, fact.size_bytes - counted_bytes, is_delayed);
                if Rule::RecordedSizesAreBounded.is_in_force(apply_version) {
                    own.limit_sizes(SIZES_MAX);
                }
            }
        }
    }

    /// Whether a group records the size of each message.
    fn records_sizes(&self, group: &Group) -> bool {
        self.limits_bytes() && (group.name == QUEUE_GROUP || (self.has_read_group && !group.is_unread))
    }

    /// Checks that each of its working groups can take more ready messages.
    pub(crate) fn check_ready_room(&self, queues: Queues<'_>, added: Volume) -> Result<(), Refusal> {
        if added.messages == 0 || (self.evicts_overflow() && !self.limits_bytes()) {
            return Ok(());
        }

        let check = |group: Option<&Group>| {
            let needed = self.ready(group, queues.now).plus(added);
            if self.limits_bytes() && needed.messages > SIZES_MAX {
                return Err(self.full(group, "messages under a byte limit", SIZES_MAX, added));
            }
            if self.evicts_overflow() { Ok(()) } else { self.check_limits(group, queues.room.correct(needed), added) }
        };
        self.limited_groups(queues).try_for_each(check)
    }

    /// The groups to which the limits apply. `None` stands for a group `default` that is yet to be created.
    fn limited_groups<'a>(&'a self, queues: Queues<'a>) -> impl Iterator<Item = Option<&'a Group>> {
        let groups = self
            .working_groups(queues.groups, queues.apply_version)
            .filter(move |group| self.limits(group, queues.groups, queues.apply_version));
        groups.map(Some).chain(self.awaits_queue(queues.apply_version).then_some(None))
    }

    /// `needed` includes `added`.
    fn check_limits(&self, group: Option<&Group>, needed: Volume, added: Volume) -> Result<(), Refusal> {
        for (setting, needed) in [(Setting::MaxReady, needed.messages), (Setting::MaxReadyBytes, needed.bytes)] {
            let limit = self.settings.get(setting);
            if needed > limit {
                return Err(self.full(group, setting.key(), limit, added));
            }
        }
        Ok(())
    }

    fn full(&self, group: Option<&Group>, key: &'static str, limit: u64, added: Volume) -> Refusal {
        let group_name = group.map(|group| group.name.clone()).filter(|group_name| group_name != QUEUE_GROUP);
        let is_oversized = key == Setting::MaxReadyBytes.key() && added.bytes > limit;
        Refusal::QueueFull { topic: self.name.clone(), group: group_name, key, limit, is_oversized }
    }

    /// The ready messages of a group at the delay time `now`. Their bytes are complete only under a byte limit.
    fn ready(&self, group: Option<&Group>, now: TopicTime) -> Volume {
        let due = all_until(now);
        let mut ready = Volume::default();

        let Some(group) = group else {
            // The group will owe every message that no other has finished.
            for stored in &self.partitions {
                let unfinished = stored.last_seq.next().above(stored.kept.first_unfinished());
                ready.messages += unfinished.saturating_sub(stored.schedule.count_after(due) as u64);
            }
            return ready;
        };

        for (own, stored) in group.partitions_of(self) {
            let depth = own.counters(stored.last_seq).depth;
            if depth > 0 {
                let delayed = stored.delayed_after(own, due) + own.withdrawn_to_replay(due);
                let others = own.in_flight() + own.scheduled() + own.unreadable() + delayed;
                ready.messages += depth.saturating_sub(others);
                ready.bytes += own.ready_bytes();
            }
        }
        ready
    }

    /// Whether a partition can take this many more delayed messages. `entries` are those of the whole shard, and `now` is cluster time.
    pub(crate) fn has_delay_room(
        &self,
        groups: &Groups,
        limits: &Defaults,
        entries: u64,
        added: (usize, u64),
        now: TopicTime,
    ) -> bool {
        let (number, count) = added;
        let stored = &self.partitions[number];
        let fits = |waiting: u64| waiting + count <= limits.max_delayed_per_partition;
        if fits(stored.schedule.len() as u64) {
            return true;
        }

        // A canceled or expired message stays scheduled for later groups. It may take spare memory, but not that of other topics.
        if entries >= limits.state_entries_max / 2 {
            return false;
        }
        let expired =
            if limits.has(Rule::ExpiredMessagesFreeLimits) { stored.schedule.count_expired(now) as u64 } else { 0 };
        if fits(stored.schedule.len() as u64 - expired) {
            return true;
        }

        let mut working =
            self.working_groups(groups, limits.apply_version).map(|group| &group.partitions[number]).peekable();
        limits.has(Rule::CanceledJobsFreeDelayLimit)
            && working.peek().is_some()
            && working.all(|own| fits(stored.delayed(own) - own.deferred()))
    }
}

impl Refusal {
    /// Whether a queue has no room now for a message of this size, but would have once it is empty.
    pub(crate) fn is_full_for_now(&self, size_bytes: u32) -> bool {
        let Self::QueueFull { key, limit, .. } = self else { return false };
        let needed = if *key == Setting::MaxReadyBytes.key() { size_bytes.into() } else { 1 };
        needed <= *limit
    }
}

impl State {
    /// The number of ready messages in a topic's group `default`.
    #[must_use]
    pub fn ready_messages(&self, topic: &Topic) -> u64 {
        topic.ready(topic.groups.get(QUEUE_GROUP).map(|id| &self.groups[id]), self.now(topic).delay).messages
    }

    /// When a topic without a group first has to remove a message, and thus needs a group to count it. 0 if that is unknown.
    #[must_use]
    pub fn first_removal(&self, topic: &Topic) -> Option<TopicTime> {
        let overflows = topic.evicts_overflow() && self.ready_messages(topic) > topic.settings.get(Setting::MaxReady);
        if overflows || topic.awaits_superseding() {
            return Some(TopicTime::ZERO);
        }
        if !topic.has_ttl || !topic.expires_without_group(self.defaults().apply_version) {
            return None;
        }

        let first_expiry = |stored: &Arc<PartitionState>| {
            let first = stored.kept.first_unfinished();
            if first > stored.last_seq {
                return None;
            }

            let fact = stored.facts().fact(first);
            if !self.has(Rule::ExpiredMessagesFreeLimits) {
                let known = if stored.schedule.is_empty() { fact } else { None };
                return Some(TopicTime::new(known.map_or(0, |fact| fact.expires_at_ms)));
            }

            // No message expires before the last early one that precedes it.
            let order = &stored.kept.expiry_order;
            let Some(fact) = fact else { return order.early_from(Seq::FIRST).next() };
            let own = (fact.expires_at_ms != 0).then_some(TopicTime::new(fact.expires_at_ms));
            own.into_iter().chain(order.early_from(first)).min()
        };
        topic.partitions.iter().filter_map(first_expiry).min()
    }

    /// The ready messages of a group. Their bytes are complete only under a byte limit.
    #[must_use]
    pub fn ready(&self, group: &Group) -> Volume {
        let topic = &self.topics[&group.topic];
        topic.ready(Some(group), self.now(topic).delay)
    }

    /// Checks that a topic can take more ready messages.
    ///
    /// # Errors
    /// If they would exceed a limit of a topic that rejects overflow.
    #[inline]
    pub fn check_ready_room(&self, id: TopicIncarnation, added: Volume) -> Result<(), Refusal> {
        let topic = &self.topics[&id];
        if topic.limits_ready() { topic.check_ready_room(self.queues(id), added) } else { Ok(()) }
    }

    /// The bytes that a redriven message takes of its group's limit.
    #[must_use]
    pub fn returning_bytes(&self, group: &Group, letter: &DeadLetter) -> u32 {
        let value_bytes = letter.size_bytes.saturating_sub(letter.metadata_bytes);
        let sizes = RecordSizes { payload_bytes: letter.size_bytes, value_bytes };
        self.topics[&group.topic].counted_bytes(sizes, self.defaults().apply_version)
    }

    /// Checks that a group can take a message without evicting another.
    ///
    /// # Errors
    /// If it would exceed a limit.
    pub fn check_free_room(&self, group: &Group, size_bytes: u32) -> Result<(), Refusal> {
        if !self.is_trimmed_to_limit(group) && !self.is_length_limited(group) {
            return Ok(());
        }
        let added = Volume::one(size_bytes);
        self.topics[&group.topic].check_limits(Some(group), self.ready(group).plus(added), added)
    }

    /// As [`Self::check_free_room`], for all working groups of a topic.
    ///
    /// # Errors
    /// If the message would exceed a limit.
    pub fn check_all_free_room(&self, id: TopicIncarnation, size_bytes: u32) -> Result<(), Refusal> {
        let Some(topic) = self.topics.get(&id).filter(|topic| topic.limits_ready()) else { return Ok(()) };

        let queues = self.queues(id);
        let added = Volume::one(size_bytes);
        let check = |group| topic.check_limits(group, topic.ready(group, queues.now).plus(added), added);
        topic.limited_groups(queues).try_for_each(check)
    }

    fn queues(&self, id: TopicIncarnation) -> Queues<'_> {
        Queues {
            groups: &self.groups,
            apply_version: self.defaults().apply_version,
            now: self.now(&self.topics[&id]).delay,
            room: self.room.get(&id).copied().unwrap_or_default(),
        }
    }

    /// Whether the leader evicts from a group. It does so from `default` even if others do the work, which frees the disk.
    #[must_use]
    pub fn is_evicted(&self, group: &Group) -> bool {
        let topic = &self.topics[&group.topic];
        let has_rules = topic.limits_ready() || topic.keeps_expired();
        topic.needs_eviction() && (group.name == QUEUE_GROUP || (has_rules && self.is_worker(group)))
    }

    fn is_trimmed_to_limit(&self, group: &Group) -> bool {
        self.topics[&group.topic].evicts_overflow() && (group.name == QUEUE_GROUP || self.is_length_limited(group))
    }

    /// How far a group exceeds the limits of a topic that evicts overflow. Jobs that have begun count toward the limits, but are
    /// no excess, because they cannot be evicted.
    #[must_use]
    pub fn overflow(&self, group: &Group) -> Volume {
        let topic = &self.topics[&group.topic];
        if !self.is_trimmed_to_limit(group) {
            return Volume::default();
        }

        let ready = self.ready(group);
        let begun: u64 = group.partitions.made().map(|(_, own)| own.ready_begun()).sum();
        if begun > 0 && ready.messages <= begun {
            return Volume::default();
        }

        Volume {
            messages: ready.messages.saturating_sub(topic.settings.get(Setting::MaxReady).max(begun)),
            bytes: ready.bytes.saturating_sub(topic.settings.get(Setting::MaxReadyBytes)),
        }
    }

    /// The front of a group in each partition that may have one, as an `Evict` without index entries checks it for expiry.
    pub fn fronts(&self, group: &Group) -> impl Iterator<Item = (Partition, Front)> {
        let topic = &self.topics[&group.topic];
        let rules = group.settings.rules();
        let now = self.now(topic);

        group.pending_partitions(topic).numbers().map(move |number| {
            let stored = &topic.partitions[number];
            let reach = self.expiry_reach(topic, number);
            let front = group.partitions[number].front(reach, stored.last_seq, &rules, &stored.facts(), now);
            (Partition::from_index(number), front)
        })
    }

    /// Whether a group is the `default` of a topic with a byte limit, from which later groups take their sizes.
    pub(crate) fn has_byte_limit(&self, group: &Group) -> bool {
        group.name == QUEUE_GROUP && self.topics[&group.topic].limits_bytes()
    }

    /// Whether a group is a `default` that its topic's settings rely on.
    pub(crate) fn is_needed_queue(&self, group: &Group) -> bool {
        group.name == QUEUE_GROUP && self.topics[&group.topic].needs_queue() && self.is_worker(group)
    }

    /// Whether exactly the groups that record sizes have them, up to the newest message.
    pub(crate) fn has_valid_sizes(&self, topic: &Topic) -> bool {
        let is_valid = |group: &Group| {
            let is_complete = |own: &GroupPartition, end| own.sizes_end().unwrap_or(own.position()) == end;
            group.partitions_of(topic).all(|(own, stored)| {
                if topic.records_sizes(group) {
                    is_complete(own, stored.last_seq.next())
                } else {
                    own.sizes_end().is_none()
                }
            })
        };

        (!topic.limits_bytes() || topic.groups.contains_key(QUEUE_GROUP))
            && topic.groups.values().all(|id| is_valid(&self.groups[id]))
    }
}

/// The most ready messages under a byte limit. Their sizes take 64 MiB (failure rule 9).
const SIZES_MAX: u64 = 1 << 24;
