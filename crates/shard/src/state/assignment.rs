//! The owners of an exclusive group's partitions, and the rule that chooses them (docs/internals/delivery.md).
//!
//! # Invariants
//! 1. Every owner is a member, and no two ownerships have the same epoch.
//! 2. No member other than a partition's owner holds a lease in it. Before it has one, an ended member may.

use mortarmq_types::{LeaseTime, MemberId, Partition};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Group;

/// The maximum number of members in an exclusive group.
pub const EXCLUSIVE_MEMBERS_MAX: usize = 1024;

/// The state that only an exclusive group has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// Increases whenever a membership begins or ends. It may wrap around.
    pub membership_epoch: u32,
    /// Increases whenever a partition gains or loses an owner. It may wrap around.
    pub assignment_epoch: u32,
    /// The epoch of the latest ownership.
    pub last_ownership_epoch: u64,
    /// The owner of each partition of the topic.
    pub owners: Vec<Option<Ownership>>,
    /// The partition that each member's next `Deliver` visits first. One cursor for all could starve partitions.
    pub(crate) cursors: BTreeMap<MemberId, usize>,
}

/// One member's ownership of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ownership {
    /// The owner.
    pub member: MemberId,
    /// Identifies this ownership within the group.
    pub epoch: u64,
    /// Set once the partition is revoked: the owner gets no more leases, and keeps those that it has until this time.
    pub ends_at: Option<LeaseTime>,
}

/// A change of ownership, as its member is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub struct Notice {
    /// The owner.
    pub member: MemberId,
    /// Whether the ownership begins or is about to end.
    pub kind: NoticeKind,
    pub partition: Partition,
    /// Identifies the ownership.
    pub ownership_epoch: u64,
    pub membership_epoch: u32,
    pub assignment_epoch: u32,
}

/// What a notice announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub enum NoticeKind {
    /// The member owns the partition.
    Assign,
    /// The member must stop using the partition.
    Revoke,
}

impl Assignment {
    /// The member that can be given a partition's messages: its owner, unless it is revoked.
    #[must_use]
    pub fn receiver(&self, partition: usize) -> Option<MemberId> {
        self.owners[partition].filter(|owner| owner.ends_at.is_none()).map(|owner| owner.member)
    }

    /// Every ownership, with its partition.
    pub fn ownerships(&self) -> impl DoubleEndedIterator<Item = (usize, Ownership)> {
        self.owners.iter().enumerate().filter_map(|(partition, owner)| Some((partition, (*owner)?)))
    }

    /// One ownership of a member, with its partition.
    #[must_use]
    pub fn find(&self, member: MemberId, epoch: u64) -> Option<(usize, Ownership)> {
        self.ownerships().find(|(_, owner)| (owner.member, owner.epoch) == (member, epoch))
    }

    /// The notices from which a member learns its current partitions.
    pub fn notices_for(&self, member: MemberId) -> impl Iterator<Item = Notice> {
        self.ownerships().filter(move |(_, owner)| owner.member == member).flat_map(move |(partition, owner)| {
            let kinds = [NoticeKind::Assign].into_iter().chain(owner.ends_at.map(|_| NoticeKind::Revoke));
            kinds.map(move |kind| self.notice(partition, owner, kind))
        })
    }

    /// Revokes the highest partitions of each member that has more than its share. The members that have the most keep the
    /// partitions that are left over after an even split, so that as few as possible move.
    pub(crate) fn revoke_excess(&mut self, members: &[MemberId], ends_at: LeaseTime) -> Vec<Notice> {
        let mut by_count: Vec<(MemberId, usize)> = self.counts(members).into_iter().collect();
        by_count.sort_by_key(|(member, count)| (Reverse(*count), *member));
        let share = |rank| self.owners.len() / members.len() + usize::from(rank < self.owners.len() % members.len());
        let over = |(rank, (member, count)): (usize, (MemberId, usize))| (member, count.saturating_sub(share(rank)));
        let mut excess: BTreeMap<MemberId, usize> = by_count.into_iter().enumerate().map(over).collect();
        let mut notices = Vec::new();
        for partition in (0..self.owners.len()).rev() {
            if let Some(left @ 1..) = self.receiver(partition).and_then(|member| excess.get_mut(&member)) {
                *left -= 1;
                let owner = self.owners[partition].as_mut().expect("a receiver is an owner");
                owner.ends_at = Some(ends_at);
                let owner = *owner;
                notices.push(self.notice(partition, owner, NoticeKind::Revoke));
            }
        }
        notices
    }

    /// Gives each of these unowned partitions to the member that has the fewest.
    pub(crate) fn assign(&mut self, members: &[MemberId], partitions: &[usize]) -> Vec<Notice> {
        let mut by_count: BTreeSet<_> =
            self.counts(members).into_iter().map(|(member, count)| (count, member)).collect();
        let mut notices = Vec::new();
        for partition in partitions {
            let Some((count, member)) = by_count.pop_first() else { break };
            by_count.insert((count + 1, member));
            self.last_ownership_epoch += 1;
            let owner = Ownership { member, epoch: self.last_ownership_epoch, ends_at: None };
            self.set_owner(*partition, Some(owner));
            notices.push(self.notice(*partition, owner, NoticeKind::Assign));
        }
        notices
    }

    pub(crate) fn set_owner(&mut self, partition: usize, owner: Option<Ownership>) {
        self.owners[partition] = owner;
        self.assignment_epoch = self.assignment_epoch.wrapping_add(1);
    }

    /// When a partition next needs to change hands.
    pub(crate) fn next_due(&self, has_members: bool) -> Option<LeaseTime> {
        let due = |owner: &Option<Ownership>| owner.map_or(has_members.then_some(LeaseTime::ZERO), |it| it.ends_at);
        self.owners.iter().filter_map(due).min()
    }

    /// The invariant that the assignment of this group violates, if any.
    pub(crate) fn fault(&self, group: &Group) -> Option<&'static str> {
        let mut epochs = BTreeSet::new();
        if !self
            .ownerships()
            .all(|(_, it)| (1..=self.last_ownership_epoch).contains(&it.epoch) && epochs.insert(it.epoch))
        {
            return Some("ownership_epoch");
        }
        let mut named = self.ownerships().map(|(_, owner)| owner.member).chain(self.cursors.keys().copied());
        if group.members.len() > EXCLUSIVE_MEMBERS_MAX || !named.all(|member| group.members.contains_key(&member)) {
            return Some("owner");
        }
        let has_other_holder = group.partitions.made().any(|(number, partition)| {
            let mut holders = partition.leases().map(|(_, lease)| partition.granted(&lease).member);
            match self.owners[number] {
                Some(owner) => holders.any(|holder| holder != owner.member),
                None => holders.any(|holder| group.members.contains_key(&holder)),
            }
        });
        has_other_holder.then_some("lease of a member that does not own the partition")
    }

    /// The number of partitions that each member owns, not counting revoked ones.
    fn counts(&self, members: &[MemberId]) -> BTreeMap<MemberId, usize> {
        let mut counts: BTreeMap<MemberId, usize> = members.iter().map(|member| (*member, 0)).collect();
        for member in (0..self.owners.len()).filter_map(|partition| self.receiver(partition)) {
            *counts.entry(member).or_default() += 1;
        }
        counts
    }

    fn notice(&self, partition: usize, owner: Ownership, kind: NoticeKind) -> Notice {
        Notice {
            member: owner.member,
            kind,
            partition: Partition::from_index(partition),
            ownership_epoch: owner.epoch,
            membership_epoch: self.membership_epoch,
            assignment_epoch: self.assignment_epoch,
        }
    }
}
