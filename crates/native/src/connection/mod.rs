//! A client connection: one task that reads frames, passes them to a pipeline, and writes the responses and deliveries.
//!
//! # Invariants
//! 1. Responses are sent in request order; an ERR that closes the connection is the last frame.
//! 2. A delivery with no byte written yet is released if it is too late for its lease, or if the connection is closed as a slow
//!    consumer. Any other delivery stays with its member and is resent when the member resumes.
//! 3. Memory per connection is bounded: input by one read and one frame, output by the limit in [`outbox`], and requests and
//!    events by the pipeline. [`memory`] charges all of it to the budgets that connections share.

mod closing;
pub(crate) mod deadlines;
mod deliveries;
mod memory;
mod outbox;
mod writing;

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::BytesMut;
use mortarmq_calls::Failure;
use mortarmq_service::access::WRONG_TOKEN_DELAY;
use mortarmq_service::connection::{Registration, Share, WakeFlag};
use mortarmq_transport::linger;
use mortarmq_wire::{ErrorCode, Op};
use tokio::task::coop::cooperative;

use crate::api::Api;
use crate::frame_stream::{FrameStream, Interest, IoEvent};
use crate::intake::{NO_OP, decode_frames};
use crate::responses::refusal_frame;
use crate::session::{Session, Stage};
use crate::web_socket::WebFault;
use closing::end_tls;
use deadlines::{CheckTimer, Deadlines, Verdict};
use deliveries::Backlog;
use memory::{KEPT_INPUT_BYTES, PROTOCOL};
use outbox::Outbox;

/// Serves one connection until it ends. Returns the future that closes its socket, which may wait for the client.
pub async fn serve(
    api: Arc<Api>,
    stream: FrameStream,
    registration: Registration,
    remote_ip: IpAddr,
    local_ip: Option<IpAddr>,
) -> impl Future<Output = ()> {
    let mut connection = Connection::new(stream, Session::new(api, registration, remote_ip, local_ip));
    let end = connection.run().await;

    let id = connection.session.pipeline.id();
    match &end {
        Ok(reason) => tracing::debug!(connection = id.get(), reason, "connection ended"),
        Err(error) => tracing::debug!(connection = id.get(), %error, "connection failed"),
    }

    let stream = connection.stream;
    async move {
        match end {
            Ok(_) => linger(stream.finish()).await,
            Err(error) => end_tls(stream, &error).await,
        }
    }
}

struct Connection {
    stream: FrameStream,
    session: Session,
    input: BytesMut,
    /// Whether `input` holds frames that wait because too many requests are outstanding.
    is_held: bool,
    /// The size of the frame that `input` holds in part; 0 if there is none.
    frame_bytes: usize,
    share: Share,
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
    /// An operator has closed the connection.
    Close,
    /// A timeout check is due.
    Check,
}

impl Connection {
    fn new(stream: FrameStream, session: Session) -> Self {
        let share = session.pipeline.share(PROTOCOL);
        let deadlines = Deadlines::new(session.api.config.timeouts, Instant::now());

        Self {
            stream,
            session,
            input: BytesMut::new(),
            is_held: false,
            frame_bytes: 0,
            share,
            outbox: Outbox::default(),
            backlog: Backlog::default(),
            deadlines,
            is_last_written: false,
            is_blocked: false,
            reject_at: None,
        }
    }

    /// Runs until the connection is done, and returns the reason for the log.
    async fn run(&mut self) -> io::Result<&'static str> {
        // Create these futures once, so that they stay registered across wakeups, which happen twice per request.
        let queue = Arc::clone(&self.session.api.queue);
        let overflow = self.session.pipeline.overflow_signal();
        let mut too_high = pin!(overflow.wait());
        let mut stop = pin!(queue.stop_requested());
        let mut reload = pin!(queue.access().replaced());
        let mut close = pin!(self.session.registration.close_requested());
        let mut check = CheckTimer::new();
        let wake_flag = WakeFlag::for_current_task().await;

