//! Finding and reading the newest checkpoint.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::layout::parse;
use super::{CHECKPOINTS_DIR, CheckpointError, LoadedCheckpoint};
use crate::disk::{Disk, ReadOnly};

/// Reads the newest checkpoint of a data directory, or returns `None` if there is none. Removes the temporary file of an
/// interrupted [`crate::SegmentWriter::checkpoint`].
///
/// # Durability
/// The checkpoint's name is synced on return. The process that renamed it may have crashed before syncing the directory, and
/// startup relies on this checkpoint: it removes the files that are not listed.
/// # Errors
/// [`CheckpointError::Damaged`], [`CheckpointError::Unreadable`] and [`CheckpointError::UnknownVersion`] for the newest
/// one. Nothing was changed. An older one is never used instead: the files and journal no longer go back that far.
/// # Source
/// Failure rules 3 and 5; P11.
pub fn load_checkpoint(disk: &dyn Disk, data_dir: &Path) -> Result<Option<LoadedCheckpoint>, CheckpointError> {
    let dir = data_dir.join(CHECKPOINTS_DIR);
    let names = list_if_there(disk, &dir).map_err(CheckpointError::io("list", &dir))?;
    let newest = match checkpoint_numbers(&names).last().copied() {
        None => None,
        Some(log_index) => Some(read_checkpoint(disk, &dir, log_index)?),
    };
    if newest.is_some() {
        for dir in [&dir, data_dir] {
            disk.sync_dir(dir).map_err(CheckpointError::io("sync", dir))?;
        }
    }
    for name in names.iter().filter(|name| is_unfinished(name)) {
        let path = dir.join(name);
        disk.remove(&path).map_err(CheckpointError::io("remove", &path))?;
    }
    Ok(newest)
}

/// Reads the checkpoint that the next start would use, without changing anything. The flag tells whether it is another
/// node's checkpoint whose install was interrupted.
///
/// # Errors
/// As [`load_checkpoint`].
pub fn peek_checkpoint(disk: &dyn Disk, data_dir: &Path) -> Result<Option<(LoadedCheckpoint, bool)>, CheckpointError> {
    let (disk, dir) = (&ReadOnly(disk), data_dir.join(CHECKPOINTS_DIR));
    let names = list_if_there(disk, &dir).map_err(CheckpointError::io("list", &dir))?;
    if let Some((log_index, true)) = newest_install(&names) {
        let path = install_path(&dir, log_index);
        return Ok(Some((parse(&path, log_index, &read_whole(disk, &path)?)?, true)));
    }
    let newest = checkpoint_numbers(&names).pop();
    newest.map(|log_index| Ok((read_checkpoint(disk, &dir, log_index)?, false))).transpose()
}

pub(crate) fn read_checkpoint(
    disk: &dyn Disk,
    dir: &Path,
    log_index: u64,
) -> Result<LoadedCheckpoint, CheckpointError> {
    let path = checkpoint_path(dir, log_index);
    let bytes = read_whole(disk, &path)?;
    parse(&path, log_index, &bytes)
}

/// The log indexes of the checkpoints among these names, in ascending order.
pub(crate) fn checkpoint_numbers(names: &[String]) -> Vec<u64> {
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| checkpoint_number(name)).collect();
    numbers.sort_unstable();
    numbers
}

/// Whether this is the temporary name of an unfinished checkpoint.
pub(crate) fn is_unfinished(name: &str) -> bool {
    name.strip_suffix(UNFINISHED_SUFFIX).is_some_and(|name| checkpoint_number(name).is_some())
}

/// The name of a checkpoint.
pub(crate) fn checkpoint_name(log_index: u64) -> String {
    format!("{log_index:020}{SUFFIX}")
}

/// The path of a checkpoint.
pub(crate) fn checkpoint_path(dir: &Path, log_index: u64) -> PathBuf {
    dir.join(checkpoint_name(log_index))
}

/// The path of a checkpoint that is being written.
pub(crate) fn unfinished_path(dir: &Path, log_index: u64) -> PathBuf {
    dir.join(format!("{log_index:020}{SUFFIX}{UNFINISHED_SUFFIX}"))
}

/// The path of another node's checkpoint while it is being installed.
pub(crate) fn install_path(dir: &Path, log_index: u64) -> PathBuf {
    dir.join(format!("{log_index:020}{SUFFIX}{INSTALL_SUFFIX}"))
}

/// Returns the newest checkpoint among these names whose install began, and whether the install is still in progress. It is
/// complete once the checkpoint has its final name.
pub(crate) fn newest_install(names: &[String]) -> Option<(u64, bool)> {
    let installed = |name: &String| checkpoint_number(name.strip_suffix(INSTALL_SUFFIX)?);
    let log_index = names.iter().filter_map(installed).max()?;
    let newest = names.iter().filter_map(|name| checkpoint_number(name)).max();
    Some((log_index, newest.is_none_or(|newest| newest < log_index)))
}

/// The names in a directory; empty if the directory does not exist.
pub(crate) fn list_if_there(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<String>> {
    match disk.list(dir) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Vec::new()),
        listed => listed,
    }
}

fn checkpoint_number(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    let number = digits.parse().ok()?;
    (format!("{number:020}") == digits).then_some(number)
}

/// Reads a file in chunks, so that a read error can report its offset.
fn read_whole(disk: &dyn Disk, path: &Path) -> Result<Bytes, CheckpointError> {
    let failed = || CheckpointError::io("read", path);
    let file = disk.open(path).map_err(failed())?;
    let length = file.len().and_then(|length| usize::try_from(length).map_err(|_| io::ErrorKind::FileTooLarge.into()));
    let mut bytes = vec![0; length.map_err(failed())?];
    let mut offset = 0;
    for piece in bytes.chunks_mut(PIECE_BYTES) {
        file.read_exact_at(piece, offset).map_err(|source| {
            let path = path.to_path_buf();
            CheckpointError::Unreadable { path, offset, source }
        })?;
        offset += piece.len() as u64;
    }
    Ok(Bytes::from(bytes))
}

/// Large enough to read a big checkpoint in few calls, and small enough to locate a read error.
const PIECE_BYTES: usize = 64 << 10;

const SUFFIX: &str = ".checkpoint";
const UNFINISHED_SUFFIX: &str = ".new";
const INSTALL_SUFFIX: &str = ".install";
