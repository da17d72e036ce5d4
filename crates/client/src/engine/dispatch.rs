//! Tracks the deliveries that a consumer holds and dispatches them to the handler: serially per key, otherwise concurrently.
//!
//! # Invariants
//! 1. At most one delivery of a message is held: a later delivery replaces an earlier one, whose lease is lost.
//! 2. For each key in a partition, at most one delivery is ready or with the handler. The others are queued after it in
//!    arrival order.
//! 3. Every ready or queued delivery is held.
//!
//! # Source
//! P5, P8. When a delivery is nacked, released or lost, the broker also releases the deliveries of the same key that were sent
//! with it (one `Deliver`, so one commit index). Those must no longer reach the handler.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hashbrown::hash_map::Entry;
use mortarmq_types::{CommitIndex, DeliveryId, Partition};
use mortarmq_wire::ops::SettleKind;
use tokio::time::Instant;

use super::settles::{Item, MessageId};
use crate::delivery::{Delivery, Lease};

#[derive(Debug, Default)]
pub(crate) struct Dispatcher {
    /// Accessed several times per message. The broker assigns these IDs, so a fast hash is safe. Producers choose keys,
    /// so `keys` uses the default hasher.
    held: hashbrown::HashMap<MessageId, Held>,
    keys: HashMap<Key, KeyQueue>,
    ready: VecDeque<Delivery>,
    /// Runs (deliveries of one key leased by one command) that the broker has ended. Their last messages may still be
    /// in transit.
    ended: VecDeque<EndedRun>,
    /// The command whose deliveries were last discarded by a disconnect. A resume may bring the rest of their runs.
    interrupted: Option<CommitIndex>,
    /// Releases to send. They are usually redundant, but in a group with `order = none` the broker does not release the
    /// deliveries that follow a nack.
    releases: Vec<Item>,
    next_renewal: Option<Instant>,
}

type Key = (Partition, Bytes);

#[derive(Debug)]
struct Held {
    delivery_id: DeliveryId,
    ownership_epoch: u64,
    commit_index: CommitIndex,
    key: Option<Key>,
    stage: Stage,
    lease: Arc<Lease>,
    msg: Option<Arc<str>>,
    lease_ms: u32,
    renew_at: Instant,
    /// The client's estimate of when the lease expires unless it is renewed.
    lease_until: Instant,
    is_settling: bool,
    is_renewing: bool,
    /// Whether a transaction that acks it has no result yet. Its lease is renewed even if the application has dropped it.
    is_in_transaction: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    Ready,
    Handed,
}

#[derive(Debug)]
struct KeyQueue {
    /// The delivery that is ready or with the handler.
    head: MessageId,
    waiting: VecDeque<Delivery>,
}

#[derive(Debug)]
struct EndedRun {
    key: Key,
    commit_index: CommitIndex,
}

impl Dispatcher {
    /// Accepts a delivery from the broker. A duplicate, resent after a resume, is ignored.
    pub(crate) fn arrived(&mut self, delivery: Delivery, now: Instant) {
        let id = id_of(&delivery);
        if let Some(earlier) = self.held.get(&id).map(|held| held.delivery_id) {
            if earlier >= delivery.delivery_id {
                return;
            }
            self.lost(id, earlier);
        }
        let key = (!delivery.key.is_empty()).then(|| (delivery.partition, delivery.key.clone()));
        let commit_index = delivery.position.commit_index;
        let is_ended = |run: &EndedRun| run.commit_index == commit_index && Some(&run.key) == key.as_ref();
        if (key.is_some() && self.interrupted == Some(commit_index)) || self.ended.iter().any(is_ended) {
            delivery.lease.lose();
            self.releases.push(Item::of(&delivery, SettleKind::Release));
            return;
        }
        let Some(key) = key else {
            self.hold(&delivery, None, Stage::Ready, now);
            return self.ready.push_back(delivery);
        };
        self.hold(&delivery, Some(key.clone()), Stage::Waiting, now);
        let Some(line) = self.keys.get_mut(&key) else {
            self.keys.insert(key, KeyQueue { head: id, waiting: VecDeque::new() });
            return self.make_ready(delivery);
        };
        // If a later command restarts the key at a lower sequence number, the queued deliveries from that number on
        // have ended.
        let is_stale = |waiting: &Delivery| waiting.position.commit_index < commit_index && waiting.seq >= delivery.seq;
        if !line.waiting.iter().any(is_stale) {
            return line.waiting.push_back(delivery);
        }
        let (stale, kept) = line.waiting.drain(..).partition(is_stale);
        line.waiting = kept;
        line.waiting.push_back(delivery);
        self.drop_ended(stale);
    }

