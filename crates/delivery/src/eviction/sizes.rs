//! The bytes of the ready messages.
//!
//! A group with a byte limit keeps 4 bytes for each message of its backlog. A running total alone would drift, because retention,
//! cancels and move tasks remove messages whose index entries are only on disk.

use imbl::Vector;
use mortarmq_types::Seq;

use super::uncounted::Uncounted;
use crate::counters::end_of;
use crate::entry::Entry;
use crate::group_partition::GroupPartition;

/// The sizes of the messages from the position on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BacklogSizes {
    /// The number of messages before the first slot. They count as empty.
    pub(crate) unknown: u64,
    /// Each size, plus [`NOT_READY`] if the message is delayed or settled.
    slots: Vector<u32>,
    ready_bytes: u64,
    /// The further bytes of the newest messages, which do not count. It begins with the first message that has any.
    pub(crate) uncounted: Vector<u32>,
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

    /// Replaces a slot, and returns whether it exists.
    pub(crate) fn set(&mut self, index: usize, slot: u32) -> bool {
        let Some(found) = self.slots.get_mut(index) else { return false };
        self.ready_bytes -= ready_bytes(std::mem::replace(found, slot));
        self.ready_bytes += ready_bytes(slot);
        true
    }

    /// The uncounted bytes of the message at the position.
    pub(crate) fn first_uncounted(&self) -> u32 {
        let is_known = self.unknown == 0 && self.uncounted.len() == self.slots.len();
        self.uncounted.front().copied().filter(|_| is_known).unwrap_or(0)
    }

    /// Removes the messages that the position passes. It is out of line, because every lease passes the call.
    #[cold]
    pub(crate) fn pop(&mut self, count: u64) {
        let known = count.saturating_sub(self.unknown);
        self.unknown = self.unknown.saturating_sub(count);
        if known >= self.slots.len() as u64 {
            *self = Self { unknown: self.unknown, ..Self::default() };
        } else {
            (0..known).for_each(|_| self.pop_slot());
        }
    }

    fn pop_slot(&mut self) {
        self.ready_bytes -= self.slots.pop_front().map_or(0, ready_bytes);
        if self.uncounted.len() > self.slots.len() {
            self.uncounted.pop_front();
        }
    }
}

impl GroupPartition {
    /// Records the size of the partition's newest message, and how many further bytes it has that do not count. The caller does
    /// this for every message from the group's start or from [`Self::copy_sizes`] on, or for none.
    pub fn add_size(&mut self, size_bytes: u32, uncounted_bytes: u32, is_delayed: bool) {
        let sizes = self.backlog_sizes.get_or_insert_default();
        sizes.push(slot(size_bytes, !is_delayed));
        if uncounted_bytes > 0 || !sizes.uncounted.is_empty() {
            sizes.uncounted.push_back(uncounted_bytes);
        }
    }

    /// Records how many bytes of a message that was just redriven do not count, if [sizes are recorded](Self::add_size).
    pub fn discount(&mut self, seq: Seq, uncounted_bytes: u32) {
        if self.backlog_sizes.is_some() {
            self.entries.uncounted.insert(seq, uncounted_bytes, self.is_ready_offer(seq));
        }
    }

    /// Forgets the oldest size if more than `most` are recorded.
    pub fn limit_sizes(&mut self, most: u64) {
        if let Some(sizes) = self.backlog_sizes.as_mut().filter(|sizes| sizes.slots.len() as u64 > most) {
            sizes.pop_slot();
            sizes.unknown += 1;
        }
    }

    /// The recorded sizes, for another group in the same partition. This takes constant time.
    #[must_use]
    pub fn sizes(&self) -> SharedSizes {
        SharedSizes { position: self.position, sizes: self.backlog_sizes.clone().unwrap_or_default() }
    }

    /// Copies the message sizes of this group's backlog from another group, as far as the other group knows them.
    pub fn copy_sizes(&mut self, SharedSizes { position, mut sizes }: SharedSizes) {
        sizes.unknown += position.above(self.position);
        sizes.pop(self.position.above(position));
        self.backlog_sizes = Some(sizes);
    }

    /// Undoes all calls of [`Self::add_size`].
    pub fn forget_sizes(&mut self) {
        self.backlog_sizes = None;
        self.entries.uncounted = Uncounted::default();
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
        let backlog = self.backlog_sizes.as_ref().map_or(0, |sizes| sizes.ready_bytes);
        offered.saturating_sub(self.entries.uncounted.ready_bytes()) + backlog
    }

    /// Adds the uncounted bytes of passed messages. Returns a message that cannot have any.
    pub(crate) fn restore_uncounted(&mut self, all: impl IntoIterator<Item = (Seq, u32)>) -> Result<(), Seq> {
        self.entries.uncounted = self.uncounted_of(self.entries.uncounted.clone(), all)?;
        Ok(())
    }

    fn uncounted_of(
        &self,
        mut uncounted: Uncounted,
        all: impl IntoIterator<Item = (Seq, u32)>,
    ) -> Result<Uncounted, Seq> {
        let mut delayed = 0..self.delayed;
        for (seq, bytes) in all {
            if !self.is_passed(seq) && (!self.has_skipped(seq) || delayed.next().is_none()) {
                return Err(seq);
            }
            uncounted.insert(seq, bytes, self.is_ready_offer(seq));
        }
        Ok(uncounted)
    }

    fn is_ready_offer(&self, seq: Seq) -> bool {
        self.entries.get(seq).map_or_else(|| self.packed.contains(seq), Entry::is_waiting)
    }

    /// Records whether a message is ready, if it is in the backlog.
    pub(crate) fn count_in_backlog(&mut self, seq: Seq, is_ready: bool) {
        if let Some(sizes) = &mut self.backlog_sizes
            && let first = self.position.plus(sizes.unknown)
            && seq >= first
            && let index = seq.above(first) as usize
            && let Some(&found) = sizes.slots.get(index)
        {
            sizes.set(index, slot(found, is_ready));
        }
    }

    /// Asserts invariant 18.
    pub(crate) fn check_sizes(&self, last_seq: Seq) {
        let waiting: u64 = self.entries.iter().map(|(_, entry)| entry.waiting_bytes()).sum();
        let packed: u64 = self.packed.iter().map(|message| u64::from(message.fact.size_bytes)).sum();
        let backlog: u64 = self.backlog_sizes.iter().flat_map(|sizes| sizes.slots()).map(ready_bytes).sum();

        let recorded = self.backlog_sizes.as_ref().map_or(0, |sizes| sizes.ready_bytes);
        assert_eq!(self.entries.waiting_bytes() + self.packed.bytes(), waiting + packed, "invariant 18: offered bytes");
        assert_eq!(recorded, backlog, "invariant 18: bytes of the backlog");
        assert!(self.sizes_end().is_none_or(|end| end == end_of(last_seq)), "invariant 18: sizes up to {last_seq}");

        let uncounted = &self.entries.uncounted;
        assert_eq!(
            self.uncounted_of(Uncounted::default(), uncounted.iter()).as_ref(),
            Ok(uncounted),
            "invariant 18: uncounted bytes"
        );
    }
}

pub(super) const fn slot(size_bytes: u32, is_ready: bool) -> u32 {
    if is_ready { size_bytes & !NOT_READY } else { size_bytes | NOT_READY }
}

pub(crate) const fn slot_bytes(slot: u32) -> u32 {
    slot & !NOT_READY
}

pub(super) const fn ready_bytes(slot: u32) -> u64 {
    if slot & NOT_READY == 0 { slot as u64 } else { 0 }
}

/// No message is this large.
const NOT_READY: u32 = 1 << 31;
