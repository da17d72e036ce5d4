//! PUB, PUB_BATCH and TXN: the record is encoded here, once, together with its command.

use std::collections::BTreeMap;

use bytes::BytesMut;
use mortarmq_node::{Failure, Request, Source};
use mortarmq_service::access::Action;
use mortarmq_service::access::headers::strip_reserved;
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::settings::AGE_MAX_MS;
use mortarmq_shard::{IdempotencyKey, PublishExtras, PublishRunBuilder, Times};
use mortarmq_types::{ProducerId, ProducerSeq, TopicIncarnation};
use mortarmq_wire::ops::{Publish, PublishBatch, PublishOptions, Transaction};
use mortarmq_wire::{ErrorCode, Op, RecordBody, write_body};

use super::{settle, topic_of};
use crate::client::connection::session::Session;

/// Handles PUB. Consecutive publishes of one read are merged into one run.
pub(crate) fn one(session: &mut Session, frame_bytes: usize, publish: &Publish<'_>) {
    let op = Op::Publish.number();
    let topic = match check_times("PUB", &publish.options).and_then(|()| allowed(session, publish.topic_id)) {
        Ok(topic) => topic,
        Err(failure) => return session.refuse(op, frame_bytes, failure),
    };
    let asked = match session.validate(topic, std::iter::once(publish.body.value())) {
        Some(Ok(schema_version)) => extras(&publish.options, schema_version),
        Some(Err(failure)) => return session.refuse(op, frame_bytes, failure),
        None => return,
    };
    if publish.producer_id == ProducerId::ZERO && publish.options.idempotency_key.is_none() {
        session.metrics.count_not_idempotent(1);
    }

    let stripped = stripped_body(session, &publish.body);
    let body = stripped.as_deref().map_or(publish.body, parse_stripped);

    let sizes = sizes(&body);
    let record = record(publish.producer_id, publish.producer_seq, &body);
    session.run_of(topic).add_asked(topic, publish.partition, sizes, &record, asked);
    session.outstanding.push(op, frame_bytes);
}

/// PUB_BATCH: one command.
pub(crate) fn batch(session: &mut Session, frame_bytes: usize, batch: &PublishBatch<'_>) {
    let Some((topic, schema_version)) = check_batch(session, Op::PublishBatch, frame_bytes, batch) else { return };
    if batch.producer_id == ProducerId::ZERO {
        let without_key = batch.records.iter().filter(|record| record.options.idempotency_key.is_none());
        session.metrics.count_not_idempotent(without_key.count() as u64);
    }

    let stripped = stripped_bodies(session, batch);
    add_batch(session.run_of(topic), (topic, schema_version), frame_bytes, batch, &stripped);
    session.outstanding.push(Op::PublishBatch.number(), frame_bytes);
}

/// Handles TXN. The grant to consume was checked by the SUB.
pub(crate) fn transaction(session: &mut Session, frame_bytes: usize, both: &Transaction<'_>) {
    let Some(target) = check_batch(session, Op::Transaction, frame_bytes, &both.batch) else { return };
    let mut run = PublishRunBuilder::default();
    add_batch(&mut run, target, frame_bytes, &both.batch, &stripped_bodies(session, &both.batch));
    let acks = settle::items_of(session, both.acks.items.iter().map(|item| settle::single(&item)).collect());
    let (source, run) = (Source::Subscription(both.acks.subscription_id), run.take().expect("one batch was added"));
    session.enqueue(Op::Transaction.number(), frame_bytes, Request::Transaction { source, acks, run });
    session.outstanding.note_acks(u16::try_from(both.acks.items.len()).expect("at most 1024 items"));
}

/// Returns the topic and schema version of a valid batch. After `None`, it has been refused or is being validated.
fn check_batch(
    session: &mut Session,
    op: Op,
    frame_bytes: usize,
    batch: &PublishBatch<'_>,
) -> Option<(TopicIncarnation, u32)> {
    let checked = batch.records.iter().try_for_each(|record| check_times(op.name(), &record.options));
    let checked = match checked.and_then(|()| allowed(session, batch.topic_id)) {
        Ok(topic) => {
            let values = batch.records.iter().map(|record| record.body.value());
            session.validate(topic, values)?.map(|schema_version| (topic, schema_version))
        }
        Err(failure) => Err(failure),
    };
    checked.map_err(|failure| session.refuse(op.number(), frame_bytes, failure)).ok()
}

fn add_batch(
    run: &mut PublishRunBuilder,
    (topic, schema_version): (TopicIncarnation, u32),
    frame_bytes: usize,
    batch: &PublishBatch<'_>,
    stripped: &BTreeMap<usize, BytesMut>,
) {
    let mut numbers = numbers(batch.producer_id, batch.first_producer_seq);
    let records = batch.records.iter().enumerate().map(|(index, item)| {
        let body = stripped.get(&index).map_or(item.body, |bytes| parse_stripped(bytes));
        let producer_seq = numbers.next().expect("decoding has ruled out an overflow");
        (sizes(&body), record(batch.producer_id, producer_seq, &body), extras(&item.options, schema_version))
    });
    run.reserve(records.len() + 1, frame_bytes);
    run.add_asked_batch(topic, batch.partition, batch.producer_id, records);
}

