//! The operations on messages: publish, receive, settle and replay.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::UNIX_EPOCH;

use bytes::{Bytes, BytesMut};
use mortarmq_calls::refusal::unexpected_response;
use mortarmq_calls::{
    Call, CallResponse, Failure, GroupName, PeekedMessage, Receipt, Received, Settlement, Worker, queries,
};
use mortarmq_shard::command::ITEMS_MAX;
use mortarmq_shard::names::check_name;
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::settings::{AGE_MAX_MS, LEASE_MIN_MS};
use mortarmq_shard::{
    IdempotencyKey, LeaseStyle, Listing, PublishExtras, PublishRun, PublishRunBuilder, Published, RecordSizes, Rule,
    SettleKind, Times,
};
use mortarmq_types::priority::partition_for;
use mortarmq_types::{MemberId, MonotonicTime, Partition, Position, ProducerId, ProducerSeq, Seq, TopicIncarnation};
use mortarmq_wire::{ErrorCode, Outcome, RecordBody, write_body};

use crate::access::login::Caller;
use crate::access::{Action, digest_of};
use crate::limits::Permit;
use crate::queue::{Queue, stopping};
use crate::replies::resolve_reply_address;
use crate::schemas::in_message;

/// A publish: its messages are stored atomically.
#[derive(Clone, Debug, Default)]
pub struct Publish {
    /// The messages: at least one, and at most 1,024.
    pub messages: Vec<Message>,
    /// The producer and the first message's sequence number (P3). All of a producer's publishes to a topic share one sequence.
    pub producer: Option<(ProducerId, ProducerSeq)>,
    /// Whether an error about one message starts with its index.
    pub is_batch: bool,
}

/// A message to publish.
#[derive(Clone, Debug, Default)]
pub struct Message {
    /// The key; empty for none.
    pub key: Bytes,
    pub value: Bytes,
    /// Names and values of the headers.
    pub headers: Vec<(Bytes, Bytes)>,
    /// The partition, unless the broker chooses it.
    pub partition: Option<Partition>,
    /// The priority, if the producer gave one.
    pub priority: Option<u8>,
    /// The delay and TTL.
    pub times: Times,
    /// The key that deduplicates the message (P3).
    pub idempotency_key: Option<IdempotencyKey>,
    /// See [`PublishExtras::alternate_key`].
    pub alternate_key: Option<IdempotencyKey>,
    /// The size that counts against `max_message_bytes`, if it is not that of the value.
    pub size_bytes: Option<u32>,
}

impl Message {
    /// The partition that it names in a topic, directly or by its priority.
    ///
    /// # Errors
    /// If the topic has no priorities, or the two disagree.
    pub fn placement(&self, listing: &Listing) -> Result<Option<Partition>, Failure> {
        partition_for(listing.max_priority, self.priority, self.partition)
            .map_err(|error| Failure::new(ErrorCode::MalformedPayload, error.to_string()))
    }
}

/// The result of a publish.
#[derive(Clone, Debug)]
pub struct Stored {
    pub position: Position,
    pub topic: TopicIncarnation,
    pub topic_name: String,
    /// The location of each message.
    pub messages: Vec<Published>,
}

/// The terms of a receive.
#[derive(Clone, Copy, Debug)]
pub struct Receive<'a> {
    /// The consumer group, which is created on first use.
    pub group: &'a str,
    /// The most messages.
    pub max_messages: u32,
    /// The most bytes; 0 for no limit. The first message may exceed it.
    pub max_bytes: u64,
    /// How long to wait for the first message.
    pub wait_ms: u64,
    /// The lease duration; `None` for the group's.
    pub lease_ms: Option<u32>,
    /// The only partition to lease from, if any.
    pub partition: Option<Partition>,
    /// Set if the leases are visibility timeouts.
    pub visibility: Option<Visibility<'a>>,
    /// The sender, as operators see it.
    pub worker: &'a Worker,
}

