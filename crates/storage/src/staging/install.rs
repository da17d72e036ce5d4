//! Atomic install of a fetched checkpoint: a crash at any point leaves either the old state or the new one.
//!
//! 1. Sync the listed files and their directories.
//! 2. Rename `N.checkpoint.staged` to `N.checkpoint.install` and sync the directory. **This is the commit point**: before it,
//!    startup finds the old state; after it, startup finds the new one and completes the remaining steps ([`resume_install`]).
//! 3. Rename the staged files to their final names; the segment writer resumes from the checkpoint's file list.
//! 4. The caller records in its journal that the log restarts after N.
//! 5. [`finish_install`] renames `N.checkpoint.install` to `N.checkpoint` and removes older checkpoints and other staged files.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use mortarmq_types::Mutant;

use super::{
    STAGED_SUFFIX, Staging, StagingError, StagingStep, failed, open_if_there, read_whole, staged, sync_failed,
};
use crate::checkpoint::{
    CHECKPOINTS_DIR, CheckpointFile, LoadedCheckpoint, checkpoint_name, checkpoint_numbers, checkpoint_path,
    install_path, list_if_there, newest_install, parse_checkpoint,
};
use crate::disk::Disk;
use crate::segment::{SegmentWriter, TOPICS_DIR};

impl Staging {
    /// Installs the fully fetched checkpoint, up to step 3. Returns `None` on success, or else the step that describes the
    /// obstacle. The writer must have no buffered data.
    ///
    /// # Durability
    /// With `None`, the new state is durable once the journal has its entry. If a crash comes first, startup writes that entry.
    /// # Errors
    /// Disk errors. The process must exit, and the next start determines the outcome (failure rule 2).
    /// # Source
    /// Failure rules 2 and 5.
    pub fn install(&mut self, writer: &mut SegmentWriter) -> Result<Option<StagingStep>, StagingError> {
        let Some(loaded) = self.open.take().and_then(|open| open.loaded) else { return Ok(Some(StagingStep::Lost)) };
        let (disk, data_dir) = (&*self.disk, &self.data_dir);
        let list = loaded.files.list();
        if !Mutant::InstallBeforeFiles.is_on() && !sync(disk, data_dir, list)? {
            return Ok(Some(StagingStep::Lost));
        }
        commit(disk, data_dir, loaded.meta.log_index, install_path)?;
        put_in_place(disk, data_dir, list)?;
        writer.restore(&loaded.files).map_err(StagingError::Checkpoint)?;
        Ok(None)
    }

    /// Gives the fetched checkpoint and its files their final names, and leaves older ones in place. This is for a directory
    /// that no node runs on. Returns `None` if a file has disappeared.
    ///
    /// # Durability
    /// The checkpoint and its files.
    pub(crate) fn put_beside(&mut self) -> Result<Option<LoadedCheckpoint>, StagingError> {
        let Some(loaded) = self.open.take().and_then(|open| open.loaded) else { return Ok(None) };
        let (disk, data_dir) = (&*self.disk, &self.data_dir);
        if !sync(disk, data_dir, loaded.files.list())? {
            return Ok(None);
        }
        put_in_place(disk, data_dir, loaded.files.list())?;
        commit(disk, data_dir, loaded.meta.log_index, checkpoint_path)?;
        Ok(Some(loaded))
    }
}

/// Resumes an install that a crash interrupted after its commit point. Returns `None` if there is none.
///
/// # Durability
/// The names of all listed files.
/// # Errors
/// Disk errors, or a checkpoint error if the checkpoint is damaged.
pub fn resume_install(disk: &dyn Disk, data_dir: &Path) -> Result<Option<LoadedCheckpoint>, StagingError> {
    let dir = data_dir.join(CHECKPOINTS_DIR);
    let names = list_if_there(disk, &dir).map_err(failed("list", &dir))?;
    let Some((log_index, is_under_way)) = newest_install(&names) else { return Ok(None) };
    let path = install_path(&dir, log_index);
    if !is_under_way {
        // The checkpoint already has its final name. The install name is a leftover from the crash.
        disk.remove(&path).map_err(failed("remove", &path))?;
        return Ok(None);
    }
    let file = disk.open(&path).map_err(failed("open", &path))?;
    let bytes = file.len().map_err(failed("read", &path))?;
    let whole = read_whole(&*file, &path, bytes)?;
    let loaded = parse_checkpoint(&path, log_index, &whole).map_err(StagingError::Checkpoint)?;
    disk.sync_dir(&dir).map_err(failed("sync", &dir))?;
    put_in_place(disk, data_dir, loaded.files.list())?;
    Ok(Some(loaded))
}

/// Gives the checkpoint its final name. Call this once the journal records that the log restarts after it.
///
/// # Durability
/// The checkpoint's final name is synced.
/// # Errors
/// Disk errors.
pub fn finish_install(disk: &dyn Disk, data_dir: &Path, log_index: u64) -> Result<(), StagingError> {
    let dir = data_dir.join(CHECKPOINTS_DIR);
    let aside = install_path(&dir, log_index);
    disk.rename(&aside, &checkpoint_path(&dir, log_index)).map_err(failed("rename", &aside))?;
    disk.sync_dir(&dir).map_err(failed("sync", &dir))?;
    remove_older_checkpoints(disk, data_dir, log_index)?;
    sweep(disk, data_dir)
}

