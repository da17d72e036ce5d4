//! Cancels and reschedules jobs through any node, by the position that their publish returned.
//!
//! The checker finds a delivery after a cancel. This module checks the responses and the due times, which a history lacks.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use mortarmq_admin_api::JobState;
use mortarmq_history::{Operate, OperateAction, Outcome, Record};
use mortarmq_node::{AdminOperation, Call, CallResponse, Delivery, JobAddress, JobChange, JobResponse, QueryResponse};
use mortarmq_shard::command::{ChangeJob, JobAction};
use mortarmq_shard::uniqueness::DISTINCT_HEADER;
use mortarmq_shard::{Published, Rule};
use mortarmq_types::{CommitIndex, DeliveryId, Partition, Position, Seq, TopicIncarnation};
use mortarmq_util::Rng;

use crate::history::path_name;
use crate::plan::{Action, Plan};
use crate::world::{Caller, Event, Replied, World};

/// The changes of a run. A job has one at a time, and a further one only after a reschedule with a known outcome.
pub(crate) struct Jobs {
    changes: Vec<Change>,
    /// The latest reschedule of each job that may have taken effect, as an index into `changes`.
    rescheduled: BTreeMap<Job, usize>,
    deleted_topics: BTreeSet<usize>,
    rng: Rng,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Job {
    incarnation: TopicIncarnation,
    group: usize,
    partition: Partition,
    seq: Seq,
}

#[derive(Clone, Copy, Debug)]
struct Change {
    job: Job,
    topic: usize,
    message: u64,
    action: JobAction,
    call_ns: u64,
    confirmed_at: Option<CommitIndex>,
    /// The entry of [`Jobs::rescheduled`] that this reschedule has replaced.
    replaced: Option<usize>,
}

impl Jobs {
    pub(crate) fn new(plan: &Plan, topics: usize) -> Self {
        let mut deleted_topics = BTreeSet::new();
        for step in &plan.steps {
            if let Action::Delete { topic } = step.what {
                deleted_topics.insert(usize::try_from(topic).unwrap_or(0).min(topics - 1));
            }
        }

        let rng = Rng::stream(plan.settings.seed, 111);
        Self { changes: Vec::new(), rescheduled: BTreeMap::new(), deleted_topics, rng }
    }

    /// Whether a message may have been canceled while it was leased, in any group.
    pub(super) fn may_be_stopped(&self, topic: TopicIncarnation, partition: Partition, seq: Seq) -> bool {
        let mut sent =
            self.changes.iter().filter(|change| change.action == JobAction::CancelRunning && change.call_ns > 0);
        sent.any(|Change { job, .. }| (job.incarnation, job.partition, job.seq) == (topic, partition, seq))
    }

    /// Sometimes chooses the delay of a postponement.
    pub(crate) fn postponement_ms(&mut self, percent: u64) -> Option<u64> {
        self.rng.percent(percent).then(|| *self.rng.pick(&[0, 20, 300]))
    }
}

impl World {
    /// Sometimes plans a change of a message whose publish was confirmed.
    pub(super) fn consider_job(&mut self, incarnation: TopicIncarnation, message: u64, published: Published) {
        let factor = if self.not_before.contains_key(&message) { 4 } else { 1 };
        if !self.jobs.rng.percent(self.settings.job_changes_percent.saturating_mul(factor).min(100)) {
            return;
        }
        let Some(topic) = self.topics.incarnation(incarnation).map(|known| known.topic) else { return };

        let group = usize::try_from(self.jobs.rng.below(self.topics.get(topic).groups.len() as u64)).expect("few");
        self.plan_change(
            Job { incarnation, group, partition: published.partition, seq: published.seq },
            topic,
            message,
        );
    }