/// The terms of a receive whose leases are visibility timeouts: they can be settled after they end, and isolate no message.
#[derive(Clone, Copy, Debug)]
pub struct Visibility<'a> {
    /// Whether a queue that the receive creates keeps the order of each key.
    pub is_fifo: bool,
    /// The client's id for this request. A repeat gets the same leases, restarted, while all are live and unchanged.
    pub attempt_id: Option<&'a str>,
}

/// The result of a receive. The adapter must send the messages at once.
#[derive(Debug)]
pub struct Messages {
    /// The group and its messages; none if the wait ended first.
    pub received: Received,
    /// The time from which the remaining lease times count.
    pub now: MonotonicTime,
    /// The receive's share of its identity's limit. Holding it until a large response is written bounds a slow reader's memory.
    pub permit: Permit,
}

impl Queue {
    /// Stores messages, and returns once a majority has fsynced them (P1).
    ///
    /// # Errors
    /// With the outcome `refused`, none is stored. With `unknown`, all or none are (P2).
    pub async fn publish(&self, caller: &Caller, topic: &str, publish: &Publish) -> Result<Stored, Failure> {
        let topic = &*resolve_reply_address(topic);
        caller.require(Action::Produce, topic)?;
        self.refuse_if_stopping()?;
        let _permit = self.produces.admit(caller, publish.messages.len())?;
        let bodies = &encode_bodies(caller, publish)?;
        let attempt = |listing: Arc<Listing>| async move {
            let call = Call::Publish(self.validated_run(topic, &listing, publish, bodies).await?);
            let reply = self.call(call, Outcome::Unknown).await;
            let CallResponse::Published(messages) = reply.result? else { return Err(unexpected_response()) };
            self.confirm_ids(listing.id).await?;
            Ok(Stored { position: reply.position, topic: listing.id, topic_name: topic.to_owned(), messages })
        };
        match self.with_listing(topic, attempt).await {
            Err(failure) if publish.is_batch => Err(Box::pin(self.blame_message(topic, publish, failure)).await),
            other => other,
        }
    }

    /// Checks the messages against the topic's priorities and schema, and encodes them as one command.
    pub(crate) async fn validated_run(
        &self,
        topic: &str,
        listing: &Arc<Listing>,
        publish: &Publish,
        bodies: &[Bytes],
    ) -> Result<PublishRun, Failure> {
        for (index, message) in publish.messages.iter().enumerate() {
            message.placement(listing).map_err(|failure| in_message(publish.is_batch.then_some(index), failure))?;
        }

        let values = publish.messages.iter().map(|message| &message.value);
        let schema_version = match self.validate_quickly(topic, listing, values.clone().map(|value| &**value)) {
            Some(version) => version,
            None => self.validate_against(topic, listing, values.cloned().collect(), publish.is_batch).await?,
        };
        Ok(encode_run(publish, bodies, listing, schema_version))
    }

    /// Finds the message of a batch that broke one of the topic's limits. Apply reports only the limit.
    pub(crate) async fn blame_message(&self, topic: &str, publish: &Publish, failure: Failure) -> Failure {
        if !matches!(failure.code, ErrorCode::UnknownPartition | ErrorCode::TooLarge) {
            return failure;
        }
        let Ok(view) = self.run_query(queries::Topic { name: topic.to_owned() }).await.result else { return failure };
        let limit = view.settings.get("max_message_bytes").and_then(serde_json::Value::as_u64).unwrap_or(u64::MAX);
        let is_guilty = |message: &Message| {
            message.partition.is_some_and(|partition| partition.get() >= view.summary.partitions)
                || message.size_bytes.map_or(message.value.len() as u64, u64::from) > limit
        };
        in_message(publish.messages.iter().position(is_guilty), failure)
    }

