//! The status of one job, the wait for its end, and its cancel, reschedule and signals.
//!
//! A response describes the job at one log position: that of the read index, or of the change. The ledger is read only for what the
//! state does not know, so a job that has never run costs no disk read. Nor does a short one that has just ended.

pub(crate) mod cancels;
mod dead;
mod history;
mod list;
mod reads;
mod recent;
mod search;
mod view;
mod waiters;

use mortarmq_admin_api::{JobState, MessageLocation};
use mortarmq_calls::refusal::{failure, unknown_topic};
use mortarmq_calls::{Failure, JobAddress, JobChange, JobPositions, JobResponse, JobSummary, QueryResponse};
use mortarmq_delivery::{DropReason, JobState as DeliveryState, JobStatus};
use mortarmq_shard::command::{CancelTree, SignalJob};
use mortarmq_shard::dead_letter::DEAD_LETTER_GROUP;
use mortarmq_shard::ledger::Signal;
use mortarmq_shard::{ChangeJob, Command, JobAction, JobCode, Outcome, Refusal, Setting, State, Topic};
use mortarmq_types::{ClusterTime, GroupId, KeyHash, Partition, Seq, TopicIncarnation};
use mortarmq_wire::{ErrorCode, Subcode};
use serde_json::Value;

pub(crate) use self::dead::DeadJobs;
pub(crate) use self::list::{PendingList, maybe_canceled};
pub(crate) use self::reads::PendingHistory;
pub(crate) use self::recent::RecentEvents;
pub(crate) use self::search::PendingSearch;
pub(crate) use self::view::due_at_ms;
pub(crate) use self::waiters::JobWaiters;
use self::waiters::{Awaited, Waiter};
use crate::admin::Admin;
use crate::admin::changes::propose_change;
use crate::admin::operations::unknown_group;
use crate::admin::queries::{PEEK_MAX, Requester, check_message};
use crate::api::output::{ReadJob, ReadResult};
use crate::api::views::trace::message_id;
use crate::base::{Base, Freshness};
use crate::consume::Consumers;
use crate::engine::Engine;
use crate::envelope::key_and_size;
use crate::history::{JobKey, Selection, StatusRead};
use crate::write::waiter::{Change, Job, ProposedChange};

/// A response that may lack the job's history.
#[derive(Debug)]
pub(crate) struct PendingJob {
    requester: Requester,
    job: Job,
    response: JobResponse,
    /// Whether its retention was over when the query arrived. Its result is then no longer shown.
    is_trimmed: bool,
}

impl PendingJob {
    fn warn_unreadable(&mut self) {
        let warning = "the job's history is unreadable; mortarmq trace shows the error".to_owned();
        if !self.response.warnings.contains(&warning) {
            self.response.warnings.push(warning);
        }
    }

    fn respond(mut self, engine: &mut Engine) {
        // The history has given the start.
        let view = &mut self.response.view;
        if view.state == JobState::Running {
            view.running_ms = view.started_at_ms.map(|started| engine.base.wall.get().saturating_sub(started));
        }
        if view.state == JobState::Dead {
            view.purged = self.job.is_purged(&engine.base, view.dead_letter.as_ref());
        }

        let Requester { query_id, position, freshness } = self.requester;
        engine.base.reply_with(query_id, position, freshness, Ok(QueryResponse::Job(Box::new(self.response))));
    }
}

/// When a query about a job is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timing {
    /// At once.
    Now,
    /// Once the job has ended.
    AtEnd,
    /// The same, for a query that has already waited.
    Woken,
}

impl Job {
    /// Chooses the group. Only a topic without groups stands in for its queue: on any other, creating one would change nothing
    /// for the consumers.
    pub(crate) fn resolve(state: &State, address: &JobAddress) -> Result<Self, Failure> {
        let (id, topic) = state.topic_by_name(&address.topic).ok_or_else(|| unknown_topic(&address.topic))?;
        if address.incarnation.is_some_and(|expected| expected != id) {
            return Err(Failure::new(ErrorCode::UnknownJob, "the topic of this job has been deleted"));
        }

        let Some(group) = address.group.as_deref().or_else(|| topic.implied_group()) else {
            let groups = view::list(topic.groups.keys());
            return Err(group_required(&format!("topic {:?} has the groups {groups}", topic.name)));
        };
        if !topic.groups.contains_key(group) && topic.implied_group() != Some(group) {
            return Err(unknown_group(&topic.name, group));
        }

        Ok(Self {
            topic: id,
            topic_name: topic.name.clone(),
            group: group.to_owned(),
            is_group_named: address.group.is_some(),
            partition: address.partition,
            seq: address.seq,
        })
    }

