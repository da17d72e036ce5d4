//! A node's place in its cluster: established at the start, and changed when the configuration is reloaded.

use std::net::SocketAddr;
use std::sync::Arc;

use mortarmq_node::NodeTable;
use mortarmq_node::drive::{self, ForeignData};
use mortarmq_storage::{Disk, Identity, RealDisk};
use mortarmq_types::NodeId;
use mortarmq_util::error_chain;
use tokio::runtime::Handle;

use super::{Process, Running, StartError};
use crate::cluster::certificates::Certificates;
use crate::cluster::peers::{PeerEndpoint, Peers, StartupAdmin, WaitReason};
use crate::config::Config;
use crate::host::open_files::Permits;

/// Establishes the data directory's identity. In a cluster, also starts the peer listener and returns it.
pub(super) fn identity(
    config: &Config,
    disk: &dyn Disk,
    (runtime, peers): (&Handle, &Peers),
    certificates: &Certificates,
    permits: Permits,
) -> Result<(Identity, Option<PeerEndpoint>), StartError> {
    peers.directory.adopt(Arc::new(stored_table(config, disk)));
    let Some(cluster) = &config.cluster else {
        return Ok((single_node_identity(config, disk).map_err(StartError::ForeignData)?, None));
    };
    peers.configure(cluster, &config.data_dir, certificates.peers());
    let mut endpoint = PeerEndpoint::begin(runtime, config.node_id, cluster, peers, certificates.peers(), permits)?;
    let why = WaitReason::default();
    let startup_admin = StartupAdmin::open(runtime, config.listen_admin, certificates.acceptor(), why.clone())?;
    let identity = runtime.block_on(endpoint.identity(disk, &config.data_dir, &why));
    startup_admin.close(runtime);
    let identity = identity.map_err(StartError::Bootstrap)?;
    peers.directory.set_founders(&identity.peers);
    Ok((identity, Some(endpoint)))
}

/// The identity of a node without `peers`. It may be the last one of a cluster that has shrunk, which only its log can tell.
fn single_node_identity(config: &Config, disk: &dyn Disk) -> Result<Identity, ForeignData> {
    if disk.exists(&config.data_dir.join(drive::NODES_FILE)).unwrap_or(false)
        && let Some(identity) = drive::find_as_peer(disk, &config.data_dir, config.node_id, &[])?
    {
        return Ok(identity);
    }
    drive::claim(disk, &config.data_dir, config.node_id, || {
        let mut cluster_id = [0; 16];
        getrandom::fill(&mut cluster_id).map(|()| cluster_id).map_err(std::io::Error::other)
    })
}

/// The table in the file `nodes`. It is only a copy, so a damaged file does not stop the node.
fn stored_table(config: &Config, disk: &dyn Disk) -> NodeTable {
    let Ok(Some(identity)) = Identity::read(disk, &config.data_dir) else { return NodeTable::default() };
    let table = drive::read_nodes(disk, &config.data_dir, identity.cluster_id);
    let table = table.inspect_err(|error| tracing::warn!("{}; using the log and peers instead", error_chain(error)));
    table.ok().flatten().unwrap_or_default()
}

/// Checks that a node can reach the other members: without a node table, the configuration must list all founders.
pub(super) fn check_peers(
    config: &Config,
    founders: &[NodeId],
    table: &NodeTable,
    has_peers: bool,
) -> Result<(), StartError> {
    let Some(cluster) = &config.cluster else { return if has_peers { Err(StartError::NoPeers) } else { Ok(()) } };
    let missing = founders.iter().find(|node| !table.is_in_use() && !cluster.nodes().contains(node));
    missing.map_or(Ok(()), |node| Err(StartError::PeerMissing(*node)))
}

impl Running {
    /// Records why the last reload did not apply `peers`, or that it did. A request to add nodes reports the reason.
    pub fn set_reload_error(&self, reason: Option<String>) {
        if let Some(process) = &self.process {
            process.peers.reload_error.send_replace(reason);
        }
    }

    /// Applies the `peers` of a reloaded configuration. A single node that gains some starts to listen for them, and returns the
    /// address.
    ///
    /// # Errors
    /// If the node could not start with this configuration, or cannot apply it while it runs. Nothing is changed.
    pub fn reload_peers(&mut self, config: &Config) -> Result<Option<SocketAddr>, StartError> {
        let Some(process) = &self.process else { return Ok(None) };
        let peers = &process.peers;
        let table = peers.directory.table();
        let Some(cluster) = &config.cluster else {
            check_peers(config, &[], &table, peers.directory.nodes().len() > 1)?;
            peers.directory.configure(&[], self.certificates.peers());
            return Ok(None);
        };

        if config.data_dir != self.data_dir {
            return Err(StartError::NeedsRestart("data_dir has changed"));
        }
        let identity = drive::find_as_peer(&RealDisk, &config.data_dir, config.node_id, &cluster.founders(&table));
        let founders = identity.map_err(StartError::ForeignData)?.map(|identity| identity.peers).unwrap_or_default();
        check_peers(config, &founders, &table, true)?;
        if self.addresses.peer.is_some() {
            peers.configure(cluster, &config.data_dir, self.certificates.peers());
            return Ok(None);
        }

        let Process { runtime, shared, .. } = process;
        self.certificates.read_peers(config)?;
        let mut endpoint =
            PeerEndpoint::begin(runtime, config.node_id, cluster, peers, self.certificates.peers(), self.permits)?;
        peers.directory.set_founders(&founders);
        peers.configure(cluster, &config.data_dir, self.certificates.peers());
        let identity = runtime.block_on(endpoint.identity(&RealDisk, &config.data_dir, &WaitReason::default()));
        identity.map_err(StartError::Bootstrap)?;
        endpoint.open(runtime, shared.inboxes.clone());
        endpoint.share_registry(&shared.queue);
        self.addresses.peer = Some(endpoint.address);
        Ok(Some(endpoint.address))
    }
}