    /// Leases messages. Dropping the future ends the wait, and releases any messages that were leased for it.
    ///
    /// # Errors
    /// With the outcome `unknown`, messages may be leased. They are released if possible, and otherwise their leases expire.
    pub async fn receive(&self, caller: &Caller, topic: &str, terms: Receive<'_>) -> Result<Messages, Failure> {
        let Receive { group, max_messages, max_bytes, wait_ms, lease_ms, partition, visibility, worker } = terms;
        caller.require(Action::Consume, topic)?;
        check_group(group)?;
        // Such a lease could end before it is committed, so that attempts would be counted without a delivery.
        if lease_ms.is_some_and(|lease_ms| (1..LEASE_MIN_MS).contains(&u64::from(lease_ms))) {
            return Err(Failure::new(
                ErrorCode::MalformedPayload,
                format!("lease_ms must be 0 or at least {LEASE_MIN_MS}"),
            ));
        }
        // SQS clients ask for ten messages in every poll, and have no limit to adapt to. They count for what they get.
        let mut permit = self.consumes.admit(caller, if visibility.is_some() { 1 } else { max_messages as usize })?;
        let wait_until = self.backend.now().after_ms(wait_ms);
        let attempt = |listing: Arc<Listing>| async move {
            caller.check_lock(&self.catalog(), topic)?;

            let mut uses = 0;
            loop {
                let attempt_id = visibility.and_then(|it| it.attempt_id).filter(|_| uses < ATTEMPT_ID_USES_MAX);
                self.refuse_if_stopping()?;
                // The clock counts whole milliseconds, and a wait must not end early.
                let wait_ms = wait_until.since_ms(self.backend.now()) + u64::from(wait_ms > 0);
                let group = GroupName { topic: listing.id, name: group.to_owned() };
                let (holder, style) = match (attempt_id, visibility) {
                    (Some(id), _) => (holder_of(id, uses), LeaseStyle::Repeatable),
                    (None, Some(_)) => (new_holder()?, LeaseStyle::Visibility),
                    (None, None) => (new_holder()?, LeaseStyle::Plain),
                };
                let keeps_order = visibility.is_some_and(|visibility| visibility.is_fifo);
                let receive = mortarmq_calls::Receive {
                    group,
                    holder,
                    max_messages,
                    max_bytes,
                    wait_ms,
                    lease_ms,
                    partition,
                    style,
                    keeps_order,
                    worker: Some(Box::new(worker.clone())),
                    among: Vec::new(),
                    is_one_group: false,
                };
                let reply = tokio::select! {
                    biased;
                    reply = self.call(Call::Receive(receive), Outcome::Refused) => reply,
                    () = self.stop_requested() => return Err(stopping(Outcome::Refused)),
                };
                // Some leases of an earlier receive with this id have changed, so this is a new one.
                if attempt_id.is_some() && reply.result.as_ref().is_err_and(|it| it.code == ErrorCode::UnknownMember) {
                    uses += 1;
                    continue;
                }
                let CallResponse::Received(received) = reply.result? else { return Err(unexpected_response()) };
                // The credential may have been revoked during the wait.
                let unsent = Unsent { queue: self, received: Some(received) };
                self.refresh(caller).await?.require(Action::Consume, topic)?;
                self.confirm_ids(listing.id).await?;
                let (received, now) = (unsent.keep(), self.backend.now());
                // Failure rule 7: this process may have been paused since the node handed the messages over.
                if lease_ms == Some(0) || received.messages.iter().all(|message| now < message.send_before) {
                    return Ok((received, now));
                }
                self.release(received);
            }
        };
        let (received, now) = self.with_listing(topic, attempt).await?;
        permit.grow_to(received.messages.len());
        Ok(Messages { received, now, permit })
    }

    /// Returns messages that cannot be sent to their group, without counting an attempt.
    pub fn release(&self, received: Received) {
        received.release().into_iter().for_each(|call| self.backend.detach(call));
    }

    /// Settles leases of a group, and returns the log position and one result per receipt. A confirmed ack is final (P6).
    ///
    /// # Errors
    /// With the outcome `unknown`, all or none of the actions were attempted.
    pub async fn settle(
        &self,
        caller: &Caller,
        topic: &str,
        group: &str,
        items: &[(Receipt, SettleKind)],
    ) -> Result<(Position, Vec<Settlement>), Failure> {
        self.settle_as(caller, None, topic, group, items).await
    }

