//! The client's sans-I/O state machine: all outstanding work, independent of the connection that currently transports it.
//! Callers submit work and the connection task moves bytes. Both do so under one lock, which is held only long enough to update
//! the state.
//!
//! # Invariants
//! 1. `link.sent` lists, in order, exactly the requests on the current connection that await a response.
//! 2. Every awaited operation stays in a producer stream, a subscription or a call until it has a final response. When the
//!    client shuts down, all of them are resolved.

mod call;
mod dispatch;
mod effects;
mod link;
mod overlap;
mod producer_stream;
mod publishes;
mod responses;
mod settles;
mod shared;
mod subscription;
mod topic;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mortarmq_wire::ops::{Metadata, Ping};
use mortarmq_wire::{List, Op, Outcome};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

pub(crate) use self::call::CallResponse;
pub(crate) use self::effects::{CallResult, DoneResult, PublishResult, SettleResult, Window};
pub(crate) use self::settles::Item;
pub(crate) use self::shared::Shared;
pub(crate) use self::subscription::{Next, Settings};

use self::call::Call;
use self::effects::Effects;
use self::link::{Link, Sent};
use self::producer_stream::ProducerStream;
use self::subscription::Subscription;
use self::topic::TopicUse;
use crate::errors::ClientError;
use crate::event::Ownership;
use crate::options::{ProducerOptions, PullOptions, ReconnectOptions};
use crate::recording::Observed;
use crate::settle::Home;

#[derive(Debug)]
pub(crate) struct Engine {
    link: Link,
    lines: BTreeMap<u32, ProducerStream>,
    subscriptions: BTreeMap<u32, Subscription>,
    calls: BTreeMap<u64, Call>,
    next_id: u32,
    next_call: u64,
    phase: Phase,
    reconnect: ReconnectOptions,
    observed: Option<Observed>,
    effects: Effects,
    /// A reusable encoding buffer.
    scratch: BytesMut,
    ping_at: Instant,
    /// When to retry a topic lookup that failed with a retryable error.
    resolve_at: Option<Instant>,
    /// Whether the connection task is idle, waiting for data to send.
    is_writer_asleep: bool,
    must_wake: bool,
    /// Whether settles are queued for the connection task. Their frame is built just before it is written. Built
    /// eagerly, it would contain only the first ack, and the rest of the window would wait for its response.
    has_settles: bool,
}

#[derive(Clone, Debug)]
enum Phase {
    Open,
    /// Rejects new work and ends when every request has a response. If `is_abandoned` is set, a disconnect also ends
    /// it.
    Closing {
        is_abandoned: bool,
    },
    Ended(ClientError),
}

/// What the connection task does next.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    pub(crate) deadline: Instant,
    pub(crate) is_finished: bool,
    /// Whether a response is outstanding.
    pub(crate) is_waiting: bool,
}

impl Engine {
    fn new(reconnect: ReconnectOptions, observed: Option<Observed>) -> Self {
        Self {
            link: Link::default(),
            lines: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            calls: BTreeMap::new(),
            next_id: 0,
            next_call: 0,
            phase: Phase::Open,
            reconnect,
            observed,
            effects: Effects::default(),
            scratch: BytesMut::new(),
            ping_at: Instant::now() + PING_EVERY,
            resolve_at: None,
            is_writer_asleep: false,
            must_wake: false,
            has_settles: false,
        }
    }

    /// Sends a request and retries it until it gets a final response.
    pub(crate) fn call(&mut self, op: Op, frame: Bytes, reply: oneshot::Sender<CallResult>) -> Result<(), ClientError> {
        self.check_open()?;
        let id = self.next_call;
        self.next_call += 1;
        let mut call = Call::new(id, op, frame, &self.reconnect, reply);
        call.pump(&mut self.link);
        self.calls.insert(id, call);
        Ok(())
    }

