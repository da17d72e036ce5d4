//! Cluster configuration: node ids, their addresses, and the shared secret.

use std::net::SocketAddr;

use mortarmq_node::{NODES_MAX, NodeTable, PEERS_MAX};
use mortarmq_transport::MutualFiles;
use mortarmq_types::NodeId;
use serde::Deserialize;

use super::{ConfigError, Source};
use crate::cluster::peers::Secret;

/// An entry of `peers`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerAddress {
    /// The node's id.
    pub id: u16,
    /// The host and port for other nodes.
    pub peer: String,
    /// The host and port for clients.
    pub client: String,
    /// The host and port at which clients reach `listen_http`, for the list of members.
    #[serde(default)]
    pub http: Option<String>,
}

/// The cluster that a node belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// All nodes, including this one, in configuration order.
    pub peers: Vec<PeerAddress>,
    /// The address for connections from other nodes.
    pub listen_peer: SocketAddr,
    pub(crate) secret: Secret,
    /// If set, all peer links require TLS.
    pub tls: Option<MutualFiles>,
    /// Whether `peers` only tell where to find the cluster, so that this node never founds one.
    pub join: bool,
}

impl Cluster {
    /// The ids of all nodes, in ascending order.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.peers.iter().map(|peer| NodeId::new(peer.id)).collect();
        nodes.sort_unstable();
        nodes
    }

    /// The nodes that must have founded the cluster, given the stored node table; none if they may be any.
    pub(crate) fn founders(&self, table: &NodeTable) -> Vec<NodeId> {
        if self.join || table.is_in_use() { Vec::new() } else { self.nodes() }
    }

    /// The host of a node's address in `peers`, which its certificate must name.
    #[must_use]
    pub fn host(&self, node: NodeId) -> &str {
        let peer = self.peers.iter().find(|peer| peer.id == node.get());
        peer.map_or("", |peer| host_of(&peer.peer))
    }

    /// The TLS files and the host that the node's certificate must name; `None` without TLS between nodes.
    #[must_use]
    pub fn tls_of(&self, node: NodeId) -> Option<(&MutualFiles, &str)> {
        Some((self.tls.as_ref()?, self.host(node)))
    }
}

/// The host of an address that has a port; an IPv6 address keeps its brackets.
pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Parses and validates the `peers` list.
pub(super) fn read(text: &str) -> Result<Vec<PeerAddress>, String> {
    let peers: Vec<PeerAddress> = serde_json::from_str(text).map_err(|error| format!("{EXPECTED}: {error}"))?;
    let mut ids: Vec<u16> = peers.iter().map(|peer| peer.id).collect();
    ids.sort_unstable();
    ids.dedup();
    if ids.len() != peers.len() {
        return Err("two nodes have the same id; ids must be unique".to_owned());
    }
    if peers.len() > NODES_MAX {
        return Err(format!("a cluster can have at most {NODES_MAX} nodes"));
    }
    for peer in &peers {
        for address in [Some(&peer.peer), Some(&peer.client), peer.http.as_ref()].into_iter().flatten() {
            let port =
                address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
            if !matches!(port, Some(Ok(1..))) {
                return Err(format!(
                    "invalid address {address:?} for node {}; expected a host and a port, such as 10.0.0.1:7189",
                    peer.id
                ));
            }
        }
    }
    Ok(peers)
}

/// Checks that the cluster configuration is either complete or absent.
pub(super) fn check(
    node_id: NodeId,
    (peers, source): (Vec<PeerAddress>, Source),
    listen_peer: SocketAddr,
    secret: Option<Secret>,
    tls: Option<MutualFiles>,
    join: bool,
) -> Result<Option<Cluster>, ConfigError> {
    let refused = |found: String, expected: &str| ConfigError::Value {
        key: "peers",
        found,
        origin: source.clone(),
        expected: expected.to_owned(),
    };
    if peers.is_empty() && join {
        return Err(refused("no nodes".to_owned(), "join = true needs this node and at least one node of the cluster"));
    }
    if peers.is_empty() {
        return Ok(None);
    }
    let ids: Vec<String> = peers.iter().map(|peer| peer.id.to_string()).collect();
    let named = format!("nodes {}", ids.join(", "));
    if !peers.iter().any(|peer| peer.id == node_id.get()) {
        return Err(refused(
            named,
            &format!("node_id {node_id} is not in the list; add this node, or fix its node_id"),
        ));
    }
    if peers.len() == 1 {
        return Err(refused(named, "omit peers for a single node"));
    }
    if peers.len() > PEERS_MAX && !join {
        return Err(refused(
            named,
            &format!("a cluster can start with at most {PEERS_MAX} nodes; others need join = true"),
        ));
    }
    let Some(secret) = secret else {
        return Err(refused(
            named,
            "set peer_secret too, to the same value on every node; nodes authenticate each other with it",
        ));
    };
    Ok(Some(Cluster { peers, listen_peer, secret, tls, join }))
}

/// The expected format of `peers`, for errors.
pub(super) const EXPECTED: &str =
    "expected a list such as [{\"id\":0,\"peer\":\"10.0.0.1:7189\",\"client\":\"10.0.0.1:7188\"}]";

#[cfg(test)]
mod tests {
    use super::{Cluster, check, read};
    use crate::cluster::peers::Secret;
    use crate::config::Source;
    use mortarmq_types::NodeId;

    const TWO: &str =
        r#"[{"id":1,"peer":"a:7189","client":"a:7188"},{"id":0,"peer":"[::1]:1","client":"b:7188","http":"b:80"}]"#;

    fn checked(node: u16, peers: &str, secret: Option<&str>) -> Result<Option<Cluster>, String> {
        let secret = secret.and_then(Secret::new);
        let listen = "127.0.0.1:0".parse().expect("an address");
        check(NodeId::new(node), (read(peers)?, Source::Default), listen, secret, None, false)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn incomplete_cluster_is_rejected_with_remedy() {
        let cluster = checked(1, TWO, Some("sixteen letters!")).expect("sound").expect("of two nodes");
        assert_eq!(cluster.nodes(), [0, 1].map(NodeId::new));
        assert_eq!([0, 1].map(|node| cluster.host(NodeId::new(node))), ["[::1]", "a"]);
        assert_eq!(checked(1, "[]", None), Ok(None), "a single node");
        for (node, peers, secret, expected) in [
            (2, TWO, Some("sixteen letters!"), "node_id 2 is not in the list"),
            (1, TWO, None, "set peer_secret too"),
            (1, &TWO[..TWO.find(",{").expect("two")].replace('}', "}]"), None, "omit peers"),
            (1, r#"[{"id":1,"peer":"a","client":"a:1"}]"#, None, "expected a host and a port"),
            (1, r#"[{"id":1,"peer":"a:0","client":"a:1"}]"#, None, "expected a host and a port"),
            (1, r#"[{"id":1,"client":"a:1"}]"#, None, "missing field `peer`"),
            (1, r#"[{"id":1,"peer":"a:1","client":"a:1","htpp":"a:1"}]"#, None, "unknown field `htpp`"),
            (1, r#"[{"id":1,"peer":"a:1","client":"a:1"},{"id":1,"peer":"b:1","client":"b:1"}]"#, None, "the same id"),
        ] {
            let refused = checked(node, peers, secret).expect_err(expected);
            assert!(refused.contains(expected), "{refused}");
        }
    }
}
