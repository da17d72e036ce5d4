//! Reads a backup and checks it against its manifest, without changing anything.

use std::io;
use std::path::Path;

use mortarmq_util::error_chain;

use super::{BackupError, MANIFEST, Manifest, SavedShard, was_saved_damaged};
use crate::checkpoint::{CHECKPOINTS_DIR, CheckpointFile, LoadedCheckpoint, checkpoint_path, read_checkpoint};
use crate::disk::{Disk, ReadOnly};
use crate::shard_dirs::replica_dir;
use crate::staging::crc_of;
use crate::verify::{Finding, Report, Summary};

/// Reads the manifest of a backup.
///
/// # Errors
/// If it is missing, damaged or unreadable. The error names the file.
pub fn require_manifest(disk: &dyn Disk, dir: &Path) -> Result<Manifest, BackupError> {
    Manifest::read(disk, dir)?.ok_or(BackupError::Incomplete { path: dir.join(MANIFEST.name) })
}

/// Reads a checkpoint that the manifest in `dir` names.
///
/// # Errors
/// As [`require_manifest`].
pub fn load_shard(disk: &dyn Disk, dir: &Path, saved: SavedShard) -> Result<LoadedCheckpoint, BackupError> {
    let checkpoints = replica_dir(dir, saved.shard).join(CHECKPOINTS_DIR);
    let loaded = read_checkpoint(&ReadOnly(disk), &checkpoints, saved.log_index)?;

    if loaded.meta.commit_index.get() != saved.commit_index || loaded.meta.shard != saved.shard {
        let path = checkpoint_path(&checkpoints, saved.log_index);
        return Err(BackupError::Damaged { path, what: "it is not the checkpoint that the manifest names".to_owned() });
    }
    Ok(loaded)
}

/// Reads every byte of a backup, and calls `on_finding` for each file that is damaged or missing.
pub fn verify(disk: &dyn Disk, dir: &Path, on_finding: &mut dyn FnMut(Finding)) -> Summary {
    let mut report = Report::new(on_finding);
    match require_manifest(disk, dir) {
        Err(error) => report.damage(&dir.join(MANIFEST.name), 0, error_chain(&error)),
        Ok(manifest) => {
            for saved in manifest.shards() {
                verify_shard(disk, dir, saved, &mut report);
            }
        }
    }
    report.summary()
}

fn verify_shard(disk: &dyn Disk, backup_dir: &Path, saved: SavedShard, report: &mut Report<'_>) {
    let dir = replica_dir(backup_dir, saved.shard);
    let loaded = match load_shard(disk, backup_dir, saved) {
        Ok(loaded) => loaded,
        Err(error) => {
            let path = checkpoint_path(&dir.join(CHECKPOINTS_DIR), saved.log_index);
            return report.damage(&path, 0, error_chain(&error));
        }
    };

    report.read(loaded.bytes);
    for file in loaded.files.list() {
        let path = dir.join(&file.path);
        match check(disk, &path, file) {
            Ok(()) => report.read(file.bytes),
            Err((offset, what)) if was_saved_damaged(disk, &path) => {
                let what = format!("{what}; it was already damaged on the node, and a restore keeps the readable part");
                report.damaged_file(&ReadOnly(disk), &path, offset, what);
            }
            Err((offset, what)) => report.damaged_file(&ReadOnly(disk), &path, offset, what),
        }
    }
}

/// Checks the listed bytes of a file, which an interrupted update may have made longer. The error is an offset and a description.
fn check(disk: &dyn Disk, path: &Path, listed: &CheckpointFile) -> Result<(), (u64, String)> {
    let unreadable = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => (0, "the file is missing".to_owned()),
        _ => (0, format!("the file cannot be read: {error}")),
    };
    let file = disk.open_to_read(path).map_err(unreadable)?;
    let bytes = file.len().map_err(unreadable)?;
    if bytes < listed.bytes {
        return Err((bytes, format!("the file is truncated: it has {bytes} of {} bytes", listed.bytes)));
    }
    let crc = crc_of(&*file, path, listed.bytes).map_err(|error| (0, error_chain(&error)))?;
    if crc == listed.crc { Ok(()) } else { Err((0, "the file fails its checksum".to_owned())) }
}
