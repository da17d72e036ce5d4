//! The backup client: updates one backup directory again and again, slowly and with power losses of its own, and restores it.
//!
//! It checks that a backup contains all that clients had seen when it began, that the leader keeps its files, that an interrupted
//! update leaves the previous backup valid, and that a restored node has the state and messages of the backup's checkpoint.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use mortarmq_node::drive::{
    ClusterRestore, DiskSpace, DriveOptions, Extent, RecoveredNode, RestoreError, claim, recover, restore,
};
use mortarmq_node::{
    AdminOperation, BackupId, BackupOperation, ErrorCode, Failure, NodeConfig, Output, PinnedBackup, QueryReply,
    QueryResponse,
};
use mortarmq_shard::{BatchBuilder, BatchTime, Command, Shard, StateSnapshot};
use mortarmq_storage::backup::{self, BackupError, Download, DownloadStep, Manifest};
use mortarmq_storage::{Disk, JournalOptions, MemoryDisk, SegmentOptions};
use mortarmq_types::{CommitIndex, NodeId, Partition, Seq, ShardId};
use mortarmq_util::{Rng, error_chain};

use super::World;
use super::event::{Event, Input};
use super::faults::{CLUSTER_ID, DATA_DIR, Watch};
use super::node::Machine;

/// The client's state.
pub(super) struct Backups {
    rng: Rng,
    disk: MemoryDisk,
    round: Option<Round>,
    next_query: u64,
    /// Whether the directory has ever held a complete backup.
    is_complete: bool,
    /// The files that the last complete backup reported as damaged on the leader.
    damaged: Vec<PathBuf>,
    /// The state at each checkpoint that any node has taken, by log index.
    states: BTreeMap<u64, Bytes>,
}

/// One attempt to update the backup.
struct Round {
    node: usize,
    /// The highest commit index that clients had seen at its start.
    told: CommitIndex,
    pinned: Option<(PinnedBackup, Download)>,
    /// The offset of the read in flight.
    offset: u64,
}

impl Backups {
    pub(super) fn new(rng: Rng) -> Self {
        let (disk, states) = (MemoryDisk::new(), BTreeMap::new());
        Self {
            rng,
            disk,
            round: None,
            next_query: BACKUP_QUERIES.start + 1,
            is_complete: false,
            damaged: Vec::new(),
            states,
        }
    }
}

impl World {
    pub(super) fn note_checkpoint(&mut self, output: &Output) {
        let (Output::Checkpoint { meta, snapshot, .. }, 1..) = (output, self.settings.backup_ms) else { return };
        self.backups.states.entry(meta.log_index).or_insert_with(|| encoded(snapshot));
    }

    /// Begins a round, or sends its next request.
    pub(super) fn back_up(&mut self) {
        let Some(round) = &mut self.backups.round else {
            let Some(node) = self.leader().filter(|_| !self.is_healing) else { return self.end_round() };
            self.backups.round = Some(Round { node, told: self.told().1, pinned: None, offset: 0 });
            return self.ask_for_backup(AdminOperation::BeginBackup);
        };
        let Some((pinned, download)) = &mut round.pinned else { return };
        let (id, node) = (pinned.id, round.node);
        let step =
            std::iter::repeat_with(|| download.next_step()).find(|step| !matches!(step, Ok(DownloadStep::Working)));
        match step.expect("the sequence is endless") {
            Ok(DownloadStep::Fetch { file, offset, bytes }) => {
                round.offset = offset;
                self.ask_for_backup(AdminOperation::Backup(id, BackupOperation::Read { file, offset, bytes }));
            }
            Ok(DownloadStep::Complete | DownloadStep::Working) => self.finish_backup(id),
            Err(BackupError::DamagedAtSource { .. }) if was_corrupted(&self.nodes[node]) => self.end_round(),
            Err(error) => self.fail(format!("a backup failed: {}", error_chain(&error))),
        }
    }

    fn ask_for_backup(&mut self, act: AdminOperation) {
        let Some(Round { node, .. }) = self.backups.round else { return };
        let query = self.backups.next_query;
        self.give(node, Input::Act { query, act });
        let result = Err(Failure::new(ErrorCode::ReadOnlyDegraded, "timed out"));
        let reply = Box::new(QueryReply { position: Default::default(), is_stale: false, result });
        self.at(self.now_us + ANSWER_US, Event::Answer { query, reply });
    }

