//! Holders: a unique message that has [begun](crate::jobs::begun) holds its key until it is settled. No other message of the key is
//! leased meanwhile, whether the holder is suspended, in backoff, isolated or ready.
//!
//! Under key order there are no holders, because the message stays at the head of its key's queue. A holder would deadlock with a
//! redriven message that joins the queue before it.
//!
//! # Invariants
//! 1. Without key order, `holders` has exactly the indexed messages of `unique_leases` that have begun.
//! 2. A key's rank is held exactly if the key has holders, and none of them is among its ready places.

use mortarmq_types::{KeyHash, Seq, mutant};

use super::Fair;
use crate::entries::Entries;
use crate::entry::Entry;
use crate::group_partition::GroupPartition;
use crate::ordering::ready::Turn;
use crate::rules::Order;

impl Fair {
    /// The holders of a key. It has several only if the group had key order when they began.
    pub(super) fn holders_of(&self, key: KeyHash) -> impl Iterator<Item = Seq> {
        self.holders.range((key, Seq::ZERO)..=(key, Seq::MAX)).map(|(_, seq)| seq)
    }

    pub(super) fn is_holder(&self, key: KeyHash, seq: Seq) -> bool {
        self.holders.contains(&(key, seq))
    }

    /// Indexes a message if it is a holder. It must not be among the ready places yet.
    pub(super) fn add_holder(&mut self, seq: Seq, entry: &Entry, order: Order) {
        mutant!(BegunJobFreesKey, return);
        if entry.has_begun() && order == Order::None && self.stored.unique_leases.contains_key(&seq) {
            self.holders.insert((entry.key_hash, seq));
            self.update(entry.key_hash, |_| {});
        }
    }

    /// Removes the holders of an earlier state that a change of the rules has released since. Their entries may be unchanged.
    pub(super) fn remove_stale_holders(&mut self, entries: &Entries) {
        let stale: Vec<_> =
            self.holders.iter().filter(|(_, seq)| !self.stored.unique_leases.contains_key(seq)).collect();
        for (key, seq) in stale {
            if let Some(entry) = entries.get(seq)
                && self.ready.remove(seq, &entry)
            {
                self.ready.insert(seq, &entry);
            }
            self.remove_holder(key, seq);
        }
    }

    pub(crate) fn remove_holder(&mut self, key: KeyHash, seq: Seq) {
        if self.holders.remove(&(key, seq)) {
            self.update(key, |_| {});
        }
    }
}

impl GroupPartition {
    /// The unique message that has begun, and must be settled before `seq` of the same key can be leased.
    #[must_use]
    pub fn key_holder(&self, key: KeyHash, seq: Seq) -> Option<Seq> {
        let fair = self.fair.as_ref()?;
        if fair.is_holder(key, seq) { None } else { fair.holders_of(key).next() }
    }

    /// Lets a leased message hold its key, if it is unique and has begun.
    pub(crate) fn index_holder(&mut self, seq: Seq) {
        if let Some(fair) = self.fair.as_mut().filter(|fair| fair.covers(seq)) {
            fair.add_holder(seq, &self.entries.get(seq).expect("a leased message has an entry"), self.order);
        }
    }

    /// Frees the key of a message that had begun, and is settled now.
    #[cold]
    pub(crate) fn release_key(&mut self, key: KeyHash, seq: Seq) {
        if let Some(fair) = &mut self.fair {
            fair.stored.unique_leases.remove(&seq);
            fair.remove_holder(key, seq);
        }
    }

    /// The turn of a key's holder, if that is isolated and ready.
    pub(super) fn isolated_holder(&self, key: KeyHash) -> Option<Turn> {
        let mut turns = self.fair().holders_of(key).map(|seq| Turn::new(seq, &self.entry(seq)));
        turns.find(|turn| self.lone.contains(*turn))
    }
}
