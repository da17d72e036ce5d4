//! Linearizable queries via a Raft read index. Waiting queries share one; peeks and traces then read the records.

use mortarmq_admin_api::{LeaderView, StatsView};
use mortarmq_calls::{Failure, PeekView, PeekedMessage, Query, QueryResponse};
use mortarmq_shard::Topic;
use mortarmq_shard::names::dead_letter_name;
use mortarmq_shard::record::open_record;
use mortarmq_types::{Mutant, NodeId, Partition, Position, Seq, TopicIncarnation};
use mortarmq_wire::{ErrorCode, RecordBody};

use crate::admin::ages::lease_scan_limit;
use crate::api::config::Now;
use crate::api::output::{ReadJob, ReadResult};
use crate::api::refusal::check_partition;
use crate::api::reply::Response;
use crate::api::views::{balance, dead_letters, defaults, groups, links, metadata, stats, summary, topics};
use crate::base::Freshness;
use crate::node::Node;
use crate::read::read_index::PendingQuery;
use crate::read::recent::Stored;
use crate::views;
use crate::waiting::Diagnosis;

/// Limits of one peek: messages, and approximate bytes.
pub(super) const PEEK_MAX: u32 = 1000;
const PEEK_BYTES: u64 = 4 << 20;

/// A query that waits for a disk read.
#[derive(Debug)]
pub(crate) struct PendingRead {
    pub(crate) query_id: u64,
    pub(crate) position: Position,
    pub(crate) freshness: Freshness,
    pub(crate) topic: TopicIncarnation,
    pub(crate) name: String,
    pub(crate) partition: Partition,
    pub(crate) kind: ResponseKind,
}

/// The kind of response to build from a read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ResponseKind {
    Messages,
    DeadLetters,
    Trace(Seq),
}

