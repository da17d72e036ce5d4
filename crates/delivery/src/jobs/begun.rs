//! Jobs that have *begun*: they have saved a step or got a signal, so dropping one would leave its work half done, or lose that signal.
//!
//! Such a job has no TTL, is not superseded, and is not evicted from a full queue. A unique one also
//! [holds its key](crate::fair::holders). A cancel, a purge, a seek and a retention limit still drop it.
//!
//! # Invariants
//! 1. No packed message has begun. One in the backlog has no entry, so its deferral keeps the flag.

use std::ops::Range;

use mortarmq_types::{Attempt, Mutant, Seq};

use super::{Deferral, Delay, JobState, Phase};
use crate::admin::redrive::Refused;
use crate::entry::Entry;
use crate::group_partition::GroupPartition;
use crate::message_index::{DuePosition, MessageIndex};
use crate::rules::{GroupRules, Now};

impl GroupPartition {
    /// Records that a message has begun, wherever it waits. Its due time stays. `limit` gives the room for deferrals.
    ///
    /// # Errors
    /// If the message has ended, a reposition is in progress, or the group may defer no more messages; nothing changes.
    /// # Source
    /// P4.
    pub fn begin_job(
        &mut self,
        seq: Seq,
        limit: Delay,
        rules: &GroupRules,
        index: &dyn MessageIndex,
        now: Now,
    ) -> Result<(), Refused> {
        let is_delayed = match self.check_change(seq, index, now) {
            Err(Refused::Leased) => false,
            state => state? == JobState::Delayed,
        };

        if !self.entries.contains(seq) && !self.may_defer(seq, limit) {
            return Err(Refused::Full);
        }
        if self.is_packed(seq) {
            // As a deferred entry, it counts toward the limit on those, and takes no room from the other keys.
            self.unpack(seq);
            self.set_deferral(seq, Phase::Ended { at: now.cluster }, true);
        } else if !self.entries.contains(seq) && self.deferral(seq).is_none() {
            // The schedule is shared, so a message can have a deferral only once the group has withdrawn it from there.
            match index.due_of(seq).filter(|due| is_delayed || self.is_delayed(*due, seq)) {
                Some(due) => self.defer_until(DuePosition { due, seq }, is_delayed, rules, index, now),
                None => self.set_deferral(seq, Phase::Ended { at: now.cluster }, false),
            }
        }

        if self.entries.contains(seq) {
            self.mark_begun(seq);
        } else {
            let deferral = self.deferral(seq).expect("a message in the backlog was given a deferral above");
            self.jobs_mut().deferrals.insert(seq, Deferral { has_begun: true, ..deferral });
        }
        Ok(())
    }

    /// Records that a message with an entry has begun.
    ///
    /// # Source
    /// P4.
    pub fn mark_begun(&mut self, seq: Seq) {
        let entry = self.entry(seq);
        if entry.has_begun() {
            return;
        }

        self.entries.insert(seq, Entry { expires_at_ms: Entry::BEGUN, ..entry });
        self.forget_successor(seq);
        self.index_holder(seq);
    }

    /// Records that a leased message has finished a step. Its earlier failures then count toward no limit, backoff or isolation.
    /// Returns whether it was isolated.
    pub fn reset_attempts(&mut self, seq: Seq) -> bool {
        // A snapshot accepts attempt 1 after a failure only for a message that has begun.
        self.mark_begun(seq);

        let entry = self.entry(seq);
        let lease = entry.lease().expect("the caller has just extended the lease");
        if !Mutant::StepKeepsAttempts.is_on() {
            self.lease_index.end_isolation(seq, self.granted(&lease).member);
            *self.entry_mut(seq) = Entry { attempt: Attempt::FIRST, given_back: 0, alone: false, ..entry };
        }
        entry.alone
    }

    /// Whether a message is unsettled and has begun.
    #[must_use]
    pub fn has_begun(&self, seq: Seq) -> bool {
        self.entries.get(seq).map_or_else(|| self.has_begun_in_backlog(seq), |entry| entry.has_begun())
    }

    #[inline]
    pub(crate) fn has_begun_in_backlog(&self, seq: Seq) -> bool {
        self.jobs.is_some() && self.deferral(seq).is_some_and(|deferral| deferral.has_begun)
    }

    /// The number of ready messages that have begun, which no eviction can remove.
    #[must_use]
    pub const fn ready_begun(&self) -> u64 {
        self.entries.waiting_begun()
    }

    /// The lowest message in a range that has begun and is read from its own record. The search visits each entry and deferral before it.
    #[must_use]
    pub fn first_begun(&self, among: Range<Seq>) -> Option<Seq> {
        let mut begun = self.entries.range(among.clone()).filter(|(_, entry)| entry.has_begun()).map(|(seq, _)| seq);
        let offered = begun.find(|seq| self.source_of(*seq).is_none());

        let mut deferred = self.deferrals(among.start.max(self.position)..offered.unwrap_or(among.end));
        deferred.find(|(seq, _)| self.has_begun_in_backlog(*seq)).map(|(seq, _)| seq).or(offered)
    }
}