    /// Handles a response or its timeout, whichever comes first.
    pub(super) fn backup_answered(&mut self, query: u64, reply: QueryReply) {
        let Some(round) = self.backups.round.as_mut().filter(|_| query == self.backups.next_query) else { return };
        self.backups.next_query += 1;
        let (machine, told) = (&self.nodes[round.node], round.told);
        let result = match (reply.result, &mut round.pinned) {
            (Ok(QueryResponse::Backup(pinned)), _) if pinned.commit_index < told => {
                return self.fail(format!("P1: a backup ends at {}, but clients had seen {told}", pinned.commit_index));
            }
            (Ok(QueryResponse::Backup(pinned)), _) => {
                let begun =
                    Download::begin(Arc::new(self.backups.disk.clone()), Path::new(BACKUP_DIR), manifest(&pinned));
                begun.map(|download| round.pinned = Some((pinned, download)))
            }
            (Ok(QueryResponse::BackupPiece(data)), Some((_, download))) => download.write(round.offset, &data),
            (Err(failure), _) if failure.code == ErrorCode::OffsetGone && !was_corrupted(machine) => {
                return self.fail(format!("the leader lost a file that a backup has pinned: {}", failure.message));
            }
            (Err(failure), Some((_, download))) if failure.code == ErrorCode::OffsetGone => {
                download.handle_unreadable()
            }
            _ => return self.end_round(),
        };
        if let Err(error) = result {
            return self.fail(format!("a backup failed: {}", error_chain(&error)));
        }
        if self.backups.rng.one_in(100) {
            return self.end_round();
        }
        let pause_us = if self.backups.rng.one_in(10) { self.backups.rng.below(1_000_000) } else { 100 };
        self.at(self.now_us + pause_us, Event::Backup);
    }

    /// Ends the round with a power loss on the client's machine, which must leave the last complete backup valid.
    fn end_round(&mut self) {
        let backups = &mut self.backups;
        let was_interrupted = backups.round.take().is_some_and(|round| round.pinned.is_some());
        backups.disk = backups.disk.after_power_loss(backups.rng.next_u64());
        let (mut damage, pause_us) = (None, backups.rng.between(1, 2000 * self.settings.backup_ms));
        if backups.is_complete {
            backup::verify(&backups.disk, Path::new(BACKUP_DIR), &mut |finding| {
                if !backups.damaged.contains(&finding.path) {
                    damage = Some(finding);
                }
            });
            self.tally.reach_times("backup update interrupted", u64::from(was_interrupted));
        }
        if let Some(finding) = damage {
            self.fail(format!("the last complete backup is damaged: {finding:?}"));
        }
        if !self.is_healing {
            self.at(self.now_us + pause_us, Event::Backup);
        }
    }

    fn finish_backup(&mut self, id: BackupId) {
        let Some(Round { node, pinned: Some((pinned, download)), .. }) = self.backups.round.take() else { return };
        self.give(
            node,
            Input::Act { query: BACKUP_QUERIES.start, act: AdminOperation::Backup(id, BackupOperation::End) },
        );
        let damaged = match download.finish() {
            Ok(mut totals) => totals.remove(0).damaged,
            Err(error) => return self.fail(format!("a backup failed: {}", error_chain(&error))),
        };
        if !damaged.is_empty() && !was_corrupted(&self.nodes[node]) {
            return self.fail(format!("a backup of an intact node is damaged: {damaged:?}"));
        }

        self.backups.damaged = damaged.iter().map(|file| Path::new(BACKUP_DIR).join(&file.path)).collect();
        self.backups.is_complete = true;
        self.end_round();
        let is_intact = !self.nodes.iter().any(was_corrupted);
        match self.restored(&self.backups.disk, BACKUP_DIR) {
            Ok(restored) if !follows(restored.node.shard(), &self.backups.states[&pinned.log_index]) => {
                self.fail(format!("P9: the restored state differs from that at commit index {}", pinned.commit_index));
            }
            Ok(restored) if is_intact && let Some(error) = first_unreadable(&restored) => {
                self.fail(format!("P1: a restored message cannot be read: {error}"));
            }
            Ok(_) => self.tally.reach("backup restored"),
            Err(error) => self.fail(format!("a backup cannot be restored: {error}")),
        }
        if is_intact {
            self.restore_survivor();
        }
    }

    /// Restores a copy of any node's directory, which must contain all that the node has applied and made durable.
    fn restore_survivor(&mut self) {
        let node = self.backups.rng.below(self.nodes.len() as u64) as usize;
        let machine = &self.nodes[self.next_in_use(node)];
        let Some(process) = machine.process.as_ref().filter(|_| machine.counts && !self.is_ruined()) else { return };
        let is_durable = process.journal_jobs.is_empty() && machine.fetches_in.is_none();
        let applied = if is_durable { process.node.position().commit_index } else { CommitIndex::ZERO };
        match self.restored(&machine.disk, DATA_DIR) {
            Ok(restored) if restored.node.position().commit_index < applied => {
                self.fail(format!(
                    "P1: the directory of a node at {applied} was restored to {:?}",
                    restored.node.position()
                ));
            }
            Ok(restored) if let Some(error) = first_unreadable(&restored) => {
                self.fail(format!("P1: a message that was restored from a node cannot be read: {error}"));
            }
            Ok(_) => self.tally.reach("node directory restored"),
            Err(error) if error == RestoreError::CatchingUp(DATA_DIR.into()).to_string() => {}
            Err(error) => self.fail(format!("a node's directory cannot be restored: {error}")),
        }
    }