    /// Takes the next delivery for the handler.
    pub(crate) fn pop_ready(&mut self) -> Option<Delivery> {
        let delivery = self.ready.pop_front()?;
        self.set_stage(id_of(&delivery), Stage::Handed);
        Some(delivery)
    }

    /// The IDs of all deliveries that are buffered or with the handler.
    pub(crate) fn held_ids(&self) -> impl Iterator<Item = DeliveryId> {
        self.held.values().map(|held| held.delivery_id)
    }

    /// The number of held deliveries.
    pub(crate) fn held_count(&self) -> usize {
        self.held.len()
    }

    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Marks whether a settle is pending for this delivery. Its lease is not renewed while one is.
    pub(crate) fn set_settling(&mut self, id: MessageId, delivery_id: DeliveryId, is_settling: bool) {
        if let Some(held) = self.held.get_mut(&id)
            && held.delivery_id == delivery_id
        {
            held.is_settling = is_settling;
            held.note_renewal(&mut self.next_renewal);
        }
    }

    /// Marks whether a transaction is pending for this delivery.
    pub(crate) fn set_in_transaction(&mut self, id: MessageId, delivery_id: DeliveryId, is_in_transaction: bool) {
        if let Some(held) = self.held.get_mut(&id).filter(|held| held.delivery_id == delivery_id) {
            held.is_in_transaction = is_in_transaction;
        }
    }

    /// Whether any delivery of a partition is buffered, with the handler or being settled.
    pub(crate) fn holds_any(&self, partition: Partition) -> bool {
        self.held.keys().any(|id| id.partition == partition)
    }

    /// Releases every delivery that the handler has not been given, and the rest of their runs when those arrive.
    pub(crate) fn interrupt(&mut self) {
        // Deliveries arrive in commit order, so only the runs of the latest command can be incomplete.
        let buffered = self.held.values().filter(|held| held.stage != Stage::Handed);
        self.interrupted = buffered.map(|held| held.commit_index).max().or(self.interrupted);
        self.release_buffered(|_| true);
    }

    /// Releases the deliveries of some partitions that the handler has not been given.
    pub(crate) fn release_buffered(&mut self, is_wanted: impl Fn(Partition) -> bool) {
        let (mut gone, kept): (VecDeque<_>, _) = self.ready.drain(..).partition(|ready| is_wanted(ready.partition));
        self.ready = kept;
        self.keys.retain(|(partition, _), line| {
            if is_wanted(*partition) {
                gone.append(&mut line.waiting);
            }
            !is_wanted(*partition) || self.held.get(&line.head).is_some_and(|head| head.stage == Stage::Handed)
        });
        self.drop_ended(gone);
    }

    /// Removes a settled delivery. `goes_back` means that it was not acked, so the rest of its run has ended too.
    pub(crate) fn settled(&mut self, id: MessageId, delivery_id: DeliveryId, goes_back: bool) {
        let held = match self.held.entry(id) {
            Entry::Occupied(held) if held.get().delivery_id == delivery_id => held.remove(),
            _ => return,
        };
        if held.stage == Stage::Ready {
            self.ready.retain(|ready| id_of(ready) != id);
        }
        let Some(key) = held.key else { return };
        let Some(line) = self.keys.get_mut(&key) else { return };
        if line.head == id {
            self.advance(key, goes_back.then_some(held.commit_index));
        } else {
            line.waiting.retain(|waiting| id_of(waiting) != id);
        }
    }

