//! Verifies the reasons that an idle leader states for not serving a waiting consumer.
//!
//! Each reason is recomputed from the group's settings and the states of its messages, without the indexes and predicates that
//! delivery and its diagnosis share. A limit that the broker applies by mistake therefore excuses nothing.

use std::collections::BTreeMap;

use mortarmq_delivery::{Entry, GroupPartition, MessageIndex as _, Now, Order, State as MessageState, Uniqueness};
use mortarmq_node::{Node, Wait, WaitReason};
use mortarmq_shard::state::PartitionState;
use mortarmq_shard::{Group, Setting};
use mortarmq_types::{KeyHash, MemberId, Seq};

/// A consumer that waits for the messages of one partition.
pub(super) struct Waiter<'a> {
    pub(super) node: &'a Node,
    pub(super) group: &'a Group,
    pub(super) deliveries: &'a GroupPartition,
    pub(super) stored: &'a PartitionState,
    /// `None` for a receive.
    pub(super) member: Option<MemberId>,
    /// Whether the simulator has corrupted any data.
    pub(super) is_corrupt: bool,
}

impl Waiter<'_> {
    /// Whether a stated reason holds.
    pub(super) fn is_true(&self, wait: &Wait) -> bool {
        let state = self.node.shard().state();
        let named = wait.seq.and_then(|seq| self.deliveries.lease_of(seq)).map(|entry| entry.state);
        let leases = || self.entries().filter(|entry| entry.lease().is_some()).count() as u64;
        let setting = |setting| self.group.settings.get(setting);
        let reaches = |count, limit| limit != 0 && count >= limit && wait.limit == Some(limit) && named.is_some();

        match wait.reason {
            WaitReason::Unavailable => self.node.fence().is_some(),
            WaitReason::UnreadableIndex => self.is_corrupt && wait.seq == Some(self.deliveries.position()),
            WaitReason::Unreadable => named == Some(MessageState::Held),
            WaitReason::StateEntriesMax => reaches(state.entries(), state.defaults().state_entries_max),
            WaitReason::MaxAckedAhead => reaches(self.settled_ahead(), setting(Setting::MaxAckedAhead)),
            WaitReason::MaxPassedOver => {
                let (limit, intervals) = (setting(Setting::MaxPassedOver), self.deliveries.intervals());
                reaches(self.entries().count() as u64 + intervals, limit)
                    || (intervals >= limit && wait.limit == Some(limit))
            }
            WaitReason::HotKeyLimit => reaches(self.deliveries.packed(), 1 << 20),
            WaitReason::HolderLimit => reaches(leases(), 1 << 16),
            WaitReason::Paused => self.group.is_paused_at(self.now()),
            WaitReason::RateLimit => {
                // The shard's model checks the window itself.
                wait.limit == Some(setting(Setting::RateLimit)) && self.group.rate_limited_until(self.now()).is_some()
            }
            WaitReason::MaxLeases => {
                let limit = setting(Setting::MaxLeases);
                wait.limit == Some(limit) && (1..=super::limits::leases(self.group).count() as u64).contains(&limit)
            }
            WaitReason::MaxInFlight => reaches(leases(), setting(Setting::MaxInFlight)),
            WaitReason::Repositioning => self.deliveries.is_repositioning(),
            WaitReason::Handover => self.group.assignment.as_ref().is_some_and(|assignment| {
                assignment.owners[wait.partition.index()].is_none_or(|owner| owner.ends_at.is_some())
            }),
            WaitReason::Priority => wait.limit.is_some_and(|higher| {
                higher > u64::from(wait.partition.get()) && self.is_stuck(usize::try_from(higher).expect("a partition"))
            }),
            WaitReason::Isolation => self.is_excluded_by_isolation(wait.seq.is_some()),
            WaitReason::MaxLeasesPerKey | WaitReason::KeyPaused | WaitReason::KeyInterval => self.limits_key(wait),
            WaitReason::UniqueJob => wait.seq.is_some_and(|seq| self.holds_key(seq)),
            WaitReason::KeyOrder => wait.seq.is_some_and(|seq| self.blocks_key(seq)),
            WaitReason::Backoff => {
                let has_timer = |due| {
                    state.next_due().is_some_and(|timer| timer <= state.clock_of(self.group.topic).cluster_time(due))
                };
                matches!(named, Some(MessageState::Scheduled { due }) if has_timer(due))
            }
            WaitReason::Delayed => {
                let due = |seq| self.deliveries.deferred_until(seq).or_else(|| self.stored.schedule.due_of(seq));
                wait.seq.and_then(due) > Some(self.now().delay)
            }
            WaitReason::Leased => matches!(named, Some(MessageState::Leased(_))),
            // The leader is idle, and this consumer is connected and asks for messages.
            WaitReason::Disk
            | WaitReason::NoConsumer
            | WaitReason::Disconnected
            | WaitReason::SlowConsumer
            | WaitReason::NoCredit
            | WaitReason::NotPolling => false,
        }
    }

    /// A message that none of the reasons accounts for. Those from `MaxLeasesPerKey` on concern only some messages.
    pub(super) fn unexplained(&self, waits: &[Wait]) -> Option<Seq> {
        if waits.iter().any(|wait| wait.reason < WaitReason::MaxLeasesPerKey && wait.reason != WaitReason::Unreadable) {
            return None;
        }
        self.first_free()
    }

    /// A message that waits neither for its key nor for a time.
    pub(super) fn first_free(&self) -> Option<Seq> {
        // The first message of each key, unless the key is busy.
        let mut heads: BTreeMap<KeyHash, Option<Seq>> = BTreeMap::new();
        let is_ordered = self.group.settings.rules().order == Order::Key;
        for (seq, entry) in self.deliveries.unsettled() {
            let is_waiting = matches!(entry.state, MessageState::Waiting { .. })
                && !self.is_at_lease_limit(entry.key_hash)
                && !self.is_in_interval(entry.key_hash)
                && !self.deliveries.key_holder(entry.key_hash, seq).is_some_and(|holder| {
                    self.holds_key(holder)
                        && self.deliveries.lease_of(holder).is_some_and(|it| it.key_hash == entry.key_hash)
                });
            if is_waiting && !(is_ordered && entry.key_hash.is_some()) {
                return Some(seq);
            }

            let head = heads.entry(entry.key_hash).or_insert(is_waiting.then_some(seq));
            if entry.lease().is_some() {
                *head = None;
            }
        }

        let now = self.now().delay;
        let is_new = |seq: &Seq| {
            let is_offered = self.deliveries.lease_of(*seq).is_some() || self.deliveries.is_packed(*seq);
            let is_due =
                self.stored.schedule.due_of(*seq) <= Some(now) && self.deliveries.deferred_until(*seq).is_none();
            !is_offered && self.deliveries.owes(*seq, None) && is_due
        };
        let mut backlog = (self.deliveries.position().get()..=self.stored.last_seq.get()).map(Seq::new);
        heads.into_values().flatten().next().or_else(|| backlog.find(is_new))
    }

    /// Whether a message may keep others of its key waiting between its runs.
    fn holds_key(&self, seq: Seq) -> bool {
        self.deliveries.has_begun(seq) && self.stored.facts().uniqueness(seq) == Uniqueness::Unique
    }

    /// Whether the key of the message that a wait names is at the limit that it states.
    fn limits_key(&self, wait: &Wait) -> bool {
        let Some(rules) = self.group.settings.rules().fair else { return false };
        let key = wait.seq.and_then(|seq| self.deliveries.lease_of(seq)).map(|entry| entry.key_hash);

        if wait.reason == WaitReason::MaxLeasesPerKey {
            return key.is_some_and(|key| wait.limit == Some(self.lease_limit(key)) && self.is_at_lease_limit(key));
        }
        let is_resting =
            |entry: Entry| key.is_none_or(|key| key == entry.key_hash) && self.is_in_interval(entry.key_hash);
        let limit = (wait.reason == WaitReason::KeyInterval).then_some(rules.interval_ms.into());
        wait.limit == limit && self.entries().any(is_resting)
    }

    /// The most leases that a key may have now; 0 for no limit.
    fn lease_limit(&self, key: KeyHash) -> u64 {
        let Some(rules) = self.group.settings.rules().fair else { return 0 };
        let is_unique_lease = |(seq, entry): (Seq, Entry)| {
            entry.key_hash == key
                && entry.lease().is_some()
                && self.stored.facts().uniqueness(seq) == Uniqueness::Unique
        };

        // A lease from before the group became fair limits nothing, and only the group knows which those are.
        let is_claimed = self.deliveries.key_limit(key).is_some_and(|reached| reached.value == 1);
        let is_alone = rules.follows_uniqueness && is_claimed && self.deliveries.unsettled().any(is_unique_lease);
        if is_alone { 1 } else { rules.max_leases.into() }
    }

    fn is_at_lease_limit(&self, key: KeyHash) -> bool {
        let limit = self.lease_limit(key);
        limit != 0 && key.is_some() && super::limits::leases_of_key(self.deliveries, key) >= limit
    }

    /// Whether a key's interval is running, with a timer that will end it.
    fn is_in_interval(&self, key: KeyHash) -> bool {
        let state = self.node.shard().state();
        let end = state.clock_of(self.group.topic).timer(self.deliveries.interval_end(key, self.now()));
        end.is_some_and(|end| state.next_due().is_some_and(|timer| timer <= end))
    }

    /// Whether a partition holds back lower priorities although it delivers nothing to this consumer.
    fn is_stuck(&self, number: usize) -> bool {
        let topic = &self.node.shard().state().topics[&self.group.topic];
        let deliveries = &self.group.partitions[number];
        let is_unreadable = self.is_corrupt && deliveries.position() < topic.partitions[number].facts.base();

        topic.has_priorities()
            && (deliveries.is_repositioning() || is_unreadable || self.is_excluded_by_isolation(false))
    }

    fn entries(&self) -> impl Iterator<Item = Entry> {
        self.deliveries.unsettled().map(|(_, entry)| entry)
    }

    /// The number of settled messages between the oldest offered one and the position.
    fn settled_ahead(&self) -> u64 {
        let Some((oldest, _)) = self.deliveries.unsettled().next() else { return 0 };
        let passed = (oldest.get()..self.deliveries.position().get()).map(Seq::new);
        passed.filter(|seq| !self.deliveries.owes(*seq, self.stored.schedule.due_of(*seq))).count() as u64
    }

    fn now(&self) -> Now {
        let state = self.node.shard().state();
        state.now(&state.topics[&self.group.topic])
    }

    /// Whether another message of the same key waits. The keys of packed messages are not visible here.
    fn blocks_key(&self, blocker: Seq) -> bool {
        let Some(key) = self.deliveries.lease_of(blocker).map(|entry| entry.key_hash) else { return false };
        let follows = |(seq, entry): (Seq, Entry)| seq != blocker && entry.key_hash == key && entry.lease().is_none();

        key.is_some() && (self.deliveries.packed() > 0 || self.deliveries.unsettled().any(follows))
    }

    /// Whether wire rule 6 can keep this consumer from a message: the group has an isolated one, and the consumer is not empty.
    /// An isolated message also waits while another is leased.
    fn is_excluded_by_isolation(&self, is_message_isolated: bool) -> bool {
        let Some(member) = self.member else { return false };
        let partitions = || self.group.partitions.made().map(|(_, partition)| partition);
        let mut isolated = partitions().flat_map(GroupPartition::unsettled).filter(|(_, entry)| entry.alone);

        if partitions().any(|partition| partition.holds(member)) {
            return isolated.next().is_some();
        }
        is_message_isolated && isolated.any(|(_, entry)| entry.lease().is_some())
    }
}