    /// As [`Self::settle`], for a worker that operators should see as the holder of the leases that it extends.
    pub(crate) async fn settle_as(
        &self,
        caller: &Caller,
        worker: Option<&Worker>,
        topic: &str,
        group: &str,
        items: &[(Receipt, SettleKind)],
    ) -> Result<(Position, Vec<Settlement>), Failure> {
        caller.require(Action::Consume, topic)?;
        check_group(group)?;
        // A leader of 0.5.0 would fail to decode these, or store them as values that it cannot read.
        if items.iter().any(|(_, kind)| kind.apply_version() >= Rule::SavesDropAndPage.version()) {
            self.require(Rule::SavesDropAndPage)?;
        }

        self.with_listing(topic, |listing| async move {
            caller.check_lock(&self.catalog(), topic)?;

            let group = GroupName { topic: listing.id, name: group.to_owned() };
            let renews =
                items.iter().any(|(_, kind)| matches!(kind, SettleKind::Extend | SettleKind::ExtendFor { .. }));
            let renewer = if renews { worker.cloned().map(Box::new) } else { None };
            let reply = self.call(Call::Settle { group, items: items.to_vec(), renewer }, Outcome::Unknown).await;
            let CallResponse::Settled(results) = reply.result? else { return Err(unexpected_response()) };
            Ok((reply.position, results))
        })
        .await
    }

    /// Settles leases, and leases the next messages of their group in the same commit. The receive does not wait, so that the
    /// confirmation never waits for a publish. It can fail by itself.
    ///
    /// # Errors
    /// As [`Self::settle`]. Any new leases are then released.
    pub async fn settle_and_receive(
        &self,
        caller: &Caller,
        topic: &str,
        items: &[(Receipt, SettleKind)],
        terms: Receive<'_>,
    ) -> Result<(Position, Vec<Settlement>, Result<Messages, Failure>), Failure> {
        assert_eq!(terms.wait_ms, 0, "a confirmation must not wait for a long poll");
        let settle = self.settle(caller, topic, terms.group, items);
        let ((position, settlements), received) =
            self.in_one_commit(settle, self.receive(caller, topic, terms)).await?;
        Ok((position, settlements, received))
    }

    /// Starts the calls of a settle and of a receive together, so that they share a commit. A failed settle cancels the receive.
    pub(crate) async fn in_one_commit<S, R>(
        &self,
        settle: impl Future<Output = Result<S, Failure>>,
        receive: impl Future<Output = R>,
    ) -> Result<(S, R), Failure> {
        let (mut settle, mut receive) = (pin!(settle), pin!(receive));

        // The first poll of each starts its call.
        let (mut settled, mut received) = (Poll::Pending, Poll::Pending);
        poll_fn(|context| {
            self.backend.together(&mut || {
                settled = settle.as_mut().poll(context);
                if settled.is_pending() {
                    received = receive.as_mut().poll(context);
                }
            });
            Poll::Ready(())
        })
        .await;

        // The receive ends last, so that nothing delays its messages after it has checked their leases (failure rule 7).
        let settled = if let Poll::Ready(result) = settled { result } else { settle.await }?;
        Ok((settled, if let Poll::Ready(result) = received { result } else { receive.await }))
    }

    /// Reads one message without leasing it; `None` if no message has this sequence yet.
    ///
    /// # Errors
    /// `OFFSET_GONE` if the message is no longer retained or cannot be read.
    pub async fn replay(
        &self,
        caller: &Caller,
        topic: &str,
        partition: Partition,
        seq: Seq,
    ) -> Result<Option<PeekedMessage>, Failure> {
        caller.require(Action::Consume, topic)?;
        self.check_lock(caller, topic).await?;

        // The bounds come first: a message that they include and that the peek then misses is gone, not in the future.
        let view = self.run_query(queries::Topic { name: topic.to_owned() }).await.result?;
        let stats = view.partition_stats.get(partition.index());
        if stats.is_some_and(|stats| seq.get() > stats.last_seq) {
            return Ok(None);
        }
        let found = match self
            .query(caller, queries::Peek { topic: topic.to_owned(), partition, from: seq, max: 1 })
            .await
            .result
        {
            Ok(view) => {
                view.messages.into_iter().find(|message| message.sequence == seq.get() && !message.is_past_retention)
            }
            Err(failure) if failure.code == ErrorCode::Internal => None,
            Err(failure) => return Err(failure),
        };
        let (offset, oldest) = (seq.get() - 1, stats.map_or(0, |stats| stats.oldest_offset));
        let text =
            || format!("offset {offset} is not retained or cannot be read; the oldest retained offset is {oldest}");
        found.map(Some).ok_or_else(|| Failure::new(ErrorCode::OffsetGone, text()))
    }

