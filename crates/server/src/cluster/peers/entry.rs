//! Startup sequence for joining the cluster: listen for peers, establish the data directory's identity, then open the links.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mortarmq_node::drive::DataState;
use mortarmq_storage::{Disk, Identity, IdentityError, IdentityState};
use mortarmq_transport::Mutual;
use mortarmq_types::NodeId;
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use super::assembly::{AssemblyError, assemble};
use super::card::Card;
use super::directory::Directory;
use super::handshake::OwnSide;
use super::incarnations::Incarnations;
use super::incoming::{Gate, PeerListener};
use super::known::Known;
use super::outgoing::{PeerLinks, Queues};
use super::startup_admin::Why;
use super::tls::Threshold;
use crate::cluster::relay::{Handlers, ProxySlots, Relay};
use crate::config::Cluster;
use crate::host::open_files::Permits;
use crate::runtime::inbox::EventSender;
use crate::runtime::shared::Status;
use crate::runtime::threads::AbortOnPanic;
use crate::server::StartError;

/// What a process knows of the other nodes. A single node has this too, because it may gain peers. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Peers {
    pub(crate) directory: Directory,
    /// The link status reported to operators.
    pub(crate) known: Arc<Known>,
    pub(super) lives: Incarnations,
    pub(super) queues: Arc<Queues>,
}

impl Peers {
    /// Applies the `peers` of a configuration.
    pub(crate) fn configure(&self, cluster: &Cluster, data_dir: &Path, tls: Option<&Mutual>) {
        self.directory.configure(&cluster.peers, tls);
        self.known.set_own(Card::own(&cluster.peers, data_dir));
    }

    /// The shard loop's handle.
    pub(crate) fn links(&self) -> PeerLinks {
        PeerLinks(self.clone())
    }
}

/// A node's peer listener and the state needed to join its cluster.
pub(crate) struct Entry {
    own: OwnSide,
    peers: Peers,
    gate: Arc<Gate>,
    slots: ProxySlots,
    /// The peer listener's address.
    pub(crate) address: SocketAddr,
}

impl Entry {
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
        let Peers { directory, known, lives, .. } = peers.clone();
        let (nodes, secret) = (cluster.founders(&directory.table()), cluster.secret.clone());
        let own = OwnSide { node, incarnation: 0, cluster: None, nodes, secret, lives, directory };
        // Report no state until the data directory is inspected: a bootstrapping peer must not mistake it for empty.
        let gate = Arc::new(Gate::new(own.clone(), known));
        let threshold = Arc::new(Threshold::new(tls.cloned()));
        let slots = ProxySlots::new(node, permits.clients);
        runtime.spawn(
            PeerListener { listener, gate: Arc::clone(&gate), threshold }.run(permits.handshakes, slots.clone()),
        );
        Ok(Self { own, peers: peers.clone(), gate, slots, address })
    }

    /// Returns the data directory's identity. If it has none, waits for the other nodes to establish one.
    pub(crate) async fn identity(
        &mut self,
        disk: &dyn Disk,
        data_dir: &Path,
        why: &Why,
    ) -> Result<Identity, AssemblyError> {
        let identity = assemble((disk, data_dir), &self.own, &self.gate, why).await?;
        (self.own.incarnation, self.own.cluster) = (identity.incarnation, Some(identity.cluster_id));
        self.own.nodes.clone_from(&identity.peers);
        Ok(identity)
    }

    /// Starts passing peer messages to the shard loop, and from then on keeps links to the nodes in the directory.
    pub(crate) fn open(&self, runtime: &Handle, events: EventSender) {
        // Accept links before dialing, because the peers dial back at once.
        self.gate.open(self.own.clone(), events);
        let (own, Peers { directory, known, queues, .. }) = (self.own.clone(), self.peers.clone());
        let (mut changes, _entered) = (directory.changes(), runtime.enter());
        queues.update(&own, &known);
        runtime.spawn(async move {
            let _guard = AbortOnPanic;
            while changes.changed().await.is_ok() {
                queues.update(&own, &known);
            }
        });
    }

    /// Starts serving connections proxied by other nodes. Called once this node serves.
    pub(crate) fn open_doors(&self, doors: Handlers) {
        self.gate.open_doors(doors);
    }

    /// Creates the relay that proxies this node's connections to the leader.
    pub(crate) fn relay(&self, status: &Arc<Status>) -> Relay {
        Relay::new(self.own.clone(), Arc::clone(status), self.slots.clone())
    }

    /// Returns the pending bootstrap, if any, to complete once the first batch is durable.
    pub(crate) fn promise(
        &self,
        disk: &Arc<dyn Disk>,
        data_dir: &Path,
        identity: Identity,
    ) -> Option<PendingBootstrap> {
        let (disk, data_dir, gate) = (Arc::clone(disk), data_dir.to_path_buf(), Arc::clone(&self.gate));
        (identity.state == IdentityState::Promise).then_some(PendingBootstrap { disk, data_dir, identity, gate })
    }
}

/// A node's commitment to a new cluster, pending until its first batch is durable.
pub(crate) struct PendingBootstrap {
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    identity: Identity,
    gate: Arc<Gate>,
}

impl PendingBootstrap {
    /// Completes the bootstrap after the first batch is durable and before it is reported. An empty journal then means data loss.
    pub(crate) fn fulfil(&mut self) -> Result<(), IdentityError> {
        self.identity.fulfil(&*self.disk, &self.data_dir)?;
        self.gate.show(DataState::Established(self.identity.cluster_id));
        Ok(())
    }
}
