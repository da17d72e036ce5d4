//! Offline verification: reads a whole data directory and reports damage, without modifying anything.
//!
//! Each file type has its own checker: `checkpoint/verify.rs`, `journal/verify.rs`, `segment/verify.rs`, `ledger/verify.rs`
//! and `identity/verify.rs`. They share their parsers with the normal read paths and the journal scan with recovery, and
//! all run on a read-only disk. [`crate::Scrub`] uses the same code to check files while a node is running.
//!
//! A finding is either damage or a note. Damage affects data that a node needs: it prevents startup, or the data is
//! withheld as unreadable (failure rule 3). A note is a crash leftover that the next startup fixes: a torn last batch, a
//! partly created file, an interrupted install of another node's checkpoint (its files are checked where they are staged),
//! or unsynced bytes after the checkpoint, which are rewritten from the journal.

use std::io;
use std::path::{Path, PathBuf};

use mortarmq_types::{Partition, Seq, ShardId, TopicIncarnation};

use crate::checkpoint::{CheckpointFiles, Newest};
use crate::disk::{Disk, ReadOnly};
use crate::repairing::Repairing;
use crate::{checkpoint, identity, journal, segment};

/// A problem found by verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The file.
    pub path: PathBuf,
    /// The byte offset in the file.
    pub offset: u64,
    /// A description of the problem.
    pub what: String,
    /// Whether it is damage, or else a note.
    pub is_damage: bool,
    /// The affected partition; `None` for a note, or if the file belongs to no partition.
    pub at: Option<FindingAt>,
}

/// The partition and record that a damage finding affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FindingAt {
    pub topic: TopicIncarnation,
    pub partition: Partition,
    /// The record whose own bytes are damaged, so that it cannot be served. `None` if the damage is in the index, the history or
    /// a file as a whole; only reading then shows which records are available.
    pub seq: Option<Seq>,
}

/// The totals of a verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// How many files were read.
    pub files: u64,
    /// How many bytes they hold.
    pub bytes: u64,
    /// How many findings are damage.
    pub damages: u64,
    /// How many findings are notes.
    pub notes: u64,
}

/// Why a data directory could not be read at all.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// A directory cannot be listed.
    #[error("cannot list {}", .path.display())]
    Io {
        /// The directory.
        path: PathBuf,
        source: io::Error,
    },
    /// The directory has never held a node's data.
    #[error("{} contains no MortarMQ data", .data_dir.display())]
    NoData { data_dir: PathBuf },
}

/// Reads every file of a data directory and calls `on_finding` for each problem, in the order checkpoint, journal,
/// topics, identity. Nothing is changed. Memory is bounded by the checkpoint's file list and the largest batch or
/// record.
///
/// No node may use the directory meanwhile: hold [`crate::DirectoryLock::acquire_existing`].
///
/// # Errors
/// [`VerifyError`] if there is nothing to read. An unreadable file is a finding.
/// # Source
/// P11; failure rules 3 and 4.
pub fn verify(disk: &dyn Disk, data_dir: &Path, on_finding: &mut dyn FnMut(Finding)) -> Result<Summary, VerifyError> {
    verify_replica(disk, data_dir, ShardId::ZERO, on_finding)
}

/// As [`verify`], for the directory of any shard's replica.
///
/// # Errors
/// As [`verify`].
pub fn verify_replica(
    disk: &dyn Disk,
    data_dir: &Path,
    shard: ShardId,
    on_finding: &mut dyn FnMut(Finding),
) -> Result<Summary, VerifyError> {
    let disk = &ReadOnly(disk);
    let mut report = Report::new(on_finding);
    let newest = checkpoint::verify(disk, data_dir, &mut report)?;
    let has_journal =
        journal::verify(disk, data_dir, shard, newest.as_ref().map(|newest| newest.log_index), &mut report)?;
    let list = match &newest {
        None => List::Absent,
        Some(Newest { files: None, .. }) => List::Lost,
        Some(Newest { files: Some(files), is_installing, .. }) => List::There { files, is_installing: *is_installing },
    };
    let has_topics = segment::verify(disk, data_dir, list, &mut report)?;
    let is_begun = Repairing::is_begun(disk, data_dir).unwrap_or(false);
    if is_begun {
        let what = "the journal or checkpoint is corrupt, and the node is rebuilding from its peers; the next start \
             resumes the rebuild";
        report.note(&data_dir.join("repairing"), 0, what);
    }
    if newest.is_none() && !has_journal && has_topics && !is_begun {
        report.damage(data_dir, 0, "topics exist, but their journal is missing");
    }
    let has_data = newest.is_some() || has_journal || has_topics;
    identity::verify(disk, data_dir, has_data, &mut report)?;
    if report.summary == Summary::default() && !has_journal {
        return Err(VerifyError::NoData { data_dir: data_dir.to_path_buf() });
    }
    Ok(report.summary)
}

/// The checkpoint's list of topic files.
#[derive(Clone, Copy)]
pub(crate) enum List<'a> {
    /// There is no checkpoint, so the next start rewrites all files.
    Absent,
    /// The checkpoint is damaged, so it is unknown which data would be rewritten.
    Lost,
    /// The checkpoint lists these files.
    There {
        /// The list.
        files: &'a CheckpointFiles,
        /// Whether some files may still be staged.
        is_installing: bool,
    },
}

/// Counts findings and passes them to a callback.
pub(crate) struct Report<'a> {
    on_finding: &'a mut dyn FnMut(Finding),
    summary: Summary,
}

impl<'a> Report<'a> {
    pub(crate) fn new(on_finding: &'a mut dyn FnMut(Finding)) -> Self {
        Self { on_finding, summary: Summary::default() }
    }

    /// The totals so far.
    pub(crate) fn summary(&self) -> Summary {
        self.summary
    }

    /// Counts a file of this length as read.
    pub(crate) fn read(&mut self, bytes: u64) {
        self.summary.files += 1;
        self.summary.bytes += bytes;
    }

    pub(crate) fn damage(&mut self, path: &Path, offset: u64, what: impl Into<String>) {
        self.damage_at(path, offset, None, what);
    }

    /// Reports damage in a partition's file.
    pub(crate) fn damage_at(&mut self, path: &Path, offset: u64, at: Option<FindingAt>, what: impl Into<String>) {
        self.summary.damages += 1;
        self.tell(Finding { path: path.to_path_buf(), offset, what: what.into(), is_damage: true, at });
    }

    pub(crate) fn note(&mut self, path: &Path, offset: u64, what: impl Into<String>) {
        self.summary.notes += 1;
        self.tell(Finding { path: path.to_path_buf(), offset, what: what.into(), is_damage: false, at: None });
    }

    /// Counts a whole file as read, and reports damage in it.
    pub(crate) fn damaged_file(&mut self, disk: &dyn Disk, path: &Path, offset: u64, what: impl Into<String>) {
        // A file that cannot be opened counts as 0 bytes read, and the finding reports the failure.
        self.read(disk.open(path).and_then(|file| file.len()).unwrap_or(0));
        self.damage(path, offset, what);
    }

    fn tell(&mut self, finding: Finding) {
        (self.on_finding)(finding);
    }
}

/// The names in a directory; empty if the directory does not exist.
pub(crate) fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, VerifyError> {
    checkpoint::list_if_there(disk, dir).map_err(|source| VerifyError::Io { path: dir.to_path_buf(), source })
}

#[cfg(test)]
pub(crate) mod rig;
#[cfg(test)]
mod tests;
