//! Disk damage: chooses which bytes to corrupt and how, and identifies them later in order to restore them.

use std::io;
use std::path::{Path, PathBuf};

use mortarmq_storage::disk::SECTOR_BYTES;
use mortarmq_storage::{Disk, Journal, MemoryDisk};

use super::DATA_DIR;
use crate::plan::{FaultKind, Part, Way};

/// One injected corruption.
#[derive(Clone, Debug)]
pub(crate) struct Damage {
    pub(crate) kind: FaultKind,
    pub(crate) path: PathBuf,
    pub(crate) harm: Harm,
}

#[derive(Clone, Debug)]
pub(crate) enum Harm {
    /// A flipped bit. The surrounding bytes identify the damage: if they differ, the location was overwritten.
    Bit { offset: u64, bit: u8, around_from: u64, around: Vec<u8> },
    /// The whole file was replaced.
    File { good: Vec<u8>, bad: Vec<u8> },
    /// The file was deleted.
    Missing { good: Vec<u8> },
    /// A script changed the file, and only the script can restore it.
    Scripted,
}

impl Damage {
    /// Flips a bit in the last record of a segment.
    pub(crate) fn of_last_record(disk: &MemoryDisk, segment: &Path) -> Option<Self> {
        let (path, harm) = flip(disk, &[segment.to_path_buf()], 0, None)?;
        Some(Self { kind: FaultKind::Rot { part: Part::Segment, way: Way::Flip, place: 0, down_ms: 0 }, path, harm })
    }

    /// The path of the damaged file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the damage is repaired in place, while the node keeps voting.
    pub(crate) fn is_range(&self) -> bool {
        matches!(self.kind, FaultKind::Rot { part: Part::Segment | Part::Index | Part::Ledger, .. })
            && matches!(self.harm, Harm::Bit { offset, .. } if offset >= SEGMENT_HEADER_BYTES)
    }

    /// Whether the bit is in zeros that run to the end of the sector, as a power loss leaves in unsynced data. Recovery rewrites
    /// that area, and a header or position has enough zeros to be mistaken for this damage.
    pub(crate) fn is_in_hole(&self, disk: &MemoryDisk) -> bool {
        let (Harm::Bit { offset, bit, .. }, Ok(found)) = (&self.harm, disk.contents(&self.path)) else { return false };
        let place = *offset as usize;
        let end = (place + 1).next_multiple_of(SECTOR_BYTES).min(found.len());
        matches!(self.kind, FaultKind::Rot { part: Part::Segment | Part::Index | Part::Ledger, .. })
            && found[place] == 1 << bit
            && found[place + 1..end].iter().all(|byte| *byte == 0)
    }

    /// Restores the original bytes and returns whether they were still corrupt.
    pub(crate) fn mend(&self, disk: &MemoryDisk) -> bool {
        let Ok(found) = disk.contents(&self.path) else {
            return matches!(&self.harm, Harm::Missing { good } if disk.set_file(&self.path, Some(good.clone())).is_ok());
        };
        match &self.harm {
            Harm::Missing { .. } | Harm::Scripted => false,
            Harm::Bit { offset, bit, around_from, around } => {
                let from = usize::try_from(*around_from).unwrap_or(usize::MAX);
                let Some(found) = found.get(from..from.saturating_add(around.len())) else { return false };
                let place = usize::try_from(offset - around_from).expect("the offset is small");
                // Nearby bytes may have been corrupted or restored since.
                let others = found.iter().zip(around).filter(|(found, struck)| found != struck).count();
                found[place] == around[place]
                    && others <= OTHERS_MAX
                    && disk.flip_bit(&self.path, *offset, *bit).is_ok()
            }
            Harm::File { good, bad } => found == *bad && disk.replace(&self.path, good.clone()).is_ok(),
        }
    }

    /// Whether the bytes are still damaged.
    pub(crate) fn is_there(&self, disk: &MemoryDisk) -> bool {
        if matches!(self.harm, Harm::File { .. } | Harm::Missing { .. } | Harm::Scripted) {
            // The damage is forgotten at the next start. Until then, more corruption may change the file again.
            return true;
        }
        let is_there = self.mend(disk);
        if is_there {
            self.strike_again(disk);
        }
        is_there
    }

    pub(crate) fn strike_again(&self, disk: &MemoryDisk) {
        let struck = match &self.harm {
            Harm::Bit { offset, bit, .. } => disk.flip_bit(&self.path, *offset, *bit),
            Harm::File { bad, .. } => disk.replace(&self.path, bad.clone()),
            Harm::Missing { .. } => disk.set_file(&self.path, None),
            Harm::Scripted => Ok(()),
        };
        struck.expect("the file still exists");
    }
}

/// Returns the files of a part, sorted.
pub(crate) fn files_of(disk: &MemoryDisk, part: Part) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let _ = walk(disk, Path::new(DATA_DIR), &mut files);
    files.retain(|path| match part {
        Part::Identity => path.file_name().is_some_and(|name| name == "identity"),
        Part::Journal | Part::Segment | Part::Index | Part::Ledger | Part::Checkpoint => {
            path.extension().is_some_and(|extension| extension.to_string_lossy() == part.to_string())
        }
    });
    files.sort();
    files
}

