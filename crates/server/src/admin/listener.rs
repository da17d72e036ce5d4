//! The sockets of the HTTP listeners, with their idle timeouts.
//!
//! This layer sits below HTTP and sees only bytes, so its timeouts are based on the peer's last activity. With TLS it counts
//! plaintext bytes, so the handshake must finish within the timeout for the first byte.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use mortarmq_service::connection::Registration;
use mortarmq_transport::linger_for;
use mortarmq_transport::{Stream, TlsFault};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use crate::admin::read_limit::{Progress, ReadLimit};
use crate::listener::{Accepted, ConnectionPermit, Listener, tls_required_response};

/// Accepts HTTP connections.
pub(crate) struct AdminListener {
    listener: Listener,
    timeouts: IdleTimeouts,
}

impl AdminListener {
    pub(crate) const fn new(listener: Listener) -> Self {
        Self { listener, timeouts: IdleTimeouts::DEFAULT }
    }

    /// Sets the time allowed between a response and the next request.
    pub(crate) const fn with_idle_timeout_ms(mut self, idle_ms: u64) -> Self {
        self.timeouts.idle = Duration::from_millis(idle_ms);
        self
    }
}

impl axum::serve::Listener for AdminListener {
    type Io = AdminStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (AdminStream, SocketAddr) {
        let Accepted { stream, remote, registration, permit, .. } = self.listener.accept().await;
        (AdminStream::new(stream, self.timeouts, registration, permit), remote)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// Whether the connection's current request is exempt from the request timeout.
#[derive(Clone, Debug, Default)]
pub(crate) struct TimeoutExemption(Arc<AtomicBool>);

impl TimeoutExemption {
    pub(crate) fn set(&self, is_exempt: bool) {
        self.0.store(is_exempt, Ordering::Relaxed);
    }
}

/// Limits on a peer's inactivity.
#[derive(Clone, Copy, Debug)]
struct IdleTimeouts {
    /// Until the first byte, including the TLS handshake.
    first: Duration,
    /// From the first byte of a request, or the latest of its body, to the first byte of its response.
    request: Duration,
    /// While a response waits for the peer to read it.
    stall: Duration,
    /// From the last byte of a response to the next request.
    idle: Duration,
}

impl IdleTimeouts {
    /// A request's headers arrive at once, its body has a minimum rate, and responses are quick. A client that scrapes once a minute
    /// keeps its connection.
    const DEFAULT: Self = Self {
        first: Duration::from_secs(10),
        request: Duration::from_secs(30),
        stall: Duration::from_secs(30),
        idle: Duration::from_secs(90),
    };
}

/// The event that a connection is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The first byte of a request.
    Idle,
    /// The rest of a request, or its response.
    Request,
    /// The peer reading its response.
    Stalled,
}

/// An HTTP connection. I/O fails once the peer has been inactive for too long.
pub(crate) struct AdminStream {
    stream: Stream,
    /// Whether the peer connected without TLS and was told that TLS is required.
    is_tls_notice_sent: bool,
    timeouts: IdleTimeouts,
    phase: Phase,
    exemption: TimeoutExemption,
    deadline: Instant,
    /// Fires at the deadline or before. Moving it twice for each request would cost more than setting it again when it is early.
    timer: Pin<Box<Sleep>>,
    read_limit: ReadLimit,
    pub(super) registration: Registration,
    _permit: ConnectionPermit,
}

impl AdminStream {
    fn new(stream: Stream, timeouts: IdleTimeouts, registration: Registration, permit: ConnectionPermit) -> Self {
        let timer = Box::pin(sleep(timeouts.first));
        let (phase, exemption) = (Phase::Idle, TimeoutExemption::default());
        Self {
            stream,
            is_tls_notice_sent: false,
            timeouts,
            phase,
            exemption,
            deadline: timer.deadline(),
            timer,
            read_limit: ReadLimit::default(),
            registration,
            _permit: permit,
        }
    }

