//! Rolls the partition files back to a checkpoint by truncating each to its listed length.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use mortarmq_types::{Mutant, Seq};

use super::files::{Key, SegmentExtent, View, read_error};
use super::layout::{FILE_HEADER_BYTES, FileIdentity, HeaderCheck, INDEX_ENTRY_BYTES, Kind, VERSION};
use super::remove::remove_unlisted;
use super::writer::PartitionTail;
use super::{ReadError, SegmentWriter};
use crate::checkpoint::{CheckpointError, CheckpointFile, CheckpointFiles};
use crate::disk::{Disk, DiskFile, ReadOnly};
use crate::journal::Journal;
use crate::ledger::LedgerExtent;
use crate::staging::staged;

impl SegmentWriter {
    /// Restores the files of a checkpoint: every listed file is truncated to its listed length, every other file is
    /// removed, and appends continue from there. Replaying the journal rewrites the rest.
    ///
    /// File contents are not read, except for the header of a file that is truncated. Readers detect and report
    /// corruption later.
    ///
    /// # Durability
    /// None is needed: until the next checkpoint, a crash leads back to this one, which tolerates files that are longer
    /// than listed or not listed.
    /// # Errors
    /// [`CheckpointError::Corrupt`] if a listed file is too short or missing, [`CheckpointError::Reopen`] if a file to
    /// truncate has the wrong header, and [`CheckpointError::JournalMissing`] if there is no journal to continue from.
    /// Nothing was changed.
    /// # Source
    /// Failure rules 3 and 4.
    pub fn restore(&mut self, files: &CheckpointFiles) -> Result<(), CheckpointError> {
        if self.poisoned {
            return Err(CheckpointError::Poisoned);
        }
        let (disk, topics) = (self.shared.disk.clone(), self.shared.topics.clone());
        let data_dir = topics.parent().expect("the topics directory is in the data directory");
        if !Journal::exists(&*disk, data_dir).map_err(CheckpointError::io("list", data_dir))? {
            return Err(CheckpointError::JournalMissing { topics });
        }
        let longer = files.longer_on(&*disk, data_dir, |_| false)?;
        let listed: BTreeSet<PathBuf> = files.list().iter().map(|file| data_dir.join(&file.path)).collect();
        // Stay poisoned until the restore is complete: a partial restore is neither the checkpoint nor the earlier
        // state.
        self.poisoned = true;
        self.forget_all();
        for (path, bytes) in longer {
            disk.open(&path).and_then(|file| file.set_len(bytes)).map_err(CheckpointError::io("cut", &path))?;
        }
        remove_unlisted(&*disk, &topics, &|path| listed.contains(path))?;
        for file in files.list() {
            let identity = FileIdentity::of_relative_path(&file.path).expect(CHECKED);
            self.written.restored(identity, file.bytes, file.crc);
        }
        for (key, view) in files.views() {
            self.arrivals.insert(key.0, view.arrival);
            self.partitions.insert(*key, PartitionTail::restored(*key, view));
            self.shared.publish(*key, |empty| *empty = view.clone());
        }
        self.poisoned = false;
        Ok(())
    }
}

impl CheckpointFiles {
    /// Checks that [`SegmentWriter::restore`] would accept the files on a disk, without changing anything. With `is_installing`,
    /// a file may still have its staging name.
    ///
    /// # Errors
    /// As [`SegmentWriter::restore`].
    pub fn check_on(&self, disk: &dyn Disk, data_dir: &Path, is_installing: bool) -> Result<(), CheckpointError> {
        let disk = &ReadOnly(disk);
        let is_staged = |file: &CheckpointFile| {
            let found = || disk.open(&staged(&data_dir.join(&file.path)))?.len();
            is_installing && found().is_ok_and(|found| found == file.bytes)
        };
        self.longer_on(disk, data_dir, is_staged).map(drop)
    }

