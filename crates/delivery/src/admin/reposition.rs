//! Purge and seek: admin operations that empty a group or move its position.
//!
//! Messages that were never offered are dropped or enqueued again by arithmetic: the position moves and the counters follow. Each
//! offered, unsettled message costs one step, and a call has a step budget. [`GroupPartition::go_on`] continues the remainder in
//! later batches. The group grants no leases until the reposition is complete.
//!
//! - **Purge** drops every unsettled message up to the end. Live deliveries end and a late settle has no effect, so one purge is
//!   enough to empty the group.
//! - **Seek forwards** drops the messages below the target that are not leased. A leased message continues as usual: it can be
//!   acked, and is redelivered otherwise. It is dropped only if its delivery fails before the reposition reaches it.
//! - **Seek backwards** enqueues again, at attempt 1, every settled message from the target up to the highest one ever offered,
//!   including those settled while the reposition is in progress. Unsettled messages and leases are unchanged. The position passes the
//!   range again in sequence order, and a message joins its key's queue when the position reaches it: it waits for leased
//!   messages of its key, and the messages queued after it wait for it (P8).
//!
//! A delayed message that is not yet due for the group counts as unsettled, and each one in the partition's schedule that the
//! position has passed also costs a step. A dropped delayed message stays in the schedule for other groups and for a later seek
//! backwards; `due_start` records that it no longer concerns this group. A seek backwards over it enqueues it again for its due
//! time: it is never delivered early.
//!
//! Consecutive operations compose correctly: each is defined on the messages that are unsettled when it is applied.

use std::ops::Range;

use mortarmq_types::{Cause, Seq, mutant};

use crate::admin::drop_reason::DropReason;
use crate::counters::end_of;
use crate::ending::{End, Ended};
use crate::entry::Entry;
use crate::group_partition::GroupPartition;
use crate::message_index::{DuePosition, MessageIndex};

/// The effect of a purge, seek or trim on a range of consecutive messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Repositioned {
    /// The first sequence of the range.
    pub first: Seq,
    /// The number of messages.
    pub count: u64,
    /// The outcome for the affected messages.
    pub fate: Fate,
}

/// The outcome of a purge, seek or trim for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The message was dropped for this reason.
    Dropped(DropReason),
    /// The message was enqueued again.
    Replayed,
}

/// The number of messages that a reposition affects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RepositionCount {
    /// Messages enqueued again.
    pub replayed: u64,
    /// Messages dropped.
    pub dropped: u64,
    /// Whether the reposition is still in progress and the counts cover only its first steps. Computing the totals would have required
    /// visiting every message.
    pub is_partial: bool,
}

/// A purge or seek is still in progress; a new seek must wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a purge or seek of this group is still in progress")]
pub struct RepositionInProgress;

/// A purge or seek in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reposition {
    pub(crate) kind: RepositionKind,
    /// The target: the exclusive end of the affected range, or its inclusive start for a seek backwards.
    pub(crate) to: Seq,
    /// Progress of a forward reposition: all sequences below have been processed.
    pub(crate) from: Seq,
}

/// The kind of reposition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RepositionKind {
    Purge,
    Forwards,
    Backwards,
}

/// The step budget and output buffers for one call of a reposition.
pub(crate) struct Steps<'a> {
    pub(crate) facts: &'a dyn MessageIndex,
    pub(crate) left: &'a mut u32,
    pub(crate) affected: &'a mut Vec<Repositioned>,
    pub(crate) ended: &'a mut Vec<Ended>,
}

impl GroupPartition {
    /// Drops every unsettled message up to the partition's last sequence, and returns how many. A reposition in progress
    /// stops where it is: messages that it would still have dropped are dropped, and those that it would have replayed
    /// are not replayed. Work beyond the step budget continues in later batches.
    ///
    /// # Source
    /// P4, P9.
    pub fn purge(
        &mut self,
        last_seq: Seq,
        facts: &dyn MessageIndex,
        budget: &mut u32,
        affected: &mut Vec<Repositioned>,
        ended: &mut Vec<Ended>,
    ) -> u64 {
        let dropped = self.counters(last_seq).depth;
        self.begin(self.over_all(last_seq), &mut Steps { facts, left: budget, affected, ended });
        dropped
    }

