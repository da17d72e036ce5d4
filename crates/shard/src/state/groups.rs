//! All groups by id, and deferred freeing of the groups of deleted topics.
//!
//! A deleted topic leaves the state in one step, regardless of size: its groups are hidden from then on and appear in no counter,
//! timer or snapshot. Their memory is freed incrementally ([`Shard::give_back`](crate::Shard::give_back)). This garbage is not
//! part of the state: states that differ only in it are equal, snapshots exclude it, and no outcome or effect depends on it.
//!
//! # Invariants
//! 1. A group is hidden exactly while its deleted topic's data is waiting to be freed.

use super::timers::{GroupPartitionId, Timers};
use super::{Group, State, Topic};
use crate::names::name_key;
use mortarmq_types::{GroupId, MemberId, Partition, TopicIncarnation, TopicTime};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, Index};
use std::sync::Arc;

/// Groups by id.
#[derive(Clone, Debug, Default)]
pub struct Groups {
    all: BTreeMap<GroupId, Group>,
    /// Deleted topics whose groups are hidden.
    gone: BTreeSet<TopicIncarnation>,
    remains: VecDeque<Remains>,
}

/// A part of a deleted topic that has been freed. The driver should drop any state that it keeps for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gone {
    /// A member of a group.
    Member(GroupId, MemberId),
    /// A group, with all its members.
    Group(GroupId),
}

/// The data of a deleted topic that is not yet freed.
#[derive(Clone, Debug)]
struct Remains {
    id: TopicIncarnation,
    topic: Arc<Topic>,
    /// The name of the last group removed.
    last_group: Option<String>,
    /// The group that is being freed.
    group: Option<(GroupId, Group)>,
    timers: Timers<GroupPartitionId>,
    run_ages: Timers<GroupPartitionId>,
    idle: Timers<GroupId>,
    delays: Timers<Partition>,
    with_facts: BTreeSet<Partition>,
}

impl Groups {
    /// The group with this id.
    #[must_use]
    pub fn get(&self, id: &GroupId) -> Option<&Group> {
        self.all.get(id).filter(|group| !self.is_hidden(group))
    }

    /// Mutable access to the group with this id.
    #[must_use]
    pub fn get_mut(&mut self, id: &GroupId) -> Option<&mut Group> {
        let gone = &self.gone;
        self.all.get_mut(id).filter(|group| gone.is_empty() || !gone.contains(&group.topic))
    }

    /// Whether a group with this id exists.
    #[must_use]
    pub fn contains_key(&self, id: &GroupId) -> bool {
        self.get(id).is_some()
    }

    /// All ids and groups, in ascending id order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&GroupId, &Group)> {
        self.all.iter().filter(|(_, group)| !self.is_hidden(group))
    }

    /// All ids, in ascending order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &GroupId> {
        self.iter().map(|(id, _)| id)
    }

    /// All groups, in ascending id order.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Group> {
        self.iter().map(|(_, group)| group)
    }

    /// The number of groups.
    #[must_use]
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Whether there are no groups.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// Whether any data of deleted topics is still in memory.
    pub(crate) fn has_remains(&self) -> bool {
        !self.remains.is_empty()
    }

    pub(crate) fn insert(&mut self, id: GroupId, group: Group) {
        self.all.insert(id, group);
    }

    pub(crate) fn remove(&mut self, id: &GroupId) -> Option<Group> {
        self.get(id)?;
        self.all.remove(id)
    }

    fn is_hidden(&self, group: &Group) -> bool {
        !self.gone.is_empty() && self.gone.contains(&group.topic)
    }
}

impl<'a> IntoIterator for &'a Groups {
    type Item = (&'a GroupId, &'a Group);
    type IntoIter = Box<dyn Iterator<Item = Self::Item> + 'a>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.iter())
    }
}

impl Index<&GroupId> for Groups {
    type Output = Group;

    fn index(&self, id: &GroupId) -> &Group {
        self.get(id).expect("no group has this id")
    }
}

/// Ignores hidden groups, which are not part of the state.
impl PartialEq for Groups {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Groups {}

impl State {
    /// Adds a topic that has no links and no cached index entries. The caller adds its listing and its groups.
    pub(crate) fn insert_topic(&mut self, id: TopicIncarnation, topic: Topic) {
        if !topic.holds_dead_letters() {
            self.partitions_total += topic.partitions.len();
            self.priorities_total += usize::from(topic.settings.max_priority());
        }
        self.groups_total += topic.counted_groups();
        self.group_partitions_total += topic.counted_groups() * topic.partitions.len();
        self.producer_entries += topic.producers.entries();
        self.entries.keys += topic.keys.len();
        self.delayed += topic.delayed;

        self.entries.age_keys(id, &topic);
        self.entries.age_producers(id, &topic);
        self.names.insert(name_key(&topic.name), id);
        self.topics.insert(id, Arc::new(topic));
    }

    /// Removes a topic that has no links, with its groups. Its memory is freed later.
    pub(crate) fn remove_topic(&mut self, id: TopicIncarnation) {
        let remains = self.unlink(id);
        self.groups.gone.insert(id);
        self.groups.remains.push_back(remains);
    }

    /// The same, but frees its memory now, and reports no [`Gone`].
    pub(crate) fn remove_topic_now(&mut self, id: TopicIncarnation) {
        for group in self.unlink(id).topic.groups.values() {
            self.groups.all.remove(group);
        }
    }

