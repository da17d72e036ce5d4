//! The disk jobs of catch-up and repair, and their results.

use bytes::Bytes;
use mortarmq_storage::{DamagedRange, RepairOutcome, StagingStep};

/// A catch-up or repair job for the segment writer, run after all earlier work. Report the result to `handle_catch_up_done`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatchUpWork {
    /// Check which parts of a checkpoint are already present, and which to fetch first.
    Begin {
        log_index: u64,
        /// The size of its file.
        bytes: u64,
    },
    /// Continue checking the local files.
    Check,
    /// Write a piece of the file being fetched.
    Write {
        /// The offset in the file.
        offset: u64,
        /// The bytes.
        data: Bytes,
    },
    /// Install the complete snapshot.
    Install,
    /// The journal has recorded the install: rename the checkpoint to its final name.
    Finish { log_index: u64 },
    /// Remove the fetched files.
    Abandon,
    /// Overwrite damaged bytes with a peer's.
    Repair {
        /// The start of the damage.
        range: DamagedRange,
        /// The peer's data for that range.
        data: Bytes,
    },
    /// Append a copy as a peer has written it, because no node has its source.
    AppendCopy {
        source: DamagedRange,
        /// The peer's data at the copy's location.
        data: Bytes,
    },
    /// Look for a record in the work that waits for a repair, because a peer needs it.
    FindUnwritten {
        /// The record.
        range: DamagedRange,
        /// The peer's Raft id.
        peer: u64,
    },
    /// No node has the range intact: the work that waits for it continues without it.
    GiveUp {
        /// The start of the damage.
        range: DamagedRange,
    },
}

impl CatchUpWork {
    /// Whether the job must wait for a running checkpoint, which removes files and directories that a fetch may use.
    #[must_use]
    pub const fn waits_for_checkpoint(&self) -> bool {
        !matches!(
            self,
            Self::Repair { .. } | Self::AppendCopy { .. } | Self::FindUnwritten { .. } | Self::GiveUp { .. }
        )
    }
}

/// The result of a `CatchUpWork` job.
#[derive(Clone, Debug)]
pub enum CatchUpDone {
    /// The progress of the fetch.
    Step(StagingStep),
    /// The checkpoint's files are in place, and a restart would recover the new state.
    Installed,
    /// The checkpoint has its final name.
    Finished,
    /// The staged files are removed.
    Abandoned,
    /// A repair has finished.
    Repaired {
        /// The start of the damage.
        range: DamagedRange,
        /// The result.
        outcome: RepairOutcome,
    },
    /// A copy from a peer has been processed.
    CopyAppended {
        source: DamagedRange,
        /// The result.
        outcome: RepairOutcome,
    },
    /// The result of [`CatchUpWork::FindUnwritten`].
    Found {
        /// The record.
        range: DamagedRange,
        /// The peer that needs it.
        peer: u64,
        /// The data for that peer, if the record was found.
        data: Option<Bytes>,
    },
    /// The work that waited for a repair continues without it.
    GivenUp,
}