    /// Moves the position to a sequence, clamped between the first retained message and the next one to be published.
    ///
    /// # Errors
    /// If another reposition is in progress.
    /// # Source
    /// P4, P8, P9.
    pub fn seek(
        &mut self,
        to: Seq,
        last_seq: Seq,
        facts: &dyn MessageIndex,
        budget: &mut u32,
        affected: &mut Vec<Repositioned>,
        ended: &mut Vec<Ended>,
    ) -> Result<RepositionCount, RepositionInProgress> {
        if self.reposition.is_some() {
            return Err(RepositionInProgress);
        }
        let to = to.min(end_of(last_seq)).max(self.kept_from);
        let told = affected.len();
        let (kind, known) = if to < self.position {
            (
                RepositionKind::Backwards,
                self.settled_from(to).map(|replayed| RepositionCount { replayed, ..RepositionCount::default() }),
            )
        } else {
            (
                RepositionKind::Forwards,
                self.free_below(to).map(|dropped| RepositionCount { dropped, ..RepositionCount::default() }),
            )
        };
        self.begin(Reposition { kind, to, from: Seq::FIRST }, &mut Steps { facts, left: budget, affected, ended });
        if let Some(count) = known {
            return Ok(count);
        }
        let mut count = RepositionCount { is_partial: self.reposition.is_some(), ..RepositionCount::default() };
        for range in &affected[told..] {
            match range.fate {
                Fate::Dropped(_) => count.dropped += range.count,
                Fate::Replayed => count.replayed += range.count,
            }
        }
        Ok(count)
    }

    /// Drops all unsettled messages because the group is deleted, and returns the total. Unlike a purge, it does not report drops
    /// beyond the budget, because the group is gone after this call.
    pub fn delete(
        mut self,
        last_seq: Seq,
        facts: &dyn MessageIndex,
        budget: &mut u32,
        affected: &mut Vec<Repositioned>,
        ended: &mut Vec<Ended>,
    ) -> u64 {
        let dropped = self.counters(last_seq).depth;
        let reposition = self.over_all(last_seq);
        self.go_forwards(reposition, DropReason::GroupDeleted, &mut Steps { facts, left: budget, affected, ended });
        dropped
    }

    /// The reposition that drops every message. The group's start can lie beyond the last sequence.
    fn over_all(&self, last_seq: Seq) -> Reposition {
        Reposition { kind: RepositionKind::Purge, to: end_of(last_seq).max(self.start), from: Seq::FIRST }
    }

    /// Whether a reposition or a change of order or fairness is in progress. No leases are granted until it completes.
    #[must_use]
    pub fn is_repositioning(&self) -> bool {
        self.reposition.is_some() || self.reordering.is_some() || self.is_indexing()
    }

    /// The lowest sequence not yet reached by the position, a reposition or an individually settled or rescheduled message.
    #[must_use]
    pub fn reached(&self) -> Seq {
        let behind_marks = self.settled_ahead.last().map_or(Seq::ZERO, |mark| mark.next());
        let target = self.reposition.map_or(Seq::ZERO, |reposition| reposition.to);
        let after_deferrals = self.deferrals(Seq::ZERO..Seq::MAX).next_back().map_or(Seq::ZERO, |(seq, _)| seq.next());
        self.replay_end.max(target).max(behind_marks).max(after_deferrals)
    }

    /// Continues any change of order, then any reposition. Each offered message and each skipped delayed message costs one step of the
    /// budget.
    pub fn go_on(
        &mut self,
        facts: &dyn MessageIndex,
        budget: &mut u32,
        affected: &mut Vec<Repositioned>,
        ended: &mut Vec<Ended>,
    ) {
        self.take_order_steps(budget);
        self.take_steps(&mut Steps { facts, left: budget, affected, ended });
    }

