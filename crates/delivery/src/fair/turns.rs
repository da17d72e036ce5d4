//! The choice of a fair group's next message: the key with the fewest leases goes first, and among those the one that has waited longest.

use std::collections::BTreeMap;

use mortarmq_types::{DeliveryId, KeyHash, Seq, mutant};

use super::Fair;
use super::places::Place;
use crate::group_partition::GroupPartition;
use crate::ordering::blockers::{Limit, ReachedLimit};
use crate::ordering::ready::OVERTAKEN_MAX;
use crate::rules::GroupRules;

/// A key's claim to the next lease. The lowest wins, also across the partitions of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// Whether the key waits for a unique message that has begun and is not ready. Such a key gets no lease, so it sorts last.
    pub is_held: bool,
    /// The number of the key's live leases of unique messages. A key that has one gets no further lease, so it sorts last.
    pub unique_leases: u32,
    /// The number of the key's live leases.
    pub leases: u32,
    /// The latest delivery when the key began to wait, and the message that began the wait, or 0 if a lease began it.
    pub since: (DeliveryId, Seq),
}

/// The ranks in the group's other partitions, with which the keys of a lease call compete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OtherPartitions {
    /// The lease call stops at a key that ranks after this bound.
    pub bound: Option<Rank>,
    /// The rank of the messages without a key in the other partitions.
    pub keyless: Rank,
}

/// The unsettled messages of one key that the position has passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyDepth {
    /// The number of the key's unsettled messages that the position has passed.
    pub depth: u64,
    /// The number of the key's messages that are leased.
    pub leases: u64,
    /// One of the key's latest messages, whose record has the key's text.
    pub example: Seq,
}

impl Rank {
    /// Combines the ranks that one key has in different partitions.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self {
            is_held: self.is_held || other.is_held,
            unique_leases: self.unique_leases + other.unique_leases,
            leases: self.leases + other.leases,
            since: self.since.max(other.since),
        }
    }
}

impl Fair {
    /// The keys that can get a lease, best first, except for [`KeyHash::NONE`].
    pub(super) fn eligible(&self) -> impl Iterator<Item = (Rank, KeyHash)> {
        self.ranking.iter().copied().take_while(|(rank, _)| !rank.is_held).take_while(|(rank, key)| {
            let is_retry = || matches!(self.ready.first(*key), Some(Place::Retry(_)));
            mutant!(KeyLimitSparesRetries, return self.free_leases(*rank) > 0 || is_retry());
            self.free_leases(*rank) > 0
        })
    }

    /// The limit on the leases of a key with this rank; 0 for none.
    fn max_leases(&self, rank: Rank) -> u32 {
        mutant!(
            UniqueLimitsAllKeys,
            return self.stored.rules.max_leases.max(self.stored.rules.follows_uniqueness.into())
        );
        if rank.unique_leases > 0 { 1 } else { self.stored.rules.max_leases }
    }

    fn free_leases(&self, rank: Rank) -> u32 {
        match self.max_leases(rank) {
            0 => u32::MAX,
            limit => limit.saturating_sub(rank.leases),
        }
    }

    /// Whether a limit keeps a key from getting a lease.
    pub(crate) fn is_at_limit(&self, key: KeyHash) -> bool {
        self.is_limited()
            && key.is_some()
            && (self.free_leases(self.key(key).rank) == 0 || self.stored.intervals.contains_key(&key))
    }

    pub(crate) fn has_eligible(&self) -> bool {
        self.eligible().next().is_some() || self.key(KeyHash::NONE).ready > 0
    }

    /// The sequence that a requeued message of a key waits for at the latest, so that a deep backlog does not postpone it for hours.
    pub(crate) fn requeue_limit(&self, key: KeyHash) -> Option<Seq> {
        Some(self.ready.first_queued(key)?.behind.plus(OVERTAKEN_MAX.into()))
    }
}

impl GroupPartition {
    /// The ranks of the keys that can get a lease, best first. Messages without a key are not included.
    pub fn ranks(&self, rules: &GroupRules) -> impl Iterator<Item = Rank> {
        let is_open = self.is_open(rules);
        self.eligible_keys().take_while(move |_| is_open).map(|(rank, _)| rank)
    }

    /// The rank of the messages without a key, and whether one of them can be leased.
    #[must_use]
    pub fn keyless_rank(&self, rules: &GroupRules) -> (Rank, bool) {
        let state = self.fair.as_ref().map(|fair| fair.key(KeyHash::NONE)).unwrap_or_default();
        (state.rank, state.ready > 0 && self.is_open(rules))
    }

    /// The number of offered messages that separate consumers could lease now. It is exact without limits per key. With them, it can
    /// be too high, but is 0 only if there is none.
    #[must_use]
    pub fn leasable(&self) -> u64 {
        self.leasable_together() + self.leasable_alone()
    }

    /// The number of [leasable](Self::leasable) messages that are isolated.
    #[must_use]
    pub fn leasable_alone(&self) -> u64 {
        if self.fair.is_none() || self.unlimited_isolated().next().is_some() { self.ready_alone() } else { 0 }
    }

