//! Restores the state from decoded snapshot fields: rebuilds the indexes and rejects inconsistent data.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use mortarmq_types::{Cause, DeliveryId, KeyHash, Position, Seq, TopicTime};

use super::SnapshotError;
use crate::collections::marks::Marks;
use crate::entry::{Entry, State};
use crate::group_partition::GroupPartition;
use crate::lease::index::{IndexedLease, LeaseIndex};
use crate::ordering::key_order::Ahead;
use crate::ordering::ready::ReadySlot;
use crate::rules::Order;
use crate::runs::Kind;
use crate::tenure::Tenures;

impl GroupPartition {
    /// The highest remembered delivery id, or 0 if none. Visits every entry and run.
    #[must_use]
    pub fn latest_delivery(&self) -> DeliveryId {
        let of_entry = |(_, entry): (Seq, Entry)| entry.lease().map_or(entry.previous, |lease| lease.delivery_id);
        let entries = self.entries.iter().map(of_entry).max();
        let runs = self.runs.iter().map(|(first, run)| first.plus(run.count - 1)).max();
        entries.max(runs).unwrap_or(DeliveryId::ZERO)
    }

    /// The latest command that granted a live lease, or the default if none. Visits every entry.
    #[must_use]
    pub fn latest_grant(&self) -> Position {
        self.leases().map(|(_, lease)| self.granted(&lease).granted_at).max().unwrap_or_default()
    }

    /// When the newest remembered settle run was opened, or 0 if none. Visits every run.
    #[must_use]
    pub fn latest_run(&self) -> TopicTime {
        self.runs.iter().map(|(_, run)| run.opened).max().unwrap_or(TopicTime::ZERO)
    }

    /// Adds the decoded entries to the unchanged ones, and installs the replay marks.
    pub(super) fn restore(
        &mut self,
        entries: &[(Seq, Entry)],
        tenures: Tenures,
        marks: Marks,
    ) -> Result<(), SnapshotError> {
        for &(seq, entry) in entries {
            if self.entries.contains(seq) {
                return Err(SnapshotError::Field { field: "seq", found: seq.get() });
            }
            self.entries.insert(seq, entry);
        }
        self.index(entries, &tenures)?;
        *self.entries.tenures_mut() = tenures;

        self.settled_ahead = marks;
        if let Some(owed) = self.first_marked_entry() {
            return Err(SnapshotError::Field { field: "mark", found: owed.get() });
        }
        self.ahead = self.settled_ahead.len() + self.count_passed(self.position..Seq::MAX);
        self.check_balance()?;
        self.check_settled()
    }

    /// Indexes `entries`, which include all leases, and of each queue that they touch, all entries but retries.
    fn index(&mut self, entries: &[(Seq, Entry)], tenures: &Tenures) -> Result<(), SnapshotError> {
        let is_retry = |(_, entry): &&(Seq, Entry)| matches!(entry.state, State::Scheduled { .. });

        // Millions of retries are indexed at once. The other entries then join their queues.
        let retries = entries.iter().filter(is_retry).map(|(seq, entry)| (entry.key_hash, *seq));
        let queued: Vec<_> = retries.filter(|(key, seq)| self.stands_in_queue(*key, *seq)).collect();
        self.key_queues.restore_pending(queued);

        let (mut keyed, mut heads) = (Vec::new(), Vec::new());
        let mut leased_keys = Vec::new();
        let mut leases = Vec::new();
        let mut held = Vec::new();
        let mut ahead: BTreeMap<KeyHash, Ahead> = BTreeMap::new();
        for (seq, entry) in entries.iter().filter(|row| !is_retry(row)) {
            let key = entry.key_hash;
            let mut is_first = true;
            let has_queue = self.stands_in_queue(key, *seq);
            if has_queue {
                let lease = entry.lease().filter(|lease| lease.ordered);
                if lease.is_some() { &mut leased_keys } else { &mut keyed }.push((key, *seq));
                let before = ahead.entry(key).or_default();
                if let Some(retry) = self.head_of_key(key).filter(|retry| retry < seq) {
                    before.push(self.entry(retry));
                }
                is_first = before.is_empty();
                if !before.leads(*entry, tenures) {
                    return Err(SnapshotError::Field { field: "ordered", found: 1 });
                }
                before.push(*entry);
            }
            match &entry.state {
                State::Waiting { .. } if is_first => {
                    heads.push((has_queue.then_some(key), ReadySlot::new(*seq, entry)));
                }
                State::Waiting { .. } | State::Scheduled { .. } | State::Deferred { .. } => {}
                State::Held => held.push(*seq),
                State::Leased(lease) => {
                    // A keyless message is in no queue, but its lease has the same `ordered` flag as any other.
                    if lease.ordered && !self.may_be_ordered(*seq) {
                        return Err(SnapshotError::Field { field: "ordered", found: 1 });
                    }
                    let member = tenures.of(lease).member;
                    leases.push(IndexedLease { seq: *seq, deadline: lease.deadline, member, is_isolated: entry.alone });
                }
            }
        }
        keyed.sort_unstable();
        self.key_queues.restore_pending(keyed);
        self.key_queues.restore_leased(leased_keys);
        // A head that joined its key's queue late is not ready while a later message is leased.
        heads.retain(|(key, ..)| key.is_none_or(|key| self.key_queues.first_leased(key).is_none()));
        let mut in_order = Vec::new();
        for (_, slot) in heads {
            match slot {
                ReadySlot::InOrder(due, seq) => in_order.push((due, seq)),
                ReadySlot::Requeued(_) | ReadySlot::Isolated(..) => _ = self.enter_ready(slot),
            }
        }
        self.ready.extend(in_order);
        self.lease_index = LeaseIndex::from_leases(&leases);
        self.held.extend(held);
        Ok(())
    }