    fn take_steps(&mut self, steps: &mut Steps<'_>) {
        let Some(reposition) = self.reposition else { return };
        let is_done = match reposition.kind {
            RepositionKind::Purge => self.go_forwards(reposition, DropReason::Purge, steps),
            RepositionKind::Forwards => self.go_forwards(reposition, DropReason::Seek, steps),
            RepositionKind::Backwards => self.go_backwards(reposition.to, steps),
        };
        if is_done {
            self.reposition = None;
        }
    }

    /// Whether a purge in progress will drop this message.
    pub(crate) fn is_purged(&self, seq: Seq) -> bool {
        self.reposition.is_some_and(|reposition| reposition.kind == RepositionKind::Purge && seq < reposition.to)
    }

    /// Whether a purge or a seek in progress will drop this offered message.
    pub(crate) fn is_being_dropped(&self, seq: Seq) -> bool {
        let is_skipped = self
            .reposition
            .is_some_and(|reposition| reposition.kind == RepositionKind::Forwards && seq < reposition.to);
        self.is_purged(seq) || (is_skipped && self.entry(seq).lease().is_none())
    }

    /// Moves the position past a message that stays unsettled. The caller gives it an entry, or packs it.
    #[inline]
    pub(crate) fn pass_next(&mut self) {
        if let Some(sizes) = &self.backlog_sizes {
            self.entries.uncounted.insert(self.position, sizes.first_uncounted(), true);
        }
        self.advance_to(self.position.next());
    }

    /// Moves the position past a delayed message.
    pub(crate) fn pass_delayed(&mut self) {
        let seq = self.position;
        self.pass_next();
        self.entries.uncounted.set_ready(seq, false);
        self.delayed += 1;
    }

    /// Advances the position, and `replay_end` with it if needed.
    pub(crate) fn advance_to(&mut self, position: Seq) {
        assert!(position >= self.position, "P10: position {} goes back to {position}", self.position);
        if let Some(sizes) = &mut self.backlog_sizes {
            sizes.pop(position.above(self.position));
        }
        self.position = position;
        self.replay_end = self.replay_end.max(position);
    }

    /// Moves the position back. The sizes of the messages that it had passed are no longer known.
    fn retreat_to(&mut self, position: Seq) {
        if let Some(sizes) = &mut self.backlog_sizes {
            sizes.unknown += self.position.above(position);
        }
        self.position = position;
    }

    /// Skips the message at the position if it must not be offered: it was already unsettled when the position moved back, or it
    /// is settled.
    pub(crate) fn skip_at_position(&mut self) -> bool {
        let seq = self.position;
        if self.ahead == 0 {
            return false;
        }
        if !self.is_passed(seq) && !self.settled_ahead.remove(&seq) {
            return false;
        }
        self.ahead -= 1;
        self.advance_to(seq.next());
        true
    }

    fn begin(&mut self, reposition: Reposition, steps: &mut Steps<'_>) {
        self.reposition = Some(reposition);
        self.restart_scan();
        self.take_steps(steps);
    }

    /// Counts the unsettled, unleased messages below the target. `None` if that requires visiting each one.
    fn free_below(&self, to: Seq) -> Option<u64> {
        let unsettled = || to.above(self.position) - self.ahead + self.all_passed() + self.delayed;
        let is_above_marks = self.settled_ahead.last().is_none_or(|mark| mark < to);
        (to >= self.replay_end && is_above_marks).then(|| unsettled() - self.in_flight())
    }

