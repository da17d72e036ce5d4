//! The task that owns the socket: it connects, moves bytes between the socket and the engine, and reconnects.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use mortarmq_transport::{Connector, Stream, TlsFault};
use mortarmq_util::error_chain;
use mortarmq_wire::frame::KEEPALIVE_TIMEOUT_MS;
use mortarmq_wire::ops::{Connect, ConnectOk};
use mortarmq_wire::{Op, Outcome, ServerFrame, Split, split_frame};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Duration, Instant, Sleep, sleep, sleep_until, timeout};

use crate::backoff::Backoff;
use crate::engine::{Shared, Turn};
use crate::errors::{ClientError, ServerError};
use crate::options::ClientOptions;

/// Opens connections, trying the servers in turn.
#[derive(Debug)]
pub(crate) struct Dialer {
    options: ClientOptions,
    /// The TLS connector, if TLS is enabled.
    connector: Option<Connector>,
    /// The index of the server to try next; advanced after each failure.
    next_server: usize,
    backoff: Backoff,
}

/// A connection that has completed its handshake, with any bytes read after the CONNECT response.
#[derive(Debug)]
pub(crate) struct Connected {
    stream: Stream,
    read: BytesMut,
    /// When the broker last showed activity.
    heard_at: Instant,
}

/// Why a connection could not be opened.
#[derive(Debug)]
enum DialError {
    /// The broker rejected the client with an error that is not retryable.
    Refused(ServerError),
    /// Only one side uses TLS, or the certificate is not trusted. The configuration must change.
    Tls {
        reason: String,
        remedy: &'static str,
    },
    /// The port belongs to a server of another protocol.
    OtherProtocol {
        reason: String,
        protocol: &'static str,
    },
    Failed(String),
}

impl DialError {
    /// Prefixes the reason with the server's address. A rejection keeps the broker's text unchanged.
    fn at(self, server: &str) -> Self {
        match self {
            Self::Refused(error) => Self::Refused(error),
            Self::Tls { reason, remedy } => Self::Tls { reason: format!("{server}: {reason}"), remedy },
            Self::OtherProtocol { reason, protocol } => {
                Self::OtherProtocol { reason: format!("{server}: {reason}"), protocol }
            }
            Self::Failed(reason) => Self::Failed(format!("{server}: {reason}")),
        }
    }
}

impl Dialer {
    pub(crate) fn new(options: ClientOptions) -> Result<Self, ClientError> {
        let connector = options.tls.as_ref().map(|tls| Connector::new(&tls.roots)).transpose();
        let connector =
            connector.map_err(|error| ClientError::Tls { reason: error_chain(&error), remedy: ROOTS_REMEDY })?;
        Ok(Self { backoff: Backoff::new(&options.reconnect), next_server: 0, connector, options })
    }

    /// Opens the initial connection. Tries each server once, and repeats until `give_up_after` if that is set.
    pub(crate) async fn connect(&mut self) -> Result<Connected, ClientError> {
        let started = Instant::now();
        loop {
            let failed = match self.round().await {
                Ok(connected) => return Ok(connected),
                Err(DialError::Refused(error)) => return Err(Box::new(error).into()),
                Err(DialError::Tls { reason, remedy }) => ClientError::Tls { reason, remedy },
                Err(DialError::OtherProtocol { reason, protocol }) => self.unreachable(reason, Some(protocol)),
                Err(DialError::Failed(reason)) => self.unreachable(reason, None),
            };
            let give_up_after = self.options.reconnect.give_up_after.unwrap_or_default();
            if started.elapsed() >= give_up_after {
                return Err(failed);
            }
            sleep(self.backoff.next_wait()).await;
        }
    }

    fn unreachable(&self, reason: String, other_protocol: Option<&'static str>) -> ClientError {
        ClientError::Unreachable { servers: self.options.servers.join(", "), reason, other_protocol }
    }

