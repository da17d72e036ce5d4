//! Sends a channel's publishes until each has a result.
//!
//! # Invariants
//! 1. The queued messages have consecutive numbers of one stream. The shard accepts no number after a gap, so a message cannot
//!    overtake one that has failed. With several shards, that holds only among [related](Message::is_related) messages.
//! 2. A message that may be stored keeps its number, and is never reported as refused (P2, P3).
//! 3. Such a message is not sent again once its shard may have forgotten the stream (P3).

use std::collections::VecDeque;

use mortarmq_calls::{Failure, GroupSettles, Response};
use mortarmq_shard::{RouteResult, Routed};
use mortarmq_types::{MonotonicTime, Mutant};
use mortarmq_wire::{ErrorCode, Outcome};

use super::confirms::Confirms;
use super::message::Message;
use super::producers::{Producer, ProducerPool, RESEND_MAX_MS};
use crate::Exception;
use crate::channel::retry::Retry;
use crate::channel::{ChannelConfig, Frames, Upstream};

#[derive(Default)]
pub(in crate::channel) struct Publisher {
    /// The messages without a result, oldest first.
    queue: VecDeque<Message>,
    held_bytes: usize,
    /// If present, these settles and the whole queue are one transaction.
    commit: Option<Vec<GroupSettles>>,
    producer: Option<Producer>,
    /// The number of requests that await replies.
    in_flight: usize,
    /// How many of the oldest requests an earlier attempt may have committed.
    unknown: usize,
    /// The number of requests that were in flight when the oldest failed.
    failed_window: usize,
    flow: Flow,
    retry: Retry,
    is_blocked: bool,
    confirms: Option<Confirms>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Flow {
    #[default]
    Open,
    /// The oldest request has failed. Those in flight are sent again, whatever their replies.
    Failed,
    /// Only the oldest request is in flight again.
    Probing,
}

impl Publisher {
    pub(in crate::channel) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.commit.is_none()
    }

    pub(in crate::channel) fn is_retrying(&self) -> bool {
        self.flow != Flow::Open && !self.is_idle()
    }

    pub(in crate::channel) const fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    pub(in crate::channel) const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub(in crate::channel) const fn has_confirms(&self) -> bool {
        self.confirms.is_some()
    }

    pub(in crate::channel) fn deadline(&self) -> Option<MonotonicTime> {
        (self.flow == Flow::Failed && self.in_flight == 0 && !self.is_idle()).then_some(self.retry.due)
    }

    pub(in crate::channel) fn select_confirms(&mut self) {
        self.confirms.get_or_insert_default();
    }

    pub(super) fn push(&mut self, message: Message) {
        self.held_bytes += message.held_bytes();
        self.queue.push_back(message);
    }

    pub(in crate::channel) fn commit(&mut self, settles: Vec<GroupSettles>, messages: Vec<Message>) {
        assert!(self.is_idle(), "a commit waits for the channel's earlier work");

        self.commit = Some(settles);
        for message in messages {
            self.push(message);
        }
    }

    /// Sends what the window allows. Returns the number of requests.
    pub(in crate::channel) fn send(
        &mut self,
        now: MonotonicTime,
        pool: &ProducerPool,
        upstream: &mut impl Upstream,
    ) -> Result<usize, Exception> {
        if self.deadline().is_some_and(|due| due <= now) {
            self.flow = Flow::Probing;
        }
        if self.is_idle() || self.flow == Flow::Failed {
            return Ok(0);
        }
        if self.flow == Flow::Open && self.in_flight == 0 {
            self.retry = Retry::new(now);
        }

        if self.in_flight == 0 && self.is_too_late(now, 0) {
            self.discard();
            return Err(Exception::connection_forced(
                "unconfirmed publishes may or may not be stored: they have waited too long to be repeated safely",
            ));
        }

        let chosen = self.choose_producer(now, pool, upstream).inspect_err(|_| self.discard());
        let producer = chosen.map_err(|failure| Exception::internal_error(failure.message))?;
        let before = self.in_flight;
        if self.commit.is_some() {
            self.send_commit(&producer, upstream);
        } else {
            self.send_routes(now, &producer, upstream);
        }

        for index in before..self.in_flight.min(self.queue.len()) {
            if !self.may_be_stored(index) {
                self.queue[index].attempted_at = now;
            }
        }
        Ok(self.in_flight - before)
    }

