//! Stores a result with most acks, waits for some jobs through any node, and checks the result that each wait returns.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_node::{Call, CallResponse, Delivery, JobAddress, JobResponse, Query, QueryResponse, SingleSettle};
use mortarmq_shard::SettleKind;
use mortarmq_types::{Partition, Seq, TopicIncarnation};

use crate::world::{Caller, Replied, World};

/// The results of a run. The result of an ack is the id of its delivery.
#[derive(Default)]
pub(crate) struct Results {
    jobs: BTreeMap<Job, Known>,
    waits: Vec<Job>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Job {
    pub(super) topic: usize,
    pub(super) incarnation: TopicIncarnation,
    group: usize,
    partition: Partition,
    seq: Seq,
}

#[derive(Debug, Default)]
struct Known {
    /// The deliveries whose acks were sent with a result.
    with_result: BTreeSet<u64>,
    /// The delivery whose ack was confirmed.
    confirmed: Option<u64>,
    /// The results that waits have returned.
    returned: BTreeSet<String>,
}

impl World {
    /// Sometimes starts to wait for the end of a delivered job.
    pub(super) fn consider_wait(&mut self, consumer: usize, delivery: &Delivery) {
        let Some(job) = self.job_of(consumer, delivery.topic, delivery.partition, delivery.seq) else { return };
        if self.is_healing || !delivery.delivery_id.get().is_multiple_of(5) {
            return;
        }

        let query = Query::JobEnd(self.address_of(job));
        self.call(Caller::Result { wait: self.results.waits.len() }, Call::Query(query));
        self.results.waits.push(job);
    }

    pub(super) fn address_of(&self, job: Job) -> JobAddress {
        let plan = self.topics.get(job.topic);
        JobAddress {
            topic: plan.name.clone(),
            group: Some(plan.groups[job.group].name.clone()),
            partition: job.partition,
            seq: job.seq,
            incarnation: Some(job.incarnation),
        }
    }

    /// Adds a result to most acks.
    pub(super) fn add_result(&mut self, consumer: usize, topic: TopicIncarnation, settle: &mut SingleSettle) {
        let job = self.job_of(consumer, topic, settle.partition, settle.seq);
        let Some(job) = job.filter(|_| settle.kind == SettleKind::Ack) else { return };

        let delivery = settle.delivery_id.get();
        if !delivery.is_multiple_of(7) {
            self.results.jobs.entry(job).or_default().with_result.insert(delivery);
            settle.kind = SettleKind::AckWith { result: delivery.to_string() };
        }
    }

    /// Notes a confirmed ack that was sent only once.
    pub(super) fn confirm_result(&mut self, consumer: usize, topic: TopicIncarnation, settle: &SingleSettle) {
        let Some(job) = self.job_of(consumer, topic, settle.partition, settle.seq) else { return };

        self.results.jobs.entry(job).or_default().confirmed = Some(settle.delivery_id.get());
        self.check_result(job);
        self.check_saves(job);
    }

    pub(crate) fn wait_ended(&mut self, wait: usize, replied: &Replied) {
        let job = self.results.waits[wait];
        let Ok(CallResponse::Query(response)) = &replied.reply.result else { return };
        let QueryResponse::Job(response) = &**response else {
            return self.fail(format!("unexpected response to the wait for {job:?}: {response:?}"));
        };

        let JobResponse { view, result, .. } = &**response;
        if !view.has_ended() && !replied.reply.is_stale {
            return self.fail(format!("the wait for {job:?} returned while the job was {}", view.state));
        }
        if let Some(result) = result {
            self.tally.reach("result returned");
            self.results.jobs.entry(job).or_default().returned.insert(result.clone());
            self.check_result(job);
        }
    }

    /// A result is that of an ack of this job, and if only one ack can have succeeded, that of the confirmed one (P6).
    fn check_result(&mut self, job: Job) {
        let known = &self.results.jobs[&job];
        let has_one_ack = self.settings.visibility_percent == 0 && !self.operator.may_move(job.topic, 0);
        let confirmed = known.confirmed.filter(|delivery| has_one_ack && known.with_result.contains(delivery));

        let is_right = |result: &String| match result.parse() {
            Ok(delivery) => known.with_result.contains(&delivery) && confirmed.is_none_or(|only| only == delivery),
            Err(_) => result.is_empty() && confirmed.is_none(),
        };
        if !known.returned.iter().all(is_right) {
            self.fail(format!("P6: a wait returned another result than that of the ack: {job:?}, {known:?}"));
        }
    }

    /// The job behind a consumer's message, if this run has results.
    pub(super) fn job_of(
        &self,
        consumer: usize,
        incarnation: TopicIncarnation,
        partition: Partition,
        seq: Seq,
    ) -> Option<Job> {
        let is_supported = self.newest_state().is_some_and(|state| !state.is_outdated());
        let consumer = &self.consumers[consumer];

        let job = Job { topic: consumer.topic, incarnation, group: consumer.group?, partition, seq };
        (is_supported && self.settings.job_changes_percent > 0).then_some(job)
    }
}
