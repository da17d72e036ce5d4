//! Read-only queries for the limits and messages that hold back delivery. Each costs a few lookups, or takes a scan limit.

use mortarmq_types::{KeyHash, Seq};

use crate::fair::turns::Rank;
use crate::group_partition::GroupPartition;
use crate::ordering::hot_keys::PACKED_MAX;
use crate::rules::GroupRules;

/// A limit of a group in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// `max_in_flight`.
    InFlight,
    /// The fixed limit on the holders of live leases.
    Holders,
    /// `max_passed_over`.
    PassedOver,
    /// The fixed limit on the packed messages of hot keys.
    Packed,
    /// `max_acked_ahead`.
    AckedAhead,
    /// `max_leases_per_key`.
    KeyLeases,
    /// `key_interval_ms`.
    KeyInterval,
    /// A postponement has paused a key.
    KeyPause,
    /// A key is held by a unique job that has begun.
    UniqueJob,
}

/// A limit that is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReachedLimit {
    /// The kind of limit.
    pub limit: Limit,
    pub value: u64,
    /// The message to settle first.
    pub blocker: Option<Seq>,
}

impl GroupPartition {
    /// The limit that prevents any further lease.
    #[must_use]
    pub fn lease_limit(&self, rules: &GroupRules) -> Option<ReachedLimit> {
        if !self.is_in_flight_full(rules) {
            return None;
        }

        let blocker = self.next_expiring();
        if self.entries.tenures().is_full() {
            return Some(ReachedLimit { limit: Limit::Holders, value: 1 << u16::BITS, blocker });
        }
        if self.has_only_leases(rules) {
            return Some(ReachedLimit { limit: Limit::PassedOver, value: rules.max_passed_over.into(), blocker });
        }
        Some(ReachedLimit { limit: Limit::InFlight, value: rules.max_in_flight.into(), blocker })
    }

    /// The limit that prevents a new message from being offered.
    #[must_use]
    pub fn offer_limit(&self, rules: &GroupRules) -> Option<ReachedLimit> {
        if self.may_offer(rules) {
            return None;
        }

        if self.packed() >= PACKED_MAX {
            return Some(ReachedLimit { limit: Limit::Packed, value: PACKED_MAX, blocker: self.first_key_blocker(0) });
        }

        let oldest = self.oldest_active().or_else(|| self.next_retry()).or_else(|| self.next_expiring());
        let blocker = oldest.map(|seq| self.key_blocker(self.entry(seq).key_hash, seq).unwrap_or(seq));
        if self.has_room(rules) {
            return Some(ReachedLimit { limit: Limit::AckedAhead, value: rules.max_acked_ahead.into(), blocker });
        }
        Some(ReachedLimit { limit: Limit::PassedOver, value: rules.max_passed_over.into(), blocker })
    }

    /// The number of offered messages that wait for another message of their key.
    #[must_use]
    pub fn blocked_by_key(&self) -> u64 {
        let others =
            self.in_flight() + self.scheduled() + self.deferred_entries() + self.unreadable() + self.ready_messages();
        self.all_passed().saturating_sub(others + self.packed_outside_queues())
    }

    /// The message of the same key that must be settled before `seq` can be leased (P8).
    #[must_use]
    pub fn key_blocker(&self, key: KeyHash, seq: Seq) -> Option<Seq> {
        self.key_queues.first_leased(key).or_else(|| self.head_of_key(key).filter(|head| *head < seq))
    }

    /// A message that blocks its key: that of a hot key, or else the first found among `scan_limit` keyed messages.
    #[must_use]
    pub fn first_key_blocker(&self, scan_limit: usize) -> Option<Seq> {
        let hot = self.packed.keys().take(2).map(|key| (key, Seq::MAX));
        let waiting = self.key_queues.pending().take(scan_limit).filter(|(_, seq)| self.entry(*seq).is_waiting());
        hot.chain(waiting).find_map(|(key, seq)| self.key_blocker(key, seq))
    }

    /// The offered message that is leased next, unless it is isolated or requeued behind new messages.
    #[must_use]
    pub fn next_ready(&self, rules: &GroupRules, may_pass_over: bool) -> Option<Seq> {
        if self.fair.is_some() {
            return self.next_turn(Rank::default()).map(|(_, seq)| seq);
        }

        let requeued = self.requeued.first().map(|turn| turn.seq).filter(|seq| *seq >= self.position);
        let after_replay = self.ready.first().map(|(_, seq)| seq).or(requeued);
        self.next_offered(rules, may_pass_over).or(after_replay)
    }

    /// The isolated message that is leased next, unless it is requeued behind other messages.
    #[must_use]
    pub fn next_isolated(&self, rules: &GroupRules, may_pass_over: bool) -> Option<Seq> {
        let turn = self.lone.first()?;
        if self.fair.is_some() {
            return self.next_fair_isolated().map(|(_, turn)| turn.seq);
        }
        self.has_turn(turn, rules, may_pass_over).then_some(turn.seq)
    }

    /// The message whose backoff ends first.
    #[must_use]
    pub fn next_retry(&self) -> Option<Seq> {
        self.entries.retries().earliest().map(|(_, seq)| seq)
    }

    /// The message whose lease ends first.
    #[must_use]
    pub fn next_expiring(&self) -> Option<Seq> {
        self.lease_index.earliest().map(|(_, seq)| seq)
    }
}