    /// Replaces a lost connection. If it was stable and there are several servers, the first attempt skips the backoff,
    /// because another node may already be available.
    async fn reconnect(&mut self, was_steady: bool) -> Result<Connected, ClientError> {
        let lost_at = Instant::now();
        let mut waits = !was_steady || self.options.servers.len() == 1;
        loop {
            if std::mem::replace(&mut waits, true) {
                sleep(self.backoff.next_wait()).await;
            }
            let reason = match self.round().await {
                Ok(connected) => return Ok(connected),
                Err(DialError::Refused(error)) => return Err(Box::new(error).into()),
                // Retry TLS errors like an outage: the broker's certificate may be in the middle of a rotation.
                Err(
                    DialError::Tls { reason, .. } | DialError::OtherProtocol { reason, .. } | DialError::Failed(reason),
                ) => reason,
            };
            let waited = lost_at.elapsed();
            if self.options.reconnect.give_up_after.is_some_and(|limit| waited >= limit) {
                return Err(ClientError::GaveUp { waited, reason, outcome: Outcome::Unknown });
            }
        }
    }

    /// The server being tried, or the one that is connected.
    fn server(&self) -> &str {
        &self.options.servers[self.next_server % self.options.servers.len()]
    }

    /// Tries each server once. Returns `Refused` only if every server rejects the client; otherwise returns the last
    /// other error.
    async fn round(&mut self) -> Result<Connected, DialError> {
        let mut refused = None;
        let mut failed = None;
        for _ in 0..self.options.servers.len() {
            let server = self.server();
            let opening = open(server, &self.options, self.connector.as_ref());
            let error = match timeout(self.options.connect_timeout, opening).await {
                Ok(Ok(connected)) => return Ok(connected),
                Ok(Err(error)) => error,
                Err(_) => DialError::Failed(format!("timed out after {:?}", self.options.connect_timeout)),
            };
            let error = error.at(server);
            self.next_server = self.next_server.wrapping_add(1);
            match error {
                DialError::Refused(_) => refused = Some(error),
                DialError::Tls { .. } | DialError::OtherProtocol { .. } | DialError::Failed(_) => failed = Some(error),
            }
        }
        Err(failed.or(refused).unwrap_or_else(|| DialError::Failed("no server address is configured".to_owned())))
    }
}

/// Runs the connection until the client is closed or gives up reconnecting.
pub(crate) async fn run(shared: Arc<Shared>, mut dialer: Dialer, mut connected: Connected) {
    let _ending = Ending(Arc::clone(&shared));
    loop {
        let connected_at = Instant::now();
        shared.with(|engine| engine.connected(connected_at));
        let Err(reason) = serve(&shared, &mut connected, &dialer.options).await else { return };
        if shared.with(|engine| engine.is_to_be_left()) {
            dialer.next_server = dialer.next_server.wrapping_add(1);
        }
        tracing::warn!(reason, "connection lost; outstanding requests will be resent");
        shared.with(|engine| engine.disconnected());
        let was_steady = connected_at.elapsed() >= STEADY;
        if was_steady {
            dialer.backoff.reset();
        }
        connected = tokio::select! {
            dialed = dialer.reconnect(was_steady) => match dialed {
                Ok(connected) => {
                    tracing::info!(server = dialer.server(), "reconnected");
                    connected
                }
                Err(error) => return shared.end(&error),
            },
            () = given_up(&shared) => return,
        };
    }
}

/// Waits until the client no longer needs a connection.
async fn given_up(shared: &Shared) {
    while !shared.with(|engine| engine.is_given_up()) {
        shared.wake.notified().await;
    }
}

/// Stops the client when its task exits for any reason, so that no receipt waits forever.
#[derive(Debug)]
struct Ending(Arc<Shared>);

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.end(&ClientError::Closed { outcome: Outcome::Unknown });
    }
}