    /// Handles the reply to the oldest request in flight. After an error, the remaining messages are discarded.
    pub(in crate::channel) fn handle_reply(
        &mut self,
        now: MonotonicTime,
        result: Result<Response, Failure>,
        config: &ChannelConfig,
        frames: &mut Frames<'_>,
    ) -> Result<(), Exception> {
        self.in_flight -= 1;
        if self.flow == Flow::Failed {
            if result.as_ref().err().is_none_or(|failure| failure.outcome == Outcome::Unknown)
                && let Some(index) = self.failed_window.checked_sub(self.in_flight + 1)
            {
                self.queue[index].may_be_stored = true;
                if let Ok(Response::Routed(routed)) = result {
                    self.queue[index].early_result = Some(routed);
                }
            }
            return Ok(());
        }

        if Mutant::UnknownPublishNacked.is_on()
            && result.as_ref().is_err_and(|failure| failure.outcome == Outcome::Unknown)
            && let Some(confirms) = &mut self.confirms
        {
            confirms.nack(frames);
            self.pop(now);
            return Ok(());
        }

        match result {
            Ok(Response::Routed(routed)) => self.resolve(now, &routed, frames),
            Ok(Response::Committed(results)) => {
                self.commit = None;
                for routed in results {
                    self.resolve(now, &routed, frames);
                }
            }
            Ok(other) => unreachable!("{other:?} is not the reply to a route or a commit"),
            Err(failure) => return self.handle_failure(now, failure, config),
        }

        self.unknown = self.unknown.saturating_sub(1);
        while self.in_flight == 0
            && self.is_too_late(now, 0)
            && let Some(routed) = self.queue[0].early_result.take()
        {
            self.resolve(now, &routed, frames);
            self.unknown = self.unknown.saturating_sub(1);
        }

        self.flow = Flow::Open;
        self.retry = Retry::new(now);
        self.is_blocked = false;
        Ok(())
    }

    pub(in crate::channel) fn flush_confirms(&mut self, frames: &mut Frames<'_>) {
        if let Some(confirms) = &mut self.confirms {
            confirms.flush(frames);
        }
    }

    /// Passes the stream on to a later channel, unless one of its numbers is unresolved.
    pub(in crate::channel) fn finish(&mut self, pool: &ProducerPool) {
        if self.is_idle()
            && let Some(producer) = self.producer.take()
        {
            pool.put(producer);
        }
        self.discard();
    }

    pub(in crate::channel) fn shrink(&mut self) {
        self.queue.shrink_to_fit();
    }

    /// Whether an earlier attempt may have stored the message at `index`.
    fn may_be_stored(&self, index: usize) -> bool {
        index < self.unknown || self.queue.get(index).is_some_and(|message| message.may_be_stored)
    }

    /// Whether invariant 3 forbids sending the message at `index`.
    fn is_too_late(&self, now: MonotonicTime, index: usize) -> bool {
        self.may_be_stored(index)
            && self.queue.get(index).is_some_and(|message| now.since_ms(message.attempted_at) >= RESEND_MAX_MS)
    }

    /// Replaces a stream that the shard may forget, if invariant 2 allows it.
    fn choose_producer(
        &mut self,
        now: MonotonicTime,
        pool: &ProducerPool,
        upstream: &mut impl Upstream,
    ) -> Result<Producer, Failure> {
        if let Some(producer) = self.producer
            && (self.in_flight > 0
                || self.unknown > 0
                || producer.is_fresh(now)
                || self.queue.iter().any(|message| message.may_be_stored))
        {
            return Ok(producer);
        }

        let producer = match pool.take(now) {
            Some(producer) => producer,
            None => Producer::new(upstream.random_id()?, now),
        };
        Ok(*self.producer.insert(producer))
    }

