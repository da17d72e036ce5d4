//! Startup recovery: builds a node from the configuration and logs progress for the operator. The recovery logic itself is in
//! `mortarmq_node::drive`.

use std::sync::Arc;
use std::time::Instant;

use mortarmq_node::drive::{self, DiskSpace, DriveOptions, RecoverError, RecoverObserver, RecoverStage, RecoveredNode};
use mortarmq_node::{Node, NodeConfig, Now};
use mortarmq_storage::{Disk, JournalOptions, SegmentOptions, TornTail};

use crate::config::Config;
use crate::disk::segment_writer::log_unreadable;
use crate::runtime::clock::{NodeClock, boot_id};
use crate::server::StartError;

/// The outcome of recovering the data directory at startup.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RecoverySummary {
    /// Whether there was no journal before.
    pub is_new: bool,
    /// The total number of messages in all topics.
    pub messages: u64,
    /// The time until the node became leader.
    pub seconds: f64,
    /// The torn batch that was truncated, if any. It was never acknowledged.
    pub torn: Option<TornTail>,
}

impl RecoverySummary {
    /// Summarizes a recovery, without its duration.
    pub(crate) fn of(recovered: &RecoveredNode) -> Self {
        Self {
            is_new: recovered.is_new,
            messages: messages(&recovered.node),
            seconds: 0.0,
            torn: recovered.found.torn.clone(),
        }
    }
}

/// Recovers a replica from the data directory, which the caller has locked.
pub(crate) fn recover(
    config: &Config,
    node: NodeConfig,
    disk: &Arc<dyn Disk>,
    disk_space: &DiskSpace,
) -> Result<RecoveredNode, StartError> {
    let begun = Instant::now();
    let file_bytes = config.journal_file_bytes;

    // Keep as many spare files as one checkpoint frees, so that new ones never need to be zero-filled.
    let between_checkpoints = u32::try_from(config.snapshot_journal_bytes.div_ceil(file_bytes)).unwrap_or(u32::MAX);
    let spare_files = between_checkpoints.saturating_add(1);
    let journal = JournalOptions { file_bytes, spare_files, ..JournalOptions::new(node.shard) };
    let options = DriveOptions { journal, segments: SegmentOptions::default() };

    let dir = drive::replica_dir(&config.data_dir, node.shard);
    let mut drive = drive::recover(disk, &dir, node, options, disk_space, &mut ProgressLogger)?;
    log_unreadable(&drive.segments.take_unreadable());

    if drive.unwritten.is_some() {
        let bytes = drive.segments.unwritten_bytes();
        tracing::warn!(bytes, "started with segment data held in memory, waiting for disk space or a repair");
    }
    if !drive.is_new {
        log_recovery(&drive, begun);
    }
    Ok(drive)
}

/// Logs recovery progress.
struct ProgressLogger;

impl RecoverObserver for ProgressLogger {
    fn now(&self) -> Now {
        NodeClock.now()
    }

    fn note(&mut self, stage: RecoverStage) {
        match stage {
            RecoverStage::Begun { checkpoint } => tracing::debug!(checkpoint, "recovery begun"),
            RecoverStage::Replaying => tracing::debug!("replaying the journal"),
            RecoverStage::Corrupt { reason } => tracing::error!(
                "{reason}; the corrupt data is set aside; rebuilding from peers, not voting or acknowledging until done"
            ),
        }
    }
}

impl From<RecoverError> for StartError {
    fn from(error: RecoverError) -> Self {
        match error {
            RecoverError::NoSpace { path, bytes } => Self::NoSpace { path, bytes },
            error => Self::Recover(error),
        }
    }
}

/// Logs what recovery replayed and which crash leftovers it removed.
fn log_recovery(drive: &RecoveredNode, begun: Instant) {
    let found = &drive.found;
    if let Some(file) = &found.unfinished_file {
        tracing::info!(file = %file.display(), "removed a journal file that a crash left without any batch");
    }
    if let Some(torn) = &found.torn {
        tracing::warn!(
            file = %torn.file.display(), offset = torn.offset, bytes = torn.bytes,
            "truncated a torn batch left by a crash; the batch was never acknowledged"
        );
    }
    tracing::info!(
        batches = found.batches,
        entries = found.entries,
        bytes = found.bytes,
        ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX),
        "journal replayed"
    );
}

/// The total number of messages in all of a node's topics.
pub(crate) fn messages(node: &Node) -> u64 {
    let topics = node.shard().state().topics.values();
    topics.flat_map(|topic| &topic.partitions).map(|partition| partition.last_seq.get()).sum()
}

/// The configuration of a replica or of the host, without an identity.
pub(crate) fn node_config(config: &Config) -> Result<NodeConfig, StartError> {
    let boot_id = boot_id().map_err(StartError::Boot)?;
    let incarnation = getrandom::u64().map_err(|error| StartError::Random(error.to_string()))?;
    let mut node = NodeConfig::new(config.node_id, boot_id, incarnation);
    getrandom::fill(&mut node.new_id_key.0).map_err(|error| StartError::Random(error.to_string()))?;
    node.catch_up_bytes_per_s = config.catch_up_bytes_per_s;
    node.max_pending_bytes = config.max_pending_bytes;
    node.publish_timeout_ms = config.publish_timeout_ms;
    node.checkpoint_after_bytes = config.snapshot_journal_bytes;
    node.journal_keep_bytes = config.journal_keep_bytes;
    node.initial = config.initial.clone();
    node.initial_set = config.initial_set.clone();
    Ok(node)
}

#[cfg(test)]
mod tests {
    use crate::server::StartError;
    use mortarmq_node::drive::RecoverError;

    #[test]
    fn rule_8_full_disk_startup_reports_needed_space() {
        let error = RecoverError::NoSpace { path: "data".into(), bytes: (64 << 20) + 1 };
        let reported = StartError::from(error).to_string();
        assert!(reported.contains("data needs at least 65 MiB more"), "{reported}");
    }
}
