//! The identity of a data directory: the cluster, node and incarnation that own it (failure rule 4).

use std::io;
use std::path::{Path, PathBuf};

use mortarmq_storage::{Disk, Identity, IdentityError, IdentityState, Journal, Repairing, has_data};
use mortarmq_types::NodeId;

/// Why this node cannot use the data directory.
#[derive(Debug, thiserror::Error)]
pub enum ForeignData {
    /// The identity file is damaged, or cannot be read or written.
    #[error("cannot use the identity file")]
    Identity(#[source] IdentityError),
    /// The data directory cannot be read.
    #[error("cannot read {}", .path.display())]
    Read {
        /// The data directory.
        path: PathBuf,
        source: io::Error,
    },
    /// The directory contains data but no identity file.
    #[error(
        "{} contains data but no identity file: restore the file, or start with an empty directory; if this is a \
         backup, use mortarmq restore", .path.display()
    )]
    Missing {
        /// The data directory.
        path: PathBuf,
    },
    /// The identity file exists, but the journal is gone.
    #[error(
        "this node's data is gone: {} has the identity of node {node_id} but no journal. The node must not vote with \
         an empty log: restore the data, or start it with an empty directory and readmit it: mortarmq members readmit \
         {node_id}", .path.display()
    )]
    JournalMissing {
        /// The data directory.
        path: PathBuf,
        node_id: NodeId,
    },
    /// The data belongs to another node, or to a cluster of other nodes.
    #[error(
        "{} belongs to node {} of a cluster of nodes {:?}, not to {}: check data_dir and node_id; {}",
        .path.display(), .found.node_id, numbers(&.found.peers), describe_node(*.expected, .peers), remedy(.peers)
    )]
    OtherOwner {
        /// The data directory.
        path: PathBuf,
        /// The identity stored in the directory.
        found: Identity,
        /// The node that is starting.
        expected: NodeId,
        /// The nodes of its cluster; only itself for a single node.
        peers: Vec<NodeId>,
    },
}

/// Returns the identity of a single node's data. An empty directory gets a new one, with a cluster id from `new_cluster`.
///
/// # Durability
/// The identity is durable before anything else is written.
/// # Errors
/// If the data cannot be confirmed as this node's. Nothing is changed in that case.
pub fn claim(
    disk: &dyn Disk,
    data_dir: &Path,
    node_id: NodeId,
    new_cluster: impl FnOnce() -> io::Result<[u8; 16]>,
) -> Result<Identity, ForeignData> {
    claim_for(disk, data_dir, node_id, &[node_id], None, new_cluster)
}

/// Returns the identity of a clustered node's data. An empty directory gets a new one. `peers` are all nodes of the
/// cluster, including this one, in any order.
///
/// The caller must ensure that an empty directory may be initialized: all nodes have agreed on the cluster id, and
/// none of them had data (failure rule 4).
///
/// # Durability
/// The identity is durable before anything else is written.
/// # Errors
/// If the data cannot be confirmed as this node's, in this cluster. Nothing is changed in that case.
pub fn claim_as_peer(
    disk: &dyn Disk,
    data_dir: &Path,
    node_id: NodeId,
    peers: &[NodeId],
    cluster_id: [u8; 16],
) -> Result<Identity, ForeignData> {
    claim_for(disk, data_dir, node_id, peers, Some(cluster_id), || Ok(cluster_id))
}

