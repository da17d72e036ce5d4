//! Peer link status for operators: whether each link is up, the reason if it is down, and the metadata that the peer reports
//! about itself.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use mortarmq_admin_api::{LinkStatus, NodeHealth, release_numbers};
use mortarmq_node::{ForeignPeer, NodeDisk, PeerFindings};
use mortarmq_types::NodeId;
use tokio::sync::watch;

use super::handshake::Refusal;
use super::health_report;
use super::metadata::NodeMetadata;

/// The status of all links, shared by the link tasks and the admin API.
#[derive(Default)]
pub(crate) struct PeerStatuses {
    own: Mutex<NodeMetadata>,
    own_health: Mutex<Option<NodeHealth>>,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    findings: Mutex<PeerFindings>,
}

#[derive(Clone, Debug, Default)]
struct Peer {
    address: String,
    /// How many of the two outbound links are up.
    connections_up: u8,
    /// The reason for the last connection failure or link loss.
    error: Option<String>,
    metadata: Option<NodeMetadata>,
    /// Its last health report, and when that arrived.
    health: Option<(NodeHealth, Instant)>,
    clock_ahead_ms: i64,
    /// Bytes sent to the peer since the process started.
    sent_bytes: u64,
    /// Whether the warning about a shared storage device has been logged.
    is_warned: bool,
    /// Notified each time the peer opens a link to this node.
    arrivals: watch::Sender<()>,
}

impl PeerStatuses {
    /// Sets the nodes that there are links to, each with its address.
    pub(super) fn list(&self, others: &BTreeMap<NodeId, String>) {
        let mut peers = self.lock();
        peers.retain(|node, _| others.contains_key(node));
        others.iter().for_each(|(node, address)| peers.entry(*node).or_default().address.clone_from(address));
    }

    /// This node's metadata.
    pub(super) fn own(&self) -> NodeMetadata {
        self.own.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set_own(&self, own: NodeMetadata) {
        *self.own.lock().unwrap_or_else(PoisonError::into_inner) = own;
    }

    /// The state of this node's storage, once it has been sampled.
    pub(crate) fn own_health(&self) -> Option<NodeHealth> {
        *self.own_health.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the state that this node reports to its peers.
    pub(crate) fn set_own_health(&self, own: NodeId, health: Option<NodeHealth>) {
        *self.own_health.lock().unwrap_or_else(PoisonError::into_inner) = health;
        health.into_iter().for_each(|health| self.set_disk(own, health));
    }

    fn set_disk(&self, node: NodeId, health: NodeHealth) {
        let disk = NodeDisk { free_bytes: health.disk_free_bytes, is_low: health.disk_low };
        Arc::make_mut(&mut self.findings.lock().unwrap_or_else(PoisonError::into_inner).disks).insert(node, disk);
    }

    /// Records that a link is up.
    pub(crate) fn connected(&self, node: NodeId) {
        self.with(node, |peer| peer.connections_up += 1);
    }

    /// Checks the release that a peer has last reported. A node that is not listed passes, because its link carries only a table.
    pub(super) fn check_release(&self, node: NodeId) -> Result<(), Refusal> {
        let peers = self.lock();
        let Some(peer) = peers.get(&node) else { return Ok(()) };
        let metadata = peer.metadata.as_ref().ok_or(Refusal::NotOpen)?;

        if release_numbers(&metadata.version) < release_numbers(PREVIOUS_RELEASE) {
            Err(Refusal::Version)
        } else {
            Ok(())
        }
    }

    /// Records that the peer has opened a link to this node.
    pub(crate) fn arrived(&self, node: NodeId) {
        self.with(node, |peer| peer.arrivals.send_replace(()));
    }

    /// Resolves when the peer next opens a link to this node, counting from this call rather than from the first poll.
    pub(crate) fn next_arrival(&self, node: NodeId) -> impl Future<Output = ()> + use<> {
        let mut arrivals = self.lock().get(&node).map(|peer| peer.arrivals.clone()).unwrap_or_default().subscribe();
        // An error means that the peer was removed, or that this node is shutting down.
        async move { _ = arrivals.changed().await }
    }

    /// Records that a link went down.
    pub(crate) fn disconnected(&self, node: NodeId, error: &str) {
        self.with(node, |peer| {
            peer.connections_up = peer.connections_up.saturating_sub(1);
            peer.error = Some(error.to_owned());
        });
    }

    /// Records a failed connection attempt.
    pub(crate) fn failed(&self, node: NodeId, error: &str) {
        self.with(node, |peer| peer.error = Some(error.to_owned()));
    }

    /// Records a peer's report that this node was removed or replaced. The first report counts.
    pub(crate) fn replaced(&self, why: &str) {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).removal.get_or_insert_with(|| why.to_owned());
    }

    pub(super) fn set_foreign(&self, foreign: BTreeMap<NodeId, ForeignPeer>) {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).foreign = foreign;
    }

