//! PUB, PUB_BATCH and TXN. After `Pending`, the frame stays in the input and is decoded again.

use std::task::{Poll, ready};

use mortarmq_calls::Failure;
use mortarmq_service::pipeline::{NewMessage, Target};
use mortarmq_shard::Times;
use mortarmq_types::ProducerId;
use mortarmq_wire::ops::{Publish, PublishBatch, PublishOptions, Transaction};
use mortarmq_wire::{Op, RecordBody};

use super::{settle, topic_of};
use crate::session::Session;

pub(crate) fn one(session: &mut Session, publish: &Publish<'_>) -> Poll<Result<(), Failure>> {
    let Publish { topic_id, partition, producer_id, producer_seq: first_seq, .. } = *publish;
    let target = Target { topic: topic_of(session, topic_id)?, partition, producer_id, first_seq };
    ready!(session.pipeline.publish(target, message(publish.body, &publish.options)))?;

    if producer_id == ProducerId::ZERO && publish.options.idempotency_key.is_none() {
        session.api.process.count_publish(0, 1);
    }
    Poll::Ready(Ok(()))
}

pub(crate) fn batch(session: &mut Session, batch: &PublishBatch<'_>) -> Poll<Result<(), Failure>> {
    let messages = batch.records.iter().map(|record| message(record.body, &record.options));
    ready!(session.pipeline.publish_batch(target(session, batch)?, messages.clone()))?;

    if batch.producer_id == ProducerId::ZERO {
        let without_key = messages.filter(|message| message.idempotency_key.is_none());
        session.api.process.count_publish(0, without_key.count() as u64);
    }
    Poll::Ready(Ok(()))
}

pub(crate) fn transaction(session: &mut Session, transaction: &Transaction<'_>) -> Poll<Result<(), Failure>> {
    let Transaction { acks, batch } = transaction;
    let target = target(session, batch)?;
    let settles = settle::items(session, acks);
    let messages = batch.records.iter().map(|record| message(record.body, &record.options));
    ready!(session.pipeline.transact(acks.subscription_id, settles, target, messages))?;

    session.outstanding.push(Op::Transaction.number(), acks.items.len());
    Poll::Ready(Ok(()))
}

fn target(session: &Session, batch: &PublishBatch<'_>) -> Result<Target, Failure> {
    let PublishBatch { topic_id, partition, producer_id, first_producer_seq: first_seq, .. } = *batch;
    Ok(Target { topic: topic_of(session, topic_id)?, partition, producer_id, first_seq })
}

/// A delay of 0 is none; a TTL of 0 is the topic's.
fn message<'a>(body: RecordBody<'a>, options: &PublishOptions<'a>) -> NewMessage<'a> {
    let times = Times { delay_ms: options.delay_ms.unwrap_or(0), ttl_ms: options.ttl_ms.unwrap_or(0) };
    NewMessage { body, times, idempotency_key: options.idempotency_key }
}
