//! Dispatch of queries. They are linearizable: all that are waiting share one Raft read index.

use mortarmq_admin_api::ShardsView;
use mortarmq_calls::refusal::{failure, unknown_topic};
use mortarmq_calls::{Failure, MoveResponse, Query, QueryResponse};
use mortarmq_shard::state::Topic;
use mortarmq_types::{Mutant, NodeId};

use crate::admin::jobs::{RecentEvents, Timing, cancels, job_summaries, maybe_canceled};
use crate::admin::queries::{PendingRead, Requester, ResponseKind};
use crate::admin::tasks::findings::view as task_findings;
use crate::admin::{Admin, group_load, group_view, summary, tasks};
use crate::api::config::Now;
use crate::api::output::ReadResult;
use crate::api::reply::Response;
use crate::api::views::{balance, defaults, exchanges, links, metadata, plans, queue, topics};
use crate::base::Freshness;
use crate::cluster::peers::leader_view;
use crate::cluster::shards;
use crate::consume::Consumers;
use crate::engine::Engine;
use crate::history::Selection;
use crate::moves::source::family_size;
use crate::node::Node;
use crate::read::read_index::PendingQuery;
use crate::waiting::Diagnosis;

impl Node {
    /// Handles an admin query.
    pub fn handle_query(&mut self, now: Now, query_id: u64, query: Query) {
        self.turn(now);
        if Mutant::StaleRead.is_on() || (Mutant::ReadWithoutIndex.is_on() && self.engine.base.is_leader()) {
            return self.respond_to_query(query_id, &query, Freshness::Confirmed);
        }
        if query == Query::Leader && !self.engine.base.is_leader() && self.engine.base.leader().is_some() {
            // The leader is known from its heartbeats, so this needs no read index.
            let view = leader_view(&self.engine);
            return self.engine.base.reply(query_id, Ok(QueryResponse::Leader(view)));
        }
        match self.engine.refusal_to_serve() {
            None => self.engine.reads.await_read_index(PendingQuery::Query { query_id, query }),
            Some(failure) => self.respond_without_index(query_id, &query, failure),
        }
    }

    /// Responds without a read index. If no majority with a newer state is known, it serves the local state, marked stale. If
    /// another leader is known, or this node has no peers and is not fenced, it returns `failure`.
    fn respond_without_index(&mut self, query_id: u64, query: &Query, failure: Failure) {
        let has_other_leader = !self.engine.base.is_leader() && self.engine.base.leader().is_some();
        if has_other_leader || (!self.engine.base.has_peers() && self.engine.base.fence().is_none()) {
            return self.engine.base.reply(query_id, Err(failure));
        }
        self.respond_to_query(query_id, query, Freshness::Stale);
    }

    /// The requester of a query or operation has gone. A redrive that is not finished stops where it is.
    pub fn handle_query_abandoned(&mut self, now: Now, query_id: u64) {
        self.turn(now);
        self.cluster.transfers.forget(query_id);
        self.cluster.membership.forget(query_id);
        self.engine.reads.forget_query(query_id);
        self.redrives.forget(query_id);
        self.backups.forget(query_id);
        self.overviews.forget(query_id);
        self.admin.waiters.forget(query_id);
    }

    /// Serves the queries whose read index is confirmed from the current state.
    pub(super) fn serve_queries(&mut self, now: Now, token: u64) {
        for asked in self.engine.reads.take_confirmed(token) {
            match asked {
                PendingQuery::Metadata { to, names } => {
                    let base = &self.engine.base;
                    let view = metadata::view(base.state(), base.config.node_id, base.reported_epoch(), &names);
                    self.engine.respond(to, Ok(Response::Metadata(view)));
                }
                PendingQuery::Declare { to, topic: declared, if_missing } => {
                    let result = match self.engine.base.state().find_declared(&declared) {
                        Ok(Some((topic, partitions))) => {
                            Ok(Response::Declared { topic, name: declared.name, partitions, existed: true })
                        }
                        Ok(None) => Err(*if_missing),
                        Err(refusal) => Err(failure(&refusal)),
                    };
                    self.engine.respond(to, result);
                }
                PendingQuery::Query { query_id, query } => {
                    self.respond_to_query(query_id, &query, Freshness::Confirmed);
                }
                PendingQuery::Operation { query_id, operation } => self.operation_confirmed(now, query_id, operation),
                PendingQuery::EmptyPull { pull_id } => self.consumers.empty_pull_confirmed(&mut self.engine, pull_id),
                PendingQuery::EmptyTake { slot } => self.consumers.empty_take_confirmed(slot),
                PendingQuery::Heartbeat(to) => self.engine.respond(to, Ok(Response::Heartbeat)),
            }
        }
    }

