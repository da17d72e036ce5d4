//! One AMQP channel, without I/O or a clock (docs/internals/amqp.md).
//!
//! `methods` runs the client's inputs in order. `publish` and `consume` turn them into requests, and repeat those across a failover.
//!
//! # Invariants
//! 1. A synchronous method is answered only after the client's earlier publishes and settles are committed, so its reply confirms
//!    them (P1, P6). It also starts only then, except that a `basic.get` may share a commit with the acks of earlier gets.
//! 2. A request whose outcome stays unknown closes the connection (P2).

mod close;
mod consume;
mod inbox;
mod methods;
mod publish;
mod requests;
mod retry;
mod transaction;
mod upstream;

use std::collections::VecDeque;
use std::iter::repeat_n;
use std::sync::Arc;

use amq_protocol::protocol::{AMQPClass, basic, channel, queue};
use amq_protocol::types::ShortString;
use mortarmq_admin_api::{ChannelView, WorkerName};
use mortarmq_calls::Reply;
use mortarmq_pipeline::PipelineEvent;
use mortarmq_types::MonotonicTime;

pub use self::close::Ending;
use self::close::{Closing, Stage};
use self::consume::{Deliveries, Members, Prefetch};
use self::inbox::{Inbox, Input};
use self::methods::{Lookup, Step};
pub use self::publish::ProducerPool;
use self::publish::{Encoder, Exchanges, Publisher};
pub use self::requests::{ExclusiveQueue, FoundExchange, FoundQueue, TopologyReply, TopologyRequest};
pub(crate) use self::retry::Retry;
use self::transaction::Transaction;
pub use self::upstream::Upstream;
use crate::Exception;
use crate::frame::Writer;
use crate::names::Vhost;

/// An open channel and its pipeline.
///
/// The `handle_*` methods only queue their input. The driver calls [`Self::advance`] after each batch of them and at the
/// [deadline](Self::deadline), and then drains [`Self::poll_output`].
pub struct Channel<U> {
    number: u16,
    config: Arc<ChannelConfig>,
    /// The time of the latest advance.
    now: MonotonicTime,
    upstream: U,
    /// The senders of the requests that await replies, oldest first.
    senders: VecDeque<Sender>,
    events: VecDeque<PipelineEvent>,
    outputs: VecDeque<Output>,

    inbox: Inbox,
    /// The method that is running.
    method: MethodId,
    /// Its memory, which the driver holds during a lookup.
    method_bytes: usize,
    step: Option<Step>,
    lookup: Option<Lookup>,
    lookup_result: Option<Box<Result<TopologyReply, Exception>>>,
    last_queue: ShortString,

    encoder: Encoder,
    exchanges: Exchanges,
    publisher: Publisher,
    transaction: Option<Transaction>,

    prefetch: Prefetch,
    members: Members,
    deliveries: Deliveries,
    /// The tags of the consumers whose `basic.cancel` waits for the reply to a `queue.delete`.
    canceled: Vec<ShortString>,
    closing: Closing,
}

/// The settings that the channels of a connection share.
#[derive(Clone, Default)]
pub struct ChannelConfig {
    /// The connection's vhost.
    pub vhost: Vhost,
    /// The login name, which a message's `user_id` must match.
    pub user: Option<String>,
    /// How the connection's consumers appear to operators.
    pub client: WorkerName,
    /// The secret of all its members, which gives them access to its exclusive queues.
    pub secret: u64,
    /// The unknown `x-` arguments to accept.
    pub ignored_arguments: Arc<[String]>,
    /// The default consumer timeout; 0 for none.
    pub consumer_timeout_ms: u64,
    /// How long a request is repeated while it has no leader or an unknown outcome.
    pub publish_timeout_ms: u64,
    /// The listener's idle producer streams.
    pub producers: ProducerPool,
    /// Whether every `basic.qos` also applies to running consumers, as Celery expects.
    pub updates_running_consumers: bool,
    /// Whether the client has the capability `consumer_cancel_notify`.
    pub accepts_cancel: bool,
}

/// A channel's request to its connection.
#[derive(Debug)]
pub enum Output {
    /// Run this, and pass the result to [`Channel::handle_topology`]. At most one is open.
    Topology(TopologyRequest),
    /// The result of [`Channel::create_exclusive`].
    Created {
        /// The channel that declared the queue.
        requester: u16,
        /// The result of its request.
        result: Result<TopologyReply, Exception>,
    },
    /// Send `connection.close`, and never `connection.close-ok`.
    CloseConnection {
        /// The reason.
        exception: Exception,
        /// The method that caused it.
        method: MethodId,
    },
    /// The channel has ended, and its number is free.
    Closed,
}

/// Identifies the method that caused an exception. The default stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MethodId {
    /// The class id.
    pub class: u16,
    /// The method id within the class.
    pub method: u16,
}