    fn send_routes(&mut self, now: MonotonicTime, producer: &Producer, upstream: &mut impl Upstream) {
        let window = if self.flow == Flow::Probing { 1 } else { WINDOW };
        let is_sharded = upstream.is_sharded();
        let mut keys = Vec::new();

        for message in self.queue.range(self.in_flight..self.queue.len().min(window)) {
            keys.clear();
            keys.extend(message.keys());

            let mut route = message.route(&keys, producer, self.in_flight);
            if is_sharded {
                let earlier = self.queue.range(..self.in_flight).rev();
                route.unrelated = earlier.take_while(|other| !other.is_related(message)).count() as u16;
            }
            if self.is_too_late(now, self.in_flight) || !upstream.has_room() || upstream.route(&route).is_pending() {
                break;
            }
            self.in_flight += 1;
        }
    }

    fn send_commit(&mut self, producer: &Producer, upstream: &mut impl Upstream) {
        let Some(settles) = &self.commit else { return };
        if self.in_flight > 0 || !upstream.has_room() {
            return;
        }

        let keys: Vec<Vec<_>> = self.queue.iter().map(|message| message.keys().collect()).collect();
        let numbered = self.queue.iter().enumerate();
        let routes: Vec<_> = numbered.map(|(index, message)| message.route(&keys[index], producer, index)).collect();
        if upstream.commit(settles.clone(), &routes).is_ready() {
            self.in_flight = 1;
        }
    }

    fn resolve(&mut self, now: MonotonicTime, routed: &Routed, frames: &mut Frames<'_>) {
        let message = self.pop(now);
        if matches!(routed.result, RouteResult::Unroutable) {
            message.write_return(frames);
        }

        let Some(confirms) = &mut self.confirms else { return };
        match routed.result {
            RouteResult::Stored { .. } | RouteResult::Unroutable => confirms.ack(),
            RouteResult::QueueFull { .. } | RouteResult::Partial { .. } => confirms.nack(frames),
        }
    }

    fn pop(&mut self, now: MonotonicTime) -> Message {
        let producer = self.producer.as_mut().expect("a message is sent with a producer");
        producer.next_seq = producer.next_seq.next();
        producer.used_at = now;

        let message = self.queue.pop_front().expect("each result belongs to a message");
        self.held_bytes -= message.held_bytes();
        message
    }

    fn handle_failure(
        &mut self,
        now: MonotonicTime,
        mut failure: Failure,
        config: &ChannelConfig,
    ) -> Result<(), Exception> {
        self.flow = Flow::Failed;
        self.failed_window = self.in_flight + 1;
        self.is_blocked |= failure.code == ErrorCode::StorageHighWatermark;

        // A refusal describes only this attempt. If the message is stored, those after it may be too.
        if failure.outcome == Outcome::Unknown || self.may_be_stored(0) {
            failure.outcome = Outcome::Unknown;
            self.unknown = self.unknown.max(self.in_flight + 1);
        }
        if self.retry.schedule(now, &failure, config.publish_timeout_ms) {
            return Ok(());
        }

        if failure.code == ErrorCode::UnknownExchange && self.commit.is_none() {
            let exchange = self.queue[0].exchange();
            failure.message = format!("no exchange '{exchange}' in vhost '{}'; declare it first", config.vhost);
        }
        self.discard();
        Err(failure.into())
    }

    fn discard(&mut self) {
        let confirms = self.confirms.take();
        *self = Self { in_flight: self.in_flight, flow: Flow::Failed, confirms, ..Self::default() };
    }
}

/// The most publishes in flight, and so the most results that the shard remembers for a channel.
const WINDOW: usize = 1024;
