//! Writes a checkpoint in two steps: the segment writer lists its files, and another thread makes them durable while appends
//! continue. All listed data is durable before the checkpoint gets its final name, and no file is removed before that.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mortarmq_types::{MoveId, Seq, mutant};

use super::files::Shared;
use super::layout::{FileIdentity, Kind};
use super::remove::remove_topic;
use super::written::{UnsyncedRange, WrittenFile};
use super::{FlushError, SegmentWriter};
use crate::checkpoint::{
    CHECKPOINTS_DIR, CheckpointError, CheckpointFile, CheckpointMeta, CheckpointWritten, checkpoint_numbers,
    checkpoint_path, encode_head, is_unfinished, unfinished_path,
};
use crate::disk::{Disk, DiskFile, SYNC_STEP_BYTES, create_dir_durable};

/// A checkpoint whose files are listed, and that any thread can write. At most one exists at a time, and none during a
/// [`SegmentWriter::restore`]. Dropping it loses nothing: the next checkpoint does its work.
#[must_use]
pub struct PendingCheckpoint {
    shared: Arc<Shared>,
    meta: CheckpointMeta,
    files: Vec<ListedFile>,
    /// The checkpoints that a follower or a backup is reading.
    held: Vec<u64>,
}

/// A file as it was when the checkpoint began. Later appends do not change these bytes.
struct ListedFile {
    identity: FileIdentity,
    written: WrittenFile,
    first_seq: Seq,
    end_seq: Seq,
}

/// The disk work that the writer has handed to checkpoints, and that none has done yet.
#[derive(Default)]
pub(super) struct Outstanding {
    /// Files with unsynced bytes.
    pub(super) unsynced: Vec<UnsyncedRange>,
    /// Files whose directory entry is not synced.
    pub(super) unnamed: Vec<FileIdentity>,
    trimmed: Vec<FileIdentity>,
    dropped: BTreeSet<String>,
}

impl SegmentWriter {
    /// Begins a checkpoint of everything appended so far: flushes pending data and lists the files. This writer must have
    /// received exactly the records of the entries up to `meta.log_index`.
    ///
    /// # Durability
    /// None before [`PendingCheckpoint::write`].
    /// # Errors
    /// Those of [`SegmentWriter::flush`]. After [`CheckpointError::DiskFull`], retry when there is free space.
    pub fn begin_checkpoint(&mut self, meta: &CheckpointMeta) -> Result<PendingCheckpoint, CheckpointError> {
        self.flush().map_err(|error| match error {
            FlushError::DiskFull { path } => CheckpointError::DiskFull { path },
            FlushError::Poisoned => CheckpointError::Poisoned,
            other => CheckpointError::Flush(other),
        })?;
        let mut outstanding = self.shared.outstanding();
        self.written.hand_over(&mut outstanding);
        outstanding.trimmed.append(&mut self.trimmed);
        outstanding.dropped.append(&mut self.dropped_directories);
        self.dropped.clear();
        let (shared, files) = (Arc::clone(&self.shared), self.list_files());
        Ok(PendingCheckpoint { shared, meta: meta.clone(), files, held: self.held.clone() })
    }

    /// Begins and writes a checkpoint on the calling thread.
    ///
    /// # Errors
    /// Those of [`SegmentWriter::begin_checkpoint`] and [`PendingCheckpoint::write`]. A fatal one poisons the writer.
    pub fn checkpoint(&mut self, meta: &CheckpointMeta, snapshot: &[u8]) -> Result<CheckpointWritten, CheckpointError> {
        use CheckpointError::{DiskFull, NotNewest, TooLarge};
        let written = self.begin_checkpoint(meta)?.write(snapshot);
        self.poisoned = !matches!(written, Ok(_) | Err(DiskFull { .. } | NotNewest { .. } | TooLarge { .. }));
        written
    }

    /// Lists the files that readers see. After a flush, these are all files except those of deleted topics.
    fn list_files(&self) -> Vec<ListedFile> {
        let mut list = Vec::new();
        for (key, view) in self.shared.views() {
            mutant!(
                ImportNotListed,
                if view.arrival != MoveId::ZERO {
                    continue;
                }
            );

            let mut add = |kind, number, bytes: u64, first_seq: Seq, end_seq: Seq| {
                let identity = FileIdentity::new(key, view.arrival, kind, number);
                let written = self.written.get(&identity).unwrap_or_default();
                assert_eq!(written.bytes, bytes, "readers see the written length of {identity:?}");
                list.push(ListedFile { identity, written, first_seq, end_seq });
            };
            for extent in &view.segments {
                add(Kind::Segment, extent.first_seq.get(), extent.bytes, extent.first_seq, extent.end_seq);
            }
            for extent in &view.segments {
                add(Kind::Index, extent.first_seq.get(), extent.index_bytes(), extent.first_seq, extent.end_seq);
            }
            for extent in &view.ledgers {
                add(Kind::Ledger, extent.number, extent.bytes, extent.lowest_seq, extent.end_seq);
            }
        }
        list
    }
}

