//! The peer link handshake: mutual challenge-response authentication, version negotiation and one key per direction.
//!
//! Three fixed-layout, big-endian messages, each with a u16 length prefix: the dialer's `hello`, the listener's `welcome` with
//! proof of the shared secret, and the dialer's proof. Each proof and key is HMAC-SHA-256 under the secret, over its own label
//! and both messages. It thus binds the cluster, both nodes, their incarnations, the lane, the direction and both nonces.
//!
//! | hello | welcome |
//! |---|---|
//! | magic `MMQL` u32 | version u16, the highest that both support |
//! | lowest and highest version u16 each | verdict u8: 0 if accepted, otherwise the rejection reason |
//! | lane u8, from u16, to u16, incarnation u32 | node u16, incarnation u32 |
//! | cluster 16 bytes, zeros on the `Query` lane | cluster 16 bytes, or zeros |
//! | nonce 32 bytes | nonce 32 bytes |
//! | count u8, the founders' ids u16 each, ascending | proof 32 bytes |
//!
//! The proofs cover the offered versions, so a third party cannot force a lower one. Version 4 differs from 3 only in its number,
//! which shows that a node is of a supported release.

use bytes::{Buf, BufMut};
use hmac::{Hmac, KeyInit, Mac};
use mortarmq_transport::mac::MacKey;
use mortarmq_types::NodeId;
use sha2::Sha256;

use super::directory::Directory;
use super::incarnations::Incarnations;

/// The secret that the nodes of a cluster share.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Creates a secret. Returns `None` if it is short enough to guess, or too long.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        (SECRET_BYTES_MIN..=SECRET_BYTES_MAX).contains(&text.len()).then(|| Self(text.to_owned()))
    }

    /// The secret itself, for deriving keys of another kind.
    pub(crate) fn expose(&self) -> &str {
        &self.0
    }

    fn mac(&self, label: &str, parts: &[&[u8]]) -> Hmac<Sha256> {
        let mut mac = Hmac::new_from_slice(self.0.as_bytes()).expect("HMAC accepts a key of any length");
        mac.update(label.as_bytes());
        parts.iter().for_each(|part| mac.update(part));
        mac
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Secret(...)")
    }
}

/// The kind of traffic that a link carries. The discriminant is sent in the hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::FromRepr)]
#[repr(u8)]
pub(crate) enum Lane {
    /// Queries about a peer's data directory, and their responses.
    Query,
    /// Votes, heartbeats and responses.
    Control,
    /// Log entries.
    Log,
    /// One request about the connections of a peer.
    Registry,
}

/// This node's side of a handshake.
#[derive(Clone, Debug)]
pub(crate) struct LocalNode {
    pub(crate) node: NodeId,
    /// The incarnation of its data; 0 while it has none.
    pub(crate) incarnation: u32,
    /// The cluster id; `None` while unknown.
    pub(crate) cluster: Option<[u8; 16]>,
    /// The nodes that founded the cluster or are about to, in ascending order; empty if this node joins it later.
    pub(crate) nodes: Vec<NodeId>,
    /// The lowest and highest version that it accepts.
    pub(crate) versions: (u16, u16),
    /// The most that a link may encrypt under one key.
    pub(crate) key_bytes_max: u64,
    pub(crate) secret: Secret,
    /// The current incarnation of each node.
    pub(crate) incarnations: Incarnations,
    pub(crate) directory: Directory,
}

impl LocalNode {
    /// Checks that an incarnation of another node was neither removed nor replaced.
    pub(super) fn check_incarnation(&self, node: NodeId, incarnation: u32) -> Result<(), Refusal> {
        if self.directory.is_removed(node, incarnation) {
            return Err(Refusal::Removed);
        }
        if self.incarnations.is_replaced(node, incarnation) { Err(Refusal::Replaced) } else { Ok(()) }
    }
}

