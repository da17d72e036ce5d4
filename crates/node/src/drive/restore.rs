//! Restore: builds the data directory of a new single-node cluster from a backup, or from the directory of a stopped node.
//!
//! The new directory gets a copy of the checkpoint under its own membership. Its journal holds the commands that the source has
//! beyond that, and then [`Command::Restored`]. The first start replays them like any journal. Further shards are copied in the same
//! way, and [`mortarmq_shard::restore`] provides the end of all journals.
//!
//! # Invariants
//! 1. The source is only read, and the target is written only if it is empty.
//! 2. The identity of shard 0 is written last, so no node starts with an incomplete restore.

mod one_shard;

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use mortarmq_replica::{Entry, EntryKind, Membership, Replica};
pub use mortarmq_shard::restore::Extent;
use mortarmq_shard::restore::{Cut, Mismatch, batch_after, closing_commands};
use mortarmq_shard::{Command, Shard};
use mortarmq_storage::backup::{self, BackupError};
use mortarmq_storage::checkpoint::peek_checkpoint;
use mortarmq_storage::segment::DamagedFile;
use mortarmq_storage::{
    Covered, Disk, Finding, HardState, Identity, IdentityState, Journal, JournalBatch, JournalOptions,
    LoadedCheckpoint, Quarantined, Repairing, SealedFileError, create_dir_durable,
};
use mortarmq_types::{CommitIndex, Epoch, NodeId, ShardId, WallTime};

pub use self::one_shard::{ShardRestore, restore_shard};
use super::check::{check_log, config_of};
use super::identity::ForeignData;
use super::recover::{RecoverError, stop};
use super::replicas::{replica_dir, shard_of_dir, stored_replicas};
use crate::api::config::{NodeConfig, Peer};
use crate::api::error::NodeError;
use crate::envelope::key_and_size;
use crate::tasks::apply_version::check_supported;
use crate::write::journal_queue::{from_journal, to_journal};
use crate::write::open_batch::BATCH_MAX_BYTES;

