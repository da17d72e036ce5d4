//! Dispatch of queries. They are linearizable: all that are waiting share one Raft read index.

use mortarmq_calls::{Failure, Query, QueryResponse};
use mortarmq_types::{Mutant, NodeId};

use crate::admin::jobs::job_summaries;
use crate::admin::queries::{PendingRead, ResponseKind};
use crate::admin::{group_view, summary};
use crate::api::config::Now;
use crate::api::output::ReadResult;
use crate::api::refusal::unknown_topic;
use crate::api::reply::Response;
use crate::api::views::{balance, defaults, links, metadata, topics};
use crate::base::Freshness;
use crate::cluster::peers::leader_view;
use crate::node::Node;
use crate::read::read_index::PendingQuery;
use crate::views;
use crate::waiting::Diagnosis;

impl Node {
    /// Handles an admin query.
    pub fn handle_query(&mut self, now: Now, query_id: u64, query: Query) {
        self.turn(now);
        if Mutant::StaleRead.is_on() || (Mutant::ReadWithoutIndex.is_on() && self.engine.base.is_leader()) {
            if let Some(result) = self.look_up(query_id, &query, Freshness::Confirmed) {
                self.engine.base.reply(query_id, result);
            }
            return;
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
        if let Some(result) = self.look_up(query_id, query, Freshness::Stale) {
            self.engine.base.reply_with(query_id, self.engine.base.position(), Freshness::Stale, result);
        }
    }

    /// The requester of a query or operation has gone. A redrive that is not finished stops where it is.
    pub fn handle_query_abandoned(&mut self, now: Now, query_id: u64) {
        self.turn(now);
        self.cluster.transfers.forget(query_id);
        self.cluster.membership.forget(query_id);
        self.engine.reads.forget_query(query_id);
        self.redrives.forget(query_id);
        self.backups.forget(query_id);
    }

    /// Serves the queries whose read index is confirmed from the current state.
    pub(super) fn serve_queries(&mut self, token: u64) {
        for asked in self.engine.reads.take_confirmed(token) {
            match asked {
                PendingQuery::Metadata { to, names } => {
                    let view = metadata::view(
                        self.engine.base.state(),
                        self.engine.base.config.node_id,
                        self.engine.base.replica.epoch(),
                        &names,
                    );
                    self.engine.respond(to, Ok(Response::Metadata(view)));
                }
                PendingQuery::Query { query_id, query } => {
                    if let Some(result) = self.look_up(query_id, &query, Freshness::Confirmed) {
                        self.engine.base.reply(query_id, result);
                    }
                }
                PendingQuery::Operation { query_id, operation } => self.propose_operation(query_id, &operation),
                PendingQuery::EmptyPull { pull_id } => self.consumers.empty_pull_confirmed(&mut self.engine, pull_id),
                PendingQuery::EmptyTake { slot } => self.consumers.empty_take_confirmed(slot),
                PendingQuery::Heartbeat(to) => self.engine.respond(to, Ok(Response::Heartbeat)),
            }
        }
    }

    /// Responds to the queries of a leadership that has ended.
    pub(super) fn fail_queries(&mut self, failure: &Failure) {
        for asked in self.engine.reads.take_queries() {
            match asked {
                PendingQuery::Metadata { to, .. } | PendingQuery::Heartbeat(to) => {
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
        if !self.movers.keep_page(ticket, &result) {
            self.admin.handle_read(&mut self.engine, &self.consumers, ticket, result);
        }
    }

    /// Responds from the state, or starts a read and returns `None` to respond later.
    fn look_up(
        &mut self,
        query_id: u64,
        query: &Query,
        freshness: Freshness,
    ) -> Option<Result<QueryResponse, Failure>> {
        let leader = self.engine.base.leader().map(NodeId::get);
        let state = self.engine.base.state();
        let topic = match query.topic().map(|name| state.topic_by_name(name).ok_or(name)).transpose() {
            Ok(topic) => topic,
            Err(name) => return Some(Err(unknown_topic(name))),
        };
        let named = || topic.expect("an unknown topic was rejected above");
        let reading = |partition, kind| {
            let (topic, found) = named();
            let name = found.name.clone();
            PendingRead { query_id, position: state.position(), freshness, topic, name, partition, kind }
        };

        let response = match query {
            Query::Stats { .. } => {
                QueryResponse::Stats(self.admin.stats(&self.engine, &self.consumers, &self.publisher, topic, freshness))
            }
            Query::Balance { topic } => {
                QueryResponse::Balance(balance::view(state, topic.as_deref(), self.engine.base.time()))
            }
            Query::Summary(selection) => {
                QueryResponse::Summary(summary::view(&self.engine, &self.consumers, selection))
            }
            Query::Topics => QueryResponse::Topics(topics::list(state)),
            Query::Schedules(selection) => {
                QueryResponse::Schedules(self.publisher.list_schedules(&self.engine.base, selection))
            }
            Query::Topic { .. } => QueryResponse::Topic(topics::describe(state, named().0, named().1, leader)),
            Query::Groups { .. } => {
                let diagnosis = Diagnosis::for_topic(&self.engine, &self.consumers, named().1);
                QueryResponse::Groups(group_view::view(named().1, &self.admin.ages, &diagnosis))
            }
            Query::Children { .. } => QueryResponse::Children(links::children(state, named().0, named().1)),
            Query::Queue { .. } => QueryResponse::Queue(views::queue::view(state, named().0, named().1)),
            Query::DeadLetterProgress { .. } => {
                QueryResponse::DeadLetterProgress(self.redrives.progress(self.engine.base.state(), named().0))
            }
            Query::Defaults => QueryResponse::Defaults(defaults::view(state)),
            Query::Leader => QueryResponse::Leader(leader_view(&self.engine)),
            Query::Nodes => QueryResponse::Nodes(self.cluster.cluster_view(&self.engine.base)),
            Query::Peek { partition, from, max, .. } => {
                let reading = reading(*partition, ResponseKind::Messages);
                return self.admin.peek(&mut self.engine, reading, *from, *max);
            }
            Query::DeadLetters { partition, from, max, .. } => {
                let reading = reading(*partition, ResponseKind::DeadLetters);
                return self.admin.peek(&mut self.engine, reading, *from, *max);
            }
            Query::Job(job) => {
                return self
                    .admin
                    .query_job(&mut self.engine, &self.consumers, query_id, job, freshness)
                    .err()
                    .map(Err);
            }
            Query::Jobs { first, count } => return Some(job_summaries(&self.engine.base, first, *count)),
            Query::Trace { partition, seq, .. } => {
                let reading = reading(*partition, ResponseKind::Trace(*seq));
                return self.admin.begin_trace(&mut self.engine, reading, *seq).err().map(Err);
            }
        };
        Some(Ok(response))
    }
}
