//! The connection that a request has arrived on.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use axum::http::{Extensions, HeaderMap};
use mortarmq_service::Caller;
use mortarmq_service::connection::Registration;

use crate::routes::queue::worker::identify_worker;

/// What the driver knows about a client. A request that goes through a router carries it as the extension `Arc<Peer>`.
pub struct Peer {
    /// The client's address.
    pub address: IpAddr,
    /// The client's port.
    pub port: u16,
    /// The connection's entry in the node's list.
    pub registration: Option<Registration>,
    /// Tells the driver that the current request has been authenticated, before its body is read.
    pub is_authenticated: Arc<AtomicBool>,
}

impl Peer {
    /// The peer of a request that has come through a router.
    #[must_use]
    pub fn of(extensions: &Extensions) -> &Arc<Self> {
        static UNKNOWN: LazyLock<Arc<Peer>> = LazyLock::new(|| {
            let address = Ipv4Addr::UNSPECIFIED.into();
            Arc::new(Peer { address, port: 0, registration: None, is_authenticated: Arc::default() })
        });
        extensions.get().unwrap_or(&UNKNOWN)
    }

    /// Lets the driver read the rest of the current request in larger pieces.
    pub fn note_authenticated(&self) {
        self.is_authenticated.store(true, Ordering::Relaxed);
    }

    /// Names the connection after the sender of a request, unless an earlier request has.
    pub fn identify(&self, caller: &Caller, headers: &HeaderMap) {
        if let Some(connection) = &self.registration {
            connection.identify(caller.rights.name(), || identify_worker("", caller, headers, 0).name.client);
        }
    }
}
