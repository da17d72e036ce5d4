//! Traces: the history of one message, read from its record and the ledger.

use mortarmq_admin_api::{MessageLocation, TraceEvent, TraceView, link_name};
use mortarmq_calls::remove_error_texts;
use mortarmq_calls::{Failure, QueryResponse, member_text};
use mortarmq_shard::State;
use mortarmq_shard::ledger::{JobResult, LedgerEvent, LedgerKind};
use mortarmq_shard::link_event::{LinkEvent, LinkEventKind};
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::record::open_record;
use mortarmq_storage::StoredRecord;
use mortarmq_types::{KeyHash, Partition, Seq, TopicIncarnation};
use mortarmq_wire::ErrorCode;

use crate::admin::queries::{PendingRead, ResponseKind, check_message};
use crate::admin::{Admin, jobs};
use crate::api::output::ReadJob;
use crate::api::views::trace;
use crate::base::Base;
use crate::consume::Consumers;
use crate::engine::Engine;
use crate::envelope::key_and_size;
use crate::history::unreadable;
use crate::read::recent::Stored;
use crate::waiting::Diagnosis;

impl Admin {
    /// Starts a trace. The ledger is read once everything applied so far has been written to it.
    pub(crate) fn begin_trace(&mut self, engine: &mut Engine, reading: PendingRead, seq: Seq) -> Result<(), Failure> {
        let PendingRead { topic, partition, .. } = reading;
        check_message(&engine.base.state().topics[&topic], partition, seq)?;

        let ticket = engine.read(engine.base.segments.last_ticket(), ReadJob::Trace { topic, partition, seq });
        self.reading.insert(ticket, reading);
        Ok(())
    }
}

/// The first retained sequence of a partition, or `Seq::FIRST` if the topic does not exist.
fn first_retained(state: &State, topic: TopicIncarnation, partition: Partition) -> Seq {
    let topic = state.topics.get(&topic);
    topic.map_or(Seq::FIRST, |topic| topic.partitions[partition.index()].kept.first_seq)
}

pub(super) fn trace_response(
    engine: &Engine,
    consumers: &Consumers,
    reading: &PendingRead,
    record: Result<Option<StoredRecord>, String>,
    payloads: Vec<bytes::Bytes>,
) -> Result<QueryResponse, Failure> {
    let ResponseKind::Trace(seq) = reading.kind else {
        return Err(Failure::new(ErrorCode::Internal, "unexpected trace result for a read that is not a trace"));
    };
    let mut events = Vec::with_capacity(payloads.len() + 1);
    let kept_from = first_retained(engine.base.state(), reading.topic, reading.partition);
    let stored = record.as_ref().ok().and_then(Option::as_ref);
    let key = stored.and_then(|stored| key_and_size(&stored.record)).map_or(KeyHash::NONE, |(key, _)| key);
    match record {
        Ok(Some(record)) => events.push(stored_event(&Stored::from(record))),
        Ok(None) if seq < kept_from => events.push(trimmed_event(kept_from)),
        Ok(None) => {}
        Err(reason) => events.push(unreadable_event(&reason)),
    }
    for payload in payloads {
        if let Some(event) = LinkEvent::decode(&payload).map_err(unreadable)? {
            events.push(link_event(engine.base.state(), &reading.name, &event, seq));
            continue;
        }
        let event = LedgerEvent::decode(payload).map_err(unreadable)?;
        let Some(event) = event.of_message(seq) else { continue };
        events.push(ledger_event(engine.base.state(), &reading.name, &event));
    }
    let mut status = trace::statuses(engine.base.state(), (reading.topic, reading.partition, seq), engine.base.time());
    for row in &mut status {
        trace::resolve_settled(row, &events, seq >= kept_from);
    }

    if let Some(topic) = engine.base.state().topics.get(&reading.topic) {
        let diagnosis = Diagnosis::for_topic(engine, consumers, topic);
        for (row, id) in status.iter_mut().zip(topic.groups.values()) {
            row.waiting = diagnosis.message_view(*id, reading.partition, seq, key);
        }
    }

    let PendingRead { topic, partition, .. } = *reading;
    let location = mortarmq_shard::MessageLocation { topic, partition, seq };
    let message_id = trace::message_id(engine.base.state(), topic, partition, seq);

    let mut view = TraceView { events, standing: status, message_id, due_at_ms: None };
    add_due_times(&engine.base, &mut view, location);
    if engine.base.state().past_retention(topic, partition, engine.base.time())(seq) {
        remove_error_texts(&mut view);
    }
    Ok(QueryResponse::Trace(view))
}

fn add_due_times(base: &Base, view: &mut TraceView, at: mortarmq_shard::MessageLocation) {
    let state = base.state();
    let Some(topic) = state.topics.get(&at.topic) else { return };
    let due_in = |group: &str| {
        jobs::due_at_ms(state, at.topic, state.job(at.topic, group, at.partition, at.seq, base.time()).ok()?)
    };

    if topic.groups.is_empty() {
        view.due_at_ms = due_in(QUEUE_GROUP);
    }

    // A link's delay counts from the publish, whose time is 0 if the record is unreadable.
    let stored = view.events.first().filter(|event| event.stage == "stored" && event.time_ms > 0);
    let groups = topic.groups.keys().map(|group| due_in(group));
    let links = state.links_from(topic).map(|link| Some(stored?.time_ms + link.delay_ms));
    for (row, due_at_ms) in view.standing.iter_mut().zip(groups.chain(links)) {
        if row.standing.is_scheduled() {
            row.due_at_ms = due_at_ms;
        }
    }
}

