//! Retention on a group: drops the unsettled messages below a sequence, except leased and redriven ones.
//!
//! A lease continues and can be acked or extended. If it ends any other way, the message is dropped then, unless that was its
//! last attempt or the consumer rejected it: in those cases it is dead-lettered as usual.
//!
//! A redriven message also stays and is redelivered: its payload is in its dead letter, which is pinned until it is settled.
//!
//! A call drops from the lowest sequence upwards until its step budget is spent, and the retention bound is the sequence it
//! reached. A trim is therefore never half done: between calls, the group's unsettled messages are those from the bound on, plus
//! the leased and redriven ones below it. Messages that were never offered are dropped by arithmetic; each offered unsettled
//! message, replay mark, rescheduled message and skipped delayed message costs one step.

use mortarmq_types::{Mutant, Seq};

use crate::admin::drop_reason::DropReason;
use crate::admin::reposition::{Repositioned, Steps};
use crate::counters::end_of;
use crate::group_partition::GroupPartition;
use crate::message_index::MessageIndex;

impl GroupPartition {
    /// The retention bound: unsettled messages below it were dropped, unless leased or redriven.
    #[must_use]
    pub const fn kept_from(&self) -> Seq {
        self.kept_from
    }

    /// The lowest offered, unsettled message whose record is still needed. A redriven message is read from its dead letter and
    /// does not count. The result may be too low if many redriven messages come first.
    #[must_use]
    pub fn lowest_offered(&self) -> Option<Seq> {
        let mut offered = self.entries.iter().map(|(seq, _)| seq);
        let lowest = offered.by_ref().take(LOOKS_MAX).find(|seq| self.source_of(*seq).is_none());
        let entry = lowest.or_else(|| offered.next());
        // A message packed after a redriven one can be lower than all other entries.
        entry.into_iter().chain(self.packed.first(Seq::ZERO..Seq::MAX)).min()
    }

    /// Whether a message survives retention: it is leased, or its payload is in a pinned dead letter.
    pub(crate) fn outlasts_retention(&self, seq: Seq) -> bool {
        self.entry(seq).lease().is_some() || self.source_of(seq).is_some()
    }

    /// Drops the unsettled messages below a sequence that are not leased. The bound is lowered if the step budget runs
    /// out. A purge or seek in progress takes priority: the group is then left unchanged.
    ///
    /// # Source
    /// P4, P9, P10.
    pub fn trim(
        &mut self,
        below: Seq,
        last_seq: Seq,
        facts: &dyn MessageIndex,
        budget: &mut u32,
        affected: &mut Vec<Repositioned>,
    ) {
        self.trim_as(DropReason::Retention, below, last_seq, facts, budget, affected);
    }

    /// As [`Self::trim`], with another reason for the drops.
    pub fn trim_as(
        &mut self,
        reason: DropReason,
        below: Seq,
        last_seq: Seq,
        facts: &dyn MessageIndex,
        budget: &mut u32,
        affected: &mut Vec<Repositioned>,
    ) {
        let below = below.min(end_of(last_seq));
        if self.reposition.is_some() || below <= self.kept_from {
            return;
        }
        let below = self.affordable(below, facts, *budget);
        let mut ended = Vec::new();
        let mut steps = Steps { facts, left: budget, affected, ended: &mut ended };
        let is_done =
            self.drop_delayed(below.min(self.position), reason, &mut steps) && self.drop_new(below, reason, &mut steps);
        assert!(is_done, "the steps up to {below} were budgeted above");
        let mut from = self.kept_from;
        while let Some(seq) = self.first_passed(from..below) {
            *steps.left -= 1;
            from = seq.next();
            if self.packed.take(seq).is_some() {
                self.forget_settled(seq);
                self.drop_run(seq, from, reason, &mut steps);
            } else if !self.outlasts_retention(seq) {
                self.drop_offered(seq, reason, &mut steps);
            } else if Mutant::RetentionTakesLeased.is_on()
                && let Some(lease) = self.entry(seq).lease()
            {
                self.forget_lease(seq, &lease);
                let entry = self.remove(seq);
                self.leave_key(entry.key_hash, seq);
            }
        }
        assert!(below >= self.kept_from, "P10: the retention bound {} goes back to {below}", self.kept_from);
        self.kept_from = below;
    }

    /// Asserts invariant 15.
    pub(crate) fn check_kept(&self) {
        let (kept_from, due_start) = (self.kept_from, self.due_start);
        assert!(
            kept_from <= due_start,
            "invariant 15: the retention bound {kept_from} is above the due start {due_start}"
        );
        let owed = self.owed_below(kept_from);
        assert!(owed.is_none(), "invariant 15, P6: {owed:?} is unsettled, but retention has dropped it");
    }

    /// The first unsettled message below `kept_from` that retention should have dropped.
    pub(crate) fn owed_below(&self, kept_from: Seq) -> Option<Seq> {
        let mut entries = self.entries.range(Seq::ZERO..kept_from).map(|(seq, _)| seq);
        let entry = entries.find(|seq| !self.outlasts_retention(*seq));
        entry.into_iter().chain(self.packed.first(Seq::ZERO..kept_from)).min()
    }

    /// The highest bound, at most `below`, that a trim can reach within `steps`.
    fn affordable(&self, below: Seq, facts: &dyn MessageIndex, steps: u32) -> Seq {
        // Look at one more message than the budget allows, to find where to stop.
        let most = steps as usize + 1;
        // An offered message above the position costs two steps: it is skipped, then dropped.
        let cost = |seq: Seq| if seq < self.position { 1 } else { 2 };
        let mut from = self.kept_from;
        let passed = std::iter::from_fn(|| {
            let seq = self.first_passed(from..below)?;
            from = seq.next();
            Some((seq, cost(seq)))
        });
        let marks = self.settled_ahead.iter().take_while(|seq| *seq < below).map(|seq| (seq, 1));
        let end = below.min(self.position);
        let mut next = self.due_start;
        let delayed = std::iter::from_fn(|| {
            let at = if next < end { facts.first_delayed(next..end)? } else { return None };
            next = at.seq.next();
            Some((at.seq, 1))
        });
        let mut places: Vec<(Seq, u32)> = passed.take(most).chain(marks.take(most)).chain(delayed.take(most)).collect();
        let deferred = self.deferrals(self.position..below).take(most).filter(|(seq, _)| !self.is_passed(*seq));
        places.extend(deferred.map(|(seq, _)| (seq, 1)));
        places.sort_unstable();
        let mut spent = 0;
        let too_far = places.into_iter().find(|(_, cost)| {
            spent += cost;
            spent > steps
        });
        too_far.map_or(below, |(seq, _)| seq)
    }
}

/// Maximum number of redriven messages that `lowest_offered` skips.
const LOOKS_MAX: usize = 1024;
