//! Startup sequence for joining the cluster: listen for peers, establish the data directory's identity, then open the links.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mortarmq_node::drive::DataState;
use mortarmq_service::Queue;
use mortarmq_storage::{Disk, Identity, IdentityError, IdentityState};
use mortarmq_transport::Mutual;
use mortarmq_transport::mac::KEY_BYTES_MAX;
use mortarmq_types::NodeId;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::bootstrap::{BootstrapError, bootstrap};
use super::directory::Directory;
use super::handshake::{LocalNode, VERSIONS};
use super::incarnations::Incarnations;
use super::incoming::{InboundState, PeerListener};
use super::metadata::NodeMetadata;
use super::outgoing::{PeerSender, Queues, probe};
use super::startup_admin::WaitReason;
use super::status::PeerStatuses;
use super::tls::TlsGuard;
use crate::config::Cluster;
use crate::host::open_files::Permits;
use crate::runtime::inboxes::Inboxes;
use crate::runtime::threads::AbortOnPanic;
use crate::server::StartError;

/// What a process knows of the other nodes. A single node has this too, because it may gain peers. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Peers {
    pub(crate) directory: Directory,
    /// The link status reported to operators.
    pub(crate) statuses: Arc<PeerStatuses>,
    pub(super) incarnations: Incarnations,
    pub(super) queues: Arc<Queues>,
    /// The reason why the last reload of `peers` failed, if it did.
    pub(crate) reload_error: watch::Sender<Option<String>>,
}

impl Peers {
    /// Applies the `peers` of a configuration.
    pub(crate) fn configure(&self, cluster: &Cluster, data_dir: &Path, tls: Option<&Mutual>) {
        self.directory.configure(&cluster.peers, tls);
        self.statuses.set_own(NodeMetadata::own(&cluster.peers, data_dir));
    }

    /// The handle for the loops of the node `own`.
    pub(crate) fn sender(&self, own: NodeId, inboxes: Inboxes) -> PeerSender {
        PeerSender { own, peers: self.clone(), inboxes }
    }
}

/// A node's peer listener and the state needed to join its cluster.
pub(crate) struct PeerEndpoint {
    own: LocalNode,
    peers: Peers,
    inbound: Arc<InboundState>,
    /// The peer listener's address.
    pub(crate) address: SocketAddr,
}

impl PeerEndpoint {
    /// Starts listening. Until the links are opened, only queries about the data directory's state are answered.
    pub(crate) fn begin(
        runtime: &Handle,
        node: NodeId,
        cluster: &Cluster,
        peers: &Peers,
        tls: Option<&Mutual>,
        permits: Permits,
    ) -> Result<Self, StartError> {
        let failed = |source| StartError::Bind { key: "listen_peer", address: cluster.listen_peer, source };
        let listener = runtime.block_on(TcpListener::bind(cluster.listen_peer)).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let Peers { directory, statuses, incarnations, .. } = peers.clone();
        let (nodes, secret) = (cluster.founders(&directory.table()), cluster.secret.clone());
        let own = LocalNode {
            node,
            incarnation: 0,
            cluster: None,
            nodes,
            versions: VERSIONS,
            key_bytes_max: KEY_BYTES_MAX,
            secret,
            incarnations,
            directory,
        };
        // Report no state until the data directory is inspected: a bootstrapping peer must not mistake it for empty.
        let inbound = Arc::new(InboundState::new(own.clone(), statuses));
        let tls_guard = Arc::new(TlsGuard::new(tls.cloned()));
        runtime.spawn(PeerListener { listener, inbound: Arc::clone(&inbound), tls_guard }.run(permits.handshakes));
        Ok(Self { own, peers: peers.clone(), inbound, address })
    }

    /// Returns the data directory's identity. If it has none, waits for the other nodes to establish one.
    pub(crate) async fn identity(
        &mut self,
        disk: &dyn Disk,
        data_dir: &Path,
        why: &WaitReason,
    ) -> Result<Identity, BootstrapError> {
        let identity = bootstrap((disk, data_dir), &self.own, &self.inbound, why).await?;
        (self.own.incarnation, self.own.cluster) = (identity.incarnation, Some(identity.cluster_id));
        self.own.nodes.clone_from(&identity.peers);
        Ok(identity)
    }

    /// Looks once for peers with another cluster's data. A sole voter must do so before it confirms anything.
    pub(crate) async fn probe(&self) {
        probe::probe_all(&self.own, &self.peers.statuses).await;
    }

    /// Starts passing peer messages to the shard loop, and from then on keeps links to the nodes in the directory.
    pub(crate) fn open(&self, runtime: &Handle, inboxes: Inboxes) {
        // Accept links before dialing, because the peers dial back at once.
        self.inbound.open(self.own.clone(), inboxes);

        runtime.spawn(probe::run(self.own.clone(), Arc::clone(&self.peers.statuses)));

        let (own, Peers { directory, statuses, queues, .. }) = (self.own.clone(), self.peers.clone());
        let (mut changes, _entered) = (directory.changes(), runtime.enter());
        queues.update(&own, &statuses);
        runtime.spawn(async move {
            let _guard = AbortOnPanic;
            while changes.changed().await.is_ok() {
                queues.update(&own, &statuses);
            }
        });
    }

    /// Lets this node and the others list and close each other's connections.
    pub(crate) fn share_registry(&self, queue: &Queue) {
        self.inbound.share_registry(queue.registry().clone());
        queue.reach_registries(self.own.clone());
    }

    /// Returns the pending bootstrap, if any, to complete once the first batch is durable.
    pub(crate) fn bootstrap(
        &self,
        disk: &Arc<dyn Disk>,
        data_dir: &Path,
        identity: Identity,
    ) -> Option<PendingBootstrap> {
        let (disk, data_dir, inbound) = (Arc::clone(disk), data_dir.to_path_buf(), Arc::clone(&self.inbound));
        (identity.state == IdentityState::Promise).then_some(PendingBootstrap { disk, data_dir, identity, inbound })
    }
}

/// A node's commitment to a new cluster, pending until its first batch is durable.
pub(crate) struct PendingBootstrap {
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    identity: Identity,
    inbound: Arc<InboundState>,
}

impl PendingBootstrap {
    /// Completes the bootstrap after the first batch is durable and before it is reported. An empty journal then means data loss.
    pub(crate) fn complete(&mut self) -> Result<(), IdentityError> {
        self.identity.fulfil(&*self.disk, &self.data_dir)?;
        self.inbound.publish(DataState::Established(self.identity.cluster_id));
        Ok(())
    }
}
