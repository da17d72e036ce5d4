//! The index of waiting receives: by group and by deadline, so that no event visits those of other groups.
//!
//! # Invariants
//! 1. While no command is in flight for a receive, it is either in all of its queues or among those that are choosing. Otherwise it
//!    is in neither.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_calls::Receive;
use mortarmq_shard::{DeliverEffect, LeaseStyle};
use mortarmq_types::{CommitIndex, GroupId, MemberId, MonotonicTime, Partition};

use super::choice::Choice;
use crate::consume::deadline::Deadline;

/// The receives that wait at the leader, by the slot of their call. Slots ascend in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Takes {
    pub(super) waits: BTreeMap<u64, Wait>,
    queued: BTreeSet<(QueueKey, u64)>,
    /// The receives among several topics that try their groups in turn before the next batch closes.
    pub(super) choosing: BTreeSet<u64>,
    /// The slots of all receives in `waits`, by holder.
    by_holder: BTreeSet<(MemberId, u64)>,
    /// The number of messages that commands in flight are expected to lease.
    pub(super) reserved: BTreeMap<QueueKey, u64>,
    /// Receives whose leased messages are being read. They wait again if none can be sent.
    pub(super) sending: BTreeMap<u64, Wait>,
    pub(super) deadlines: BTreeSet<(MonotonicTime, u64)>,
    /// Receives whose wait is over, and whether to check them again.
    pub(super) overdue: BTreeSet<u64>,
    pub(super) is_check_due: bool,
    /// The leases of the batch that is being applied, until the outcomes of their commands are handled.
    pub(super) granted: BTreeMap<CommitIndex, Vec<DeliverEffect>>,
}

/// The queue in which a receive waits: its group, and its partition or [`Partition::ANY`].
pub(super) type QueueKey = (GroupId, Partition);

#[derive(Debug)]
pub(super) struct Wait {
    pub(super) receive: Receive,
    /// The group is 0 until it is created. With a `choice`, this is the queue that it has last tried.
    pub(super) queue: QueueKey,
    pub(super) deadline: Deadline,
    /// The number of messages that its command in flight is expected to lease.
    pub(super) proposed: Option<u64>,
    /// Set if it names several topics.
    pub(super) choice: Option<Choice>,
}

impl Wait {
    /// The queues from which it takes messages.
    pub(super) fn queues(&self) -> impl Iterator<Item = QueueKey> {
        let among = self.choice.iter().flat_map(Choice::groups).map(|group| (group, Partition::ANY));
        among.chain(self.choice.is_none().then_some(self.queue))
    }
}

impl Takes {
    pub(in crate::consume) fn next_deadline(&self) -> Option<MonotonicTime> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    pub(in crate::consume) fn len(&self) -> usize {
        self.waits.len()
    }

    /// The first queued receive of a group, in this queue or a later one.
    pub(super) fn first_from(&self, queue: QueueKey) -> Option<(QueueKey, u64)> {
        self.queued.range((queue, 0)..).next().copied().filter(|((group, _), _)| *group == queue.0)
    }

    /// The queued receives that repeat this one. Its client may have given up on it and wait for them instead.
    pub(super) fn repeats_of(&self, wait: &Wait) -> Vec<u64> {
        if wait.receive.style != LeaseStyle::Repeatable {
            return Vec::new();
        }
        self.of_holder(wait.receive.holder).filter(|slot| self.queued.contains(&(wait.queue, *slot))).collect()
    }

    pub(super) fn of_holder(&self, holder: MemberId) -> impl Iterator<Item = u64> {
        self.by_holder.range((holder, 0)..=(holder, u64::MAX)).map(|(_, slot)| *slot)
    }

    /// The oldest receive of a queue.
    pub(in crate::consume) fn first_in(&self, queue: QueueKey) -> Option<u64> {
        self.queued.range((queue, 0)..=(queue, u64::MAX)).next().map(|(_, slot)| *slot)
    }

    pub(in crate::consume) fn has_queued(&self, group: GroupId) -> bool {
        self.first_from((group, Partition::ZERO)).is_some()
    }

    /// Whether a command in flight is expected to lease messages of a group.
    pub(in crate::consume) fn has_reserved(&self, group: GroupId) -> bool {
        self.reserved.range((group, Partition::ZERO)..=(group, Partition::ANY)).next().is_some()
    }

    /// The queues of all receives.
    pub(in crate::consume) fn queues(&self) -> impl Iterator<Item = QueueKey> {
        self.waits.values().flat_map(Wait::queues)
    }

