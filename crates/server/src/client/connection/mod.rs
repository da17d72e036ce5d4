//! A client connection: one task that reads frames, passes them to the shard loop, and writes the responses and deliveries.
//!
//! # Invariants
//! 1. Responses are sent in request order; an ERR that closes the connection is the last frame.
//! 2. A delivery with no byte written yet is released if it is too late for its lease, or if the connection is closed as a slow
//!    consumer. Any other delivery stays with its member and is resent when the member resumes.
//! 3. Memory per connection is bounded: input by one read and one frame, output by the limit in [`outbox`], in-flight requests by
//!    [`outstanding`], and messages in its channel by [`crate::runtime::sender`].

mod ack_latency;
pub(crate) mod closing;
pub(crate) mod deadlines;
mod deliveries;
pub(crate) mod frame_stream;
pub(crate) mod intake;
mod memory;
mod outbox;
mod outstanding;
pub(crate) mod receive_budget;
mod requests;
mod responses;
pub(crate) mod session;
mod validation;
mod wake_flag;
mod writing;

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::BytesMut;
use mortarmq_node::Failure;
use mortarmq_service::access::WRONG_TOKEN_DELAY;
use mortarmq_types::ConnectionId;
use mortarmq_wire::ops::ErrorAnswer;
use mortarmq_wire::{ErrorCode, Op};
use tokio::sync::watch;

use crate::client::web_socket::WebFault;
use crate::runtime::event::Event;
use crate::runtime::sender::{ConnectionReceiver, connection_channel};
use crate::runtime::shared::Shared;
use closing::{end_tls, linger};
use deadlines::{CheckTimer, Deadlines, Verdict};
use deliveries::Backlog;
use frame_stream::{FrameStream, Interest, IoEvent};
use intake::{NO_OP, decode_frames};
use memory::KEPT_INPUT_BYTES;
use outbox::Outbox;
use receive_budget::Grant;
use session::{Identity, Session, Stage};
use wake_flag::WakeFlag;

/// Serves one connection until it ends.
pub(crate) async fn serve(
    stream: FrameStream,
    id: ConnectionId,
    identity: Identity,
    shared: Arc<Shared>,
    stopping: watch::Receiver<bool>,
) {
    let (sender, inbox) = connection_channel(&shared.backlog_budget);
    shared.send(Event::Connected { connection: id, sender });
    shared.metrics.count_connection_opened();
    let mut connection = Connection::new(stream, id, identity, Arc::clone(&shared), inbox);
    let end = connection.run(stopping).await;
    match &end {
        Ok(reason) => tracing::debug!(connection = id.get(), reason, "connection ended"),
        Err(error) => tracing::debug!(connection = id.get(), %error, "connection failed"),
    }
    // The leases are not released: a consumer that resumes receives the same deliveries again.
    connection.withdraw_deliveries();
    shared.send(Event::Disconnected { connection: id });
    shared.metrics.count_connection_closed();
    let stream = connection.into_stream();
    match end {
        Ok(_) => linger(stream.finish()).await,
        Err(error) => end_tls(stream, &error).await,
    }
}

struct Connection {
    stream: FrameStream,
    id: ConnectionId,
    shared: Arc<Shared>,
    inbox: ConnectionReceiver,
    session: Session,
    input: BytesMut,
    /// Whether `input` holds frames that wait because too many requests are outstanding.
    is_held: bool,
    grant: Grant,
    outbox: Outbox,
    backlog: Backlog,
    deadlines: Deadlines,
    /// Whether the outbox holds the final response, after which the connection closes.
    is_last_written: bool,
    /// Whether the last write would have blocked. Cleared when the socket becomes writable.
    is_blocked: bool,
    /// When to send the delayed rejection of an invalid token.
    reject_at: Option<tokio::time::Instant>,
}

/// A rare event on a connection.
#[derive(Clone, Copy, Debug)]
enum Signal {
    /// The connection's backlog exceeds its share of the send budget.
    BacklogOverflow,
    /// The node is stopping.
    Stop,
    /// The configured tokens were replaced.
    Reload,
    /// A timeout check is due.
    Check,
}

impl Connection {
    fn new(
        stream: FrameStream,
        id: ConnectionId,
        identity: Identity,
        shared: Arc<Shared>,
        inbox: ConnectionReceiver,
    ) -> Self {
        let grant = Grant::new(Arc::clone(&shared.receive_budget));
        let deadlines = Deadlines::new(shared.timeouts, Instant::now());
        let session = Session::new(identity, Arc::clone(&shared.queue), Arc::clone(&shared.metrics));
        Self {
            stream,
            id,
            session,
            shared,
            inbox,
            input: BytesMut::new(),
            is_held: false,
            grant,
            outbox: Outbox::default(),
            backlog: Backlog::default(),
            deadlines,
            is_last_written: false,
            is_blocked: false,
            reject_at: None,
        }
    }