    /// Returns the flag with which a handler exempts its request from the timeout.
    pub(crate) fn exemption(&self) -> TimeoutExemption {
        self.exemption.clone()
    }

    /// Returns the state through which the handler reports the progress of each request.
    pub(super) fn progress(&self) -> Arc<Progress> {
        Arc::clone(&self.read_limit.progress)
    }

    /// Discards the rest of a rejected upload. Many clients read the response only after they have sent everything.
    pub(super) async fn linger(self) {
        linger_for(self.stream.finish(), self.timeouts.request).await;
    }

    fn enter(&mut self, phase: Phase, timeout: Duration) {
        self.phase = phase;
        self.deadline = Instant::now() + timeout;
        if self.deadline < self.timer.deadline() {
            self.timer.as_mut().reset(self.deadline);
        }
    }

    /// Pending until the inactivity timeout expires.
    fn poll_timeout<T>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        loop {
            ready!(self.timer.as_mut().poll(context));
            if self.phase == Phase::Request
                && self.exemption.0.load(Ordering::Relaxed)
                && self.timer.deadline() == self.deadline
            {
                self.enter(Phase::Request, self.timeouts.request);
            }
            if self.timer.deadline() == self.deadline {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            self.timer.as_mut().reset(self.deadline);
        }
    }

    /// Responds in plain HTTP that the listener requires TLS.
    fn send_tls_notice(&mut self) {
        self.is_tls_notice_sent = true;
        self.stream.drop_tls();
        // Best effort: the response fits in the socket buffer unless the peer has stopped reading.
        let _ = self.stream.try_write(tls_required_response().as_bytes());
    }

    /// Discards input until the peer closes. Closing with unread bytes would make the kernel drop the response.
    fn poll_drained(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let mut rest = [0; 1024];
            let mut rest = ReadBuf::new(&mut rest);
            match Pin::new(&mut self.stream).poll_read(context, &mut rest) {
                Poll::Ready(Ok(())) if !rest.filled().is_empty() => {}
                Poll::Ready(ended) => return Poll::Ready(ended),
                Poll::Pending => return self.poll_timeout(context),
            }
        }
    }

    fn after_write<T>(&mut self, context: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        match written {
            Poll::Ready(_) => self.enter(Phase::Idle, self.timeouts.idle),
            Poll::Pending => {
                if self.phase != Phase::Stalled {
                    self.enter(Phase::Stalled, self.timeouts.stall);
                }
                return self.poll_timeout(context);
            }
        }
        written
    }
}

impl AsyncRead for AdminStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_tls_notice_sent {
            return self.poll_drained(context);
        }
        let Poll::Ready(allowance) = self.read_limit.poll_allowance(context) else { return self.poll_timeout(context) };
        let before = buffer.filled().len();
        match Pin::new(&mut (&mut self.stream).take(allowance)).poll_read(context, buffer) {
            Poll::Ready(Err(error)) if TlsFault::of(&error) == Some(TlsFault::NotTls) => {
                self.send_tls_notice();
                self.poll_drained(context)
            }
            Poll::Ready(result) => {
                self.read_limit.handle_read(buffer.filled().len() - before);
                // The reader of a body enforces its own minimum rate.
                let is_upload = self.phase == Phase::Request && self.read_limit.is_in_body();
                if (self.phase == Phase::Idle || is_upload) && buffer.filled().len() > before {
                    let timeout = self.timeouts.request;
                    self.enter(Phase::Request, timeout);
                }
                // Check the request timeout even after a read, so that a trickling head cannot extend it.
                if let Poll::Ready(late) = self.poll_timeout(context) {
                    return Poll::Ready(late);
                }
                Poll::Ready(result)
            }
            Poll::Pending => self.poll_timeout(context),
        }
    }
}

