//! The index of live leases. A lease that is missing here would never end (P5).
//!
//! # Invariants
//! The numbers are those of [`crate::group_partition`].
//!
//! - Invariant 2: `deadlines` and `holders` each list exactly the leased entries.
//! - Invariant 16: `isolated` lists exactly the leases of isolated messages.

use std::collections::BTreeSet;

use mortarmq_types::{LeaseTime, MemberId, Seq};

use crate::collections::pair_set::PairSet;
use crate::entries::Entries;
use crate::entry::Lease;

/// The live leases of one group in one partition, by deadline and by member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaseIndex {
    deadlines: PairSet<LeaseTime>,
    holders: PairSet<MemberId>,
    /// The part of `holders` whose messages are isolated.
    isolated: BTreeSet<(MemberId, Seq)>,
}

/// The fields by which a lease is indexed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexedLease {
    pub(crate) seq: Seq,
    pub(crate) deadline: LeaseTime,
    pub(crate) member: MemberId,
    pub(crate) is_isolated: bool,
}

impl LeaseIndex {
    /// Indexes many leases at once, which is faster than inserting each.
    pub(crate) fn from_leases(leases: &[IndexedLease]) -> Self {
        Self {
            deadlines: leases.iter().map(|lease| (lease.deadline, lease.seq)).collect(),
            holders: leases.iter().map(|lease| (lease.member, lease.seq)).collect(),
            isolated: leases.iter().filter(|lease| lease.is_isolated).map(|lease| (lease.member, lease.seq)).collect(),
        }
    }

    /// Adds a lease that was just granted.
    #[inline]
    pub(crate) fn insert(&mut self, IndexedLease { seq, deadline, member, is_isolated }: IndexedLease) {
        if is_isolated {
            self.isolated.insert((member, seq));
        }
        self.deadlines.insert((deadline, seq));
        self.holders.insert((member, seq));
    }

    /// Removes a lease that has ended.
    ///
    /// # Panics
    /// If the lease is not indexed under its deadline and `member`.
    #[inline]
    pub(crate) fn remove(&mut self, seq: Seq, lease: &Lease, member: MemberId) {
        let had_deadline = self.deadlines.remove(&(lease.deadline, seq));
        let had_holder = self.holders.remove(&(member, seq));
        self.isolated.remove(&(member, seq));
        assert!(had_deadline && had_holder, "P5: the lease {} of message {seq} is not indexed", lease.delivery_id);
    }

    /// Records that the message of a live lease is not isolated any more.
    pub(crate) fn end_isolation(&mut self, seq: Seq, member: MemberId) {
        self.isolated.remove(&(member, seq));
    }

    /// Indexes a lease under a new deadline. `lease` must still have the old one.
    #[inline]
    pub(crate) fn set_deadline(&mut self, seq: Seq, lease: &Lease, deadline: LeaseTime) {
        self.deadlines.remove(&(lease.deadline, seq));
        self.deadlines.insert((deadline, seq));
    }

    /// The number of live leases.
    #[inline]
    pub(crate) const fn len(&self) -> usize {
        self.deadlines.len()
    }

    /// The deadline and message of the lease that expires first.
    #[inline]
    pub(crate) fn earliest(&self) -> Option<(LeaseTime, Seq)> {
        self.deadlines.first()
    }

    /// The leased messages, earliest deadline first.
    pub(crate) fn messages(&self) -> impl Iterator<Item = Seq> {
        self.deadlines.iter().map(|(_, seq)| seq)
    }

    /// The messages that a member holds, lowest first.
    #[inline]
    pub(crate) fn held_by(&self, member: MemberId) -> impl DoubleEndedIterator<Item = Seq> {
        self.holders.range((member, Seq::ZERO)..=(member, Seq::MAX)).map(|(_, seq)| seq)
    }

    /// Whether a member holds an isolated message.
    #[inline]
    pub(crate) fn has_isolated(&self, member: MemberId) -> bool {
        self.isolated.range((member, Seq::ZERO)..=(member, Seq::MAX)).next().is_some()
    }

    /// The holder of each leased, isolated message.
    #[inline]
    pub(crate) fn isolated_holders(&self) -> impl Iterator<Item = MemberId> {
        self.isolated.iter().map(|(member, _)| *member)
    }

    /// Asserts that the index lists exactly the leases of `entries`.
    pub(crate) fn check(&self, entries: &Entries) {
        self.deadlines.check();
        self.holders.check();

        let mut leased = 0;
        let mut isolated = BTreeSet::new();
        for (seq, entry) in entries.iter() {
            let Some(lease) = entry.lease() else { continue };
            let member = entries.tenures().of(&lease).member;
            let has_deadline = self.deadlines.contains(&(lease.deadline, seq));
            let has_holder = self.holders.contains(&(member, seq));
            assert!(has_deadline && has_holder, "invariant 2, P5: the lease of {seq} would never end");

            leased += 1;
            if entry.alone {
                isolated.insert((member, seq));
            }
        }

        assert_eq!(self.deadlines.len(), leased, "invariant 2, P5: deadlines without a lease");
        assert_eq!(self.holders.len(), leased, "invariant 2, P5: holders without a lease");
        assert_eq!(self.isolated, isolated, "invariant 16: leases of isolated messages");
    }
}

/// Access for the tests that corrupt one set, and expect `check` to notice.
#[cfg(test)]
impl LeaseIndex {
    pub(crate) fn deadlines_mut(&mut self) -> &mut PairSet<LeaseTime> {
        &mut self.deadlines
    }

    pub(crate) fn holders_mut(&mut self) -> &mut PairSet<MemberId> {
        &mut self.holders
    }
}