    /// Drops everything but the stream.
    fn into_stream(self) -> FrameStream {
        self.stream
    }

    /// Runs until the connection is done, and returns the reason for the log.
    async fn run(&mut self, stopping: watch::Receiver<bool>) -> io::Result<&'static str> {
        // Create these futures once, so that they stay registered across wakeups, which happen twice per request.
        let overflow = self.inbox.overflow_signal();
        let (mut too_high, mut stop) = (pin!(overflow.wait()), pin!(stop_requested(stopping)));
        let mut check = CheckTimer::new();
        let (mut reload, wake_flag) = (pin!(self.shared.queue.access().replaced()), WakeFlag::for_current_task().await);
        loop {
            self.flush()?;
            if self.is_done() {
                return Ok("all requests are complete");
            }
            if self.is_held && self.has_capacity() {
                self.decode_input();
                continue;
            }
            check.before_wait(self.is_idle());

            let wants = Interest { read: self.may_read(), write: self.is_blocked || self.stream.wants_write() };
            let (may_evict, may_stop) = (!self.is_last_written, self.session.stage != Stage::Ending);
            let mut poll_signal = |context: &mut Context<'_>| {
                if reload.as_mut().poll(context).is_ready() {
                    reload.set(self.shared.queue.access().replaced());
                    return Poll::Ready(Signal::Reload);
                }
                if may_evict && too_high.as_mut().poll(context).is_ready() {
                    return Poll::Ready(Signal::BacklogOverflow);
                }
                if may_stop && stop.as_mut().poll(context).is_ready() {
                    return Poll::Ready(Signal::Stop);
                }
                check.poll_tick(context).map(|()| Signal::Check)
            };
            // Poll rare events first, or a busy connection would starve them. The channel is drained above in any case.
            tokio::select! {
                biased;
                signal = poll_fn(|_| wake_flag.poll(&mut poll_signal)) => {
                    if let Some(reason) = self.handle_signal(signal, &mut check)? {
                        return Ok(reason);
                    }
                }
                () = self.grant.granted(), if self.grant.is_waiting() => {}
                () = self.session.validation.finish(), if self.session.validation.is_running() => {}
                () = sleep_until(self.reject_at), if self.reject_at.is_some() => self.reject(),
                moved = poll_fn(|context| self.stream.poll_io(context, wants, &mut self.input)),
                    if wants.read || wants.write => match moved
                {
                    IoEvent::Read(read) => self.handle_read(read)?,
                    IoEvent::Writable(ready) => {
                        ready?;
                        self.is_blocked = false;
                    }
                },
                message = self.inbox.recv(), if self.may_decode() => match message {
                    Some(message) => self.backlog.push(message),
                    None => return Ok("the node has stopped"),
                },
            }
        }
    }

    /// Handles a signal. Returns the reason if the connection must end.
    fn handle_signal(&mut self, signal: Signal, check: &mut CheckTimer) -> io::Result<Option<&'static str>> {
        match signal {
            Signal::BacklogOverflow => self.evict(),
            Signal::Stop => self.end_requests(),
            Signal::Reload => {
                let is_revoked = |rights| self.shared.queue.access().is_revoked(rights);
                return Ok(self
                    .session
                    .permissions
                    .as_ref()
                    .is_some_and(is_revoked)
                    .then_some("its token was revoked"));
            }
            Signal::Check => {
                // Read first: bytes already in the socket arrived in time, even if this task was late.
                if self.may_read() {
                    self.read()?;
                }
                self.free_buffers();
                if self.is_idle() {
                    check.pause_until(self.deadlines.keepalive_deadline());
                }
                return Ok(self.check_send_budget().or_else(|| self.check_deadlines()));
            }
        }
        Ok(None)
    }

    fn has_capacity(&self) -> bool {
        let takes_more = matches!(self.session.stage, Stage::BeforeConnect | Stage::Open);
        !self.session.outstanding.is_full()
            && !self.outbox.is_full()
            && takes_more
            && !self.session.validation.is_running()
    }

    fn may_read(&self) -> bool {
        self.has_capacity() && !self.is_held && !self.grant.is_waiting()
    }

    /// Whether only the keepalive can time out: no frame is partly read or written. A pull may be outstanding.
    fn is_idle(&self) -> bool {
        self.input.is_empty() && self.is_written() && self.may_read() && self.session.stage == Stage::Open
    }

    fn is_written(&self) -> bool {
        self.outbox.is_empty() && self.backlog.is_empty() && !self.stream.wants_write()
    }

    fn may_decode(&self) -> bool {
        self.backlog.is_empty() && !self.is_last_written
    }

    fn is_done(&self) -> bool {
        let is_answered = self.session.stage == Stage::Ending && self.session.outstanding.is_empty();
        self.outbox.is_empty() && !self.stream.wants_write() && (self.is_last_written || is_answered)
    }

    /// Reads once and passes the resulting requests to the shard loop as one event.
    fn read(&mut self) -> io::Result<()> {
        self.input.reserve(READ_BYTES);
        let read = self.stream.try_read_buf(&mut self.input);
        self.handle_read(read)
    }

    fn handle_read(&mut self, read: io::Result<usize>) -> io::Result<()> {
        match read {
            // The peer has half-closed, but may still read its responses.
            Ok(0) => self.end_requests(),
            Ok(_) => self.decode_input(),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => match WebFault::from_io(&error) {
                Some(fault) => {
                    self.session.refuse(NO_OP, 0, Failure::new(ErrorCode::BadLength, fault.to_string()));
                    self.send_requests();
                }
                None => return Err(error),
            },
        }
        Ok(())
    }

    /// Stops accepting requests. Outstanding ones are answered, pulls with whatever is available, then the connection closes.
    fn end_requests(&mut self) {
        if self.session.stage == Stage::Rejected {
            // The connection is ending, so skip the rejection delay.
            self.reject();
        }
        self.session.stage = Stage::Ending;
        self.shared.send(Event::NoMoreRequests { connection: self.id });
    }

    fn decode_input(&mut self) {
        let now = Instant::now();
        let was_large = self.input.len() > KEPT_INPUT_BYTES;
        let decoded = decode_frames(&mut self.session, &mut self.input, self.outbox.response_buffer(), now);
        if self.session.stage != Stage::BeforeConnect {
            self.deadlines.handle_connect();
        }
        if self.session.stage == Stage::Rejected {
            self.reject_at = Some(tokio::time::Instant::now() + WRONG_TOKEN_DELAY);
        }
        self.is_held = decoded.is_held;
        self.deadlines.handle_read(now, decoded.frames > 0, decoded.pending_bytes > 0);
        self.send_requests();
        // Unauthenticated clients use no receive budget; their frames are small.
        let is_early = self.session.stage == Stage::BeforeConnect;
        // A frame keeps its reservation while it is validated.
        if !self.session.validation.is_running() {
            self.grant.reserve(if is_early { 0 } else { decoded.pending_bytes });
        }
        self.fit_input(was_large);
    }

    fn send_requests(&mut self) {
        let requests = self.session.take_requests();
        if !requests.is_empty() {
            self.shared.send(Event::Requests { connection: self.id, requests });
        }
    }

    /// Rejects the token. The text is the same whatever the reason.
    fn reject(&mut self) {
        self.reject_at = None;
        let text = "authentication failed; check the token, or get one from the broker's administrator";
        self.session.refuse(Op::Connect.number(), 0, Failure::new(ErrorCode::AuthFailed, text));
        self.send_requests();
    }

    /// Writes pending output until none is left or the socket would block.
    fn flush(&mut self) -> io::Result<()> {
        if self.stream.wants_write() {
            self.flush_stream()?;
        }
        loop {
            self.fill_outbox();
            self.write()?;
            if self.is_blocked || self.is_last_written || self.backlog.is_empty() {
                return Ok(());
            }
        }
    }

    fn check_deadlines(&mut self) -> Option<&'static str> {
        let now = Instant::now();
        if !self.may_read() {
            self.deadlines.handle_not_reading(now);
        }
        if self.grant.is_contended() && self.deadlines.is_too_slow(now, self.input.len()) {
            return Some("a large frame is arriving too slowly while other connections wait for receive budget");
        }
        match self.deadlines.verdict(now) {
            Verdict::KeepOpen => None,
            Verdict::Close(reason) => Some(reason),
            Verdict::NoConnect => {
                self.deadlines.handle_connect();
                let failure = Failure::new(ErrorCode::AuthTimeout, "no CONNECT received within 5 s; reconnect");
                self.session.refuse(NO_OP, 0, failure);
                self.send_requests();
                None
            }
        }
    }

    /// Releases the leases of unsent deliveries to the node.
    fn send_unsent(&mut self) {
        for (subscription, unsent) in self.backlog.take_unsent() {
            self.shared.send(Event::Unsent { connection: self.id, subscription, unsent });
        }
    }

    /// Closes a slow consumer's connection: writes the completed responses, then the error.
    fn evict(&mut self) {
        self.shared.send(Event::Evicted { connection: self.id });
        self.withdraw_deliveries();
        self.send_unsent();
        let text =
            "the consumer is reading messages too slowly; reconnect with a smaller window, or pull fewer at a time";
        ErrorAnswer::new(ErrorCode::SlowConsumer, NO_OP, text.as_bytes()).encode(self.outbox.response_buffer());
        self.session.stage = Stage::Ending;
        self.is_last_written = true;
    }

    /// Withdraws every delivery with no byte written yet, and moves pending responses to the outbox.
    fn withdraw_deliveries(&mut self) {
        self.inbox.close();
        while let Some(message) = self.inbox.try_recv() {
            self.backlog.push(message);
        }
        let unwritten = self.outbox.withdraw_unwritten();
        self.backlog.add_unsent(unwritten);
        self.backlog.end(&mut self.session, &mut self.outbox);
    }
}

