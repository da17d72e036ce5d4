//! Starts a data directory with a copy of a checkpoint and its files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::{BackupError, PIECE_BYTES, failed, require_only};
use crate::checkpoint::{CHECKPOINTS_DIR, CheckpointFile, LoadedCheckpoint, encode_head};
use crate::disk::{Disk, UnsyncedFiles, create_dir_durable};
use crate::segment::write_checkpoint_file;

/// Checks that a directory is missing or empty.
///
/// # Errors
/// [`BackupError::NotEmpty`], or a disk error.
pub fn require_empty(disk: &dyn Disk, dir: &Path) -> Result<(), BackupError> {
    require_only(disk, dir, &[])
}

/// Copies the listed bytes of every file from `source` to `target`, and writes the checkpoint there. `on_bytes` reports progress.
/// Returns the source files that fail their checksum, which are copied as they are.
///
/// # Durability
/// The files and the checkpoint.
/// # Errors
/// Disk errors, also if a file is missing or too short.
pub fn copy_checkpoint(
    disk: &dyn Disk,
    (source, target): (&Path, &Path),
    loaded: &LoadedCheckpoint,
    on_bytes: &mut dyn FnMut(u64),
) -> Result<Vec<PathBuf>, BackupError> {
    let (mut damaged, mut files, mut dirs) = (Vec::new(), Vec::new(), BTreeSet::new());
    let mut unsynced = UnsyncedFiles::default();
    for file in loaded.files.list() {
        let (from, to) = (source.join(&file.path), target.join(&file.path));
        dirs.extend(to.ancestors().skip(1).take(3).map(Path::to_path_buf));
        if copy_file(disk, (&from, &to), file, &mut unsynced, on_bytes)? != file.crc {
            damaged.push(from);
        }
        files.push(to);
    }
    let dirs: Vec<PathBuf> = dirs.into_iter().rev().collect();
    disk.sync_all(&files, &dirs).map_err(|(path, error)| failed("sync", &path)(error))?;
    let checkpoints = target.join(CHECKPOINTS_DIR);
    create_dir_durable(disk, &checkpoints).map_err(failed("create", &checkpoints))?;
    let head = encode_head(&loaded.meta, loaded.files.list(), &loaded.snapshot)?;
    write_checkpoint_file(disk, &checkpoints, loaded.meta.log_index, &head, &loaded.snapshot)?;
    Ok(damaged)
}

/// Returns the checksum of the copied bytes.
fn copy_file(
    disk: &dyn Disk,
    (from, to): (&Path, &Path),
    listed: &CheckpointFile,
    unsynced: &mut UnsyncedFiles,
    on_bytes: &mut dyn FnMut(u64),
) -> Result<u32, BackupError> {
    let dir = to.parent().expect("a listed file is in a partition's directory");
    disk.create_dir_all(dir).map_err(failed("create", dir))?;
    let source = disk.open_to_read(from).map_err(failed("read", from))?;
    let target = disk.create_new(to).map_err(failed("create", to))?;
    unsynced.add(disk, to, &target, listed.bytes).map_err(|(path, error)| failed("sync", &path)(error))?;
    let (mut crc, mut piece) = (0, Vec::new());
    for offset in (0..listed.bytes).step_by(PIECE_BYTES as usize) {
        piece.resize((listed.bytes - offset).min(u64::from(PIECE_BYTES)) as usize, 0);
        source.read_exact_at(&mut piece, offset).map_err(failed("read", from))?;
        target.write_all_at(&piece, offset).map_err(failed("write", to))?;
        crc = crc32c::crc32c_append(crc, &piece);
        on_bytes(piece.len() as u64);
    }
    Ok(crc)
}
