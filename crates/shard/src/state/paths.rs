//! All paths by id, and deferred freeing of the paths of deleted topics.
//!
//! A deleted topic leaves the state in one step, regardless of size: its paths are hidden from then on and appear in no counter,
//! timer or snapshot. Their memory is freed incrementally ([`Shard::give_back`](crate::Shard::give_back)). This garbage is not
//! part of the state: states that differ only in it are equal, snapshots exclude it, and no outcome or effect depends on it.
//!
//! # Invariants
//! 1. A path is hidden exactly while its deleted topic's data is waiting to be freed.

use super::timers::{PathPartitionId, Timers};
use super::{Path, State, Topic};
use crate::names::name_key;
use mortarmq_types::{MemberId, Partition, PathId, TopicIncarnation, TopicTime};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, Index};
use std::sync::Arc;

/// Groups by id.
#[derive(Clone, Debug, Default)]
pub struct Paths {
    all: BTreeMap<PathId, Path>,
    /// Deleted topics whose groups are hidden.
    gone: BTreeSet<TopicIncarnation>,
    remains: VecDeque<Remains>,
}

/// A part of a deleted topic that has been freed. The driver should drop any state that it keeps for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gone {
    /// A member of a group.
    Member(PathId, MemberId),
    /// A group, with all its members.
    Path(PathId),
}

/// The data of a deleted topic that is not yet freed.
#[derive(Clone, Debug)]
struct Remains {
    id: TopicIncarnation,
    topic: Arc<Topic>,
    /// The name of the last group removed.
    last_group: Option<String>,
    /// The group that is being freed.
    path: Option<(PathId, Path)>,
    timers: Timers<PathPartitionId>,
    run_ages: Timers<PathPartitionId>,
    idle: Timers<PathId>,
    delays: Timers<Partition>,
    with_facts: BTreeSet<Partition>,
}

impl Paths {
    /// The group with this id.
    #[must_use]
    pub fn get(&self, id: &PathId) -> Option<&Path> {
        self.all.get(id).filter(|path| !self.is_hidden(path))
    }

    /// Mutable access to the group with this id.
    #[must_use]
    pub fn get_mut(&mut self, id: &PathId) -> Option<&mut Path> {
        let gone = &self.gone;
        self.all.get_mut(id).filter(|path| gone.is_empty() || !gone.contains(&path.topic))
    }

    /// Whether a group with this id exists.
    #[must_use]
    pub fn contains_key(&self, id: &PathId) -> bool {
        self.get(id).is_some()
    }

    /// All ids and groups, in ascending id order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&PathId, &Path)> {
        self.all.iter().filter(|(_, path)| !self.is_hidden(path))
    }

    /// All ids, in ascending order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &PathId> {
        self.iter().map(|(id, _)| id)
    }

    /// All groups, in ascending id order.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Path> {
        self.iter().map(|(_, path)| path)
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

    pub(crate) fn insert(&mut self, id: PathId, path: Path) {
        self.all.insert(id, path);
    }

    pub(crate) fn remove(&mut self, id: &PathId) -> Option<Path> {
        self.get(id)?;
        self.all.remove(id)
    }

    fn is_hidden(&self, path: &Path) -> bool {
        !self.gone.is_empty() && self.gone.contains(&path.topic)
    }
}

impl<'a> IntoIterator for &'a Paths {
    type Item = (&'a PathId, &'a Path);
    type IntoIter = Box<dyn Iterator<Item = Self::Item> + 'a>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.iter())
    }
}

impl Index<&PathId> for Paths {
    type Output = Path;

    fn index(&self, id: &PathId) -> &Path {
        self.get(id).expect("no group has this id")
    }
}

/// Ignores hidden groups, which are not part of the state.
impl PartialEq for Paths {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Paths {}

impl State {
    /// Adds a topic that has no links and no cached index entries. The caller adds its listing and its groups.
    pub(crate) fn insert_topic(&mut self, id: TopicIncarnation, topic: Topic) {
        if !topic.holds_dead_letters() {
            self.partitions_total += topic.partitions.len();
            self.priorities_total += usize::from(topic.settings.max_priority());
        }
        self.paths_total += topic.counted_paths();
        self.path_partitions_total += topic.counted_paths() * topic.partitions.len();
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
        self.paths.gone.insert(id);
        self.paths.remains.push_back(remains);
    }

    /// The same, but frees its memory now, and reports no [`Gone`].
    pub(crate) fn remove_topic_now(&mut self, id: TopicIncarnation) {
        for path in self.unlink(id).topic.paths.values() {
            self.paths.all.remove(path);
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
            path: None,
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
        self.paths_total -= topic.counted_paths();
        self.path_partitions_total -= topic.counted_paths() * topic.partitions.len();
        self.producer_entries -= topic.producers.entries();
        self.entries.keys -= topic.keys.len();
        self.entries.facts -= topic.facts;
        self.delayed -= topic.delayed;

        self.entries.key_ages.set(id, None);
        self.entries.producer_ages.set(id, None);
        let of_paths = self.entries.of_paths.get(&id).copied().unwrap_or_default();
        self.entries.count_paths(id, of_paths, 0);
    }

    /// Frees the memory of deleted topics incrementally. A partition of a topic or group, a consumer, a timer, a
    /// producer and an idempotency key each cost one step, as do every [`ENTRIES_PER_STEP`] entries of a partition.
    /// Decrements `steps`, and reports the freed owners in `told`. A partition is freed whole, even if it costs more
    /// than the remaining steps.
    pub(crate) fn free(&mut self, steps: &mut usize, told: &mut Vec<Gone>) {
        while *steps > 0 {
            let Some(remains) = self.paths.remains.front_mut() else { break };
            if remains.step(&mut self.paths.all, steps, told) {
                continue;
            }
            let done = self.paths.remains.pop_front().expect("checked above");
            self.paths.gone.remove(&done.id);
        }
    }
}

impl Remains {
    /// Frees some data, at a cost of at least one step. Returns `false` if nothing was left.
    fn step(&mut self, all: &mut BTreeMap<PathId, Path>, steps: &mut usize, told: &mut Vec<Gone>) -> bool {
        if let Some((id, path)) = &mut self.path {
            *steps -= 1;
            if let Some((member, _)) = path.members.pop_first() {
                told.push(Gone::Member(*id, member));
            } else if let Some(entries) = path.partitions.pop() {
                *steps = steps.saturating_sub(steps_of(entries));
            } else {
                told.push(Gone::Path(*id));
                self.path = None;
            }
            return true;
        }
        let behind = self.last_group.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        if let Some((group, id)) = self.topic.paths.range::<str, _>((behind, Bound::Unbounded)).next() {
            *steps -= 1;
            self.path = all.remove(id).map(|path| (*id, path));
            self.last_group = Some(group.clone());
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
        while gone < limit && self.paths.pop_first().is_some() {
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
