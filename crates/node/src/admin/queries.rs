//! Statistics, peeks, and the responses that wait for a disk read.

use mortarmq_admin_api::StatsView;
use mortarmq_calls::refusal::check_partition;
use mortarmq_calls::{Failure, PeekView, PeekedMessage, QueryResponse};
use mortarmq_shard::Topic;
use mortarmq_shard::exchange::ExchangeId;
use mortarmq_shard::names::dead_letter_name;
use mortarmq_shard::record::open_record;
use mortarmq_types::{NodeId, Partition, Position, Seq, TopicIncarnation, mutant};
use mortarmq_wire::{ErrorCode, RecordBody};

use crate::admin::Admin;
use crate::admin::traces::trace_response;
use crate::api::output::{ReadJob, ReadResult};
use crate::api::views::shards;
use crate::api::views::{dead_letters, exchanges, links, stats, trace};
use crate::base::{Base, Freshness};
use crate::cluster::peers::quorum_state;
use crate::consume::Consumers;
use crate::dead_letters::staying;
use crate::engine::Engine;
use crate::read::recent::Stored;
use crate::schedules::publisher::Publisher;
use crate::waiting::{Diagnosis, lease_scan_limit};

/// Limits of one peek: messages, and approximate bytes.
pub(super) const PEEK_MAX: u32 = 1000;
const PEEK_BYTES: u64 = 4 << 20;

/// A query or operation to respond to, and the state that the response is based on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester {
    pub(crate) query_id: u64,
    pub(crate) position: Position,
    pub(crate) freshness: Freshness,
}

/// A query that waits for a disk read.
#[derive(Debug)]
pub(crate) struct PendingRead {
    pub(crate) requester: Requester,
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

impl PendingRead {
    pub(crate) fn new(
        requester: Requester,
        (id, topic): (TopicIncarnation, &Topic),
        partition: Partition,
        kind: ResponseKind,
    ) -> Self {
        Self { requester, topic: id, name: topic.name.clone(), partition, kind }
    }
}

impl Admin {
    /// Handles a finished read for a seek by time, job, peek or trace.
    pub(crate) fn handle_read(&mut self, engine: &mut Engine, consumers: &Consumers, ticket: u64, result: ReadResult) {
        if self.propose_seek(engine, ticket, &result) || self.dead_jobs.handle_read(engine, ticket, &result) {
            return;
        }
        if let Some(pending) = self.jobs.remove(&ticket) {
            return self.handle_job_read(engine, consumers, pending, result);
        }
        if let Some(pending) = self.history_reads.remove(&ticket) {
            self.handle_history_read(&mut engine.base, pending, result);
            return self.serve_woken(engine, consumers);
        }
        if let Some(pending) = self.searches.remove(&ticket) {
            return pending.finish(&mut engine.base, result);
        }
        let Some(reading) = self.reading.remove(&ticket) else { return };
        let response = match result {
            ReadResult::Records(records) => {
                let found = records.into_iter().map(Stored::from);
                let messages = found.filter_map(|stored| peeked(reading.partition, &stored)).collect();
                Ok(messages_response(&engine.base, &reading, messages))
            }
            ReadResult::Trace { record, ledger } => trace_response(engine, consumers, &reading, record, ledger),
            ReadResult::Failed(text) => Err(Failure::new(ErrorCode::Internal, text)),
            ReadResult::Index(_)
            | ReadResult::History(_)
            | ReadResult::Search(_)
            | ReadResult::Matching { .. }
            | ReadResult::Since(_)
            | ReadResult::Keys(_)
            | ReadResult::File(_)
            | ReadResult::Piece(_)
            | ReadResult::Done
            | ReadResult::Range(_) => Err(Failure::new(ErrorCode::Internal, "unexpected kind of read result")),
        };
        let Requester { query_id, position, freshness } = reading.requester;
        engine.base.reply_with(query_id, position, freshness, response);
    }

