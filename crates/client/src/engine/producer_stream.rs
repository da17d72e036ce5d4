//! The producer stream: pipelined idempotent publishes, each of which keeps its sequence number until it gets a response.
//!
//! Publishes are numbered 1, 2, 3 … in call order and sent without waiting for responses. After a disconnect they are
//! resent in the same order with the same numbers. If the broker rejects one in the middle of the pipeline, the later
//! ones fail with `SEQ_GAP`. The stream then drains (waits until nothing is in flight), and `producer_stream/plan.rs`
//! decides which numbers may be reassigned.
//!
//! # Invariants
//! 1. Unfinished entries are in call order, and their sequence numbers increase.
//! 2. An entry's number changes only when none of its attempts can ever be stored under the old number: either every
//!    attempt was `refused`, or a lower number is never sent again under this producer ID.
//! 3. Nothing is sent while the stream drains.
//!
//! # Source
//! P3; the producer sequence rules in docs/reference/wire-protocol.md.

mod entry;
mod plan;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use mortarmq_types::{Partition, ProducerId, ProducerSeq, TopicIncarnation};
use mortarmq_wire::{DecodeError, ErrorCode, Outcome};
use tokio::sync::oneshot;
use tokio::time::Instant;

pub(crate) use self::entry::Acks;

use self::entry::{Decoded, Entry, Reply};
use super::effects::{BatchResult, DoneResult, Effect, Effects, PublishResult, Weight, Window};
use super::link::{Link, Sent};
use super::settles::as_wire;
use super::subscription::Subscription;
use super::topic::TopicUse;
use crate::backoff::{Backoff, WARN_AFTER, WARN_EVERY, random_producer_id};
use crate::errors::{ClientError, PublishError, ServerError};
use crate::message::{
    Message, address, address_transaction, clear_ack_seqs, encode_publish, encode_publish_batch, encode_transaction,
};
use crate::options::{ProducerOptions, ReconnectOptions};
use crate::recording::EventBuilder;

#[derive(Debug)]
pub(crate) struct ProducerStream {
    id: u32,
    topic: TopicUse,
    /// Notified when the first topic lookup completes.
    opened: Option<oneshot::Sender<DoneResult>>,
    partition: Partition,
    producer_id: u64,
    /// Whether the caller chose the producer ID, in which case it cannot be replaced.
    is_identity_fixed: bool,
    next_number: u64,
    /// The encoded frames of `entries`, concatenated.
    frames: BytesMut,
    entries: VecDeque<Entry>,
    /// The index of the first entry. Indexes increase for the lifetime of the stream.
    first_index: u64,
    /// The index and frame offset of the next entry to send.
    cursor: Cursor,
    in_flight: usize,
    /// Set after a failed publish: sending pauses until nothing is in flight.
    is_draining: bool,
    /// The lowest abandoned sequence number.
    gap: Option<AbandonedSeq>,
    /// Entries from this index on wait for a new producer ID.
    limit: Option<u64>,
    /// Whether the broker has confirmed a publish under this producer ID.
    is_known: bool,
    /// The producer ID is no longer usable, so its sequence numbers must not be reassigned.
    is_abandoned: bool,
    pause_until: Option<Instant>,
    backoff: Backoff,
    /// When to log that publishes are still being retried.
    warn_at: Option<Instant>,
    window: Arc<Window>,
    ended: Option<ClientError>,
    event_builder: Option<EventBuilder>,
    /// Whether the producer was dropped. The stream is removed after its last response.
    pub(crate) is_released: bool,
    /// The transactions that have ended, and whether each is committed, until their subscriptions are told.
    pub(crate) ended_transactions: Vec<(Box<Acks>, bool)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    index: u64,
    offset: usize,
}

/// The sequence number of a publish that failed and will not be retried.
#[derive(Clone, Copy, Debug)]
struct AbandonedSeq {
    number: u64,
    /// Whether it is certain that nothing was stored under it.
    is_certain: bool,
}

impl ProducerStream {
    pub(crate) fn new(
        id: u32,
        topic: String,
        options: &ProducerOptions,
        reconnect: &ReconnectOptions,
        event_builder: Option<EventBuilder>,
        opened: oneshot::Sender<DoneResult>,
    ) -> Self {
        Self {
            id,
            topic: TopicUse::new(topic),
            opened: Some(opened),
            partition: options.partition.map_or(Partition::ANY, Partition::new),
            producer_id: options.producer_id.unwrap_or_else(random_producer_id),
            is_identity_fixed: options.producer_id.is_some(),
            next_number: 1,
            frames: BytesMut::new(),
            entries: VecDeque::new(),
            first_index: 0,
            cursor: Cursor::default(),
            in_flight: 0,
            is_draining: false,
            gap: None,
            limit: None,
            is_known: false,
            is_abandoned: false,
            pause_until: None,
            backoff: Backoff::new(reconnect),
            warn_at: None,
            window: Arc::new(Window::new(options.max_outstanding)),
            ended: None,
            event_builder,
            is_released: false,
            ended_transactions: Vec::new(),
        }
    }