    /// Marks every lease as lost and removes every delivery.
    pub(crate) fn lose_all(&mut self) {
        for held in std::mem::take(self).held.values() {
            held.lease.lose();
        }
    }

    /// Marks the delivery's lease as lost and removes the delivery.
    pub(crate) fn lost(&mut self, id: MessageId, delivery_id: DeliveryId) {
        if let Some(held) = self.held.get(&id)
            && held.delivery_id == delivery_id
        {
            held.lease.lose();
            self.settled(id, delivery_id, true);
        }
    }

    /// Records the result of a lease renewal and schedules the next one.
    pub(crate) fn renewed(&mut self, id: MessageId, delivery_id: DeliveryId, is_renewed: bool, now: Instant) {
        let Some(held) = self.held.get_mut(&id).filter(|held| held.delivery_id == delivery_id) else { return };
        held.is_renewing = false;
        let lease = Duration::from_millis(u64::from(held.lease_ms));
        if is_renewed {
            held.renew_at = now + renewal_after(lease);
            held.lease_until = now + lease;
        } else {
            held.renew_at = now + (lease / 8).max(SHORTEST_WAIT);
        }
        held.note_renewal(&mut self.next_renewal);
    }

    /// When [`Self::renewals`] is next due.
    pub(crate) const fn next_renewal(&self) -> Option<Instant> {
        self.next_renewal
    }

    /// Returns the due renewals if `are_wanted`, including those due soon so that they share a frame. Also removes
    /// deliveries that the handler dropped unsettled, once their leases have expired.
    pub(crate) fn renewals(&mut self, are_wanted: bool, now: Instant) -> Vec<Item> {
        let (mut items, mut dropped, mut next) = (Vec::new(), Vec::new(), None);
        for (id, held) in &mut self.held {
            if held.is_settling || held.is_renewing {
                continue;
            }
            let is_dropped =
                held.stage == Stage::Handed && Arc::strong_count(&held.lease) == 1 && !held.is_in_transaction;
            let slack = Duration::from_millis(u64::from(held.lease_ms) / 8);
            if is_dropped && held.lease_until <= now {
                dropped.push((*id, held.delivery_id));
                continue;
            } else if is_dropped {
                held.renew_at = held.lease_until;
            } else if held.renew_at <= now + slack && are_wanted {
                held.is_renewing = true;
                items.push(held.item(*id, SettleKind::Progress));
                continue;
            } else if held.renew_at <= now {
                held.renew_at = now + renewal_after(4 * slack);
            }
            next = Some(next.map_or(held.renew_at, |next: Instant| next.min(held.renew_at)));
        }
        self.next_renewal = next;
        for (id, delivery_id) in dropped {
            self.lost(id, delivery_id);
        }
        items
    }

    /// Takes the releases for discarded deliveries that the broker may still consider leased.
    pub(crate) fn take_releases(&mut self) -> Vec<Item> {
        std::mem::take(&mut self.releases)
    }

    /// Removes the deliveries and returns a release for each one that has no pending settle. Those in a transaction stay, so that
    /// their leases are renewed until it ends.
    pub(crate) fn release_all(&mut self) -> Vec<Item> {
        let mut items = self.take_releases();
        let removed = self.held.extract_if(|_, held| !held.is_in_transaction);
        for (id, held) in removed.filter(|(_, held)| !held.is_settling) {
            held.lease.lose();
            items.push(held.item(id, SettleKind::Release));
        }
        items.sort_by_key(|item| item.message);

        self.keys.clear();
        self.ready.clear();
        if self.held.is_empty() {
            self.next_renewal = None;
        }
        items
    }

