//! Timer queues: the next time at which each group or partition has an expiry, wake-up or notification due.

use mortarmq_types::{ClusterTime, GroupId, Partition, TopicIncarnation};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

/// One group in one partition.
pub type GroupPartitionId = (GroupId, Partition);

/// One time per key, ordered by time.
///
/// # Invariants
/// 1. `order` holds exactly the entries of `times`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timers<P> {
    times: BTreeMap<P, ClusterTime>,
    order: BTreeSet<(ClusterTime, P)>,
}

impl<P> Default for Timers<P> {
    fn default() -> Self {
        Self { times: BTreeMap::new(), order: BTreeSet::new() }
    }
}

impl<P: Copy + Debug + Ord> Timers<P> {
    /// Sets or removes a key's timer.
    pub fn set(&mut self, place: P, time: Option<ClusterTime>) {
        if self.times.get(&place).copied() == time {
            return;
        }
        if let Some(old) = self.times.remove(&place) {
            self.order.remove(&(old, place));
        }
        if let Some(new) = time {
            self.times.insert(place, new);
            self.order.insert((new, place));
        }
    }

    /// The earliest time.
    #[must_use]
    pub fn earliest(&self) -> Option<ClusterTime> {
        self.order.first().map(|(time, _)| *time)
    }

    /// A key's time.
    #[must_use]
    pub fn time(&self, place: P) -> Option<ClusterTime> {
        self.times.get(&place).copied()
    }

    /// The key with the earliest timer, if that timer is due.
    #[must_use]
    pub fn due(&self, now: ClusterTime) -> Option<P> {
        self.order.first().filter(|(time, _)| *time <= now).map(|(_, place)| *place)
    }

    /// The keys whose timers are due, earliest first.
    pub fn all_due(&self, now: ClusterTime) -> impl Iterator<Item = P> {
        self.order.iter().take_while(move |(time, _)| *time <= now).map(|(_, place)| *place)
    }

    /// The number of timers.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.times.len()
    }

    /// Removes up to `limit` timers in unspecified order, and returns the number removed.
    pub(crate) fn take_apart(&mut self, limit: usize) -> usize {
        let mut gone = 0;
        while gone < limit && (self.times.pop_first().is_some() | self.order.pop_first().is_some()) {
            gone += 1;
        }
        gone
    }

    /// Asserts every numbered invariant.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check(&self) {
        assert_eq!(self.times.len(), self.order.len(), "invariant 1");
        assert!(self.times.iter().all(|(place, time)| self.order.contains(&(*time, *place))), "invariant 1");
    }
}

/// Timers grouped by topic, so that all timers of a topic can be removed in one step.
///
/// # Invariants
/// 1. `first` holds the earliest time of each topic. Topics without timers are absent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ByTopic<P> {
    topics: BTreeMap<TopicIncarnation, Timers<P>>,
    first: Timers<TopicIncarnation>,
}

impl<P> Default for ByTopic<P> {
    fn default() -> Self {
        Self { topics: BTreeMap::new(), first: Timers::default() }
    }
}

impl<P: Copy + Debug + Ord> ByTopic<P> {
    /// Sets or removes a key's timer.
    pub fn set(&mut self, topic: TopicIncarnation, place: P, time: Option<ClusterTime>) {
        let Some(timers) = self.topics.get_mut(&topic) else {
            if time.is_some() {
                let mut timers = Timers::default();
                timers.set(place, time);
                self.topics.insert(topic, timers);
                self.first.set(topic, time);
            }
            return;
        };
        if timers.time(place) == time {
            // Fast path: most settles change no timer.
            return;
        }
        let before = timers.earliest();
        timers.set(place, time);
        let after = timers.earliest();
        if before != after {
            self.first.set(topic, after);
        }
        if after.is_none() {
            self.topics.remove(&topic);
        }
    }

    /// Removes and returns all timers of a topic.
    pub(crate) fn remove(&mut self, topic: TopicIncarnation) -> Timers<P> {
        self.first.set(topic, None);
        self.topics.remove(&topic).unwrap_or_default()
    }

    /// The earliest time.
    #[must_use]
    pub fn earliest(&self) -> Option<ClusterTime> {
        self.first.earliest()
    }

    /// A key's time.
    #[must_use]
    pub fn time(&self, topic: TopicIncarnation, place: P) -> Option<ClusterTime> {
        self.topics.get(&topic)?.time(place)
    }

    /// The topic and key of the earliest timer, if that timer is due.
    #[must_use]
    pub fn due(&self, now: ClusterTime) -> Option<(TopicIncarnation, P)> {
        let topic = self.first.due(now)?;
        self.topics[&topic].due(now).map(|place| (topic, place))
    }

    /// The topics that have timers.
    pub(crate) fn topics(&self) -> impl Iterator<Item = TopicIncarnation> + '_ {
        self.topics.keys().copied()
    }

    /// Asserts every numbered invariant.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check(&self) {
        self.first.check();
        for (topic, timers) in &self.topics {
            timers.check();
            assert!(timers.earliest().is_some(), "invariant 1: {topic} has no timers");
            assert_eq!(self.first.time(*topic), timers.earliest(), "invariant 1: the earliest timer of {topic}");
        }
        assert_eq!(self.first.times.len(), self.topics.len(), "invariant 1");
    }
}