/// The dialer's first message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    versions: (u16, u16),
    pub(crate) lane: Lane,
    pub(crate) from: NodeId,
    to: NodeId,
    /// The dialer's incarnation. On the `Query` lane, the incarnation that it wants to be readmitted as.
    pub(crate) incarnation: u32,
    cluster: [u8; 16],
    nonce: Nonce,
    nodes: Vec<NodeId>,
}

type Nonce = [u8; 32];

/// A link's MAC keys, named after the side that sends with each.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Keys {
    pub(crate) dialer: MacKey,
    pub(crate) listener: MacKey,
    /// Whether the version of the handshake shows that the peer's release is supported.
    pub(crate) is_release_proven: bool,
}

impl Keys {
    /// The keys for a link with or without TLS. Both ends agree on that, because the proofs are bound to the session.
    pub(crate) const fn for_link(self, is_tls: bool) -> Self {
        if is_tls { Self { dialer: MacKey::Tls, listener: MacKey::Tls, ..self } } else { self }
    }
}

/// The reason why a peer handshake failed. The discriminant is sent as the verdict, where 0 means accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, strum::FromRepr)]
#[repr(u8)]
pub(crate) enum Refusal {
    /// The message does not follow the peer protocol.
    #[error("the remote end is not a MortarMQ peer listener")]
    Garbage = 1,
    /// The other side does not know the secret.
    #[error("the other node has a different peer_secret")]
    Secret,
    /// The releases of the nodes cannot share a cluster.
    #[error(
        "the nodes are more than one release apart; upgrade every node to 0.5.0 before you start 0.6.0 on any, or stop \
         all nodes and upgrade them at once"
    )]
    Version,
    /// The address belongs to a different node.
    #[error("a different node is listening at this address; check the addresses in peers")]
    OtherNode,
    /// The nodes have different `peers` lists.
    #[error(
        "the nodes disagree about which nodes form the cluster; peers must be the same on every node, and a node that \
         is added later needs join = true"
    )]
    OtherPeers,
    /// The nodes have data of different clusters, or one has lost its data.
    #[error("the nodes have data from different clusters, or from different incarnations of the cluster")]
    OtherCluster,
    /// The other node is still starting.
    #[error("the other node is still starting")]
    NotOpen,
    /// The log records a later incarnation of the connecting node.
    #[error(
        "this node was replaced: a later incarnation of it was readmitted, so the cluster cannot use its data_dir; \
         start it with an empty data_dir to have it readmitted"
    )]
    Replaced,
    /// The log records a later incarnation of the listening node.
    #[error("the other node has data from an earlier incarnation that was replaced")]
    ListenerReplaced,
    /// The connecting node was removed from the cluster.
    #[error("this node was removed from the cluster and can be shut down; to add it again, empty its data_dir first")]
    Removed,
    /// The listening node has not learned of the connecting node yet.
    #[error("the other node does not know yet that this node was added")]
    Unknown,
}

