//! Deferrals: the due times that a group gives to the messages that it reschedules or postpones. They use delay time.
//!
//! A deferred message is an entry, so that purge, seek, retention and key order treat it like any other. It does
//! not count toward `max_passed_over`, or enough of them would stop the partition. A message in the backlog gets its entry when
//! the position reaches it, because its key may be only on disk until then.
//!
//! A deferral stays until its message is settled, because retention counts from its end.

use std::ops::Range;
use std::sync::Arc;

use mortarmq_types::{Cause, KeyHash, Seq, TopicTime};

use super::Jobs;
use crate::entry::{Entry, State};
use crate::group_partition::GroupPartition;
use crate::message_index::{DuePosition, MessageIndex};
use crate::rules::{GroupRules, Now, Order};

/// A request to defer a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delay {
    /// The time until the message is due.
    pub ms: u64,
    /// The number of deferrals at which the group gets no further one in this partition (failure rule 9).
    pub deferrals_max: u64,
    /// Whether a message that is postponed beyond that limit also ages from its new due time.
    pub is_always_retained: bool,
}

/// Whether a deferral has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The message is not due yet.
    Pending {
        /// When the message is due, in delay time.
        due: TopicTime,
        /// Whether the message has no entry, and must stay outside its key's order when it gets one (P8).
        joins_late: bool,
    },
    /// The message is due, or waits like a retry because it was postponed at the limit on deferrals. A message that has begun in the
    /// backlog may never have been deferred.
    Ended {
        /// When the message is due, in cluster time.
        at: TopicTime,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Deferral {
    pub(crate) phase: Phase,
    /// Whether the message has been a deferred entry. It is then never packed, and does not count toward `max_passed_over`.
    pub(crate) is_exempt: bool,
    /// Whether the message has [begun](super::begun) in the backlog, so that its entry must say so once it gets one.
    pub(crate) has_begun: bool,
}

impl Jobs {
    /// Adds the deferral of a message that has none.
    pub(crate) fn insert(&mut self, seq: Seq, deferral: Deferral) {
        self.deferrals.insert(seq, deferral);
        self.exempt_entries += u64::from(deferral.is_exempt);

        if let Phase::Pending { due, .. } = deferral.phase {
            self.timers.insert(DuePosition { due, seq }, ());
            self.deferred_entries += u64::from(deferral.is_exempt);
        }
    }

    /// Removes a deferral, if there is one. It is out of line, because every settle passes the call.
    #[cold]
    fn forget(jobs: &mut Arc<Self>, seq: Seq) {
        Arc::make_mut(jobs).remove(seq);
    }

    /// Returns whether the message had a deferral.
    pub(crate) fn remove(&mut self, seq: Seq) -> bool {
        let Some(deferral) = self.deferrals.remove(&seq) else { return false };
        self.exempt_entries -= u64::from(deferral.is_exempt);

        if let Phase::Pending { due, .. } = deferral.phase {
            self.timers.remove(&DuePosition { due, seq });
            self.deferred_entries -= u64::from(deferral.is_exempt);
        }
        true
    }
}

impl GroupPartition {
    /// The number of rescheduled or postponed messages that are not due yet.
    #[must_use]
    pub fn deferred(&self) -> u64 {
        self.jobs.as_ref().map_or(0, |jobs| jobs.timers.len() as u64)
    }

    /// The number of [deferred](Self::deferred) messages that have an entry.
    #[must_use]
    pub fn deferred_entries(&self) -> u64 {
        self.jobs.as_ref().map_or(0, |jobs| jobs.deferred_entries)
    }

    /// The number of entries that count toward `max_passed_over`. A key counts as one during its interval.
    #[must_use]
    pub fn limited_entries(&self, rules: &GroupRules) -> u64 {
        let deferred = self.jobs.as_ref().map_or(0, |jobs| jobs.exempt_entries);
        let retries = self.scheduled().min(rules.exempt_retries.into());
        let excess = self.excess_entries(rules).min(rules.exempt_retries.into());

        // A message that has been deferred before can be in two of the numbers.
        self.passed_over().saturating_sub(deferred + retries + excess) + self.intervals()
    }

    /// The delay time until which a message is deferred.
    #[must_use]
    pub fn deferred_until(&self, seq: Seq) -> Option<TopicTime> {
        match self.deferral(seq)?.phase {
            Phase::Pending { due, .. } => Some(due),
            Phase::Ended { .. } => None,
        }
    }

    /// The deferred message that is due first. [`Self::end_due`] must be called at that delay time.
    #[must_use]
    pub fn next_deferred(&self) -> Option<DuePosition> {
        self.jobs.as_ref()?.timers.first().map(|(at, ())| *at)
    }

    /// The unsettled messages in a range that were rescheduled or postponed, lowest first.
    pub fn deferrals(&self, among: Range<Seq>) -> impl DoubleEndedIterator<Item = (Seq, Phase)> {
        let jobs = if among.is_empty() { None } else { self.jobs.as_ref() };
        let found = jobs.map(|jobs| jobs.deferrals.range(among));
        found.into_iter().flatten().map(|(seq, deferral)| (*seq, deferral.phase))
    }

    /// The first message that may precede `seq` in its key's order. A rescheduled message in the backlog may have any key.
    /// `order` is that of the group, which a partition adopts only when it is first used.
    #[must_use]
    pub fn possible_predecessor(&self, seq: Seq, key: KeyHash, order: Order, index: &dyn MessageIndex) -> Option<Seq> {
        let head = self.head_of_key(key).filter(|head| *head < seq);
        if head.is_some() || order == Order::None || !key.is_some() {
            return head;
        }

        let mut rescheduled = self.deferrals(self.position..seq).map(|(seq, _)| seq);
        rescheduled.find(|seq| !self.entries.contains(*seq) && index.due_of(*seq).is_none())
    }

    pub(crate) fn deferral(&self, seq: Seq) -> Option<Deferral> {
        self.jobs.as_ref()?.deferrals.get(&seq).copied()
    }

    /// Defers a message whose lease has just been released. At the limit on deferrals, it waits like a retry.
    pub(crate) fn postpone(&mut self, seq: Seq, delay: Delay, now: Now) {
        if !self.entries.contains(seq) {
            // Retention had passed it.
            return;
        }

        // Postponing a message twice must not get it past the limit (failure rule 9).
        let is_exempt = self.deferral(seq).is_some_and(|deferral| deferral.is_exempt);
        let fits = if delay.is_always_retained {
            is_exempt || self.has_deferral_room(delay)
        } else {
            self.may_defer(seq, delay)
        };
        if fits {
            self.defer(seq, now.delay.after_ms(delay.ms));
        } else {
            let due = now.cluster.after_ms(delay.ms);
            self.unindex(seq);
            self.entries.schedule(seq, due);
            if delay.is_always_retained {
                let jobs = self.jobs_mut();
                jobs.remove(seq);
                jobs.insert(seq, Deferral { phase: Phase::Ended { at: due }, is_exempt: false, has_begun: false });
            }
        }
    }

    /// Passes over the message at the position if it is deferred, and otherwise returns its entry. A withdrawn message that is
    /// replayed is deferred to its original due time, so that it is not delivered early.
    #[cold]
    pub(crate) fn pass_deferred(&mut self, entry: Entry, index: &dyn MessageIndex, now: Now) -> Option<Entry> {
        let seq = self.position;
        let Some(due) = self.delayed_until(seq, index.due_of(seq), now) else { return Some(entry) };

        let key = entry.key_hash;
        self.pass_next();
        self.entries.insert(seq, entry);
        if self.joins_late(seq) {
            self.defer_outside_key(seq, due);
        } else {
            self.join_key(key, seq);
            self.defer(seq, due);
        }
        None
    }

    /// Ends the deferrals that are due, one per step. They wait for a reposition or a change of order, during which no key can be joined.
    pub(crate) fn end_deferrals(&mut self, now: Now, budget: &mut u32, rules: &GroupRules) {
        while let Some(at) = self.next_deferred()
            && at.due <= now.delay
            && *budget > 0
            && !self.is_repositioning()
        {
            self.end_deferral(at, rules, now);
            *budget -= 1;
        }
    }

    /// Removes the deferral of a message that is settled.
    #[inline]
    pub(crate) fn forget_deferral(&mut self, seq: Seq) {
        if let Some(jobs) = &mut self.jobs {
            Jobs::forget(jobs, seq);
        }
    }

    /// The lowest offered, unsettled message that is not deferred; `None` if too many deferred ones precede it.
    pub(crate) fn oldest_active(&self) -> Option<Seq> {
        let (seq, _) = self.entries.iter().take(SCAN_MAX).find(|(_, entry)| !entry.is_deferred())?;
        Some(seq)
    }

    /// The first message that violates invariants 1 to 3, if any.
    pub(crate) fn deferral_fault(&self) -> Option<Seq> {
        for (seq, deferral) in self.jobs.iter().flat_map(|jobs| jobs.deferrals.iter()) {
            let is_pending = matches!(deferral.phase, Phase::Pending { .. });
            let is_valid = match self.entries.get(*seq) {
                Some(entry) => entry.is_deferred() == is_pending && (deferral.is_exempt || !is_pending),
                None if self.packed.contains(*seq) => !deferral.is_exempt && !is_pending,
                None => !deferral.is_exempt && self.owes(*seq, None),
            };
            if !is_valid {
                return Some(*seq);
            }
        }

        let mut active = self.entries.active().iter();
        active.find(|(seq, entry)| entry.is_deferred() && self.deferral(**seq).is_none()).map(|(seq, _)| *seq)
    }

    pub(super) fn may_defer(&self, seq: Seq, delay: Delay) -> bool {
        self.has_deferral_room(delay) || self.deferral(seq).is_some()
    }

    fn has_deferral_room(&self, delay: Delay) -> bool {
        self.jobs.as_ref().map_or(0, |jobs| jobs.deferrals.len() as u64) < delay.deferrals_max
    }

    /// Whether a delayed message in the backlog was published with a delay, and has not been due since.
    pub(super) fn joins_late(&self, seq: Seq) -> bool {
        self.deferral(seq).is_none_or(|deferral| matches!(deferral.phase, Phase::Pending { joins_late: true, .. }))
    }

    pub(super) fn set_deferral(&mut self, seq: Seq, phase: Phase, is_exempt: bool) {
        self.count_in_backlog(seq, matches!(phase, Phase::Ended { .. }));
        let has_begun = self.has_begun_in_backlog(seq);

        let jobs = self.jobs_mut();
        jobs.remove(seq);
        jobs.insert(seq, Deferral { phase, is_exempt, has_begun });
    }

    /// Defers an entry that is not leased. Its place in its key's queue does not change.
    pub(super) fn defer(&mut self, seq: Seq, due: TopicTime) {
        if !self.entry(seq).is_deferred() {
            self.unindex(seq);
            self.entries.set_state(seq, State::Deferred { later_key: KeyHash::NONE });
        }
        self.set_deferral(seq, Phase::Pending { due, joins_late: false }, true);
    }

    /// Defers a new entry, which joins its key's queue only when it is due.
    pub(super) fn defer_outside_key(&mut self, seq: Seq, due: TopicTime) {
        let entry = self.entry(seq);
        let state = State::Deferred { later_key: entry.key_hash };
        self.entries.insert(seq, Entry { key_hash: KeyHash::NONE, state, ..entry });
        self.defer(seq, due);
    }

    pub(super) fn end_deferral(&mut self, DuePosition { due, seq }: DuePosition, rules: &GroupRules, now: Now) {
        let is_exempt = self.entries.contains(seq);
        self.set_deferral(seq, Phase::Ended { at: now.cluster }, is_exempt);

        let Some(entry) = self.entries.get(seq) else { return };
        let State::Deferred { later_key } = entry.state else {
            panic!("jobs invariant 2: message {seq} has a timer but is {:?}", entry.state);
        };
        if entry.cause == Cause::First {
            self.entries.set_state(seq, State::Waiting { fell_due: due.max(TopicTime::new(1)), requeued: None });
        }
        if later_key.is_some() {
            self.entries.insert(seq, Entry { key_hash: later_key, ..self.entry(seq) });
            self.join_key(later_key, seq);
        }

        self.wait_for_retry(seq, rules);
    }
}

/// The entries that each check of `max_acked_ahead` may visit.
const SCAN_MAX: usize = 64;
