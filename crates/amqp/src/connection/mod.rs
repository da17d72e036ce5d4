//! The state machine of a connection. It performs no I/O and reads no clock.
//!
//! `intake` dispatches frames, to `handshake` at first and then through `content` to `channels`. `closing` ends the connection.
//!
//! # Invariants
//! 1. `connection.close-ok` is sent only after every channel has finished, and never after the broker's own `connection.close`. It
//!    confirms the client's acks (P6).
//! 2. Exclusive queues outlive the channels, so that their last publishes and acks find them.
//! 3. Memory is bounded if the driver reads only while the connection [wants input](Connection::wants_input) (failure rule 9).

mod channels;
mod closing;
mod content;
mod handshake;
mod heartbeats;
mod intake;

use std::collections::VecDeque;
use std::sync::Arc;

use amq_protocol::protocol::AMQPClass;
use amq_protocol::protocol::connection::{AMQPMethod as Method, Blocked, Unblocked};
use mortarmq_admin_api::ConnectionView;
use mortarmq_types::MonotonicTime;

use self::channels::Channels;
pub use self::closing::refusal_frame;
use self::content::Assembler;
pub(crate) use self::content::{BODY_BYTES_MAX, Incomplete};
pub use self::handshake::Login;
use self::handshake::{Step, Terms};
use self::heartbeats::Heartbeats;
use crate::Exception;
use crate::channel::{self, Channel, ChannelConfig, TopologyReply, TopologyRequest, Upstream};
use crate::frame::Writer;
use crate::names::Vhost;

/// One client's connection.
///
/// After any inputs, and at the [deadline](Self::deadline), the driver calls [`Self::advance`], starts the
/// [requests](Self::poll_request) and writes the [output](Self::unwritten). Once the connection no longer
/// [needs its socket](Self::needs_socket), the driver closes that, and continues until the connection [is finished](Self::is_finished).
pub struct Connection<A: Account> {
    stage: Stage,
    /// The time of the latest input.
    now: MonotonicTime,
    /// The end of the time for the handshake, or for a step of closing.
    stage_deadline: Option<MonotonicTime>,
    config: Arc<ChannelConfig>,
    terms: Terms,
    account: Option<A>,
    heartbeats: Heartbeats,
    assembler: Assembler,
    channels: Channels<A::Upstream>,
    requests: VecDeque<Request>,
    writer: Writer,
    /// The end of the output when the writer became full.
    full_at: Option<u64>,
    /// Whether the client was last sent `connection.blocked`.
    is_blocked: bool,
    /// How long the client may take to close the socket, or to respond, after the broker's last frame.
    client_wait_ms: u64,
}

/// A client that has logged in.
pub trait Account {
    /// Its path to the leader.
    type Upstream: Upstream;

    /// Whether it has any grant in a vhost.
    fn may_use(&self, vhost: &Vhost) -> bool;

    /// Opens the pipeline of a channel. Number 0 holds the connection's exclusive queues.
    fn open_upstream(&mut self, number: u16) -> Self::Upstream;
}

/// Work that the driver does for a connection.
pub enum Request {
    /// Check these credentials, and call [`Connection::handle_login`].
    Login(Login),
    /// Run this channel's request, and call [`Connection::handle_topology`].
    Topology(u16, TopologyRequest),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Handshake(Step),
    Open,
    /// The client has sent `connection.close`, and the channels are finishing.
    Draining,
    /// The node is shutting down, and the channels are finishing.
    Stopping,
    /// The broker has sent `connection.close` or `close-ok`, and the client responds or closes the socket.
    AwaitingClient,
    /// Only the last output remains to be written.
    Flushing,
    /// The socket is gone, or can be closed.
    Disconnected,
}

impl<A: Account> Connection<A> {
    /// Creates the connection of a new socket. The handshake fills in the client's part of `config`.
    #[must_use]
    pub fn new(now: MonotonicTime, config: ChannelConfig) -> Self {
        Self {
            stage: Stage::Handshake(Step::ProtocolHeader),
            now,
            stage_deadline: Some(now.after_ms(handshake::TIMEOUT_MS)),
            config: Arc::new(config),
            terms: Terms::INITIAL,
            account: None,
            heartbeats: Heartbeats::new(now, 0),
            assembler: Assembler::default(),
            channels: Channels::new(),
            requests: VecDeque::new(),
            writer: Writer::default(),
            full_at: None,
            is_blocked: false,
            client_wait_ms: closing::CLIENT_MS,
        }
    }

