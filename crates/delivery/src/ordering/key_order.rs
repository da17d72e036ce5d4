//! Per-key FIFO ordering: decides which message of a key can be leased, and which deliveries end together (P8).
//!
//! Under [`Order::Key`], every unsettled keyed message is in its key's queue, lowest sequence first. Only the head can be leased,
//! and only while no message of the key is leased; the same call may also lease its successors. Under [`Order::None`] the queues
//! are empty, so no message is held back or ends with another, and callers need not check which order is in force.
//!
//! Changing the order migrates the messages one at a time, lowest first. Meanwhile only some of them are in queues, and no leases
//! are granted.
//!
//! A redriven or replayed message joins its key's queue when it is offered again, and a delayed one when it becomes due. It may
//! sort before leased messages: it then waits for them, and the messages queued after it wait for it.

use mortarmq_types::{DeliveryId, KeyHash, Seq};

use crate::entry::{Entry, Lease, State};
use crate::group_partition::GroupPartition;
use crate::rules::Order;
use crate::tenure::Tenures;

impl GroupPartition {
    /// Switches to the order that the group's settings now specify.
    ///
    /// Each offered, unsettled message costs one step. [`Self::go_on`] continues the rest in later batches, and nothing
    /// is leased until then. Another change waits for this one. Earlier leases keep running, but are no longer assumed
    /// to have been granted in key order.
    ///
    /// # Source
    /// P8.
    pub fn follow_order(&mut self, order: Order, budget: &mut u32) {
        if self.order != order && self.reordering.is_none() {
            self.order = order;
            self.reordering = Some(Seq::ZERO);
        }
        self.take_order_steps(budget);
    }

    /// Continues a change of order, lowest message first.
    pub(crate) fn take_order_steps(&mut self, budget: &mut u32) {
        while let Some(from) = self.reordering {
            let Some(seq) = self.entries.first(from..Seq::MAX) else {
                self.reordering = None;
                return;
            };
            if *budget == 0 {
                return;
            }
            *budget -= 1;
            self.reordering = Some(seq.next());
            self.reorder(seq);
        }
    }

    /// Moves one message into or out of its key's queue.
    fn reorder(&mut self, seq: Seq) {
        let entry = self.entry(seq);
        let (key, is_waiting) = (entry.key_hash, entry.is_waiting());
        if self.order == Order::Key {
            // All earlier messages are already in their queues, and no lease is key-ordered.
            if key.is_some() {
                self.key_queues.insert(key, seq);
                if self.head_of_key(key) != Some(seq) {
                    self.make_unready(seq);
                }
            }
            return;
        }
        if let Some(Entry { state: State::Leased(lease), .. }) = self.entries.active_mut(seq) {
            lease.ordered = false;
        }
        self.key_queues.end_lease(key, seq);
        if is_waiting {
            self.make_ready(seq);
        }
        // The next message becomes the head until it leaves the queue in turn. The key's packed messages are unpacked one at a
        // time.
        self.leave_key(key, seq);
    }

    /// Whether an offered, unsettled message is in its key's queue.
    pub(crate) fn stands_in_queue(&self, key: KeyHash, seq: Seq) -> bool {
        key.is_some()
            && match (self.order, self.reordering) {
                (Order::Key, None) => true,
                (Order::None, None) => false,
                (Order::Key, Some(from)) => seq < from,
                (Order::None, Some(from)) => seq >= from,
            }
    }

    /// Adds a message to its key's queue in sequence order, which is at the end unless it joins late. The messages after it then
    /// wait for it.
    pub(crate) fn join_key(&mut self, key: KeyHash, seq: Seq) {
        if !key.is_some() {
            return;
        }
        if self.order == Order::Key {
            self.key_queues.insert(key, seq);
        }
        // Block the message that may be ready: the next one, or the one after the leases if this call granted them.
        let last_leased = self.key_queues.last_leased_from(key, seq);
        for before in [Some(seq), last_leased].into_iter().flatten() {
            if let Some(next) = self.key_queues.next(key, before) {
                self.make_unready(next);
            }
        }
    }

    /// Removes a settled message from its key's queue and unblocks the next one.
    pub(crate) fn leave_key(&mut self, key: KeyHash, seq: Seq) {
        if !self.key_queues.remove_pending(key, seq) {
            return;
        }
        self.unpack_next(key);
        self.free_head(key);
    }

    /// Makes the head of a key's queue ready if it is waiting and the key has no key-ordered lease.
    pub(crate) fn free_head(&mut self, key: KeyHash) {
        if self.key_queues.first_leased(key).is_some() {
            return;
        }
        if let Some(head) = self.head_of_key(key)
            && self.entries.get(head).is_some_and(Entry::is_waiting)
        {
            self.make_ready(head);
        }
    }

    /// Whether a message at the position must wait for its key.
    ///
    /// It need not wait if the current call, whose delivery ids are above `before`, granted all of the key's leases and leased
    /// all of its earlier unsettled messages. A call leases a key from its head on, and a key's leases are granted together, so
    /// checking the preceding message and any one lease is enough. It must wait if any call has already leased a later message,
    /// which it would otherwise follow out of order.
    pub(crate) fn must_wait(&self, key: KeyHash, seq: Seq, before: DeliveryId) -> bool {
        if !key.is_some() {
            return false;
        }
        let is_older = |seq: &Seq| self.entries.lease(*seq).is_none_or(|lease| lease.delivery_id <= before);
        let last = self.key_queues.previous(key, seq);
        let is_crowded = || self.packed.first_of(key).is_some_and(|first| first < seq);
        let is_passed = || self.key_queues.leased_after(key, seq).next().is_some();
        last.is_some_and(|last| is_older(&last))
            || self.key_queues.first_leased(key).is_some_and(|leased| is_older(&leased))
            || is_passed()
            || is_crowded()
    }

    /// The messages of the key that were leased together with this one and come after it.
    ///
    /// All key-ordered leases of a key were granted together (invariant 6).
    pub(crate) fn followers(&self, key: KeyHash, seq: Seq) -> Vec<Seq> {
        self.key_queues.leased_after(key, seq).collect()
    }

    /// The first offered, unsettled message of the key, if the group keeps the order of keys.
    #[must_use]
    pub fn head_of_key(&self, key: KeyHash) -> Option<Seq> {
        self.key_queues.first(key)
    }
}

/// A summary of a key's earlier messages, added in sequence order. Used to check invariant 6.
#[derive(Debug, Default)]
pub(crate) struct Ahead {
    /// The last lease that was granted in key order.
    out: Option<Lease>,
    /// An unsettled message that must not precede a lease granted in key order.
    unsettled: Option<Entry>,
    count: usize,
}

impl Ahead {
    /// Whether there are no earlier messages.
    pub(crate) const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Adds the next message of the key.
    pub(crate) fn push(&mut self, entry: Entry) {
        self.count += 1;
        match entry.lease().filter(|lease| lease.ordered) {
            Some(lease) => self.out = Some(lease),
            None if entry.is_late() => {}
            None => self.unsettled = Some(entry),
        }
    }

    /// Whether the state of the key's next message is valid after the earlier ones.
    pub(crate) fn leads(&self, next: Entry, tenures: &Tenures) -> bool {
        let Some(lease) = next.lease().filter(|lease| lease.ordered) else { return true };
        let member = |lease: Lease| tenures.of(&lease).member;
        let together = |earlier: Lease| member(earlier) == member(lease) && earlier.delivery_id < lease.delivery_id;
        self.unsettled.is_none() && self.out.is_none_or(together)
    }
}