/// Removes the checkpoints before the one at `log_index`.
pub(crate) fn remove_older_checkpoints(disk: &dyn Disk, data_dir: &Path, log_index: u64) -> Result<(), StagingError> {
    let dir = data_dir.join(CHECKPOINTS_DIR);
    let names = disk.list(&dir).map_err(failed("list", &dir))?;
    for older in checkpoint_numbers(&names).into_iter().filter(|number| *number < log_index) {
        let path = checkpoint_path(&dir, older);
        disk.remove(&path).map_err(failed("remove", &path))?;
    }
    Ok(())
}

/// Removes everything that was staged.
pub(crate) fn sweep(disk: &dyn Disk, data_dir: &Path) -> Result<(), StagingError> {
    sweep_matching(disk, data_dir, &|path| path.to_str().is_some_and(|path| path.ends_with(STAGED_SUFFIX)))
}

/// Removes the matching files among the checkpoints and partitions, and then the empty directories of topics.
pub(crate) fn sweep_matching(
    disk: &dyn Disk,
    data_dir: &Path,
    matches: &dyn Fn(&Path) -> bool,
) -> Result<(), StagingError> {
    let topics = data_dir.join(TOPICS_DIR);
    let inside = |dir: &Path| -> Result<Vec<PathBuf>, StagingError> {
        let names = list_if_there(disk, dir).map_err(failed("list", dir))?;
        Ok(names.into_iter().map(|name| dir.join(name)).collect())
    };
    let mut folders = vec![data_dir.join(CHECKPOINTS_DIR)];
    let mut made = Vec::new();
    for topic in inside(&topics)? {
        made.extend(inside(&topic)?);
        made.push(topic);
    }
    folders.extend(made.iter().cloned());
    for path in folders.iter().map(|folder| inside(folder)).collect::<Result<Vec<_>, _>>()?.into_iter().flatten() {
        if matches(&path) {
            disk.remove(&path).map_err(failed("remove", &path))?;
        }
    }
    for folder in made {
        use io::ErrorKind::{DirectoryNotEmpty, NotADirectory, NotFound};
        match disk.remove_dir(&folder) {
            Err(error) if matches!(error.kind(), NotFound | DirectoryNotEmpty | NotADirectory) => {}
            removed => removed.map_err(failed("remove", &folder))?,
        }
    }
    Ok(())
}

/// Step 1. Returns whether all files still exist. An earlier check determined which are installed and which are staged.
fn sync(disk: &dyn Disk, data_dir: &Path, list: &[CheckpointFile]) -> Result<bool, StagingError> {
    let mut paths = Vec::with_capacity(list.len());
    for file in list {
        let path = data_dir.join(&file.path);
        let length =
            |path: &Path| open_if_there(disk, path)?.map(|file| file.len().map_err(failed("read", path))).transpose();
        if length(&staged(&path))? == Some(file.bytes) {
            paths.push(staged(&path));
        } else if length(&path)? >= Some(file.bytes) {
            paths.push(path);
        } else {
            return Ok(false);
        }
    }
    sync_with_folders(disk, data_dir, list, &paths)?;
    Ok(true)
}

/// Syncs `files`, and the directories of all listed files.
fn sync_with_folders(
    disk: &dyn Disk,
    data_dir: &Path,
    list: &[CheckpointFile],
    files: &[PathBuf],
) -> Result<(), StagingError> {
    let mut folders = BTreeSet::from([data_dir.join(TOPICS_DIR)]);
    for file in list {
        let path = data_dir.join(&file.path);
        folders.extend(path.ancestors().skip(1).take(2).map(Path::to_path_buf));
    }
    let folders: Vec<PathBuf> = folders.into_iter().rev().collect();
    disk.sync_all(files, &folders).map_err(sync_failed)
}

/// Step 2: syncs the staged checkpoint and renames it.
fn commit(
    disk: &dyn Disk,
    data_dir: &Path,
    log_index: u64,
    path_of: fn(&Path, u64) -> PathBuf,
) -> Result<(), StagingError> {
    let dir = data_dir.join(CHECKPOINTS_DIR);
    let aside = staged(&dir.join(checkpoint_name(log_index)));
    let file = disk.open(&aside).map_err(failed("open", &aside))?;
    file.sync_data().map_err(failed("sync", &aside))?;
    disk.sync_dir(data_dir).map_err(failed("sync", data_dir))?;
    disk.rename(&aside, &path_of(&dir, log_index)).map_err(failed("rename", &aside))?;
    disk.sync_dir(&dir).map_err(failed("sync", &dir))
}

/// Step 3. Skips files that were already renamed.
fn put_in_place(disk: &dyn Disk, data_dir: &Path, list: &[CheckpointFile]) -> Result<(), StagingError> {
    for file in list {
        let path = data_dir.join(&file.path);
        let beside = staged(&path);
        let Some(handle) = open_if_there(disk, &beside)? else { continue };
        // A partial staged copy of a file that is already complete is left for `sweep` to remove.
        if handle.len().map_err(failed("read", &beside))? == file.bytes {
            disk.rename(&beside, &path).map_err(failed("rename", &beside))?;
        }
    }
    sync_with_folders(disk, data_dir, list, &[])
}