impl Hello {
    /// Builds this node's hello to `to`.
    pub(crate) fn new(own: &LocalNode, to: NodeId, lane: Lane, nonce: Nonce) -> Self {
        let cluster = if lane == Lane::Query { None } else { own.cluster };
        Self {
            versions: own.versions,
            lane,
            from: own.node,
            to,
            incarnation: own.incarnation,
            cluster: cluster.unwrap_or_default(),
            nonce,
            nodes: if lane == Lane::Query { own.nodes.clone() } else { Vec::new() },
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HELLO_BYTES + 2 * self.nodes.len());
        bytes.put_u32(MAGIC);
        bytes.put_u16(self.versions.0);
        bytes.put_u16(self.versions.1);
        bytes.put_u8(self.lane as u8);
        bytes.put_u16(self.from.get());
        bytes.put_u16(self.to.get());
        bytes.put_u32(self.incarnation);
        bytes.put_slice(&self.cluster);
        bytes.put_slice(&self.nonce);
        bytes.put_u8(self.nodes.len() as u8);
        self.nodes.iter().for_each(|node| bytes.put_u16(node.get()));
        bytes
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, Refusal> {
        if bytes.len() < HELLO_BYTES || bytes.get_u32() != MAGIC {
            return Err(Refusal::Garbage);
        }
        let versions = (bytes.get_u16(), bytes.get_u16());
        let lane = Lane::from_repr(bytes.get_u8()).ok_or(Refusal::Garbage)?;
        let (from, to) = (NodeId::new(bytes.get_u16()), NodeId::new(bytes.get_u16()));
        let incarnation = bytes.get_u32();
        let (mut cluster, mut nonce) = ([0; 16], [0; 32]);
        bytes.copy_to_slice(&mut cluster);
        bytes.copy_to_slice(&mut nonce);
        let count = usize::from(bytes.get_u8());
        if bytes.len() != 2 * count {
            return Err(Refusal::Garbage);
        }
        let nodes = (0..count).map(|_| NodeId::new(bytes.get_u16())).collect();
        Ok(Self { versions, lane, from, to, incarnation, cluster, nonce, nodes })
    }

    /// The version of the link, if the listener `own` accepts it.
    fn version(&self, own: &LocalNode) -> u16 {
        self.versions.1.min(own.versions.1)
    }

    /// Checks whether this node accepts the hello.
    fn validate(&self, own: &LocalNode, state: ListenerState) -> Result<(), Refusal> {
        if self.version(own) < self.versions.0.max(own.versions.0) {
            return Err(Refusal::Version);
        }
        if self.to != own.node || self.from == own.node {
            return Err(Refusal::OtherNode);
        }
        // Once the membership has changed, `peers` may list any nodes.
        let are_founders = !self.nodes.is_empty() && !own.nodes.is_empty() && !own.directory.table().is_in_use();
        if are_founders && self.nodes != own.nodes {
            return Err(Refusal::OtherPeers);
        }
        if self.lane == Lane::Query {
            return Ok(());
        }
        if own.cluster.ok_or(Refusal::NotOpen)? != self.cluster {
            return Err(Refusal::OtherCluster);
        }
        own.check_incarnation(self.from, self.incarnation)?;
        // An unknown node sends the table that lists it on the `Control` lane.
        if self.lane != Lane::Control && own.directory.dials(self.from).is_empty() {
            return Err(Refusal::Unknown);
        }
        if !state.is_open {
            return Err(Refusal::NotOpen);
        }
        if self.version(own) >= PROVEN_VERSION_MIN { Ok(()) } else { state.dialer_release }
    }
}

/// What decides the listener's verdict, besides its identity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListenerState {
    /// Whether its shard loop is running.
    pub(crate) is_open: bool,
    /// Its verdict on the dialer's release, which counts unless the version of the handshake decides.
    pub(crate) dialer_release: Result<(), Refusal>,
}

/// The listener's response to a hello, which holds the dialer's challenge, and its verdict.
pub(crate) struct Welcome {
    pub(crate) bytes: Vec<u8>,
    pub(crate) verdict: Result<(), Refusal>,
}

impl Welcome {
    pub(crate) fn new(own: &LocalNode, hello: &Hello, hello_bytes: &[u8], state: ListenerState, nonce: Nonce) -> Self {
        let verdict = hello.validate(own, state);
        let mut bytes = Vec::with_capacity(WELCOME_BYTES);
        bytes.put_u16(hello.version(own));
        bytes.put_u8(verdict.err().map_or(0, |refusal| refusal as u8));
        bytes.put_u16(own.node.get());
        bytes.put_u32(own.incarnation);
        bytes.put_slice(&own.cluster.unwrap_or_default());
        bytes.put_slice(&nonce);
        let proof = own.secret.mac(LISTENER_PROOF_LABEL, &[hello_bytes, &bytes]).finalize().into_bytes();
        bytes.put_slice(&proof);
        Self { bytes, verdict }
    }
}

