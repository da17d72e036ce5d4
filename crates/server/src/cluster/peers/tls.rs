//! Optional mutual TLS on peer links. Both ends must agree on TLS and the CA; otherwise there is no link and both report why.
//!
//! With TLS configured, both ends present certificates first; the peer handshake and all frames then run inside the session, and
//! the handshake proofs are channel-bound to it. A certificate must name the host under which `peers` lists its node. The dialer
//! checks this before it sends anything, the listener once it knows which node the dialer claims to be.
//!
//! An end that rejects the link sends a notice (`MMQN` and a reason code) in place of the response to `hello`. Notices are
//! unauthenticated, so their only effect is a log line.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use mortarmq_transport::linger;
use mortarmq_transport::{Mutual, Stream, TlsFault};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::messages::write_message;
use super::outgoing::{Dial, DialError};
use crate::config::host_of;

/// A TLS failure on a peer link, from the connecting node's point of view.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TlsRefusal {
    /// Only the other node has TLS configured.
    #[error("the other node requires TLS; set peer_tls_cert, peer_tls_key and peer_tls_ca on this node too")]
    Required,
    /// Only this node has TLS configured.
    #[error("the other node does not use TLS; set peer_tls_cert, peer_tls_key and peer_tls_ca on that node too")]
    NotConfigured,
    /// This node's certificate does not match its host in the other node's `peers`.
    #[error(
        "the other node rejected this node's certificate: it must name the host of this node's address in the other \
         node's peers"
    )]
    NameMismatch,
    /// This node rejected the other node's certificate.
    #[error(
        "the other node's certificate was rejected: {0}; it must be issued by peer_tls_ca for the host of its \
         address in peers"
    )]
    Certificate(String),
    /// The handshake failed for a reason that the other node logs.
    #[error("the other node rejected the TLS connection ({0}); see its log")]
    Broken(String),
}

impl TlsRefusal {
    /// The rejections that a listener can send as notices.
    const NOTICES: [Self; 3] = [Self::Required, Self::NotConfigured, Self::NameMismatch];

    fn notice(&self) -> Vec<u8> {
        let number = Self::NOTICES.iter().position(|refusal| refusal == self);
        [NOTICE, &[number.map_or(u8::MAX, |number| number as u8)]].concat()
    }

    /// Decodes the response to a hello as a rejection notice, if it is one.
    pub(super) fn from_notice(message: &[u8]) -> Option<Self> {
        let [number] = message.strip_prefix(NOTICE)? else { return None };
        Self::NOTICES.get(usize::from(*number)).cloned()
    }
}

/// Runs the dialer's TLS handshake, if TLS is configured. `address` is the node's address in `peers`.
pub(super) async fn begin(socket: TcpStream, address: &str, tls: Option<&Mutual>) -> Result<Stream, DialError> {
    let Some(tls) = tls else { return Ok(Stream::plain(socket)) };
    let mut stream = tls.connect(socket, host_of(address)).map_err(failed)?;
    if let Err(error) = stream.handshake().await {
        // A TLS alert carries the reason. Linger in the background so that the peer can read it.
        tokio::spawn(linger(stream.finish()));
        return Err(failed(error));
    }
    Ok(stream)
}

/// Classifies a dialer's I/O error. The listener may reject a certificate after the dialer considers the TLS handshake done.
pub(super) fn failed(error: io::Error) -> DialError {
    DialError::Tls(match TlsFault::of(&error) {
        None => return DialError::Unreachable(error),
        Some(TlsFault::NotTls) => TlsRefusal::NotConfigured,
        Some(TlsFault::Certificate { reason }) => TlsRefusal::Certificate(reason),
        Some(TlsFault::Broken { reason }) => TlsRefusal::Broken(reason),
    })
}

/// Returns the bytes that the handshake proofs cover: the hello, and the TLS channel binding that only the two ends know.
pub(super) fn channel_binding(mut hello: Vec<u8>, stream: &Stream) -> io::Result<Vec<u8>> {
    hello.extend(stream.binding()?.iter().flatten());
    Ok(hello)
}