/// Connects to one server and performs the handshake.
async fn open(server: &str, options: &ClientOptions, connector: Option<&Connector>) -> Result<Connected, DialError> {
    let told = |error: &dyn std::fmt::Display| DialError::Failed(error.to_string());
    let socket = TcpStream::connect(server).await.map_err(|error| told(&error))?;
    // The client already batches frames, so Nagle's algorithm would only add latency.
    socket.set_nodelay(true).map_err(|error| told(&error))?;
    let mut stream = match connector {
        None => Stream::plain(socket),
        Some(connector) => secured(connector, socket, server).await.map_err(|error| tls_error(&error))?,
    };
    let mut write = BytesMut::new();
    let name = &options.name[..options.name.floor_char_boundary(usize::from(u8::MAX))];
    let connect = Connect { token: &options.token, client_name: name.as_bytes(), wants_job_ids: options.job_ids };
    connect.encode(&mut write).map_err(|error| told(&error))?;
    stream.write_all(&write).await.map_err(|error| told(&error))?;
    stream.flush().await.map_err(|error| told(&error))?;
    let mut read = BytesMut::with_capacity(READ_CHUNK);
    loop {
        if let Some(consumed) = introduced(&read)? {
            read.advance(consumed);
            return Ok(Connected { stream, read, heard_at: Instant::now() });
        }
        if stream.read_buf(&mut read).await.map_err(|error| tls_error(&error))? == 0 {
            return Err(told(&"the connection closed before the broker responded to CONNECT"));
        }
    }
}

/// Performs the TLS handshake and verifies the certificate against the server's host name.
async fn secured(connector: &Connector, socket: TcpStream, server: &str) -> io::Result<Stream> {
    let host = server.rsplit_once(':').map_or(server, |(host, _)| host);
    let mut stream = connector.connect(socket, host)?;
    stream.handshake().await?;
    Ok(stream)
}

/// Classifies an I/O error, attaching a remedy to TLS configuration errors.
fn tls_error(error: &io::Error) -> DialError {
    match TlsFault::of(error) {
        Some(TlsFault::NotTls) => {
            DialError::Tls { reason: "the broker does not use TLS on this port".to_owned(), remedy: NO_TLS_REMEDY }
        }
        Some(fault @ TlsFault::Certificate { .. }) => {
            DialError::Tls { reason: fault.to_string(), remedy: CERTIFICATE_REMEDY }
        }
        Some(TlsFault::Broken { .. }) | None => DialError::Failed(error.to_string()),
    }
}

/// Parses the response to CONNECT. Returns its length, or `None` if it is incomplete.
fn introduced(read: &[u8]) -> Result<Option<usize>, DialError> {
    let failed = |error: &dyn std::fmt::Display| DialError::Failed(error.to_string());
    // A TLS alert: the broker expected a TLS handshake and received a plaintext CONNECT.
    if read.starts_with(&TLS_ALERT) {
        return Err(DialError::Tls {
            reason: "the broker requires TLS on this port".to_owned(),
            remedy: WITH_TLS_REMEDY,
        });
    }
    // These servers start a response with the protocol's name.
    if let Some(protocol) = ["HTTP", "AMQP"].into_iter().find(|name| read.starts_with(name.as_bytes())) {
        return Err(DialError::OtherProtocol { reason: format!("the response is in {protocol}"), protocol });
    }
    let Split::Frame { op, payload, consumed } = split_frame(read).map_err(|error| failed(&error))? else {
        return Ok(None);
    };
    match ServerFrame::decode(op, payload).map_err(|error| failed(&error))? {
        ServerFrame::Ok(answer) if answer.request_op == Op::Connect => {
            ConnectOk::decode(answer.result).map_err(|error| failed(&error))?;
            Ok(Some(consumed))
        }
        ServerFrame::Error(answer) => {
            let error = ServerError::from_answer(&answer);
            Err(if error.retry_helps() { failed(&error) } else { DialError::Refused(error) })
        }
        ServerFrame::Ok(_) | ServerFrame::Message(_) | ServerFrame::Notice(_) => {
            Err(failed(&"unexpected response to CONNECT"))
        }
    }
}

