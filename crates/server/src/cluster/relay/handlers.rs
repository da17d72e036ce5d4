//! The leader's side of proxying: serves proxied connections with the same handlers as direct ones.

use std::net::Ipv4Addr;

use mortarmq_transport::Stream;
use tokio::sync::OwnedSemaphorePermit;

use super::ProxySlots;
use crate::admin::listener::AdminStream;
use crate::admin::serve::HttpServer;
use crate::client::listener::ClientHandler;
use crate::cluster::peers::Lane;

/// The handlers for client and admin connections.
#[derive(Clone)]
pub(crate) struct Handlers {
    pub(crate) clients: ClientHandler,
    pub(crate) operators: HttpServer,
}

impl Handlers {
    /// Serves a proxied connection. Its descriptor counts as a `handshake` until it has a slot or is closed.
    pub(crate) async fn serve(&self, lane: Lane, stream: Stream, slots: &ProxySlots, handshake: OwnedSemaphorePermit) {
        let slot = match slots.take() {
            Ok(slot) => slot,
            // The proxying node reports the failure to its client.
            Err(_) if lane == Lane::Admin => return,
            Err(failure) => return self.clients.refuse_relayed(stream, &failure).await,
        };
        drop(handshake);
        if lane == Lane::Admin {
            self.operators.clone().serve(AdminStream::proxied(stream, slot), (Ipv4Addr::UNSPECIFIED, 0).into()).await;
        } else {
            self.clients.serve_relayed(stream, slot).await;
        }
    }
}
