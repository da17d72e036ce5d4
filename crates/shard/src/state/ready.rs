//! The ready messages of a topic's queue, and the limits on them. A message is ready if it is unsettled, due and not leased.

use mortarmq_delivery::{Front, MessageMeta, PathPartition, Reach};
use mortarmq_types::{Partition, TopicTime};

use super::paths::Paths;
use super::{Path, State, Topic};
use crate::outcome::Refusal;
use crate::queue::QUEUE_GROUP;
use crate::schedule::all_until;
use crate::settings::Setting;

/// A number of messages and their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// The number of messages.
    pub messages: u64,
    /// Their keys, headers and values.
    pub bytes: u64,
}

impl Volume {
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
        self.settings.1.is_some() && (self.settings.of_queue(Setting::MaxReady).is_some() || self.limits_bytes())
    }

    /// Whether it removes the messages that exceed such a limit.
    #[must_use]
    pub fn evicts_overflow(&self) -> bool {
        self.limits_ready() && self.settings.get(Setting::Overflow) != 0
    }

    /// Whether an `Evict` can have work in its queue. Under a byte limit, it at least takes in the messages that become due.
    #[must_use]
    #[inline]
    pub fn needs_eviction(&self) -> bool {
        self.has_ttl || (self.limits_ready() && (self.evicts_overflow() || self.limits_bytes()))
    }

    /// Whether its settings must take effect even before its queue has a consumer. An `Evict` then creates the queue.
    #[must_use]
    pub fn needs_queue(&self) -> bool {
        self.evicts_overflow() || self.keeps_expired()
    }

    /// Whether the expired and evicted messages of its queue become dead letters.
    pub(crate) fn keeps_expired(&self) -> bool {
        self.settings.dead_letter_exchange().is_some()
    }

    /// Whether a group's messages become dead letters when they expire, so that retention must not drop them first.
    pub(crate) fn forwards_expired(&self, path: &Path) -> bool {
        self.has_ttl && self.keeps_expired() && path.group == QUEUE_GROUP
    }

    /// Whether its queue records the size of each message. That queue then exists from the start, and cannot be deleted.
    #[inline]
    pub(crate) fn limits_bytes(&self) -> bool {
        self.settings.of_queue(Setting::MaxReadyBytes).is_some()
    }

    /// Records the newest message of a partition, from apply version 3 on.
    #[inline]
    pub(crate) fn note_stored(&mut self, paths: &mut Paths, partition: Partition, fact: MessageMeta, is_delayed: bool) {
        self.has_ttl |= fact.expires_at_ms != 0;
        if self.limits_bytes() {
            let queue = paths.get_mut(&self.paths[QUEUE_GROUP]).expect("invariant 1: a topic's groups exist");
            queue.partitions.make(partition.index()).add_size(fact.size_bytes, is_delayed);
        }
    }

    /// Checks that its queue can take more ready messages at the delay time `now`.
    pub(crate) fn check_ready_room(&self, paths: &Paths, now: TopicTime, added: Volume) -> Result<(), Refusal> {
        let rejects = !self.evicts_overflow();
        if added.messages == 0 || !(rejects || self.limits_bytes()) {
            return Ok(());
        }

        let ready = self.ready(paths, now);
        let messages = ready.messages.saturating_add(added.messages);
        let full = |key, limit| Err(Refusal::QueueFull { topic: self.name.clone(), key, limit });
        if self.limits_bytes() && messages > SIZES_MAX {
            return full("messages under a byte limit", SIZES_MAX);
        }

        let bytes = ready.bytes.saturating_add(added.bytes);
        for (setting, needed) in [(Setting::MaxReady, messages), (Setting::MaxReadyBytes, bytes)] {
            let limit = self.settings.get(setting);
            if rejects && needed > limit {
                return full(setting.key(), limit);
            }
        }
        Ok(())
    }

    /// The ready messages at the delay time `now`. Their bytes are complete only under a byte limit.
    fn ready(&self, paths: &Paths, now: TopicTime) -> Volume {
        let due = all_until(now);
        let mut ready = Volume::default();

        let Some(id) = self.paths.get(QUEUE_GROUP) else {
            // The queue will start at the earliest message.
            for stored in &self.partitions {
                ready.messages +=
                    stored.last_seq.next().above(stored.kept.first_seq) - stored.schedule.count_after(due) as u64;
            }
            return ready;
        };

        for (own, stored) in paths[id].partitions_of(self) {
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
    /// The number of ready messages in a topic's queue.
    #[must_use]
    pub fn ready_messages(&self, topic: &Topic) -> u64 {
        topic.ready(&self.paths, self.now(topic).delay).messages
    }

    /// Their total size, if the topic has a byte limit.
    #[must_use]
    pub fn ready_bytes(&self, topic: &Topic) -> Option<u64> {
        topic.limits_bytes().then(|| topic.ready(&self.paths, self.now(topic).delay).bytes)
    }

    /// Checks that a topic can take this many more ready messages.
    ///
    /// # Errors
    /// If they would exceed a limit of a topic that rejects overflow.
    #[inline]
    pub fn check_ready_room(&self, topic: &Topic, messages: u64, bytes: u64) -> Result<(), Refusal> {
        if !topic.limits_ready() {
            return Ok(());
        }
        topic.check_ready_room(&self.paths, self.now(topic).delay, Volume { messages, bytes })
    }

    /// How far a topic that evicts overflow exceeds its limits.
    #[must_use]
    pub fn overflow(&self, topic: &Topic) -> Volume {
        if !topic.evicts_overflow() {
            return Volume::default();
        }

        let ready = topic.ready(&self.paths, self.now(topic).delay);
        Volume {
            messages: ready.messages.saturating_sub(topic.settings.get(Setting::MaxReady)),
            bytes: ready.bytes.saturating_sub(topic.settings.get(Setting::MaxReadyBytes)),
        }
    }

    /// The front of a group in each partition that may have one, as an `Evict` without index entries checks it for expiry.
    pub fn fronts(&self, path: &Path) -> impl Iterator<Item = (Partition, Front)> {
        let topic = &self.topics[&path.topic];
        let rules = path.settings.rules();
        let now = self.now(topic);

        path.pending_partitions(topic).numbers().map(move |number| {
            let stored = &topic.partitions[number];
            let front = path.partitions[number].front(Reach::Unblocked, stored.last_seq, &rules, &stored.facts(), now);
            (Partition::from_index(number), front)
        })
    }

    /// Whether a group is a queue that records the size of each message.
    pub(crate) fn has_byte_limit(&self, path: &Path) -> bool {
        path.group == QUEUE_GROUP && self.topics[&path.topic].limits_bytes()
    }

    /// Whether a group is a queue that an `Evict` would create again, with the messages that it has settled.
    pub(crate) fn is_needed_queue(&self, path: &Path) -> bool {
        path.group == QUEUE_GROUP && self.topics[&path.topic].needs_queue()
    }

    /// Whether exactly the queue under a byte limit has sizes, and has all that it needs.
    pub(crate) fn has_valid_sizes(&self, topic: &Topic) -> bool {
        let is_valid = |path: &Path| {
            let is_complete = |own: &PathPartition, end| own.sizes_end().unwrap_or(own.position()) == end;
            path.partitions_of(topic).all(|(own, stored)| {
                if self.has_byte_limit(path) {
                    is_complete(own, stored.last_seq.next())
                } else {
                    own.sizes_end().is_none()
                }
            })
        };

        (!topic.limits_bytes() || topic.paths.contains_key(QUEUE_GROUP))
            && topic.paths.values().all(|id| is_valid(&self.paths[id]))
    }
}

/// The most ready messages under a byte limit. Their sizes take 64 MiB (failure rule 9).
const SIZES_MAX: u64 = 1 << 24;