/// Encodes a body without the headers that its producer may not set; `None` if it has none of them.
fn stripped_body(session: &Session, body: &RecordBody<'_>) -> Option<BytesMut> {
    let headers = strip_reserved(session.permissions.as_ref()?, body.headers()?)?;

    let mut bytes = BytesMut::new();
    write_body(&mut bytes, body.key(), Some(&headers), body.value()).expect("it is smaller than a valid body");
    Some(bytes)
}

/// The results of [`stripped_body`], by index in the batch.
fn stripped_bodies(session: &Session, batch: &PublishBatch<'_>) -> BTreeMap<usize, BytesMut> {
    let records = batch.records.iter().enumerate();
    records.filter_map(|(index, item)| Some((index, stripped_body(session, &item.body)?))).collect()
}

fn parse_stripped(bytes: &[u8]) -> RecordBody<'_> {
    RecordBody::parse(bytes, true).expect("it was encoded within the same limits").0
}

/// Resolves a topic handle and checks that the client may publish to the topic.
fn allowed(session: &Session, handle: u16) -> Result<TopicIncarnation, Failure> {
    let topic = topic_of(session, handle)?;
    session.check_topic(Action::Produce, topic)?;
    Ok(topic)
}

/// The producer sequence numbers of a batch's records: consecutive, or all 0 without a producer id.
fn numbers(producer_id: ProducerId, first: ProducerSeq) -> impl Iterator<Item = ProducerSeq> {
    let step = u64::from(producer_id != ProducerId::ZERO);
    std::iter::successors(Some(first), move |seq| seq.get().checked_add(step).map(ProducerSeq::new))
}

fn record<'a>(producer_id: ProducerId, producer_seq: ProducerSeq, body: &RecordBody<'a>) -> NewRecord<'a> {
    NewRecord { producer_id, producer_seq, key: body.key(), has_headers: body.has_headers(), body: body.bytes() }
}

/// Bytes of key, headers and value, and of the value alone.
fn sizes(body: &RecordBody<'_>) -> (u32, u32) {
    let narrow = |bytes: usize| u32::try_from(bytes).expect("a record fits a frame of 16 MiB");
    (narrow(body.payload_len()), narrow(body.value().len()))
}

fn check_times(op: &str, options: &PublishOptions<'_>) -> Result<(), Failure> {
    for (field, ms) in [("delay_ms", options.delay_ms), ("ttl_ms", options.ttl_ms)] {
        if let Some(ms) = ms.filter(|ms| *ms > AGE_MAX_MS) {
            let text = format!("{op} field {field} is {ms}; the maximum is {AGE_MAX_MS} (100 years)");
            return Err(Failure::new(ErrorCode::MalformedPayload, text));
        }
    }
    Ok(())
}

/// A record's optional parameters. A delay of 0 is none; a TTL of 0 is the topic's.
fn extras(options: &PublishOptions<'_>, schema_version: u32) -> PublishExtras {
    PublishExtras {
        times: Times { delay_ms: options.delay_ms.unwrap_or(0), ttl_ms: options.ttl_ms.unwrap_or(0) },
        idempotency_key: options.idempotency_key.map(IdempotencyKey::of),
        alternate_key: None,
        partition: None,
        schema_version,
    }
}

#[cfg(test)]
mod tests {
    use super::{check_times, extras, numbers};
    use mortarmq_shard::settings::AGE_MAX_MS;
    use mortarmq_shard::{IdempotencyKey, PublishExtras, Times};
    use mortarmq_types::{ProducerId, ProducerSeq};
    use mortarmq_wire::ops::PublishOptions;

    fn first_three(producer_id: u64, first: u64) -> Vec<u64> {
        numbers(ProducerId::new(producer_id), ProducerSeq::new(first)).take(3).map(ProducerSeq::get).collect()
    }

    #[test]
    fn p3_batch_sequences_are_consecutive_or_zero() {
        assert_eq!(first_three(7, 5), [5, 6, 7]);
        assert_eq!(first_three(0, 0), [0, 0, 0]);
    }

    #[test]
    fn out_of_range_values_are_rejected() {
        let of = |delay_ms, ttl_ms| PublishOptions { delay_ms, ttl_ms, idempotency_key: None };
        let asked_of = |op, options: &PublishOptions<'_>| check_times(op, options).map(|()| extras(options, 0));
        let text = |options| asked_of("PUB", &options).expect_err("it is refused").message;
        assert_eq!(asked_of("PUB", &of(Some(0), None)).expect("no delay"), PublishExtras::default());
        let most = Times { delay_ms: AGE_MAX_MS, ttl_ms: AGE_MAX_MS };
        let asked = asked_of("PUB", &of(Some(AGE_MAX_MS), Some(AGE_MAX_MS))).expect("in range");
        assert_eq!(asked, PublishExtras { times: most, idempotency_key: None, ..PublishExtras::default() });
        assert!(text(of(Some(AGE_MAX_MS + 1), None)).starts_with("PUB field delay_ms"));
        assert!(text(of(None, Some(u64::MAX))).starts_with("PUB field ttl_ms"));
        let with_key = PublishOptions { idempotency_key: Some(b"k"), ..PublishOptions::default() };
        let asked = asked_of("PUB", &with_key).expect("a key");
        assert_eq!(asked.idempotency_key, Some(IdempotencyKey::of(b"k")));
    }
}
