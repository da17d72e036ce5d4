//! The calls of the driver and the questions of pipelines, from their arrival until their reply.
//!
//! # Invariants
//! 1. A job gets exactly one reply, unless it is dropped.
//! 2. A job either has calls in the routers, which end by their own deadlines, or is in `parked`.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_calls::refusal::{failure, not_leader, unplaced};
use mortarmq_calls::{
    AdminOperation, Call, CallReply, CallResponse, Failure, HostQuery, HostResponse, Needs, Query, QueryResponse,
    Scope, ToConnection,
};
use mortarmq_shard::command::PlacementCommand;
use mortarmq_shard::family::Key;
use mortarmq_shard::{ExchangeError, Refusal};
use mortarmq_types::{ConnectionId, MonotonicTime, Position, ShardId, TopicIncarnation};
use mortarmq_wire::Outcome;

use super::controller::PAUSE_MS;
use super::locate::{Location, locate, locate_key};
use super::mirrors::Presence;
use super::surveys::{Survey, SurveyStep};
use super::{Host, HostOutput, Purpose};
use crate::api::output::UnfinishedCall;
use crate::calls::origin::after_uncertain_attempt;
use crate::calls::streams::LEADERLESS_MS;

/// The unfinished jobs.
#[derive(Debug)]
pub(super) struct Jobs {
    timeout_ms: u64,
    open: BTreeMap<Asker, Job>,
    /// The jobs that wait for news.
    parked: BTreeSet<Asker>,
    detached: u64,
}

/// Identifies a job by the recipient of its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Asker {
    Call(u64),
    Pipeline(ConnectionId),
    Nobody(u64),
}

#[derive(Debug)]
struct Job {
    work: Work,
    deadline: MonotonicTime,
    /// Whether it waits for a leader no longer than a request of a stream does, because it holds up a whole connection.
    is_urgent: bool,
    /// The sync that it has started, if any.
    sync: Option<u64>,
    /// The ids of its calls in the routers, by shard.
    calls: BTreeMap<ShardId, u64>,
}

#[derive(Debug)]
enum Work {
    /// Finds a shard. Then it sends a call there, or else names it to a pipeline.
    Locate(Needs, Option<UnfinishedCall>),
    /// Waits for the reply to that call.
    Forwarded(Needs),
    /// Asks several shards, and merges their responses.
    Survey(Survey),
    /// Brings the catalog up to date: for one topic, or for all.
    Sync(Option<TopicIncarnation>),
}

/// The result of trying to advance a job.
enum Progress {
    /// It waits for its calls.
    Sent,
    /// It waits for news of this shard.
    Parked(ShardId),
    /// It waits for a move, and gets this error if that takes too long.
    Tied(Failure),
    Located(ShardId, Vec<Key>),
    Done(CallReply),
}

