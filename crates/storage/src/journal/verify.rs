//! Verifies the journal without opening it for writing, using the recovery scan but continuing past damage.

use std::io;
use std::path::Path;

use mortarmq_types::ShardId;
use mortarmq_util::error_chain;

use super::layout::{BLOCK_BYTES, BatchHeader, FileHeader, Mark, Parsed};
use super::name::{ListedFile, file_path, listed};
use super::recover::{Replay, SECOND_OF_A_NUMBER};
use super::roll::filled_bytes;
use super::torn_tail::Tail;
use super::{JOURNAL_DIR, JournalBatch, JournalError, JournalOptions};
use crate::disk::{Disk, SECTOR_BYTES, Window};
use crate::verify::{Report, VerifyError, list};

/// Checks every journal file, and returns whether any exists. `covered` is the checkpoint's log index, if there is one.
pub(crate) fn verify(
    disk: &dyn Disk,
    data_dir: &Path,
    shard: ShardId,
    covered: Option<u64>,
    report: &mut Report<'_>,
) -> Result<bool, VerifyError> {
    let dir = data_dir.join(JOURNAL_DIR);
    let files = listed(&dir, &list(disk, &dir)?);
    let Some(first) = files.first().map(|file| file.number) else {
        if covered.is_some() {
            report.damage(&dir, 0, "a checkpoint exists, but the journal after it is missing");
        }
        return Ok(false);
    };
    let mut lowest_index = None;
    let mut on_batch = |batch: JournalBatch| {
        let index = batch.entries.iter().map(|entry| entry.index).min();
        lowest_index = lowest_index.or(index);
        Ok(())
    };
    let options = JournalOptions::new(shard);
    let mut replay = Replay::new(disk, options, covered.is_some(), &mut on_batch);
    let mut expected = if covered.is_some() { first } else { 1 };
    for file in &files {
        if file.number < expected {
            report.damaged_file(disk, &file.path, 0, SECOND_OF_A_NUMBER);
            continue;
        }
        if file.number > expected {
            let what = match (expected, file.number - expected - 1) {
                (1, _) => format!("the files before number {} are missing, and no checkpoint covers them", file.number),
                (_, 0) => "the file is missing".to_owned(),
                (_, more) => format!("the file and the next {more} are missing"),
            };
            report.damage(&file_path(&dir, expected), 0, what);
            replay.resume_at(1, 0);
        }
        expected = file.number + 1;
        verify_file(&mut replay, disk, file, report);
    }
    if let Some(path) = &replay.recovered.unfinished_file {
        report.note(path, 0, "an unfinished journal file; the next start removes it");
    }
    if let (Some(covered), Some(lowest)) = (covered, lowest_index)
        && lowest > covered.saturating_add(1)
    {
        let what = format!("the journal begins with entry {lowest}, but the checkpoint ends with entry {covered}");
        report.damage(&file_path(&dir, first), 0, what);
    }
    Ok(true)
}

/// Checks one file to its end, continuing past any damage.
fn verify_file(replay: &mut Replay<'_>, disk: &dyn Disk, file: &ListedFile, report: &mut Report<'_>) {
    let path = &*file.path;
    report.read(disk.open(path).and_then(|file| file.len()).unwrap_or(0));
    let mut replayed = replay.file(file);
    while let Err(error) = replayed {
        let (damaged, offset, what) = match error {
            JournalError::Corrupt { path, offset, what } => (path, offset, what),
            JournalError::Unreadable { path, offset, source } => {
                (path, offset, format!("cannot read the file: {source}"))
            }
            error => {
                let offset = if let JournalError::UnknownVersion { offset, .. } = &error { *offset } else { 0 };
                report.damage(path, offset, error_chain(&error));
                replay.resume_at(1, 0);
                return;
            }
        };
        report.damage(&damaged, offset, what);
        // A file that is damaged at its header may hold any batch.
        let missing = if offset == 0 { 0 } else { replay.next_batch };
        // Resynchronize on the next self-describing structure: this file's header, or its next batch header.
        replay.resume_at(1, 0);
        if damaged != path {
            replayed = replay.file(file);
            continue;
        }
        replayed = match next_batch(disk, path, offset, missing) {
            Ok(None) => return,
            Ok(Some(next)) => {
                replay.resume_at(next.batch, next.previous_hash);
                replay.batches(next.window, file, next.header, next.offset)
            }
            Err(source) => return report.damage(path, offset, format!("cannot read the rest of the file: {source}")),
        };
    }
    let tail = replay.current.as_ref().filter(|current| current.path == path);
    if let Some((Tail::Torn { end }, begin)) = tail.map(|current| (current.tail, current.end)) {
        let bytes = end - begin;
        let what = format!("a crash left the last batch half-written ({bytes} bytes); the next start truncates it");
        report.note(path, begin, what);
    }
}

/// Resumes the replay after a damaged offset. Returns `None` if no batch follows in this file.
pub(super) fn go_on_behind(
    replay: &mut Replay<'_>,
    disk: &dyn Disk,
    file: &ListedFile,
    damaged: u64,
) -> Option<Result<(), JournalError>> {
    let missing = if damaged == 0 { 0 } else { replay.next_batch };
    let next = next_batch(disk, &file.path, damaged, missing).ok()??;
    replay.resume_at(next.batch, next.previous_hash);
    Some(replay.batches(next.window, file, next.header, next.offset))
}

/// A position where a scan can resume.
struct Next {
    window: Window,
    header: FileHeader,
    offset: u64,
    batch: u64,
    previous_hash: u64,
}

/// Finds the first batch with an intact header after a damaged offset. Returns `None` if the file header is damaged too.
fn next_batch(disk: &dyn Disk, path: &Path, damaged: u64, missing: u64) -> io::Result<Option<Next>> {
    let mut window = Window::open(disk.open(path)?)?;
    let Parsed::Good(header) = FileHeader::parse(window.read(0, BLOCK_BYTES)?) else { return Ok(None) };
    let end = filled_bytes(&header, window.file_bytes());
    let block_bytes = BLOCK_BYTES as u64;
    let mut offset = damaged - damaged % block_bytes + block_bytes;
    while offset + block_bytes <= end {
        // An unreadable sector here counts as part of the damage already found.
        if let Ok(sector) = window.read(offset, SECTOR_BYTES)
            && let Mark::Batch(batch) = Mark::of(sector, header.generations(), offset)
            && batch > missing
            && let Parsed::Good(found) = BatchHeader::parse(sector, header.generations())
            && (found.place().file, found.place().offset, found.place().batch) == (header.file, offset, batch)
        {
            let previous_hash = found.place().previous_hash;
            return Ok(Some(Next { window, header, offset, batch, previous_hash }));
        }
        offset += block_bytes;
    }
    Ok(None)
}