    pub(crate) fn refuse_if_stopping(&self) -> Result<(), Failure> {
        if *self.backend.stopping().borrow() { Err(stopping(Outcome::Refused)) } else { Ok(()) }
    }
}

/// Leased messages that are released if their receive fails or is canceled.
pub(crate) struct Unsent<'a> {
    pub(crate) queue: &'a Queue,
    pub(crate) received: Option<Received>,
}

impl Unsent<'_> {
    pub(crate) fn keep(mut self) -> Received {
        self.received.take().expect("only this method and `drop` take the messages")
    }
}

impl Drop for Unsent<'_> {
    fn drop(&mut self) {
        if let Some(received) = self.received.take() {
            self.queue.release(received);
        }
    }
}

/// Checks the limits of each message, and encodes its key, headers and value.
pub(crate) fn encode_bodies(caller: &Caller, publish: &Publish) -> Result<Vec<Bytes>, Failure> {
    let invalid = |text: String| Failure::new(ErrorCode::MalformedPayload, text);
    if !(1..=ITEMS_MAX).contains(&publish.messages.len()) {
        return Err(invalid(format!("a publish has 1 to {ITEMS_MAX} messages")));
    }

    let size = |message: &Message| {
        let headers = message.headers.iter().map(|(name, value)| name.len() + value.len() + HEADER_FRAME_BYTES);
        message.key.len() + headers.sum::<usize>() + message.value.len() + BODY_FRAME_BYTES
    };
    let mut buffer = BytesMut::with_capacity(publish.messages.iter().map(size).sum());

    let mut encode = |message: &Message| {
        check_times(message.times)?;

        let stored = message.stripped(&caller.rights);
        let headers: Vec<_> = stored.header_slices().collect();

        let headers = (!message.headers.is_empty()).then_some(&*headers);
        write_body(&mut buffer, &message.key, headers, &stored.value).map_err(|error| invalid(error.to_string()))?;
        Ok(buffer.split().freeze())
    };
    let mut bodies = Vec::with_capacity(publish.messages.len());
    for (index, message) in publish.messages.iter().enumerate() {
        bodies.push(encode(message).map_err(|failure| in_message(publish.is_batch.then_some(index), failure))?);
    }
    Ok(bodies)
}

/// Encodes a publish as one command.
fn encode_run(publish: &Publish, bodies: &[Bytes], listing: &Listing, schema_version: u32) -> PublishRun {
    let (producer_id, first) = publish.producer.unwrap_or_default();
    let records = publish.messages.iter().zip(bodies).enumerate().map(|(index, (message, body))| {
        let Message { ref key, times, idempotency_key, alternate_key, .. } = *message;
        let partition = message.placement(listing).expect("the caller has checked it");
        let has_headers = !message.headers.is_empty();
        let (parsed, _) = RecordBody::parse(body, has_headers).expect("it was encoded within the same limits");
        let RecordSizes { payload_bytes, value_bytes } = sizes(&parsed);
        // A sequence that wraps around is rejected when it is applied.
        let producer_seq = publish.producer.map_or(0, |_| first.get().wrapping_add(index as u64)).into();
        let record = NewRecord { producer_id, producer_seq, key, has_headers, body };
        let extras = PublishExtras { times, idempotency_key, alternate_key, partition, schema_version };
        (RecordSizes { payload_bytes, value_bytes: message.size_bytes.unwrap_or(value_bytes) }, record, extras)
    });
    let mut run = PublishRunBuilder::default();
    run.reserve(bodies.len() + 1, bodies.iter().map(Bytes::len).sum());
    run.add_asked_batch(listing.id, Partition::ANY, producer_id, records);
    run.take().expect("one command was added")
}