fn claim_for(
    disk: &dyn Disk,
    data_dir: &Path,
    node_id: NodeId,
    peers: &[NodeId],
    cluster_id: Option<[u8; 16]>,
    new_cluster: impl FnOnce() -> io::Result<[u8; 16]>,
) -> Result<Identity, ForeignData> {
    let (path, peers) = (data_dir.to_path_buf(), sorted(peers));
    if let Some(found) = Identity::read(disk, data_dir).map_err(ForeignData::Identity)? {
        let is_of_cluster = found.peers == peers && cluster_id.is_none_or(|id| id == found.cluster_id);
        let is_mine = found.node_id == node_id && is_of_cluster;
        return if is_mine {
            Ok(found)
        } else {
            Err(ForeignData::OtherOwner { path, found, expected: node_id, peers })
        };
    }
    let is_there = has_data(disk, data_dir).map_err(|source| ForeignData::Read { path: path.clone(), source })?;
    if is_there {
        return Err(ForeignData::Missing { path });
    }
    let cluster_id = new_cluster().map_err(|source| ForeignData::Read { path, source })?;
    let incarnation = Identity::FIRST_INCARNATION;
    write(disk, data_dir, Identity { cluster_id, node_id, incarnation, peers, state: IdentityState::Made })
}

/// Inspects a clustered node's data directory, which holds nothing, a pending bootstrap or data. An inconsistent directory is
/// rejected. `peers` are the nodes that founded the cluster, or none if they are not to be compared.
///
/// # Errors
/// As [`claim_as_peer`]; also [`ForeignData::JournalMissing`] if the data has been lost.
/// # Source
/// Failure rule 4.
pub fn find_as_peer(
    disk: &dyn Disk,
    data_dir: &Path,
    node_id: NodeId,
    peers: &[NodeId],
) -> Result<Option<Identity>, ForeignData> {
    let path = data_dir.to_path_buf();
    let has_data = has_data(disk, data_dir).map_err(|source| ForeignData::Read { path: path.clone(), source })?;
    let Some(found) = Identity::read(disk, data_dir).map_err(ForeignData::Identity)? else {
        return if has_data { Err(ForeignData::Missing { path }) } else { Ok(None) };
    };
    let peers = sorted(peers);
    let are_other_founders = found.peers != peers && !found.peers.is_empty() && !peers.is_empty();
    if found.node_id != node_id || are_other_founders {
        return Err(ForeignData::OtherOwner { path, found, expected: node_id, peers });
    }
    let read = |source| ForeignData::Read { path: path.clone(), source };
    // A node that rebuilds from peers briefly has no journal.
    let is_whole =
        Journal::exists(disk, data_dir).map_err(read)? || Repairing::is_begun(disk, data_dir).map_err(read)?;
    match found.state {
        // A node requests readmission only when it has no data.
        IdentityState::Asks | IdentityState::NoReplica if has_data => Err(ForeignData::Missing { path }),
        IdentityState::Made if !is_whole => Err(ForeignData::JournalMissing { path, node_id }),
        IdentityState::Asks | IdentityState::Promise | IdentityState::Made | IdentityState::NoReplica => {
            Ok(Some(found))
        }
    }
}

/// Persists a pending bootstrap of this node into a cluster.
///
/// # Durability
/// The pending bootstrap is durable on return.
/// # Errors
/// As [`claim_as_peer`].
/// # Source
/// Failure rule 4.
pub fn persist_bootstrap(
    disk: &dyn Disk,
    data_dir: &Path,
    node_id: NodeId,
    peers: &[NodeId],
    cluster_id: [u8; 16],
) -> Result<Identity, ForeignData> {
    let (peers, incarnation) = (sorted(peers), Identity::FIRST_INCARNATION);
    write(disk, data_dir, Identity { cluster_id, node_id, incarnation, peers, state: IdentityState::Promise })
}

/// Persists a request for readmission under this incarnation. Used when this node has no data but its peers do. `peers` are
/// the founders, or none if they are unknown.
///
/// # Durability
/// The request and its incarnation are durable on return. Another directory requests a different incarnation.
/// # Errors
/// As [`claim_as_peer`].
/// # Source
/// Failure rule 4; docs/internals/readmission.md.
pub fn persist_readmission_request(
    disk: &dyn Disk,
    data_dir: &Path,
    node_id: NodeId,
    peers: &[NodeId],
    (cluster_id, incarnation): ([u8; 16], u32),
) -> Result<Identity, ForeignData> {
    let peers = sorted(peers);
    write(disk, data_dir, Identity { cluster_id, node_id, incarnation, peers, state: IdentityState::Asks })
}

