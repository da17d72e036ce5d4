//! The queries that wait on the leader until a job has ended.
//!
//! A waiter costs nothing until a commit may have ended its job. It is then woken, and its query runs again. Waits are not replicated:
//! after a change of leader, each origin sends its queries again.
//!
//! # Invariants
//! 1. A query that waits is in both maps. A woken one is in neither.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use mortarmq_calls::JobAddress;
use mortarmq_shard::effect::LedgerEffect;
use mortarmq_types::{GroupId, Partition, Seq, TopicIncarnation};

use crate::write::waiter::Job;

/// The waiting queries.
#[derive(Debug, Default)]
pub(crate) struct JobWaiters {
    by_message: BTreeMap<Key, Waiter>,
    by_query: BTreeMap<u64, Key>,
    woken: BTreeMap<u64, JobAddress>,
}

/// A message, and the id of a query that waits for it.
type Key = (TopicIncarnation, Partition, Seq, u64);

#[derive(Debug)]
struct Waiter {
    address: JobAddress,
    group: Option<GroupId>,
}

impl JobWaiters {
    pub(super) fn add(&mut self, query: u64, address: &JobAddress, job: &Job, group: Option<GroupId>) {
        let key = (job.topic, job.partition, job.seq, query);
        // The name may pass to another topic during the wait.
        let address = JobAddress { incarnation: Some(job.topic), ..address.clone() };

        assert!(self.by_query.insert(query, key).is_none(), "invariant 1: query {query} waits twice");
        self.by_message.insert(key, Waiter { address, group });
    }

    /// Wakes the waiters of the messages that an event settles.
    #[inline]
    pub(crate) fn note_event(&mut self, effect: &LedgerEffect) {
        let LedgerEffect { topic, partition, ref event } = *effect;
        if self.by_message.is_empty() || !event.kind.is_end() {
            return;
        }

        let end = Seq::new(event.first_seq.get().saturating_add(event.count.into()));
        self.wake((topic, partition, event.first_seq, 0)..(topic, partition, end, 0), |_| true);
    }

    /// Wakes the waiters of a topic that was trimmed, deleted or moved.
    pub(crate) fn wake_topic(&mut self, topic: TopicIncarnation) {
        self.wake((topic, Partition::ZERO, Seq::ZERO, 0)..=(topic, Partition::MAX, Seq::MAX, u64::MAX), |_| true);
    }

    /// Wakes the waiters of a group that was deleted.
    pub(crate) fn wake_group(&mut self, group: GroupId) {
        self.wake(.., |waiter| waiter.group == Some(group));
    }

    /// The next query to run again.
    pub(super) fn poll_woken(&mut self) -> Option<(u64, JobAddress)> {
        self.woken.pop_first()
    }

    pub(crate) fn forget(&mut self, query: u64) {
        if let Some(key) = self.by_query.remove(&query) {
            self.by_message.remove(&key);
        }
        self.woken.remove(&query);
    }

    /// Removes all queries, and returns their ids.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = u64> + use<> {
        let Self { by_query, woken, .. } = std::mem::take(self);
        by_query.into_keys().chain(woken.into_keys())
    }

    fn wake(&mut self, keys: impl RangeBounds<Key>, is_affected: impl Fn(&Waiter) -> bool) {
        for ((.., query), waiter) in self.by_message.extract_if(keys, |_, waiter| is_affected(waiter)) {
            assert!(self.by_query.remove(&query).is_some(), "invariant 1: query {query} is in one map only");
            self.woken.insert(query, waiter.address);
        }
    }
}