    fn status(&self, state: &State, now: ClusterTime) -> Result<JobStatus, Failure> {
        state.job(self.topic, &self.group, self.partition, self.seq, now).map_err(|refusal| {
            if !matches!(refusal, Refusal::UnknownJob | Refusal::UnknownPartition { .. }) {
                return failure(&refusal);
            }

            let (cause, subcode) = match check_message(&state.topics[&self.topic], self.partition, self.seq) {
                Ok(()) => (format!("group {:?} starts after it", self.group), Some(Subcode::GroupStartsLater)),
                Err(missing) => (missing.message, None),
            };
            let text = format!("no job at offset {} (sequence {}): {cause}", self.offset(), self.seq);
            Failure { subcode, ..Failure::new(ErrorCode::UnknownJob, text) }
        })
    }

    /// Rejects a change that would go to an unused queue by default, while a group with consumers still has the job. Any other
    /// group only causes a warning, so that adding one does not break an application's cancels.
    fn check_implied_group(&self, state: &State, now: ClusterTime) -> Result<(), Failure> {
        if self.is_group_named || self.group(state).is_some_and(|id| !state.groups[&id].is_unread) {
            return Ok(());
        }

        for (group, id) in &state.topics[&self.topic].groups {
            let status = state.job(self.topic, group, self.partition, self.seq, now);
            if !state.groups[id].is_unread && status.is_ok_and(|status| status.state != DeliveryState::Settled) {
                let cause = format!("group {:?} has never had a consumer, and {group:?} also has the job", self.group);
                return Err(group_required(&cause));
            }
        }
        Ok(())
    }

    /// Whether a job that has died has lost its dead letter. One that was retried during the read of its history has not.
    fn is_purged(&self, base: &Base, dead_letter: Option<&MessageLocation>) -> bool {
        let is_kept = |at: &MessageLocation| has_dead_letter(base, self.topic, self.partition, Seq::new(at.sequence));
        let status = self.status(base.state(), base.time());
        !dead_letter.is_some_and(is_kept) && status.is_ok_and(|status| status.state == DeliveryState::Settled)
    }

    fn key(&self, state: &State) -> JobKey {
        let Self { topic, partition, seq, .. } = *self;
        JobKey { topic, partition, seq, group: self.group(state).unwrap_or(GroupId::ZERO) }
    }

    fn offset(&self) -> u64 {
        self.seq.get().saturating_sub(1)
    }

    /// The group, unless it is yet to be created or has been deleted.
    fn group(&self, state: &State) -> Option<GroupId> {
        state.topics.get(&self.topic)?.groups.get(&self.group).copied()
    }
}

impl Admin {
    /// Responds with a job's status, at once or after a read, unless it returns an error.
    pub(crate) fn query_job(
        &mut self,
        engine: &mut Engine,
        consumers: &Consumers,
        requester: Requester,
        address: &JobAddress,
        timing: Timing,
    ) -> Result<(), Failure> {
        let state = engine.base.state();
        let job = Job::resolve(state, address)?;
        let status = job.status(state, engine.base.time())?;
        if timing != Timing::Now && !status.state.has_ended() && requester.freshness == Freshness::Confirmed {
            self.waiters.add(requester.query_id, address, &job, job.group(state), Awaited::Status);
            return Ok(());
        }

        let mut response = view::describe(engine, consumers, &job, status);
        response.warnings.extend(view::group_warning(state, &job));

        let first_retained = state.topics[&job.topic].partitions[job.partition.index()].kept.history_from;
        let is_over =
            job.seq < first_retained || state.past_retention(job.topic, job.partition, engine.base.time())(job.seq);
        let is_trimmed = is_over && timing != Timing::Woken;
        let needs_read = has_history(status) || view::is_held(status) || view::needs_key(state, &job, status);
        let ended_in = job.group(state).filter(|_| status.state == DeliveryState::Settled);
        let recent = ended_in.and_then(|group| self.recent_events.history(group, job.partition, job.seq));

        let pending = PendingJob { requester, job, response, is_trimmed };
        match recent {
            Some(ledger) => {
                self.handle_job_read(engine, consumers, pending, ReadResult::Trace { record: Ok(None), ledger })
            }
            None => self.finish_job(engine, pending, needs_read),
        }
        Ok(())
    }

