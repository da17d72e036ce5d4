//! Puts the replies of several shards into the order of their requests.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use mortarmq_calls::Reply;
use mortarmq_types::{ShardId, mutant};

/// The reply slots of one client, numbered in request order.
#[derive(Debug, Default)]
pub(super) struct Reorder {
    /// The first slot that the client still waits for.
    head: u64,
    /// The slots from `head` on, with the replies that have arrived.
    slots: VecDeque<Option<Reply>>,
    /// The slots that each shard has yet to fill, in the order of its replies.
    expected: BTreeMap<ShardId, VecDeque<Range<u64>>>,
}

impl Reorder {
    /// Adds the slots of a request.
    pub(super) fn reserve(&mut self, count: u64) -> Range<u64> {
        let start = self.head + self.slots.len() as u64;
        self.slots.extend((0..count).map(|_| None));
        start..start + count
    }

    /// Records that a request was sent to a shard.
    pub(super) fn expect(&mut self, shard: ShardId, slots: Range<u64>) {
        if !slots.is_empty() {
            self.expected.entry(shard).or_default().push_back(slots);
        }
    }

    /// The slot of a shard's next reply.
    pub(super) fn next_slot(&mut self, shard: ShardId) -> u64 {
        let expected = self.expected.entry(shard).or_default();
        let slot = expected.front_mut().and_then(Iterator::next).expect("a lane replies once per slot");

        expected.pop_front_if(|slots| slots.is_empty());
        slot
    }

    /// The first slot that the client still waits for.
    pub(super) const fn head(&self) -> u64 {
        self.head
    }

    pub(super) fn fill(&mut self, slot: u64, reply: Reply) {
        let mut index = (slot - self.head) as usize;
        mutant!(RepliesByArrival, index = self.slots.iter().take_while(|slot| slot.is_some()).count());

        let previous = self.slots[index].replace(reply);
        assert!(previous.is_none(), "slot {slot} received two replies");
    }

    /// Takes the replies that wait for no earlier one.
    pub(super) fn take_ready(&mut self) -> Vec<Reply> {
        let count = self.slots.iter().take_while(|slot| slot.is_some()).count();
        self.head += count as u64;
        self.slots.drain(..count).flatten().collect()
    }

    /// Whether a shard has yet to fill any slot.
    pub(super) fn awaits(&self, shard: ShardId) -> bool {
        self.expected.get(&shard).is_some_and(|slots| !slots.is_empty())
    }

    /// Whether the client has all replies before this slot.
    pub(super) const fn has_reached(&self, slot: u64) -> bool {
        self.head >= slot
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn shrink(&mut self) {
        self.slots.shrink_to_fit();
        self.expected.retain(|_, slots| !slots.is_empty());
    }
}
