//! Snapshot transfer: fetches another node's checkpoint and files in chunks, stages them, and installs them atomically.
//!
//! A fetched file is staged as `NAME.staged` in its destination directory, the checkpoint as `N.checkpoint.staged`. Startup
//! ignores and keeps staged files, so they need not be fetched again. `staging/install.rs` describes the install and its
//! crash safety.
//!
//! # Invariants
//! 1. Nothing that the current state needs is modified before the install's commit point.
//! 2. A file counts as fetched only if it is complete and has the checksum that the checkpoint lists, unless a backup
//!    salvages it.
//! 3. Data that an earlier process may have failed to sync is rewritten before it counts (`staging/inherited.rs`).
//! 4. A written file stays open until it is synced.

mod inherited;
mod install;
mod salvage;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use mortarmq_types::Mutant;

use crate::checkpoint::{
    CHECKPOINTS_DIR, CheckpointError, CheckpointFile, CheckpointMeta, LoadedCheckpoint, checkpoint_name,
    parse_checkpoint,
};
use crate::disk::{Disk, DiskFile, UnsyncedFiles, is_full};
use crate::segment::{FileIdentity, have_diverged};

pub use install::{finish_install, resume_install};
pub(crate) use install::{remove_older_checkpoints, sweep, sweep_matching};

/// The staging area for a checkpoint that is being fetched from another node.
pub struct Staging {
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    open: Option<Open>,
    /// The files of which this process has written every byte.
    own: BTreeSet<PathBuf>,
    unsynced: UnsyncedFiles,
}

/// The next step for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StagingStep {
    /// Fetch this range of a file, in order.
    Wants {
        /// Its path in the data directory.
        file: String,
        /// The first byte.
        from: u64,
        /// The end.
        to: u64,
    },
    /// More local files must be checked: call [`Staging::check`].
    Checking,
    /// All files are present.
    Whole {
        /// The checkpoint's metadata.
        meta: CheckpointMeta,
        /// The state.
        snapshot: Bytes,
    },
    /// The disk is full. Fetched data is kept; begin again later (failure rule 8).
    NoRoom,
    /// The received data does not match the checkpoint, or a local file has disappeared. Begin again.
    Lost,
    /// A fetched segment contradicts the local one. Installing it would destroy records that the other node never had.
    Diverged,
}

/// The disk failed. The process must report the error and exit (failure rule 2).
#[derive(Debug, thiserror::Error)]
pub enum StagingError {
    /// A call failed.
    #[error("cannot {doing} {}", .path.display())]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        source: io::Error,
    },
    /// The fetched files could not be installed.
    #[error("cannot install the fetched checkpoint")]
    Checkpoint(#[source] CheckpointError),
}

/// The result of writing a chunk.
pub(crate) enum Appended {
    Step(StagingStep),
    /// The chunk completed a file that fails its checksum. [`Staging::check`] requests it again.
    Mismatch(Wanted),
}

struct Open {
    log_index: u64,
    bytes: u64,
    loaded: Option<LoadedCheckpoint>,
    /// The position in the list of the next file to check.
    place: usize,
    wanted: Option<Wanted>,
}

/// The file that is being fetched.
pub(crate) struct Wanted {
    file: CheckpointFile,
    handle: Arc<dyn DiskFile>,
    path: PathBuf,
    have_bytes: u64,
}

