//! Restores one shard into the data directory of a stopped member, which the placement table has chosen for its recovery.
//!
//! The node's saved tables say what the shard must contain. That cannot change while the shard has no replica.

use std::io;
use std::path::Path;
use std::sync::Arc;

use mortarmq_replica::Membership;
use mortarmq_shard::Overview;
use mortarmq_shard::restore::{Mismatch, rejoining};
use mortarmq_storage::backup::{self, BackupError};
use mortarmq_storage::shard_dirs::delete_tree;
use mortarmq_storage::{Disk, Identity, IdentityState};
use mortarmq_types::ShardId;

use super::{Copier, NewLog, RestoreError, Restored, source_cluster_id};
use crate::api::config::Peer;
use crate::drive::identity::ForeignData;
use crate::drive::replicas::{abandoned_as, last_abandoned, read_tables, replica_dir, set_aside, shard_of_dir};

/// The options of [`restore_shard`].
#[derive(Clone, Copy, Debug)]
pub struct ShardRestore {
    /// A shard other than 0.
    pub shard: ShardId,
    /// Whether the source may have damaged files, and differ from the table by topics that would be lost.
    pub allows_damage: bool,
    /// A random number.
    pub random: u64,
}

/// Restores a shard from a backup, a data directory or a replica's directory into the data directory `target`, which may also be
/// the source. The caller holds their locks.
///
/// # Durability
/// Everything. The replica's identity is written last.
/// # Errors
/// [`RestoreError`]. A partial copy is then deleted.
pub fn restore_shard(
    disk: &Arc<dyn Disk>,
    (source, target): (&Path, &Path),
    options: ShardRestore,
    on_bytes: &mut dyn FnMut(u64),
) -> Result<Restored, RestoreError> {
    let shard = options.shard;
    let (identity, tables) = awaited(&**disk, target, shard)?;
    let source_cluster = source_cluster_id(&**disk, source)?;
    if !tables.catalog.lineage.includes(source_cluster) {
        return Err(RestoreError::OtherCluster(source.into()));
    }

    // The node may have stopped before it could do this.
    let dir = replica_dir(target, shard);
    let failed = |doing, source: io::Error| BackupError::Io { doing, path: dir.clone(), source };
    if let Some(new_name) = abandoned_as(&**disk, target, &identity, (shard, &tables.placement.shards()[&shard])) {
        set_aside(&**disk, target, shard, &new_name).map_err(|error| failed("rename", error))?;
    }
    backup::require_empty(&**disk, &dir)?;

    let node_id = identity.node_id;
    let voter = Peer { node_id, data_incarnation: identity.incarnation }.raft_id();
    let membership = Membership::new(vec![voter], Vec::new());
    let mut copier = Copier { disk, source, target, node_id, membership, on_bytes };
    let copied = copier.copy_any(options).and_then(|log| log.rejoin(&tables, source_cluster, options));

    let restored = copied.inspect_err(|_| _ = delete_tree(&**disk, &dir))?;
    identity.write(&**disk, &dir).map_err(ForeignData::Identity)?;
    Ok(restored)
}

/// The identity of the replica that a node waits for, and the tables that say so.
fn awaited(disk: &dyn Disk, data_dir: &Path, shard: ShardId) -> Result<(Identity, Overview), RestoreError> {
    let not_awaited = || RestoreError::NotAwaited(data_dir.into(), shard);
    let identity = Identity::read(disk, data_dir).map_err(ForeignData::Identity)?;
    let Identity { cluster_id, node_id, .. } = identity.ok_or_else(not_awaited)?;
    let tables = read_tables(disk, data_dir, cluster_id)?.ok_or_else(not_awaited)?;

    let row = tables.placement.shards().get(&shard).filter(|row| row.awaits_restore);
    let incarnation = *row.and_then(|row| row.replicas.get(&node_id)).ok_or_else(not_awaited)?;
    Ok((Identity { cluster_id, node_id, incarnation, peers: vec![node_id], state: IdentityState::Made }, tables))
}

impl Copier<'_> {
    /// Copies the shard from wherever the source has it.
    fn copy_any(&mut self, ShardRestore { shard, allows_damage, .. }: ShardRestore) -> Result<NewLog, RestoreError> {
        if shard_of_dir(self.source) == shard {
            return self.copy_replica(shard, self.source.into());
        }

        let mut copied = self.copy(shard);
        if has_no_state(&copied)
            && let Some(dir) = last_abandoned(&**self.disk, self.source, shard)
        {
            copied = self.copy_replica(shard, dir);
        }

        // Another source without the shard is more likely a mistake than a decision to give it up.
        if !has_no_state(&copied) || self.source != self.target {
            copied
        } else if allows_damage {
            self.copy_checkpoint(shard, self.source, None)
        } else {
            Err(RestoreError::Incomplete(vec![format!("the source has no complete replica of shard {shard}")]))
        }
    }
}

const fn has_no_state(copied: &Result<NewLog, RestoreError>) -> bool {
    matches!(
        copied,
        Err(RestoreError::Shards(Mismatch::Missing(_)) | RestoreError::NoData(_) | RestoreError::CatchingUp(_))
    )
}

impl NewLog {
    /// Ends the log with the commands that fit it to the tables.
    fn rejoin(
        mut self,
        tables: &Overview,
        source_cluster: [u8; 16],
        options: ShardRestore,
    ) -> Result<Restored, RestoreError> {
        let plan = rejoining(self.shard.clone(), options.shard, tables, options.random).expect("it is awaited");

        self.damaged.extend(plan.missing.iter().map(|name| format!("topic or exchange {name} is missing")));
        for (id, topic) in &self.shard.state().topics {
            if tables.catalog.lineage.has_undone_topic(source_cluster, *id) {
                self.damaged.push(format!("topic {} is newer than the restored shard 0, which lacks it", topic.name));
            }
        }
        if !self.damaged.is_empty() && !options.allows_damage {
            return Err(RestoreError::Incomplete(self.damaged));
        }

        let batches: Vec<_> = plan.commands.into_iter().map(|command| vec![command]).collect();
        Ok(Restored { left_out: plan.left_out, ..self.finish(options.shard, &batches)? })
    }
}