/// The incarnation that a node requests after losing its data. It is higher than any that the peers know of, and randomized so
/// that two empty directories do not pick the same one. The range allows a few hundred successive readmissions.
#[must_use]
pub fn next_incarnation(above: u32, random: u32) -> Option<u32> {
    above.checked_add(1)?.checked_add(random % INCARNATION_RANGE)
}

fn write(disk: &dyn Disk, data_dir: &Path, identity: Identity) -> Result<Identity, ForeignData> {
    identity.write(disk, data_dir).map_err(ForeignData::Identity)?;
    Ok(identity)
}

fn sorted(peers: &[NodeId]) -> Vec<NodeId> {
    let mut peers = peers.to_vec();
    peers.sort_unstable();
    peers
}

fn numbers(peers: &[NodeId]) -> Vec<u16> {
    peers.iter().map(|peer| peer.get()).collect()
}

fn describe_node(node: NodeId, peers: &[NodeId]) -> String {
    if peers == [node] {
        return format!("the single node {node}");
    }
    format!("node {node} of this cluster of nodes {:?}", numbers(peers))
}

const fn remedy(peers: &[NodeId]) -> &'static str {
    match peers {
        [_] => "a node of a cluster also needs peers",
        _ => {
            "if the nodes in peers differ because the cluster is being resized, set join = true; nodes that were \
             restored or started separately cannot be merged"
        }
    }
}

/// Two directories that request readmission at the same time pick the same incarnation once in 16 million times.
const INCARNATION_RANGE: u32 = 1 << 24;

#[cfg(test)]
mod tests {
    use super::{
        ForeignData, claim, claim_as_peer, find_as_peer, next_incarnation, persist_bootstrap,
        persist_readmission_request,
    };
    use mortarmq_storage::{Disk, Identity, MemoryDisk};
    use mortarmq_types::NodeId;
    use std::assert_matches;
    use std::path::Path;

    const DATA_DIR: &str = "/data";

    fn claimed(disk: &MemoryDisk, node_id: u16) -> Result<Identity, ForeignData> {
        claim(disk, Path::new(DATA_DIR), NodeId::new(node_id), || Ok([5; 16]))
    }

    #[test]
    fn rule_4_empty_directory_gets_stable_identity() {
        let disk = MemoryDisk::new();
        let first = claimed(&disk, 3).expect("an empty folder");
        assert_eq!((first.node_id, first.incarnation), (NodeId::new(3), Identity::FIRST_INCARNATION));
        let found = claimed(&disk.after_power_loss(1), 3).expect("its own folder");
        assert_eq!(found, first, "it was durable when it was told");
        let other = claim(&MemoryDisk::new(), Path::new(DATA_DIR), NodeId::new(3), || Ok([6; 16]));
        assert_ne!(other.expect("an empty folder").cluster_id, first.cluster_id);
    }

    #[test]
    fn rule_4_the_data_of_another_node_is_refused() {
        let disk = MemoryDisk::new();
        claimed(&disk, 3).expect("an empty folder");
        let refused = claimed(&disk, 4).expect_err("of node 3").to_string();
        assert!(refused.contains("belongs to node 3") && refused.contains("single node 4"), "{refused}");
        let of_three = Identity { peers: [0, 1, 2].map(NodeId::new).to_vec(), ..claimed(&disk, 3).expect("its own") };
        let (disk, of_three) = (MemoryDisk::new(), Identity { node_id: NodeId::new(1), ..of_three });
        of_three.write(&disk, Path::new(DATA_DIR)).expect("an empty folder");
        assert_matches!(claimed(&disk, 1), Err(ForeignData::OtherOwner { .. }), "a member of a cluster of three");
    }