    /// Opens a producer stream. Returns its ID and window.
    pub(crate) fn open_line(
        &mut self,
        topic: &str,
        options: &ProducerOptions,
        opened: oneshot::Sender<DoneResult>,
    ) -> Result<(u32, Arc<Window>), ClientError> {
        self.check_open()?;
        let id = self.take_id();
        let event_builder = self.observed.as_ref().map(|observed| observed.event_builder(id, topic));
        let line = ProducerStream::new(id, topic.to_owned(), options, &self.reconnect, event_builder, opened);
        let window = line.window();
        self.lines.insert(id, line);
        self.ask_for_topics();
        Ok((id, window))
    }

    /// Marks the producer as dropped. Its outstanding publishes still complete.
    pub(crate) fn release_line(&mut self, line: u32) {
        if let Some(line) = self.lines.get_mut(&line) {
            line.is_released = true;
        }
        self.forget_finished();
    }

    /// Opens a subscription. Returns its ID and the `Notify` that signals new deliveries.
    pub(crate) fn open_subscription(
        &mut self,
        topic: &str,
        settings: Settings,
        shared: Weak<Shared>,
        opened: oneshot::Sender<DoneResult>,
    ) -> Result<(u32, Arc<Notify>), ClientError> {
        self.check_open()?;
        let id = self.take_id();
        let home = Home { shared, subscription: id, session: 0 };
        let path = format!("{topic}/{}", settings.group());
        let event_builder = self.observed.as_ref().map(|observed| observed.event_builder(id, &path));
        let subscription = Subscription::new(home, topic.to_owned(), settings, &self.reconnect, event_builder, opened);
        let ready = subscription.ready();
        self.subscriptions.insert(id, subscription);
        self.ask_for_topics();
        Ok((id, ready))
    }

    pub(crate) fn next_event(&mut self, subscription: u32, wants_changes: bool) -> Next {
        let Some(subscription) = self.subscriptions.get_mut(&subscription) else { return Next::End };
        let has_skipped = !wants_changes && subscription.has_changes();
        let next = subscription.next_event(wants_changes);
        if has_skipped {
            self.pump_subscriptions();
        }
        next
    }

    /// Records that the application has finished with a revocation.
    pub(crate) fn let_go(&mut self, subscription: u32, ownership: Ownership) {
        if let Some(subscription) = self.subscriptions.get_mut(&subscription) {
            subscription.let_go(ownership);
        }
        self.pump_subscriptions();
    }

    pub(crate) fn settle(&mut self, home: &Home, item: Item) -> Result<(), ClientError> {
        let subscription = self.open_consumer(home.subscription)?;
        if subscription.is_current(home) {
            self.has_settles |= subscription.settle(item);
        } else {
            self.subscriptions[&home.subscription].reject(item, &mut self.effects);
        }
        Ok(())
    }

    pub(crate) fn pull(
        &mut self,
        subscription: u32,
        limits: PullOptions,
        reply: oneshot::Sender<DoneResult>,
    ) -> Result<(), ClientError> {
        self.open_consumer(subscription)?.pull(limits, reply);
        self.pump_subscriptions();
        Ok(())
    }

    pub(crate) fn set_credit(
        &mut self,
        subscription: u32,
        messages: Option<u16>,
        bytes: Option<u32>,
    ) -> Result<(), ClientError> {
        self.open_consumer(subscription)?.set_credit(messages, bytes);
        self.pump_subscriptions();
        Ok(())
    }

    /// Leaves the group and reports completion through `reply`.
    pub(crate) fn close_subscription(&mut self, subscription: u32, reply: Option<oneshot::Sender<DoneResult>>) {
        if let Some(subscription) = self.subscriptions.get_mut(&subscription) {
            subscription.close(reply, &mut self.effects);
        }
        self.pump_subscriptions();
        self.forget_finished();
    }

