//! The request of a worker that serves many topics: it settles or renews leases of any of them, and asks for its next jobs.
//!
//! Each topic succeeds or fails by itself, so a shard that is down stops only its own.

mod receive;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{OptionFuture, join_all, ready};
use mortarmq_calls::refusal::unknown;
use mortarmq_calls::{AdminOperation, Failure, Receipt, Settlement, Worker};
use mortarmq_shard::Rule;
use mortarmq_shard::SettleKind;
use mortarmq_shard::dead_letter::worker_group;
use mortarmq_wire::{ErrorCode, Outcome};

use self::receive::Reception;
pub(crate) use self::topics::OfferedTopics;
use crate::access::Action;
use crate::access::audit::Audit;
use crate::access::login::Caller;
use crate::messages::{Messages, check_group};
use crate::queue::Queue;

/// One request of a worker.
#[derive(Clone, Copy, Debug)]
pub struct Work<'a> {
    /// The consumer group.
    pub group: &'a str,
    /// Whether `group` applies to dead-letter topics too, which are otherwise read through `on_dead`.
    pub is_one_group: bool,
    /// The leases to settle or renew.
    pub changes: &'a [LeaseChange<'a>],
    /// The worker's free slots, if it wants jobs.
    pub offer: Option<Offer<'a>>,
    /// The sender, as operators see it.
    pub worker: &'a Worker,
}

impl<'a> Work<'a> {
    /// The worker's group in a topic.
    #[must_use]
    pub fn group_in(&self, topic: &str) -> &'a str {
        if self.is_one_group { self.group } else { worker_group(topic, self.group) }
    }
}

/// An action on one lease.
#[derive(Clone, Debug)]
pub struct LeaseChange<'a> {
    /// The topic of its job.
    pub topic: &'a str,
    /// The lease.
    pub receipt: Receipt,
    /// The action.
    pub kind: SettleKind,
    /// The time for which to pause the group first; 0 for no pause.
    pub pause_ms: u64,
}

/// The terms on which a worker takes jobs.
#[derive(Clone, Copy, Debug)]
pub struct Offer<'a> {
    /// The topics, without repeats.
    pub topics: &'a [OfferedTopic<'a>],
    /// The worker's free slots.
    pub max_messages: u32,
    /// The most bytes. The first job may exceed it.
    pub max_bytes: u64,
    /// The duration of the leases, if not that of their group.
    pub lease_ms: Option<u32>,
    /// How long to wait for a job. It must be 0 if the request also changes leases.
    pub wait_ms: u64,
}

/// A topic of which a worker takes jobs.
#[derive(Clone, Copy, Debug)]
pub struct OfferedTopic<'a> {
    pub name: &'a str,
    /// The number of its jobs that the worker holds.
    pub running: u32,
    /// See [`mortarmq_calls::Candidate::ahead`].
    pub ahead: u32,
}

