//! Startup with a corrupt journal or checkpoint (failure rule 3). A clustered node sets the corrupt files aside and starts with
//! only its vote. A single node has no peer to rebuild from, and stops with a specific error.

use std::path::Path;
use std::sync::Arc;

use mortarmq_shard::SnapshotError;
use mortarmq_storage::{
    CheckpointError, Disk, Journal, JournalBatch, JournalError, ReadError, Recovered, Repairing, SegmentWriter,
    StagingError,
};
use mortarmq_util::error_chain;

use super::recover::{DriveOptions, RecoverError, RecoverObserver, RecoverStage, RecoveredNode};
use super::segments::Segments;
use crate::api::config::NodeConfig;
use crate::api::error::NodeError;
use crate::node::recovery::NodeRecovery;

/// Sets the corrupt files aside if `error` indicates corruption and the vote survives. Otherwise returns an error.
pub(super) fn begin(
    disk: &dyn Disk,
    data_dir: &Path,
    config: &NodeConfig,
    found: Option<Repairing>,
    error: RecoverError,
    watch: &mut dyn RecoverObserver,
) -> Result<Repairing, RecoverError> {
    if !config.expects_peers() || !is_corruption(&error) {
        return Err(error);
    }
    // A node that is rebuilding from peers has not voted since the rebuild began.
    let known = found.map(|found| found.hard_state);
    let has_end = !matches!(error, RecoverError::EndLost { .. });
    let Some(hard_state) = known.or_else(|| Journal::salvage(disk, data_dir, config.shard).filter(|_| has_end)) else {
        return Err(RecoverError::VoteLost { source: Box::new(error) });
    };
    watch.note(RecoverStage::Corrupt { reason: error_chain(&error) });
    Repairing::begin(disk, data_dir, hard_state).map_err(RecoverError::Repairing)
}

/// Starts a node with only its vote. The topic directories are left alone, so that intact files need not be fetched.
pub(super) fn start(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    mut config: NodeConfig,
    options: DriveOptions,
    mark: Repairing,
    watch: &mut dyn RecoverObserver,
) -> Result<RecoveredNode, RecoverError> {
    // The only founder of a cluster that has grown would otherwise take itself for the only voter.
    config.was_added |= config.peers.is_empty();
    let writer = SegmentWriter::open(Arc::clone(disk), data_dir, options.segments).map_err(RecoverError::Directory)?;
    let mut recovery = NodeRecovery::new(config).map_err(RecoverError::Node)?;
    let (mut journal, found) = open(disk, data_dir, options, &mut recovery)?;
    recovery.check_journal(&found.membership).map_err(RecoverError::Node)?;
    if found.batches == 0 {
        let batch = JournalBatch { hard_state: mark.hard_state, ..JournalBatch::default() };
        journal.append(&batch).map_err(RecoverError::Journal)?;
        recovery.handle_batch(batch).map_err(RecoverError::Node)?;
    }
    let mut segments = Segments::new(writer);
    segments.wait_for_repairs(true);
    segments.begin_rejoin(Arc::clone(disk), data_dir);
    let mut node = recovery.finish(watch.now()).map_err(RecoverError::Node)?;
    node.begin_rejoin();
    Ok(RecoveredNode { node, journal, segments, unwritten: None, is_new: false, checkpoint: None, found })
}

fn open(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    options: DriveOptions,
    recovery: &mut NodeRecovery,
) -> Result<(Journal, Recovered), RecoverError> {
    let membership = recovery.membership();
    let opened = Journal::recover(Arc::clone(disk), data_dir, options.journal, membership, None, &mut |batch| {
        recovery.handle_batch(batch).map(drop).map_err(|error| super::recover::stop(&error))
    });
    opened.map_err(RecoverError::Journal)
}

/// Whether startup failed because data is corrupt or missing. Unknown formats and disk failures do not count.
fn is_corruption(error: &RecoverError) -> bool {
    match error {
        RecoverError::Checkpoint(error) | RecoverError::Install(StagingError::Checkpoint(error)) => {
            is_checkpoint_corrupt(error)
        }
        RecoverError::Journal(error) => matches!(
            error,
            JournalError::Corrupt { .. } | JournalError::Unreadable { .. } | JournalError::Missing { .. }
        ),
        // The checkpoint's checksum is valid, so an unknown version means that a newer build wrote it and can read it.
        RecoverError::Node(NodeError::Snapshot(error)) => !matches!(error, SnapshotError::UnknownVersion { .. }),
        RecoverError::Damaged { .. } | RecoverError::StartLost { .. } | RecoverError::EndLost { .. } => true,
        RecoverError::DataDir { .. }
        | RecoverError::NoSpace { .. }
        | RecoverError::Install(_)
        | RecoverError::Directory(_)
        | RecoverError::Topics(_)
        | RecoverError::Segments(_)
        | RecoverError::Node(_)
        | RecoverError::VoteLost { .. }
        | RecoverError::Repairing(_) => false,
    }
}

fn is_checkpoint_corrupt(error: &CheckpointError) -> bool {
    matches!(
        error,
        CheckpointError::Damaged { .. }
            | CheckpointError::Unreadable { .. }
            | CheckpointError::Corrupt { .. }
            | CheckpointError::Reopen(ReadError::Corrupt { .. } | ReadError::Io { .. })
    )
}

#[cfg(test)]
mod tests {
    use super::{NodeError, RecoverError, SnapshotError, is_corruption};

    #[test]
    fn p11_newer_format_is_not_corruption() {
        let is_set_aside = |error| is_corruption(&RecoverError::Node(NodeError::Snapshot(error)));
        assert!(!is_set_aside(SnapshotError::UnknownVersion { found: 200 }));
        assert!(is_set_aside(SnapshotError::NotAnImage));
    }
}