    /// Responds with those of some jobs that have ended or are unknown. With `waits`, it does so only once there is one.
    pub(crate) fn query_ended_jobs(
        &mut self,
        base: &mut Base,
        requester: Requester,
        of: &JobAddress,
        jobs: Vec<(Partition, Seq)>,
        waits: bool,
    ) -> Result<(), Failure> {
        let (state, now) = (base.state(), base.time());
        let job = Job::resolve(state, of)?;
        let is_open = |(partition, seq)| {
            state.job(job.topic, &job.group, partition, seq, now).is_ok_and(|status| !status.state.has_ended())
        };

        let found: Vec<_> = jobs.iter().copied().filter(|at| !is_open(*at)).collect();
        let Requester { query_id, position, freshness } = requester;
        if found.is_empty() && waits && freshness == Freshness::Confirmed {
            self.waiters.add(query_id, of, &job, job.group(state), Awaited::AnyOf(jobs));
        } else {
            let response = JobPositions { topic: job.topic, group: job.group, found, next: None };
            base.reply_with(query_id, position, freshness, Ok(response.into()));
        }
        Ok(())
    }

    /// Runs the queries again whose jobs may have ended, or have a new event. Call it once the ledger events of the applied batches are queued.
    pub(crate) fn serve_woken(&mut self, engine: &mut Engine, consumers: &Consumers) {
        while let Some((query_id, Waiter { address, awaited, .. })) = self.waiters.poll_woken() {
            let requester = Requester { query_id, position: engine.base.position(), freshness: Freshness::Confirmed };
            let result = match awaited {
                Awaited::Status => self.query_job(engine, consumers, requester, &address, Timing::Woken),
                Awaited::AnyOf(jobs) => self.query_ended_jobs(&mut engine.base, requester, &address, jobs, true),
                Awaited::Event { after } => {
                    self.read_history(engine, requester, &address, Selection::Events { after, waits: true })
                }
            };
            if let Err(failure) = result {
                engine.base.reply(query_id, Err(failure));
            }
        }
    }

    /// Responds to a change that apply has not refused.
    pub(crate) fn job_changed(
        &mut self,
        engine: &mut Engine,
        consumers: &Consumers,
        requester: Requester,
        change: ProposedChange,
        outcome: &Outcome,
    ) {
        let Outcome::Job { code, status } = *outcome else {
            unreachable!("ChangeJob ends in Job or Refused, not {outcome:?}")
        };
        let ProposedChange { job, action, attempts, has_never_run } = change;

        let mut response = view::describe(engine, consumers, &job, status);
        response.is_conflict = code == JobCode::Conflict;
        response.has_never_run = has_never_run;
        response.has_open_cancel = cancels::is_open(engine.base.state(), &job);
        response.warnings.extend(view::scope_warning(engine.base.state(), &job, &response.view));

        let mut needs_read = has_history(status);
        let is_dropped = status.state == DeliveryState::Settled && !matches!(action, JobAction::Reschedule { .. });
        if status.state == DeliveryState::Canceled {
            // The ledger records its end only with that of its lease.
            self.waiters.wake_jobs(job.topic, job.partition, job.seq..job.seq.next());
        } else if code == JobCode::Done && is_dropped {
            history::set_dropped(&mut response.view, DropReason::Canceled);
            needs_read = attempts > 0;
        }
        self.finish_job(engine, PendingJob { requester, job, response, is_trimmed: false }, needs_read);
    }

    fn finish_job(&mut self, engine: &mut Engine, pending: PendingJob, needs_read: bool) {
        if needs_read {
            let read = StatusRead {
                job: pending.job.key(engine.base.state()),
                through: pending.requester.position.commit_index,
                histories: self.histories.clone(),
            };
            let ticket = engine.read(engine.base.segments.last_ticket(), ReadJob::Status(read));
            self.jobs.insert(ticket, pending);
        } else {
            pending.respond(engine);
        }
    }

    /// Completes a response with the job's history. A failed read is only a warning, because a change has been applied by now.
    pub(super) fn handle_job_read(
        &mut self,
        engine: &mut Engine,
        consumers: &Consumers,
        mut pending: PendingJob,
        result: ReadResult,
    ) {
        let PendingJob { job, response, requester, is_trimmed } = &mut pending;
        let state = engine.base.state();

        let (mut is_complete, mut lacks_end) = (false, false);
        if let ReadResult::Trace { record, ledger } = result {
            is_complete = history::add(response, &ledger, job.group(state), requester.position.commit_index).is_ok();
            // Ledger files are not trimmed in order, so an old death may not be the latest.
            lacks_end =
                response.view.state == JobState::Ended || (*is_trimmed && response.view.state == JobState::Dead);
            if let Some(successor) = &mut response.view.superseded_by {
                successor.id = message_id(state, job.topic, job.partition, Seq::new(successor.sequence));
            }
            if *is_trimmed && response.result.take_if(|result| !result.is_empty()).is_some() {
                response.view.state = JobState::Ended;
            }

            let stored = record.ok().flatten().and_then(|stored| key_and_size(&stored.record));
            if let Ok(status) = job.status(state, engine.base.time()) {
                let key = stored.map_or(KeyHash::NONE, |(key, _)| key);
                view::explain(engine, consumers, job, status, key, &mut response.view);
            }
        }

        if !is_complete {
            pending.warn_unreadable();
        }
        if lacks_end { self.dead_jobs.describe(engine, pending) } else { pending.respond(engine) }
    }
}