/// Verifies the welcome on the dialer's side. Returns the dialer's proof and the keys, or the reason for the failure.
pub(crate) fn verify_welcome(
    own: &LocalNode,
    hello: &Hello,
    hello_bytes: &[u8],
    welcome: &[u8],
) -> Result<(Vec<u8>, Keys), Refusal> {
    let Some((fields, proof)) =
        welcome.split_at_checked(WELCOME_BYTES - PROOF_BYTES).filter(|(_, proof)| proof.len() == PROOF_BYTES)
    else {
        return Err(Refusal::Garbage);
    };
    own.secret.mac(LISTENER_PROOF_LABEL, &[hello_bytes, fields]).verify_slice(proof).map_err(|_| Refusal::Secret)?;

    let mut fields = fields;
    let version = fields.get_u16();
    if let Some(refusal) = Refusal::from_repr(fields.get_u8()) {
        return Err(refusal);
    }

    let node = fields.get_u16();
    let incarnation = fields.get_u32();
    if !(hello.versions.0..=hello.versions.1).contains(&version) {
        return Err(Refusal::Version);
    }
    if NodeId::new(node) != hello.to {
        return Err(Refusal::OtherNode);
    }
    if hello.lane != Lane::Query && own.check_incarnation(hello.to, incarnation).is_err() {
        return Err(Refusal::ListenerReplaced);
    }
    let proof = own.secret.mac(DIALER_PROOF_LABEL, &[hello_bytes, welcome]).finalize().into_bytes().to_vec();
    Ok((proof, keys(&own.secret, hello_bytes, welcome)))
}

/// Verifies on the listener's side that the dialer knows the secret, and returns the keys.
pub(crate) fn verify_proof(own: &LocalNode, hello_bytes: &[u8], welcome: &[u8], proof: &[u8]) -> Result<Keys, Refusal> {
    own.secret.mac(DIALER_PROOF_LABEL, &[hello_bytes, welcome]).verify_slice(proof).map_err(|_| Refusal::Secret)?;
    Ok(keys(&own.secret, hello_bytes, welcome))
}

fn keys(secret: &Secret, hello: &[u8], welcome: &[u8]) -> Keys {
    let version = (&mut &*welcome).get_u16();
    let key = |label| MacKey::Gcm(secret.mac(label, &[hello, welcome]).finalize().into_bytes().into());
    Keys {
        dialer: key(DIALER_MAC_LABEL),
        listener: key(LISTENER_MAC_LABEL),
        is_release_proven: version >= PROVEN_VERSION_MIN,
    }
}

/// Random bytes for one handshake.
pub(crate) fn nonce() -> std::io::Result<Nonce> {
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce).map_err(std::io::Error::other)?;
    Ok(nonce)
}

/// The maximum size of a handshake message.
pub(crate) const MESSAGE_MAX: usize = HELLO_BYTES + 2 * u8::MAX as usize;
/// A shorter secret is too easy to guess.
const SECRET_BYTES_MIN: usize = 16;
const SECRET_BYTES_MAX: usize = 1024;
const MAGIC: u32 = u32::from_be_bytes(*b"MMQL");
/// The lowest and highest version of the peer protocol that this build speaks.
pub(crate) const VERSIONS: (u16, u16) = (3, 4);
/// Version 3 is spoken by the previous release, and by the unsupported one before it.
const PROVEN_VERSION_MIN: u16 = 4;
const HELLO_BYTES: usize = 4 + 2 + 2 + 1 + 2 + 2 + 4 + 16 + 32 + 1;
const PROOF_BYTES: usize = 32;
const WELCOME_BYTES: usize = 2 + 1 + 2 + 4 + 16 + 32 + PROOF_BYTES;
const LISTENER_PROOF_LABEL: &str = "mortarmq peer 1: listener proves";
const DIALER_PROOF_LABEL: &str = "mortarmq peer 1: dialler proves";
const LISTENER_MAC_LABEL: &str = "mortarmq peer 1: listener seals";
const DIALER_MAC_LABEL: &str = "mortarmq peer 1: dialler seals";

#[cfg(test)]
mod tests;