impl AsyncWrite for AdminStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.after_write(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.after_write(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // With TLS, buffered bytes may still be waiting for the peer to read.
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        if flushed.is_ready() && self.phase != Phase::Stalled {
            return flushed;
        }
        self.after_write(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.stream).poll_shutdown(context) {
            Poll::Pending => self.after_write(context, Poll::Pending),
            shut @ Poll::Ready(_) => shut,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{AdminStream, IdleTimeouts};
    use crate::listener::{Listener, ListenerKind};
    use crate::metrics::ListenerMeters;
    use mortarmq_transport::{Acceptor, Connector, Roots, Stream};
    use std::io::ErrorKind;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    const SHORT: Duration = Duration::from_millis(40);
    const LONG: Duration = Duration::from_secs(60);

    async fn pair(timeouts: IdleTimeouts) -> (AdminStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address");
        let listener = Listener::new(listener, ListenerKind::Admin, None, 1, ListenerMeters::default());
        let (peer, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        (AdminStream::new(accepted.stream, timeouts, accepted.registration, accepted.permit), peer.expect("connected"))
    }

    const LONG_TIMEOUTS: IdleTimeouts = IdleTimeouts { first: LONG, request: LONG, stall: LONG, idle: LONG };

    #[tokio::test]
    async fn rule_9_silent_connection_times_out() {
        let (mut stream, _peer) = pair(IdleTimeouts { first: SHORT, ..LONG_TIMEOUTS }).await;
        assert_eq!(stream.read_u8().await.expect_err("nothing comes").kind(), ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn rule_9_slow_request_times_out() {
        let (mut stream, mut peer) = pair(IdleTimeouts { request: 4 * SHORT, ..LONG_TIMEOUTS }).await;
        let drip = tokio::spawn(async move {
            while peer.write_all(b"G").await.is_ok() {
                tokio::time::sleep(SHORT / 4).await;
            }
        });
        let mut last = Ok(0);
        while last.is_ok() {
            last = stream.read_u8().await;
        }
        assert_eq!(last.expect_err("it took too long").kind(), ErrorKind::TimedOut);
        drop(stream);
        drip.await.expect("the peer noticed");
    }

    #[tokio::test]
    async fn rule_9_unread_response_times_out() {
        let (mut stream, mut peer) = pair(IdleTimeouts { stall: SHORT, ..LONG_TIMEOUTS }).await;
        peer.write_all(b"GET").await.expect("written");
        assert_eq!(stream.read_u8().await.expect("a byte"), b'G');
        let response = vec![0; 64 << 20];
        assert_eq!(stream.write_all(&response).await.expect_err("nobody reads").kind(), ErrorKind::TimedOut);
    }

    /// Like `pair`, but over TLS. The handshake has not run yet.
    async fn tls_pair(timeouts: IdleTimeouts) -> (AdminStream, Stream, tempfile::TempDir) {
        let dir = tempfile::tempdir().expect("a folder");
        let (certificate, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
        let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).expect("a certificate");
        std::fs::write(&certificate, made.cert.pem()).expect("written");
        std::fs::write(&key, made.signing_key.serialize_pem()).expect("written");
        let (mut stream, peer) = pair(timeouts).await;
        let acceptor = Acceptor::from_files(&certificate, &key).expect("they are right");
        let plain = std::mem::replace(&mut stream.stream, Stream::plain(unused().await));
        stream.stream = acceptor.accept(plain.finish()).expect("a server");
        let connector = Connector::new(&Roots::File(certificate)).expect("it is right");
        (stream, connector.connect(peer, "localhost").expect("a name"), dir)
    }

    async fn unused() -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        TcpStream::connect(listener.local_addr().expect("an address")).await.expect("connected")
    }

    #[tokio::test]
    async fn rule_9_over_tls_a_peer_that_does_not_read_cannot_keep_its_connection() {
        let (mut stream, mut peer, _dir) = tls_pair(IdleTimeouts { stall: SHORT, ..LONG_TIMEOUTS }).await;
        let (greeted, read) = tokio::join!(peer.handshake(), async {
            // Drive the handshake. No data arrives yet.
            tokio::time::timeout(SHORT, stream.read_u8()).await
        });
        greeted.expect("they agree");
        assert!(read.is_err(), "{read:?}");
        peer.write_all(b"G").await.expect("written");
        assert_eq!(stream.read_u8().await.expect("a byte"), b'G');
        let response = vec![0; 64 << 20];
        assert_eq!(stream.write_all(&response).await.expect_err("nobody reads").kind(), ErrorKind::TimedOut);
        for _ in 0..2 {
            let ended = tokio::time::timeout(LONG / 2, stream.shutdown()).await.expect("it does not hang");
            assert_eq!(ended.expect_err("nobody reads").kind(), ErrorKind::TimedOut);
            let flushed = tokio::time::timeout(LONG / 2, stream.flush()).await.expect("it does not hang");
            assert_eq!(flushed.expect_err("nobody reads").kind(), ErrorKind::TimedOut);
        }
    }

    #[tokio::test]
    async fn late_tls_reader_keeps_connection() {
        let (mut stream, mut peer, _dir) = tls_pair(IdleTimeouts { stall: 10 * SHORT, ..LONG_TIMEOUTS }).await;
        let (greeted, read) = tokio::join!(peer.handshake(), tokio::time::timeout(SHORT, stream.read_u8()));
        greeted.expect("they agree");
        assert!(read.is_err(), "{read:?}");
        // Write until the stream blocks, which leaves buffered TLS data for the flush.
        let (piece, mut written) = (vec![0; 64 << 10], 0);
        while let Ok(bytes) = tokio::time::timeout(SHORT, stream.write(&piece)).await {
            written += bytes.expect("it is open");
        }
        let mut response = vec![0; written];
        let (flushed, read) = tokio::join!(stream.flush(), peer.read_exact(&mut response));
        flushed.expect("it goes");
        read.expect("all of it");
        tokio::time::sleep(15 * SHORT).await;
        peer.write_all(b"G").await.expect("written");
        assert_eq!(stream.read_u8().await.expect("a byte"), b'G');
    }

    #[tokio::test]
    async fn rule_9_a_handshake_counts_for_the_time_to_the_first_byte() {
        let (mut stream, mut peer, _dir) = tls_pair(IdleTimeouts { first: 4 * SHORT, ..LONG_TIMEOUTS }).await;
        let (greeted, read) = tokio::join!(peer.handshake(), stream.read_u8());
        greeted.expect("they agree");
        assert_eq!(read.expect_err("nothing comes behind it").kind(), ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn long_running_request_keeps_connection() {
        let (mut stream, mut peer) = pair(IdleTimeouts { request: SHORT, ..LONG_TIMEOUTS }).await;
        peer.write_all(b"POST").await.expect("written");
        stream.read_exact(&mut [0; 4]).await.expect("a request");
        let patient = stream.exemption.clone();
        patient.0.store(true, std::sync::atomic::Ordering::Relaxed);
        let read = tokio::time::timeout(5 * SHORT, stream.read_u8()).await;
        assert!(read.is_err(), "nothing came and nothing broke: {read:?}");
        patient.0.store(false, std::sync::atomic::Ordering::Relaxed);
        assert_eq!(stream.read_u8().await.expect_err("it took too long").kind(), ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn body_bytes_extend_request_timeout() {
        let (mut stream, mut peer) = pair(IdleTimeouts { request: 10 * SHORT, ..LONG_TIMEOUTS }).await;
        peer.write_all(b"HB").await.expect("written");
        stream.read_u8().await.expect("the head");
        stream.progress().begin_request();

        tokio::time::sleep(11 * SHORT).await;
        assert_eq!(stream.read_u8().await.expect("the body"), b'B');
    }

    #[tokio::test]
    async fn timely_request_keeps_connection() {
        let (mut stream, mut peer) = pair(IdleTimeouts { first: SHORT, ..LONG_TIMEOUTS }).await;
        for _ in 0..2 {
            peer.write_all(b"G").await.expect("written");
            assert_eq!(stream.read_u8().await.expect("a byte"), b'G');
            stream.write_all(b"ok").await.expect("written");
            tokio::time::sleep(2 * SHORT).await;
        }
    }
}