    /// Restores a directory on a copy of its disk, cuts the power, and starts a node with the result.
    fn restored(&self, disk: &MemoryDisk, source: &str) -> Result<RecoveredNode, String> {
        let copy = disk.after_process_kill();
        let target = Path::new("restored");
        let node_id = NodeId::new(9);
        let options =
            ClusterRestore { node_id, cluster_id: RESTORED_CLUSTER_ID, extent: Extent::Whole, allows_damage: false };

        let disk: Arc<dyn Disk> = Arc::new(copy.clone());
        let failed = |error: &dyn std::error::Error| error_chain(error);
        restore(&disk, (Path::new(source), target), options, &mut |_| ()).map_err(|error| failed(&error))?;

        let disk: Arc<dyn Disk> = Arc::new(copy.after_power_loss(self.now_us));
        let identity = claim(&*disk, target, node_id, || Ok(CLUSTER_ID)).map_err(|error| failed(&error))?;
        let mut config = NodeConfig::new(node_id, [0; 16], 1);
        config.set_identity(&identity, &Default::default());
        let options = DriveOptions { journal: JournalOptions::new(ShardId::ZERO), segments: SegmentOptions::default() };
        let room = DiskSpace::open(Arc::clone(&disk), target, 0, options.journal.file_bytes, |_| ());
        let mut watch = Watch(self.nodes[0].clock.now(self.now_us));
        let restored = recover(&disk, target, config, options, &room.map_err(|error| failed(&error))?, &mut watch);
        restored.inspect(|restored| restored.node.check()).map_err(|error| failed(&error))
    }
}

/// Whether the simulator has corrupted a file of this machine, alone or as the same record on all of them.
fn was_corrupted(machine: &Machine) -> bool {
    !machine.rotten_dirs.is_empty() || !machine.damages.is_empty()
}

fn encoded(snapshot: &StateSnapshot) -> Bytes {
    let mut bytes = BytesMut::new();
    snapshot.encode(&mut bytes);
    bytes.freeze()
}

/// Whether a restored state is exactly the original after the commands that begin a new cluster.
fn follows(restored: &Shard, original: &Bytes) -> bool {
    let (mut expected, mut batch) =
        (Shard::from_snapshot(original.clone()).expect("it decodes"), BatchBuilder::default());
    batch.add(&Command::RaiseApplyVersion { version: Command::SetClusterId(CLUSTER_ID).apply_version() });
    batch.add(&Command::SetClusterId(CLUSTER_ID));
    batch.add(&Command::SetClusterId(RESTORED_CLUSTER_ID));
    batch.add(&Command::Restored);
    let stamp = BatchTime { time: expected.state().time, gap_ms: 0, wall: expected.state().wall };
    expected.apply(batch.close(stamp), restored.state().epoch).expect("the batch is valid");
    encoded(&expected.snapshot()) == encoded(&restored.snapshot())
}

/// Reads every retained message.
fn first_unreadable(restored: &RecoveredNode) -> Option<String> {
    let reader = restored.segments.reader();
    restored.node.shard().state().topics.iter().find_map(|(id, topic)| {
        topic.partitions.iter().enumerate().find_map(|(number, partition)| {
            let (first, end) = (partition.kept.first_seq, Seq::new(partition.last_seq.get() + 1));
            match reader.read_records(*id, Partition::from_index(number), first, end, usize::MAX) {
                Ok(records) if records.len() as u64 == end.above(first) => None,
                Ok(records) => {
                    Some(format!("{}:{number} has {} records from {first} to {end}", topic.name, records.len()))
                }
                Err(error) => Some(error_chain(&error)),
            }
        })
    })
}

fn manifest(pinned: &PinnedBackup) -> Manifest {
    let PinnedBackup { log_index, checkpoint_bytes, apply_version, .. } = *pinned;
    let (commit_index, taken_at_ms) = (pinned.commit_index.get(), pinned.taken_at.get());
    let (cluster_id, broker_version) = (CLUSTER_ID, String::new());
    Manifest {
        cluster_id,
        log_index,
        checkpoint_bytes,
        commit_index,
        taken_at_ms,
        apply_version,
        broker_version,
        further_shards: Vec::new(),
    }
}

const BACKUP_DIR: &str = "backup";
/// How long the client waits for a response.
const ANSWER_US: u64 = 2_000_000;
/// The query ids of this client. Nothing waits for the response to the first.
pub(super) const BACKUP_QUERIES: Range<u64> = 1 << 40..1 << 41;
const RESTORED_CLUSTER_ID: [u8; 16] = [3; 16];
