//! A node's replicas of shards other than 0, and its saved copy of the table that lists them.
//!
//! Each replica has a directory `shards/ID` with its own identity. It draws an incarnation, has that registered in the placement
//! table, and only then starts. A directory that was lost therefore returns as a new member, and never as a voter with an empty
//! log (failure rule 4).
//!
//! The file `tables` is a [`SealedFile`] with the magic `MMQO`. Its body is the cluster id (16 bytes) and an encoded overview.

use std::io;
use std::path::{Path, PathBuf};

use mortarmq_shard::Overview;
use mortarmq_shard::overview::Changes;
use mortarmq_shard::placement::ShardRow;
use mortarmq_storage::shard_dirs::{SHARDS_DIR, delete_tree};
pub use mortarmq_storage::shard_dirs::{replica_dir, stored_replicas};
use mortarmq_storage::{Disk, IDENTITY_FILE, Identity, IdentityError, IdentityState, SealedFile, SealedFileError};
use mortarmq_types::ShardId;

use super::identity::{ForeignData, find_as_peer, next_incarnation, persist_readmission_request};
use crate::api::config::NodeConfig;
use crate::node::Node;

/// What a node does next about a replica that the table wants on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaStep {
    /// Pass this incarnation to [`Host::handle_new_replica`](crate::Host::handle_new_replica), and wait for the table.
    Register(u32),
    /// Recover and run it.
    Start(Identity),
    /// The table has retired its incarnation or has a later one, so the directory is an old copy and must not be used.
    Replaced,
    /// A recovery has abandoned it, and it has yet to be [set aside](set_aside).
    Abandoned,
    /// The shard is being recovered on this node, and an operator has yet to restore it.
    AwaitRestore,
}

/// The shard whose replica has this directory.
pub(super) fn shard_of_dir(dir: &Path) -> ShardId {
    let name = dir.file_name().filter(|_| dir.parent().is_some_and(|parent| parent.ends_with(SHARDS_DIR)));
    name.and_then(|name| name.to_str()?.split(ABANDONED).next()?.parse().ok()).map_or(ShardId::ZERO, ShardId::new)
}

/// Takes the next step toward running a replica. `node` is the identity of the data directory.
///
/// # Durability
/// An incarnation is durable before it is returned.
/// # Errors
/// If the directory holds something else, has lost its journal, or cannot be written.
pub fn prepare_replica(
    disk: &dyn Disk,
    data_dir: &Path,
    node: &Identity,
    (shard, row): (ShardId, &ShardRow),
    random: u32,
) -> Result<ReplicaStep, ForeignData> {
    let dir = replica_dir(data_dir, shard);
    if row.awaits_restore && matches!(Identity::read(disk, &dir), Ok(None)) {
        return Ok(ReplicaStep::AwaitRestore);
    }

    let registered = row.latest_incarnation(node.node_id);
    let exhausted = ForeignData::Identity(IdentityError::Invalid { what: "no incarnation numbers are left" });
    let next = next_incarnation(registered, random).ok_or(exhausted);

    let mut identity = match find_as_peer(disk, &dir, node.node_id, &[])? {
        Some(found) if found.cluster_id != node.cluster_id => {
            return Err(ForeignData::OtherOwner { path: dir, found, expected: node.node_id, peers: Vec::new() });
        }
        Some(found) if found.incarnation < row.recovered_as => return Ok(ReplicaStep::Abandoned),
        Some(found) => found,
        None => {
            let identity = persist_readmission_request(disk, &dir, node.node_id, &[], (node.cluster_id, next?))?;
            return Ok(ReplicaStep::Register(identity.incarnation));
        }
    };

    match identity.state {
        IdentityState::Asks if identity.incarnation > registered => Ok(ReplicaStep::Register(identity.incarnation)),
        IdentityState::Asks if row.replicas.get(&node.node_id) != Some(&identity.incarnation) => {
            identity.ask_as(disk, &dir, next?).map_err(ForeignData::Identity)?;
            Ok(ReplicaStep::Register(identity.incarnation))
        }
        IdentityState::Asks => {
            // This makes the name of `shards` durable.
            disk.sync_dir(data_dir).map_err(|source| ForeignData::Read { path: data_dir.to_path_buf(), source })?;

            let is_founder = row.founder == Some((node.node_id, identity.incarnation));
            let admitted = if is_founder { identity.admit_as_founder(disk, &dir) } else { identity.admit(disk, &dir) };
            admitted.map(|()| ReplicaStep::Start(identity)).map_err(ForeignData::Identity)
        }
        _ if identity.incarnation < registered || row.retired.get(&node.node_id) == Some(&identity.incarnation) => {
            Ok(ReplicaStep::Replaced)
        }
        _ => Ok(ReplicaStep::Start(identity)),
    }
}

/// Whether a node has a directory of a shard that its replica has left for good. It must be deleted before anything else is done.
#[must_use]
pub fn is_retired(disk: &dyn Disk, data_dir: &Path, node: &Identity, (shard, row): (ShardId, &ShardRow)) -> bool {
    let Some(&retired) = row.retired.get(&node.node_id) else { return false };

    // One that the table never registered has no data.
    let is_unused = |found: &Identity| found.state == IdentityState::Asks && !row.replicas.contains_key(&node.node_id);
    own_identity(disk, data_dir, node, shard).is_some_and(|found| found.incarnation <= retired || is_unused(&found))
}

