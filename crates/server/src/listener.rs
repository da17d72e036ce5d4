//! Accepts connections for every protocol: the connection limit, its metrics, socket options and TLS.
//!
//! The peer listener uses only [`accept`]. It has no limit to reject at, because that would let strangers keep a node out.

pub(crate) mod amqp;
pub(crate) mod clients;
mod reject;
mod response;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use mortarmq_service::connection::{Registration, Registry};
use mortarmq_transport::{Acceptor, Stream};
use mortarmq_types::NodeId;
use prometheus_client::metrics::gauge::Gauge;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use self::reject::Rejecter;
pub(crate) use self::response::tls_required_response;
use crate::metrics::ListenerMeters;

/// A listening socket with a connection limit.
pub(crate) struct Listener {
    socket: TcpListener,
    kind: ListenerKind,
    /// If set, the listener accepts only TLS.
    acceptor: Option<Acceptor>,
    permits: Arc<Semaphore>,
    rejecter: Rejecter,
    meters: ListenerMeters,
    /// Where its connections are listed, and as those of which node.
    registry: (Registry, NodeId),
}

/// The listeners that clients and operators connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum ListenerKind {
    Client,
    #[strum(serialize = "ws")]
    WebSocket,
    Admin,
    Http,
    Sqs,
    Amqp,
    Management,
}

/// A connection within the limit. Its TLS handshake runs on the first read.
pub(crate) struct Accepted {
    pub(crate) stream: Stream,
    pub(crate) remote: SocketAddr,
    pub(crate) local_ip: Option<IpAddr>,
    pub(crate) registration: Registration,
    pub(crate) permit: ConnectionPermit,
}

/// Counts a connection toward its limit until it is dropped.
pub(crate) struct ConnectionPermit {
    /// The listener's open connections.
    open: Gauge,
    _permit: OwnedSemaphorePermit,
}

impl Listener {
    pub(crate) fn new(
        socket: TcpListener,
        kind: ListenerKind,
        acceptor: Option<Acceptor>,
        limit: u32,
        meters: ListenerMeters,
    ) -> Self {
        meters.limit.set(limit.into());
        let permits = Arc::new(Semaphore::new(limit as usize));
        Self {
            socket,
            kind,
            acceptor,
            permits,
            rejecter: Rejecter::new(kind, limit),
            meters,
            registry: Default::default(),
        }
    }

    /// Shows its connections to operators.
    pub(crate) fn listed_in(self, registry: Registry, node: NodeId) -> Self {
        Self { registry: (registry, node), ..self }
    }

    /// The free slots for connections.
    pub(crate) fn slots(&self) -> Arc<Semaphore> {
        Arc::clone(&self.permits)
    }

    /// Waits for the next connection within the limit, and rejects the others. Canceling it loses no connection.
    pub(crate) async fn accept(&self) -> Accepted {
        loop {
            let (socket, remote) = accept(&self.socket).await;
            let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
                self.refuse(socket, remote);
                continue;
            };

            // Without it, the tail of a response may wait for the client's delayed ACK. A failure only costs latency.
            let _ = socket.set_nodelay(true);
            let local_ip = socket.local_addr().ok().map(|address| address.ip());
            let stream = match &self.acceptor {
                Some(acceptor) => acceptor.accept(socket),
                None => Ok(Stream::plain(socket)),
            };

            match stream {
                Ok(stream) => {
                    self.meters.open.inc();
                    let permit = ConnectionPermit { open: self.meters.open.clone(), _permit: permit };
                    let (registry, node) = &self.registry;
                    let registration = registry.register(*node, self.kind.protocol(), remote);
                    return Accepted { stream, remote, local_ip, registration, permit };
                }
                Err(error) => tracing::warn!(%error, "cannot start a TLS session"),
            }
        }
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn refuse(&self, socket: TcpStream, remote: SocketAddr) {
        self.meters.count_refused();
        tracing::warn!(listener = self.kind.name(), from = %remote.ip(), "connection rejected at the limit (max_connections)");

        // With TLS, close silently: a response would cost a handshake.
        if self.acceptor.is_none() {
            self.rejecter.refuse(socket);
        }
    }
}

impl ListenerKind {
    /// The listener's configuration key, without `listen_`.
    pub(crate) fn name(self) -> &'static str {
        self.into()
    }

    fn protocol(self) -> &'static str {
        match self {
            Self::Client => "wire",
            Self::WebSocket => "websocket",
            Self::Admin | Self::Http | Self::Management => "http",
            Self::Sqs | Self::Amqp => self.name(),
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.open.dec();
    }
}

/// Waits for a connection. Backs off after a failure, so that a process that is out of file descriptors does not spin.
pub(crate) async fn accept(socket: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match socket.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => tracing::warn!(%error, "cannot accept a connection"),
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