/// Collects the files below a directory.
pub(crate) fn walk(disk: &MemoryDisk, dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for name in disk.list(dir)? {
        let path = dir.join(name);
        match disk.open(&path) {
            Ok(_) => files.push(path),
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => walk(disk, &path, files)?,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the nonempty files and their contents.
fn filled(disk: &MemoryDisk, files: &[PathBuf]) -> Vec<(PathBuf, Vec<u8>)> {
    let contents = files.iter().filter_map(|path| Some((path.clone(), disk.contents(path).ok()?)));
    contents.filter(|(_, bytes)| !bytes.is_empty()).collect()
}

pub(crate) fn flip(
    disk: &MemoryDisk,
    files: &[PathBuf],
    place: u64,
    journal_end: Option<(PathBuf, u64)>,
) -> Option<(PathBuf, Harm)> {
    let is_newest = place & NEWEST != 0;
    let mut files = filled(disk, files);
    if is_newest {
        // Keep the last file of each directory.
        let folders: Vec<Option<PathBuf>> =
            files.iter().map(|(path, _)| path.parent().map(Path::to_path_buf)).collect();
        let mut place = 0;
        files.retain(|_| {
            place += 1;
            folders.get(place) != Some(&folders[place - 1])
        });
    }
    let (path, bytes) = &files[choose(files.len(), place)?];
    let place = place / FILES_MAX;
    let (path, end) = match &journal_end {
        Some((path, end)) if is_newest => (path, *end),
        _ => (path, bytes.len() as u64),
    };
    let reach = if is_newest { end.min(NEWEST_BYTES) } else { end };
    let offset = end - 1 - (place / 2 / 8).checked_rem(reach)?;
    let bit = (place / 2 % 8) as u8;
    disk.flip_bit(path, offset, bit).ok()?;
    let around_from = offset.saturating_sub(AROUND_BYTES);
    let bytes = disk.contents(path).ok()?;
    let end = bytes.len().min((offset + AROUND_BYTES) as usize);
    let around = bytes[around_from as usize..end].to_vec();
    Some((path.clone(), Harm::Bit { offset, bit, around_from, around }))
}

pub(crate) fn cut(
    disk: &MemoryDisk,
    files: &[PathBuf],
    place: u64,
    journal_step_bytes: Option<u64>,
) -> Option<(PathBuf, Harm)> {
    let files = filled(disk, files);
    let (file, place) = (choose(files.len(), place)?, place / FILES_MAX);
    let (path, good) = &files[file];
    // Truncate some files inside their header.
    let within = if place.is_multiple_of(4) { good.len().min(HEADER_BYTES) } else { good.len() };
    let length = place / 4 % within as u64;
    if let Some(step_bytes) = journal_step_bytes
        && file + 1 == files.len()
        && length.is_multiple_of(step_bytes)
    {
        // A single node cannot detect that its newest file was truncated to a length that it once had.
        return None;
    }
    let bad = good[..usize::try_from(length).ok()?].to_vec();
    disk.replace(path, bad.clone()).ok()?;
    Some((path.clone(), Harm::File { good: good.clone(), bad }))
}

pub(crate) fn old(
    disk: &MemoryDisk,
    former: &MemoryDisk,
    part: Part,
    files: &[PathBuf],
    place: u64,
) -> Option<(PathBuf, Harm)> {
    let mut changed: Vec<(PathBuf, Vec<u8>, Vec<u8>)> = Vec::new();
    let formers = files_of(former, part);
    for (path, good) in filled(disk, files) {
        // A checkpoint never changes, so substitute the previous one.
        let before = if part == Part::Checkpoint { formers.first() } else { formers.iter().find(|old| **old == path) };
        let bad = before.and_then(|before| former.contents(before).ok());
        changed.extend(bad.filter(|bad| *bad != good).map(|bad| (path, good, bad)));
    }
    if part == Part::Journal && changed.last().map(|(path, ..)| path) == files.last() {
        // Nothing else records the newest file's length, so a single node cannot detect the rollback.
        changed.pop();
    }
    let (path, good, bad) = changed.swap_remove(choose(changed.len(), place)?);
    disk.replace(&path, bad.clone()).ok()?;
    Some((path, Harm::File { good, bad }))
}

/// Deletes a file, more often the newest.
pub(crate) fn delete(disk: &MemoryDisk, files: &[PathBuf], place: u64) -> Option<(PathBuf, Harm)> {
    let newest = files.last()?;
    if newest.extension()? == "journal" {
        // The loss of a file that the marker does not name yet cannot be detected.
        let marked = Journal::marked_newest(disk, Path::new(DATA_DIR)).ok()??;
        newest.file_stem()?.to_str()?.parse().ok().filter(|number: &u64| *number == marked)?;
    }
    let path = if place & NEWEST == 0 { &files[choose(files.len(), place)?] } else { newest };
    let good = disk.contents(path).ok()?;
    disk.set_file(path, None).ok()?;
    Some((path.clone(), Harm::Missing { good }))
}

fn choose(count: usize, place: u64) -> Option<usize> {
    usize::try_from(place % FILES_MAX).ok()?.checked_rem(count)
}

/// Every file header ends within this many bytes.
const HEADER_BYTES: usize = 4096;
/// The header of a segment, an index or a ledger file.
const SEGMENT_HEADER_BYTES: u64 = 32;
/// The `place` modulo this value selects the file, and the quotient selects the byte and bit.
const FILES_MAX: u64 = 1024;
/// The bit of `place` that targets the most recently written data.
pub(crate) const NEWEST: u64 = FILES_MAX;
const NEWEST_BYTES: u64 = 4096;
const AROUND_BYTES: u64 = 16;
/// Maximum number of nearby bytes that may have changed since a bit was flipped.
const OTHERS_MAX: usize = 12;
