//! The bytes of the ready messages.
//!
//! A group with a byte limit keeps 4 bytes for each message of its backlog. A running total alone would drift, because retention,
//! cancels and move tasks remove messages whose index entries are only on disk.

use imbl::Vector;
use mortarmq_types::Seq;

use crate::counters::end_of;
use crate::entry::Entry;
use crate::path_partition::PathPartition;

/// The sizes of the messages from the position on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BacklogSizes {
    /// The number of messages before the first slot. They count as empty.
    pub(crate) unknown: u64,
    /// Each size, plus [`NOT_READY`] if the message is delayed or settled.
    slots: Vector<u32>,
    ready_bytes: u64,
    /// The most bytes by which a message has exceeded its slot.
    pub(crate) uncounted_max: u32,
}

/// The sizes that a group has recorded from its position on.
#[derive(Debug)]
pub struct SharedSizes {
    position: Seq,
    sizes: Box<BacklogSizes>,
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
        let known = count.saturating_sub(self.unknown);
        self.unknown = self.unknown.saturating_sub(count);
        if known >= self.slots.len() as u64 {
            self.slots.clear();
            self.ready_bytes = 0;
            return;
        }

        for _ in 0..known {
            self.ready_bytes -= self.slots.pop_front().map_or(0, ready_bytes);
        }
    }
}

impl PathPartition {
    /// Records the size of the partition's newest message, and how many further bytes it has that do not count. The caller does
    /// this for every message from the group's start or from [`Self::copy_sizes`] on, or for none.
    pub fn add_size(&mut self, size_bytes: u32, uncounted_bytes: u32, is_delayed: bool) {
        let has_passed = self.all_passed() + self.delayed > 0;
        let sizes = self.backlog_sizes.get_or_insert_default();
        let earlier_max = if has_passed || !sizes.slots.is_empty() { sizes.uncounted_max } else { 0 };

        sizes.push(slot(size_bytes, !is_delayed));
        sizes.uncounted_max = earlier_max.max(uncounted_bytes);
    }

    /// The part of a returning message's whole size that [`Self::ready_bytes`] would count, if [sizes are recorded](Self::add_size).
    #[must_use]
    pub fn counted_bytes(&self, size_bytes: u32) -> Option<u32> {
        Some(size_bytes.saturating_sub(self.backlog_sizes.as_ref()?.uncounted_max))
    }

    /// Notes that at least this many bytes of a returning message do not count.
    pub fn discount(&mut self, uncounted_bytes: u32) {
        if let Some(sizes) = &mut self.backlog_sizes {
            sizes.uncounted_max = sizes.uncounted_max.max(uncounted_bytes);
        }
    }

    /// Forgets the oldest size if more than `most` are recorded.
    pub fn limit_sizes(&mut self, most: u64) {
        if let Some(sizes) = self.backlog_sizes.as_mut().filter(|sizes| sizes.slots.len() as u64 > most) {
            sizes.ready_bytes -= sizes.slots.pop_front().map_or(0, ready_bytes);
            sizes.unknown += 1;
        }
    }

    /// The recorded sizes, for another group in the same partition. This takes constant time.
    #[must_use]
    pub fn sizes(&self) -> SharedSizes {
        SharedSizes { position: self.position, sizes: self.backlog_sizes.clone().unwrap_or_default() }
    }

    /// Takes the sizes of its backlog from another group, as far as that has them.
    pub fn copy_sizes(&mut self, SharedSizes { position, mut sizes }: SharedSizes) {
        sizes.unknown += position.above(self.position);
        sizes.pop(self.position.above(position));
        self.backlog_sizes = Some(sizes);
    }

    /// Undoes all calls of [`Self::add_size`].
    pub fn forget_sizes(&mut self) {
        self.backlog_sizes = None;
    }

    /// The sequence after the last one that [`Self::add_size`] has recorded, if any.
    #[must_use]
    pub fn sizes_end(&self) -> Option<Seq> {
        let sizes = self.backlog_sizes.as_ref()?;
        Some(self.position.plus(sizes.unknown + sizes.slots.len() as u64))
    }

    /// The total size of the ready messages, if [sizes are recorded](Self::add_size). A delayed message counts once the due
    /// position has passed it.
    #[must_use]
    pub fn ready_bytes(&self) -> u64 {
        let offered = self.entries.waiting_bytes() + self.packed.bytes();
        let Some(sizes) = &self.backlog_sizes else { return offered };

        // An entry has only its whole size. Taking off too much errs toward keeping messages.
        let uncounted = (self.ready_messages() + self.blocked_by_key()) * u64::from(sizes.uncounted_max);
        offered.saturating_sub(uncounted) + sizes.ready_bytes
    }

    /// Records whether a message is ready, if it is in the backlog.
    pub(crate) fn count_in_backlog(&mut self, seq: Seq, is_ready: bool) {
        if let Some(sizes) = &mut self.backlog_sizes
            && let first = self.position.plus(sizes.unknown)
            && seq >= first
            && let Some(found) = sizes.slots.get_mut(seq.above(first) as usize)
        {
            sizes.ready_bytes -= ready_bytes(*found);
            *found = slot(*found, is_ready);
            sizes.ready_bytes += ready_bytes(*found);
        }
    }

    /// Asserts invariant 18.
    pub(crate) fn check_sizes(&self, last_seq: Seq) {
        let waiting: u64 = self.entries.active().values().map(Entry::waiting_bytes).sum();
        let packed: u64 = self.packed.iter().map(|message| u64::from(message.fact.size_bytes)).sum();
        let backlog: u64 = self.backlog_sizes.iter().flat_map(|sizes| sizes.slots()).map(ready_bytes).sum();

        let recorded = self.backlog_sizes.as_ref().map_or(0, |sizes| sizes.ready_bytes);
        assert_eq!(self.entries.waiting_bytes() + self.packed.bytes(), waiting + packed, "invariant 18: offered bytes");
        assert_eq!(recorded, backlog, "invariant 18: bytes of the backlog");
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