    fn plan_change(&mut self, job: Job, topic: usize, message: u64) {
        let rng = &mut self.jobs.rng;
        let delay_ms = *rng.pick(&[0, 50, 800]);
        let action = if rng.coin() { JobAction::Cancel } else { JobAction::Reschedule { delay_ms } };
        let includes_running = action == JobAction::Cancel && self.settings.workers_percent > 0;
        let action = if includes_running && rng.percent(self.settings.workers_percent) {
            JobAction::CancelRunning
        } else {
            action
        };
        let at_us = self.now_us + *rng.pick(&[10, 3_000, 30_000, 300_000]);

        self.at(at_us, Event::ChangeJob { change: self.jobs.changes.len() });
        self.jobs.changes.push(Change { job, topic, message, action, call_ns: 0, confirmed_at: None, replaced: None });
    }

    /// Sends a planned change. It names its topic, so a topic that the plan deletes is left alone.
    pub(crate) fn change_job(&mut self, index: usize) {
        let Change { job, topic, action, .. } = self.jobs.changes[index];
        let plan = self.topics.get(topic);
        if self.is_healing || self.jobs.deleted_topics.contains(&topic) {
            return;
        }

        let group = Some(plan.groups[job.group].name.clone());
        let address =
            JobAddress { topic: plan.name.clone(), group, partition: job.partition, seq: job.seq, incarnation: None };
        self.jobs.changes[index].call_ns = self.now_ns();
        if !is_cancel(action) {
            self.jobs.changes[index].replaced = self.jobs.rescheduled.insert(job, index);
        }

        let change = JobChange { job: address, action, request_id: index as u64 + 1, tree_caller: None };
        self.call(Caller::Job { change: index }, Call::Admin(AdminOperation::Job(change)));
        self.tally.operations += 1;
    }

    pub(crate) fn job_changed(&mut self, index: usize, replied: &Replied) {
        let change = self.jobs.changes[index];
        let outcome = match &replied.reply.result {
            Ok(CallResponse::Query(response)) if let QueryResponse::Job(job) = &**response => {
                self.check_job(change, job)
            }
            Ok(other) => return self.fail(format!("unexpected response to {change:?}: {other:?}")),
            Err(failure) if failure.outcome == mortarmq_node::Outcome::Unknown => Outcome::Unknown,
            Err(_) => Outcome::Refused,
        };

        // The first attempt of a retried call may have taken effect before the reply's position.
        let position = replied.reply.position;
        let action = if is_cancel(change.action) { OperateAction::Cancel } else { OperateAction::Reschedule };
        self.record_job(
            change,
            action,
            outcome,
            (outcome == Outcome::Ok && !replied.may_be_retried).then_some(position),
        );
        if is_cancel(change.action) {
            return;
        }

        match (outcome, change.replaced) {
            (Outcome::Ok, _) => self.jobs.changes[index].confirmed_at = Some(position.commit_index),
            (Outcome::Refused, Some(earlier)) => _ = self.jobs.rescheduled.insert(change.job, earlier),
            (Outcome::Refused, None) => _ = self.jobs.rescheduled.remove(&change.job),
            (Outcome::Unknown, _) => return,
        }
        if self.jobs.rng.coin() {
            self.plan_change(change.job, change.topic, change.message);
        }
    }

    /// Checks the state that a conflict names. No job is canceled twice, so `canceled` means that a retry missed its own effect.
    fn check_job(&mut self, change: Change, response: &JobResponse) -> Outcome {
        if !response.is_conflict {
            self.tally.reach(if is_cancel(change.action) { "job canceled" } else { "job rescheduled" });
            return Outcome::Ok;
        }

        let is_too_late = match response.view.state {
            JobState::Running => change.action != JobAction::CancelRunning,
            JobState::Done | JobState::Dead | JobState::Dropped | JobState::Ended => true,
            _ => false,
        };
        if !is_too_late {
            self.fail(format!("P2: the change of a job that is {} was rejected: {change:?}", response.view.state));
        }
        if response.view.cause.as_deref() == Some("superseded") {
            let plan = self.topics.get(change.topic);
            if plan.groups[change.job.group].is_queue()
                && plan.uniqueness_header(change.message) == Some(DISTINCT_HEADER)
            {
                self.fail(format!("P4: a distinct job was superseded: {change:?}"));
            }
            self.tally.reach("job superseded");
            self.record_job(change, OperateAction::Superseded, Outcome::Ok, None);
        }
        Outcome::Refused
    }