/// Bytes of key, headers and value, and of the value alone.
pub(crate) fn sizes(body: &RecordBody<'_>) -> RecordSizes {
    let narrow = |bytes: usize| u32::try_from(bytes).expect("a record fits a frame of 16 MiB");
    RecordSizes { payload_bytes: narrow(body.payload_len()), value_bytes: narrow(body.value().len()) }
}

/// Refuses the times with which a message would be confirmed, and then never delivered.
pub(crate) fn check_times(times: Times) -> Result<(), Failure> {
    check_time_ranges(times)?;

    let Times { delay_ms, ttl_ms } = times;
    if (1..=delay_ms).contains(&ttl_ms) {
        let text = format!(
            "ttl_ms counts from the publish, so {ttl_ms} would end before the delay of {delay_ms}; add the delay to it"
        );
        return Err(Failure::new(ErrorCode::MalformedPayload, text));
    }
    check_delay(delay_ms)
}

/// Refuses a timestamp of the last week or the next year in place of a delay. The range is narrow, because the delay
/// until a date that is decades away looks the same.
///
/// # Errors
/// `MALFORMED_PAYLOAD`.
pub fn check_delay(delay_ms: u64) -> Result<(), Failure> {
    const WEEK_MS: u64 = 7 * 24 * 60 * 60 * 1000;
    let is_near =
        |now: u128| (now.saturating_sub(WEEK_MS.into())..now + u128::from(YEAR_MS)).contains(&delay_ms.into());
    if delay_ms > YEAR_MS && UNIX_EPOCH.elapsed().is_ok_and(|now| is_near(now.as_millis())) {
        let text =
            format!("delay_ms counts from now, but {delay_ms} looks like a timestamp; subtract the current time");
        return Err(Failure::new(ErrorCode::MalformedPayload, text));
    }
    Ok(())
}

pub(crate) fn check_time_ranges(times: Times) -> Result<(), Failure> {
    for (field, ms) in [("delay_ms", times.delay_ms), ("ttl_ms", times.ttl_ms)] {
        if ms > AGE_MAX_MS {
            let text = format!("a delay or TTL may be at most {AGE_MAX_MS} ms (100 years); {field} is {ms}");
            return Err(Failure::new(ErrorCode::MalformedPayload, text));
        }
    }
    Ok(())
}

pub(crate) fn check_group(group: &str) -> Result<(), Failure> {
    check_name(group).map_err(|error| Failure::new(ErrorCode::InvalidTopic, format!("invalid group: {error}")))
}

/// The holder that a client's id stands for, on every node, after this many other receives with the id that still hold leases.
fn holder_of(attempt_id: &str, uses: u8) -> MemberId {
    let digest = digest_of(&[attempt_id.as_bytes(), &[uses]].concat());
    MemberId::new((u64::from_be_bytes(*digest.first_chunk().expect("a digest has 32 bytes")) >> 1).max(1))
}

pub(crate) fn new_holder() -> Result<MemberId, Failure> {
    random_id().map(MemberId::new)
}

/// 63 random bits, not 0.
///
/// # Errors
/// If the operating system provides no randomness.
pub fn random_id() -> Result<u64, Failure> {
    let failed = |error| Failure {
        outcome: Outcome::Refused,
        ..Failure::new(ErrorCode::Internal, format!("cannot generate an id: {error}"))
    };
    Ok((getrandom::u64().map_err(failed)? >> 1).max(1))
}

/// The length fields of a record's body, and of each of its headers.
const BODY_FRAME_BYTES: usize = 8;
const HEADER_FRAME_BYTES: usize = 3;
/// A further receive with the same id cannot be repeated. Each earlier one costs it a commit.
const ATTEMPT_ID_USES_MAX: u8 = 4;
const YEAR_MS: u64 = 365 * 86_400_000;
