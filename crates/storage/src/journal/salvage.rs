//! Salvages the hard state (term and vote) from a corrupt journal, if the damage did not reach it.
//!
//! Every batch repeats the hard state, so the newest batch has the current one. A batch is known to be the newest only if
//! the scan of the last file, skipping all damage, reaches an intact batch and continues from there to a clean end.

use std::path::Path;

use mortarmq_types::ShardId;

use super::name::listed;
use super::recover::Replay;
use super::verify::go_on_behind;
use super::{HardState, JOURNAL_DIR, Journal, JournalError, JournalOptions};
use crate::disk::{Disk, ReadOnly};

impl Journal {
    /// Reads the hard state of an unrecoverable journal, skipping the damage. Returns `None` if the newest hard state may be
    /// lost. Changes nothing on disk.
    ///
    /// # Source
    /// Failure rule 3; docs/internals/repair.md.
    #[must_use]
    pub fn salvage(disk: &dyn Disk, data_dir: &Path, shard: ShardId) -> Option<HardState> {
        let (disk, dir) = (&ReadOnly(disk), data_dir.join(JOURNAL_DIR));
        let files = listed(&dir, &disk.list(&dir).ok()?);
        // Read only the newest file: the hard state in older files may be stale.
        let newest = files.last()?;
        let mut last = None;
        let mut on_batch = |batch: super::JournalBatch| {
            last = Some(batch.hard_state);
            Ok(())
        };
        let mut replay = Replay::new(disk, JournalOptions::new(shard), true, &mut on_batch);
        replay.resume_at(1, 0);
        let mut replayed = replay.file(newest);
        let mut is_damaged = false;
        while let Err(error) = replayed {
            let offset = match error {
                JournalError::Corrupt { ref path, offset, .. } if *path == newest.path => offset,
                JournalError::Unreadable { ref path, offset, .. } if *path == newest.path => offset,
                _ => return None,
            };
            is_damaged = true;
            replayed = go_on_behind(&mut replay, disk, newest, offset)?;
        }
        // An unfinished file has no hard state, and the previous file was not read.
        if replay.recovered.unfinished_file.is_some() {
            return None;
        }
        if Self::marked_newest(disk, data_dir).ok()?.is_some_and(|newest| !replay.has_reached(newest)) {
            return None;
        }
        let of_header = replay.recovered.hard_state;
        drop(replay);
        // If the file has no batch, its header has the hard state from when the file was started.
        last.or((!is_damaged).then_some(of_header))
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};
    use std::sync::Arc;

    use bytes::Bytes;
    use mortarmq_types::ShardId;

    use crate::disk::MemoryDisk;
    use crate::journal::{HardState, Journal, JournalBatch, JournalEntry, JournalError, JournalOptions};

    const DATA_DIR: &str = "/data";

    fn recover(disk: &MemoryDisk) -> Result<Journal, JournalError> {
        let options = JournalOptions { file_bytes: 24 << 10, spare_files: 0, ..JournalOptions::new(ShardId::ZERO) };
        let (disk, dir) = (Arc::new(disk.clone()), Path::new(DATA_DIR));
        Journal::recover(disk, dir, options, Bytes::from_static(b"voters"), None, &mut |_| Ok(()))
            .map(|(journal, _)| journal)
    }

    /// Writes batches across three files, each with a different term and vote. Also returns the last term and vote.
    fn filled(batches: u64) -> (MemoryDisk, HardState) {
        let disk = MemoryDisk::new();
        let mut journal = recover(&disk).expect("an empty disk");
        let mut last = HardState::default();
        for index in 1..=batches {
            last = HardState { term: index, vote: index % 3, commit: 0 };
            let entries = vec![JournalEntry { index, term: index, kind: 0, data: Bytes::from(vec![7; 3000]) }];
            journal.append(&JournalBatch { hard_state: last, entries, ..JournalBatch::default() }).expect("no crash");
        }
        (disk, last)
    }

    fn files(disk: &MemoryDisk) -> Vec<PathBuf> {
        use crate::disk::Disk;
        let dir = Path::new(DATA_DIR).join("journal");
        disk.list(&dir).expect("a folder").into_iter().map(|name| dir.join(name)).collect()
    }

    #[test]
    fn p1_wherever_a_journal_rots_an_older_vote_is_never_taken_for_the_newest() {
        let (mut kept, mut lost) = (0, 0);
        // The last file holds some batches, one, or as many as fit.
        for batches in [13, 11, 15] {
            let (disk, last) = filled(batches);
            assert_eq!(files(&disk).len(), 3);
            for path in files(&disk) {
                for offset in (0..disk.contents(&path).expect("it is there").len() as u64).step_by(97) {
                    disk.flip_bit(&path, offset, 2).expect("inside the file");
                    if recover(&disk.after_process_kill()).is_err() {
                        match Journal::salvage(&disk, Path::new(DATA_DIR), ShardId::ZERO) {
                            Some(found) => {
                                assert_eq!(
                                    (found.term, found.vote),
                                    (last.term, last.vote),
                                    "{} {offset}",
                                    path.display()
                                );
                                kept += 1;
                            }
                            None => lost += 1,
                        }
                    }
                    disk.flip_bit(&path, offset, 2).expect("inside the file");
                }
            }
        }
        assert!(kept > 500 && lost > 50, "{kept} kept, {lost} lost");
    }

    #[test]
    fn p1_a_journal_that_lost_its_end_tells_no_vote() {
        let (disk, _) = filled(13);
        let newest = files(&disk).pop().expect("three");
        let whole = disk.contents(&newest).expect("it is there");
        for length in [0, 100, 4096, 5000, 8192, 12_288] {
            disk.replace(&newest, whole[..length].to_vec()).expect("it is there");
            assert_eq!(Journal::salvage(&disk, Path::new(DATA_DIR), ShardId::ZERO), None, "{length}");
        }
    }
}
