//! Streams that need another shard.
//!
//! The leader **cuts** a stream at its first misrouted request. It serves none from there on, answers the earlier ones, and then
//! closes the stream. A later request can thus not overtake that one, even if its topic returns (P8).

use mortarmq_shard::family::Key;

use super::Connections;
use crate::api::address::{Address, ReplySlot};

impl Connections {
    /// Leaves this slot and all later ones unanswered.
    pub(crate) fn cut(&mut self, ReplySlot { address, slot }: ReplySlot) {
        if let Some(open) = self.open.get(&address) {
            let end = self.cuts.entry(address).or_insert(open.next_slot);
            *end = slot.min(*end);
        }
    }

    /// Leaves all requests unanswered that are not being served yet.
    pub(crate) fn cut_now(&mut self, address: Address) {
        self.cut(ReplySlot { address, slot: u64::MAX });
    }

    pub(crate) fn is_cut(&self, address: Address) -> bool {
        self.cuts.contains_key(&address)
    }

    /// Takes a stream that has all its responses up to the cut.
    pub(crate) fn poll_cut(&mut self) -> Option<Address> {
        self.cuts.extract_if(.., |address, end| self.open[address].head >= *end).next().map(|(address, _)| address)
    }

    /// Replaces the keys that a stream's next request may name although this shard lacks them.
    pub(crate) fn replace_absent(&mut self, address: Address, keys: Vec<Key>) -> Vec<Key> {
        let earlier = if keys.is_empty() { self.absent.remove(&address) } else { self.absent.insert(address, keys) };
        earlier.unwrap_or_default()
    }
}