/// The result of a restore for one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    pub shard: ShardId,
    /// The last command that the source contains.
    pub commit_index: CommitIndex,
    /// The epoch of the source's last log entry. Of several nodes, the one with the highest has every confirmed command that any of
    /// them has; `commit_index` breaks a tie.
    pub epoch: Epoch,
    /// The leader's wall clock at that command.
    pub written_at: WallTime,
    /// The number of topics.
    pub topics: u64,
    /// A line for each partition file that was damaged or missing, whose lost messages are held as unreadable. In the restore of
    /// one shard, also for each topic that the source lacks.
    pub damaged: Vec<String>,
    /// In the restore of one shard: the source's topics and exchanges that were deleted since, or live in another shard.
    pub left_out: Vec<String>,
}

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The source is a damaged or incomplete backup. Nothing was written.
    #[error("cannot restore {}: {}", .0.path.display(), .0.what)]
    Damaged(Finding),
    /// The source holds neither a backup nor a node's data.
    #[error("{} holds neither a backup nor the data of a node", .0.display())]
    NoData(PathBuf),
    /// The source's node was replacing its data with a leader's when it stopped.
    #[error("{} is incomplete: its node was fetching or installing a snapshot when it stopped", .0.display())]
    CatchingUp(PathBuf),
    /// The source has only shards other than 0.
    #[error("{} lacks shard 0, without which no other shard can be restored", .0.display())]
    FurtherShard(PathBuf),
    /// The directory of a further shard does not belong to the source's shard 0.
    #[error("{} belongs to another cluster", .0.display())]
    OtherCluster(PathBuf),
    /// The target is not the node on which a shard is being recovered.
    #[error("{} is not the data directory of a node that waits for shard {}", .0.display(), .1)]
    NotAwaited(PathBuf, ShardId),
    /// The source of one shard has these gaps, of which there is at least one.
    #[error("the restore would lose data: {}{}", .0[0], if .0.len() > 1 { format!(", and {} more", .0.len() - 1) } else { String::new() })]
    Incomplete(Vec<String>),
    /// The source's shards do not make a whole cluster.
    #[error(transparent)]
    Shards(#[from] Mismatch),
    /// The target is not empty, or a file cannot be copied.
    #[error(transparent)]
    Files(#[from] BackupError),
    /// An identity file cannot be read or written.
    #[error(transparent)]
    Identity(#[from] ForeignData),
    /// The target's copy of the placement table cannot be read.
    #[error(transparent)]
    Tables(#[from] SealedFileError),
    /// The source's checkpoint or journal cannot be used, or the new journal cannot be written.
    #[error(transparent)]
    Log(#[from] RecoverError),
}

/// The options of [`restore`].
#[derive(Clone, Copy, Debug)]
pub struct ClusterRestore {
    /// The only node of the new cluster.
    pub node_id: NodeId,
    /// The new cluster's id.
    pub cluster_id: [u8; 16],
    /// The shards to restore.
    pub extent: Extent,
    /// Whether the source may be a backup whose files were damaged after it was taken.
    pub allows_damage: bool,
}

/// Restores `source` into `target`, as a new cluster. `on_bytes` reports each copied file. The caller holds the locks of both
/// directories.
///
/// Of a node's journal, even the entries that it does not know to be committed are restored: a lost majority may have confirmed
/// them (P1).
///
/// # Durability
/// Everything.
/// # Errors
/// [`RestoreError`]. If the target is no longer empty afterwards, no node starts with it.
pub fn restore(
    disk: &Arc<dyn Disk>,
    (source, target): (&Path, &Path),
    ClusterRestore { node_id, cluster_id, extent, allows_damage }: ClusterRestore,
    on_bytes: &mut dyn FnMut(u64),
) -> Result<Vec<Restored>, RestoreError> {
    if !allows_damage {
        require_intact(&**disk, source)?;
    }
    backup::require_empty(&**disk, target)?;
    let has_no_replica =
        matches!(Identity::read(&**disk, source), Ok(Some(Identity { state: IdentityState::NoReplica, .. })));
    if has_no_replica || (shard_of_dir(source) != ShardId::ZERO && !backup::is_backup(&**disk, source)) {
        return Err(RestoreError::FurtherShard(source.into()));
    }

    let incarnation = Identity::FIRST_INCARNATION;
    let membership = Membership::new(vec![Peer { node_id, data_incarnation: incarnation }.raft_id()], Vec::new());
    let mut copier = Copier { disk, source, target, node_id, membership, on_bytes };
    let mut logs = BTreeMap::from([(ShardId::ZERO, copier.copy(ShardId::ZERO)?)]);
    let mut states = BTreeMap::new();
    for shard in Cut::of(logs[&ShardId::ZERO].shard.state()).further_shards() {
        if extent == Extent::Whole {
            logs.insert(shard, copier.copy(shard)?);
        } else if backup::is_backup(&**disk, source) {
            states.insert(shard, state_of(Some(&copier.load_saved(shard)?))?);
        }
    }
    states.extend(logs.iter().map(|(id, log)| (*id, log.shard.clone())));

    let mut batches = closing_batches(states, node_id, [source_cluster_id(&**disk, source)?, cluster_id], extent)?;
    let identity = Identity { cluster_id, node_id, incarnation, peers: vec![node_id], state: IdentityState::Made };
    let mut restored = Vec::new();
    for (shard, log) in logs.into_iter().rev() {
        restored.push(log.finish(shard, &batches.remove(&shard).unwrap_or_default())?);
        identity.write(&**disk, &replica_dir(target, shard)).map_err(ForeignData::Identity)?;
    }

    restored.reverse();
    Ok(restored)
}

/// Checks that a source is no backup whose files were damaged after it was taken.
fn require_intact(disk: &dyn Disk, source: &Path) -> Result<(), RestoreError> {
    let mut damage = None;
    if backup::is_backup(disk, source) {
        backup::verify(disk, source, &mut |finding| {
            if !backup::was_saved_damaged(disk, &finding.path) {
                damage.get_or_insert(finding);
            }
        });
    }
    damage.map_or(Ok(()), |finding| Err(RestoreError::Damaged(finding)))
}

/// The batches that end the log of each shard.
fn closing_batches(
    shards: BTreeMap<ShardId, Shard>,
    node_id: NodeId,
    [source_id, new_id]: [[u8; 16]; 2],
    extent: Extent,
) -> Result<BTreeMap<ShardId, Vec<Vec<Command>>>, Mismatch> {
    if !shards[&ShardId::ZERO].state().is_sharded() {
        let upgrade = Command::RaiseApplyVersion { version: Command::SetClusterId(new_id).apply_version() };
        let batch = vec![upgrade, Command::SetClusterId(source_id), Command::SetClusterId(new_id), Command::Restored];
        return Ok(BTreeMap::from([(ShardId::ZERO, vec![batch])]));
    }

    let commands = closing_commands(shards, (node_id, Identity::FIRST_INCARNATION), new_id, extent)?;
    Ok(commands.into_iter().map(|(id, list)| (id, list.into_iter().map(|command| vec![command]).collect())).collect())
}

/// Copies shards from the source to the target.
struct Copier<'a> {
    disk: &'a Arc<dyn Disk>,
    source: &'a Path,
    target: &'a Path,
    node_id: NodeId,
    membership: Membership,
    on_bytes: &'a mut dyn FnMut(u64),
}

impl Copier<'_> {
    fn copy(&mut self, shard: ShardId) -> Result<NewLog, RestoreError> {
        let disk = &**self.disk;
        if backup::is_backup(disk, self.source) {
            let loaded = self.load_saved(shard)?;
            return self.copy_checkpoint(shard, &replica_dir(self.source, shard), Some(&loaded));
        }
        if shard != ShardId::ZERO && !stored_replicas(disk, self.source).contains(&shard) {
            return Err(Mismatch::Missing(shard).into());
        }

        self.copy_replica(shard, replica_dir(self.source, shard))
    }

    fn load_saved(&self, shard: ShardId) -> Result<LoadedCheckpoint, RestoreError> {
        let saved = backup::require_manifest(&**self.disk, self.source)?.shards().find(|saved| saved.shard == shard);
        Ok(backup::load_shard(&**self.disk, self.source, saved.ok_or(Mismatch::Missing(shard))?)?)
    }

    fn copy_replica(&mut self, shard: ShardId, dir: PathBuf) -> Result<NewLog, RestoreError> {
        let disk = &**self.disk;
        let quarantined = Quarantined { disk, data_dir: &dir };
        let source_disk = log_disk(&quarantined)?;
        let (loaded, owner) = open_source(source_disk, &dir)?;
        if source_cluster_id(disk, &dir)? != source_cluster_id(disk, self.source)? {
            return Err(RestoreError::OtherCluster(dir));
        }

        let mut log = self.copy_checkpoint(shard, &dir, loaded.as_ref())?;
        log.copy_journal(source_disk, &dir, &owner, loaded.as_ref())?;
        Ok(log)
    }

    /// Copies a shard's checkpoint, if it has one, and starts the journal after it.
    fn copy_checkpoint(
        &mut self,
        id: ShardId,
        source: &Path,
        loaded: Option<&LoadedCheckpoint>,
    ) -> Result<NewLog, RestoreError> {
        let shard = state_of(loaded)?;
        check_supported(&NodeConfig::new(self.node_id, [0; 16], 0), &shard).map_err(RecoverError::Node)?;

        let target = replica_dir(self.target, id);
        if id != ShardId::ZERO {
            let created = create_dir_durable(&**self.disk, &target);
            created.map_err(|source| BackupError::Io { doing: "create", path: target.clone(), source })?;
        }

        let mut damaged = Vec::new();
        if let Some(mut copy) = loaded.cloned() {
            copy.meta.membership = self.membership.encode();
            let files = backup::copy_checkpoint(&**self.disk, (source, &target), &copy, key_and_size, self.on_bytes)?;
            damaged = describe_damage(source, &files, &copy.snapshot);
        }
        Ok(NewLog { damaged, ..NewLog::create(self.disk, &target, id, &self.membership, shard, loaded)? })
    }
}

fn state_of(checkpoint: Option<&LoadedCheckpoint>) -> Result<Shard, RecoverError> {
    let Some(loaded) = checkpoint else { return Ok(Shard::default()) };
    Shard::from_snapshot(loaded.snapshot.clone()).map_err(|error| RecoverError::Node(NodeError::Snapshot(error)))
}

/// Describes each damaged file under `dir` in a line, with the name that its topic has in the checkpoint's `snapshot`.
#[must_use]
pub fn describe_damage(dir: &Path, files: &[DamagedFile], snapshot: &Bytes) -> Vec<String> {
    let shard = LazyCell::new(|| Shard::from_snapshot(snapshot.clone()).unwrap_or_default());
    let describe = |DamagedFile { path, topic, partition, loss }: &DamagedFile| {
        let name = shard.state().topics.get(topic).map_or_else(|| topic.to_hex(), |found| found.name.to_string());
        format!("{} (topic {name}, partition {partition}) is damaged or missing: {loss}", dir.join(path).display())
    };
    files.iter().map(describe).collect()
}

/// Chooses the disk from which to read the source's checkpoint and journal. A cluster node that starts without a partition file
/// quarantines both although they are intact, and then waits for peers that may never return.
fn log_disk<'a>(quarantined: &'a Quarantined<'_>) -> Result<&'a dyn Disk, RestoreError> {
    let Quarantined { disk, data_dir } = *quarantined;
    let Some(rebuild) = Repairing::read(disk, data_dir).map_err(RecoverError::Repairing)? else { return Ok(disk) };

    let has_installed = rebuild.is_over(disk, data_dir).map_err(RecoverError::Repairing)?;
    if rebuild.is_set_aside && !has_installed && matches!(open_source(quarantined, data_dir), Ok((Some(_), _))) {
        return Ok(quarantined);
    }
    Err(RestoreError::CatchingUp(data_dir.into()))
}

/// Checks the directory of a replica. Returns its checkpoint and its configuration.
fn open_source(disk: &dyn Disk, source: &Path) -> Result<(Option<LoadedCheckpoint>, NodeConfig), RestoreError> {
    let unreadable = |error| RecoverError::DataDir { path: source.into(), source: error };
    let identity = Identity::read(disk, source).map_err(ForeignData::Identity)?;
    let has_data = mortarmq_storage::has_data(disk, source).map_err(unreadable)?;
    let owner = match identity {
        _ if !has_data => return Err(RestoreError::NoData(source.into())),
        None => return Err(ForeignData::Missing { path: source.into() }.into()),
        Some(identity) => config_of(disk, source, &identity),
    };
    let (loaded, is_installing) = peek_checkpoint(disk, source).map_err(RecoverError::Checkpoint)?.unzip();
    if is_installing == Some(true) {
        return Err(RestoreError::CatchingUp(source.into()));
    }
    check_log(disk, source, owner.clone(), loaded.clone().zip(is_installing))?;
    Ok((loaded, owner))
}

/// The id of the cluster that wrote the source. A state before apply version 3 does not contain it.
fn source_cluster_id(disk: &dyn Disk, source: &Path) -> Result<[u8; 16], RestoreError> {
    if let Some(manifest) = backup::Manifest::read(disk, source).map_err(BackupError::from)? {
        return Ok(manifest.cluster_id);
    }

    let identity = Identity::read(disk, source).map_err(ForeignData::Identity)?;
    Ok(identity.ok_or_else(|| RestoreError::NoData(source.into()))?.cluster_id)
}

/// The journal of the new directory, and the state at its end.
struct NewLog {
    journal: Journal,
    shard: Shard,
    /// Entries that are not written yet, and their size.
    entries: Vec<Entry>,
    bytes: usize,
    last_index: u64,
    /// The epoch of the source's last entry of any kind.
    last_epoch: Epoch,
    /// The highest term of the source.
    term: u64,
    /// As in [`Restored`].
    damaged: Vec<String>,
}

impl NewLog {
    fn create(
        disk: &Arc<dyn Disk>,
        target: &Path,
        id: ShardId,
        members: &Membership,
        shard: Shard,
        loaded: Option<&LoadedCheckpoint>,
    ) -> Result<Self, RecoverError> {
        let options = JournalOptions::new(id);
        let created = Journal::recover(Arc::clone(disk), target, options, members.encode(), None, &mut |_| Ok(()));
        let (journal, _) = created.map_err(RecoverError::Journal)?;
        let (last_index, term) = loaded.map_or((0, 0), |loaded| (loaded.meta.log_index, loaded.meta.term));
        let mut log = Self {
            journal,
            shard,
            entries: Vec::new(),
            bytes: 0,
            last_index,
            last_epoch: Epoch::new(term),
            term,
            damaged: Vec::new(),
        };
        if loaded.is_some() {
            log.entries.push(Entry { log_index: last_index, term, kind: EntryKind::Snapshot, data: Bytes::new() });
            log.write()?;
        }
        Ok(log)
    }

    /// Appends the commands in a node's journal after its checkpoint. Its membership changes are left out.
    fn copy_journal(
        &mut self,
        disk: &dyn Disk,
        source: &Path,
        owner: &NodeConfig,
        loaded: Option<&LoadedCheckpoint>,
    ) -> Result<(), RecoverError> {
        let inconsistent = |error| RecoverError::Node(NodeError::Recovery(error));
        let mut config = owner.replica().map_err(|error| RecoverError::Node(NodeError::Peers(error)))?;
        (config.applied, config.applied_epoch) = (self.last_index, Epoch::new(self.term));
        let mut recovery = Replica::recover_begin(config).map_err(inconsistent)?;
        let (covered, mut last_term) = (loaded.map(|loaded| Covered { log_index: loaded.meta.log_index }), 0);
        let scanned = Journal::scan(disk, source, owner.shard, covered, &mut |batch| {
            let HardState { term, vote, commit } = batch.hard_state;
            let entries = batch.entries.into_iter().map(from_journal).collect();
            let committed = recovery.handle_batch(mortarmq_replica::HardState { term, vote, commit }, entries);
            last_term = term;
            self.add_all(committed.map_err(|error| stop(&error))?).map_err(|error| stop(&error))
        });
        scanned.map_err(RecoverError::Journal)?;
        self.add_all(recovery.commit_to(recovery.last_log_index()).map_err(inconsistent)?)?;
        self.term = self.term.max(last_term);
        Ok(())
    }

    fn add_all(&mut self, entries: Vec<Entry>) -> Result<(), RecoverError> {
        self.last_epoch = entries.last().map_or(self.last_epoch, |entry| Epoch::new(entry.term));
        let mut commands = entries.into_iter().filter(|entry| entry.kind == EntryKind::Normal);
        commands.try_for_each(|entry| self.add(entry.term, entry.data))
    }

    fn add(&mut self, term: u64, data: Bytes) -> Result<(), RecoverError> {
        if self.bytes + data.len() > BATCH_MAX_BYTES {
            self.write()?;
        }
        let log_index = self.last_index + 1;
        let applied = self.shard.apply(data.clone(), Epoch::new(term));
        applied.map_err(|source| RecoverError::Node(NodeError::Command { log_index, source }))?;
        (self.last_index, self.term, self.bytes) = (log_index, term, self.bytes + data.len());
        self.entries.push(Entry { log_index, term, kind: EntryKind::Normal, data });
        Ok(())
    }

    /// Ends the log with these batches, in an epoch that the source never reached.
    fn finish(mut self, shard: ShardId, batches: &[Vec<Command>]) -> Result<Restored, RecoverError> {
        let commit_index = self.shard.state().commit_index;
        let written_at = self.shard.state().wall;

        let term = self.term + 1;
        for commands in batches {
            self.add(term, batch_after(self.shard.state(), commands))?;
        }
        self.write()?;

        let topics = self.shard.state().topics.len() as u64;
        Ok(Restored {
            shard,
            commit_index,
            epoch: self.last_epoch,
            written_at,
            topics,
            damaged: self.damaged,
            left_out: Vec::new(),
        })
    }

    fn write(&mut self) -> Result<(), RecoverError> {
        let hard_state = HardState { term: self.term, vote: 0, commit: self.last_index };
        let entries = self.entries.drain(..).map(to_journal).collect();
        self.bytes = 0;
        let batch = JournalBatch { hard_state, entries, ..JournalBatch::default() };
        self.journal.append(&batch).map_err(RecoverError::Journal)
    }
}