    /// Records the zone of this node or a peer. It outlasts the link, because replicas are also placed while a node is down.
    pub(crate) fn set_zone(&self, node: NodeId, zone: Option<String>) {
        let mut findings = self.findings.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::make_mut(&mut findings.zones).insert(node, zone);
    }

    pub(crate) fn zone(&self, node: NodeId) -> Option<String> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).zones.get(&node)?.clone()
    }

    pub(crate) fn findings(&self) -> PeerFindings {
        let own = release_numbers(env!("CARGO_PKG_VERSION"));
        let is_behind = |peer: &Peer| peer.metadata.as_ref().is_none_or(|it| release_numbers(&it.version) < own);
        let behind = self.lock().iter().filter(|(_, peer)| is_behind(peer)).map(|(node, _)| *node).collect();

        PeerFindings { behind, ..self.findings.lock().unwrap_or_else(PoisonError::into_inner).clone() }
    }

    /// Records a peer's heartbeat. Returns `true` the first time that the peer turns out to share this node's storage device.
    pub(crate) fn handle_heartbeat(&self, node: NodeId, heartbeat: &[u8], now_ms: u64) -> bool {
        let Some((metadata, their_ms)) = NodeMetadata::read(heartbeat) else { return false };
        let shares_device = self.own().shares_device(&metadata);
        let ahead = i128::from(their_ms) - i128::from(now_ms);
        let mut is_news = false;
        self.with(node, |peer| {
            peer.clock_ahead_ms = i64::try_from(ahead).unwrap_or(if ahead < 0 { i64::MIN } else { i64::MAX });
            is_news = shares_device && !std::mem::replace(&mut peer.is_warned, shares_device);
            peer.metadata = Some(metadata);
        });
        is_news
    }

    /// Records a peer's health report.
    pub(crate) fn handle_health_report(&self, node: NodeId, health: NodeHealth, arrived: Instant) {
        self.with(node, |peer| peer.health = Some((health, arrived)));
        self.set_disk(node, health);
    }

    /// Counts bytes written to a peer's socket.
    pub(crate) fn sent(&self, node: NodeId, bytes: usize) {
        self.with(node, |peer| peer.sent_bytes += bytes as u64);
    }

    /// The bytes sent to each peer since the process started, including framing and MACs.
    pub(crate) fn sent_bytes(&self) -> Vec<(NodeId, u64)> {
        self.lock().iter().map(|(node, peer)| (*node, peer.sent_bytes)).collect()
    }

    /// The status of the link to a node.
    pub(crate) fn status(&self, node: NodeId) -> Option<LinkStatus> {
        let (own, peers) = (self.own(), self.lock());
        let peer = peers.get(&node)?;
        let is_up = peer.connections_up > 0;
        Some(LinkStatus {
            address: peer.address.clone(),
            up: is_up,
            zone: self.zone(node),
            error: peer.error.clone().filter(|_| !is_up),
            version: peer.metadata.as_ref().map(|metadata| metadata.version.clone()),
            clock_ahead_ms: peer.metadata.as_ref().map(|_| peer.clock_ahead_ms),
            same_peers: peer.metadata.as_ref().map(|metadata| metadata.peers == own.peers),
            same_device: peer.metadata.as_ref().map(|metadata| own.shares_device(metadata)),
            health: peer
                .health
                .filter(|(_, at)| is_up && at.elapsed() < health_report::MAX_AGE)
                .map(|(health, _)| health),
        })
    }

    fn with(&self, node: NodeId, update: impl FnOnce(&mut Peer)) {
        if let Some(peer) = self.lock().get_mut(&node) {
            update(peer);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The first release whose highest apply version is `APPLY_VERSION_MIN`.
const PREVIOUS_RELEASE: &str = "0.5.0";

#[cfg(test)]
mod tests {
    use super::{Instant, NodeHealth, NodeMetadata, PeerStatuses, Refusal, health_report};
    use bytes::BytesMut;
    use mortarmq_types::NodeId;

    fn node_metadata(peers: u8, device: u8) -> NodeMetadata {
        NodeMetadata { peers: [peers; 8], device: [device; 8], version: "1.2.3".to_owned() }
    }

    fn statuses_of(nodes: &[NodeId]) -> PeerStatuses {
        let statuses = PeerStatuses::default();
        statuses.set_own(node_metadata(1, 1));
        statuses.list(&nodes.iter().map(|node| (*node, "b:7189".to_owned())).collect());
        statuses
    }

    fn encode_heartbeat(metadata: &NodeMetadata, now_ms: u64) -> BytesMut {
        let mut out = BytesMut::new();
        metadata.put(now_ms, &mut out);
        out
    }

    #[test]
    fn metadata_is_compared_and_shared_device_warns_once() {
        let node = NodeId::new(1);
        let statuses = statuses_of(&[node]);
        let status = || statuses.status(node).expect("it is known");
        statuses.failed(node, "nobody answers");
        let found = status();
        assert_eq!(
            (found.address.as_str(), found.up, found.error.as_deref()),
            ("b:7189", false, Some("nobody answers"))
        );
        assert_eq!((found.version, found.same_peers), (None, None), "it has said nothing");
        statuses.connected(node);
        assert!(!statuses.handle_heartbeat(node, b"", 0), "an empty sign says nothing");
        assert!(!statuses.handle_heartbeat(node, &encode_heartbeat(&node_metadata(1, 2), 5000), 2000));
        let found = status();
        assert_eq!((found.up, found.error, found.clock_ahead_ms), (true, None, Some(3000)));
        assert_eq!((found.same_peers, found.same_device), (Some(true), Some(false)));
        assert_eq!(found.version.as_deref(), Some("1.2.3"));
        let here = encode_heartbeat(&node_metadata(2, 1), 1000);
        assert_eq!([(); 2].map(|()| statuses.handle_heartbeat(node, &here, 2000)), [true, false], "once");
        let found = status();
        assert_eq!((found.clock_ahead_ms, found.same_peers, found.same_device), (Some(-1000), Some(false), Some(true)));
        statuses.disconnected(node, "reset");
        assert_eq!((status().up, status().error.as_deref()), (false, Some("reset")));
        assert_eq!(statuses.status(NodeId::new(2)), None);
    }

    #[test]
    fn a_health_report_is_shown_only_while_it_is_recent() {
        let node = NodeId::new(1);
        let statuses = statuses_of(&[node]);
        let health = NodeHealth { disk_free_bytes: 1, disk_total_bytes: 2, disk_low: true, corrupt_ranges: 0 };
        let shown = || statuses.status(node).expect("it is known").health;
        statuses.connected(node);
        statuses.handle_health_report(node, health, Instant::now());
        assert_eq!(shown(), Some(health));
        statuses.handle_health_report(
            node,
            health,
            Instant::now().checked_sub(health_report::MAX_AGE).expect("the clock is that old"),
        );
        assert_eq!(shown(), None);
    }

    #[test]
    fn release_passes_once_it_is_reported_and_supported() {
        let node = NodeId::new(1);
        let statuses = statuses_of(&[node]);
        assert_eq!(statuses.check_release(node), Err(Refusal::NotOpen));

        for (version, expected) in [("0.4.0", Err(Refusal::Version)), ("0.5.0", Ok(())), ("0.10.0", Ok(()))] {
            let metadata = NodeMetadata { version: version.to_owned(), ..node_metadata(1, 2) };
            statuses.handle_heartbeat(node, &encode_heartbeat(&metadata, 0), 0);
            assert_eq!(statuses.check_release(node), expected, "{version}");
        }
    }

    #[test]
    fn sent_bytes_survive_reconnect() {
        let [one, other] = [NodeId::new(1), NodeId::new(2)];
        let statuses = statuses_of(&[one, other]);
        statuses.connected(one);
        statuses.sent(one, 100);
        statuses.disconnected(one, "reset");
        statuses.connected(one);
        statuses.sent(one, 7);
        statuses.sent(NodeId::new(3), 1);
        assert_eq!(statuses.sent_bytes(), [(one, 107), (other, 0)]);
    }
}
