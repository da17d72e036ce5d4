//! The listeners of the wire protocol: one accept task each, plus one task per connection.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use mortarmq_native::{Api, FrameStream, Origins, Process};
use mortarmq_node::NodeAddresses;
use mortarmq_service::connection::Registration;
use mortarmq_types::NodeId;
use mortarmq_wire::{ErrorCode, Op};
use tokio::sync::mpsc;

use super::{Accepted, Listener};
use crate::cluster::peers::Directory;
use crate::metrics::Metrics;
use crate::runtime::shared::Shared;
use crate::runtime::threads::AbortOnPanic;

/// Serves client connections.
#[derive(Clone)]
pub(crate) struct ClientHandler {
    pub(crate) api: Arc<Api>,
    pub(crate) shared: Arc<Shared>,
    /// Each listener and connection holds a strong sender, so the channel closes when the last one does.
    pub(crate) alive: mpsc::WeakSender<()>,
}

/// The wire protocol's view of the process.
pub(crate) struct ClientProcess {
    pub(crate) directory: Directory,
    pub(crate) metrics: Arc<Metrics>,
}

impl ClientHandler {
    /// Accepts connections until the node stops. With `origins`, they use WebSocket.
    pub(crate) async fn listen(self, listener: Listener, origins: Option<Arc<Origins>>, _alive: mpsc::Sender<()>) {
        let _guard = AbortOnPanic;
        loop {
            let Accepted { stream, remote, local_ip, registration, permit } = tokio::select! {
                accepted = listener.accept() => accepted,
                () = self.shared.queue.stop_requested() => return,
            };
            let stream = match &origins {
                None => FrameStream::plain(stream),
                Some(origins) => FrameStream::web(stream, Arc::clone(origins)),
            };

            let handler = self.clone();
            tokio::spawn(async move {
                let _guard = AbortOnPanic;
                handler.serve(stream, registration, remote.ip(), local_ip).await;
                drop(permit);
            });
        }
    }

    /// Serves a connection until it ends.
    async fn serve(
        &self,
        stream: FrameStream,
        registration: Registration,
        remote_ip: IpAddr,
        local_ip: Option<IpAddr>,
    ) {
        // The upgrade fails once the listener has shut down; drop the late connection.
        let Some(_alive) = self.alive.upgrade() else { return };

        self.shared.metrics.count_connection_opened();
        let close = mortarmq_native::serve(Arc::clone(&self.api), stream, registration, remote_ip, local_ip).await;
        self.shared.metrics.count_connection_closed();
        close.await;
    }
}

impl Process for ClientProcess {
    fn nodes(&self) -> Vec<(NodeId, NodeAddresses)> {
        self.directory.nodes()
    }

    fn count_request(&self, op: Op, code: Option<ErrorCode>) {
        self.metrics.count_request(op, code);
    }

    fn count_publish(&self, deduplicated: u64, not_idempotent: u64) {
        self.metrics.count_publish(deduplicated, not_idempotent);
    }

    fn count_commit(&self, waited: Duration) {
        self.metrics.count_commit(waited);
    }

    fn count_ack(&self, after_publish: Duration) {
        self.metrics.count_ack(after_publish);
    }
}
