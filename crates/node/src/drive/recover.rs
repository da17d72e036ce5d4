//! Recovery: builds a node from its data directory by replaying the journal, which also rewrites the segments.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mortarmq_storage::{
    CheckpointError, Covered, DirectoryError, Disk, HardState, Journal, JournalError, JournalOptions, LoadedCheckpoint,
    RecoverStop, Recovered, Repairing, RepairingError, SegmentOptions, SegmentWriter, StagingError, VerifyError,
    finish_install, has_data, load_checkpoint, resume_install,
};
use mortarmq_types::{CommitIndex, Mutant};
use mortarmq_util::error_chain;

use super::check::check;
use super::disk_space::{DiskSpace, WriteKind};
use super::segments::{SegmentError, Segments, Stuck};
use super::{FLUSH_BYTES, rejoin};
use crate::api::config::{NodeConfig, Now};
use crate::api::error::NodeError;
use crate::api::output::SegmentWork;
use crate::node::Node;
use crate::node::recovery::NodeRecovery;

/// A node's storage options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DriveOptions {
    /// The journal options.
    pub journal: JournalOptions,
    /// The segment options.
    pub segments: SegmentOptions,
}

/// A node with the storage it needs.
pub struct RecoveredNode {
    /// The node. It can lead once the driver has executed its first outputs.
    pub node: Node,
    pub journal: Journal,
    pub segments: Segments,
    /// The ticket of segment work that could not be written because the disk is full.
    pub unwritten: Option<u64>,
    /// Whether there was no journal before.
    pub is_new: bool,
    /// The last log index of the checkpoint that recovery started from.
    pub checkpoint: Option<u64>,
    /// A summary of the journal's contents.
    pub found: Recovered,
}

/// The progress of an existing node's recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoverStage {
    /// The checkpoint has been read.
    Begun {
        /// Its last entry, if there is one.
        checkpoint: Option<u64>,
    },
    /// The segments match the checkpoint, and the journal is being replayed.
    Replaying,
    /// The journal or checkpoint is corrupt. It is set aside, and the node rebuilds from peers.
    Corrupt {
        /// The corruption, with file and offset.
        reason: String,
    },
}

/// The driver's hooks for recovery.
pub trait RecoverObserver {
    /// Reads the clocks.
    fn now(&self) -> Now;

    /// Reports that recovery has reached a stage.
    fn note(&mut self, stage: RecoverStage);
}