/// The name under which to [keep](set_aside) a node's directory of a shard, if a recovery has abandoned that replica. It may hold
/// confirmed messages that no other has, so this takes precedence over [`is_retired`].
#[must_use]
pub fn abandoned_as(
    disk: &dyn Disk,
    data_dir: &Path,
    node: &Identity,
    (shard, row): (ShardId, &ShardRow),
) -> Option<PathBuf> {
    if row.recovered_as == 0 {
        return None;
    }

    let Identity { incarnation, state, .. } = own_identity(disk, data_dir, node, shard)?;
    let is_abandoned = incarnation < row.recovered_as || (row.awaits_restore && state == IdentityState::Asks);
    is_abandoned.then(|| data_dir.join(SHARDS_DIR).join(format!("{shard}{ABANDONED}{incarnation}")))
}

/// Renames the directory of an [abandoned](abandoned_as) replica, which must not be running.
///
/// # Durability
/// The new name.
/// # Errors
/// Disk errors.
pub fn set_aside(disk: &dyn Disk, data_dir: &Path, shard: ShardId, new_name: &Path) -> io::Result<()> {
    disk.rename(&replica_dir(data_dir, shard), new_name)?;
    disk.sync_dir(&data_dir.join(SHARDS_DIR))
}

/// The newest directory of a shard that a node has set aside.
pub(super) fn last_abandoned(disk: &dyn Disk, data_dir: &Path, shard: ShardId) -> Option<PathBuf> {
    let dir = data_dir.join(SHARDS_DIR);
    let prefix = format!("{shard}{ABANDONED}");

    let names = disk.list(&dir).ok()?;
    let incarnation = names.iter().filter_map(|name| name.strip_prefix(&prefix)?.parse::<u32>().ok()).max()?;
    Some(dir.join(format!("{prefix}{incarnation}")))
}

fn own_identity(disk: &dyn Disk, data_dir: &Path, node: &Identity, shard: ShardId) -> Option<Identity> {
    let found = Identity::read(disk, &replica_dir(data_dir, shard)).ok()??;
    ((found.cluster_id, found.node_id) == (node.cluster_id, node.node_id)).then_some(found)
}

/// Deletes the directory of a [retired](is_retired) replica, which must not be running.
///
/// # Durability
/// The identity is deleted last, so after a crash the directory is still retired, or empty.
/// # Errors
/// Disk errors.
pub fn delete_replica(disk: &dyn Disk, data_dir: &Path, shard: ShardId) -> io::Result<()> {
    let dir = replica_dir(data_dir, shard);
    for name in disk.list(&dir)?.into_iter().filter(|name| name != IDENTITY_FILE) {
        delete_tree(disk, &dir.join(name))?;
    }

    disk.sync_dir(&dir)?;
    delete_tree(disk, &dir)?;
    disk.sync_dir(&data_dir.join(SHARDS_DIR))
}

impl NodeConfig {
    /// Turns a node's configuration into that of its replica of a shard other than 0, which has this many replicas.
    pub fn set_replica(&mut self, shard: ShardId, identity: &Identity, replicas: usize) {
        self.set_identity(identity, &Default::default());
        self.shard = shard;
        self.listed_nodes = Some(replicas);

        // The lineage and the defaults come from shard 0.
        self.cluster_id = None;
        self.initial = mortarmq_shard::Defaults::BUILD;
        self.initial_set.clear();
    }
}

/// Reads the tables that [`write_tables`] has saved; `None` if there are none, or they are of another cluster.
///
/// # Errors
/// If the file is damaged or cannot be read.
pub fn read_tables(
    disk: &dyn Disk,
    data_dir: &Path,
    cluster_id: [u8; 16],
) -> Result<Option<Overview>, SealedFileError> {
    let found = TABLES.read(disk, data_dir, |body| {
        let (id, changes) = body.split_first_chunk::<16>()?;
        Some((*id, Changes::decode(changes)?))
    })?;

    Ok(found.filter(|(id, _)| *id == cluster_id).map(|(_, changes)| {
        let mut tables = Overview::default();
        tables.apply(changes);
        tables
    }))
}

/// The tables for a host to start from: those in the node's replica of shard 0 or the saved ones, whichever are newer.
#[must_use]
pub fn first_tables(replica: Option<&Node>, saved: Option<Overview>) -> Option<Overview> {
    let applied = replica.map(Node::overview).filter(|applied| applied.placement.is_in_use());
    let saved = saved.filter(|saved| applied.as_ref().is_none_or(|applied| applied.version < saved.version));

    // Saved tables lack the listings, so they cannot be the base of any changes.
    saved.map(|saved| Overview { version: 0, ..saved }).or(applied)
}

/// Saves the [tables](Overview::tables) of shard 0, so that the node finds the other shards while that one is down.
///
/// # Durability
/// The file and its name.
/// # Errors
/// Disk errors.
pub fn write_tables(
    disk: &dyn Disk,
    data_dir: &Path,
    cluster_id: [u8; 16],
    overview: &Overview,
) -> Result<(), SealedFileError> {
    let changes = overview.tables().changes_since(&Overview::default());
    TABLES.write(disk, data_dir, &[&cluster_id[..], &changes.encode()].concat())
}

const ABANDONED: &str = ".abandoned-";
pub(super) const TABLES_FILE: &str = "tables";
const TABLES: SealedFile = SealedFile { name: TABLES_FILE, magic: *b"MMQO" };