        loop {
            self.flush()?;
            if self.is_done() {
                return Ok("all requests are complete");
            }
            if self.is_held && self.has_capacity() {
                self.decode_input();
                continue;
            }
            self.update_share();
            check.before_wait(self.is_idle());

            let wants = Interest { read: self.wants_input(), write: self.is_blocked || self.stream.wants_write() };
            let (may_evict, may_stop) = (!self.is_last_written, self.session.stage != Stage::Ending);
            let mut poll_signal = |context: &mut Context<'_>| {
                if reload.as_mut().poll(context).is_ready() {
                    reload.set(queue.access().replaced());
                    return Poll::Ready(Signal::Reload);
                }
                if close.as_mut().poll(context).is_ready() {
                    return Poll::Ready(Signal::Close);
                }
                if may_evict && too_high.as_mut().poll(context).is_ready() {
                    return Poll::Ready(Signal::BacklogOverflow);
                }
                if may_stop && stop.as_mut().poll(context).is_ready() {
                    return Poll::Ready(Signal::Stop);
                }
                check.poll_tick(context).map(|()| Signal::Check)
            };
            let wants_event = self.backlog.is_empty() && !self.is_last_written;

            // Poll rare events first, or a busy connection would starve them. The pipeline is drained above in any case.
            tokio::select! {
                biased;
                signal = poll_fn(|_| wake_flag.poll(&mut poll_signal)) => {
                    if let Some(reason) = self.handle_signal(signal, &mut check)? {
                        return Ok(reason);
                    }
                }
                () = sleep_until(self.reject_at), if self.reject_at.is_some() => self.reject(),
                moved = poll_fn(|context| {
                    let read = wants.read && self.share.poll_admitted(context).is_ready();
                    let room_bytes = self.share.prepare_read(&mut self.input, self.frame_bytes);
                    self.stream.poll_io(context, Interest { read, ..wants }, room_bytes, &mut self.input)
                }), if wants.read || wants.write => match moved {
                    IoEvent::Read(read) => self.handle_read(read)?,
                    IoEvent::Writable(ready) => {
                        ready?;
                        self.is_blocked = false;
                    }
                },
                is_running = wait_for_pipeline(&mut self.session, wants_event.then_some(&mut self.backlog)) => {
                    if !is_running {
                        return Ok("the node has stopped");
                    }
                }
            }
        }
    }

    /// Handles a signal. Returns the reason if the connection must end.
    fn handle_signal(&mut self, signal: Signal, check: &mut CheckTimer) -> io::Result<Option<&'static str>> {
        match signal {
            Signal::BacklogOverflow => self.evict(),
            Signal::Stop => self.end_requests(),
            Signal::Close => return Ok(Some("an operator has closed it")),
            Signal::Reload => {
                let has_token = matches!(self.session.stage, Stage::Open | Stage::Ending);
                return Ok((has_token && self.session.pipeline.is_revoked()).then_some("its token was revoked"));
            }
            Signal::Check => {
                // Read first: bytes already in the socket arrived in time, even if this task was late.
                if self.may_read() {
                    self.read()?;
                } else {
                    self.deadlines.handle_not_reading(Instant::now());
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
        takes_more && self.session.pipeline.has_room() && !self.outbox.is_full()
    }

    /// Whether to read as soon as the receive budget allows it.
    fn wants_input(&self) -> bool {
        self.has_capacity() && !self.is_held
    }

    /// Whether only the keepalive can time out: no frame is partly read or written. A pull may be outstanding.
    fn is_idle(&self) -> bool {
        self.input.is_empty() && self.is_written() && self.wants_input() && self.session.stage == Stage::Open
    }

    fn is_written(&self) -> bool {
        self.outbox.is_empty() && self.backlog.is_empty() && !self.stream.wants_write()
    }

    fn is_done(&self) -> bool {
        let is_answered = self.session.stage == Stage::Ending && self.session.outstanding.is_empty();
        self.outbox.is_empty() && !self.stream.wants_write() && (self.is_last_written || is_answered)
    }

    /// Reads once and flushes the resulting requests.
    fn read(&mut self) -> io::Result<()> {
        let room_bytes = self.share.prepare_read(&mut self.input, self.frame_bytes);
        self.input.reserve(room_bytes);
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
                    self.session.refuse(NO_OP, Failure::new(ErrorCode::BadLength, fault.to_string()));
                    self.session.pipeline.flush();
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
        self.session.pipeline.end_requests();
    }

    fn decode_input(&mut self) {
        let now = Instant::now();
        let was_large = self.input.len() > KEPT_INPUT_BYTES;
        let was_anonymous = self.session.stage == Stage::BeforeConnect;
        let decoded = decode_frames(&mut self.session, &mut self.input, self.outbox.response_buffer(), now);
        if was_anonymous && self.session.stage != Stage::BeforeConnect {
            self.deadlines.handle_connect();
            self.share = self.session.pipeline.share(PROTOCOL);
        }
        if self.session.stage == Stage::Rejected {
            self.reject_at = Some(tokio::time::Instant::now() + WRONG_TOKEN_DELAY);
        }
        self.is_held = decoded.is_held;
        self.deadlines.handle_read(now, decoded.frames > 0, decoded.pending_bytes > 0);
        self.session.pipeline.flush();

        // A length alone must not allocate memory for an unauthenticated client, whose frames are small.
        self.frame_bytes = if self.session.stage == Stage::Open { decoded.pending_bytes } else { 0 };
        if decoded.frames > 0 {
            self.fit_input(was_large);
        }
    }

    /// Rejects the token. The text is the same whatever the reason.
    fn reject(&mut self) {
        self.reject_at = None;
        let text = "authentication failed; check the token, or get one from the broker's administrator";
        self.session.refuse(Op::Connect.number(), Failure::new(ErrorCode::AuthFailed, text));
        self.session.pipeline.flush();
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
        if self.share.is_contended() && self.deadlines.is_too_slow(now, self.input.len()) {
            return Some("a large frame is arriving too slowly while other connections wait for receive budget");
        }
        match self.deadlines.verdict(now) {
            Verdict::KeepOpen => None,
            Verdict::Close(reason) => Some(reason),
            Verdict::NoConnect => {
                self.deadlines.handle_connect();
                let failure = Failure::new(ErrorCode::AuthTimeout, "no CONNECT received within 5 s; reconnect");
                self.session.refuse(NO_OP, failure);
                self.session.pipeline.flush();
                None
            }
        }
    }

    /// Releases the leases of unsent deliveries to the node.
    fn send_unsent(&mut self) {
        for (subscription, unsent) in self.backlog.take_unsent() {
            self.session.pipeline.unsent(subscription, unsent);
        }
    }

    /// Closes a slow consumer's connection: writes the completed responses, then the error.
    fn evict(&mut self) {
        self.session.pipeline.evict();
        while let Some(event) = self.session.pipeline.try_event() {
            self.backlog.push(event);
        }

        self.backlog.add_unsent(self.outbox.withdraw_unwritten());
        self.backlog.end(&mut self.session, &mut self.outbox);
        self.send_unsent();

        let text =
            "the consumer is reading messages too slowly; reconnect with a smaller window, or pull fewer at a time";
        self.outbox.response_buffer().extend_from_slice(&refusal_frame(ErrorCode::SlowConsumer, text));
        self.session.stage = Stage::Ending;
        self.is_last_written = true;
    }
}

/// Waits until a validation ends, or until an event was added to `backlog`. Returns `false` once the node has stopped.
async fn wait_for_pipeline(session: &mut Session, mut backlog: Option<&mut Backlog>) -> bool {
    let poll = |context: &mut Context<'_>| {
        if session.pipeline.poll_validation(context).is_ready() {
            return Poll::Ready(true);
        }

        let Some(backlog) = &mut backlog else {
            session.pipeline.follow_leader(context);
            return Poll::Pending;
        };
        let Some(event) = ready!(session.pipeline.poll_event(context)) else { return Poll::Ready(false) };
        backlog.push(event);
        Poll::Ready(true)
    };

    // Yield periodically, so that a busy connection does not starve the others.
    cooperative(poll_fn(poll)).await
}

