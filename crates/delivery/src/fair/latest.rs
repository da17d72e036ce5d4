//! Superseding: a message drops the earlier unsettled messages of its key, if both are unique or the group has `keep_latest`.
//! A message that has [begun](crate::jobs::begun) stays.
//!
//! A scan follows the position, and compares each message with the latest one of its key so far. It is complete before any lease is
//! granted, and a [comparison](super::comparisons) confirms each pair that it finds.
//! The same scan covers the backlog when the setting is turned on, and starts again after a purge or seek.
//!
//! # Invariants
//! 1. `by_key` and `by_seq` hold the same messages. These lie below `scanned_to`, which is not above the position.
//! 2. A message in `outdated` is leased, and its successor is later.
//! 3. A message in `unique_leases` is leased, or has begun.

use mortarmq_types::{DeliveryId, KeyHash, Mutant, Seq, mutant};

use super::Stored;
use super::comparisons::Uncompared;
use crate::admin::drop_reason::DropReason;
use crate::collections::chunked::ChunkedMap;
use crate::entry::{Entry, State};
use crate::group_partition::GroupPartition;
use crate::lease::LeaseOutcome;
use crate::message_index::{MessageIndex, Uniqueness};

/// The latest unsettled message of each key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Latest {
    pub(crate) scanned_to: Seq,
    pub(crate) by_key: ChunkedMap<KeyHash, Seq>,
    pub(crate) by_seq: ChunkedMap<Seq, KeyHash>,
    /// The successors of the messages that were superseded while they were leased.
    pub(crate) outdated: ChunkedMap<Seq, Seq>,
    pub(crate) uncompared: Uncompared,
}

/// A message that was dropped in favor of a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Superseded {
    pub seq: Seq,
    /// The later message.
    pub by: Seq,
    /// The message's last delivery, 0 if it was never delivered.
    pub previous: DeliveryId,
}

impl Latest {
    /// Returns whether the message was the latest of its key.
    pub(crate) fn remove(&mut self, seq: Seq) -> bool {
        self.by_seq.remove(&seq).and_then(|key| self.by_key.remove(&key)).is_some()
    }
}

impl GroupPartition {
    /// Whether the position has passed messages that may still supersede others.
    #[must_use]
    pub fn has_unscanned(&self) -> bool {
        self.latest().is_some_and(|latest| latest.scanned_to < self.position)
    }

    /// Takes one step of the scan, unless it is complete.
    pub(crate) fn scan_next(&mut self, index: &dyn MessageIndex, outcome: &mut LeaseOutcome) {
        let Some(from) = self.latest().map(|latest| latest.scanned_to).filter(|from| *from < self.position) else {
            return;
        };
        let skipped = from.max(self.due_start)..self.position;
        let delayed = if skipped.is_empty() { None } else { index.first_delayed(skipped) };
        let next = self.first_passed(from..self.position).into_iter().chain(delayed.map(|at| at.seq)).min();

        let end = next.map_or(self.position, Seq::next);
        let found = next.and_then(|seq| Some((seq, self.superseding_key(seq, index)?)));
        let latest = &mut self.fair_mut().stored.latest;
        latest.scanned_to = end;

        let Some((seq, key)) = found else { return };
        latest.by_seq.insert(seq, key);
        if let Some(earlier) = latest.by_key.insert(key, seq) {
            latest.by_seq.remove(&earlier);
            mutant!(LatestSuperseded, return self.supersede(seq, earlier, index, outcome));
            if index.trusts_hashes() {
                self.supersede(earlier, seq, index, outcome);
            } else {
                latest.uncompared.pairs.insert(earlier, seq);
            }
        }
    }

    /// Whether a message is unique, so that its lease must keep its key from getting another.
    pub(crate) fn is_unique(&self, key: KeyHash, seq: Seq, index: &dyn MessageIndex) -> bool {
        mutant!(UniqueJobsOverlap, return false);
        let Some(fair) = &self.fair else { return false };
        let Stored { rules, latest, .. } = &fair.stored;
        if !rules.follows_uniqueness || !key.is_some() {
            return false;
        }

        // The scan may remember a unique message for longer than the index does.
        index.uniqueness(seq) == Uniqueness::Unique || (!rules.keeps_latest && latest.by_seq.contains_key(&seq))
    }

    /// The message that superseded a leased one.
    pub(crate) fn successor(&self, seq: Seq) -> Option<Seq> {
        mutant!(SupersededLeaseRetried, return None);
        self.latest()?.outdated.get(&seq).copied()
    }

    /// Whether an earlier message may yet be dropped in favor of this one: it is still leased, or awaits its comparison.
    #[must_use]
    pub fn may_replace_earlier(&self, seq: Seq) -> bool {
        let Some(Latest { outdated, uncompared, .. }) = self.latest() else { return false };
        outdated.values().chain(uncompared.pairs.range(..seq).map(|(_, later)| later)).any(|later| *later == seq)
    }