/// Applies the TLS checks to inbound connections before any peer message is handled.
pub(super) struct TlsGuard {
    tls: Option<Mutual>,
    /// When each rejection was logged, by address and reason. A rejected node retries several times per second.
    logged_at: Mutex<BTreeMap<(IpAddr, String), Instant>>,
}

impl TlsGuard {
    pub(super) fn new(tls: Option<Mutual>) -> Self {
        Self { tls, logged_at: Mutex::default() }
    }

    /// Accepts a connection, with TLS if configured. Returns `None` if it is rejected.
    pub(super) async fn accept(&self, socket: TcpStream) -> io::Result<Option<Stream>> {
        let from = socket.peer_addr()?.ip();
        let mut first = [0];
        if socket.peek(&mut first).await? == 0 {
            return Ok(None);
        }
        let refusal = match (&self.tls, first == [TLS_HANDSHAKE]) {
            (None, false) => return Ok(Some(Stream::plain(socket))),
            (Some(tls), true) => return self.negotiate(tls.accept(socket)?, from).await,
            (Some(_), false) => {
                self.log_rejection(
                    from,
                    "the remote end does not use TLS; if it is a node, set peer_tls_cert, peer_tls_key and \
                     peer_tls_ca on it too",
                );
                TlsRefusal::Required
            }
            (None, true) => {
                self.log_rejection(
                    from,
                    "the remote end uses TLS; if it is a node, set peer_tls_cert, peer_tls_key and peer_tls_ca on \
                     this node too",
                );
                TlsRefusal::NotConfigured
            }
        };
        refuse(Stream::plain(socket), &refusal).await.map(|()| None)
    }

    async fn negotiate(&self, mut stream: Stream, from: IpAddr) -> io::Result<Option<Stream>> {
        let Err(error) = stream.handshake().await else { return Ok(Some(stream)) };
        match TlsFault::of(&error) {
            None => return Err(error),
            Some(TlsFault::Certificate { reason }) => {
                self.log_rejection(from, &format!("its certificate is not accepted: {reason}"))
            }
            Some(fault) => self.log_rejection(from, &fault.to_string()),
        }
        linger(stream.finish()).await;
        Ok(None)
    }

    fn log_rejection(&self, from: IpAddr, text: &str) {
        let mut logged_at = self.logged_at.lock().unwrap_or_else(PoisonError::into_inner);
        logged_at.retain(|_, when| when.elapsed() < LOG_REPEAT_INTERVAL);
        // Bound the log: real peers connect from only a few addresses.
        if logged_at.len() < LOGGED_MAX && logged_at.insert((from, text.to_owned()), Instant::now()).is_none() {
            tracing::warn!(%from, "peer link rejected: {text}");
        }
    }
}

/// Returns the stream if its certificate names a host at which this node dials the node that it claims to be.
pub(super) async fn verify_host(stream: Stream, dials: &[Dial]) -> io::Result<Option<Stream>> {
    let check = |dial: &Dial| stream.check_peer_name(host_of(dial.address.text()));
    let checked = dials.iter().filter(|_| stream.is_tls()).map(check).reduce(Result::or);
    let (Some(Err(error)), Some(Dial { node, .. })) = (checked, dials.first()) else { return Ok(Some(stream)) };
    tracing::warn!(claims = %node, "peer link rejected: {error}; it must name the host of that node's address in peers");
    refuse(stream, &TlsRefusal::NameMismatch).await.map(|()| None)
}

async fn refuse(mut stream: Stream, refusal: &TlsRefusal) -> io::Result<()> {
    write_message(&mut stream, &refusal.notice()).await?;
    linger(stream.finish()).await;
    Ok(())
}

/// With its length prefix, a notice is long enough for a TLS peer to see that it is not TLS.
const NOTICE: &[u8] = b"MMQN";
/// The first byte of a TLS handshake. A hello starts with the high byte of a small length instead.
const TLS_HANDSHAKE: u8 = 22;
/// How long a repeated log message is suppressed.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(60);
const LOGGED_MAX: usize = 64;

#[cfg(test)]
mod tests;
