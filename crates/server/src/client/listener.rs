//! The client listener: one accept task, plus one task per connection.

use std::sync::Arc;

use mortarmq_transport::Stream;
use tokio::sync::{mpsc, watch};

use crate::client::connection::frame_stream::FrameStream;
use crate::client::connection::serve;
use crate::client::connection::session::Identity;
use crate::client::web_socket::Origins;
use crate::listener::{Accepted, Listener};
use crate::runtime::shared::Shared;
use crate::runtime::threads::AbortOnPanic;

/// Serves client connections, whether direct or proxied.
#[derive(Clone)]
pub(crate) struct ClientHandler {
    identity: Identity,
    shared: Arc<Shared>,
    stopping: watch::Receiver<bool>,
    /// Each connection holds a strong sender, so the channel closes when the last connection does.
    alive: mpsc::WeakSender<()>,
}

impl ClientHandler {
    pub(crate) fn new(
        identity: Identity,
        shared: Arc<Shared>,
        stopping: watch::Receiver<bool>,
        alive: &mpsc::Sender<()>,
    ) -> Self {
        let alive = alive.downgrade();
        Self { identity, shared, stopping, alive }
    }

    /// Serves a connection that holds a permit, until it ends.
    async fn serve(self, line: FrameStream, identity: Identity) {
        // The upgrade fails once the listener has shut down; drop the late connection.
        let Some(alive) = self.alive.upgrade() else { return };
        let id = self.shared.next_connection();
        serve(line, id, identity, self.shared, self.stopping).await;
        drop(alive);
    }

    /// Serves a client proxied by another node.
    pub(crate) async fn serve_relayed(&self, stream: Stream) {
        self.clone().serve(FrameStream::plain(stream), self.identity.clone()).await;
    }
}

/// A listener for client connections.
pub(crate) struct ClientListener {
    pub(crate) listener: Listener,
    /// If set, the listener uses WebSocket and accepts browser pages from these origins.
    pub(crate) origins: Option<Arc<Origins>>,
    pub(crate) handler: ClientHandler,
    pub(crate) alive: mpsc::Sender<()>,
}

impl ClientListener {
    /// Creates the matching WebSocket listener, which has its own connection limit of the same size.
    pub(crate) fn for_web_socket(&self, listener: Listener, origins: &Origins) -> Self {
        Self {
            listener,
            origins: Some(Arc::new(origins.clone())),
            handler: self.handler.clone(),
            alive: self.alive.clone(),
        }
    }

    /// Accepts connections until the node stops.
    pub(crate) async fn run(mut self) {
        let _guard = AbortOnPanic;
        loop {
            let Accepted { stream, local_ip, permit, .. } = tokio::select! {
                accepted = self.listener.accept() => accepted,
                _ = async { self.handler.stopping.wait_for(|is_stopping| *is_stopping).await.is_ok() } => return,
            };

            let identity = self.handler.identity.reached_at(local_ip);
            let line = match &self.origins {
                None => FrameStream::plain(stream),
                Some(origins) => FrameStream::web(stream, Arc::clone(origins)),
            };
            let serving = self.handler.clone().serve(line, identity);
            tokio::spawn(async move {
                let _guard = AbortOnPanic;
                serving.await;
                drop(permit);
            });
        }
    }
}