    #[test]
    fn rule_4_identity_must_match_cluster_and_peers() {
        let disk = MemoryDisk::new();
        let claimed = |node: u16, peers: [u16; 3], cluster: u8| {
            claim_as_peer(&disk, Path::new(DATA_DIR), NodeId::new(node), &peers.map(NodeId::new), [cluster; 16])
        };
        let first = claimed(1, [2, 0, 1], 5).expect("an empty folder");
        assert_eq!(claimed(1, [0, 1, 2], 5).expect("its own folder"), first, "in whatever order they are named");
        for (node, peers, cluster) in [(2, [0, 1, 2], 5), (1, [0, 1, 3], 5), (1, [0, 1, 2], 6)] {
            let refused = claimed(node, peers, cluster).expect_err("another's").to_string();
            assert!(refused.contains(&format!("not to node {node} of this cluster of nodes")), "{refused}");
        }
    }

    #[test]
    fn rule_4_missing_journal_is_rejected() {
        let disk = MemoryDisk::new();
        let (dir, peers) = (Path::new(DATA_DIR), [0, 1, 2].map(NodeId::new));
        let found = || find_as_peer(&disk, dir, NodeId::new(1), &peers);
        assert_eq!(found().expect("empty"), None);
        let mut promised = persist_bootstrap(&disk, dir, NodeId::new(1), &peers, [5; 16]).expect("an empty folder");
        assert_eq!(found().expect("its journal is rightly empty"), Some(promised.clone()));
        promised.fulfil(&disk, dir).expect("promised");
        let refused = found().expect_err("something was durable here").to_string();
        assert!(refused.contains("data is gone") && refused.contains("must not vote"), "{refused}");
    }

    #[test]
    fn rule_4_readmission_request_has_own_incarnation() {
        let disk = MemoryDisk::new();
        let (dir, peers) = (Path::new(DATA_DIR), [0, 1, 2].map(NodeId::new));
        let found = || find_as_peer(&disk, dir, NodeId::new(1), &peers);
        let asks =
            persist_readmission_request(&disk, dir, NodeId::new(1), &peers, ([5; 16], 99)).expect("an empty folder");
        assert_eq!(found().expect("it asks"), Some(asks));
        let again = persist_readmission_request(&disk, dir, NodeId::new(1), &peers, ([5; 16], 100));
        assert_matches!(again, Err(ForeignData::Identity(_)), "another process of this folder");
        disk.create_dir_all(&dir.join("topics")).expect("no crash");
        disk.create_new(&dir.join("topics/something")).expect("no crash");
        assert_matches!(found(), Err(ForeignData::Missing { .. }));
        assert_eq!((next_incarnation(1, 0), next_incarnation(1, 1 << 24 | 5)), (Some(2), Some(7)));
        assert_eq!((next_incarnation(u32::MAX, 0), next_incarnation(u32::MAX - 1, 7)), (None, None));
    }

    #[test]
    fn rule_4_data_without_identity_is_untouched() {
        for dir in ["journal", "checkpoints", "topics"] {
            let disk = MemoryDisk::new();
            let dir = Path::new(DATA_DIR).join(dir);
            disk.create_dir_all(&dir).expect("an empty disk");
            disk.create_new(&dir.join("something")).expect("an empty disk");
            assert_matches!(claimed(&disk, 0), Err(ForeignData::Missing { .. }), "{}", dir.display());
            assert_eq!(disk.list(Path::new(DATA_DIR)).expect("it is there").len(), 1, "nothing was written");
        }
    }

    #[test]
    fn rule_3_corrupt_identity_is_reported_and_kept() {
        let disk = MemoryDisk::new();
        claimed(&disk, 3).expect("an empty folder");
        let file = disk.open(&Path::new(DATA_DIR).join("identity")).expect("it was written");
        file.write_all_at(&[0xFF], 9).expect("no crash");
        let refused = claimed(&disk, 3).expect_err("damaged");
        let text = mortarmq_util::error_chain(&refused);
        assert!(text.contains("/data/identity is damaged at offset"), "{text}");
    }
}