    /// The number of [leasable](Self::leasable) messages that are not isolated.
    #[must_use]
    pub fn leasable_together(&self) -> u64 {
        let ready = self.ready_messages() - self.ready_alone();
        let Some(fair) = &self.fair else { return ready };
        let all = ready + self.packed_outside_queues();
        if !fair.is_limited() || self.is_repositioning() {
            return all;
        }

        let free = |rank| if fair.stored.rules.interval_ms == 0 { u64::from(fair.free_leases(rank)) } else { 1 };
        let waiting = |key, most: u64| {
            let packed = if self.stands_in_queue(key, Seq::MAX) { 0 } else { self.packed.count_of(key, most) };
            most.min(u64::from(fair.key(key).ready) + packed)
        };
        let mut keys = self.eligible_keys();
        let first: u64 = keys.by_ref().take(SCAN_MAX).map(|(rank, key)| waiting(key, free(rank))).sum();
        let others = keys.next().map_or(0, |(rank, _)| (fair.ranking.len() - SCAN_MAX) as u64 * free(rank));

        all.min(first + others + waiting(KeyHash::NONE, u64::MAX))
    }

    /// The number of keys whose next message waits for the end of an interval. A pause can last for hours, so it does not count.
    #[must_use]
    pub fn resting_keys(&self) -> u64 {
        let Some(fair) = &self.fair else { return 0 };

        // `resting` omits isolated messages. Count one key for them, or the demand would be 0 while only they wait.
        let has_isolated = self.isolated_candidates().any(|(key, _)| fair.is_resting(key));
        fair.resting.max(u64::from(has_isolated))
    }

    /// The limit that keeps a key from getting a lease.
    #[must_use]
    pub fn key_limit(&self, key: KeyHash) -> Option<ReachedLimit> {
        let fair = self.fair.as_ref().filter(|fair| fair.is_at_limit(key))?;
        let rules = fair.stored.rules;
        let rank = fair.key(key).rank;

        if fair.free_leases(rank) == 0 {
            let blocker = fair.leased.range((key, Seq::ZERO)..=(key, Seq::MAX)).next().map(|(_, seq)| seq);
            return Some(ReachedLimit { limit: Limit::KeyLeases, value: fair.max_leases(rank).into(), blocker });
        }
        let blocker = fair.ready.first(key).map(Place::seq);
        if fair.is_paused(key) {
            return Some(ReachedLimit { limit: Limit::KeyPause, value: 0, blocker });
        }
        Some(ReachedLimit { limit: Limit::KeyInterval, value: rules.interval_ms.into(), blocker })
    }

    /// The limits per key that hold back the longest waiting messages.
    pub fn key_limits(&self) -> impl Iterator<Item = ReachedLimit> {
        let fair = self.fair.iter().filter(|fair| fair.is_limited());
        let busiest = fair.clone().flat_map(|fair| fair.ranking.last().map(|(_, key)| *key));
        let oldest = fair.flat_map(|_| self.longest_ready(Seq::ZERO)).map(|(seq, _)| self.entry(seq).key_hash);
        let held = self.fair.iter().flat_map(|fair| fair.ranking.last()).filter(|(rank, _)| rank.is_held);
        let held = held.map(|(_, key)| ReachedLimit {
            limit: Limit::UniqueJob,
            value: 1,
            blocker: self.key_holder(*key, Seq::ZERO),
        });
        busiest.chain(oldest).filter_map(|key| self.key_limit(key)).chain(held)
    }

    /// Counts the packed messages and the first `entries_max` entries by key.
    #[must_use]
    pub fn key_depths(&self, entries_max: usize) -> BTreeMap<KeyHash, KeyDepth> {
        let mut depths: BTreeMap<KeyHash, KeyDepth> = BTreeMap::new();
        for (seq, entry) in self.unsettled().take(entries_max).filter(|(_, entry)| !entry.is_deferred()) {
            let row = depths.entry(entry.key_hash).or_default();
            *row = KeyDepth {
                depth: row.depth + 1,
                leases: row.leases + u64::from(entry.lease().is_some()),
                example: seq,
            };
        }

        for key in self.packed.keys() {
            let row = depths.entry(key).or_default();
            row.depth += self.packed.count_of(key, u64::MAX);
            row.example = row.example.max(self.packed.first_of(key).unwrap_or_default());
        }
        depths
    }

    /// The best rank and its message. `keyless` is the rank that messages without a key have in other partitions.
    pub(crate) fn next_turn(&self, keyless: Rank) -> Option<(Rank, Seq)> {
        let fair = self.fair.as_ref()?;
        let own = Some(fair.key(KeyHash::NONE)).filter(|own| own.ready > 0);
        let keyless = own.map(|own| (own.rank.merge(keyless), KeyHash::NONE));

        let (rank, key) = self.eligible_keys().next().into_iter().chain(keyless).min()?;
        Some((rank, fair.ready.first(key).expect("fair invariant 2: a ready message is indexed").seq()))
    }

    /// Whether the message at the position must get an entry instead of a lease, because of its key.
    pub(crate) fn holds_back(&self, key: KeyHash) -> bool {
        let Some(fair) = &self.fair else { return false };
        fair.is_at_limit(key) || self.isolating_key() == Some(key) || fair.holders_of(key).next().is_some()
    }

    fn eligible_keys(&self) -> impl Iterator<Item = (Rank, KeyHash)> {
        let isolating = self.isolating_key();
        self.fair.iter().flat_map(|fair| fair.eligible()).filter(move |(_, key)| Some(*key) != isolating)
    }

    /// Whether the partition as a whole can grant a lease.
    pub(super) fn is_open(&self, rules: &GroupRules) -> bool {
        !self.is_repositioning() && !self.is_in_flight_full(rules)
    }
}

/// The most keys or isolated messages that one query visits.
pub(super) const SCAN_MAX: usize = 64;