    fn hold(&mut self, delivery: &Delivery, key: Option<Key>, stage: Stage, now: Instant) {
        let id = id_of(delivery);
        let lease = Duration::from_millis(u64::from(delivery.lease_ms));
        let held = Held {
            delivery_id: delivery.delivery_id,
            ownership_epoch: delivery.ownership_epoch,
            commit_index: delivery.position.commit_index,
            key,
            stage,
            lease: Arc::clone(&delivery.lease),
            msg: delivery.msg.clone(),
            lease_ms: delivery.lease_ms,
            renew_at: now + renewal_after(lease),
            lease_until: now + lease,
            is_settling: false,
            is_renewing: false,
            is_in_transaction: false,
        };
        held.note_renewal(&mut self.next_renewal);
        self.held.insert(id, held);
    }

    fn make_ready(&mut self, delivery: Delivery) {
        self.set_stage(id_of(&delivery), Stage::Ready);
        self.ready.push_back(delivery);
    }

    /// Promotes the key's next delivery after its head is removed, skipping the run with commit index `ended`.
    fn advance(&mut self, key: Key, ended: Option<CommitIndex>) {
        if let (Some(commit_index), Some(line)) = (ended, self.keys.get_mut(&key)) {
            let (gone, kept) =
                line.waiting.drain(..).partition(|waiting| waiting.position.commit_index == commit_index);
            line.waiting = kept;
            self.drop_ended(gone);
            self.ended.push_back(EndedRun { key: key.clone(), commit_index });
            if self.ended.len() > MAX_ENDED_RUNS {
                self.ended.pop_front();
            }
        }
        let Some(line) = self.keys.get_mut(&key) else { return };
        match line.waiting.pop_front() {
            Some(next) => {
                line.head = id_of(&next);
                self.make_ready(next);
            }
            None => drop(self.keys.remove(&key)),
        }
    }

    /// Discards ended deliveries, and releases them in case the broker has not.
    fn drop_ended(&mut self, ended: VecDeque<Delivery>) {
        for delivery in ended {
            delivery.lease.lose();
            self.held.remove(&id_of(&delivery));
            self.releases.push(Item::of(&delivery, SettleKind::Release));
        }
    }

    fn set_stage(&mut self, id: MessageId, stage: Stage) {
        if let Some(held) = self.held.get_mut(&id) {
            held.stage = stage;
        }
    }
}

impl Held {
    fn note_renewal(&self, next: &mut Option<Instant>) {
        if !self.is_settling && !self.is_renewing {
            *next = Some(next.map_or(self.renew_at, |next| next.min(self.renew_at)));
        }
    }

    fn item(&self, message: MessageId, kind: SettleKind) -> Item {
        Item {
            kind,
            message,
            delivery_id: self.delivery_id,
            ownership_epoch: self.ownership_epoch,
            delay_ms: 0,
            error_text: Bytes::new(),
            lease_ms: self.lease_ms,
            msg: self.msg.clone(),
            call_ns: 0,
            is_repeat: false,
            is_uncertain: false,
            reply: None,
        }
    }
}

const fn id_of(delivery: &Delivery) -> MessageId {
    MessageId { partition: delivery.partition, seq: delivery.seq }
}

/// Leases are renewed at half their duration, which leaves time to retry a failed renewal.
fn renewal_after(lease: Duration) -> Duration {
    (lease / 2).max(SHORTEST_WAIT)
}

/// The minimum delay before a renewal, so that a nearly expired lease does not cause a busy loop.
const SHORTEST_WAIT: Duration = Duration::from_millis(100);
/// The number of ended runs to remember. A few would suffice: their last messages are already in transit when the
/// response to the settle arrives.
const MAX_ENDED_RUNS: usize = 256;

#[cfg(test)]
pub(super) mod tests;
