//! The queries that wait on the leader until a job has ended, or has a new event.
//!
//! A waiter costs nothing until a commit may have changed its response. It is then woken, and its query runs again. Waits are not
//! replicated: after a change of leader, each origin sends its queries again.
//!
//! # Invariants
//! 1. `by_message` has exactly the jobs of the queries in `waiting`, and `followers` counts those of them that wait for an event.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeBounds};

use mortarmq_calls::{EventId, JobAddress};
use mortarmq_shard::effect::LedgerEffect;
use mortarmq_types::{GroupId, Partition, Seq, TopicIncarnation};

use crate::history::is_shown;
use crate::write::waiter::Job;

/// The waiting queries, by their ids.
#[derive(Debug, Default)]
pub(crate) struct JobWaiters {
    waiting: BTreeMap<u64, Waiter>,
    by_message: BTreeSet<Key>,
    followers: usize,
    woken: BTreeMap<u64, Waiter>,
}

/// A message, and the id of a query that waits for it.
type Key = (TopicIncarnation, Partition, Seq, u64);

/// A query that waits.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) address: JobAddress,
    pub(super) awaited: Awaited,
    topic: TopicIncarnation,
    group: Option<GroupId>,
    read: Read,
}

/// The read of a follower. It runs again only after that read, so that a slow pool gets no more than one from each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Read {
    None,
    InFlight,
    /// It is in flight, and may have missed an event.
    Outdated,
}

/// What a query waits for.
#[derive(Debug)]
pub(super) enum Awaited {
    /// The final status of the job at its address.
    Status,
    /// The end of any of these jobs, which have the topic and group of its address.
    AnyOf(Vec<(Partition, Seq)>),
    /// The next event of the job at its address.
    Event { after: Option<EventId> },
}

impl Waiter {
    const fn is_follower(&self) -> bool {
        matches!(self.awaited, Awaited::Event { .. })
    }

    fn keys(&self, query: u64) -> Vec<Key> {
        match &self.awaited {
            Awaited::Status | Awaited::Event { .. } => {
                vec![(self.topic, self.address.partition, self.address.seq, query)]
            }
            Awaited::AnyOf(jobs) => jobs.iter().map(|(partition, seq)| (self.topic, *partition, *seq, query)).collect(),
        }
    }
}

impl JobWaiters {
    pub(super) fn add(
        &mut self,
        query: u64,
        address: &JobAddress,
        job: &Job,
        group: Option<GroupId>,
        awaited: Awaited,
    ) {
        // The name may pass to another topic during the wait.
        let address = JobAddress { incarnation: Some(job.topic), ..address.clone() };
        let read = if matches!(awaited, Awaited::Event { .. }) { Read::InFlight } else { Read::None };
        let waiter = Waiter { address, awaited, topic: job.topic, group, read };

        self.followers += usize::from(waiter.is_follower());
        self.by_message.extend(waiter.keys(query));
        assert!(self.waiting.insert(query, waiter).is_none(), "invariant 1: query {query} waits twice");
    }

    /// Wakes the waiters of the messages that an event settles, and the followers that it has something to show to.
    #[inline]
    pub(crate) fn note_event(&mut self, effect: &LedgerEffect) {
        let LedgerEffect { topic, partition, ref event } = *effect;
        if self.by_message.is_empty() {
            return;
        }

        let end = Seq::new(event.first_seq.get().saturating_add(event.count.into()));
        if event.kind.is_end() {
            self.wake_jobs(topic, partition, event.first_seq..end);
        } else if self.followers > 0 && is_shown(event) {
            let keys = self.by_message.range((topic, partition, event.first_seq, 0)..(topic, partition, end, 0));
            self.wake(keys.map(|(.., query)| *query).filter(|query| self.waiting[query].is_follower()).collect());
        }
    }

    pub(super) fn wake_jobs(&mut self, topic: TopicIncarnation, partition: Partition, seqs: Range<Seq>) {
        self.wake_range((topic, partition, seqs.start, 0)..(topic, partition, seqs.end, 0));
    }

    /// Wakes the waiters of a topic that was trimmed, deleted or moved.
    pub(crate) fn wake_topic(&mut self, topic: TopicIncarnation) {
        self.wake_range((topic, Partition::ZERO, Seq::ZERO, 0)..=(topic, Partition::MAX, Seq::MAX, u64::MAX));
    }

    /// Wakes the waiters of a group that was deleted.
    pub(crate) fn wake_group(&mut self, group: GroupId) {
        let queries = self.waiting.iter().filter(|(_, waiter)| waiter.group == Some(group)).map(|(query, _)| *query);
        self.wake(queries.collect());
    }

    /// Notes that a follower's read has found nothing new.
    pub(super) fn end_read(&mut self, query: u64) {
        let Some(waiter) = self.waiting.get_mut(&query) else { return };
        if std::mem::replace(&mut waiter.read, Read::None) == Read::Outdated {
            self.wake([query].into());
        }
    }

    /// The next query to run again.
    pub(super) fn poll_woken(&mut self) -> Option<(u64, Waiter)> {
        self.woken.pop_first()
    }

    /// Returns whether the query was still waiting.
    pub(crate) fn forget(&mut self, query: u64) -> bool {
        self.remove(query).or_else(|| self.woken.remove(&query)).is_some()
    }

    /// Removes all queries, and returns their ids.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = u64> + use<> {
        let Self { waiting, woken, .. } = std::mem::take(self);
        waiting.into_keys().chain(woken.into_keys())
    }

    fn wake_range(&mut self, keys: impl RangeBounds<Key>) {
        self.wake(self.by_message.range(keys).map(|(.., query)| *query).collect());
    }

    fn wake(&mut self, queries: BTreeSet<u64>) {
        for query in queries {
            let waiter = self.waiting.get_mut(&query).expect("invariant 1: an indexed query waits");
            if waiter.read == Read::None {
                let waiter = self.remove(query);
                self.woken.extend(waiter.map(|waiter| (query, waiter)));
            } else {
                waiter.read = Read::Outdated;
            }
        }
    }

    fn remove(&mut self, query: u64) -> Option<Waiter> {
        let waiter = self.waiting.remove(&query)?;
        self.followers -= usize::from(waiter.is_follower());
        for key in waiter.keys(query) {
            self.by_message.remove(&key);
        }
        Some(waiter)
    }
}
