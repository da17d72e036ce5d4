//! Confirms that two messages have the same key, before one [supersedes](super::latest) the other.
//!
//! A group knows only the hash of a key, and whoever chooses a key can make that collide with another's. So the scan only notes each
//! pair, and the leader compares the keys in their records. A lease waits for that, but only for the pairs that were known when it
//! first had to wait: a key that is published with every commit would otherwise stop its partition.
//!
//! # Invariants
//! 1. The later message of a pair is above the earlier one, and below the end of the scan.

use mortarmq_types::{Mutant, Seq};

use super::latest::Superseded;
use crate::collections::chunked::ChunkedMap;
use crate::group_partition::GroupPartition;
use crate::lease::LeaseOutcome;
use crate::message_index::MessageIndex;

/// The pairs of messages whose keys the leader has yet to compare.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Uncompared {
    /// The later message of each earlier one.
    pub(crate) pairs: ChunkedMap<Seq, Seq>,
    /// While leases are waiting: the end of the scan when they began to.
    pub(crate) awaited_below: Option<Seq>,
}

/// What the records of two messages with one key hash have shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Comparison {
    pub earlier: Seq,
    pub later: Seq,
    /// False also if a record is unreadable, since delivering both messages loses nothing.
    pub is_same: bool,
}

impl Uncompared {
    /// The first message that violates the invariant, if any.
    pub(super) fn fault(&self, scanned_to: Seq) -> Option<Seq> {
        self.pairs
            .iter()
            .find(|(earlier, later)| later <= earlier || **later >= scanned_to)
            .map(|(earlier, _)| *earlier)
    }
}

impl GroupPartition {
    /// Whether it has pairs to compare, and could follow the result now.
    #[must_use]
    pub fn awaits_comparisons(&self) -> bool {
        self.uncompared_pairs().next().is_some() && !self.is_repositioning()
    }

    /// The earlier and the later message of each pair to compare, lowest first.
    pub fn uncompared_pairs(&self) -> impl Iterator<Item = (Seq, Seq)> {
        let pairs = self.latest().into_iter().flat_map(|latest| latest.uncompared.pairs.iter());
        pairs.map(|(earlier, later)| (*earlier, *later))
    }

    /// Supersedes the earlier message of each pair with one key. A comparison that is no longer awaited changes nothing.
    ///
    /// # Source
    /// P4.
    pub fn follow_comparisons(&mut self, comparisons: &[Comparison], index: &dyn MessageIndex) -> Vec<Superseded> {
        let mut outcome = LeaseOutcome::default();
        for &Comparison { earlier, later, is_same } in comparisons {
            let Some(latest) = self.latest_mut().filter(|latest| latest.uncompared.pairs.get(&earlier) == Some(&later))
            else {
                continue;
            };
            latest.uncompared.pairs.remove(&earlier);

            if (is_same || Mutant::OtherKeySuperseded.is_on()) && self.superseding_key(earlier, index).is_some() {
                self.supersede(earlier, later, index, &mut outcome);
            }
        }
        // No call may come to end the wait, and the next one must not take it for its own.
        if self.ready_messages() == 0 {
            self.end_awaiting();
        }
        outcome.superseded
    }

    /// Whether a message must not be leased before its comparison. If so, the leases begin to wait.
    pub(crate) fn await_comparison(&mut self, seq: Seq) -> bool {
        let Some(latest) = self.latest_mut() else { return false };
        let Uncompared { pairs, awaited_below } = &mut latest.uncompared;
        pairs.get(&seq).is_some_and(|later| later < awaited_below.get_or_insert(latest.scanned_to))
    }

    /// Lets the next lease wait again, after a call that was served.
    pub(crate) fn end_awaiting(&mut self) {
        if let Some(latest) = self.latest_mut() {
            latest.uncompared.awaited_below = None;
        }
    }
}