impl Jobs {
    pub(super) const fn new(timeout_ms: u64) -> Self {
        Self { timeout_ms, open: BTreeMap::new(), parked: BTreeSet::new(), detached: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// A new asker that takes no reply.
    pub(super) const fn nobody(&mut self) -> Asker {
        self.detached += 1;
        Asker::Nobody(self.detached)
    }
}

impl Job {
    const fn new(work: Work, deadline: MonotonicTime) -> Self {
        Self { work, deadline, is_urgent: false, sync: None, calls: BTreeMap::new() }
    }

    /// Its error, which is `unknown` if an earlier attempt may have taken effect (P2).
    fn failed(&self, failure: Failure) -> CallReply {
        let is_uncertain = matches!(&self.work, Work::Locate(_, Some(call)) if call.is_uncertain);
        let failure = if is_uncertain { after_uncertain_attempt(&failure) } else { failure };
        CallReply { position: Position::default(), is_stale: false, result: Err(failure) }
    }
}

impl Host {
    pub(super) fn begin_call(&mut self, asker: Asker, call: UnfinishedCall, is_partial: bool) {
        if let Some(reply) = self.object_to_recovery(&call.call) {
            return self.finish(asker, reply);
        }

        let deadline = call.deadline(self.jobs.timeout_ms);
        let work = match (Scope::of(&call.call), &call.call) {
            (Scope::Everywhere, Call::Query(query)) => Work::Survey(Survey::new(query.clone(), is_partial)),
            (Scope::Everywhere, Call::SyncTopic(topic)) => Work::Sync(Some(*topic)),
            (Scope::Everywhere, _) => Work::Sync(None),
            (Scope::Cluster, _) => Work::Locate(Needs::default(), Some(call)),
            (Scope::One(needs), _) => Work::Locate(needs, Some(call)),
        };
        self.advance(asker, Job::new(work, deadline));
    }

    pub(super) fn begin_host_query(&mut self, connection: ConnectionId, query: HostQuery) {
        let asker = Asker::Pipeline(connection);
        let deadline = self.routers.now.after_ms(self.jobs.timeout_ms);
        let urgent = |work| Job { is_urgent: true, ..Job::new(work, deadline) };

        match query {
            HostQuery::Locate { needs, is_retry, is_resume } => {
                let work = Work::Locate(needs, None);
                let job = if is_resume {
                    Job::new(work, self.routers.now.after_ms(PAUSE_MS + 2 * LEADERLESS_MS))
                } else {
                    urgent(work)
                };
                if is_retry { self.park(asker, job) } else { self.advance(asker, job) }
            }
            HostQuery::Metadata(names) => {
                self.advance(asker, urgent(Work::Survey(Survey::new(Query::Metadata { names }, false))))
            }
        }
    }

    /// Ends a job without a reply, if it is open.
    pub(super) fn drop_job(&mut self, asker: Asker) {
        self.jobs.parked.remove(&asker);
        if let Some(mut job) = self.jobs.open.remove(&asker) {
            self.abandon_calls(&mut job);
        }
    }

    pub(super) fn retry_jobs(&mut self) {
        for asker in std::mem::take(&mut self.jobs.parked) {
            let job = self.jobs.open.remove(&asker).expect("invariant 2: a parked job is open");
            self.advance(asker, job);
        }
    }

    /// Restarts the jobs that wait for a removed shard, which will never reply.
    pub(super) fn leave_removed_shards(&mut self) {
        for shard in self.mirrors.placement().removed().keys() {
            self.routers.recall_all(*shard, |purpose| matches!(purpose, Purpose::Job(_)));
        }
    }

    /// A shard has sent a job's call back, so the job starts over once the mirrors have news.
    pub(super) fn handle_misrouted(&mut self, asker: Asker, call: UnfinishedCall) {
        let mut job = self.jobs.open.remove(&asker).expect("the calls of a job end with it");
        self.abandon_calls(&mut job);

        match &mut job.work {
            Work::Forwarded(needs) => job.work = Work::Locate(std::mem::take(needs), Some(call)),
            Work::Survey(survey) => survey.parts.clear(),
            Work::Locate(..) | Work::Sync(_) => {}
        }

        if self.routers.now < job.deadline {
            self.park(asker, Job { sync: None, ..job });
        } else {
            self.finish(asker, job.failed(unplaced()));
        }
    }

    pub(super) fn handle_job_reply(&mut self, asker: Asker, shard: ShardId, reply: CallReply) {
        let mut job = self.jobs.open.remove(&asker).expect("the calls of a job end with it");
        job.calls.remove(&shard);

        match (&mut job.work, &reply.result) {
            (Work::Forwarded(_) | Work::Sync(_), _) => self.finish(asker, reply),
            // The topic has a row now, which the mirror may show already.
            (Work::Locate(..), Ok(_)) => {
                job.sync = Some(self.mirrors.begin_sync());
                self.advance(asker, job);
            }
            (Work::Survey(Survey { is_partial: false, .. }) | Work::Locate(..), Err(failure)) => {
                self.abandon_calls(&mut job);
                self.finish(asker, job.failed(Failure { outcome: Outcome::Refused, ..failure.clone() }));
            }
            (Work::Survey(survey), _) => {
                survey.parts.insert(shard, reply);
                if job.calls.is_empty() {
                    self.advance(asker, job);
                } else {
                    self.jobs.open.insert(asker, job);
                }
            }
        }
    }

    fn advance(&mut self, asker: Asker, mut job: Job) {
        let progress = match job.work {
            Work::Locate(..) => self.advance_locate(asker, &mut job),
            Work::Survey(_) => self.advance_survey(asker, &mut job),
            Work::Sync(topic) => self.advance_sync(&mut job, topic),
            Work::Forwarded(_) => Progress::Sent,
        };

        match progress {
            Progress::Sent => _ = self.jobs.open.insert(asker, job),
            Progress::Parked(shard) if self.may_wait(&job, shard) => self.park(asker, job),
            Progress::Parked(shard) => {
                let failure = match self.routers.leader(shard) {
                    _ if let Some(fence) = &self.routers.fence => fence.clone(),
                    Some(_) if matches!(job.work, Work::Locate(..)) || !self.mirrors.is_steady() => unplaced(),
                    Some(_) | None => self.routers.leaderless(shard, not_leader(None)),
                };
                self.finish(asker, job.failed(failure));
            }
            Progress::Tied(_) if self.routers.now < job.deadline => self.park(asker, job),
            Progress::Tied(failure) => self.finish(asker, job.failed(failure)),
            Progress::Located(shard, absent) => self.respond(asker, Ok(HostResponse::Shard(shard, absent))),
            Progress::Done(reply) => self.finish(asker, reply),
        }
    }

    fn may_wait(&self, job: &Job, shard: ShardId) -> bool {
        let is_urgent = job.is_urgent && self.routers.leader(shard).is_none();
        let forgone_ms = if is_urgent { self.jobs.timeout_ms.saturating_sub(LEADERLESS_MS) } else { 0 };
        self.routers.now.after_ms(forgone_ms) < job.deadline
    }

    fn advance_locate(&mut self, asker: Asker, job: &mut Job) -> Progress {
        let Work::Locate(needs, call) = &mut job.work else { unreachable!("the caller has matched the work") };
        let is_synced = job.sync.is_some_and(|sync| self.mirrors.require(ShardId::ZERO, sync));

        match locate(&self.mirrors, needs, is_synced) {
            // Only shard 0 could confirm that something is absent.
            Location::Found(shard, absent) if call.is_some() && shard != ShardId::ZERO && !absent.is_empty() => {
                Progress::Done(job.failed(not_found(&absent[0])))
            }
            Location::Found(shard, absent) => {
                let Some(call) = call.take() else { return Progress::Located(shard, absent) };

                job.work = Work::Forwarded(std::mem::take(needs));
                job.calls.insert(shard, self.routers.resume(shard, Purpose::Job(asker), call));
                Progress::Sent
            }
            Location::Unplaced(beside) if (is_synced || job.sync.is_none()) && self.routers.now < job.deadline => {
                let reachable = self.leaders().filter_map(|(shard, leader)| leader.and(Some(shard)));
                let fits =
                    |shard: &ShardId| beside.is_none_or(|only| only == *shard) && self.mirrors.takes_permits(*shard);
                let among: Vec<ShardId> = reachable.filter(fits).collect();
                if among.is_empty() {
                    return Progress::Parked(beside.unwrap_or_default());
                }

                let place = PlacementCommand::Place(needs.new_topic.clone().unwrap_or_default(), among);
                let call = Call::Admin(AdminOperation::Placement(place));
                job.calls.insert(ShardId::ZERO, self.routers.call(ShardId::ZERO, Purpose::Job(asker), call));
                Progress::Sent
            }
            Location::Unplaced(_) | Location::Unsure => {
                self.is_synced(job, ShardId::ZERO);
                Progress::Parked(ShardId::ZERO)
            }
            Location::Apart(keys) => match self.ties.request(self.routers.now, keys) {
                Ok(waiting) => Progress::Tied(waiting),
                Err(failure) => Progress::Done(job.failed(failure)),
            },
            Location::Pending(shard) => Progress::Parked(shard),
            Location::Refused(failure) => Progress::Done(job.failed(failure)),
        }
    }

    fn advance_survey(&mut self, asker: Asker, job: &mut Job) -> Progress {
        let Work::Survey(survey) = &mut job.work else { unreachable!("the caller has matched the work") };

        match survey.advance(&mut self.mirrors, &self.routers) {
            Ok(SurveyStep::Ask(_)) if self.routers.now >= job.deadline => Progress::Done(job.failed(unplaced())),
            Ok(SurveyStep::Ask(parts)) => {
                for (shard, part) in parts {
                    job.calls.insert(shard, self.routers.call(shard, Purpose::Job(asker), Call::Query(part)));
                }
                Progress::Sent
            }
            Ok(SurveyStep::Done(reply)) => Progress::Done(reply),
            Err(awaited) => Progress::Parked(awaited),
        }
    }

    /// The sync of a topic waits for its shard alone. Any other waits for shard 0 and the shards whose leaders are in reach.
    fn advance_sync(&mut self, job: &mut Job, topic: Option<TopicIncarnation>) -> Progress {
        let is_awaited =
            |(shard, leader): (ShardId, Option<_>)| (shard == ShardId::ZERO || leader.is_some()).then_some(shard);
        let mut awaited: Vec<ShardId> = match topic.and_then(|topic| self.mirrors.placement().shard_of(topic)) {
            Some(shard) => vec![shard],
            None => self.leaders().filter_map(is_awaited).collect(),
        };
        awaited.retain(|shard| !self.is_synced(job, *shard));

        // The catalog has only the last known listing of a topic that is moving.
        if let Some(key) = topic.map(Key::Id)
            && self.mirrors.presence_of(&key) != Some(Presence::Gone)
        {
            awaited.extend(locate_key(&self.mirrors, &key).err());
        }

        let synced = CallReply { position: self.mirrors.position(), is_stale: false, result: Ok(CallResponse::Synced) };
        awaited.first().map_or(Progress::Done(synced), |shard| Progress::Parked(*shard))
    }

    /// Whether the mirror of a shard is as new as a job needs it. This starts the job's sync, if it has none.
    fn is_synced(&mut self, job: &mut Job, shard: ShardId) -> bool {
        let sync = *job.sync.get_or_insert_with(|| self.mirrors.begin_sync());
        self.mirrors.require(shard, sync)
    }

    fn park(&mut self, asker: Asker, job: Job) {
        self.jobs.open.insert(asker, job);
        self.jobs.parked.insert(asker);
    }

    fn abandon_calls(&mut self, job: &mut Job) {
        for id in std::mem::take(&mut job.calls).into_values() {
            self.routers.abandon(id);
        }
    }

    fn finish(&mut self, asker: Asker, reply: CallReply) {
        match (asker, reply.result) {
            (Asker::Call(id), result) => self.outputs.push_back(HostOutput::Call(id, CallReply { result, ..reply })),
            (_, Err(failure)) => self.respond(asker, Err(failure)),
            // A leader without a majority may lack a topic that exists.
            (_, Ok(_)) if reply.is_stale => self.respond(asker, Err(not_leader(None))),
            (_, Ok(CallResponse::Query(response))) => {
                if let QueryResponse::Metadata(view) = *response {
                    self.respond(asker, Ok(HostResponse::Metadata(view)));
                }
            }
            (_, Ok(_)) => {}
        }
    }

    fn respond(&mut self, asker: Asker, response: Result<HostResponse, Failure>) {
        if let Asker::Pipeline(connection) = asker {
            let output = ToConnection::HostResponse(Box::new(response));
            self.outputs.push_back(HostOutput::Connection(connection, ShardId::ZERO, output));
        }
    }
}

fn not_found(key: &Key) -> Failure {
    failure(&match key {
        Key::Id(_) | Key::Name(_) => Refusal::UnknownTopic,
        Key::Exchange(name) => ExchangeError::Unknown { name: name.clone() }.into(),
    })
}