/// Moves bytes until the client is closed (`Ok`) or the connection must be replaced (`Err`).
async fn serve(shared: &Shared, connected: &mut Connected, options: &ClientOptions) -> Result<(), String> {
    let Connected { stream, read, heard_at } = connected;
    let mut write = BytesMut::new();
    let mut timer = std::pin::pin!(sleep_until(*heard_at));
    let mut owed_since = None;
    loop {
        let turn = write_out(shared, stream, &mut write)?;
        owed_since = turn.is_waiting.then(|| owed_since.unwrap_or_else(Instant::now));
        let silent_at = silent_at(*heard_at, owed_since, options.answer_timeout);
        if turn.is_finished && write.is_empty() {
            // Every request has a response, so a failed shutdown is harmless.
            let _ = timeout(CLOSE_TIME, stream.shutdown()).await;
            return Ok(());
        }
        arm(timer.as_mut(), turn.deadline.min(silent_at));
        let has_more = !write.is_empty() || stream.wants_write();
        let moved = poll_fn(|context| poll_moved(context, stream, read, has_more));
        tokio::select! {
            moved = moved => match moved.map_err(|error| error.to_string())? {
                Polled::Read(0) => return Err("the broker closed the connection".to_owned()),
                Polled::Read(_) => {
                    *heard_at = Instant::now();
                    let taken = take_in(shared, read, *heard_at)?;
                    if taken.is_to_be_left && options.servers.len() > 1 {
                        return Err("the node is not accepting requests".to_owned());
                    }
                    if taken.has_settles {
                        tokio::task::yield_now().await;
                    }
                }
                // The send buffer was full and has drained, so the peer is alive.
                Polled::Writable => *heard_at = Instant::now(),
                Polled::Nothing => {}
            },
            // Yield so that other tasks can add frames to the same write.
            () = shared.wake.notified(), if write.is_empty() => tokio::task::yield_now().await,
            () = timer.as_mut() => {
                let now = Instant::now();
                if now >= silent_at {
                    return Err(format!("the broker was silent for {:?}", now - *heard_at));
                }
                shared.with(|engine| engine.on_timer(now));
            }
        }
    }
}

/// The deadline after which a silent peer is considered dead. It is earlier while a response is outstanding.
fn silent_at(heard_at: Instant, owed_since: Option<Instant>, answer_timeout: Duration) -> Instant {
    let asleep_at = heard_at + SILENCE;
    owed_since.map_or(asleep_at, |owed_since| asleep_at.min(heard_at.max(owed_since) + answer_timeout))
}

/// Writes pending frames in batches until none are left or the socket would block.
fn write_out(shared: &Shared, stream: &mut Stream, write: &mut BytesMut) -> Result<Turn, String> {
    match stream.try_flush() {
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error.to_string()),
        _ => {}
    }
    loop {
        while !write.is_empty() {
            match stream.try_write(write) {
                Ok(written) => write.advance(written),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.to_string()),
            }
        }
        if !write.is_empty() {
            return Ok(shared.with(|engine| engine.turn()));
        }
        write.clear();
        let turn = shared.with(|engine| engine.take_turn(write));
        if write.is_empty() {
            return Ok(turn);
        }
    }
}

/// The result of polling the stream.
enum Polled {
    /// The number of bytes read; 0 at end of stream.
    Read(usize),
    /// The stream is writable again.
    Writable,
    /// Bytes arrived, but no complete TLS record yet.
    Nothing,
}

/// Reads a chunk or, if `has_more` is set, waits for the stream to become writable. A short read clears readiness,
/// which saves a read that would block.
fn poll_moved(
    context: &mut Context<'_>,
    stream: &mut Stream,
    read: &mut BytesMut,
    has_more: bool,
) -> Poll<io::Result<Polled>> {
    let room_bytes = if read.capacity() - read.len() < READ_CHUNK / 4 { READ_CHUNK } else { 0 };
    match stream.poll_read_buf(context, room_bytes, read) {
        Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => Poll::Ready(Ok(Polled::Nothing)),
        Poll::Ready(read) => Poll::Ready(read.map(Polled::Read)),
        Poll::Pending if has_more => stream.poll_writable(context).map_ok(|()| Polled::Writable),
        Poll::Pending => Poll::Pending,
    }
}

/// The result of processing the frames from one read.
struct Taken {
    /// The node is not accepting requests, so the client should try another.
    is_to_be_left: bool,
    /// Settles are queued. Yield to the handlers first, so that more can join the batch.
    has_settles: bool,
}

