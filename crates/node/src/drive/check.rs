//! The read-only first pass of recovery, which decides whether a data directory is complete.
//!
//! Recovery truncates the partition files before it replays the journal. It would thereby destroy the evidence of a lost
//! journal end, and the last copy of those messages. So the journal is first replayed without writing anything. `verify` runs the
//! same pass.
//!
//! # Source
//! P10; failure rules 3 and 4.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use mortarmq_calls::PEERS_MAX;
use mortarmq_replica::RecoveryError;
use mortarmq_shard::ledger::LedgerEvent;
use mortarmq_shard::link_event::LinkEvent;
use mortarmq_storage::checkpoint::{CHECKPOINTS_DIR, peek_checkpoint};
use mortarmq_storage::journal::Scanned;
use mortarmq_storage::segment::last_applied;
use mortarmq_storage::{
    Covered, Disk, Finding, Identity, Journal, JournalError, LoadedCheckpoint, Repairing, Summary, VerifyError, backup,
};
use mortarmq_types::{CommitIndex, ShardId};
use mortarmq_util::error_chain;

use super::identity::{ForeignData, find_as_peer};
use super::nodes_file::{NODES_FILE, read_nodes};
use super::recover::{RecoverError, stop};
use super::replicas::{TABLES_FILE, read_tables, replica_dir, shard_of_dir, stored_replicas};
use crate::api::config::{NodeConfig, Now};
use crate::api::error::NodeError;
use crate::node::recovery::NodeRecovery;

/// Reads every file of a data directory or a backup, and calls `on_finding` for each problem. Nothing is changed. If there is no
/// damage, the node that owns the directory can start with it, or the backup can be restored.
///
/// # Errors
/// As [`mortarmq_storage::verify`].
pub fn verify(disk: &dyn Disk, data_dir: &Path, on_finding: &mut dyn FnMut(Finding)) -> Result<Summary, VerifyError> {
    if backup::is_backup(disk, data_dir) {
        return Ok(backup::verify(disk, data_dir, on_finding));
    }
    let mut summary = mortarmq_storage::verify_replica(disk, data_dir, shard_of_dir(data_dir), on_finding)?;
    let nodes = read_nodes(disk, data_dir, [0; 16]).err();
    let tables = read_tables(disk, data_dir, [0; 16]).err();
    for (name, error) in [(NODES_FILE, nodes), (TABLES_FILE, tables)] {
        let Some(error) = error else { continue };
        let what = format!("{}; the node writes it again from its log", error_chain(&error));
        on_finding(Finding { path: data_dir.join(name), offset: 0, what, is_damage: false, at: None });
        summary.notes += 1;
    }
    // The startup check stops at the first damage, which would be reported twice.
    if summary.damages == 0
        && let Err(error) = check_as_owner(disk, data_dir)
    {
        let (path, offset) = match error.downcast_ref() {
            Some(RecoverError::EndLost { path, offset, .. }) => (path.as_path(), *offset),
            Some(
                RecoverError::StartLost { path }
                | RecoverError::Journal(JournalError::Missing { path } | JournalError::Corrupt { path, .. }),
            ) => (path.as_path(), 0),
            _ => (data_dir, 0),
        };
        summary.damages += 1;
        on_finding(Finding { path: path.to_path_buf(), offset, what: error_chain(&*error), is_damage: true, at: None });
    }

    let mut missing = registered_replicas(disk, data_dir).unwrap_or_default();
    for shard in stored_replicas(disk, data_dir) {
        let Summary { files, bytes, damages, notes } = match verify(disk, &replica_dir(data_dir, shard), on_finding) {
            // A crash can leave an empty directory, while a replica is created or deleted.
            Err(VerifyError::NoData { .. }) => continue,
            other => other?,
        };
        missing.remove(&shard);
        summary.files += files;
        summary.bytes += bytes;
        summary.damages += damages;
        summary.notes += notes;
    }

    for shard in missing {
        let what = format!("this node's replica of shard {shard} is missing");
        on_finding(Finding { path: replica_dir(data_dir, shard), offset: 0, what, is_damage: true, at: None });
        summary.damages += 1;
    }
    Ok(summary)
}

/// The further shards that a node's saved tables expect it to store; `None` without a readable identity and tables.
fn registered_replicas(disk: &dyn Disk, data_dir: &Path) -> Option<BTreeSet<ShardId>> {
    let Identity { cluster_id, node_id, .. } = Identity::read(disk, data_dir).ok()??;
    let tables = read_tables(disk, data_dir, cluster_id).ok()??;

    let stored = tables.placement.shards().iter().filter(|(_, row)| {
        let is_registered = row.replicas.get(&node_id).is_some_and(|incarnation| *incarnation > 0);
        is_registered && !row.awaits_restore && !row.leaving.contains_key(&node_id)
    });
    Some(stored.map(|(shard, _)| *shard).collect())
}

/// Runs the startup checks for the node that the identity file names.
fn check_as_owner(disk: &dyn Disk, data_dir: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let Some(identity) = Identity::read(disk, data_dir)? else {
        let has_data = mortarmq_storage::has_data(disk, data_dir)?;
        return if has_data { Err(ForeignData::Missing { path: data_dir.to_path_buf() }.into()) } else { Ok(()) };
    };
    if identity.peers.len() != 1 {
        find_as_peer(disk, data_dir, identity.node_id, &identity.peers)?;
    }
    let config = config_of(disk, data_dir, &identity);
    match Repairing::read(disk, data_dir)? {
        Some(rebuild) if !rebuild.is_over(disk, data_dir)? => Ok(()),
        Some(_) | None => Ok(check(disk, data_dir, config).map(drop)?),
    }
}

