//! Model of exclusive groups: which member owns each partition, and when a partition moves.

use super::ends::Failure;
use super::{Group, Model, Seen, Verdict, allowed};
use mortarmq_shard::command::EndRevocation;
use mortarmq_shard::{Effect, NoticeKind, Outcome, Refusal, Setting};
use mortarmq_types::{GroupId, MemberId};
use std::collections::BTreeMap;

/// The owners of a group's partitions. A shared group has none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Owners {
    pub(crate) by_partition: BTreeMap<usize, Owner>,
    pub(super) last_epoch: u64,
    /// The partition that each member's `Deliver` begins with.
    pub(super) turns: BTreeMap<MemberId, usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) member: MemberId,
    pub(crate) epoch: u64,
    /// The end of its revocation, in cluster time minus downtime.
    pub(crate) ends_at: Option<u64>,
}

/// A notice: its group, member, kind, partition and ownership epoch.
pub(super) type Told = (GroupId, MemberId, NoticeKind, usize, u64);

impl Group {
    pub(crate) fn is_exclusive(&self) -> bool {
        self.get(Setting::Type) == 1
    }

    pub(super) fn may_receive(&self, member: MemberId, number: usize) -> bool {
        let owner = self.owners.by_partition.get(&number);
        !self.is_exclusive() || owner.is_some_and(|owner| owner.member == member && owner.ends_at.is_none())
    }

    /// The partitions that a member owns and may keep, in ascending order.
    fn kept_by(&self, member: MemberId) -> Vec<usize> {
        (0..self.partitions.len()).filter(|number| self.may_receive(member, *number)).collect()
    }
}

impl Model {
    pub(super) fn end_revocation(&mut self, end: &EndRevocation, seen: &Seen<'_>) -> Verdict {
        let now = self.lease_time();
        let Some(group) = self.groups.get_mut(&end.group) else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownGroup));
        };
        let is_named = |owner: &&mut Owner| (owner.member, owner.epoch) == (end.member, end.ownership_epoch);
        let Some(ends_at) = group.owners.by_partition.values_mut().find(is_named).and_then(|it| it.ends_at.as_mut())
        else {
            self.reach("confirmation of a notice that is not current");
            return seen.expect(&Outcome::Refused(Refusal::StaleNotice));
        };
        *ends_at = now;
        self.reach("revocation confirmed");
        self.rebalance(end.group);
        seen.expect(&Outcome::Done)
    }

    /// Moves the partitions whose revocation has timed out, and assigns those that were added.
    pub(super) fn hand_over_due(&mut self) {
        let now = self.lease_time();
        for id in self.groups.keys().copied().collect::<Vec<_>>() {
            let Group { owners, partitions, members, .. } = &self.groups[&id];
            if owners.by_partition.values().any(|owner| owner.ends_at.is_some_and(|at| at <= now)) {
                self.reach("revocation timed out");
                self.rebalance(id);
            } else if owners.by_partition.len() < partitions.len() && !members.is_empty() {
                self.rebalance(id);
            }
        }
    }

    /// Revokes what members have beyond their share, ends the revocations that are over, and assigns the free partitions.
    pub(super) fn rebalance(&mut self, id: GroupId) {
        let (now, group) = (self.lease_time(), self.groups.get_mut(&id).expect("the caller found it"));
        if !group.is_exclusive() {
            return;
        }
        group.owners.by_partition.retain(|_, owner| group.members.contains_key(&owner.member));
        group.owners.turns.retain(|member, _| group.members.contains_key(member));
        let (count, ends_at) = (group.partitions.len(), now + group.get(Setting::SessionMs));
        let mut members: Vec<MemberId> = group.members.keys().copied().collect();
        members.sort_by_key(|member| count - group.kept_by(*member).len());
        for (rank, member) in members.iter().enumerate() {
            let share = count / members.len() + usize::from(rank < count % members.len());
            for number in group.kept_by(*member).into_iter().skip(share) {
                let owner = group.owners.by_partition.get_mut(&number).expect("it is kept");
                owner.ends_at = Some(ends_at);
                self.notices.push((id, *member, NoticeKind::Revoke, number, owner.epoch));
            }
        }
        for number in 0..count {
            self.end_ownership(id, number);
        }
        let group = self.groups.get_mut(&id).expect("the caller found it");
        for number in 0..count {
            let fewest = group.members.keys().copied().min_by_key(|member| group.kept_by(*member).len());
            if let Some(member) = fewest.filter(|_| !group.owners.by_partition.contains_key(&number)) {
                group.owners.last_epoch += 1;
                group
                    .owners
                    .by_partition
                    .insert(number, Owner { member, epoch: group.owners.last_epoch, ends_at: None });
                self.notices.push((id, member, NoticeKind::Assign, number, group.owners.last_epoch));
            }
        }
    }

    /// Frees a partition whose revocation is over, and releases its leases.
    fn end_ownership(&mut self, id: GroupId, number: usize) {
        let (now, owners) = (self.lease_time(), &mut self.groups.get_mut(&id).expect("the caller found it").owners);
        let Some(owner) = owners.by_partition.get(&number).filter(|it| it.ends_at.is_some_and(|at| at <= now)).copied()
        else {
            return;
        };
        owners.by_partition.remove(&number);
        while let Some((seq, _)) = self.first_held(id, number, owner.member) {
            self.reach("lease released by a revocation");
            self.fail(id, number, seq, Failure::GivenBack, "");
        }
    }

    /// Compares a batch's notices with the expected ones.
    pub(super) fn compare_notices(&mut self, effects: &[Effect]) -> Verdict {
        let told = effects.iter().filter_map(|effect| match effect {
            Effect::Notice(id, it) => Some((*id, it.member, it.kind, it.partition.index(), it.ownership_epoch)),
            _ => None,
        });
        let (mut told, mut expected) = (told.collect::<Vec<Told>>(), std::mem::take(&mut self.notices));
        // Only the order within a partition matters, and these sorts are stable.
        [&mut told, &mut expected].into_iter().for_each(|all| all.sort_by_key(|(id, _, _, number, _)| (*id, *number)));
        allowed!(told == expected, "notices {told:?}, expected {expected:?}");
        Ok(())
    }
}
