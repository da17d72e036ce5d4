//! Serves the consumers that a follower of release 0.2.0 proxies to its leader. Newer followers use streams.
//!
//! When that release is no longer supported, delete this module with `Lane::Clients`, the pool in
//! [`Config::connection_pools`](crate::Config::connection_pools), [`Stream::sealed`], and version 1 of the peer handshake.

use std::net::Ipv4Addr;

use mortarmq_native::{FrameStream, refusal_frame};
use mortarmq_transport::mac::{MacReader, MacWriter};
use mortarmq_transport::{Stream, linger};
use mortarmq_wire::ErrorCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::cluster::peers::Keys;
use crate::listener::clients::ClientHandler;

/// The connections that followers proxy to this node.
pub(crate) struct ProxiedClients {
    handler: ClientHandler,
    limit: u32,
    permits: Semaphore,
}

impl ProxiedClients {
    pub(crate) fn new(handler: ClientHandler, limit: u32) -> Self {
        Self { handler, limit, permits: Semaphore::new(limit as usize) }
    }

    /// Serves a connection like a direct one. Its descriptor counts as a `handshake` until it has a permit or is closed.
    pub(crate) async fn serve(&self, mut stream: Stream, keys: &Keys, handshake: OwnedSemaphorePermit) {
        if !stream.is_tls() {
            stream = Stream::sealed(stream.finish(), MacReader::new(&keys.dialer), MacWriter::new(&keys.listener));
        }

        let Ok(_permit) = self.permits.try_acquire() else { return self.refuse(stream).await };
        drop(handshake);

        self.handler.serve(FrameStream::plain(stream), Ipv4Addr::UNSPECIFIED.into(), None).await;
    }

    async fn refuse(&self, mut stream: Stream) {
        self.handler.shared.metrics.count_connection_refused();

        let text = format!(
            "the leader has reached its limit of {} proxied connections (max_connections); connect to the leader, or \
             raise the limit",
            self.limit
        );

        // Best effort: the frame fits in the buffer of a new socket.
        let _ = stream.try_write(&refusal_frame(ErrorCode::QuotaExceeded, &text));
        linger(stream.finish()).await;
    }
}
