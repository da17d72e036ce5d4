//! The client listener: one accept task, plus one task per connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mortarmq_node::{ErrorCode, Failure};
use mortarmq_transport::{Acceptor, Stream};
use mortarmq_wire::ops::ErrorAnswer;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

use crate::client::connection::closing::linger;
use crate::client::connection::frame_stream::FrameStream;
use crate::client::connection::intake::NO_OP;
use crate::client::connection::serve;
use crate::client::connection::session::Identity;
use crate::client::reject::Rejecter;
use crate::client::web_socket::{Origins, over_limit};
use crate::runtime::shared::Shared;
use crate::runtime::threads::AbortOnPanic;

/// Serves client connections, whether direct or proxied.
#[derive(Clone)]
pub(crate) struct ClientHandler {
    identity: Identity,
    shared: Arc<Shared>,
    max_connections: u32,
    stopping: watch::Receiver<bool>,
    /// Each connection holds a strong sender, so the channel closes when the last connection does.
    alive: mpsc::WeakSender<()>,
}

impl ClientHandler {
    pub(crate) fn new(
        identity: Identity,
        shared: Arc<Shared>,
        max_connections: u32,
        stopping: watch::Receiver<bool>,
        alive: &mpsc::Sender<()>,
    ) -> Self {
        let alive = alive.downgrade();
        Self { identity, shared, max_connections, stopping, alive }
    }

    /// Serves a connection that holds a permit, until it ends.
    async fn serve(self, line: FrameStream, identity: Identity, permit: OwnedSemaphorePermit) {
        // The upgrade fails once the listener has shut down; drop the late connection.
        let Some(alive) = self.alive.upgrade() else { return };
        let id = self.shared.next_connection();
        serve(line, id, identity, self.shared, self.stopping).await;
        drop((permit, alive));
    }

    /// Rejects a client proxied by another node, which passes the error on.
    pub(crate) async fn refuse_relayed(&self, mut stream: Stream, failure: &Failure) {
        self.shared.metrics.count_connection_refused();
        let mut out = BytesMut::new();
        ErrorAnswer::new(failure.code, NO_OP, failure.message.as_bytes()).encode(&mut out);
        // Best effort: the frame fits in the buffer of a new socket.
        let _ = stream.try_write(&out);
        linger(stream.finish()).await;
    }

    /// Serves a client proxied by another node.
    pub(crate) async fn serve_relayed(&self, stream: Stream, permit: OwnedSemaphorePermit) {
        let identity = Identity { is_proxied: true, ..self.identity.clone() };
        self.clone().serve(FrameStream::plain(stream), identity, permit).await;
    }
}

/// A listener for client connections.
pub(crate) struct ClientListener {
    pub(crate) listener: TcpListener,
    /// If set, the listener accepts only TLS.
    pub(crate) acceptor: Option<Acceptor>,
    /// If set, the listener uses WebSocket and accepts browser pages from these origins.
    pub(crate) origins: Option<Arc<Origins>>,
    pub(crate) handler: ClientHandler,
    pub(crate) alive: mpsc::Sender<()>,
}

impl ClientListener {
    /// Creates the matching WebSocket listener, which has its own connection limit of the same size.
    pub(crate) fn for_web_socket(&self, listener: TcpListener, origins: &Origins) -> Self {
        Self {
            listener,
            acceptor: self.acceptor.clone(),
            origins: Some(Arc::new(origins.clone())),
            handler: self.handler.clone(),
            alive: self.alive.clone(),
        }
    }

    /// Accepts connections until the node stops.
    pub(crate) async fn run(mut self) {
        let _guard = AbortOnPanic;
        let most = self.handler.max_connections;
        let permits = Arc::new(Semaphore::new(most as usize));
        let rejecter = Rejecter::new(refusal(most, self.origins.is_some()));
        loop {
            let accepted = tokio::select! {
                accepted = self.listener.accept() => accepted,
                _ = async { self.handler.stopping.wait_for(|is_stopping| *is_stopping).await.is_ok() } => return,
            };
            let stream = match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    pause_after(&error).await;
                    continue;
                }
            };
            let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
                self.handler.shared.metrics.count_connection_refused();
                // With TLS, close silently: a response would cost a handshake.
                if self.acceptor.is_none() {
                    rejecter.refuse(stream);
                }
                continue;
            };
            // Responses are small and latency sensitive.
            if let Err(error) = stream.set_nodelay(true) {
                tracing::debug!(%error, "TCP_NODELAY");
            }
            let identity = self.handler.identity.reached_at(stream.local_addr().ok().map(|address| address.ip()));
            let Some(stream) = with_tls(self.acceptor.as_ref(), stream) else { continue };
            let line = match &self.origins {
                None => FrameStream::plain(stream),
                Some(origins) => FrameStream::web(stream, Arc::clone(origins)),
            };
            let serving = self.handler.clone().serve(line, identity, permit);
            tokio::spawn(async move {
                let _guard = AbortOnPanic;
                serving.await;
            });
        }
    }
}

/// Wraps the socket in TLS if the listener uses it. The handshake runs on the first read, so this does not block.
pub(crate) fn with_tls(acceptor: Option<&Acceptor>, socket: TcpStream) -> Option<Stream> {
    let Some(acceptor) = acceptor else { return Some(Stream::plain(socket)) };
    match acceptor.accept(socket) {
        Ok(stream) => Some(stream),
        Err(error) => {
            tracing::warn!(%error, "cannot start a TLS session");
            None
        }
    }
}

/// Backs off after a failed accept, so that a process that is out of file descriptors does not spin.
pub(crate) async fn pause_after(error: &io::Error) {
    tracing::warn!(%error, "cannot accept a connection");
    tokio::time::sleep(ACCEPT_PAUSE).await;
}

/// The response to a connection over the limit.
fn refusal(max_connections: u32, is_web: bool) -> Bytes {
    let text = format!(
        "connection limit of {max_connections} reached (max_connections); close idle connections or raise the limit"
    );
    if is_web {
        return over_limit(&text).into();
    }
    let mut out = BytesMut::new();
    ErrorAnswer::new(ErrorCode::QuotaExceeded, NO_OP, text.as_bytes()).encode(&mut out);
    out.freeze()
}

const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
