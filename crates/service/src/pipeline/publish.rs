//! The publishes and transactions of a pipeline. A record is copied once, from the adapter's input into its command.

use std::collections::BTreeMap;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use mortarmq_calls::{Failure, Request, SingleSettle, Source, fold};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{IdempotencyKey, PublishExtras, PublishRunBuilder, Times};
use mortarmq_types::{Partition, ProducerId, ProducerSeq, TopicIncarnation};
use mortarmq_wire::{RecordBody, write_body};

use super::Pipeline;
use super::validation::Validation;
use crate::access::headers::strip_reserved;
use crate::access::{Action, Rights};
use crate::messages::{check_times, sizes};

/// The destination and the producer of a publish.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// A topic that the pipeline has returned.
    pub topic: TopicIncarnation,
    /// The partition, or [`Partition::ANY`].
    pub partition: Partition,
    /// The producer (P3); 0 for none.
    pub producer_id: ProducerId,
    /// The sequence number of the first message.
    pub first_seq: ProducerSeq,
}

/// A message in the adapter's input.
#[derive(Clone, Copy, Debug)]
pub struct NewMessage<'a> {
    /// The key, headers and value.
    pub body: RecordBody<'a>,
    /// The delay and TTL.
    pub times: Times,
    /// The key that deduplicates the message (P3).
    pub idempotency_key: Option<&'a [u8]>,
}

impl Pipeline {
    /// Publishes one message. A topic stores publishes in the order in which they are added.
    ///
    /// `Pending` means that its schema is checked on another thread. Wait for [`Self::poll_validation`], and repeat the call before
    /// any other request.
    ///
    /// # Errors
    /// `FORBIDDEN`, `SCHEMA_REFUSED`, or a delay or TTL out of range.
    pub fn publish(&mut self, target: Target, message: NewMessage<'_>) -> Poll<Result<(), Failure>> {
        check_times(message.times)?;
        let schema_version = ready!(self.admit(target.topic, std::iter::once(message.body.value())))?;

        let stripped = stripped_body(&self.caller.rights, &message.body);
        let body = stripped.as_deref().map_or(message.body, parse_stripped);
        let extras = message.extras(schema_version);

        self.run_for(target.topic).add_asked(
            target.topic,
            target.partition,
            sizes(&body),
            &target.record(0, &body),
            extras,
        );
        self.await_reply(body.bytes().len() + RECORD_OVERHEAD_BYTES);
        Poll::Ready(Ok(()))
    }

    /// Publishes 1 to 1,024 messages atomically. The result is that of [`Self::publish`].
    pub fn publish_batch<'a>(
        &mut self,
        target: Target,
        messages: impl ExactSizeIterator<Item = NewMessage<'a>> + Clone,
    ) -> Poll<Result<(), Failure>> {
        let bytes = ready!(self.add_batch(target, messages))?;

        self.await_reply(bytes);
        Poll::Ready(Ok(()))
    }

    /// Acks deliveries and publishes messages atomically, up to 1,024 together. The result is that of [`Self::publish`].
    pub fn transact<'a>(
        &mut self,
        subscription: u16,
        acks: Vec<SingleSettle>,
        target: Target,
        messages: impl ExactSizeIterator<Item = NewMessage<'a>> + Clone,
    ) -> Poll<Result<(), Failure>> {
        self.close_run();
        ready!(self.add_batch(target, messages))?;
        let run = self.run.take().expect("one batch was added");

        self.push(Request::Transaction { source: Source::Subscription(subscription), acks: fold(acks), run }, 0);
        Poll::Ready(Ok(()))
    }

    /// Whether a publish is pending.
    #[must_use]
    pub const fn is_validating(&self) -> bool {
        self.validation.is_running()
    }

    /// Becomes ready when a pending publish can be repeated.
    pub fn poll_validation(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.validation.poll(context)
    }

    /// Checks a batch and adds it to the run. Returns its size.
    fn add_batch<'a>(
        &mut self,
        target: Target,
        messages: impl ExactSizeIterator<Item = NewMessage<'a>> + Clone,
    ) -> Poll<Result<usize, Failure>> {
        let count = messages.len();
        let mut body_bytes = 0;
        let mut stripped = BTreeMap::new();
        for (index, message) in messages.clone().enumerate() {
            check_times(message.times)?;
            body_bytes += message.body.bytes().len();
            if let Some(body) = stripped_body(&self.caller.rights, &message.body) {
                stripped.insert(index, body);
            }
        }

        let schema_version = ready!(self.admit(target.topic, messages.clone().map(|message| message.body.value())))?;
        let records = messages.enumerate().map(|(index, message)| {
            let body = stripped.get(&index).map_or(message.body, |bytes| parse_stripped(bytes));
            (sizes(&body), target.record(index, &body), message.extras(schema_version))
        });

        let bytes = body_bytes + count * RECORD_OVERHEAD_BYTES;
        let run = self.run_for(target.topic);
        run.reserve(count + 1, bytes);
        run.add_asked_batch(target.topic, target.partition, target.producer_id, records);
        Poll::Ready(Ok(bytes))
    }

    /// Checks the grant and the schema. Returns the schema's version.
    fn admit<'a>(
        &mut self,
        topic: TopicIncarnation,
        values: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Poll<Result<u32, Failure>> {
        // The open run shows that the grant was checked.
        if self.run.topic() != Some(topic) {
            self.require(Action::Produce, topic)?;
        }

        if !self.needs_validation() {
            return Poll::Ready(Ok(0));
        }
        self.validation.check(&self.queue, (topic, &self.topics[&topic].name), values)
    }

    pub(super) fn needs_validation(&mut self) -> bool {
        let has_schemas = *self.has_schemas.get_or_insert_with(|| self.queue.catalog().has_schemas());
        has_schemas || !matches!(self.validation, Validation::Idle)
    }

    /// A run holds one topic, so a run for another topic is closed first.
    pub(super) fn run_for(&mut self, topic: TopicIncarnation) -> &mut PublishRunBuilder {
        if self.run.topic() != Some(topic) {
            self.close_run();
        }
        &mut self.run
    }
}

