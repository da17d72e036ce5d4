//! Message counters of a group in a partition, which balance at all times (P9).

use mortarmq_types::{Cause, Seq};

use crate::admin::drop_reason::DropReason;
use crate::group_partition::GroupPartition;

/// A group's message counts: `produced = delivered + dropped + dlq + depth` (P9). All except `depth` only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Messages enqueued for the group since its start. A replayed or redriven message counts again.
    pub produced: u64,
    /// Messages that were acked.
    pub delivered: u64,
    /// Messages dropped by a documented rule, neither acked nor dead-lettered.
    pub dropped: u64,
    /// Messages stored in the dead-letter topic.
    pub dlq: u64,
    /// Messages that are not settled.
    pub depth: u64,
}

impl Counters {
    /// The left side of the balance minus the right side. Anything but 0 is a broker bug.
    #[must_use]
    pub const fn difference(&self) -> i128 {
        let right = self.delivered as i128 + self.dropped as i128 + self.dlq as i128 + self.depth as i128;
        self.produced as i128 - right
    }
}

impl GroupPartition {
    /// The group's counters, given the partition's last sequence.
    ///
    /// `produced` follows from the group's start. `depth` is counted independently: messages not yet offered, plus
    /// offered ones that are unsettled, plus delayed ones that the position has skipped. The two sides therefore
    /// balance only if nothing was lost or counted twice. A delayed message above the position counts as not yet
    /// offered, whether or not it is due.
    ///
    /// # Source
    /// P9.
    #[must_use]
    pub fn counters(&self, last_seq: Seq) -> Counters {
        let end = end_of(last_seq);
        Counters {
            produced: end.above(self.start) + self.again,
            delivered: self.delivered,
            dropped: self.dropped_by.iter().sum(),
            dlq: self.dlq,
            depth: end.above(self.position) - self.ahead + self.all_passed() + self.delayed,
        }
    }

    /// The number of messages that a redrive or a seek has enqueued again.
    #[must_use]
    pub const fn requeued(&self) -> u64 {
        self.again
    }

    /// The number of messages before the group's start, which were never enqueued for it.
    #[must_use]
    pub fn before_start(&self) -> u64 {
        self.start.above(Seq::FIRST)
    }

    /// The number of messages dropped for this reason.
    #[must_use]
    pub const fn dropped_by(&self, reason: DropReason) -> u64 {
        self.dropped_by[reason.number() as usize]
    }

    /// The number of redeliveries with this cause.
    #[must_use]
    pub const fn retries_by(&self, cause: Cause) -> u64 {
        self.retries_by[cause.number() as usize]
    }

    /// The lowest unsettled sequence, or `last_seq` + 1 if all are settled. `delayed` is the lowest message that the group
    /// skipped because it is in the partition's schedule.
    #[must_use]
    pub fn floor(&self, last_seq: Seq, delayed: Option<Seq>) -> Seq {
        let lowest = self.first_passed(Seq::ZERO..Seq::MAX);
        if let Some(seq) = lowest.filter(|seq| *seq < self.position) {
            return delayed.map_or(seq, |delayed| delayed.min(seq));
        }
        let next = self.settled_ahead.range_of(self.position).map_or(self.position, |marks| marks.end);
        lowest.into_iter().chain(delayed).fold(next, Seq::min).min(end_of(last_seq))
    }

    /// The number of delayed messages that the group has skipped and is waiting for.
    #[must_use]
    pub const fn delayed(&self) -> u64 {
        self.delayed
    }
}

/// The sequence after the last one.
pub(crate) const fn end_of(last_seq: Seq) -> Seq {
    Seq::new(last_seq.get().saturating_add(1))
}