    /// Keeps a leased message although a later one has arrived during its lease.
    pub(crate) fn forget_successor(&mut self, seq: Seq) {
        if let Some(latest) = self.latest_mut() {
            latest.outdated.remove(&seq);
        }
    }

    /// Forgets a message that is settled.
    pub(crate) fn forget_latest(&mut self, seq: Seq) {
        let Some(latest) = self.latest_mut() else { return };
        latest.outdated.remove(&seq);
        latest.uncompared.pairs.remove(&seq);
        latest.remove(seq);
    }

    /// Starts the scan again, because a purge or seek settles or replays messages without visiting them.
    pub(crate) fn restart_scan(&mut self) {
        if let Some(latest) = self.latest_mut() {
            *latest = Latest { outdated: std::mem::take(&mut latest.outdated), ..Latest::default() };
        }
    }

    /// The state entries that the latest messages and the uncompared pairs take. Each is half as large as an entry.
    pub(crate) fn latest_entries(&self) -> u64 {
        self.latest().map_or(0, |latest| (latest.by_seq.len() + latest.uncompared.pairs.len()).div_ceil(2) as u64)
    }

    /// The first message that violates an invariant, if any. Of `by_key`, which no snapshot has, this checks only the length.
    pub(crate) fn latest_fault(&self) -> Option<Seq> {
        let Latest { scanned_to, by_key, by_seq, outdated, uncompared } = self.latest()?;
        let is_leased = |seq| self.entries.lease(seq).is_some();

        let unscanned = by_seq.range(scanned_to..).next();
        let unleased = outdated.iter().find(|(seq, by)| by <= seq || !is_leased(**seq));
        let mut unique = self.fair().stored.unique_leases.keys();
        if let Some(seq) = unique.find(|seq| !is_leased(**seq) && !self.has_begun(**seq)) {
            return Some(*seq);
        }

        let is_scan_wrong = *scanned_to > self.position || by_key.len() != by_seq.len();
        let wrong = unscanned.map(|(seq, _)| *seq).or(unleased.map(|(seq, _)| *seq)).or(uncompared.fault(*scanned_to));
        wrong.or(is_scan_wrong.then_some(*scanned_to))
    }

    /// The key of a message below the position, unless it has none, is settled, was redriven or takes no part in superseding.
    pub(super) fn superseding_key(&self, seq: Seq, index: &dyn MessageIndex) -> Option<KeyHash> {
        let key = match self.entries.get(seq) {
            Some(_) if self.source_of(seq).is_some() => return None,
            Some(Entry { state: State::Deferred { later_key }, .. }) if later_key.is_some() => later_key,
            Some(entry) => entry.key_hash,
            None if self.packed.contains(seq) => self.packed.key_of(seq)?,
            None if self.is_delayed(index.due_of(seq)?, seq) => index.scheduled_fact(seq)?.key_hash,
            None => return None,
        };
        (key.is_some() && !index.has_returned(seq) && self.may_supersede(seq, index)).then_some(key)
    }

    fn may_supersede(&self, seq: Seq, index: &dyn MessageIndex) -> bool {
        mutant!(DistinctJobSuperseded, return true);
        let rules = self.fair().stored.rules;
        let uniqueness = if rules.follows_uniqueness { index.uniqueness(seq) } else { Uniqueness::Unstated };

        match uniqueness {
            Uniqueness::Unstated => rules.keeps_latest,
            Uniqueness::Distinct => false,
            Uniqueness::Unique => true,
        }
    }

    pub(super) fn supersede(&mut self, seq: Seq, by: Seq, index: &dyn MessageIndex, outcome: &mut LeaseOutcome) {
        if self.has_begun(seq) && !Mutant::BegunJobSuperseded.is_on() {
            return;
        }
        if let Some(lease) = self.entries.lease(seq) {
            if !Mutant::LeasedSuperseded.is_on() {
                self.fair_mut().stored.latest.outdated.insert(seq, by);
                return;
            }
            self.forget_lease(seq, &lease);
            self.wait(seq);
        }
        if self.held.contains(&seq) {
            return;
        }

        self.dropped_by[usize::from(DropReason::Superseded.number())] += 1;
        outcome.superseded.push(Superseded { seq, by, previous: self.remove_job(seq, index) });
    }

    pub(super) fn latest(&self) -> Option<&Latest> {
        self.fair.as_ref().filter(|fair| fair.stored.rules.supersedes()).map(|fair| &fair.stored.latest)
    }

    pub(super) fn latest_mut(&mut self) -> Option<&mut Latest> {
        self.fair.as_mut().filter(|fair| fair.stored.rules.supersedes()).map(|fair| &mut fair.stored.latest)
    }
}