    /// Whether this message's lease can be key-ordered. It cannot once the message has been migrated to no order, or during a
    /// change from no order to key order.
    fn may_be_ordered(&self, seq: Seq) -> bool {
        match (self.order, self.reordering) {
            (Order::Key, None) => true,
            (Order::Key, Some(_)) | (Order::None, None) => false,
            (Order::None, Some(from)) => seq >= from,
        }
    }

    /// Checks that every message up to what was offered is settled, unsettled, or to be replayed, and counted once (P9).
    fn check_balance(&self) -> Result<(), SnapshotError> {
        // Each counter is at most 2^62, and `ahead` counts messages from the position on.
        let dropped = self.dropped_by.iter().sum::<u64>();
        let settled = u128::from(self.delivered) + u128::from(dropped) + u128::from(self.dlq);
        // Messages settled before they were offered lie beyond `replay_end`, so they are counted separately.
        let beyond = self.settled_ahead.count(self.replay_end..Seq::MAX);
        let owed = u128::from(self.replay_end.above(self.position) - (self.ahead - beyond))
            + u128::from(self.all_passed())
            + u128::from(self.delayed);
        let produced = u128::from(self.replay_end.above(self.start)) + u128::from(self.again) + u128::from(beyond);
        if settled + owed != produced {
            return Err(SnapshotError::Field { field: "delivered", found: self.delivered });
        }
        Ok(())
    }

    /// Checks that live deliveries are distinct and unsettled, and that only a replay enqueues an acked message (P5, P6).
    fn check_settled(&self) -> Result<(), SnapshotError> {
        let mut live: Vec<DeliveryId> = self.leases().map(|(_, lease)| lease.delivery_id).collect();
        live.sort_unstable();
        let twice = live.array_windows().find(|[this, next]| this == next).map(|[twice, _]| *twice);
        if let Some(wrong) = twice.or_else(|| live.iter().copied().find(|id| self.runs.holds(*id))) {
            return Err(SnapshotError::Field { field: "delivery_id", found: wrong.get() });
        }
        let replayed: BTreeSet<Seq> = self.packed.iter().filter(|it| it.is_replay).map(|it| it.seq).collect();
        // An acked message can be packed only if it is being replayed.
        let first_packed_new = |mut among: Range<Seq>| {
            while let Some(seq) = self.packed.first(among.clone()) {
                if !replayed.contains(&seq) {
                    return Some(seq);
                }
                among.start = seq.next();
            }
            None
        };
        for (first, run) in self.runs.iter().filter(|(_, run)| run.kind.repeated_by() == Kind::Ack) {
            let of_run = self.entries.range(run.first_seq..run.first_seq.plus(run.count));
            for (seq, entry) in of_run {
                let acked = first.plus(seq.above(run.first_seq));
                if !came_back(&entry, acked) {
                    return Err(SnapshotError::Field { field: "seq", found: seq.get() });
                }
            }
            if let Some(seq) = first_packed_new(run.first_seq..run.first_seq.plus(run.count)) {
                return Err(SnapshotError::Field { field: "packed", found: seq.get() });
            }
        }
        Ok(())
    }
}

/// Whether a message acked by delivery `acked` was validly enqueued again: none of its deliveries is older than that ack. A
/// redriven message follows the delivery that dead-lettered it, and may have been replayed and acked since.
fn came_back(entry: &Entry, acked: DeliveryId) -> bool {
    let is_later = entry.lease().is_none_or(|lease| lease.delivery_id > acked);
    let past_is_later = matches!(entry.cause, Cause::Replayed | Cause::Redriven) || entry.previous > acked;
    is_later && past_is_later
}
