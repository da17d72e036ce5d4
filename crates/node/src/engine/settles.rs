//! Proposes the settles of clients, and those that the broker issues for messages that it could not send.

use mortarmq_calls::{Failure, Request, Unsent};
use mortarmq_shard::command::{ITEMS_MAX, Settle};
use mortarmq_shard::ledger::longest_start;
use mortarmq_shard::{Command, SettleCode, SettleItem, SettleKind};
use mortarmq_types::{GroupId, Mutant, Seq};

use crate::api::address::{Address, Destination, ReplySlot};
use crate::api::reply::Response;
use crate::engine::Engine;
use crate::read::unreadable::HeldBack;
use crate::write::waiter::WaiterKind;

/// The most bytes of an error text that the ledger keeps while disk space is low, which is enough for a summary.
const LOW_DISK_ERROR_BYTES: usize = 200;
const LOW_DISK_ERROR_SUFFIX: &str = " [cut: the broker's disk is nearly full]";

impl Engine {
    /// Keeps the details of a request's settles out of the disk reserve (failure rule 8). A result must not be lost, so its request
    /// is refused, and the worker repeats it. An error text is cut instead, so that failures go on like plain acks.
    pub(crate) fn fit_settles_to_disk(&self, request: &mut Request) -> Result<(), Failure> {
        match request {
            Request::Settle { items, .. } | Request::SettleGroup { items, .. } => self.fit_items_to_disk(items),
            Request::Commit { settles, .. } => {
                settles.iter_mut().try_for_each(|settle| self.fit_items_to_disk(&mut settle.items))
            }
            // A transaction also publishes, so it is refused whatever its settles are.
            _ => Ok(()),
        }
    }

    fn fit_items_to_disk(&self, items: &mut [SettleItem]) -> Result<(), Failure> {
        let has_values = items.iter().any(|item| item.kind.has_values());
        if !has_values && items.iter().all(|item| item.kind.text().len() <= LOW_DISK_ERROR_BYTES) {
            return Ok(());
        }
        let Some(failure) = self.base.refusal_for_space() else { return Ok(()) };
        if has_values {
            return Err(failure);
        }

        for item in items {
            if let SettleKind::Nack { error, .. } | SettleKind::DeadLetter { error } = &mut item.kind
                && error.len() > LOW_DISK_ERROR_BYTES
            {
                *error = [longest_start(error, LOW_DISK_ERROR_BYTES), LOW_DISK_ERROR_SUFFIX].concat();
            }
        }
        Ok(())
    }

    pub(crate) fn add_settle(&mut self, to: ReplySlot, group: GroupId, items: Vec<SettleItem>) {
        let mut waiter = WaiterKind::Connection(to);
        let is_call = matches!(to.address, Address::Call(_));
        let mutant = if is_call { Mutant::CallAckBeforeCommit } else { Mutant::AckBeforeCommit };
        if mutant.is_on() && self.would_ack(group, &items) {
            let codes = vec![SettleCode::Done; delivery_count(&items) as usize];
            self.respond(to, Ok(Response::Settled(codes)));
            waiter = WaiterKind::Nobody;
        }
        self.writes.add_command(&Command::Settle(Settle { group, items }), waiter);
    }

    /// Whether all items ack live leases in the current state. [`Mutant::AckBeforeCommit`] confirms those before the commit.
    fn would_ack(&self, group: GroupId, items: &[SettleItem]) -> bool {
        let Some(group) = self.base.state().groups.get(&group) else { return false };
        items.iter().all(|item| {
            let Some(partition) = group.partitions.get(item.partition.index()) else { return false };
            let is_live = |offset: u64| {
                let entry = partition.lease_of(Seq::new(item.first_seq.get() + offset));
                let wanted = item.first_delivery.get() + offset;
                entry.and_then(|entry| entry.lease()).is_some_and(|lease| lease.delivery_id.get() == wanted)
            };
            item.kind.is_ack() && (0..u64::from(item.count)).all(is_live)
        })
    }

    /// Holds messages of a group. Ended leases are skipped: their records may have been removed, which is not corruption.
    pub(crate) fn hold(&mut self, group: GroupId, mut held: Vec<HeldBack>) {
        let found = self.base.state().groups.get(&group);
        let is_live = |lease: &Unsent| {
            let entry = found.and_then(|group| group.partitions.get(lease.partition.index())?.lease_of(lease.seq));
            entry.and_then(|entry| entry.lease()).is_some_and(|live| live.delivery_id == lease.delivery_id)
        };
        held.retain(|held| is_live(&held.lease));
        self.reads.note_unreadable(held.len() as u64);
        let settles = held.into_iter().map(|held| (held.lease, SettleKind::Hold { error: held.reason }));
        self.add_broker_settles(group, settles);
    }

    /// Releases leases that could not be sent, except those that a proposed resume will send.
    pub(crate) fn release_unsent(&mut self, group: GroupId, unsent: &[Unsent]) {
        let holder = |unsent: &Unsent| {
            let partition = self.base.state().groups.get(&group)?.partitions.get(unsent.partition.index())?;
            Some(partition.granted(&partition.lease_of(unsent.seq)?.lease()?).member)
        };
        let is_free = |unsent: &&Unsent| holder(unsent).is_none_or(|member| !self.writes.is_resuming(member));
        let released: Vec<_> = unsent.iter().filter(is_free).map(|lease| (*lease, SettleKind::Release)).collect();
        self.add_broker_settles(group, released.into_iter());
    }

    /// Adds settles that the broker itself issues for deliveries of a group.
    pub(crate) fn add_broker_settles(&mut self, group: GroupId, settles: impl Iterator<Item = (Unsent, SettleKind)>) {
        let item = |(lease, kind): (Unsent, SettleKind)| SettleItem {
            partition: lease.partition,
            first_seq: lease.seq,
            first_delivery: lease.delivery_id,
            count: 1,
            kind,
        };
        if !self.base.is_leader() {
            // The next leader does not learn of these settles, so the leases run until they expire.
            return;
        }
        let mut settles = settles.map(item).peekable();
        while settles.peek().is_some() {
            let items = settles.by_ref().take(ITEMS_MAX).collect();
            self.writes.add_command(&Command::Settle(Settle { group, items }), WaiterKind::Nobody);
        }
    }

    /// Releases leases that could not be sent to a subscription, unless it has ended.
    pub(crate) fn release(&mut self, (address, subscription): Destination, unsent: &[Unsent]) {
        if let Some((group, _)) = self.connections.member(address, subscription) {
            self.release_unsent(group, unsent);
        }
    }
}

/// The number of deliveries that the items name.
pub(crate) fn delivery_count(items: &[SettleItem]) -> u64 {
    items.iter().map(|item| u64::from(item.count)).sum()
}