    pub(crate) fn stats(
        &self,
        engine: &Engine,
        consumers: &Consumers,
        publisher: &Publisher,
        only: Option<(TopicIncarnation, &Topic)>,
        freshness: Freshness,
    ) -> StatsView {
        let state = engine.base.state();
        let leader = engine.base.leader().map(NodeId::get);
        let every = || state.topics.iter().map(|(id, topic)| (*id, &**topic)).collect();
        let shown: Vec<_> = only.map_or_else(every, |one| vec![one]);
        let lease_scan_limit = lease_scan_limit(shown.iter().map(|(_, topic)| *topic));
        let diagnosis = Diagnosis::new(engine, consumers, lease_scan_limit);
        let row = |(id, topic): (TopicIncarnation, &Topic)| {
            let mut row = stats::topic_stats(state, id, topic, leader, engine.base.time());
            row.schedules = publisher.schedule_stats(&engine.base, &topic.name);
            row.task = super::tasks::view::metrics(&engine.base, consumers, &self.tasks, id);
            for (group_id, group) in topic.groups.values().zip(&mut row.groups) {
                self.ages.fill_ages(state, &state.groups[group_id], lease_scan_limit, group);
                group.waiting_by = diagnosis.counts(*group_id);
                mutant!(StatsMiscounted, group.scheduled += group.in_flight);
                consumers.fill_consumers(&engine.base, *group_id, group);
            }
            row
        };
        StatsView {
            shards: shards::positions(engine.base.state()),
            node: engine.base.config.node_id.get(),
            shard: engine.base.config.shard.get(),
            epoch: state.epoch.get(),
            commit_index: state.commit_index.get(),
            quorum_state: quorum_state(engine),
            stale: freshness == Freshness::Stale,
            groups_expired: engine.base.state().groups_expired,
            topics: shown.into_iter().map(row).collect(),
            links: links::balances(state, only.map(|(_, topic)| topic.name.as_str()), engine.base.time()),
            exchanges: if only.is_none() { exchanges::balances(state) } else { Vec::new() },
            default_exchange: exchanges::counters(state, ExchangeId::DEFAULT),
        }
    }

    /// Responds with up to `max` messages or dead letters, or starts a read and returns `None` to respond later.
    pub(crate) fn peek(
        &mut self,
        engine: &mut Engine,
        mut reading: PendingRead,
        from: Seq,
        max: u32,
    ) -> Result<Option<QueryResponse>, Failure> {
        let state = engine.base.state();
        check_partition(&state.topics[&reading.topic], reading.partition)?;

        if matches!(reading.kind, ResponseKind::DeadLetters) {
            reading.name = dead_letter_name(&reading.name);
            match state.dead_letters_of(reading.topic) {
                Some(dead) => reading.topic = dead,
                None => return Ok(Some(messages_response(&engine.base, &reading, Vec::new()))),
            }
        }

        let PendingRead { topic, partition, .. } = reading;
        let range = retained(&state.topics[&topic], partition, from);
        // The start comes from the request and may be close to `u64::MAX`.
        let end = Seq::new(range.start.get().saturating_add(u64::from(max.min(PEEK_MAX)))).min(range.end);
        let in_memory = engine.reads.recent().first(topic, partition).unwrap_or(range.end);
        if range.start >= in_memory || range.start >= end {
            let mut messages = Vec::new();
            let mut bytes = 0;
            let mut seq = range.start;
            while seq < end && bytes < PEEK_BYTES {
                let Some(stored) = engine.reads.recent().get(topic, partition, seq) else { break };
                bytes += stored.record.len() as u64;
                messages.extend(peeked(partition, stored));
                seq = seq.next();
            }
            return Ok(Some(messages_response(&engine.base, &reading, messages)));
        }
        let (from, to) = (range.start, end.min(in_memory));
        let needed = engine.reads.recent().needed_ticket(topic, partition);
        let ticket = engine.read(needed, ReadJob::records(topic, partition, from..to, PEEK_BYTES));
        self.reading.insert(ticket, reading);
        Ok(None)
    }
}

fn messages_response(base: &Base, reading: &PendingRead, mut messages: Vec<PeekedMessage>) -> QueryResponse {
    let state = base.state();
    let is_past_retention = state.past_retention(reading.topic, reading.partition, base.time());
    for message in &mut messages {
        let seq = Seq::new(message.sequence);
        message.id = trace::message_id(state, reading.topic, reading.partition, seq);
        if matches!(reading.kind, ResponseKind::Messages) && is_past_retention(seq) {
            message.withhold();
        }
    }

    let name = reading.name.clone();
    match reading.kind {
        ResponseKind::DeadLetters => {
            let mut view = dead_letters::view(state, reading.topic, name, messages);
            staying::explain(state, reading.topic, &mut view.dead_letters);
            QueryResponse::DeadLetters(view)
        }
        ResponseKind::Messages | ResponseKind::Trace(_) => QueryResponse::Peek(PeekView { topic: name, messages }),
    }
}

/// The retained sequences of an existing partition, starting at `from`.
fn retained(topic: &Topic, partition: Partition, from: Seq) -> std::ops::Range<Seq> {
    let found = &topic.partitions[partition.index()];
    mutant!(PeekSkipsFirst, return from.max(found.kept.first_seq).next()..found.last_seq.next());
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
        id: None,
        published_at_ms: stored.published_at.get(),
        commit_index: stored.position.commit_index.get(),
        epoch: stored.position.epoch.get(),
        key: slice(body.key()),
        value: slice(body.value()),
        headers,
        record,
        is_past_retention: false,
    })
}