/// Why a node cannot be recovered from its data directory.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The data directory cannot be read.
    #[error("cannot read {}", .path.display())]
    DataDir {
        /// The directory.
        path: PathBuf,
        source: io::Error,
    },
    /// The disk is full, the reserve is used up, and the pending writes exceed the memory limit.
    #[error(
        "the disk that holds {} is full, and {bytes} bytes of segment data are waiting to be written"
    , .path.display())]
    NoSpace {
        /// The data directory.
        path: PathBuf,
        /// The bytes that were pending when recovery gave up.
        bytes: u64,
    },
    /// A dead letter's source message is corrupt, and the writes queued after it exceed the memory limit.
    #[error(
        "a dead letter is waiting for the repair of its source message, with {bytes} bytes of segment data queued \
         after it: {reason}"
    )]
    Damaged {
        /// The corruption, with file and offset.
        reason: String,
        /// The bytes that were pending when recovery gave up.
        bytes: u64,
    },
    /// The checkpoint, or a file that it lists, is damaged or cannot be read.
    #[error("cannot use the checkpoint")]
    Checkpoint(#[source] CheckpointError),
    /// A snapshot install that a crash interrupted cannot be finished.
    #[error("cannot finish installing a snapshot")]
    Install(#[source] StagingError),
    /// The segment directory cannot be used.
    #[error("cannot prepare the segment directory")]
    Directory(#[source] DirectoryError),
    /// The journal cannot be recovered.
    #[error("cannot recover the journal")]
    Journal(#[source] JournalError),
    /// The journal begins after the end of the checkpoint.
    #[error(
        "the journal does not continue from a checkpoint: data is missing from {}, or the newest checkpoint is missing; \
         restore the whole data directory from one backup", .path.display()
    )]
    StartLost {
        /// The journal file before the oldest one or, if there never was one, the directory of the checkpoints.
        path: PathBuf,
    },
    /// Other files prove that the journal was once longer.
    #[error(
        "the end of the journal is missing: {} ends at offset {offset}, but {} holds later data; a journal file was \
         deleted, truncated or replaced by an older copy, or the directory was copied while in use",
        .path.display(), .proof.display()
    )]
    EndLost {
        /// The last journal file.
        path: PathBuf,
        /// The end of its last batch.
        offset: u64,
        /// The file or directory with later data.
        proof: PathBuf,
    },
    /// The topic directories cannot be listed.
    #[error("cannot read the topics")]
    Topics(#[source] VerifyError),
    /// The segments cannot be rebuilt.
    #[error("cannot rebuild the segments")]
    Segments(#[source] SegmentError),
    /// The journal is corrupt, and this node's last vote may be lost.
    #[error(
        "the end of the journal is damaged, so this node's last vote may be lost and it must not vote again with \
         this data; start it with an empty directory and readmit it: mortarmq members readmit"
    )]
    VoteLost {
        /// The corruption.
        #[source]
        source: Box<RecoverError>,
    },
    /// The marker that records a rebuild from peers cannot be read or written.
    #[error("cannot rebuild the data directory from the other nodes")]
    Repairing(#[source] RepairingError),
    /// A node cannot be built from the journal's contents.
    #[error("cannot recover the node")]
    Node(#[source] NodeError),
}

/// Recovers a node from a data directory that is locked and whose identity is known. A clustered node with a corrupt journal
/// or checkpoint starts with only its vote and rebuilds from peers ([`Node::is_rejoining`]). If the vote may be lost too,
/// recovery fails.
///
/// # Errors
/// If a node cannot be built from the data. A torn tail is not an error. Missing or corrupt data is found before anything is
/// changed.
/// # Source
/// Failure rule 3; docs/internals/repair.md.
pub fn recover(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    config: NodeConfig,
    options: DriveOptions,
    disk_space: &DiskSpace,
    observer: &mut dyn RecoverObserver,
) -> Result<RecoveredNode, RecoverError> {
    let found = Repairing::read(&**disk, data_dir).map_err(RecoverError::Repairing)?;
    let has_data =
        has_data(&**disk, data_dir).map_err(|source| RecoverError::DataDir { path: data_dir.into(), source })?;
    // An added node starts like one that has lost its data: only a snapshot can tell it the membership.
    let begun = (config.was_added && found.is_none() && !has_data).then(HardState::default);
    let begun = begun.map(|hard_state| Repairing::begin(&**disk, data_dir, hard_state));
    let found = found.or(begun.transpose().map_err(RecoverError::Repairing)?);
    let found = found.map(|found| found.set_aside(&**disk, data_dir)).transpose().map_err(RecoverError::Repairing)?;
    let is_over = found.map(|found| found.is_over(&**disk, data_dir)).transpose().map_err(RecoverError::Repairing)?;
    let mark = match found.filter(|_| is_over == Some(false)) {
        Some(mark) => mark,
        None => match recover_intact(disk, data_dir, config.clone(), options, disk_space, observer) {
            Ok(node) => {
                if found.is_some() || node.node.has_peers() {
                    Repairing::end(&**disk, data_dir).map_err(RecoverError::Repairing)?;
                }
                return Ok(node);
            }
            Err(error) => rejoin::begin(&**disk, data_dir, &config, found, error, observer)?,
        },
    };
    match rejoin::start(disk, data_dir, config.clone(), options, mark, observer) {
        Err(error) => {
            // The journal started since the rebuild began is corrupt too.
            let mark = rejoin::begin(&**disk, data_dir, &config, Some(mark), error, observer)?;
            rejoin::start(disk, data_dir, config, options, mark, observer)
        }
        started => started,
    }
}

/// Recovers a node whose data is intact. On a full disk, segments are written with space from the reserve, and whatever
/// does not fit stays in memory, up to a limit (failure rule 8). The clocks are read after the replay.
///
/// # Errors
/// If a node cannot be built from the data. A torn tail is not an error.
fn recover_intact(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    config: NodeConfig,
    options: DriveOptions,
    disk_space: &DiskSpace,
    observer: &mut dyn RecoverObserver,
) -> Result<RecoveredNode, RecoverError> {
    let is_unchecked = MASKED_BY_CHECK.iter().any(|mutant| mutant.is_on());
    let committed = if is_unchecked { CommitIndex::ZERO } else { check(&**disk, data_dir, config.clone())? };
    let path = data_dir.to_path_buf();
    let exists = Journal::exists(&**disk, data_dir);
    let is_new = !exists.map_err(|source| RecoverError::DataDir { path: path.clone(), source })?;
    let installed = resume_install(&**disk, data_dir).map_err(RecoverError::Install)?;
    let is_installed = installed.is_some();
    let loaded = match installed {
        Some(loaded) => Some(loaded),
        None => load_checkpoint(&**disk, data_dir).map_err(RecoverError::Checkpoint)?,
    };
    let mut segments =
        SegmentWriter::open(Arc::clone(disk), data_dir, options.segments).map_err(RecoverError::Directory)?;
    let covered = loaded.as_ref().map(|loaded| Covered { log_index: loaded.meta.log_index });
    let checkpoint = covered.map(|covered| covered.log_index);
    if !is_new {
        observer.note(RecoverStage::Begun { checkpoint });
    }
    let mut recovery = restore(&mut segments, config, loaded)?;
    let membership = recovery.membership();
    if !is_new {
        observer.note(RecoverStage::Replaying);
    }
    let mut behind = ReplayedSegments::new(Segments::new(segments));
    behind.segments.wait_for_repairs(recovery.has_peers());
    let recovered = Journal::recover(Arc::clone(disk), data_dir, options.journal, membership, covered, &mut |batch| {
        behind.accept_held(disk_space, &mut recovery).map_err(|error| stop(&error))?;
        behind.held = recovery.handle_batch(batch).map_err(|error| stop(&error))?;
        Ok(())
    });
    behind.check_memory_limit(&path)?;
    let (mut journal, found) = recovered.map_err(RecoverError::Journal)?;
    if recovery.has_peers() {
        // Without this, a leader that lacks these entries could overwrite them unnoticed.
        behind.held.extend(recovery.commit_through(committed).map_err(RecoverError::Node)?);
    }
    let taken = behind.accept_held(disk_space, &mut recovery);
    behind.check_memory_limit(&path)?;
    taken.map_err(RecoverError::Segments)?;
    recovery.check_journal(&found.membership).map_err(RecoverError::Node)?;
    journal.set_membership(recovery.membership());
    let ReplayedSegments { mut segments, .. } = behind;
    if let Some(covered) = covered.filter(|_| is_installed) {
        if let Some(batch) = recovery.begin_at_checkpoint(observer.now()).map_err(RecoverError::Node)? {
            journal.append(&batch).map_err(RecoverError::Journal)?;
        }
        finish_install(&**disk, data_dir, covered.log_index).map_err(RecoverError::Install)?;
    }
    let full = segments.flush(disk_space, WriteKind::Segments).map_err(RecoverError::Segments)?;
    let (node, unwritten) = if full.is_none() {
        (recovery.finish(observer.now()).map_err(RecoverError::Node)?, None)
    } else {
        let (node, ticket) = recovery.finish_unwritten(observer.now()).map_err(RecoverError::Node)?;
        (node, Some(ticket))
    };
    Ok(RecoveredNode { node, journal, segments, unwritten, is_new, checkpoint, found })
}

/// Rolls the segments back to the checkpoint, and starts recovery from its state.
fn restore(
    segments: &mut SegmentWriter,
    config: NodeConfig,
    loaded: Option<LoadedCheckpoint>,
) -> Result<NodeRecovery, RecoverError> {
    let recovery = match loaded {
        Some(loaded) => {
            segments.restore(&loaded.files).map_err(RecoverError::Checkpoint)?;
            NodeRecovery::from_loaded(config, loaded)
        }
        None => {
            segments.reset().map_err(RecoverError::Directory)?;
            NodeRecovery::new(config)
        }
    }
    .map_err(RecoverError::Node)?;
    if let Some(bytes) = recovery.segment_max_bytes() {
        segments.set_segment_bytes(bytes);
    }
    Ok(recovery)
}

/// The segments while the journal is replayed.
struct ReplayedSegments {
    segments: Segments,
    /// The work of the batch that was replayed last. The journal's last batch may be unsynced until recovery ends, and records
    /// that outlived it in a power loss would look like a lost journal end.
    held: Vec<SegmentWork>,
    /// Flush once this many bytes are pending, so that a full disk is not retried on every batch.
    flush_at_bytes: u64,
    /// Whether the pending work exceeds the memory limit.
    is_over_limit: bool,
    /// The corruption, if the pending work is waiting for a repair.
    damaged: Option<String>,
}

impl ReplayedSegments {
    fn new(segments: Segments) -> Self {
        Self { segments, held: Vec::new(), flush_at_bytes: FLUSH_BYTES, is_over_limit: false, damaged: None }
    }

    /// Returns an error if the pending work exceeded the memory limit and startup must be aborted.
    fn check_memory_limit(&self, path: &Path) -> Result<(), RecoverError> {
        let (path, bytes) = (path.to_path_buf(), self.segments.unwritten_bytes());
        match &self.damaged {
            _ if !self.is_over_limit => Ok(()),
            Some(reason) => Err(RecoverError::Damaged { reason: reason.clone(), bytes }),
            None => Err(RecoverError::NoSpace { path, bytes }),
        }
    }

    fn accept_held(&mut self, disk_space: &DiskSpace, recovery: &mut NodeRecovery) -> Result<(), SegmentError> {
        let work = std::mem::take(&mut self.held);
        self.accept(work, disk_space, recovery)
    }

    fn accept(
        &mut self,
        work: Vec<SegmentWork>,
        disk_space: &DiskSpace,
        recovery: &mut NodeRecovery,
    ) -> Result<(), SegmentError> {
        self.segments.accept(work, disk_space)?;
        if self.segments.unwritten_bytes() < self.flush_at_bytes {
            return Ok(());
        }
        if let Some(stuck) = self.segments.flush(disk_space, WriteKind::Segments)? {
            self.flush_at_bytes = self.segments.unwritten_bytes() + FLUSH_BYTES;
            self.is_over_limit = self.segments.unwritten_bytes() > UNWRITTEN_BYTES_MAX;
            if !self.is_over_limit {
                return Ok(());
            }
            return Err(match stuck {
                Stuck::NoSpace(full) => SegmentError::Flush(full),
                Stuck::Damaged { reason, .. } => {
                    self.damaged = Some(reason.clone());
                    SegmentError::Blocked { reason }
                }
            });
        }
        self.flush_at_bytes = FLUSH_BYTES;
        recovery.handle_segments_written();
        Ok(())
    }
}

pub(super) fn stop(error: &dyn std::error::Error) -> RecoverStop {
    RecoverStop { reason: error_chain(error) }
}

/// Planted bugs in the second pass, which the first pass would keep from taking effect.
const MASKED_BY_CHECK: [Mutant; 3] = [Mutant::CutBeforeRefusal, Mutant::RottenCutAsTorn, Mutant::ShortFileForgotten];
/// Limit on unwritten bytes during a startup on a full disk, the same as for a running node.
const UNWRITTEN_BYTES_MAX: u64 = 64 << 20;

#[cfg(test)]
mod tests {
    use super::{DiskSpace, FLUSH_BYTES, NodeConfig, NodeRecovery, ReplayedSegments, Segments, UNWRITTEN_BYTES_MAX};
    use crate::api::output::SegmentWork;
    use mortarmq_storage::{Disk, LedgerRecord, MemoryDisk, SegmentOptions, SegmentWriter};
    use mortarmq_types::{NodeId, Partition, Seq, TopicIncarnation};
    use std::path::Path;
    use std::sync::Arc;

    const MIB: u64 = 1 << 20;

    /// About a MiB of work.
    fn work() -> Vec<SegmentWork> {
        let (topic, partition) = (TopicIncarnation::new(1), Partition::ZERO);
        let payload = vec![7; 1 << 20].into();
        vec![SegmentWork::Ledger(LedgerRecord { topic, partition, first_seq: Seq::FIRST, count: 1, payload })]
    }

    #[test]
    #[ignore = "slow"]
    fn rule_8_full_disk_recovery_bounds_memory() {
        let (disk, data) = (MemoryDisk::new(), Path::new("data"));
        disk.create_dir_all(data).expect("a folder");
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let disk_space = DiskSpace::open(Arc::clone(&shared), data, 16 * MIB, 0, |_| {}).expect("opened");
        let segments = SegmentWriter::open(shared, data, SegmentOptions::default()).expect("an empty folder");
        let mut recovery = NodeRecovery::new(NodeConfig::new(NodeId::ZERO, [1; 16], 1)).expect("a new node");
        disk.set_capacity(Some(16 * MIB));
        let mut behind = ReplayedSegments::new(Segments::new(segments));
        let mut taken = 0;
        let error = loop {
            match behind.accept(work(), &disk_space, &mut recovery) {
                Ok(()) => taken += MIB,
                Err(error) => break error,
            }
        };
        // Three quarters of the reserve are written; memory holds the limit plus one flush.
        let (least, most) =
            (12 * MIB - FLUSH_BYTES + UNWRITTEN_BYTES_MAX, 12 * MIB + UNWRITTEN_BYTES_MAX + FLUSH_BYTES);
        assert!((least..=most).contains(&taken), "{} MiB", taken / MIB);
        assert!(behind.is_over_limit && error.to_string().contains("cannot write the segments"), "{error}");
        assert!(behind.segments.unwritten_bytes() > UNWRITTEN_BYTES_MAX);
        // With free space, everything is written.
        disk.set_capacity(None);
        for _ in 0..9 {
            behind.accept(work(), &disk_space, &mut recovery).expect("there is room");
        }
        assert!(behind.segments.unwritten_bytes() < FLUSH_BYTES);
    }
}