    /// The client, once it has logged in.
    pub const fn account(&self) -> Option<&A> {
        self.account.as_ref()
    }

    /// The settings of its channels.
    pub const fn config(&self) -> &Arc<ChannelConfig> {
        &self.config
    }

    /// Returns a channel, and makes the next [`Self::advance`] visit it.
    pub fn wake(&mut self, number: u16) -> Option<&mut Channel<A::Upstream>> {
        self.channels.wake(number)
    }

    /// The pipelines of all channels, by number.
    pub fn upstreams(&mut self) -> impl Iterator<Item = (u16, &mut A::Upstream)> {
        self.channels.iter_mut().map(|(number, channel)| (number, channel.upstream_mut()))
    }

    /// Takes the result of a [`Request::Topology`].
    pub fn handle_topology(&mut self, number: u16, result: Result<TopologyReply, Exception>) {
        let Some(channel) = self.channels.wake(number) else { return };
        let Ok(TopologyReply::CreateExclusive(queue)) = result else { return channel.handle_topology(result) };

        if !self.channels.contains(LOCKS) {
            self.add_channel(LOCKS);
        }
        self.channels.wake(LOCKS).expect("it exists now").create_exclusive(number, queue);
    }

    /// Records that the socket has accepted the first `bytes` of the [output](Self::unwritten).
    pub fn handle_written(&mut self, now: MonotonicTime, bytes: usize) {
        self.now = now;
        self.writer.advance(bytes);
        self.heartbeats.handle_sent(now);
        self.channels.wake_writers();
        self.extend_closing();

        if !self.writer.is_full() {
            self.full_at = None;
        }
    }

    /// Does the work that is due. It visits only the channels that have had an input or reached a deadline.
    ///
    /// `fetch` may pass a channel the events of its pipeline, and returns whether it did. Each visit ends with a call that returns `false`.
    pub fn advance(
        &mut self,
        now: MonotonicTime,
        mut fetch: impl FnMut(u16, &mut Channel<A::Upstream>, &Writer) -> bool,
    ) {
        self.now = now;
        self.check_timers();

        self.channels.wake_due(now);
        while let Some(number) = self.channels.next_awake() {
            self.channels.advance(number, now, &mut self.writer, |channel, writer| fetch(number, channel, writer));
            self.take_outputs(number);
        }

        self.report_blocking();
        self.continue_closing();
        if self.writer.is_full() {
            self.full_at.get_or_insert(self.writer.end());
        }
    }

    /// Returns the next request for the driver.
    pub fn poll_request(&mut self) -> Option<Request> {
        self.requests.pop_front()
    }

    /// The bytes to write next.
    pub fn unwritten(&self) -> &[u8] {
        if self.needs_socket() { self.writer.unwritten() } else { &[] }
    }

    /// When [`Self::advance`] must be called without another input.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        [self.stage_deadline, self.heartbeat_due(), self.silence_limit(), self.channels.deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Whether the driver should read from the socket.
    pub fn wants_input(&self) -> bool {
        match self.stage {
            Stage::Open => self.channels.load().held_bytes < HELD_BYTES_MAX && !self.is_overrun(),
            Stage::Handshake(Step::Login) | Stage::Disconnected => false,
            Stage::Handshake(_) | Stage::Draining | Stage::Stopping | Stage::AwaitingClient | Stage::Flushing => true,
        }
    }

    /// Whether the client keeps sending requests without reading their replies.
    ///
    /// A full writer alone does not stop the input: a single-threaded client may have to finish a publish before it reads again.
    pub(crate) fn is_overrun(&self) -> bool {
        self.reply_bytes() > REPLY_BYTES_MAX
    }

    /// The output that was added since the writer became full. Deliveries wait elsewhere by then.
    pub(crate) fn reply_bytes(&self) -> usize {
        self.full_at.map_or(0, |full_at| (self.writer.end() - full_at) as usize)
    }

    /// The memory of the unanswered input and the unread replies.
    pub(crate) fn held_bytes(&self) -> usize {
        self.channels.load().held_bytes + self.reply_bytes()
    }

    pub(crate) fn channel_count(&self) -> usize {
        self.channels.len()
    }

    /// Whether the handshake is over, and closing has not begun.
    pub(crate) fn is_open(&self) -> bool {
        self.stage == Stage::Open
    }