#[derive(Clone, Copy)]
enum Sender {
    Publisher,
    Members,
}

/// The connection's writer, for one channel.
struct Frames<'a> {
    writer: &'a mut Writer,
    channel: u16,
    /// Whether the client must get nothing more.
    is_muted: bool,
}

impl<U: Upstream> Channel<U> {
    /// Creates a channel. The connection replies to `channel.open`.
    pub fn new(number: u16, upstream: U, config: Arc<ChannelConfig>) -> Self {
        Self {
            number,
            config,
            now: MonotonicTime::ZERO,
            upstream,
            senders: VecDeque::new(),
            events: VecDeque::new(),
            outputs: VecDeque::new(),
            inbox: Inbox::default(),
            method: MethodId::default(),
            method_bytes: 0,
            step: None,
            lookup: None,
            lookup_result: None,
            last_queue: ShortString::default(),
            encoder: Encoder::default(),
            exchanges: Exchanges::default(),
            publisher: Publisher::default(),
            transaction: None,
            prefetch: Prefetch::default(),
            members: Members::default(),
            deliveries: Deliveries::default(),
            canceled: Vec::new(),
            closing: Closing::default(),
        }
    }

    /// Its state, for operators.
    pub(crate) fn view(&self) -> ChannelView {
        ChannelView {
            number: self.number,
            unacked: self.deliveries.unsettled_count() as u64,
            confirms: self.publisher.has_confirms(),
            transactional: self.transaction.is_some(),
        }
    }

    /// The pipeline, from which the driver takes events.
    pub const fn upstream_mut(&mut self) -> &mut U {
        &mut self.upstream
    }

