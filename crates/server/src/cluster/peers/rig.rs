//! Test fixtures for peer links: node 0 has the host name `localhost`, node 1 has `127.0.0.1`.

use std::sync::Arc;

use mortarmq_transport::Mutual;
use mortarmq_transport::mac::KEY_BYTES_MAX;
use mortarmq_types::NodeId;
use tokio::net::TcpListener;

use super::directory::Directory;
use super::handshake::{LocalNode, Secret, VERSIONS};
use super::incarnations::Incarnations;
use super::incoming::{InboundState, PeerListener};
use super::outgoing::Dial;
use super::status::PeerStatuses;
use super::tls::TlsGuard;
use crate::config::PeerAddress;

/// What a node says of itself.
pub(super) fn local_node(node: u16) -> LocalNode {
    let secret = Secret::new("a secret of the cluster").expect("long enough");
    let peer = |id, peer: &str| PeerAddress { id, client: peer.to_owned(), peer: peer.to_owned(), http: None };
    let directory = Directory::default();
    directory.configure(&[peer(0, "localhost:1"), peer(1, "127.0.0.1:1")], None);
    LocalNode {
        directory,
        node: NodeId::new(node),
        incarnation: 1,
        cluster: Some([7; 16]),
        nodes: [0, 1].map(NodeId::new).to_vec(),
        versions: VERSIONS,
        key_bytes_max: KEY_BYTES_MAX,
        secret,
        incarnations: Incarnations::default(),
    }
}

/// The listener of a node whose loop does not run yet, and what it knows of its links.
pub(super) async fn listening(node: u16, tls: Option<Mutual>) -> (PeerListener, Arc<PeerStatuses>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let statuses = Arc::new(PeerStatuses::default());
    statuses.list(&[(NodeId::new(1 - node), String::new())].into());
    let inbound = Arc::new(InboundState::new(local_node(node), Arc::clone(&statuses)));
    (PeerListener { listener, inbound, tls_guard: Arc::new(TlsGuard::new(tls)) }, statuses)
}

/// The way to a node, without TLS.
pub(super) fn dial_to(node: u16, listener: &TcpListener) -> Dial {
    Dial::new(NodeId::new(node), &listener.local_addr().expect("bound").to_string(), None)
}