/// Sleeps until `moment`, or forever if it is `None`. Delays a rejection to slow down token guessing.
async fn sleep_until(moment: Option<tokio::time::Instant>) {
    let Some(moment) = moment else { return std::future::pending().await };
    tokio::time::sleep_until(moment).await;
}

async fn stop_requested(mut stopping: watch::Receiver<bool>) {
    // An error means that the sender is gone, which also ends the wait.
    let _ = stopping.wait_for(|is_stopping| *is_stopping).await;
}

/// The size of one read, unless a frame is larger: enough for many small publishes, but cheap for an idle connection.
const READ_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::{Connection, FrameStream, Identity, Stage, Verdict};
    use crate::config::Config;
    use crate::metrics::Metrics;
    use crate::runtime::event::Event;
    use crate::runtime::inbox::{Inbox, inbox};
    use crate::runtime::sender::{ConnectionSender, connection_channel};
    use crate::runtime::shared::{Shared, Status};
    use mortarmq_node::{ErrorCode, Request, Unsent};
    use mortarmq_transport::Stream;
    use mortarmq_types::{ConnectionId, DeliveryId, MonotonicTime, NodeId, Partition, Seq};
    use std::sync::Arc;
    use std::time::{Duration, Instant};
    use tokio::net::{TcpListener, TcpStream};

    /// A connection that no task serves, with its peer's end and the shard loop's end.
    struct Fixture {
        connection: Connection,
        events: Inbox,
        _ends: (TcpStream, ConnectionSender),
    }

    async fn fixture() -> Fixture {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let client_address = listener.local_addr().expect("bound");
        let peer = TcpStream::connect(client_address).await.expect("it listens");
        let (socket, _) = listener.accept().await.expect("it has connected");
        let (sender, events) = inbox();
        let (config, _) = Config::load(None, [], []).expect("the defaults");
        let shared = Arc::new(Shared::new(sender, &config, Arc::new(Metrics::new()), Arc::new(Status::new())));
        let (channel, receiver) = connection_channel(&shared.backlog_budget);
        let identity = Identity {
            node_id: NodeId::ZERO,
            client_address,
            peers: Default::default(),
            poll_max_wait_ms: 1000,
            cluster_id: [0; 16],
        };
        let line = FrameStream::plain(Stream::plain(socket));
        let connection = Connection::new(line, ConnectionId::new(1), identity, shared, receiver);
        Fixture { connection, events, _ends: (peer, channel) }
    }

    #[tokio::test]
    async fn withdrawal_clears_stall() {
        let mut fixture = fixture().await;
        let connection = &mut fixture.connection;
        let unsent = Unsent { partition: Partition::ZERO, seq: Seq::FIRST, delivery_id: DeliveryId::new(1) };
        let encode = |out: &mut bytes::BytesMut| out.extend_from_slice(b"a message whose lease is half spent");
        connection.outbox.push_message(1, unsent, MonotonicTime::ZERO, encode);
        let begun = Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        connection.deadlines.handle_connect();
        connection.deadlines.handle_stalled(begun);
        connection.deadlines.handle_read(at(40), true, false);
        assert!(matches!(connection.deadlines.verdict(at(50)), Verdict::Close(_)), "it takes nothing");
        connection.write().expect("nothing is written");
        assert!(connection.outbox.is_empty(), "too late for it");
        assert_eq!(connection.deadlines.verdict(at(50)), Verdict::KeepOpen, "nothing waits for the peer");
    }

    #[tokio::test]
    async fn invalid_token_is_reported_during_shutdown() {
        let Fixture { mut connection, mut events, _ends } = fixture().await;
        connection.session.stage = Stage::Rejected;
        connection.reject_at = Some(tokio::time::Instant::now() + Duration::from_secs(1));
        connection.end_requests();
        assert!(!connection.is_done() && connection.reject_at.is_none(), "the answer is on its way");
        let Some(Event::Requests { requests, .. }) = events.pop() else { panic!("the refusal comes first") };
        let [Request::Refused(failure)] = &requests[..] else { panic!("{requests:?}") };
        assert_eq!(failure.code, ErrorCode::AuthFailed);
        assert!(matches!(events.pop(), Some(Event::NoMoreRequests { .. })));
        // A second call does not repeat the rejection.
        connection.end_requests();
        assert!(matches!(events.pop(), Some(Event::NoMoreRequests { .. })));
    }
}