    /// Checks that no file is missing or too short. Returns the path and listed length of each file that must be truncated.
    fn longer_on(
        &self,
        disk: &dyn Disk,
        data_dir: &Path,
        is_staged: impl Fn(&CheckpointFile) -> bool,
    ) -> Result<Vec<(PathBuf, u64)>, CheckpointError> {
        let mut longer = Vec::new();
        for listed in self.list().iter().filter(|file| !is_staged(file)) {
            let (path, expected_bytes) = (data_dir.join(&listed.path), listed.bytes);
            let file = match disk.open(&path) {
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                    return Err(CheckpointError::Corrupt { path, found_bytes: None, expected_bytes });
                }
                opened => opened.map_err(CheckpointError::io("open", &path))?,
            };
            let found = file.len().map_err(CheckpointError::io("read", &path))?;
            if found < expected_bytes {
                return Err(CheckpointError::Corrupt { path, found_bytes: Some(found), expected_bytes });
            }
            if found > expected_bytes && !Mutant::SegmentNotTruncated.is_on() {
                if Mutant::CutBeforeRefusal.is_on() {
                    file.set_len(expected_bytes).map_err(CheckpointError::io("cut", &path))?;
                }
                let identity = FileIdentity::of_relative_path(&listed.path).expect(CHECKED);
                check_header(&*file, &path, identity).map_err(CheckpointError::Reopen)?;
                longer.push((path, expected_bytes));
            }
        }
        Ok(longer)
    }
}

fn check_header(file: &dyn DiskFile, path: &Path, identity: FileIdentity) -> Result<(), ReadError> {
    let mut header = [0; FILE_HEADER_BYTES];
    file.read_exact_at(&mut header, 0).map_err(|source| read_error(path, 0, source))?;
    let path = path.to_path_buf();
    match identity.check(&header) {
        HeaderCheck::Good => Ok(()),
        HeaderCheck::UnknownVersion(found) => Err(ReadError::UnknownVersion { path, found, supported: VERSION }),
        HeaderCheck::Damaged(what) => Err(ReadError::Corrupt { path, offset: 0, what }),
    }
}

/// The `expect` message for the paths in a checkpoint's file list.
const CHECKED: &str = "the list was validated when it was built";

/// Builds the readers' views of a checkpoint's files. The error gives the position of an invalid file in the list, and
/// the reason.
pub(crate) fn views_of(list: &[CheckpointFile]) -> Result<BTreeMap<Key, View>, (usize, &'static str)> {
    let mut views: BTreeMap<Key, View> = BTreeMap::new();
    let mut last: Option<FileIdentity> = None;
    let mut indexes = 0;
    for (position, file) in list.iter().enumerate() {
        let wrong = |what| (position, what);
        let identity =
            FileIdentity::of_relative_path(&file.path).ok_or(wrong("a listed file belongs to no partition"))?;
        if last.is_some_and(|last| last >= identity) {
            return Err(wrong("the listed files are not in order"));
        }
        if last.is_some_and(|last| last.topic == identity.topic && last.arrival != identity.arrival) {
            return Err(wrong("a topic is listed in two directories"));
        }
        last = Some(identity);
        if file.bytes < FILE_HEADER_BYTES as u64 {
            return Err(wrong("a listed file is shorter than its header"));
        }
        let view = views.entry((identity.topic, identity.partition)).or_default();
        view.arrival = identity.arrival;
        let (first_seq, end_seq, bytes) = (file.first_seq, file.end_seq, file.bytes);
        match identity.kind {
            Kind::Segment => {
                let follows = view.segments.last().is_none_or(|last| last.end_seq == first_seq);
                let is_empty = end_seq == first_seq && bytes == FILE_HEADER_BYTES as u64;
                let has_range = first_seq >= Seq::FIRST && (end_seq > first_seq || is_empty);
                if !follows || first_seq.get() != identity.number || !has_range {
                    return Err(wrong("a listed segment does not follow the previous one"));
                }
                view.segments.push(SegmentExtent { first_seq, end_seq, bytes });
            }
            Kind::Index => {
                let records = end_seq.above(first_seq);
                let fits = |extent: &&SegmentExtent| extent.first_seq.get() == identity.number;
                let segment = view.segments.iter().find(fits).map(|extent| (extent.first_seq, extent.end_seq));
                let expected = records.checked_mul(INDEX_ENTRY_BYTES as u64).map(|lines| lines.checked_add(32));
                if segment != Some((first_seq, end_seq)) || expected != Some(Some(bytes)) {
                    return Err(wrong("a listed index does not match its segment"));
                }
                indexes += 1;
            }
            Kind::Ledger => {
                let number = identity.number;
                view.ledgers.push(LedgerExtent { number, bytes, lowest_seq: first_seq, end_seq });
            }
        }
    }
    // Each index matched a different segment, so equal counts mean that every segment has an index.
    let segments: usize = views.values().map(|view| view.segments.len()).sum();
    if indexes == segments { Ok(views) } else { Err((list.len(), "a listed segment has no index")) }
}
