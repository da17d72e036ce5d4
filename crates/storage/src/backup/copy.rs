//! Starts a data directory with a copy of a checkpoint and its files.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::{BackupError, PIECE_BYTES, failed, read_with_gaps, require_only};
use crate::checkpoint::{CHECKPOINTS_DIR, CheckpointFile, LoadedCheckpoint, encode_head};
use crate::disk::{Disk, DiskFile, UnsyncedFiles, create_dir_durable};
use crate::segment::{DamagedFile, KeyAndSize, Salvage, write_checkpoint_file};
use crate::staging::{read_whole, sync_failed};

/// Checks that a directory is missing or empty.
///
/// # Errors
/// [`BackupError::NotEmpty`], or a disk error.
pub fn require_empty(disk: &dyn Disk, dir: &Path) -> Result<(), BackupError> {
    require_only(disk, dir, &[])
}

/// Copies the listed bytes of every file from `source` to `target`, and writes the checkpoint there. `on_bytes` reports progress.
/// Returns the files that are corrupt, truncated or missing, of which the readable part is copied.
///
/// The new checkpoint lists the checksums of the copies, or no other node could catch up from it. Each lost entry still fails
/// its own checksum.
///
/// # Durability
/// The files and the checkpoint.
/// # Errors
/// Disk errors of the target, or a source file that this user may not read.
pub fn copy_checkpoint(
    disk: &dyn Disk,
    (source, target): (&Path, &Path),
    loaded: &LoadedCheckpoint,
    key_and_size: KeyAndSize,
    on_bytes: &mut dyn FnMut(u64),
) -> Result<Vec<DamagedFile>, BackupError> {
    let mut copier =
        Copier { disk, source, target, key_and_size, unsynced: UnsyncedFiles::default(), damaged: Vec::new() };
    let mut list = loaded.files.list().to_vec();
    let mut dirs = BTreeSet::new();
    for file in &mut list {
        file.crc = copier.copy(file)?;
        dirs.extend(target.join(&file.path).ancestors().skip(1).take(3).map(Path::to_path_buf));
        on_bytes(file.bytes);
    }

    let dirs: Vec<PathBuf> = dirs.into_iter().rev().collect();
    copier.unsynced.sync(disk).map_err(sync_failed)?;
    disk.sync_all(&[], &dirs).map_err(sync_failed)?;

    let checkpoints = target.join(CHECKPOINTS_DIR);
    create_dir_durable(disk, &checkpoints).map_err(failed("create", &checkpoints))?;
    let head = encode_head(&loaded.meta, &list, &loaded.snapshot)?;
    write_checkpoint_file(disk, &checkpoints, loaded.meta.log_index, &head, &loaded.snapshot)?;
    Ok(copier.damaged)
}

struct Copier<'a> {
    disk: &'a dyn Disk,
    source: &'a Path,
    target: &'a Path,
    key_and_size: KeyAndSize,
    unsynced: UnsyncedFiles,
    damaged: Vec<DamagedFile>,
}

impl Copier<'_> {
    /// Copies a file, and returns the checksum of the copy.
    fn copy(&mut self, listed: &CheckpointFile) -> Result<u32, BackupError> {
        let to = self.target.join(&listed.path);
        let dir = to.parent().expect("a listed file is in a partition's directory");
        self.disk.create_dir_all(dir).map_err(failed("create", dir))?;
        let target = self.disk.create_new(&to).map_err(failed("create", &to))?;
        self.unsynced.add(self.disk, &to, &target, listed.bytes).map_err(sync_failed)?;

        let from = self.source.join(&listed.path);
        let contents = match self.disk.open_to_read(&from) {
            Ok(source) if copy_intact(&*source, listed, &*target).map_err(failed("write", &to))? => {
                return Ok(listed.crc);
            }
            Ok(source) => read_with_gaps(&*source, listed.bytes),
            Err(error) if !is_damage(&error) => return Err(failed("read", &from)(error)),
            Err(_) => vec![0; listed.bytes as usize],
        };

        let mut salvage = Salvage::new(listed, contents);
        if let Some(segment) = salvage.indexed_segment() {
            // A checkpoint lists a segment before its index, so it is copied already.
            let path = self.target.join(segment);
            let segment = self.disk.open_to_read(&path).map_err(failed("read", &path))?;
            let bytes = segment.len().map_err(failed("read", &path))?;
            salvage.rebuild_index(&read_whole(&*segment, &path, bytes)?, self.key_and_size);
        }

        target.write_all_at(&salvage.contents, 0).map_err(failed("write", &to))?;
        self.damaged.push(salvage.report());
        Ok(crc32c::crc32c(&salvage.contents))
    }
}

/// Whether a file cannot be opened because it is lost, and not because this process lacks a permission or a resource.
fn is_damage(error: &io::Error) -> bool {
    !matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::OutOfMemory)
        && !matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Copies a file piece by piece. Returns whether it was readable and had the listed checksum.
fn copy_intact(source: &dyn DiskFile, listed: &CheckpointFile, target: &dyn DiskFile) -> io::Result<bool> {
    let mut crc = 0;
    let mut piece = Vec::new();
    for offset in (0..listed.bytes).step_by(PIECE_BYTES as usize) {
        piece.resize((listed.bytes - offset).min(u64::from(PIECE_BYTES)) as usize, 0);
        if source.read_exact_at(&mut piece, offset).is_err() {
            return Ok(false);
        }
        target.write_all_at(&piece, offset)?;
        crc = crc32c::crc32c_append(crc, &piece);
    }
    Ok(crc == listed.crc)
}

#[cfg(test)]
mod tests {
    use super::{Errno, is_damage};

    #[test]
    fn lack_of_resources_is_no_damage() {
        let errors = [Errno::NOENT, Errno::IO, Errno::ACCESS, Errno::MFILE, Errno::NOMEM];
        assert_eq!(errors.map(|errno| is_damage(&errno.into())), [true, true, false, false, false]);
    }
}