fn stored_event(stored: &Stored) -> TraceEvent {
    let detail = match open_record(&stored.record) {
        Ok(record) if record.producer_id.get() == 0 => String::new(),
        Ok(record) => format!("producer {:016x} number {}", record.producer_id.get(), record.producer_seq),
        Err(error) => format!("unreadable: {error}"),
    };
    let (time_ms, commit_index) = (stored.published_at.get(), stored.position.commit_index.get());
    TraceEvent { time_ms, commit_index, ..stored_event_without_record(detail) }
}

/// The `stored` event of a message whose record retention has removed.
fn trimmed_event(kept_from: Seq) -> TraceEvent {
    stored_event_without_record(format!("record removed by retention: this partition starts at sequence {kept_from}"))
}

fn unreadable_event(reason: &str) -> TraceEvent {
    stored_event_without_record(format!("unreadable: {reason}"))
}

/// A `stored` event without time or producer, which only the record holds.
fn stored_event_without_record(detail: String) -> TraceEvent {
    TraceEvent {
        time_ms: 0,
        commit_index: 0,
        path: "-".to_owned(),
        stage: "stored".to_owned(),
        delivery_id: None,
        attempt: None,
        member: None,
        cause: None,
        detail,
        counterpart: None,
    }
}

fn ledger_event(state: &State, topic: &str, event: &LedgerEvent) -> TraceEvent {
    let group =
        state.groups.get(&event.group).map_or_else(|| format!("path-{}", event.group), |group| group.name.clone());
    let (stage, cause) = match event.kind {
        LedgerKind::Leased(cause) => ("leased", Some(cause.word())),
        LedgerKind::Extended => ("extended", None),
        LedgerKind::LeaseEnded(cause) => ("lease_ended", Some(cause.word())),
        LedgerKind::Acked => ("acked", None),
        LedgerKind::Dead(death) => ("dead", Some(death.word())),
        LedgerKind::Dropped(reason) => ("dropped", Some(reason.word())),
        LedgerKind::Redriven => ("redriven", None),
        LedgerKind::Replayed => ("replayed", None),
        LedgerKind::Rescheduled => ("rescheduled", None),
        LedgerKind::Postponed => ("postponed", None),
        LedgerKind::Saved => ("saved", None),
        LedgerKind::Signaled => ("signaled", None),
        LedgerKind::Canceled => ("canceled", None),
    };
    let detail = match (event.previous.get(), event.detail.as_str()) {
        // A result has its own grant and lifetime, so only the job's status shows it.
        (_, detail) if event.kind == LedgerKind::Acked && !detail.is_empty() => match JobResult::decode(detail) {
            JobResult::Value(json) => format!("result of {} bytes", json.len()),
            JobResult::Error(_) => "the worker could not store its result".to_owned(),
        },
        (0, detail) => detail.to_owned(),
        (previous, "") => format!("follows delivery {previous}"),
        (previous, detail) => format!("follows delivery {previous}, {detail}"),
    };
    TraceEvent {
        time_ms: event.wall.get(),
        commit_index: event.commit_index.get(),
        path: format!("{topic}/{group}"),
        stage: stage.to_owned(),
        delivery_id: (event.first_delivery.get() != 0).then(|| event.first_delivery.get()),
        attempt: (event.attempt.get() != 0).then(|| event.attempt.get()),
        member: (event.member.get() != 0).then(|| member_text(event.member)),
        cause: cause.map(str::to_owned),
        detail,
        counterpart: None,
    }
}

fn link_event(state: &State, topic: &str, event: &LinkEvent, seq: Seq) -> TraceEvent {
    let found = state.topics.get(&event.topic).map(|other| other.name.clone());
    let other = found.clone().unwrap_or_else(|| format!("topic-{}", event.topic.to_hex()));
    let (path, stage, direction) = match event.kind {
        LinkEventKind::CopiedTo => (link_name(topic, &other), "copied", "to"),
        LinkEventKind::CopiedFrom => (link_name(&other, topic), "copied", "from"),
        LinkEventKind::Dropped => (link_name(topic, &other), "dropped", ""),
    };
    let location = event.counterpart(seq).map(|(partition, seq)| (partition.get(), seq.get()));
    let detail = location.map_or_else(
        || "the link ended before it copied the message".to_owned(),
        |(partition, sequence)| format!("{direction} partition {partition}, sequence {sequence} of {other}"),
    );
    let counterpart = |(topic, (partition, sequence))| MessageLocation { topic, partition, sequence };
    TraceEvent {
        time_ms: event.wall.get(),
        commit_index: event.commit_index.get(),
        path,
        stage: stage.to_owned(),
        counterpart: found.zip(location).map(counterpart),
        ..stored_event_without_record(detail)
    }
}