/// The results of a worker's request.
#[derive(Debug, Default)]
pub struct WorkDone<'a> {
    /// One result for each change.
    pub settlements: Vec<Result<Settlement, Failure>>,
    /// The leased jobs, if any, which are all of this topic.
    pub jobs: Option<(&'a str, Messages)>,
    /// The offered topics that could not be served.
    pub errors: Vec<(&'a str, Failure)>,
}

impl Queue {
    /// Changes leases, and leases the next jobs in the same commit where one shard has both.
    ///
    /// # Errors
    /// If the request is invalid, or no part of it has succeeded and another node or a later attempt might.
    pub async fn work<'a>(&self, caller: &Caller, work: Work<'a>) -> Result<WorkDone<'a>, Failure> {
        let Work { group, changes, offer, .. } = work;
        assert!(changes.is_empty() || offer.is_none_or(|offer| offer.wait_ms == 0), "a confirmation must not wait");
        check_group(group)?;

        let unpaused = self.pause_groups(caller, work).await;
        let settle = async { Ok(self.change_leases(caller, work, unpaused).await) };
        let receive = OptionFuture::from(offer.map(|offer| self.receive_among(caller, work, offer)));
        let (settlements, reception) = self.in_one_commit(settle, receive).await?;
        let Reception { jobs, errors, was_served } = reception.unwrap_or_default();

        if !was_served && settlements.iter().all(Result::is_err) {
            let failures = settlements.iter().filter_map(|result| result.as_ref().err());
            let failures: Vec<_> = failures.chain(errors.iter().map(|(_, failure)| failure)).collect();
            let worst = failures.iter().max_by_key(|failure| failure.outcome == Outcome::Unknown);
            if let Some(failure) = worst.filter(|_| failures.iter().all(|failure| failure.is_temporary())) {
                return Err((*failure).clone());
            }
        }
        Ok(WorkDone { settlements, jobs, errors })
    }

    /// Runs independent writes, each with its topic, so that those of one shard share a commit. Returns their results in order.
    pub async fn write_together<T, E: From<Failure>>(
        &self,
        writes: Vec<(&str, impl Future<Output = Result<T, E>>)>,
    ) -> Vec<Result<T, E>> {
        let is_shared = self.spans_shards(writes.iter().map(|(topic, _)| *topic));
        let all = join_all(writes.into_iter().map(|(_, write)| within_patience_if(is_shared, write)));
        let (results, ()) = self.in_one_commit(all.map(Ok), ready(())).await.expect("each write has its own result");
        results
    }

    /// Commits the pauses before any lease ends, so that nobody gets a job for the slot that it frees. Returns the topics whose pause
    /// has failed. A consumer needs no further grant, because it could as well postpone every job.
    async fn pause_groups<'a>(&self, caller: &Caller, work: Work<'a>) -> BTreeMap<&'a str, Failure> {
        let mut longest: BTreeMap<&str, u64> = BTreeMap::new();
        for change in work.changes.iter().filter(|change| change.pause_ms > 0) {
            let duration_ms = longest.entry(change.topic).or_default();
            *duration_ms = change.pause_ms.max(*duration_ms);
        }

        let pauses = longest.into_iter().map(|(topic, duration_ms)| async move {
            let pause = async {
                caller.require(Action::Consume, topic)?;
                self.check_lock(caller, topic).await?;

                let group = work.group_in(topic).to_owned();
                let operation = AdminOperation::PauseFor { topic: topic.to_owned(), group, duration_ms };
                let audit = Audit::from_operation(&caller.rights, &operation);
                self.run_for_worker(operation, audit).await
            };
            within_patience(pause).await.err().map(|failure| (topic, failure))
        });
        join_all(pauses).await.into_iter().flatten().collect()
    }

    /// Makes one call for each topic that has not `failed` already, and returns the results in the order of the changes.
    async fn change_leases(
        &self,
        caller: &Caller,
        work: Work<'_>,
        failed: BTreeMap<&str, Failure>,
    ) -> Vec<Result<Settlement, Failure>> {
        let mut by_topic: BTreeMap<&str, Vec<(Receipt, SettleKind)>> = BTreeMap::new();
        for LeaseChange { topic, receipt, kind, .. } in work.changes.iter().filter(|it| !failed.contains_key(it.topic))
        {
            by_topic.entry(topic).or_default().push((*receipt, kind.clone()));
        }

        let offered = work.offer.iter().flat_map(|offer| offer.topics).map(|topic| topic.name);
        let is_shared = !by_topic.is_empty() && self.spans_shards(by_topic.keys().copied().chain(offered));
        let calls = by_topic.iter().map(|(topic, items)| async move {
            let result = within_patience_if(is_shared, self.settle_each(caller, work, topic, items)).await;
            (*topic, result.map(Vec::into_iter))
        });

        let mut results: BTreeMap<_, _> = join_all(calls).await.into_iter().collect();
        results.extend(failed.into_iter().map(|(topic, failure)| (topic, Err(failure))));
        let next_result = |change: &LeaseChange<'_>| match results.get_mut(change.topic).expect("it has had a call") {
            Ok(settlements) => settlements.next().expect("a settle has one result for each receipt"),
            Err(failure) => Err(failure.clone()),
        };
        work.changes.iter().map(next_result).collect()
    }

    /// Settles the leases of one topic. If a full disk refuses their results, the items without one are settled by themselves.
    async fn settle_each(
        &self,
        caller: &Caller,
        work: Work<'_>,
        topic: &str,
        items: &[(Receipt, SettleKind)],
    ) -> Result<Vec<Result<Settlement, Failure>>, Failure> {
        if items.iter().any(|(_, kind)| matches!(kind, SettleKind::PostponeKey { .. })) {
            self.require(Rule::KeysPause)?;
        }

        let group = work.group_in(topic);
        let refusal = match self.settle_as(caller, Some(work.worker), topic, group, items).await {
            Ok((_, settlements)) => return Ok(settlements.into_iter().map(Ok).collect()),
            Err(failure) => failure,
        };
        let plain: Vec<_> = items.iter().filter(|(_, kind)| !kind.has_values()).cloned().collect();
        if refusal.code != ErrorCode::StorageHighWatermark || plain.is_empty() {
            return Err(refusal);
        }

        let mut settlements = Box::pin(self.settle(caller, topic, group, &plain)).await?.1.into_iter();
        let result_of = |(_, kind): &(Receipt, SettleKind)| {
            if kind.has_values() {
                return Err(refusal.clone());
            }
            Ok(settlements.next().expect("a settle has one result for each receipt"))
        };
        Ok(items.iter().map(result_of).collect())
    }

    fn spans_shards<'a>(&self, topics: impl Iterator<Item = &'a str>) -> bool {
        let Some(placement) = self.backend.placement() else { return false };
        let catalog = self.catalog();
        let shards: BTreeSet<_> = topics.map(|name| placement.shard_of(catalog.topic(name)?.id)).collect();
        shards.len() > 1
    }
}

/// Gives up on one shard's part of a request, so that it does not hold back the results of the others.
pub(crate) async fn within_patience<T, E: From<Failure>>(part: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    let stalled = |_| unknown(ErrorCode::QuorumLost, "the topic's shard has not responded in time: retry");
    tokio::time::timeout(PATIENCE, part).await.map_err(stalled)?
}

/// A request that needs only one shard holds nothing back, and would only be repeated while that shard is slow.
async fn within_patience_if<T, E: From<Failure>>(
    spans_shards: bool,
    part: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    if spans_shards { within_patience(part).await } else { part.await }
}

/// Far longer than a commit, and far shorter than the usual lease.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);