    /// Whether the socket must stay open.
    pub fn needs_socket(&self) -> bool {
        self.stage != Stage::Disconnected
    }

    /// Whether the connection can be dropped.
    pub fn is_finished(&self) -> bool {
        !self.needs_socket() && self.channels.is_empty()
    }

    /// The messages and transactions that only further input can complete, with a partial frame of `payload_bytes`.
    pub(crate) fn incomplete(&self, payload_bytes: usize) -> Incomplete {
        if !self.is_open() {
            return Incomplete::default();
        }

        let messages = self.assembler.incomplete();
        let transaction_bytes = self.channels.load().transaction_bytes;
        Incomplete {
            received_bytes: messages.received_bytes + transaction_bytes,
            missing_bytes: messages.missing_bytes.max(payload_bytes),
            is_divided: messages.is_divided || transaction_bytes > 0,
        }
    }

    /// Fills in the vhost, the channels and the consumers, for operators.
    pub(crate) fn describe(&mut self, view: &mut ConnectionView) {
        if self.is_open() {
            view.vhost.get_or_insert_with(|| self.config.vhost.to_string());
        }

        (view.channels, view.consumers) = Default::default();
        for (_, channel) in self.channels.iter_mut().filter(|(number, _)| *number != LOCKS) {
            view.channels.push(channel.view());
            view.consumers.extend(channel.consumer_views());
        }
    }

    /// Frees the buffers that are empty.
    pub fn shrink(&mut self) {
        self.writer.free_if_empty();
        self.requests.shrink_to_fit();
        for (_, channel) in self.channels.iter_mut() {
            channel.shrink();
        }
    }

    fn add_channel(&mut self, number: u16) {
        let upstream = self.account.as_mut().expect("channels follow the login").open_upstream(number);
        self.channels.insert(number, Channel::new(number, upstream, Arc::clone(&self.config)));
    }

    fn take_outputs(&mut self, number: u16) {
        while let Some(output) = self.channels.poll_output(number) {
            match output {
                channel::Output::Topology(request) => self.requests.push_back(Request::Topology(number, request)),
                channel::Output::Created { requester, result } => self.handle_topology(requester, result),
                channel::Output::CloseConnection { exception, method } => self.fail(&exception, method),
                channel::Output::Closed => {
                    self.channels.remove(number);
                    self.assembler.remove(number);
                }
            }
        }
    }

    fn check_timers(&mut self) {
        let now = self.now;
        let is_due = |deadline: Option<MonotonicTime>| deadline.is_some_and(|deadline| deadline <= now);

        if !self.wants_input() {
            self.handle_not_reading(now);
        }
        if is_due(self.silence_limit()) {
            tracing::warn!(from = %self.config.client.address, "closing an AMQP connection whose client has missed two heartbeats");
            self.handle_lost();
        }
        if is_due(self.stage_deadline) {
            self.handle_stage_timeout();
        }

        if is_due(self.heartbeat_due()) {
            self.writer.heartbeat();
        }
    }

    fn heartbeat_due(&self) -> Option<MonotonicTime> {
        let may_send = matches!(self.stage, Stage::Open | Stage::Draining | Stage::Stopping);
        if may_send && self.writer.unwritten().is_empty() { self.heartbeats.next_due() } else { None }
    }

    /// Clients stop their heartbeats when they begin to close.
    fn silence_limit(&self) -> Option<MonotonicTime> {
        if self.stage == Stage::Open { self.heartbeats.silence_limit() } else { None }
    }

    fn report_blocking(&mut self) {
        let is_blocked = self.channels.load().blocked > 0;
        if is_blocked == self.is_blocked || !self.terms.accepts_blocked || self.stage != Stage::Open {
            return;
        }

        self.is_blocked = is_blocked;
        if is_blocked {
            self.send(Method::Blocked(Blocked { reason: "low on disk".into() }));
        } else {
            self.send(Method::Unblocked(Unblocked {}));
        }
    }

    fn send(&mut self, method: Method) {
        self.writer.method(0, &AMQPClass::Connection(method));
    }
}

/// The number of the channel that holds the locks of exclusive queues. No client can address it.
const LOCKS: u16 = 0;
/// The unanswered input at which reading pauses. Up to there, acks pass publishes that wait for disk space.
const HELD_BYTES_MAX: usize = 8 << 20;
/// The replies that may queue up after a full writer's deliveries.
const REPLY_BYTES_MAX: usize = 4 << 20;
