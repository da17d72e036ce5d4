//! The per-partition state of a group, created lazily.
//!
//! For a partition added after the group was created, state is allocated only when something first happens to the group there.
//! Until then, readers see a default state: the group starts at the partition's first message and has settled nothing. Adding
//! partitions to a topic therefore costs no step per group, however many groups there are.
//!
//! # Invariants
//! 1. The partition numbers in `later` are above those in `first`.

mod activity;
mod partition_set;

use activity::Activity;
use mortarmq_delivery::GroupPartition;
use mortarmq_types::Seq;
use std::collections::BTreeMap;
use std::ops::Index;
use std::sync::{Arc, LazyLock};

pub(crate) use activity::ChangedPartitions;
pub use partition_set::PartitionSet;

/// The per-partition state of one group.
#[derive(Clone, Debug, Default)]
pub struct GroupPartitions {
    /// The partitions that the topic had when the group was created.
    first: Vec<Materialized>,
    /// The partitions added since then for which state has been allocated.
    later: BTreeMap<usize, Materialized>,
    activity: Box<Activity>,
}

/// The group's state in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Materialized {
    /// A family that moves shares it with its image, so that neither the export nor the adoption copies its indexes.
    here: Arc<GroupPartition>,
    /// The number of entries that it contributes to the shard's count.
    counted: u64,
}

/// A group's state in a partition where nothing has happened yet.
static UNTOUCHED: LazyLock<GroupPartition> = LazyLock::new(|| GroupPartition::new(Seq::FIRST));

impl GroupPartitions {
    /// Creates the state of a new group.
    pub(crate) fn new(first: impl Iterator<Item = GroupPartition>) -> Self {
        Self { first: first.map(Materialized::new).collect(), ..Self::default() }
    }

    /// The allocated partitions with their numbers, in ascending order.
    pub fn made(&self) -> impl Iterator<Item = (usize, &GroupPartition)> {
        let first = self.first.iter().enumerate();
        first.chain(self.later.iter().map(|(number, made)| (*number, made))).map(|(number, made)| (number, &*made.here))
    }

    /// All `count` partitions of the topic, allocated or not.
    pub fn all(&self, count: usize) -> impl Iterator<Item = &GroupPartition> {
        (0..count).map(|number| &self[number])
    }

    /// A partition's state, if it is allocated.
    #[must_use]
    pub fn get(&self, number: usize) -> Option<&GroupPartition> {
        self.made_at(number).map(|made| &*made.here)
    }

    /// Mutable access to a partition's state, if it is allocated.
    pub(crate) fn get_mut(&mut self, number: usize) -> Option<&mut GroupPartition> {
        self.made_at(number)?;
        Some(self.make(number))
    }

    /// Mutable access to a partition's state, allocating it if needed. The caller ensures that the partition exists.
    pub(crate) fn make(&mut self, number: usize) -> &mut GroupPartition {
        self.activity.changed.insert(number);
        if number < self.first.len() {
            return Arc::make_mut(&mut self.first[number].here);
        }
        Arc::make_mut(&mut self.later.entry(number).or_insert_with(|| Materialized::new(UNTOUCHED.clone())).here)
    }

    /// Adds a partition restored from a snapshot. Partitions must be added in ascending order.
    pub(crate) fn push(&mut self, number: usize, partition: GroupPartition) {
        self.activity.changed.insert(number);
        if number == self.first.len() && self.later.is_empty() {
            self.first.push(Materialized::new(partition));
        } else {
            self.later.insert(number, Materialized::new(partition));
        }
    }

    /// Permanently removes and returns a partition's state.
    pub(crate) fn take(&mut self, number: usize) -> GroupPartition {
        std::mem::replace(self.make(number), UNTOUCHED.clone())
    }

    /// Removes the last allocated partition and returns its entry count.
    pub(crate) fn pop(&mut self) -> Option<u64> {
        let last = self.later.pop_last().map(|(_, made)| made);
        last.or_else(|| self.first.pop()).map(|made| made.counted)
    }

    /// The number of allocated partitions.
    #[cfg(test)]
    pub(crate) fn made_count(&self) -> usize {
        self.first.len() + self.later.len()
    }

    /// Sets a partition's entry count and returns the previous one.
    pub(crate) fn count(&mut self, number: usize, entries: u64) -> u64 {
        self.made_at_mut(number).map_or(0, |made| std::mem::replace(&mut made.counted, entries))
    }

    /// The total entry count of all partitions.
    pub(crate) fn counted(&self) -> u64 {
        self.first.iter().chain(self.later.values()).map(|made| made.counted).sum()
    }

    /// Asserts the numbered invariant.
    ///
    /// # Panics
    /// If the invariant is violated, or there are more partitions than the topic has.
    pub(crate) fn check(&self, count: usize) {
        assert!(self.later.keys().all(|number| (self.first.len()..count).contains(number)), "invariant 1");
        assert!(self.first.len() <= count, "invariant 1: {} of {count}", self.first.len());
    }

    fn made_at(&self, number: usize) -> Option<&Materialized> {
        self.first.get(number).or_else(|| self.later.get(&number))
    }

    fn made_at_mut(&mut self, number: usize) -> Option<&mut Materialized> {
        if number < self.first.len() { self.first.get_mut(number) } else { self.later.get_mut(&number) }
    }
}

impl Materialized {
    fn new(here: GroupPartition) -> Self {
        Self { here: Arc::new(here), counted: 0 }
    }
}

impl Index<usize> for GroupPartitions {
    type Output = GroupPartition;

    fn index(&self, number: usize) -> &GroupPartition {
        self.made_at(number).map_or(&*UNTOUCHED, |made| &made.here)
    }
}

/// Ignores the split between `first` and `later`: restoring a snapshot puts all leading consecutive partitions in `first`.
impl PartialEq for GroupPartitions {
    fn eq(&self, other: &Self) -> bool {
        self.made().eq(other.made()) && self.counted() == other.counted()
    }
}

impl Eq for GroupPartitions {}
