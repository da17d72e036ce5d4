//! The turns of isolated messages in a fair group. They go round the keys by hash, one message for each. A new round begins only
//! when the next ordinary lease is not that of a key which has waited since before the last round ended.
//!
//! Ranks would not do: a consumer must drain before it gets an isolated message, so the turn has to last while others are served.
//! Without [`GroupRules::caps_hot_keys`], isolated messages go in stored order and before all keys.

use mortarmq_types::{DeliveryId, KeyHash};

use super::Fair;
use super::places::Place;
use super::turns::SCAN_MAX;
use crate::group_partition::GroupPartition;
use crate::ordering::ready::Turn;
use crate::rules::GroupRules;

/// The latest lease of an isolated message in a partition; all 0 before the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LastIsolated {
    pub(crate) key: KeyHash,
    pub(crate) delivery: DeliveryId,
}

impl Fair {
    /// Whether the key or the keyless message that is next has waited since before a delivery.
    fn has_waiter_before(&self, delivery: DeliveryId) -> bool {
        let keyless = Some(self.key(KeyHash::NONE)).filter(|state| state.ready > 0).map(|state| state.rank);
        let best = self.eligible().next().map(|(rank, _)| rank).into_iter().chain(keyless).min();
        best.is_some_and(|rank| rank.since.0 < delivery)
    }
}

impl GroupPartition {
    /// Whether the next isolated message begins a round, and a key in one of these partitions must be served before that.
    #[must_use]
    pub fn isolation_yields_to<'a>(&self, mut others: impl Iterator<Item = &'a Self>, rules: &GroupRules) -> bool {
        let Some(last) = self.last_isolated() else { return false };
        let is_new_round = self.next_fair_isolated().is_some_and(|(key, _)| key <= last.key);

        let goes_first = |other: &Self| {
            let best = other.next_turn(Default::default()).filter(|(_, seq)| *seq < other.position);
            other.is_open(rules) && best.is_some_and(|(rank, _)| rank.since.0 < last.delivery)
        };
        is_new_round && others.any(goes_first)
    }

    /// The isolated message whose turn it is.
    pub(crate) fn next_fair_isolated(&self) -> Option<(KeyHash, Turn)> {
        self.unlimited_isolated().find(|(key, turn)| self.has_fair_turn(*key, *turn))
    }

    /// The key whose next lease is kept for an isolated message. Under a limit, its other messages would otherwise take every one.
    pub(super) fn isolating_key(&self) -> Option<KeyHash> {
        if self.ready_alone() == 0 || !self.fair.as_ref()?.is_limited() {
            return None;
        }

        let (key, _) = match self.last_isolated() {
            Some(_) => self.next_fair_isolated()?,
            None => self.isolated_candidates().next().filter(|(key, turn)| self.has_fair_turn(*key, *turn))?,
        };
        key.is_some().then_some(key)
    }

    /// The [candidates](Self::isolated_candidates) whose keys are at no limit, and are held by no other message.
    pub(super) fn unlimited_isolated(&self) -> impl Iterator<Item = (KeyHash, Turn)> {
        let is_free =
            |(key, turn): &(KeyHash, Turn)| !self.fair().is_at_limit(*key) && self.key_holder(*key, turn.seq).is_none();
        self.isolated_candidates().filter(is_free)
    }

    /// The first few isolated messages, in the order of their turns.
    pub(super) fn isolated_candidates(&self) -> impl Iterator<Item = (KeyHash, Turn)> {
        let stored_order = if self.last_isolated().is_none() { SCAN_MAX } else { 0 };
        let stored = self.lone.iter().take(stored_order).map(|turn| (self.entry(turn.seq).key_hash, turn));

        let first = self.last_isolated().and_then(|last| self.isolated_after(last.key));
        let next = move |(key, _): &(KeyHash, Turn)| self.isolated_after(*key).filter(|next| Some(*next) != first);
        let candidates = stored.chain(std::iter::successors(first, next).take(SCAN_MAX));
        candidates.map(|(key, turn)| (key, self.isolated_holder(key).unwrap_or(turn)))
    }

    /// Records that a key has had its isolated lease of this round.
    pub(crate) fn end_isolated_turn(&mut self, key: KeyHash, delivery: DeliveryId) {
        if self.last_isolated().is_some() {
            self.fair_mut().stored.last_isolated = Some(LastIsolated { key, delivery });
        }
    }

    fn last_isolated(&self) -> Option<LastIsolated> {
        self.fair.as_ref()?.stored.last_isolated
    }

    /// The first isolated message of the next key that has one, going round.
    fn isolated_after(&self, key: KeyHash) -> Option<(KeyHash, Turn)> {
        let from = (KeyHash::new(key.get().wrapping_add(1)), Turn::FIRST);
        self.lone_by_key.first_from(from).or_else(|| self.lone_by_key.first())
    }

    /// Whether an isolated message goes before the ordinary ones.
    fn has_fair_turn(&self, key: KeyHash, turn: Turn) -> bool {
        let fair = self.fair();
        if self.key_holder(key, turn.seq).is_some() {
            return false;
        }

        let Some(last) = self.last_isolated() else {
            let is_next = self.next_in_order().is_some_and(|next| turn.behind <= next);
            return self.has_waited_enough(turn) || !fair.has_eligible() || is_next;
        };

        let leads_key = fair.is_holder(key, turn.seq)
            || self.has_waited_enough(turn)
            || fair.ready.first(key).is_none_or(|first| Place::Queued(turn) < first);
        leads_key && (key > last.key || !fair.has_waiter_before(last.delivery))
    }
}