    /// The queues of the receives that have left them for a moment.
    pub(in crate::consume) fn left_queues(&self) -> impl Iterator<Item = QueueKey> {
        let has_left = |(slot, wait): &(&u64, &Wait)| wait.proposed.is_some() || self.choosing.contains(slot);
        self.waits.iter().filter(has_left).flat_map(|(_, wait)| wait.queues())
    }

    pub(in crate::consume) fn queued_in(&self, group: GroupId) -> impl Iterator<Item = &Receive> {
        let queued = self.queued.range(((group, Partition::ZERO), 0)..=((group, Partition::ANY), u64::MAX));
        queued.map(|(_, slot)| &self.waits[slot].receive)
    }

    /// Forgets the receives of a group whose messages are being read, and returns their slots.
    pub(in crate::consume) fn stop_sending(&mut self, group: GroupId) -> Vec<u64> {
        self.sending.extract_if(.., |_, wait| wait.queue.0 == group).map(|(slot, _)| slot).collect()
    }

    pub(in crate::consume) fn keep_granted(&mut self, deliver: DeliverEffect) {
        self.granted.entry(deliver.commit_index).or_default().push(deliver);
    }

    /// Leases that are still here belong to calls that timed out. Their retries collect them.
    pub(in crate::consume) fn batch_applied(&mut self) {
        self.granted.clear();
        self.is_check_due = true;
    }

    /// Records that a receive's command is no longer in flight. The caller must queue or remove the receive.
    pub(super) fn clear_in_flight(&mut self, slot: u64) -> Option<&mut Wait> {
        let wait = self.waits.get_mut(&slot)?;
        if let Some(count) = wait.proposed.take()
            && let Some(reserved) = self.reserved.get_mut(&wait.queue)
        {
            *reserved -= count;
            if *reserved == 0 {
                self.reserved.remove(&wait.queue);
            }
        }
        Some(wait)
    }

    /// Makes a receive wait again after its command. One among several topics chooses first.
    pub(super) fn requeue(&mut self, slot: u64) {
        let Some(wait) = self.clear_in_flight(slot) else { return };
        if wait.choice.is_some() {
            self.choosing.insert(slot);
            self.is_check_due = true;
        } else {
            self.park(slot);
        }
    }

    /// Puts a receive into all of its queues.
    pub(super) fn park(&mut self, slot: u64) {
        self.queued.extend(self.waits[&slot].queues().map(|queue| (queue, slot)));
        self.is_check_due = true;
    }

    /// Puts a receive that is choosing into one queue, for one round.
    pub(super) fn visit(&mut self, slot: u64, queue: QueueKey) {
        self.waits.entry(slot).and_modify(|wait| wait.queue = queue);
        self.choosing.insert(slot);
        self.queued.insert((queue, slot));
    }

    /// Takes a receive out of every queue.
    pub(super) fn unqueue(&mut self, slot: u64) {
        let Some(wait) = self.waits.get(&slot).filter(|wait| wait.proposed.is_none()) else { return };
        if self.choosing.remove(&slot) {
            self.queued.remove(&(wait.queue, slot));
        } else {
            wait.queues().for_each(|queue| _ = self.queued.remove(&(queue, slot)));
        }
    }

    /// Takes a receive among several topics out of one group for good.
    pub(super) fn leave(&mut self, slot: u64, group: GroupId) {
        self.queued.remove(&((group, Partition::ANY), slot));
        if let Some(choice) = self.waits.get_mut(&slot).and_then(|wait| wait.choice.as_mut()) {
            choice.remove(group);
        }
    }

    pub(super) fn insert(&mut self, slot: u64, wait: Wait) {
        self.by_holder.insert((wait.receive.holder, slot));
        self.waits.insert(slot, wait);
    }

    pub(super) fn remove(&mut self, slot: u64) -> Option<Wait> {
        self.unqueue(slot);
        self.clear_in_flight(slot);
        let wait = self.waits.remove(&slot)?;
        self.deadlines.remove(&(wait.deadline.at, slot));
        self.overdue.remove(&slot);
        self.by_holder.remove(&(wait.receive.holder, slot));
        Some(wait)
    }

    pub(in crate::consume) fn check(&self) {
        let is_parked = |(slot, wait): &(&u64, &Wait)| wait.proposed.is_none() && !self.choosing.contains(slot);
        let parked = self.waits.iter().filter(is_parked);
        let parked: BTreeSet<_> = parked.flat_map(|(slot, wait)| wait.queues().map(|queue| (queue, *slot))).collect();
        assert_eq!(self.queued, parked, "invariant 1");
        assert!(self.choosing.iter().all(|slot| self.waits[slot].proposed.is_none()), "invariant 1");
    }
}