    /// The topic, or `None` if the stream has ended.
    pub(crate) const fn open_topic(&mut self) -> Option<&mut TopicUse> {
        if self.ended.is_some() { None } else { Some(&mut self.topic) }
    }

    pub(crate) fn window(&self) -> Arc<Window> {
        Arc::clone(&self.window)
    }

    /// Queues one message for the next [`Self::pump`].
    pub(crate) fn publish(
        &mut self,
        message: &Message<'_>,
        scratch: &mut BytesMut,
        weight: Weight,
        reply: oneshot::Sender<PublishResult>,
    ) -> Result<(), ClientError> {
        self.check_open()?;
        let start = self.frames.len();
        encode_publish(message, self.partition, scratch, &mut self.frames)?;
        self.push(start, std::slice::from_ref(message), weight, Reply::One(reply), None);
        Ok(())
    }

    /// Queues a batch, which the broker stores atomically.
    pub(crate) fn publish_batch(
        &mut self,
        messages: &[Message<'_>],
        scratch: &mut BytesMut,
        weight: Weight,
        reply: oneshot::Sender<BatchResult>,
    ) -> Result<(), ClientError> {
        self.check_open()?;
        let start = self.frames.len();
        encode_publish_batch(messages, self.partition, scratch, &mut self.frames)?;
        self.push(start, messages, weight, Reply::Batch(reply), None);
        Ok(())
    }

    /// Queues a batch that the broker stores together with the acks.
    pub(crate) fn transact(
        &mut self,
        messages: &[Message<'_>],
        acks: Acks,
        scratch: &mut BytesMut,
        weight: Weight,
        reply: oneshot::Sender<BatchResult>,
    ) -> Result<(), ClientError> {
        self.check_open()?;
        let (start, items) = (self.frames.len(), acks.items.iter().map(as_wire).collect::<Vec<_>>());
        encode_transaction(&items, messages, self.partition, scratch, &mut self.frames)?;
        self.push(start, messages, weight, Reply::Batch(reply), Some(Box::new(acks)));
        Ok(())
    }

    /// The subscription of an entry that is a transaction.
    pub(crate) fn subscription_of(&self, index: u64) -> Option<u32> {
        Some(self.entries[(index - self.first_index) as usize].acks.as_ref()?.subscription)
    }

    /// Writes every entry that is ready to send to `link`. A transaction, and all after it, waits until its consumer has joined.
    pub(crate) fn pump(&mut self, link: &mut Link, subscriptions: &BTreeMap<u32, Subscription>) {
        let Some(topic_id) = self.topic.handle() else { return };
        if self.is_draining || self.pause_until.is_some() || !link.is_up {
            return;
        }
        let end = self.first_index + self.entries.len() as u64;
        let end = self.limit.map_or(end, |limit| limit.min(end));
        while self.cursor.index < end {
            let Cursor { index, offset } = self.cursor;
            let entry = &mut self.entries[(index - self.first_index) as usize];
            if entry.reply.is_some() {
                let frame = &mut self.frames[offset..offset + entry.frame_len];
                if let Some(acks) = &entry.acks {
                    let source = subscriptions.get(&acks.subscription);
                    let Some(handle) = source.map_or(Some(0), Subscription::handle) else { return };

                    // The ids of a lost session may name other messages by now.
                    if source.is_some_and(|source| source.session() != acks.session) {
                        clear_ack_seqs(frame, acks.items.len());
                    }
                    address_transaction(frame, (handle, acks.items.len()), topic_id, self.producer_id, entry.number);
                } else {
                    address(frame, topic_id, self.producer_id, entry.number);
                }
                link.out.extend_from_slice(frame);
                link.sent.push_back(Sent::Publish { line: self.id, index, op: entry.op() });
                entry.is_in_flight = true;
                self.in_flight += 1;
            }
            self.cursor = Cursor { index: index + 1, offset: offset + entry.frame_len };
        }
    }

    /// Handles an OK.
    pub(crate) fn answered_ok(&mut self, index: u64, result: &[u8], effects: &mut Effects) {
        let at = self.landed(index);
        match self.entries[at].decode(result) {
            Ok(decoded) => self.confirm(at, decoded, effects),
            Err(reason) => self.give_up_unread(at, reason, effects),
        }
        self.after_answer(effects);
    }

    /// Handles an ERR. `is_retried` forces a retry of an error that is otherwise final.
    pub(crate) fn answered_error(
        &mut self,
        index: u64,
        error: ServerError,
        is_retried: bool,
        now: Instant,
        effects: &mut Effects,
    ) {
        let at = self.landed(index);
        let code = error.known_code();
        if self.is_draining && self.came_too_early(code) {
            // An earlier publish was not stored. `plan` decides which sequence number this one gets.
            return self.after_answer(effects);
        }
        let is_open = error.outcome == Outcome::Unknown && code != Some(ErrorCode::SeqExpired);
        self.entries[at].may_be_stored |= is_open;
        if code == Some(ErrorCode::StaleOwner) && !is_open {
            self.entries[at].handle_lost_lease(now);
        }

        // A queue may stay full for good, and its limit exists so that producers can shed load.
        let is_transient = error.retry_helps() && code != Some(ErrorCode::QueueFull);
        if (is_retried || is_transient) && !self.backoff.is_time_up(now) {
            if is_open {
                self.entries[at].record(self.event_builder.as_ref(), self.producer_id, Err(Outcome::Unknown), effects);
            }
            if now >= *self.warn_at.get_or_insert(now + WARN_AFTER) {
                tracing::warn!(%error, "the broker keeps rejecting a publish; retrying");
                self.warn_at = Some(now + WARN_EVERY);
            }
            let wait = self.backoff.wait_after(&error);
            self.pause_until = self.pause_until.max(Some(now + wait));
            self.is_draining = true;
        } else {
            self.refuse(at, error, effects);
        }
        self.after_answer(effects);
    }

    /// Handles a disconnect. Every in-flight publish now has an unknown outcome.
    pub(crate) fn disconnected(&mut self, effects: &mut Effects) {
        for entry in &mut self.entries {
            if entry.is_in_flight {
                entry.record(self.event_builder.as_ref(), self.producer_id, Err(Outcome::Unknown), effects);
            }
            entry.may_be_stored |= entry.is_in_flight;
            entry.is_in_flight = false;
        }
        self.in_flight = 0;
        self.topic.disconnected();
        self.plan(effects);
    }

    /// Applies the result of a topic lookup.
    pub(crate) fn resolved(&mut self, found: Option<(u16, TopicIncarnation)>, effects: &mut Effects) {
        match self.topic.resolved(found) {
            Ok(()) => self.tell_opened(Ok(()), effects),
            Err(error) => self.end(&error, effects),
        }
    }

    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.pause_until
    }

    pub(crate) fn on_timer(&mut self, now: Instant) {
        if self.pause_until.is_some_and(|until| until <= now) {
            self.pause_until = None;
        }
    }

    /// Fails all outstanding and future publishes with `error`.
    pub(crate) fn end(&mut self, error: &ClientError, effects: &mut Effects) {
        if self.ended.is_some() {
            return;
        }
        self.topic.disconnected();
        self.tell_opened(Err(error.clone()), effects);
        for at in 0..self.entries.len() {
            let entry = &self.entries[at];
            let may_be_stored = entry.may_be_stored || entry.is_in_flight;
            let outcome = if may_be_stored { Outcome::Unknown } else { Outcome::Refused };
            self.fail(at, error.clone().with_outcome(outcome), effects);
        }
        self.ended = Some(error.clone().with_outcome(Outcome::Refused));
        self.pop_done();
    }

    /// Whether every publish has a final result.
    pub(crate) fn is_idle(&self) -> bool {
        self.entries.is_empty() && self.in_flight == 0 && self.ended_transactions.is_empty()
    }

    fn tell_opened(&mut self, result: DoneResult, effects: &mut Effects) {
        if let Some(opened) = self.opened.take() {
            effects.push(Effect::Done(opened, result));
        }
    }

    fn check_open(&self) -> Result<(), ClientError> {
        self.ended.clone().map_or(Ok(()), Err)
    }

    fn push(&mut self, start: usize, messages: &[Message<'_>], weight: Weight, reply: Reply, acks: Option<Box<Acks>>) {
        let count = u16::try_from(messages.len()).expect("an encoded batch has at most 1024 records");
        let notes = self.event_builder.as_ref().map_or_else(Vec::new, |event_builder| event_builder.calls(messages));
        let frame_len = self.frames.len() - start;
        let number = self.next_number;
        self.next_number += u64::from(count);
        self.entries.push_back(Entry {
            number,
            count,
            frame_len,
            weight,
            is_in_flight: false,
            may_be_stored: false,
            reply: Some(reply),
            notes,
            acks,
        });
    }

    /// Marks an entry as no longer in flight and returns its position in `entries`.
    fn landed(&mut self, index: u64) -> usize {
        let at = (index - self.first_index) as usize;
        let entry = &mut self.entries[at];
        assert!(entry.is_in_flight, "P2: response for sequence number {}, which is not in flight", entry.number);
        entry.is_in_flight = false;
        self.in_flight -= 1;
        at
    }

    fn confirm(&mut self, at: usize, decoded: Decoded, effects: &mut Effects) {
        let entry = &mut self.entries[at];
        match (entry.reply.take(), decoded) {
            (Some(Reply::One(sender)), Decoded::One(published)) => {
                entry.record(self.event_builder.as_ref(), self.producer_id, Ok(&[published]), effects);
                effects.push(Effect::Published(sender, Ok(published)));
                effects.room(&self.window, entry.weight);
            }
            (Some(Reply::Batch(sender)), Decoded::Batch(published)) => {
                entry.record(self.event_builder.as_ref(), self.producer_id, Ok(&published), effects);
                self.ended_transactions.extend(entry.acks.take().map(|acks| (acks, true)));
                effects.push(Effect::Batch(sender, Ok(published)));
                effects.room(&self.window, entry.weight);
            }
            // The stream has ended and has already failed this publish.
            _ => {}
        }
        // The broker stores sequence numbers in order, so all lower ones are stored too.
        self.gap = self.gap.filter(|gap| gap.number > entry.number);
        self.is_known = true;
        self.warn_at = None;
        self.backoff.reset();
    }

    /// Handles an OK that cannot be decoded. The message is probably stored, but the outcome is reported as unknown.
    fn give_up_unread(&mut self, at: usize, reason: DecodeError, effects: &mut Effects) {
        let op = self.entries[at].op();
        self.note_gap(self.entries[at].number, false);
        self.fail(at, ClientError::BadAnswer { op, reason }, effects);
    }

    /// Fails a publish after an ERR that will not be retried.
    fn refuse(&mut self, at: usize, error: ServerError, effects: &mut Effects) {
        let (number, may_be_stored) = (self.entries[at].number, self.entries[at].may_be_stored);
        let code = error.known_code();
        // The sequence number belongs to another producer, is too old, or follows a gap that this stream did not cause.
        self.is_abandoned |=
            matches!(code, Some(ErrorCode::SeqGap | ErrorCode::SeqExpired | ErrorCode::ProducerSeqInvalid));
        let is_certain =
            !may_be_stored && error.outcome == Outcome::Refused && code != Some(ErrorCode::ProducerSeqInvalid);
        self.note_gap(number, is_certain);
        let outcome = if may_be_stored { Outcome::Unknown } else { error.outcome };
        self.fail(at, ClientError::from(Box::new(error)).with_outcome(outcome), effects);
    }

    /// Whether `code` means that the broker lacks the preceding sequence number. For a producer that it has never seen,
    /// the broker returns `SEQ_EXPIRED` instead of `SEQ_GAP`.
    const fn came_too_early(&self, code: Option<ErrorCode>) -> bool {
        match code {
            Some(ErrorCode::SeqGap) => true,
            Some(ErrorCode::SeqExpired) => !self.is_known,
            _ => false,
        }
    }

    fn note_gap(&mut self, number: u64, is_certain: bool) {
        self.is_draining = true;
        if self.gap.is_none_or(|gap| number < gap.number) {
            self.gap = Some(AbandonedSeq { number, is_certain });
        }
    }

    fn fail(&mut self, at: usize, error: ClientError, effects: &mut Effects) {
        let entry = &mut self.entries[at];
        let Some(reply) = entry.reply.take() else { return };
        entry.record(self.event_builder.as_ref(), self.producer_id, Err(error.outcome()), effects);
        self.ended_transactions.extend(entry.acks.take().map(|acks| (acks, false)));
        let error = PublishError {
            producer_id: ProducerId::new(self.producer_id),
            producer_seq: ProducerSeq::new(entry.number),
            error,
        };
        match reply {
            Reply::One(sender) => effects.push(Effect::Published(sender, Err(error))),
            Reply::Batch(sender) => effects.push(Effect::Batch(sender, Err(error))),
        }
        effects.room(&self.window, entry.weight);
    }

    fn after_answer(&mut self, effects: &mut Effects) {
        self.pop_done();
        let is_limit_reached = self.limit.is_some_and(|limit| self.first_index >= limit);
        if self.in_flight == 0 && (self.is_draining || is_limit_reached) {
            self.plan(effects);
        }
    }

    fn pop_done(&mut self) {
        while let Some(entry) = self.entries.front()
            && entry.reply.is_none()
            && !entry.is_in_flight
        {
            let frame_len = entry.frame_len;
            self.frames.advance(frame_len);
            self.entries.pop_front();
            self.first_index += 1;
            self.cursor.offset = self.cursor.offset.saturating_sub(frame_len);
            self.cursor.index = self.cursor.index.max(self.first_index);
        }
    }
}

#[cfg(test)]
mod tests;