impl Target {
    /// The record at an index of a batch. A sequence number that wraps around is rejected when it is applied.
    fn record<'a>(&self, index: usize, body: &RecordBody<'a>) -> NewRecord<'a> {
        let offset = if self.producer_id == ProducerId::ZERO { 0 } else { index as u64 };

        NewRecord {
            producer_id: self.producer_id,
            producer_seq: self.first_seq.get().wrapping_add(offset).into(),
            key: body.key(),
            has_headers: body.has_headers(),
            body: body.bytes(),
        }
    }
}

impl NewMessage<'_> {
    fn extras(&self, schema_version: u32) -> PublishExtras {
        let idempotency_key = self.idempotency_key.map(IdempotencyKey::of);
        PublishExtras { times: self.times, idempotency_key, schema_version, ..PublishExtras::default() }
    }
}

/// Encodes a body without the parts that its producer may not set; `None` if it has none of them.
fn stripped_body(rights: &Rights, body: &RecordBody<'_>) -> Option<BytesMut> {
    let stripped = strip_reserved(rights, body.headers()?, body.value())?;
    let headers: Vec<_> = stripped.headers.iter().map(|(name, value)| (&**name, &**value)).collect();
    let value = stripped.value.as_deref().unwrap_or(body.value());

    let mut bytes = BytesMut::new();
    write_body(&mut bytes, body.key(), Some(&headers), value).expect("it is smaller than a valid body");
    Some(bytes)
}

fn parse_stripped(bytes: &[u8]) -> RecordBody<'_> {
    RecordBody::parse(bytes, true).expect("it was encoded within the same limits").0
}

/// Allows for the delay, TTL and idempotency key of a record.
pub(super) const RECORD_OVERHEAD_BYTES: usize = 32;

#[cfg(test)]
mod tests {
    use mortarmq_shard::settings::AGE_MAX_MS;

    use super::*;

    #[test]
    fn p3_batch_sequences_are_consecutive_or_zero() {
        let (body, _) = RecordBody::parse(&[0; 6], false).expect("an empty body");

        for (producer_id, first_seq, expected) in [(7, 5, [5, 6, 7]), (0, 0, [0, 0, 0])] {
            let target = Target {
                topic: TopicIncarnation::ZERO,
                partition: Partition::ANY,
                producer_id: ProducerId::new(producer_id),
                first_seq: ProducerSeq::new(first_seq),
            };
            assert_eq!([0, 1, 2].map(|index| target.record(index, &body).producer_seq.get()), expected);
        }
    }

    #[test]
    fn out_of_range_times_are_rejected() {
        let check = |delay_ms, ttl_ms| check_times(Times { delay_ms, ttl_ms });

        assert!(check(AGE_MAX_MS - 1, AGE_MAX_MS).is_ok() && check(AGE_MAX_MS, 0).is_ok());
        assert!(check(2000, 2000).is_err_and(|failure| failure.message.contains("before the delay")));
        let in_a_minute = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_millis() as u64 + 60_000;
        assert!(check(in_a_minute, 0).is_err_and(|failure| failure.message.contains("timestamp")));
        assert!(check(AGE_MAX_MS + 1, 0).is_err_and(|failure| failure.message.contains("delay_ms")));
        assert!(check(0, u64::MAX).is_err_and(|failure| failure.message.contains("ttl_ms")));
    }
}
