//! Jobs that have *begun*: they have saved a step, so dropping one would leave its work half done.
//!
//! Such a job has no TTL, is not superseded, and is not evicted from a full queue. A unique one also
//! [holds its key](crate::fair::holders). A cancel, a purge, a seek and a retention limit still drop it.

use std::ops::Range;

use mortarmq_types::{Attempt, Mutant, Seq};

use crate::entry::Entry;
use crate::group_partition::GroupPartition;

impl GroupPartition {
    /// Records that a message has begun. It must be leased, or have just been redriven.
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
        self.entries.get(seq).is_some_and(|entry| entry.has_begun())
    }

    /// The number of ready messages that have begun, which no eviction can remove.
    #[must_use]
    pub const fn ready_begun(&self) -> u64 {
        self.entries.waiting_begun()
    }

    /// The lowest message in a range that has begun and is read from its own record. The search visits each entry before it.
    #[must_use]
    pub fn first_begun(&self, among: Range<Seq>) -> Option<Seq> {
        let mut begun = self.entries.range(among).filter(|(_, entry)| entry.has_begun()).map(|(seq, _)| seq);
        begun.find(|seq| self.source_of(*seq).is_none())
    }
}