impl PendingCheckpoint {
    /// Makes the checkpoint durable. `snapshot` is the state after exactly the entries up to its log index.
    ///
    /// Syncs every file and directory that changed since the last checkpoint. Then writes the metadata, file list and state
    /// snapshot to a temporary file, syncs it and renames it. Only then are trimmed files, files of deleted topics and older
    /// checkpoints removed.
    ///
    /// # Durability
    /// Everything that is listed is synced. After a crash in between, recovery finds the previous checkpoint and all files that
    /// it lists.
    /// # Errors
    /// After [`CheckpointError::DiskFull`] the previous checkpoint is still valid: retry when there is free space.
    /// [`CheckpointError::NotNewest`] and [`CheckpointError::TooLarge`] change nothing. After any other error the process
    /// must exit (failure rule 2).
    /// # Source
    /// Failure rules 2, 5 and 8.
    pub fn write(&self, snapshot: &[u8]) -> Result<CheckpointWritten, CheckpointError> {
        let (disk, log_index) = (&*self.shared.disk, self.meta.log_index);
        let data_dir = self.shared.topics.parent().expect("the topics directory is in the data directory");
        let dir = data_dir.join(CHECKPOINTS_DIR);
        create_dir_durable(disk, &dir).map_err(CheckpointError::io_or_full("create", &dir))?;
        let names = disk.list(&dir).map_err(CheckpointError::io("list", &dir))?;
        let older = checkpoint_numbers(&names);
        if let Some(newest) = older.last().copied().filter(|newest| *newest > log_index) {
            return Err(CheckpointError::NotNewest { asked: log_index, newest });
        }
        let mut outstanding = self.shared.outstanding();
        let synced = outstanding.sync(&self.shared)?;
        let files: Vec<CheckpointFile> = self.files.iter().map(ListedFile::entry).collect();
        let head = encode_head(&self.meta, &files, snapshot)?;
        // Remove temporary files that an earlier call left when the disk was full.
        for name in names.iter().filter(|name| is_unfinished(name)) {
            remove(disk, &dir.join(name))?;
        }
        write_checkpoint_file(disk, &dir, log_index, &head, snapshot)?;
        let is_held = self.held.iter().any(|held| older.contains(held));
        let mut removed = if is_held { 0 } else { outstanding.remove(&self.shared)? };
        for older in older.into_iter().filter(|older| *older < log_index && !self.held.contains(older)) {
            remove(disk, &checkpoint_path(&dir, older))?;
            removed += 1;
        }
        let bytes = (head.len() + snapshot.len()) as u64;
        Ok(CheckpointWritten { bytes, files: files.len() as u64, synced, removed })
    }
}

impl ListedFile {
    fn entry(&self) -> CheckpointFile {
        let Self { identity, written: WrittenFile { bytes, crc, .. }, first_seq, end_seq } = *self;
        CheckpointFile { path: identity.relative_path(), bytes, crc, first_seq, end_seq }
    }
}

impl Outstanding {
    /// Syncs the written files and the directories of new ones, and returns the number of files.
    fn sync(&mut self, shared: &Shared) -> Result<u64, CheckpointError> {
        let files: Vec<PathBuf> = self.unsynced.iter().map(|range| shared.path(&range.identity)).collect();
        let partitions: BTreeSet<PathBuf> = self.unnamed.iter().map(|file| file.folder(&shared.topics)).collect();
        let topics: BTreeSet<PathBuf> = partitions.iter().filter_map(|dir| dir.parent()).map(Path::to_owned).collect();
        let root = (!partitions.is_empty()).then(|| shared.topics.clone());
        let dirs: Vec<PathBuf> = partitions.into_iter().chain(topics).chain(root).collect();
        shared.disk.sync_all(&files, &dirs).map_err(|(path, source)| CheckpointError::io("sync", &path)(source))?;
        if shared.has_failed_sync() {
            return Err(CheckpointError::Poisoned);
        }
        for (range, path) in self.unsynced.iter().zip(&files) {
            range.confirm(shared).map_err(CheckpointError::io("sync", path))?;
        }

        (self.unsynced, self.unnamed) = Default::default();
        Ok(files.len() as u64)
    }

    /// Removes the trimmed files and those of dropped topics, and returns their number.
    fn remove(&mut self, shared: &Shared) -> Result<u64, CheckpointError> {
        let mut removed = 0;
        for identity in std::mem::take(&mut self.trimmed) {
            remove(&*shared.disk, &shared.path(&identity))?;
            removed += 1;
        }
        for directory in std::mem::take(&mut self.dropped) {
            removed += remove_topic(&*shared.disk, &shared.topics.join(directory), &|_| false)?;
        }
        Ok(removed)
    }
}

/// Writes a checkpoint to a temporary file and renames it.
pub(crate) fn write_checkpoint_file(
    disk: &dyn Disk,
    dir: &Path,
    log_index: u64,
    head: &[u8],
    snapshot: &[u8],
) -> Result<(), CheckpointError> {
    let (aside, path) = (unfinished_path(dir, log_index), checkpoint_path(dir, log_index));
    let file = disk.create_new(&aside).map_err(CheckpointError::io_or_full("create", &aside))?;
    if let Err(error) = write_in_steps(&*file, &aside, [head, snapshot]) {
        if matches!(error, CheckpointError::DiskFull { .. }) {
            // Free the space for other writers.
            remove(disk, &aside)?;
        }
        return Err(error);
    }
    disk.rename(&aside, &path).map_err(CheckpointError::io("rename", &aside))?;
    disk.sync_dir(dir).map_err(CheckpointError::io("sync", dir))
}

/// Writes and syncs a new file, a step at a time, so that no journal batch waits for all of it.
fn write_in_steps(file: &dyn DiskFile, path: &Path, parts: [&[u8]; 2]) -> Result<(), CheckpointError> {
    let sync = || file.sync_data().map_err(CheckpointError::io("sync", path));
    let (mut written, mut synced) = (0, 0);
    for chunk in parts.into_iter().flat_map(|part| part.chunks(SYNC_STEP_BYTES)) {
        if written + chunk.len() - synced > SYNC_STEP_BYTES {
            sync()?;
            synced = written;
        }
        file.write_all_at(chunk, written as u64).map_err(CheckpointError::io_or_full("write", path))?;
        written += chunk.len();
    }
    sync()
}

fn remove(disk: &dyn Disk, path: &Path) -> Result<(), CheckpointError> {
    disk.remove(path).map_err(CheckpointError::io("remove", path))
}
