//! The leader's side of proxying: serves proxied connections with the same handlers as direct ones.

use std::net::Ipv4Addr;
use std::sync::Arc;

use mortarmq_transport::Stream;
use tokio::sync::Semaphore;

use crate::admin::listener::AdminStream;
use crate::admin::serve::HttpServer;
use crate::client::listener::ClientHandler;

/// The handlers for client and admin connections.
pub(crate) struct Handlers {
    pub(crate) clients: ClientHandler,
    pub(crate) operators: AdminHandler,
}

/// Serves admin requests proxied by another node.
pub(crate) struct AdminHandler {
    server: HttpServer,
    places: Arc<Semaphore>,
}

impl AdminHandler {
    pub(crate) fn new(server: HttpServer, most: u32) -> Self {
        Self { server, places: Arc::new(Semaphore::new(most as usize)) }
    }

    pub(crate) async fn serve(&self, stream: Stream) {
        // At the limit, drop the connection. The proxying node reports the failure to its client.
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else { return };
        self.server.clone().serve(AdminStream::carried(stream, place), Ipv4Addr::UNSPECIFIED.into()).await;
    }
}