/// A configuration with which the owner of a data directory can read it.
pub(super) fn config_of(disk: &dyn Disk, data_dir: &Path, identity: &Identity) -> NodeConfig {
    let mut config = NodeConfig::new(identity.node_id, [0; 16], 0);
    let table = read_nodes(disk, data_dir, identity.cluster_id).ok().flatten();
    match shard_of_dir(data_dir) {
        ShardId::ZERO => config.set_identity(identity, &table.unwrap_or_default()),
        shard => config.set_replica(shard, identity, PEERS_MAX),
    }
    config
}

/// Checks that the checkpoint, the journal and the partition files belong together. Returns the last command that the
/// partition files prove to be committed.
///
/// # Errors
/// If a node cannot be built from the data. Nothing is changed.
pub(super) fn check(disk: &dyn Disk, data_dir: &Path, config: NodeConfig) -> Result<CommitIndex, RecoverError> {
    let checkpoint = peek_checkpoint(disk, data_dir).map_err(RecoverError::Checkpoint)?;
    if let Some((loaded, is_installing)) = &checkpoint {
        loaded.files.check_on(disk, data_dir, *is_installing).map_err(RecoverError::Checkpoint)?;
    }
    check_log(disk, data_dir, config, checkpoint)
}

/// As [`check`], but partition files may be missing or damaged. `checkpoint` is the result of [`peek_checkpoint`].
pub(super) fn check_log(
    disk: &dyn Disk,
    data_dir: &Path,
    config: NodeConfig,
    checkpoint: Option<(LoadedCheckpoint, bool)>,
) -> Result<CommitIndex, RecoverError> {
    let (loaded, is_installing) = checkpoint.unzip();
    let is_installing = is_installing == Some(true);
    let covered = loaded.as_ref().map(|loaded| Covered { log_index: loaded.meta.log_index });
    let listed = loaded.as_ref().map_or(&[][..], |loaded| loaded.files.list());
    let applied = last_applied(disk, data_dir, listed, &command_of).map_err(RecoverError::Topics)?;
    let shard = config.shard;
    let mut recovery = match loaded {
        Some(loaded) => NodeRecovery::from_loaded(config, loaded),
        None => NodeRecovery::new(config),
    }
    .map_err(RecoverError::Node)?;
    let before_oldest = Journal::file_before_oldest(disk, data_dir)
        .map_err(|source| RecoverError::DataDir { path: data_dir.to_path_buf(), source })?;
    if let (None, Some(path)) = (covered, &before_oldest) {
        return Err(RecoverError::StartLost { path: path.clone() });
    }
    let start_lost = || RecoverError::StartLost { path: before_oldest.unwrap_or_else(|| checkpoints(data_dir)) };
    let mut is_gap = false;
    let scanned = Journal::scan(disk, data_dir, shard, covered, &mut |batch| {
        recovery.handle_segments_written();
        let replayed = recovery.handle_batch(batch);
        is_gap = replayed.as_ref().is_err_and(is_start_lost);
        replayed.map(drop).map_err(|error| stop(&error))
    });
    if is_gap {
        return Err(start_lost());
    }
    let Some(Scanned { membership, path, offset }) = scanned.map_err(RecoverError::Journal)? else {
        return match applied.filter(|_| !is_installing) {
            Some((_, proof)) => Err(RecoverError::EndLost { path: data_dir.join("journal"), offset: 0, proof }),
            None => Ok(CommitIndex::ZERO),
        };
    };
    recovery.check_journal(&membership).map_err(RecoverError::Node)?;
    if is_installing {
        recovery.begin_at_checkpoint(Now::default()).map_err(RecoverError::Node)?;
    }
    if let Some((command, _)) = applied.as_ref().filter(|(command, _)| *command > recovery.last_command()) {
        // A move raises the commit index by more than the number of its commands.
        recovery.commit_through(*command).map_err(RecoverError::Node)?;
    }
    let last_command = recovery.last_command();
    match (recovery.check_end(), applied) {
        (Err(NodeError::Recovery(RecoveryError::EndsBeforeCheckpoint { .. })), _) => {
            Err(RecoverError::EndLost { path, offset, proof: checkpoints(data_dir) })
        }
        (Err(error), _) if is_start_lost(&error) => Err(start_lost()),
        (Err(error), _) => Err(RecoverError::Node(error)),
        (Ok(()), Some((command, proof))) if command > last_command => {
            Err(RecoverError::EndLost { path, offset, proof })
        }
        (Ok(()), applied) => Ok(applied.map_or(CommitIndex::ZERO, |(command, _)| command)),
    }
}

/// Whether the error means that entries between the checkpoint and the journal are missing.
fn is_start_lost(error: &NodeError) -> bool {
    matches!(error, NodeError::Recovery(RecoveryError::Gap { .. } | RecoveryError::CommitAhead { .. }))
}

/// The command that wrote a ledger event.
fn command_of(payload: &[u8]) -> Option<CommitIndex> {
    match LinkEvent::decode(payload).ok()? {
        Some(event) => Some(event.commit_index),
        None => Some(LedgerEvent::decode(Bytes::copy_from_slice(payload)).ok()?.commit_index),
    }
}

fn checkpoints(data_dir: &Path) -> PathBuf {
    data_dir.join(CHECKPOINTS_DIR)
}