    /// Responds to the queries of a leadership that has ended.
    pub(super) fn fail_queries(&mut self, failure: &Failure) {
        self.admin.recent_events = RecentEvents::default();
        for query_id in self.admin.waiters.take_all() {
            self.engine.base.reply(query_id, Err(failure.clone()));
        }
        for asked in self.engine.reads.take_queries() {
            match asked {
                PendingQuery::Declare { to, .. } | PendingQuery::Metadata { to, .. } | PendingQuery::Heartbeat(to) => {
                    self.engine.respond(to, Err(failure.clone()));
                }
                PendingQuery::Query { query_id, query } => {
                    self.respond_without_index(query_id, &query, failure.clone())
                }
                PendingQuery::Operation { query_id, .. } => self.engine.base.reply(query_id, Err(failure.clone())),
                // All pulls and receives end with the leadership.
                PendingQuery::EmptyPull { .. } | PendingQuery::EmptyTake { .. } => {}
            }
        }
    }

    /// Handles a finished read for a peek, trace, seek by time, dead-letter run or move task.
    pub(super) fn handle_query_read(&mut self, ticket: u64, result: ReadResult) {
        if self.redrives.is_reading(ticket) {
            return self.redrives.handle_read(&mut self.engine.base, ticket, result);
        }
        if !self.move_tasks.keep_page(ticket, &result) && !self.forwarder.keep_page(ticket, &result) {
            self.admin.handle_read(&mut self.engine, &self.consumers, ticket, result);
        }
    }

    fn respond_to_query(&mut self, query_id: u64, query: &Query, freshness: Freshness) {
        let position = self.position();
        if let Some(result) = self.look_up(Requester { query_id, position, freshness }, query).transpose() {
            self.engine.base.reply_with(query_id, position, freshness, result);
        }
    }

