//! Test fixtures for peer links: node 0 has the host name `localhost`, node 1 has `127.0.0.1`.

use std::sync::Arc;

use mortarmq_transport::Mutual;
use mortarmq_types::NodeId;
use tokio::net::TcpListener;

use super::card::Card;
use super::handshake::{OwnSide, Secret};
use super::incarnations::Incarnations;
use super::incoming::{Gate, PeerListener};
use super::known::Known;
use super::outgoing::Dial;
use super::tls::Threshold;
use crate::config::{Cluster, PeerAddress};

/// What a node says of itself.
pub(super) fn side(node: u16) -> OwnSide {
    let secret = Secret::new("a secret of the cluster").expect("long enough");
    OwnSide {
        node: NodeId::new(node),
        incarnation: 1,
        cluster: Some([7; 16]),
        nodes: [0, 1].map(NodeId::new).to_vec(),
        secret,
        lives: Incarnations::default(),
    }
}

/// The listener of a node whose loop does not run yet, and what it knows of its links.
pub(super) async fn listening(node: u16, tls: Option<Mutual>) -> (PeerListener, Arc<Known>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    let peer = |id, peer: String| PeerAddress { id, client: peer.clone(), peer, http: None };
    let peers = vec![peer(0, "localhost:1".to_owned()), peer(1, address.to_string())];
    let cluster = Cluster { peers, listen_peer: address, secret: side(node).secret, tls: None };
    let known = Arc::new(Known::new(Card { peers: [0; 8], device: [0; 8], version: String::new() }, &[]));
    let gate = Arc::new(Gate::new(side(node), Arc::clone(&known)));
    (PeerListener { listener, gate, threshold: Arc::new(Threshold::new(&cluster, tls)) }, known)
}

/// The way to a node, without TLS.
pub(super) fn dial_to(node: u16, listener: &TcpListener) -> Dial {
    Dial::new(NodeId::new(node), &listener.local_addr().expect("bound").to_string(), None)
}
