//! Record read-ahead for backlogs: a read fetches more than was requested, so a group's next messages are sent as soon
//! as their leases commit. The next read starts when half of a long read has been consumed.
//!
//! # Invariants
//! 1. At most [`BUFFERS_MAX`] (group, partition) pairs have a buffer, each of at most 1.5 reads: memory is bounded for any lag.
//! 2. The records in a buffer are sorted by sequence.

use mortarmq_types::{GroupId, MonotonicTime, Partition, Seq};
use std::collections::{BTreeMap, VecDeque};

use crate::api::output::ReadResult;
use crate::read::index_ranges::GroupPartitionId;
use crate::read::recent::Stored;

/// The most records that a read fetches beyond the requested ones.
pub(crate) const AHEAD_RECORDS: u64 = 1024;
/// The most buffers, which hold 32 MiB in total by default. Further lagging groups read only what they need.
const BUFFERS_MAX: usize = 64;
/// A read with fewer records is not refilled early: it hit the end of the written data, or its records are worth a wait each.
const LONG_READ_RECORDS: usize = 128;
/// A buffer that is not used between two sweeps is dropped.
const SWEEP_MS: u64 = 1000;

/// The records that were read ahead.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    buffers: BTreeMap<GroupPartitionId, Buffer>,
    /// In-flight refill reads, by ticket. No delivery waits for them yet.
    refills: BTreeMap<u64, GroupPartitionId>,
    next_sweep: MonotonicTime,
}

/// The buffer of one group in one partition.
#[derive(Debug, Default)]
struct Buffer {
    records: VecDeque<Stored>,
    /// Whether it was used since the last sweep.
    is_used: bool,
    /// A refill starts when fewer records than this remain; 0 once it has started, or after a short read.
    refill_below: usize,
    /// The first sequence of the latest refill. The next one drops the records below it, which would each pin a whole read.
    refilled_from: Seq,
}

impl ReadAhead {
    /// Whether this group and partition has a buffer, or can get one.
    pub(crate) fn has_capacity(&self, key: GroupPartitionId) -> bool {
        self.buffers.len() < BUFFERS_MAX || self.buffers.contains_key(&key)
    }

    /// Replaces a buffer with these records, which must be sorted by sequence.
    pub(crate) fn keep(&mut self, key: GroupPartitionId, records: VecDeque<Stored>) {
        if records.is_empty() || !self.has_capacity(key) {
            self.buffers.remove(&key);
            return;
        }
        let refill_below = refill_below(records.len());
        debug_assert!(records.iter().is_sorted_by_key(|record| record.seq), "invariant 2: records are in order");
        self.buffers.insert(key, Buffer { records, is_used: true, refill_below, refilled_from: Seq::ZERO });
        assert!(
            self.buffers.len() <= BUFFERS_MAX,
            "invariant 1: {} groups have records read ahead",
            self.buffers.len()
        );
    }

    /// The sequence to refill from, if the buffer runs low. Each refill is returned only once.
    pub(crate) fn take_refill(&mut self, key: GroupPartitionId) -> Option<Seq> {
        let ahead = self.buffers.get_mut(&key).filter(|ahead| ahead.records.len() < ahead.refill_below)?;
        ahead.refill_below = 0;
        ahead.records.back().map(|last| last.seq.next())
    }

    /// Records an in-flight refill read.
    pub(crate) fn refilling(&mut self, ticket: u64, key: GroupPartitionId) {
        self.refills.insert(ticket, key);
    }

    /// Buffers the result of a refill, and returns the result of any other read unchanged. A failed or non-contiguous
    /// refill is dropped: its records are read on demand, and any corruption is detected then.
    pub(crate) fn refilled(&mut self, ticket: u64, result: ReadResult) -> Option<ReadResult> {
        let Some(key) = self.refills.remove(&ticket) else { return Some(result) };
        let ReadResult::Records(records) = result else { return None };
        let ahead = self.buffers.get_mut(&key)?;
        if ahead.records.back()?.seq.next() == records.first()?.seq {
            ahead.records.retain(|record| record.seq >= ahead.refilled_from);
            ahead.refilled_from = records[0].seq;
            ahead.refill_below = refill_below(records.len());
            ahead.records.extend(records.into_iter().map(Stored::from));
        }
        None
    }

    /// Takes a record if it is buffered. Earlier ones stay, because a FIFO receive skips other keys. With `is_shared` the record
    /// is copied, so that a slow member's queued messages do not each pin the buffer of a whole read.
    pub(crate) fn take(&mut self, key: GroupPartitionId, seq: Seq, is_shared: bool) -> Option<Stored> {
        let ahead = self.buffers.get_mut(&key)?;
        ahead.is_used = true;
        let index = ahead.records.binary_search_by_key(&seq, |record| record.seq).ok()?;
        let found = ahead.records.remove(index);
        if ahead.records.is_empty() {
            self.buffers.remove(&key);
        }
        found.map(|stored| if is_shared { stored.detached() } else { stored })
    }

    /// Drops the buffers that were not used since the last sweep.
    pub(crate) fn sweep(&mut self, now: MonotonicTime) {
        if now < self.next_sweep {
            return;
        }
        self.next_sweep = now.after_ms(SWEEP_MS);
        self.buffers.retain(|_, ahead| std::mem::take(&mut ahead.is_used));
    }