    /// Builds the response from the state, or starts a read and returns `None` to respond later.
    fn look_up(&mut self, requester: Requester, query: &Query) -> Result<Option<QueryResponse>, Failure> {
        let Self { engine, consumers, admin, publisher, redrives, cluster, outgoing_moves, .. } = self;
        let (base, state, records, since) = (&engine.base, engine.base.state(), &admin.tasks, cluster.ready_since);
        let node_id = base.config.node_id;

        let topic =
            query.topic().map(|name| state.topic_by_name(name).ok_or_else(|| unknown_topic(name))).transpose()?;
        let named = || topic.expect("an unknown topic was rejected above");
        let reading = |partition, kind| PendingRead::new(requester, named(), partition, kind);

        let response = match query {
            Query::Stats { .. } => admin.stats(engine, consumers, publisher, topic, requester.freshness).into(),
            Query::Balance { topic } => balance::view(state, topic.as_deref(), base.time()).into(),
            Query::Summary(selection) => summary::view(engine, consumers, &admin.ages, selection).into(),
            Query::Findings { visible } => task_findings(engine, consumers, admin, since, visible.as_ref()).view.into(),
            Query::TaskFindings { visible } => task_findings(engine, consumers, admin, since, visible.as_ref()).into(),
            Query::WaitingParents { visible, stalls } => records.waiting_parents(base, visible.as_ref(), stalls).into(),
            Query::OpenCancels => cancels::open(state).into(),
            Query::Tasks(selection) => tasks::view::list(base, consumers, admin, selection).into(),
            Query::Workers { visible, task } => {
                records.workers(base, consumers, visible.as_ref(), task.as_deref()).into()
            }
            Query::Topics => topics::list(state).into(),
            Query::Exchanges { names } => exchanges::describe(state, names).into(),
            Query::Schedules(selection) => publisher.list_schedules(base, selection).into(),
            Query::Topic { .. } => topics::describe(state, named().0, named().1, base.leader().map(NodeId::get)).into(),
            Query::Groups { .. } => groups(engine, consumers, admin, named().1),
            Query::Demand { group, .. } => group_load::demand(base, named().1, group, requester.freshness)?.into(),
            Query::Keys { group, .. } => group_load::keys(state, named().1, group)?.into(),
            Query::Children { .. } => links::children(state, named().0, named().1).into(),
            Query::Queue { .. } => queue::view(state, named().0, named().1).into(),
            Query::DeadLetterProgress { .. } => redrives.progress(state, named().0).into(),
            Query::Defaults => defaults::view(state).into(),
            Query::Leader => leader_view(engine).into(),
            Query::Nodes => cluster.cluster_view(base).into(),
            Query::Shards => ShardsView { moves: outgoing_moves.views(state), ..shards::view(engine, cluster) }.into(),
            Query::Loads => plans::loads(state).into(),
            Query::Family(_) => topics::family(state, named().0).into(),
            Query::Relatives(_) => Vec::from_iter(state.relatives(named().0).map(|it| it.name.clone())).into(),
            Query::FamilySize(key) => MoveResponse::Size(family_size(state, key)).into(),
            Query::LooseTies => MoveResponse::LooseTies(self.forwarder.loose_ties(state)).into(),
            Query::Metadata { names } => metadata::view(state, node_id, base.reported_epoch(), names).into(),
            Query::Overview { since, waits } => {
                let waits = *waits && requester.freshness == Freshness::Confirmed;
                return Ok(self.overviews.serve(base, requester.query_id, *since, waits));
            }
            Query::Peek { partition, from, max, .. } => {
                return admin.peek(engine, reading(*partition, ResponseKind::Messages), *from, *max);
            }
            Query::DeadLetters { partition, from, max, .. } => {
                return admin.peek(engine, reading(*partition, ResponseKind::DeadLetters), *from, *max);
            }
            Query::Job(job) => return later(admin.query_job(engine, consumers, requester, job, Timing::Now)),
            Query::JobEnd(job) => return later(admin.query_job(engine, consumers, requester, job, Timing::AtEnd)),
            Query::EndedJobs { of, jobs, waits } => {
                return later(admin.query_ended_jobs(&mut engine.base, requester, of, jobs.clone(), *waits));
            }
            Query::Saved { job, .. } | Query::Signals { job, .. } | Query::Events { job, .. } => {
                return later(admin.read_history(engine, requester, job, Selection::of(query)));
            }
            Query::JobList { first, filter, limit } => {
                return admin.list_jobs(engine, requester, first, *filter, *limit);
            }
            Query::Search(search) => return later(admin.search(engine, requester, search)),
            Query::MaybeCanceled { of, jobs } => maybe_canceled(base, of, jobs)?,
            Query::Jobs { first, count } => job_summaries(base, first, *count)?,
            Query::Trace { partition, seq, .. } => {
                return later(admin.begin_trace(engine, reading(*partition, ResponseKind::Trace(*seq)), *seq));
            }
        };
        Ok(Some(response))
    }
}

fn groups(engine: &Engine, consumers: &Consumers, admin: &Admin, topic: &Topic) -> QueryResponse {
    group_view::view(topic, &admin.ages, &Diagnosis::for_topic(engine, consumers, topic)).into()
}

/// The result of a look-up whose response follows later.
fn later(begun: Result<(), Failure>) -> Result<Option<QueryResponse>, Failure> {
    begun.map(|()| None)
}