/// Passes all complete frames to the engine.
fn take_in(shared: &Shared, read: &mut BytesMut, now: Instant) -> Result<Taken, String> {
    let (needed, taken) = shared.with(|engine| {
        let needed = engine.on_bytes(read, now);
        (needed, Taken { is_to_be_left: engine.is_to_be_left(), has_settles: engine.has_settles() })
    });
    read.reserve(needed?);
    Ok(taken)
}

fn arm(timer: Pin<&mut Sleep>, deadline: Instant) {
    if timer.deadline() != deadline {
        timer.reset(deadline);
    }
}

const ROOTS_REMEDY: &str = "provide a PEM file with the CA that issued the broker's certificate";
const NO_TLS_REMEDY: &str = "connect without TLS (command line: omit --tls-ca and MORTARMQ_TLS_CA), \
                             or set tls_cert and tls_key on the broker";
const CERTIFICATE_REMEDY: &str =
    "trust the issuing CA (command line: --tls-ca FILE) and connect to a host name that the certificate lists";
const WITH_TLS_REMEDY: &str = "connect with TLS and trust the broker's CA (command line: --tls-ca FILE)";
/// The first bytes of every TLS alert record.
const TLS_ALERT: [u8; 2] = [21, 3];
/// The timeout for shutting down the stream.
const CLOSE_TIME: Duration = Duration::from_secs(1);
/// The read buffer size in bytes.
const READ_CHUNK: usize = 256 * 1024;
/// A connection that lasts this long is stable and resets the backoff. Shorter ones do not, which prevents a tight
/// reconnect loop.
const STEADY: Duration = Duration::from_secs(2);
/// A peer that stays silent for this long, despite a PING every 15 s, is considered dead.
const SILENCE: Duration = Duration::from_millis(KEEPALIVE_TIMEOUT_MS);

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use mortarmq_transport::Stream;
    use std::assert_matches;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::{Duration, Instant};

    use super::{Connected, DialError, SILENCE, introduced, serve, silent_at};
    use crate::engine::Shared;
    use crate::options::{ClientOptions, ReconnectOptions};

    #[test]
    fn an_alert_of_tls_in_place_of_an_answer_says_what_to_do() {
        for read in [&[21, 3, 3, 0, 2, 2, 10][..], &[21, 3]] {
            let Err(DialError::Tls { remedy, .. }) = introduced(read) else { panic!("{read:?}") };
            assert!(remedy.contains("--tls-ca"), "{remedy}");
        }
        assert_matches!(introduced(&[21]), Ok(None), "it may still be a frame");
    }

    #[test]
    fn silence_is_short_only_for_a_peer_that_owes_an_answer() {
        let (limit, heard_at) = (Duration::from_secs(8), Instant::now());
        let later = |seconds| heard_at + Duration::from_secs(seconds);
        assert_eq!(silent_at(heard_at, None, limit), later(45), "no response is outstanding");
        assert_eq!(silent_at(heard_at, Some(heard_at), limit), later(8));
        assert_eq!(silent_at(heard_at, Some(later(20)), limit), later(28), "counted from the request");
        assert_eq!(silent_at(later(30), Some(later(20)), limit), later(38), "counted from the last activity");
        assert_eq!(silent_at(heard_at, Some(later(40)), limit), later(45));
    }

    #[tokio::test]
    async fn a_connection_is_given_up_when_the_broker_was_silent_for_45_s() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("it listens");
        let shared = Shared::new(ReconnectOptions::default(), None);
        shared.with(|engine| engine.connected(Instant::now()));
        let heard_at = Instant::now().checked_sub(SILENCE).expect("the machine is up for 45 s");
        let mut connected = Connected { stream: Stream::plain(stream), read: BytesMut::new(), heard_at };
        let options = ClientOptions { answer_timeout: Duration::from_secs(3600), ..ClientOptions::default() };
        let reason = serve(&shared, &mut connected, &options).await.expect_err("nobody answers");
        assert!(reason.starts_with("the broker was silent for 45"), "{reason}");
    }
}