    /// Starts closing: rejects new work and ends when every request has a response.
    pub(crate) fn close(&mut self, is_abandoned: bool) {
        match &mut self.phase {
            Phase::Open => self.phase = Phase::Closing { is_abandoned },
            // `Client::close` may have been canceled. Once the last handle is dropped, stop reconnecting.
            Phase::Closing { is_abandoned: known } => *known |= is_abandoned,
            Phase::Ended(_) => {}
        }
        for subscription in self.subscriptions.values_mut() {
            subscription.close(None, &mut self.effects);
        }
        self.pump_subscriptions();
        self.must_wake = true;
    }

    /// Whether settles are queued for the next [`Self::take_turn`].
    pub(crate) const fn has_settles(&self) -> bool {
        self.has_settles
    }

    /// Moves the outgoing bytes to `write` and returns the next deadline.
    pub(crate) fn take_turn(&mut self, write: &mut BytesMut) -> Turn {
        if std::mem::take(&mut self.has_settles) {
            self.subscriptions.values_mut().for_each(Subscription::end_wait);
            self.pump_subscriptions();
        }
        std::mem::swap(&mut self.link.out, write);
        self.is_writer_asleep = write.is_empty();
        self.turn()
    }

    /// Like [`Self::take_turn`], but takes no bytes. Used while an earlier write is incomplete.
    pub(crate) fn turn(&self) -> Turn {
        Turn { deadline: self.deadline(), is_finished: self.is_finished(), is_waiting: !self.link.sent.is_empty() }
    }

    /// Runs the timers that are due.
    pub(crate) fn on_timer(&mut self, now: Instant) {
        if self.ping_at <= now {
            self.ping_at = now + PING_EVERY;
            Ping.encode(&mut self.link.out);
            self.link.sent.push_back(Sent::Ping);
        }
        if self.resolve_at.is_some_and(|at| at <= now) {
            self.resolve_at = None;
            self.ask_for_topics();
        }
        self.lines.values_mut().for_each(|line| line.on_timer(now));
        self.pump_lines();
        for subscription in self.subscriptions.values_mut() {
            subscription.on_timer(now, &mut self.link);
        }
        for call in self.calls.values_mut() {
            call.on_timer(now);
            call.pump(&mut self.link);
        }
        self.pump_subscriptions();
    }

    /// Handles a new connection: resolves topics again and resends outstanding requests in order.
    pub(crate) fn connected(&mut self, now: Instant) {
        self.link.reset(true);
        self.ping_at = now + PING_EVERY;
        self.ask_for_topics();
        for call in self.calls.values_mut() {
            call.pump(&mut self.link);
        }
    }

    pub(crate) fn disconnected(&mut self) {
        self.link.reset(false);
        self.resolve_at = None;
        for line in self.lines.values_mut() {
            line.disconnected(&mut self.effects);
        }
        for subscription in self.subscriptions.values_mut() {
            subscription.disconnected(&mut self.effects);
        }
        for call in self.calls.values_mut() {
            call.disconnected();
        }
        self.pump_subscriptions();
        self.forget_finished();
    }

    /// Whether there is nothing left to reconnect for.
    pub(crate) fn is_given_up(&self) -> bool {
        self.is_finished() || matches!(self.phase, Phase::Closing { is_abandoned: true })
    }

    fn end(&mut self, error: &ClientError) {
        if matches!(self.phase, Phase::Ended(_)) {
            return;
        }
        self.phase = Phase::Ended(error.clone().with_outcome(Outcome::Refused));
        self.link.reset(false);
        for line in self.lines.values_mut() {
            line.end(error, &mut self.effects);
        }
        for subscription in self.subscriptions.values_mut() {
            subscription.end(error, &mut self.effects);
        }
        for (_, call) in std::mem::take(&mut self.calls) {
            call.end(error, &mut self.effects);
        }
    }

    fn check_open(&self) -> Result<(), ClientError> {
        match &self.phase {
            Phase::Open => Ok(()),
            Phase::Closing { .. } => Err(closed()),
            Phase::Ended(error) => Err(error.clone()),
        }
    }