impl Staging {
    /// Creates a staging area with no fetch in progress.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        Self {
            disk,
            data_dir: data_dir.to_path_buf(),
            open: None,
            own: BTreeSet::new(),
            unsynced: UnsyncedFiles::default(),
        }
    }

    /// Starts or resumes fetching the checkpoint at `log_index`, which is `bytes` long.
    ///
    /// # Errors
    /// Disk errors. A full disk is not an error.
    pub fn begin(&mut self, log_index: u64, bytes: u64) -> Result<StagingStep, StagingError> {
        self.open = Some(Open { log_index, bytes, loaded: None, place: 0, wanted: None });
        self.make_room(&format!("{CHECKPOINTS_DIR}/{}", checkpoint_name(log_index)), |staging| staging.check())
    }

    /// Checks a bounded amount of the data that is already on disk.
    ///
    /// # Errors
    /// Disk errors. A full disk is not an error.
    pub fn check(&mut self) -> Result<StagingStep, StagingError> {
        let Some(open) = &self.open else { return Ok(StagingStep::Lost) };
        if open.wanted.is_some() {
            return Ok(self.wants());
        }
        if open.loaded.is_none() {
            return self.look_at_checkpoint();
        }
        let mut looked_at_bytes = 0;
        while let Some(file) = self.listed() {
            if looked_at_bytes > CHECK_BYTES {
                return Ok(StagingStep::Checking);
            }
            looked_at_bytes += file.bytes;
            let Some(path) = self.find(&file)? else { return self.want(file) };
            if self.contradicts_local(&file, &path) {
                self.open = None;
                return Ok(StagingStep::Diverged);
            }
            if !self.was_synced(&path)? && !self.write_again(&path)? {
                return Ok(self.no_room());
            }
            if let Some(open) = &mut self.open {
                open.place += 1;
            }
        }
        Ok(self.open.as_ref().and_then(|open| open.loaded.as_ref()).map_or(StagingStep::Lost, |loaded| {
            StagingStep::Whole { meta: loaded.meta.clone(), snapshot: loaded.snapshot.clone() }
        }))
    }

    /// Writes a chunk of the requested file. An out-of-order chunk is ignored.
    ///
    /// # Durability
    /// None before [`Staging::install`].
    /// # Errors
    /// Disk errors. A full disk is not an error.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> Result<StagingStep, StagingError> {
        match self.append(offset, data)? {
            Appended::Step(step) => Ok(step),
            Appended::Mismatch(wanted) => {
                wanted.handle.set_len(0).map_err(failed("cut", &wanted.path))?;
                self.open = None;
                Ok(StagingStep::Lost)
            }
        }
    }

    /// As [`Staging::write`], but leaves a file that fails its checksum to the caller.
    pub(crate) fn append(&mut self, offset: u64, data: &[u8]) -> Result<Appended, StagingError> {
        let Some(open) = &mut self.open else { return Ok(Appended::Step(StagingStep::Lost)) };
        if let Some(wanted) = &mut open.wanted
            && offset == wanted.have_bytes
            && data.len() as u64 <= wanted.file.bytes - offset
        {
            self.unsynced.add(&*self.disk, &wanted.path, &wanted.handle, data.len() as u64).map_err(sync_failed)?;
            match wanted.handle.write_all_at(data, offset) {
                Ok(()) => wanted.have_bytes += data.len() as u64,
                Err(error) if is_full(&error) => return Ok(Appended::Step(self.no_room())),
                Err(source) => return Err(failed("write", &wanted.path)(source)),
            }
        }

        let Some(wanted) = open.wanted.take_if(|wanted| wanted.have_bytes == wanted.file.bytes) else {
            return Ok(Appended::Step(self.wants()));
        };
        if open.loaded.is_none() {
            return Ok(Appended::Step(match self.look_at_checkpoint()? {
                // The file is complete but not a valid checkpoint. Requesting it again would return the same bytes.
                StagingStep::Wants { .. } if !Mutant::RottenCheckpointUntold.is_on() => {
                    self.open = None;
                    StagingStep::Lost
                }
                step => step,
            }));
        }

        if crc_of(&*wanted.handle, &wanted.path, wanted.file.bytes)? != wanted.file.crc {
            return Ok(Appended::Mismatch(wanted));
        }
        self.accept(&wanted).map(Appended::Step)
    }

    /// Counts a file as fetched, and goes on to the next.
    fn accept(&mut self, wanted: &Wanted) -> Result<StagingStep, StagingError> {
        if let Some(open) = &mut self.open {
            open.place += 1;
        }
        if self.contradicts_local(&wanted.file, &wanted.path) {
            self.open = None;
            return Ok(StagingStep::Diverged);
        }
        self.check()
    }

    /// Calls [`finish_install`] on this data directory.
    ///
    /// # Errors
    /// Disk errors.
    pub fn finish(&mut self, log_index: u64) -> Result<(), StagingError> {
        self.own.clear();
        self.unsynced = UnsyncedFiles::default();
        finish_install(&*self.disk, &self.data_dir, log_index)
    }

    /// Removes the fetched data, which is no longer needed.
    ///
    /// # Errors
    /// Disk errors.
    pub fn abandon(&mut self) -> Result<(), StagingError> {
        self.open = None;
        self.own.clear();
        self.unsynced = UnsyncedFiles::default();
        install::sweep(&*self.disk, &self.data_dir)
    }

    /// The next file to check.
    fn listed(&self) -> Option<CheckpointFile> {
        let open = self.open.as_ref()?;
        open.loaded.as_ref()?.files.list().get(open.place).cloned()
    }

    /// Returns the path of a complete local copy of a listed file, either installed or staged, if there is one.
    fn find(&self, file: &CheckpointFile) -> Result<Option<PathBuf>, StagingError> {
        let path = self.data_dir.join(&file.path);
        let is_sound = |path: &Path, may_be_longer: bool| -> Result<bool, StagingError> {
            let Some(handle) = self.opened(path)? else { return Ok(false) };
            let found = handle.len().map_err(failed("read", path))?;
            let fits = found == file.bytes || (may_be_longer && found > file.bytes);
            Ok(fits && crc_of(&*handle, path, file.bytes).is_ok_and(|crc| crc == file.crc))
        };
        let beside = staged(&path);
        if !is_sound(&path, true)? {
            return Ok(is_sound(&beside, false)?.then_some(beside));
        }
        // Any staged copy is unverified, so it must not replace this file.
        if self.opened(&beside)?.is_some() {
            self.disk.remove(&beside).map_err(failed("remove", &beside))?;
        }
        Ok(Some(path))
    }

    /// Whether the complete copy of a listed file at `path` contradicts the local file that it would replace.
    fn contradicts_local(&self, file: &CheckpointFile, path: &Path) -> bool {
        let (local, identity) = (self.data_dir.join(&file.path), FileIdentity::of_relative_path(&file.path));
        local != path && identity.is_some_and(|identity| have_diverged(&*self.disk, identity, [&local, path]))
    }

    /// Requests the part of a file that is not yet staged.
    fn want(&mut self, file: CheckpointFile) -> Result<StagingStep, StagingError> {
        let path = staged(&self.data_dir.join(&file.path));
        let name = file.path.clone();
        let Some(handle) = self.opened(&path)? else {
            return self.make_room(&name, |staging| staging.want(file));
        };
        let mut have_bytes = handle.len().map_err(failed("read", &path))?;
        if have_bytes >= file.bytes {
            // The staged file is long enough but has the wrong contents, or is from another incarnation.
            handle.set_len(0).map_err(failed("cut", &path))?;
            have_bytes = 0;
        }
        if !self.write_again(&path)? {
            return Ok(self.no_room());
        }
        if let Some(open) = &mut self.open {
            open.wanted = Some(Wanted { file, handle, path, have_bytes });
        }
        Ok(self.wants())
    }

    /// Reads the checkpoint file if it is complete, or else requests it.
    fn look_at_checkpoint(&mut self) -> Result<StagingStep, StagingError> {
        let Some(open) = &mut self.open else { return Ok(StagingStep::Lost) };
        let name = format!("{CHECKPOINTS_DIR}/{}", checkpoint_name(open.log_index));
        let path = staged(&self.data_dir.join(&name));
        let (log_index, bytes) = (open.log_index, open.bytes);
        let found = match self.opened(&path)? {
            Some(handle) if handle.len().map_err(failed("read", &path))? == bytes => {
                Some(read_whole(&*handle, &path, bytes)?)
            }
            _ => None,
        };
        if let Some(found) = found
            && let Ok(loaded) = parse_checkpoint(&path, log_index, &found)
            && let Some(open) = &mut self.open
        {
            open.loaded = Some(loaded);
            return Ok(if self.write_again(&path)? { StagingStep::Checking } else { self.no_room() });
        }
        let seq = mortarmq_types::Seq::ZERO;
        self.want(CheckpointFile { path: name, bytes, crc: 0, first_seq: seq, end_seq: seq })
    }

    fn no_room(&mut self) -> StagingStep {
        self.open = None;
        StagingStep::NoRoom
    }

    fn wants(&self) -> StagingStep {
        match self.open.as_ref().and_then(|open| open.wanted.as_ref()) {
            None => StagingStep::Lost,
            Some(wanted) => {
                StagingStep::Wants { file: wanted.file.path.clone(), from: wanted.have_bytes, to: wanted.file.bytes }
            }
        }
    }

    /// Creates the staged file for a name, and its directory, if they do not exist.
    fn make_room(
        &mut self,
        name: &str,
        then: impl FnOnce(&mut Self) -> Result<StagingStep, StagingError>,
    ) -> Result<StagingStep, StagingError> {
        let path = staged(&self.data_dir.join(name));
        let folder = path.parent().expect("a staged file is in the data directory").to_path_buf();
        let made = self.disk.create_dir_all(&folder).and_then(|()| match self.disk.create_new(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            created => created.map(drop),
        });
        match made {
            Ok(()) => then(self),
            Err(error) if is_full(&error) => Ok(self.no_room()),
            Err(source) => Err(failed("create", &path)(source)),
        }
    }

    fn opened(&self, path: &Path) -> Result<Option<Arc<dyn DiskFile>>, StagingError> {
        open_if_there(&*self.disk, path)
    }
}

