//! The bytes of the ready messages.
//!
//! A group with a byte limit keeps 4 bytes for each message of its backlog. A running total alone would drift, because retention,
//! cancels and move tasks remove messages whose index entries are only on disk.

use imbl::Vector;
use mortarmq_types::Seq;

use crate::counters::end_of;
use crate::entry::Entry;
use crate::path_partition::PathPartition;

/// The sizes of consecutive messages, from the position on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BacklogSizes {
    /// Each size, plus [`NOT_READY`] if the message is delayed or settled.
    slots: Vector<u32>,
    ready_bytes: u64,
}

impl BacklogSizes {
    pub(crate) fn slots(&self) -> impl ExactSizeIterator<Item = u32> {
        self.slots.iter().copied()
    }

    pub(crate) fn push(&mut self, slot: u32) {
        self.slots.push_back(slot);
        self.ready_bytes += ready_bytes(slot);
    }

    /// Removes the messages that the position passes. It is out of line, because every lease passes the call.
    #[cold]
    pub(crate) fn pop(&mut self, count: u64) {
        if count >= self.slots.len() as u64 {
            *self = Self::default();
            return;
        }

        for _ in 0..count {
            self.ready_bytes -= self.slots.pop_front().map_or(0, ready_bytes);
        }
    }
}

impl PathPartition {
    /// Records the size of the partition's newest message. The caller does this for every message from the group's start on, or
    /// for none, and then never seeks backwards.
    pub fn add_size(&mut self, size_bytes: u32, is_delayed: bool) {
        self.backlog_sizes.get_or_insert_default().push(slot(size_bytes, !is_delayed));
    }

    /// Undoes all calls of [`Self::add_size`].
    pub fn forget_sizes(&mut self) {
        self.backlog_sizes = None;
    }

    /// The sequence after the last one that [`Self::add_size`] has recorded, if any.
    #[must_use]
    pub fn sizes_end(&self) -> Option<Seq> {
        Some(self.position.plus(self.backlog_sizes.as_ref()?.slots.len() as u64))
    }

    /// The total size of the ready messages, if [sizes are recorded](Self::add_size). A delayed message counts once the due
    /// position has passed it.
    #[must_use]
    pub fn ready_bytes(&self) -> u64 {
        let backlog = self.backlog_sizes.as_ref().map_or(0, |sizes| sizes.ready_bytes);
        self.entries.waiting_bytes() + self.packed.bytes() + backlog
    }

    /// Records whether a message is ready, if it is in the backlog.
    pub(crate) fn count_in_backlog(&mut self, seq: Seq, is_ready: bool) {
        if let Some(sizes) = &mut self.backlog_sizes
            && seq >= self.position
            && let Some(found) = sizes.slots.get_mut(seq.above(self.position) as usize)
        {
            sizes.ready_bytes -= ready_bytes(*found);
            *found = slot(*found, is_ready);
            sizes.ready_bytes += ready_bytes(*found);
        }
    }

    /// Asserts invariant 18.
    pub(crate) fn check_sizes(&self, last_seq: Seq) {
        let waiting: u64 = self.entries.values().map(Entry::waiting_bytes).sum();
        let packed: u64 = self.packed.iter().map(|message| u64::from(message.fact.size_bytes)).sum();
        let backlog: u64 = self.backlog_sizes.iter().flat_map(|sizes| sizes.slots()).map(ready_bytes).sum();

        assert_eq!(self.ready_bytes(), waiting + packed + backlog, "invariant 18: ready bytes");
        assert!(self.sizes_end().is_none_or(|end| end == end_of(last_seq)), "invariant 18: sizes up to {last_seq}");
    }
}

const fn slot(size_bytes: u32, is_ready: bool) -> u32 {
    if is_ready { size_bytes & !NOT_READY } else { size_bytes | NOT_READY }
}

const fn ready_bytes(slot: u32) -> u64 {
    if slot & NOT_READY == 0 { slot as u64 } else { 0 }
}

/// No message is this large.
const NOT_READY: u32 = 1 << 31;