    /// Forgets a group that has caught up or was deleted.
    pub(crate) fn forget_group(&mut self, group: GroupId) {
        self.buffers.extract_if((group, Partition::ZERO)..=(group, Partition::MAX), |_, _| true).for_each(drop);
    }
}

/// The refill threshold: half of a long read, or 0 after a short one.
const fn refill_below(read_records: usize) -> usize {
    if read_records >= LONG_READ_RECORDS { read_records / 2 } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::{BUFFERS_MAX, ReadAhead, SWEEP_MS};
    use crate::api::output::ReadResult;
    use crate::read::recent::Stored;
    use bytes::Bytes;
    use mortarmq_storage::StoredRecord;
    use mortarmq_types::{GroupId, MonotonicTime, Partition, Position, Seq, WallTime};
    use std::collections::VecDeque;

    fn records(seqs: std::ops::Range<u64>) -> VecDeque<Stored> {
        let stored = |seq| Stored {
            seq: Seq::new(seq),
            position: Position::default(),
            published_at: WallTime::ZERO,
            record: Bytes::new(),
        };
        seqs.map(stored).collect()
    }

    fn key_of(group: u64) -> (GroupId, Partition) {
        (GroupId::new(group), Partition::ZERO)
    }

    fn take(ahead: &mut ReadAhead, group: u64, seq: u64) -> Option<u64> {
        ahead.take(key_of(group), Seq::new(seq), group == 2).map(|stored| stored.seq.get())
    }

    #[test]
    fn record_is_returned_once_by_sequence() {
        let mut ahead = ReadAhead::default();
        ahead.keep(key_of(1), records(10..20));
        assert_eq!(take(&mut ahead, 2, 10), None, "that is another group");
        assert_eq!(take(&mut ahead, 1, 9), None, "it was not read");
        assert_eq!((take(&mut ahead, 1, 10), take(&mut ahead, 1, 10)), (Some(10), None));
        assert_eq!((take(&mut ahead, 1, 15), take(&mut ahead, 1, 12)), (Some(15), Some(12)), "in any order");
        assert_eq!((take(&mut ahead, 1, 19), take(&mut ahead, 1, 20)), (Some(19), None));
        assert!((10..20).filter_map(|seq| take(&mut ahead, 1, seq)).eq([11, 13, 14, 16, 17, 18]));
        assert!(ahead.buffers.is_empty(), "what is used up takes no place");
    }

    #[test]
    fn only_long_reads_are_refilled() {
        let read = |seqs| {
            let record = |Stored { seq, position, published_at, record }| {
                let Position { epoch, commit_index } = position;
                StoredRecord { seq, commit_index, epoch, published_at, record }
            };
            ReadResult::Records(records(seqs).into_iter().map(record).collect())
        };
        let mut ahead = ReadAhead::default();
        ahead.keep(key_of(1), records(0..200));
        ahead.keep(key_of(2), records(0..100));
        assert!((0..100).all(|seq| take(&mut ahead, 1, seq).is_some()));
        assert!((0..99).all(|seq| take(&mut ahead, 2, seq).is_some()));
        assert_eq!((ahead.take_refill(key_of(1)), ahead.take_refill(key_of(2))), (None, None));
        take(&mut ahead, 1, 100);
        assert_eq!((ahead.take_refill(key_of(1)), ahead.take_refill(key_of(1))), (Some(Seq::new(200)), None));
        (1..=3).for_each(|ticket| ahead.refilling(ticket, key_of(1)));
        assert!(ahead.refilled(1, ReadResult::Failed("rot".to_owned())).is_none());
        assert!(ahead.refilled(2, read(150..400)).is_none() && ahead.refilled(3, read(200..300)).is_none());
        assert!(ahead.refilled(4, read(300..400)).is_some(), "that is somebody else's");
        assert!(ahead.buffers[&key_of(1)].records.iter().map(|record| record.seq.get()).eq(101..300));

        ahead.refilling(5, key_of(1));
        ahead.refilled(5, read(300..400));
        assert_eq!((take(&mut ahead, 1, 199), take(&mut ahead, 1, 200)), (None, Some(200)), "only two reads are kept");
    }

    #[test]
    fn rule_9_buffers_are_bounded_and_swept() {
        let mut ahead = ReadAhead::default();
        for group in 0..200 {
            ahead.keep(key_of(group), records(1..9));
        }
        assert_eq!(ahead.buffers.len(), BUFFERS_MAX);
        assert!(ahead.has_capacity(key_of(0)) && !ahead.has_capacity(key_of(199)));
        let at = |sweeps: u64| MonotonicTime::ZERO.after_ms(sweeps * SWEEP_MS);
        ahead.sweep(at(1));
        assert_eq!(take(&mut ahead, 3, 1), Some(1));
        ahead.sweep(at(2));
        assert_eq!(ahead.buffers.len(), 1, "the others were not asked for");
        ahead.forget_group(GroupId::new(3));
        assert!(ahead.has_capacity(key_of(199)));
    }
}