fn open_if_there(disk: &dyn Disk, path: &Path) -> Result<Option<Arc<dyn DiskFile>>, StagingError> {
    match disk.open(path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        opened => opened.map(Some).map_err(failed("open", path)),
    }
}

/// Whether another node may read this file. Only topic files and checkpoints qualify.
pub(crate) fn is_shared(file: &str) -> bool {
    let number =
        file.strip_prefix(CHECKPOINTS_DIR).and_then(|name| name.strip_prefix('/')?.strip_suffix(".checkpoint"));
    let is_checkpoint = number.is_some_and(|digits| digits.len() == 20 && digits.bytes().all(|b| b.is_ascii_digit()));
    is_checkpoint || FileIdentity::of_relative_path(file).is_some()
}

/// Returns the final name of a staged file, or `None` if this is not a staged name.
pub(crate) fn unstaged(name: &str) -> Option<&str> {
    name.strip_suffix(STAGED_SUFFIX)
}

/// Returns the staging path of a file.
pub(crate) fn staged(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(STAGED_SUFFIX);
    PathBuf::from(name)
}

pub(crate) fn crc_of(file: &dyn DiskFile, path: &Path, bytes: u64) -> Result<u32, StagingError> {
    let (mut crc, mut offset, mut buffer) =
        (0, 0, vec![0; READ_BYTES.min(usize::try_from(bytes).unwrap_or(READ_BYTES))]);
    while offset < bytes {
        let part = buffer.len().min(usize::try_from(bytes - offset).unwrap_or(READ_BYTES));
        file.read_exact_at(&mut buffer[..part], offset).map_err(failed("read", path))?;
        crc = crc32c::crc32c_append(crc, &buffer[..part]);
        offset += part as u64;
    }
    Ok(crc)
}

pub(crate) fn read_whole(file: &dyn DiskFile, path: &Path, bytes: u64) -> Result<Bytes, StagingError> {
    let too_large = |_| failed("read", path)(io::ErrorKind::FileTooLarge.into());
    let mut buffer = vec![0; usize::try_from(bytes).map_err(too_large)?];
    file.read_exact_at(&mut buffer, 0).map_err(failed("read", path))?;
    Ok(buffer.into())
}

fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StagingError {
    let path = path.to_path_buf();
    move |source| StagingError::Io { doing, path, source }
}

pub(crate) fn sync_failed((path, source): (PathBuf, io::Error)) -> StagingError {
    StagingError::Io { doing: "sync", path, source }
}

const STAGED_SUFFIX: &str = ".staged";
/// The bytes to check before yielding to other work. The current file is always finished first.
const CHECK_BYTES: u64 = 64 << 20;
const READ_BYTES: usize = 1 << 20;

#[cfg(test)]
pub(crate) mod tests;