    fn record_job(&mut self, change: Change, action: OperateAction, outcome: Outcome, position: Option<Position>) {
        let Some(path) = path_name(&self.topics, change.job.incarnation, Some(change.job.group)) else { return };

        let record = Record::Operate(Operate {
            client: Some(Cow::Borrowed("jobs")),
            kind: action.kind(),
            path: Cow::Owned(path),
            msg: Some(Cow::Owned(change.message.to_string())),
            call: change.call_ns,
            ret: (outcome != Outcome::Unknown).then(|| self.now_ns()),
            outcome,
            commit: position.map(|position| position.commit_index.get()),
            epoch: position.map(|position| position.epoch.get()),
            action: Some(action),
        });
        self.histories.record(change.job.incarnation, &record);
    }

    /// The command of the last confirmed reschedule, and the number of planned changes in its group and partition.
    pub(crate) fn last_reschedule(&self) -> Option<(ChangeJob, u64)> {
        let index = self.jobs.changes.iter().rposition(|change| change.confirmed_at.is_some())?;
        let Change { job, topic, action, .. } = self.jobs.changes[index];
        let planned = self.jobs.changes.iter().filter(|other| Job { seq: job.seq, ..other.job } == job).count();

        let Job { incarnation, group, partition, seq } = job;
        let group = self.topics.get(topic).groups[group].name.clone();
        let command = ChangeJob { topic: incarnation, group, partition, seq, action, request_id: index as u64 + 1 };
        Some((command, planned as u64))
    }

    fn reschedule_of(&self, consumer: usize, delivery: &Delivery) -> Option<&Change> {
        let group = self.consumers[consumer].group?;
        let job = Job { incarnation: delivery.topic, group, partition: delivery.partition, seq: delivery.seq };

        self.jobs.rescheduled.get(&job).map(|index| &self.jobs.changes[*index])
    }

    /// Whether a reschedule may have replaced the delay, backoff or hide that a delivery follows.
    pub(super) fn is_rescheduled(&self, consumer: usize, delivery: &Delivery) -> bool {
        self.reschedule_of(consumer, delivery).is_some()
    }

    /// Whether an earlier message of the partition was canceled while it ran, in a version in which that released its batch.
    pub(super) fn follows_releasing_cancel(&self, consumer: usize, delivery: &Delivery) -> bool {
        let place = (delivery.topic, self.consumers[consumer].group, delivery.partition);
        let is_earlier =
            |job: Job| (job.incarnation, Some(job.group), job.partition) == place && job.seq < delivery.seq;

        self.settings.apply_version < Rule::CancelHidesFollowers.version().into()
            && self.jobs.changes.iter().any(|it| it.action == JobAction::CancelRunning && is_earlier(it.job))
    }

    /// How much too early a delivery is for its latest reschedule, or else for the delay of its publish, in microseconds.
    pub(super) fn early_us(&self, consumer: usize, delivery: &Delivery, message: &str) -> Option<u64> {
        let Some(change) = self.reschedule_of(consumer, delivery) else {
            let number = message.parse().ok()?;
            let is_run_early =
                || self.jobs.rescheduled.values().any(|index| self.jobs.changes[*index].message == number);
            let early_us = self.before_due_us(*self.not_before.get(&number)?)?;

            // A job that ran early may also be dead-lettered early.
            return (self.consumers[consumer].group.is_some() || !is_run_early()).then_some(early_us);
        };
        let JobAction::Reschedule { delay_ms } = change.action else { return None };

        // An old handle can hide the message again, and a purge with a replay starts it anew.
        let may_be_hidden = self.settings.visibility_percent > 0 && delivery.previous != DeliveryId::ZERO;
        let call_us = change.call_ns / 1000;
        if delivery.position.commit_index < change.confirmed_at?
            || may_be_hidden
            || self.operator.may_move(change.topic, call_us)
        {
            return None;
        }
        self.before_due_us(call_us + delay_ms * 1000)
    }
}

const fn is_cancel(action: JobAction) -> bool {
    matches!(action, JobAction::Cancel | JobAction::CancelRunning)
}