    fn unlink(&mut self, id: TopicIncarnation) -> Remains {
        let topic = self.topics.remove(&id).expect("invariant 1: a name refers to a topic");
        self.names.remove(&name_key(&topic.name));
        Arc::make_mut(&mut self.catalog).unlist(&topic.name);
        self.unbind_topic(id, &topic.name);
        self.end_forwarding(id);
        self.move_tasks.remove(id);
        self.recurring.remove_topic(&topic.name);
        self.handovers.remove(id);
        self.deletions.set(id, None);
        self.ties.untie(id);
        self.dead_letter_ids.remove(&id);
        self.uncount_topic(id, &topic);

        Remains {
            id,
            topic,
            last_group: None,
            group: None,
            timers: self.timers.remove(id),
            run_ages: self.entries.run_ages.remove(id),
            idle: self.idle.remove(id),
            delays: self.delays.remove(id),
            with_facts: self.entries.with_facts.remove(&id).unwrap_or_default(),
        }
    }

    fn uncount_topic(&mut self, id: TopicIncarnation, topic: &Topic) {
        if !topic.holds_dead_letters() {
            self.partitions_total -= topic.partitions.len();
            self.priorities_total -= usize::from(topic.settings.max_priority());
        }
        self.groups_total -= topic.counted_groups();
        self.group_partitions_total -= topic.counted_groups() * topic.partitions.len();
        self.producer_entries -= topic.producers.entries();
        self.entries.keys -= topic.keys.len();
        self.entries.facts -= topic.facts;
        self.delayed -= topic.delayed;

        self.entries.key_ages.set(id, None);
        self.entries.producer_ages.set(id, None);
        let of_groups = self.entries.of_groups.get(&id).copied().unwrap_or_default();
        self.entries.count_groups(id, of_groups, 0);
    }

    /// Frees the memory of deleted topics incrementally. A partition of a topic or group, a consumer, a timer, a
    /// producer and an idempotency key each cost one step, as do every [`ENTRIES_PER_STEP`] entries of a partition.
    /// Decrements `steps`, and reports the freed owners in `told`. A partition is freed whole, even if it costs more
    /// than the remaining steps.
    pub(crate) fn free(&mut self, steps: &mut usize, told: &mut Vec<Gone>) {
        while *steps > 0 {
            let Some(remains) = self.groups.remains.front_mut() else { break };
            if remains.step(&mut self.groups.all, steps, told) {
                continue;
            }
            let done = self.groups.remains.pop_front().expect("checked above");
            self.groups.gone.remove(&done.id);
        }
    }
}

impl Remains {
    /// Frees some data, at a cost of at least one step. Returns `false` if nothing was left.
    fn step(&mut self, all: &mut BTreeMap<GroupId, Group>, steps: &mut usize, told: &mut Vec<Gone>) -> bool {
        if let Some((id, group)) = &mut self.group {
            *steps -= 1;
            if let Some((member, _)) = group.members.pop_first() {
                told.push(Gone::Member(*id, member));
            } else if let Some(entries) = group.partitions.pop() {
                *steps = steps.saturating_sub(steps_of(entries));
            } else {
                told.push(Gone::Group(*id));
                self.group = None;
            }
            return true;
        }
        let behind = self.last_group.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        if let Some((group_name, id)) = self.topic.groups.range::<str, _>((behind, Bound::Unbounded)).next() {
            *steps -= 1;
            self.group = all.remove(id).map(|group| (*id, group));
            self.last_group = Some(group_name.clone());
            return true;
        }
        let gone = self.timers.take_apart(*steps);
        let gone = gone + self.run_ages.take_apart(*steps - gone);
        let gone = gone + self.idle.take_apart(*steps - gone);
        let gone = gone + self.delays.take_apart(*steps - gone);
        let gone = gone + take_apart(&mut self.with_facts, *steps - gone);
        // If a snapshot still shares the topic, it is freed with the snapshot.
        let gone = gone + Arc::get_mut(&mut self.topic).map_or(0, |topic| topic.take_apart(*steps - gone));
        *steps = steps.saturating_sub(gone);
        gone > 0
    }
}

fn take_apart<T: Ord>(set: &mut BTreeSet<T>, limit: usize) -> usize {
    let mut gone = 0;
    while gone < limit && set.pop_first().is_some() {
        gone += 1;
    }
    gone
}

impl Topic {
    /// Frees up to `limit` steps of data, or more to finish a partition. Returns the steps used.
    fn take_apart(&mut self, limit: usize) -> usize {
        let mut gone = self.producers.take_apart(limit);
        let keys = u32::try_from(limit - gone).unwrap_or(u32::MAX);
        gone += self.keys.forget(TopicTime::MAX, 0, keys) as usize;
        while gone < limit && self.groups.pop_first().is_some() {
            gone += 1;
        }
        while gone < limit
            && let Some(partition) = self.partitions.pop()
        {
            let entries = partition.facts.len() + partition.schedule.len() + partition.pins.len();
            gone += 1 + steps_of(entries as u64);
        }
        gone
    }
}

/// The steps that a partition's entries cost, in addition to the partition's own step.
fn steps_of(entries: u64) -> usize {
    usize::try_from(entries / ENTRIES_PER_STEP).unwrap_or(usize::MAX)
}

/// This many entries of a partition are freed as fast as one separate object, because they are packed into few tree nodes.
const ENTRIES_PER_STEP: u64 = 1024;

#[cfg(test)]
mod tests;