    fn open_consumer(&mut self, subscription: u32) -> Result<&mut Subscription, ClientError> {
        let subscription = self.subscriptions.get_mut(&subscription).ok_or_else(closed)?;
        match subscription.ended() {
            Some(error) => Err(error.clone()),
            None => Ok(subscription),
        }
    }

    fn take_id(&mut self) -> u32 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    fn takes_waking(&mut self) -> bool {
        let has_news = self.is_writer_asleep && (self.has_settles || !self.link.out.is_empty());
        if has_news {
            self.is_writer_asleep = false;
        }
        std::mem::take(&mut self.must_wake) || has_news
    }

    fn is_finished(&self) -> bool {
        matches!(self.phase, Phase::Closing { .. })
            && self.calls.is_empty()
            && self.lines.values().all(ProducerStream::is_idle)
            && self.subscriptions.values().all(|subscription| subscription.ended().is_some())
    }

    fn deadline(&self) -> Instant {
        let lines = self.lines.values().filter_map(ProducerStream::deadline);
        let subscriptions = self.subscriptions.values().filter_map(Subscription::deadline);
        let calls = self.calls.values().filter_map(Call::deadline);
        let earliest = lines.chain(subscriptions).chain(calls).chain(self.resolve_at).min();
        earliest.map_or(self.ping_at, |earliest| earliest.min(self.ping_at))
    }

    /// Requests the topic handles that this connection does not have yet.
    fn ask_for_topics(&mut self) {
        if !self.link.is_up || self.resolve_at.is_some() {
            return;
        }
        let mut topics: Vec<String> = self.topic_uses().filter_map(TopicUse::ask).collect();
        topics.sort_unstable();
        topics.dedup();
        for topics in topics.chunks(METADATA_NAMES_MAX) {
            let names: Vec<&[u8]> = topics.iter().map(|name| name.as_bytes()).collect();
            match (Metadata { topics: List::from(&names[..]) }).encode(&mut self.link.out) {
                Ok(()) => self.link.sent.push_back(Sent::Resolve { topics: topics.into() }),
                Err(error) => self.topics_failed(topics, &error.into()),
            }
        }
    }

    /// Fails the producer streams and subscriptions that await a lookup of these topics.
    fn topics_failed(&mut self, topics: &[String], error: &ClientError) {
        let is_asked = |topic: Option<&mut TopicUse>| topic.is_some_and(|topic| topic.is_asked_in(topics));
        for line in self.lines.values_mut() {
            if is_asked(line.open_topic()) {
                line.end(error, &mut self.effects);
            }
        }
        for subscription in self.subscriptions.values_mut() {
            if is_asked(subscription.open_topic()) {
                subscription.end(error, &mut self.effects);
            }
        }
    }

    fn topic_uses(&mut self) -> impl Iterator<Item = &mut TopicUse> {
        let lines = self.lines.values_mut().filter_map(ProducerStream::open_topic);
        lines.chain(self.subscriptions.values_mut().filter_map(Subscription::open_topic))
    }

    fn pump_lines(&mut self) {
        self.lines.values_mut().for_each(|line| line.pump(&mut self.link, &self.subscriptions));
    }

    fn pump_subscriptions(&mut self) {
        self.end_transactions();
        for subscription in self.subscriptions.values_mut() {
            subscription.pump(&mut self.link, &mut self.effects);
        }
    }

    fn forget_finished(&mut self) {
        self.lines.retain(|_, line| !line.is_released || !line.is_idle());
        self.subscriptions.retain(|_, subscription| !subscription.is_finished());
    }
}

fn closed() -> ClientError {
    ClientError::Closed { outcome: Outcome::Refused }
}

/// The most names that the broker accepts in one METADATA request.
const METADATA_NAMES_MAX: usize = 1024;
/// The PING interval: a third of the broker's 45 s idle timeout.
const PING_EVERY: Duration = Duration::from_secs(15);

#[cfg(test)]
mod tests;