    /// Counts the settled messages from the target up to the highest one ever offered. `None` if that requires visiting each one.
    fn settled_from(&self, to: Seq) -> Option<u64> {
        if self.settled_ahead.last().is_some_and(|mark| !self.is_replayable(mark)) {
            return None;
        }

        let marks = self.settled_ahead.len();
        let below_position = || self.all_passed() - (self.ahead - marks);
        let is_below_all = self.first_passed(Seq::ZERO..Seq::MAX).is_none_or(|seq| to <= seq);
        let is_below_delayed = self.delayed == 0 || to <= self.due_start;
        (is_below_all && is_below_delayed).then(|| self.position.above(to) - below_position() - self.delayed + marks)
    }

    /// Whether a seek backwards removes a mark. A canceled message that the position has never passed would return as a first
    /// delivery (P6). Marks do not record their reason, so a group that has canceled any message keeps all such marks.
    fn is_replayable(&self, mark: Seq) -> bool {
        mark < self.replay_end || self.dropped_by(DropReason::Canceled) == 0
    }

    /// Drops the messages below the target: first delayed and never offered ones, then offered ones.
    fn go_forwards(&mut self, mut reposition: Reposition, reason: DropReason, steps: &mut Steps<'_>) -> bool {
        if !self.drop_delayed(self.position, reason, steps) || !self.drop_new(reposition.to, reason, steps) {
            return false;
        }
        while let Some(seq) = self.first_passed(reposition.from..reposition.to) {
            if *steps.left == 0 {
                self.reposition = Some(reposition);
                return false;
            }
            *steps.left -= 1;
            reposition.from = seq.next();
            let is_leased = self.entries.get(seq).is_some_and(|entry| entry.lease().is_some());
            if self.packed.take(seq).is_some() {
                self.forget_settled(seq);
                self.drop_run(seq, seq.next(), reason, steps);
            } else if reposition.kind == RepositionKind::Purge || !is_leased {
                self.drop_offered(seq, reason, steps);
            }
        }
        true
    }

    /// Enqueues again the settled messages from the target up to the highest one ever offered.
    fn go_backwards(&mut self, to: Seq, steps: &mut Steps<'_>) -> bool {
        while let Some(seq) = self.settled_ahead.first()
            && self.is_replayable(seq)
        {
            if *steps.left == 0 {
                return false;
            }
            *steps.left -= 1;
            self.settled_ahead.remove(&seq);
            self.ahead -= 1;
            self.again += 1;
            steps.tell(seq, seq.next(), Fate::Replayed);
        }
        while let Some(seq) = self.last_to_look_at(to..self.position, steps.facts) {
            if *steps.left == 0 {
                return false;
            }
            *steps.left -= 1;
            let due = steps.facts.due_of(seq);
            let first = if self.is_passed(seq) {
                self.ahead += 1;
                seq.next()
            } else if due.is_some_and(|due| self.is_delayed(due, seq)) {
                self.delayed -= 1;
                self.entries.uncounted.remove(seq);
                seq.next()
            } else {
                seq
            };
            self.again += self.position.above(first);
            steps.tell(first, self.position, Fate::Replayed);
            self.retreat_to(seq);
            self.due_start = self.due_start.min(seq);
        }
        // Messages below the start were never enqueued. Lowering `start` counts them as produced, so `again` excludes them.
        let never_owed = self.start.above(to);
        self.again += self.position.above(to) - never_owed;
        steps.tell(to, self.position, Fate::Replayed);
        self.retreat_to(to);
        self.start = self.start.min(to);
        self.due_start = self.due_start.min(to);
        true
    }

    /// Drops the unoffered messages below a target by moving the position there. Each skipped or rescheduled message costs a step.
    pub(crate) fn drop_new(&mut self, to: Seq, reason: DropReason, steps: &mut Steps<'_>) -> bool {
        while self.position < to {
            let skipped = self.first_ahead().filter(|seq| *seq < to);
            let deferred = self.deferrals(self.position..skipped.unwrap_or(to)).next().map(|(seq, _)| seq);
            let end = deferred.or(skipped).unwrap_or(to);
            self.drop_run(self.position, end, reason, steps);
            self.advance_to(end);
            self.due_start = self.position;
            if end < to {
                if *steps.left == 0 {
                    return false;
                }
                *steps.left -= 1;
                if deferred.is_some() {
                    // The next run drops the message.
                    self.forget_deferral(end);
                    continue;
                }
                let has_skipped = self.skip_at_position();
                assert!(has_skipped, "invariant 11: there is nothing to skip at {end}");
                self.due_start = self.position;
            }
        }
        true
    }

