//! The marker that names the newest journal file with a batch.
//!
//! A journal without its newest file looks complete. The empty file `newest-journal-NNNNNNNN` reveals the loss. It is in the data
//! directory itself, so that it also reveals a missing or outdated `journal` directory.
//!
//! The marker is renamed only after a batch in that file is durable. It may lag behind or be absent, for example on a full disk
//! or after an older version ran, but no crash leaves it ahead of the journal.

use std::io;
use std::path::{Path, PathBuf};

use super::{Journal, JournalError};
use crate::checkpoint::list_if_there;
use crate::disk::Disk;

impl Journal {
    /// Moves the marker to the active file. Call this after each append; it touches the disk only once per file.
    ///
    /// # Durability
    /// The marker's name is synced, unless the disk is full. The next call then tries again.
    /// # Errors
    /// Disk errors, which poison the journal (failure rule 2).
    pub fn mark_newest(&mut self) -> Result<(), JournalError> {
        if self.marked == self.file.number || !self.file.holds_batches() {
            return Ok(());
        }
        let data_dir = self.dir.parent().expect("the journal is in the data directory");
        match write(&*self.disk, data_dir, self.file.number) {
            Ok(()) => self.marked = self.file.number,
            Err(JournalError::DiskFull { .. }) => {}
            Err(error) => {
                self.poisoned = true;
                return Err(error);
            }
        }
        Ok(())
    }

    /// The number of the newest file that is known to have held a batch, if the data directory has a marker.
    ///
    /// # Errors
    /// Any disk error.
    pub fn marked_newest(disk: &dyn Disk, data_dir: &Path) -> io::Result<Option<u64>> {
        Ok(markers(disk, data_dir)?.into_iter().max())
    }
}

/// Durably removes the marker, before the journal is replaced by a new one.
pub(crate) fn remove_marker(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    markers(disk, data_dir)?.into_iter().try_for_each(|number| disk.remove(&marker_path(data_dir, number)))?;
    disk.sync_dir(data_dir)
}

fn write(disk: &dyn Disk, data_dir: &Path, number: u64) -> Result<(), JournalError> {
    let path = marker_path(data_dir, number);
    let written = match Journal::marked_newest(disk, data_dir).map_err(JournalError::io("list", data_dir))? {
        Some(marked) if marked == number => return Ok(()),
        Some(marked) => disk.rename(&marker_path(data_dir, marked), &path),
        None => disk.create_new(&path).map(drop),
    };
    written.map_err(JournalError::io_or_full("create", &path))?;
    disk.sync_dir(data_dir).map_err(JournalError::io("sync", data_dir))
}

/// The numbers of all markers. There are several if one directory was copied over another.
fn markers(disk: &dyn Disk, data_dir: &Path) -> io::Result<Vec<u64>> {
    let number = |name: &String| {
        let number = name.strip_prefix(PREFIX)?.parse().ok()?;
        marker_path(data_dir, number).ends_with(name).then_some(number)
    };
    Ok(list_if_there(disk, data_dir)?.iter().filter_map(number).collect())
}

fn marker_path(data_dir: &Path, number: u64) -> PathBuf {
    data_dir.join(format!("{PREFIX}{number:08}"))
}

const PREFIX: &str = "newest-journal-";