impl Node {
    /// Handles an admin query.
    pub fn handle_query(&mut self, now: Now, query_id: u64, query: Query) {
        self.turn(now);
        if Mutant::StaleRead.is_on() || (Mutant::ReadWithoutIndex.is_on() && self.is_leader()) {
            if let Some(result) = self.look_up(query_id, &query, Freshness::Confirmed) {
                self.engine.base.reply(query_id, result);
            }
            return;
        }
        if query == Query::Leader && !self.is_leader() && self.leader().is_some() {
            // The leader is known from its heartbeats, so this needs no read index.
            let view = self.leader_view();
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
        let has_other_leader = !self.is_leader() && self.leader().is_some();
        if has_other_leader || (!self.has_peers() && self.fence().is_none()) {
            return self.engine.base.reply(query_id, Err(failure));
        }
        if let Some(result) = self.look_up(query_id, query, Freshness::Stale) {
            self.engine.base.reply_with(query_id, self.position(), Freshness::Stale, result);
        }
    }

    /// The requester of a query or operation has gone. A redrive that is not finished stops where it is.
    pub fn handle_query_abandoned(&mut self, now: Now, query_id: u64) {
        self.turn(now);
        self.forget_cluster_query(query_id);
        if let Some(leader) = &mut self.leading {
            self.engine.reads.forget_query(query_id);
            leader.redrives.forget(query_id);
            leader.backups.forget(query_id);
        }
    }

    /// Serves the queries whose read index is confirmed from the current state.
    pub(crate) fn serve_queries(&mut self, token: u64) {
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
    pub(crate) fn fail_queries(&mut self, failure: &Failure) {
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
    pub(crate) fn handle_query_read(&mut self, ticket: u64, result: ReadResult) {
        if self.leading.as_ref().is_some_and(|leader| leader.redrives.is_reading(ticket)) {
            return self.handle_dead_letters_read(ticket, result);
        }
        if self.propose_seek(ticket, &result) || self.keep_page(ticket, &result) {
            return;
        }
        if let Some(pending) = self.admin.jobs.remove(&ticket) {
            return self.handle_job_read(pending, result);
        }
        let Some(reading) = self.admin.reading.remove(&ticket) else { return };
        let response = match result {
            ReadResult::Records(records) => {
                let found = records.into_iter().map(Stored::from);
                let messages = found.filter_map(|stored| peeked(reading.partition, &stored)).collect();
                Ok(self.messages_response(reading.kind, reading.topic, reading.name, messages))
            }
            ReadResult::Trace { record, ledger } => self.trace_response(&reading, record, ledger),
            ReadResult::Failed(text) => Err(Failure::new(ErrorCode::Internal, text)),
            ReadResult::Index(_) | ReadResult::Since(_) | ReadResult::File(_) | ReadResult::Range(_) => {
                Err(Failure::new(ErrorCode::Internal, "unexpected kind of read result"))
            }
        };
        self.engine.base.reply_with(reading.query_id, reading.position, reading.freshness, response);
    }

    pub(crate) fn leader_view(&self) -> LeaderView {
        let (leader_id, leader_epoch) = (self.leader().map(NodeId::get), self.engine.base.replica.epoch().get());
        LeaderView { leader_id, leader_epoch, quorum_state: self.quorum_state() }
    }

    /// Responds from the state, or starts a read and returns `None` to respond later.
    fn look_up(
        &mut self,
        query_id: u64,
        query: &Query,
        freshness: Freshness,
    ) -> Option<Result<QueryResponse, Failure>> {
        let leader = self.leader().map(NodeId::get);
        let state = self.engine.base.state();
        let topic = match query.topic().map(|name| state.topic_by_name(name).ok_or(name)).transpose() {
            Ok(topic) => topic,
            Err(name) => return Some(Err(unknown_topic(name))),
        };
        let named = || topic.expect("an unknown topic was rejected above");
        let response = match query {
            Query::Stats { .. } => QueryResponse::Stats(self.stats(topic, freshness)),
            Query::Balance { topic } => {
                QueryResponse::Balance(balance::view(state, topic.as_deref(), self.engine.base.time()))
            }
            Query::Summary(selection) => QueryResponse::Summary(summary::view(self, selection)),
            Query::Topics => QueryResponse::Topics(topics::list(state)),
            Query::Schedules(selection) => QueryResponse::Schedules(self.list_schedules(selection)),
            Query::Topic { .. } => QueryResponse::Topic(topics::describe(state, named().0, named().1, leader)),
            Query::Groups { .. } => {
                let diagnosis = Diagnosis::for_topic(self, named().1);
                QueryResponse::Groups(groups::view(self, named().1, &self.admin.ages, &diagnosis))
            }
            Query::Children { .. } => QueryResponse::Children(links::children(state, named().0, named().1)),
            Query::Queue { .. } => QueryResponse::Queue(views::queue::view(state, named().0, named().1)),
            Query::DeadLetterProgress { .. } => QueryResponse::DeadLetterProgress(self.run_progress(named().0)),
            Query::Defaults => QueryResponse::Defaults(defaults::view(state)),
            Query::Leader => QueryResponse::Leader(self.leader_view()),
            Query::Nodes => QueryResponse::Nodes(self.cluster_view()),
            Query::Peek { partition, from, max, .. } => {
                let (id, topic) = named();
                let name = topic.name.clone();
                if let Err(failure) = check_partition(topic, *partition) {
                    return Some(Err(failure));
                }
                let range = retained(topic, *partition, *from);
                let requester = (query_id, freshness);
                return self.peek(requester, ResponseKind::Messages, (id, name), *partition, range, *max);
            }
            Query::DeadLetters { partition, from, max, .. } => {
                let (id, topic) = named();
                if let Err(failure) = check_partition(topic, *partition) {
                    return Some(Err(failure));
                }
                let name = dead_letter_name(&topic.name);
                let Some(dead) = state.dead_letters_of(id) else {
                    return Some(Ok(QueryResponse::DeadLetters(dead_letters::view(state, id, name, Vec::new()))));
                };
                let range = retained(&state.topics[&dead], *partition, *from);
                let requester = (query_id, freshness);
                return self.peek(requester, ResponseKind::DeadLetters, (dead, name), *partition, range, *max);
            }
            Query::Job(job) => return self.query_job(query_id, job, freshness).err().map(Err),
            Query::Jobs { first, count } => return Some(self.job_summaries(first, *count)),
            Query::Trace { partition, seq, .. } => {
                let (id, topic) = named();
                let name = topic.name.clone();
                if let Err(failure) = check_message(topic, *partition, *seq) {
                    return Some(Err(failure));
                }
                self.begin_trace((query_id, freshness), (id, name), *partition, *seq);
                return None;
            }
        };
        Some(Ok(response))
    }

    fn stats(&self, only: Option<(TopicIncarnation, &Topic)>, freshness: Freshness) -> StatsView {
        let state = self.engine.base.state();
        let leader = self.leader().map(NodeId::get);
        let every = || state.topics.iter().map(|(id, topic)| (*id, &**topic)).collect();
        let shown: Vec<_> = only.map_or_else(every, |one| vec![one]);
        let lease_scan_limit = lease_scan_limit(shown.iter().map(|(_, topic)| *topic));
        let diagnosis = Diagnosis::new(self, lease_scan_limit);
        let row = |(id, topic): (TopicIncarnation, &Topic)| {
            let mut row = stats::topic_stats(state, id, topic, leader, self.engine.base.time());
            row.schedules = self.schedule_stats(&topic.name);
            for (path, group) in topic.paths.values().zip(&mut row.groups) {
                self.admin.ages.fill_ages(state, &state.paths[path], lease_scan_limit, group);
                group.waiting_by = diagnosis.counts(*path);
                self.consumers.fill_consumers(&self.engine.base, *path, group);
            }
            row
        };
        StatsView {
            node: self.engine.base.config.node_id.get(),
            shard: self.engine.base.config.shard.get(),
            epoch: state.epoch.get(),
            commit_index: state.commit_index.get(),
            quorum_state: self.quorum_state(),
            stale: freshness == Freshness::Stale,
            groups_expired: self.engine.base.state().groups_expired,
            topics: shown.into_iter().map(row).collect(),
            links: links::balances(state, only.map(|(_, topic)| topic.name.as_str()), self.engine.base.time()),
        }
    }

    fn peek(
        &mut self,
        (query_id, freshness): (u64, Freshness),
        kind: ResponseKind,
        (topic, name): (TopicIncarnation, String),
        partition: Partition,
        range: std::ops::Range<Seq>,
        max: u32,
    ) -> Option<Result<QueryResponse, Failure>> {
        // The start comes from the request and may be close to `u64::MAX`.
        let end = Seq::new(range.start.get().saturating_add(u64::from(max.min(PEEK_MAX)))).min(range.end);
        let in_memory = self.engine.reads.recent().first(topic, partition).unwrap_or(range.end);
        if range.start >= in_memory || range.start >= end {
            let mut messages = Vec::new();
            let mut bytes = 0;
            let mut seq = range.start;
            while seq < end && bytes < PEEK_BYTES {
                let Some(stored) = self.engine.reads.recent().get(topic, partition, seq) else { break };
                bytes += stored.record.len() as u64;
                messages.extend(peeked(partition, stored));
                seq = seq.next();
            }
            return Some(Ok(self.messages_response(kind, topic, name, messages)));
        }
        let (from, to) = (range.start, end.min(in_memory));
        let needed = self.engine.reads.recent().needed_ticket(topic, partition);
        let ticket = self.engine.read(needed, ReadJob::Records { topic, partition, from, to, max_bytes: PEEK_BYTES });
        let reading = PendingRead { query_id, position: self.position(), freshness, topic, name, partition, kind };
        self.admin.reading.insert(ticket, reading);
        None
    }

    fn messages_response(
        &self,
        kind: ResponseKind,
        topic: TopicIncarnation,
        name: String,
        messages: Vec<PeekedMessage>,
    ) -> QueryResponse {
        match kind {
            ResponseKind::DeadLetters => {
                QueryResponse::DeadLetters(dead_letters::view(self.engine.base.state(), topic, name, messages))
            }
            ResponseKind::Messages | ResponseKind::Trace(_) => QueryResponse::Peek(PeekView { topic: name, messages }),
        }
    }
}

pub(crate) fn unknown_topic(name: &str) -> Failure {
    Failure::new(
        ErrorCode::UnknownTopic,
        format!("topic {name:?} does not exist; create it: mortarmq topics create {name}"),
    )
}

/// The retained sequences of an existing partition, starting at `from`.
fn retained(topic: &Topic, partition: Partition, from: Seq) -> std::ops::Range<Seq> {
    let found = &topic.partitions[partition.index()];
    from.max(found.kept.first_seq)..found.last_seq.next()
}

pub(super) fn check_message(topic: &Topic, partition: Partition, seq: Seq) -> Result<(), Failure> {
    check_partition(topic, partition)?;
    let last = topic.partitions[partition.index()].last_seq;
    if seq >= Seq::FIRST && seq <= last {
        return Ok(());
    }
    let text = match last {
        Seq::ZERO => format!("partition {partition} of topic {:?} has no messages yet", topic.name),
        _ => format!(
            "partition {partition} of topic {:?} has no message {seq}: its sequences are 1 to {last}",
            topic.name
        ),
    };
    Err(Failure::new(ErrorCode::UnknownPartition, text))
}

/// Converts a stored record for a peek; `None` if it is corrupt (P11).
fn peeked(partition: Partition, stored: &Stored) -> Option<PeekedMessage> {
    let record = open_record(&stored.record).ok()?;
    let (body, _) = RecordBody::parse_stored(record.body(), record.has_headers).ok()?;
    let slice = |part: &[u8]| record.body().slice_ref(part);
    let headers = body.headers().into_iter().flatten().map(|(name, value)| (slice(name), slice(value))).collect();
    Some(PeekedMessage {
        partition: partition.get(),
        sequence: stored.seq.get(),
        published_at_ms: stored.published_at.get(),
        commit_index: stored.position.commit_index.get(),
        epoch: stored.position.epoch.get(),
        key: slice(body.key()),
        value: slice(body.value()),
        headers,
        record,
    })
}