    /// Drops the delayed messages that were skipped below a sequence, which is not above the position.
    pub(crate) fn drop_delayed(&mut self, below: Seq, reason: DropReason, steps: &mut Steps<'_>) -> bool {
        while self.due_start < below
            && let Some(DuePosition { due, seq }) = steps.facts.first_delayed(self.due_start..below)
        {
            if *steps.left == 0 {
                return false;
            }
            *steps.left -= 1;
            if self.is_delayed(due, seq) {
                self.delayed -= 1;
                mutant!(DepthKeptOnDrop, self.delayed += 1);
                self.forget_settled(seq);
                self.drop_run(seq, seq.next(), reason, steps);
            }
            self.due_start = seq.next();
        }
        self.due_start = self.due_start.max(below);
        true
    }

    /// The highest message in the range that may be unsettled: one that was offered or is in the schedule.
    fn last_to_look_at(&self, among: Range<Seq>, facts: &dyn MessageIndex) -> Option<Seq> {
        let passed = self.last_passed(among.clone());
        let first = among.start.max(self.due_start);
        let delayed = if first < among.end { facts.last_delayed(first..among.end) } else { None };
        passed.max(delayed.map(|at| at.seq))
    }

    /// The lowest message above the position that the position will skip.
    fn first_ahead(&self) -> Option<Seq> {
        if self.ahead == 0 {
            return None;
        }
        let passed = self.first_passed(self.position..Seq::MAX);
        let mark = self.settled_ahead.first();
        passed.into_iter().chain(mark).min()
    }

    pub(crate) fn drop_run(&mut self, first: Seq, end: Seq, reason: DropReason, steps: &mut Steps<'_>) {
        self.dropped_by[usize::from(reason.number())] += end.above(first);
        steps.tell(first, end, Fate::Dropped(reason));
    }

    pub(crate) fn drop_offered(&mut self, seq: Seq, reason: DropReason, steps: &mut Steps<'_>) {
        let entry = self.entry(seq);
        let lease = entry.lease();
        let reason = if lease.is_some_and(|lease| lease.is_canceled()) { DropReason::Canceled } else { reason };
        match lease {
            None => self.unindex(seq),
            Some(lease) => {
                steps.ended.push(self.close_lease(seq, &entry, &lease, End::Ended(Cause::Released)));
            }
        }
        let Entry { key_hash, .. } = self.remove(seq);
        self.leave_key(key_hash, seq);
        self.drop_run(seq, seq.next(), reason, steps);
    }
}

impl Reposition {
    /// Asserts that the reposition can continue.
    pub(crate) fn check(&self, position: Seq, end: Seq) {
        let is_possible = match self.kind {
            RepositionKind::Purge | RepositionKind::Forwards => self.from <= self.to && self.to <= end,
            RepositionKind::Backwards => self.to < position,
        };
        assert!(is_possible, "invalid purge or seek {self:?} for a group at {position}");
    }
}

impl Steps<'_> {
    /// Reports the outcome for the messages `first..end`, merging adjacent ranges.
    pub(crate) fn tell(&mut self, first: Seq, end: Seq, fate: Fate) {
        let count = end.above(first);
        match self.affected.last_mut() {
            _ if count == 0 => {}
            Some(last) if last.fate == fate && last.first.plus(last.count) == first => last.count += count,
            Some(_) | None => self.affected.push(Repositioned { first, count, fate }),
        }
    }
}