/// The states of up to `count` consecutive jobs.
pub(crate) fn job_summaries(base: &Base, first: &JobAddress, count: u32) -> Result<QueryResponse, Failure> {
    let state = base.state();
    let job = Job::resolve(state, first)?;

    let summary = |seq| match state.job(job.topic, &job.group, job.partition, Seq::new(seq), base.time()) {
        Ok(status) => {
            JobSummary { state: view::api_state(status.state), due_at_ms: due_at_ms(state, job.topic, status) }
        }
        Err(_) => JobSummary { state: JobState::NotOwed, due_at_ms: None },
    };
    let end = job.seq.get().saturating_add(count.min(PEEK_MAX).into());
    Ok(QueryResponse::Jobs((job.seq.get()..end).map(summary).collect()))
}

/// Builds the command of a change.
pub(crate) fn job_change(base: &Base, change: JobChange) -> Result<(Command, Change), Failure> {
    let JobChange { job, action, request_id, tree_caller } = change;
    let state = base.state();
    let job = Job::resolve(state, &job)?;
    let status = job.status(state, base.time())?;
    job.check_implied_group(state, base.time())?;

    let Job { topic, partition, seq, .. } = job;
    let change = ChangeJob { topic, group: job.group.clone(), partition, seq, action, request_id };
    let command = match tree_caller {
        Some(caller) => Command::CancelTree(CancelTree { change, caller }.into()),
        None => Command::ChangeJob(change),
    };
    let has_never_run = cancels::has_never_run(state, &job, status.state);
    Ok((command, Change::Job(ProposedChange { job, action, attempts: status.attempts, has_never_run })))
}

/// Proposes a signal.
pub(crate) fn signal(engine: &mut Engine, query: u64, address: &JobAddress, detail: String) -> Result<(), Failure> {
    let base = &engine.base;
    let job = Job::resolve(base.state(), address)?;
    job.status(base.state(), base.time())?;
    job.check_implied_group(base.state(), base.time())?;
    check_inline(&base.state().topics[&job.topic], &detail)?;
    engine.admit_signal(detail.len())?;

    let Job { topic, group, partition, seq, .. } = job;
    let signal = SignalJob { topic, group, partition, seq, detail: detail.into() };
    propose_change(engine, query, (Command::SignalJob(signal.into()), Change::Other))
}

/// Keeps a value that belongs in the task's store out of the log, whoever sends it.
fn check_inline(topic: &Topic, detail: &str) -> Result<(), Failure> {
    let limit = topic.settings.get(Setting::InlineBytes);
    let json = Signal::decode(detail).map_or(detail, |signal| signal.json);
    let is_reference = |value: Value| value.is_null() || (value["$stored"].is_string() && value["bytes"].is_u64());
    if json.len() as u64 <= limit
        || (json.len() <= REFERENCE_BYTES_MAX && serde_json::from_str(json).is_ok_and(is_reference))
    {
        return Ok(());
    }

    let text = format!(
        "the signal has {} bytes, and the task keeps values above inline_bytes={limit} in its store: send it from an app with that store",
        json.len()
    );
    Err(Failure::new(ErrorCode::TooLarge, text))
}

/// Whether one of a topic's dead letters is unsettled.
fn has_dead_letter(base: &Base, topic: TopicIncarnation, partition: Partition, seq: Seq) -> bool {
    let state = base.state();
    let status = state.dead_letters_of(topic).map(|id| state.job(id, DEAD_LETTER_GROUP, partition, seq, base.time()));
    status.is_some_and(|status| status.is_ok_and(|status| status.state != DeliveryState::Settled))
}

/// Whether a job is settled or has failed, so that the ledger knows more than the state.
fn has_history(status: JobStatus) -> bool {
    status.state == DeliveryState::Settled || status.attempts > u32::from(view::is_held(status))
}

fn group_required(cause: &str) -> Failure {
    Failure::new(ErrorCode::MalformedPayload, format!("group required: {cause}")).with_subcode(Subcode::GroupRequired)
}

/// Enough for the longest name of an app, and two hashes.
const REFERENCE_BYTES_MAX: usize = 400;