    /// When to advance without an input, on the node's clock.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        let timeout = if self.checks_timeouts() { self.deliveries.deadline() } else { None };
        [self.publisher.deadline(), self.members.deadline(), timeout, self.closing.give_up_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// Whether to advance when the socket accepts bytes.
    pub fn awaits_writer(&self) -> bool {
        self.deliveries.awaits_writer() || matches!(self.step, Some(Step::Pull(_)))
    }

    /// Whether the client keeps up. If not, further deliveries must count as its backlog, or each of its channels could hold
    /// some outside the send budget.
    pub fn wants_events(&self, writer: &Writer) -> bool {
        !self.deliveries.is_congested() && (!writer.is_full() || self.closing.is_muted())
    }

    /// The memory of the queued inputs and unconfirmed publishes.
    pub const fn held_bytes(&self) -> usize {
        let lookup_bytes = if self.lookup.is_some() { self.method_bytes } else { 0 };
        self.inbox.held_bytes() + lookup_bytes + self.publisher.held_bytes()
    }

    /// The size of the open transaction, which only further input can free.
    pub fn transaction_bytes(&self) -> usize {
        self.transaction.as_ref().map_or(0, |transaction| transaction.held_bytes)
    }

    /// Whether its open [`Output::Topology`] looks up the queue of a new consumer.
    pub(crate) const fn is_starting_consumer(&self) -> bool {
        matches!(self.lookup, Some(Lookup::Consume(..)))
    }

    /// Whether its publishes wait for disk space.
    pub const fn is_blocked(&self) -> bool {
        self.publisher.is_blocked()
    }

    /// Queues any method except `channel.open` and `basic.publish`.
    pub fn handle_method(&mut self, method: AMQPClass) {
        match method {
            AMQPClass::Channel(channel::AMQPMethod::Close(_)) => self.closing.is_requested = true,
            AMQPClass::Channel(channel::AMQPMethod::CloseOk(_)) if self.closing.stage == Stage::Reported => {
                self.closing.is_confirmed = true;
            }
            method if self.accepts_input() => self.inbox.push(method.into()),
            method => {
                let is_after_error = !self.is_running() && self.closing.ending.is_none();
                self.closing.has_discarded_settle |= is_after_error && matches!(method.into(), Input::Settle(..));
            }
        }
    }

    /// Queues an error that the connection has found in the channel's input.
    pub fn handle_error(&mut self, exception: Exception, method: MethodId) {
        if self.accepts_input() {
            self.inbox.push(Input::Error(exception, method));
        }
    }

    /// Queues an event of the pipeline.
    pub fn handle_event(&mut self, event: PipelineEvent) {
        match event {
            PipelineEvent::Deliveries { subscription, messages, .. } => self.handle_deliveries(subscription, messages),
            event => self.events.push_back(event),
        }
    }

    /// Queues the result of an [`Output::Topology`].
    pub fn handle_topology(&mut self, result: Result<TopologyReply, Exception>) {
        self.lookup_result = Some(Box::new(result));
    }

    /// Does all work that is possible now, and flushes the pipeline.
    pub fn advance(&mut self, now: MonotonicTime, writer: &mut Writer) {
        if self.closing.stage == Stage::Closed {
            return;
        }
        self.now = now;
        let frames = &mut Frames { writer, channel: self.number, is_muted: self.closing.is_muted() };

        self.deliveries.handle_written(frames.writer.written(), &mut self.members);
        self.run_events(frames);

        loop {
            self.run_inputs(frames);
            if self.checks_timeouts()
                && let Err(exception) = self.deliveries.handle_time(now, &mut self.members)
            {
                self.fail(exception, MethodId::default());
            }
            self.write_deliveries(frames);
            self.drain(frames);

            // A request on a deleted queue ends without a reply, and a method may be waiting for it.
            let was_committed = self.is_committed();
            self.send_requests();
            if was_committed || !self.is_committed() {
                break;
            }
        }

        self.upstream.flush();
        self.finish_closing(frames);
    }

    /// The next request to the connection.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Frees the capacity that a burst has left.
    pub fn shrink(&mut self) {
        self.senders.shrink_to_fit();
        self.events.shrink_to_fit();
        self.outputs.shrink_to_fit();
        self.inbox.shrink();
        self.encoder = Encoder::default();
        self.publisher.shrink();
        self.members.shrink();
        self.deliveries.shrink();
    }

    fn run_events(&mut self, frames: &mut Frames<'_>) {
        while let Some(event) = self.events.pop_front() {
            match event {
                PipelineEvent::Replies(replies) => {
                    for reply in replies {
                        self.handle_reply(reply, frames);
                    }
                }
                PipelineEvent::PullEnded { result, .. } => self.handle_pull_end(result, frames),
                PipelineEvent::Deleted(subscription) => self.handle_deleted(subscription, frames),
                PipelineEvent::Ended(subscription) => self.handle_session_end(subscription),
                PipelineEvent::Isolated => {
                    self.abort(Exception::connection_forced("this node cannot reach the leader; connect to another"));
                }
                // Deliveries have a queue of their own, and only exclusive groups have notices.
                PipelineEvent::Deliveries { .. } | PipelineEvent::Notice { .. } => {}
            }
        }
        self.publisher.flush_confirms(frames);

        if let Some(result) = self.lookup_result.take()
            && let Some(lookup) = self.lookup.take()
            && self.is_running()
            && let Err(exception) = result.and_then(|reply| self.finish_lookup(lookup, reply))
        {
            self.fail(exception, self.method);
        }
    }

    fn handle_reply(&mut self, reply: Reply, frames: &mut Frames<'_>) {
        match self.senders.pop_front().expect("each reply belongs to a request") {
            Sender::Members => self.handle_member_reply(reply.result, frames),
            Sender::Publisher => {
                if let Err(exception) = self.publisher.handle_reply(self.now, reply.result, &self.config, frames) {
                    self.fail(exception, if self.is_committing() { self.method } else { MethodId::PUBLISH });
                }
            }
        }
    }

    fn write_deliveries(&mut self, frames: &mut Frames<'_>) {
        // A client discards the deliveries that arrive after its close.
        if self.accepts_input() {
            self.deliveries.write(self.now, &mut self.members, frames);
        }
    }

    fn send_requests(&mut self) {
        match self.publisher.send(self.now, &self.config.producers, &mut self.upstream) {
            Ok(count) => self.senders.extend(repeat_n(Sender::Publisher, count)),
            Err(exception) => self.abort(exception),
        }

        let is_idle =
            self.accepts_input() && self.step.is_none() && self.lookup.is_none() && self.inbox.front().is_none();
        let count = self.members.send(self.now, self.config.secret, is_idle, &mut self.upstream);
        self.senders.extend(repeat_n(Sender::Members, count));
    }

    const fn is_committing(&self) -> bool {
        matches!(self.step, Some(Step::Commit))
    }

    /// During a commit, the client would take a timeout for its refusal.
    fn checks_timeouts(&self) -> bool {
        self.is_running() && !self.is_committing()
    }
}

impl MethodId {
    /// The id of `basic.publish`.
    pub const PUBLISH: Self = Self { class: basic::CLASS_ID, method: basic::Publish::METHOD_ID };

    const QUEUE_DELETE: Self = Self { class: queue::CLASS_ID, method: queue::Delete::METHOD_ID };

    /// The id of a method.
    #[must_use]
    pub fn of(method: &AMQPClass) -> Self {
        Self { class: method.get_amqp_class_id(), method: method.get_amqp_method_id() }
    }
}

impl Frames<'_> {
    fn method(&mut self, method: &AMQPClass) {
        if !self.is_muted {
            self.writer.method(self.channel, method);
        }
    }

    fn basic(&mut self, method: basic::AMQPMethod) {
        self.method(&AMQPClass::Basic(method));
    }

    fn content(&mut self, properties: &[u8], body: &[u8]) {
        if !self.is_muted {
            self.writer.content(self.channel, properties, body);
        }
    }
}

#[cfg(test)]
mod tests;