/// Sleeps until `moment`, or forever if it is `None`. Delays a rejection to slow down token guessing.
async fn sleep_until(moment: Option<tokio::time::Instant>) {
    let Some(moment) = moment else { return std::future::pending().await };
    tokio::time::sleep_until(moment).await;
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::Duration;

    use mortarmq_calls::{Request, StreamEnd, StreamInput, ToConnection, Unsent};
    use mortarmq_transport::Stream;
    use mortarmq_types::ShardId;
    use mortarmq_types::{DeliveryId, MonotonicTime, Partition, Seq};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::testing::{FakeNode, session};

    /// A connection that no task serves.
    async fn connection() -> (Connection, Arc<FakeNode>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let socket = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("it listens");
        let (session, node) = session();

        (Connection::new(FrameStream::plain(Stream::plain(socket)), session), node)
    }

    #[tokio::test]
    async fn withdrawal_clears_stall() {
        let (mut connection, _node) = connection().await;
        let unsent = Unsent { partition: Partition::ZERO, seq: Seq::FIRST, delivery_id: DeliveryId::new(1) };
        let encode = |out: &mut bytes::BytesMut| out.extend_from_slice(b"a message whose lease is half spent");
        connection.outbox.push_message(1, unsent, MonotonicTime::ZERO, encode);
        let begun = Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        connection.deadlines.handle_connect();
        connection.deadlines.handle_stalled(begun);
        connection.deadlines.handle_read(at(40), true, false);
        assert_matches!(connection.deadlines.verdict(at(50)), Verdict::Close(_), "it takes nothing");
        connection.write().expect("nothing is written");
        assert!(connection.outbox.is_empty(), "too late for it");
        assert_eq!(connection.deadlines.verdict(at(50)), Verdict::KeepOpen, "nothing waits for the peer");
    }

    #[tokio::test]
    async fn invalid_token_is_reported_during_shutdown() {
        let (mut connection, node) = connection().await;
        connection.session.stage = Stage::Rejected;
        connection.reject_at = Some(tokio::time::Instant::now() + Duration::from_secs(1));
        connection.end_requests();
        assert!(!connection.is_done() && connection.reject_at.is_none(), "the answer is on its way");

        // A second call does not repeat the rejection.
        connection.end_requests();
        let inputs = std::mem::take(&mut *node.inputs.lock().unwrap());
        let [StreamInput::Requests(requests), rest @ ..] = &inputs[..] else { panic!("the refusal comes first") };
        assert_matches!(&requests[..], [Request::Refused(failure)] if failure.code == ErrorCode::AuthFailed);
        assert!(!rest.is_empty() && rest.iter().all(|input| matches!(input, StreamInput::NoMoreRequests)));
    }

    #[tokio::test]
    async fn blocked_connection_follows_leader() {
        let (mut session, node) = session();
        session.pipeline.heartbeat(1);
        session.pipeline.flush();
        let end = StreamEnd::default();
        node.sender
            .send(ShardId::ZERO, ToConnection::Deliveries { subscription: 1, ownership_epoch: 0, messages: Vec::new() })
            .unwrap();
        node.sender.send(ShardId::ZERO, ToConnection::Broken(Box::new(end))).unwrap();

        tokio::time::timeout(Duration::ZERO, wait_for_pipeline(&mut session, None)).await.unwrap_err();
        assert_matches!(node.inputs.lock().unwrap()[..], [_, StreamInput::Open, StreamInput::Requests(_)]);
        assert!(node.sender.queued_bytes() > 0, "the deliveries still count");

        assert_eq!(std::iter::from_fn(|| session.pipeline.try_event()).count(), 1);
        assert_eq!(node.sender.queued_bytes(), 0);
    }
}
