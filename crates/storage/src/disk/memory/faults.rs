//! Faults of the in-memory disk other than power loss: short writes, unreadable ranges, bit flips and slow syncs.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::super::contents::FileContents;
use super::{MemoryDisk, Node, ShortWrite, State, lock, normal, split};

impl MemoryDisk {
    /// Makes the write with this number write only `bytes` bytes and then fail, like a device that fails mid-write. Any other
    /// operation with this number fails as with [`MemoryDisk::fail_at`].
    pub fn short_write_at(&self, operation: u64, bytes: usize) {
        self.lock().short_at.insert(operation, ShortWrite { bytes, spares_last_sector: false });
    }

    /// Like [`MemoryDisk::short_write_at`], but a write that would stop within its last sector stops before it. In a journal
    /// batch, that case is indistinguishable from corruption (`docs/internals/storage.md`).
    pub fn short_write_before_last_sector_at(&self, operation: u64, bytes: usize) {
        self.lock().short_at.insert(operation, ShortWrite { bytes, spares_last_sector: true });
    }

    /// Lets the write with this number succeed, but never reach the device. As on Linux, the file's next sync reports that,
    /// unless all its handles are closed first: then the error is forgotten, and reads return what the device holds.
    pub fn fail_writeback_at(&self, operation: u64) {
        self.lock().fail_writeback_at = Some(operation);
    }

    /// Makes every read that overlaps this range of a file fail, until the next call for that file. An empty range clears the
    /// fault. The fault survives a power loss.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub fn fail_reads(&self, path: &Path, bytes: Range<u64>) -> io::Result<()> {
        let image = self.image(path)?;
        let position = |byte| usize::try_from(byte).unwrap_or(usize::MAX);
        lock(&image).set_unreadable(position(bytes.start)..position(bytes.end));
        Ok(())
    }

    /// Flips one bit (0 is the lowest, 7 the highest) of a file, including its durable contents. Only a read reveals it.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist, `UnexpectedEof` if `offset` is past its end.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) -> io::Result<()> {
        let image = self.image(path)?;
        let flipped = usize::try_from(offset).is_ok_and(|offset| lock(&image).flip(offset, 1 << (bit % 8)));
        if flipped { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// Returns a file's contents, as a reader sees them.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub fn contents(&self, path: &Path) -> io::Result<Vec<u8>> {
        Ok(lock(&*self.image(path)?).current().to_vec())
    }

    /// Replaces a file's contents. The new bytes are durable, and no change is pending.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub fn replace(&self, path: &Path, bytes: Vec<u8>) -> io::Result<()> {
        lock(&*self.image(path)?).replace(bytes);
        Ok(())
    }

    /// Durably removes a file, or with `Some` durably creates it, from outside the process: no operation is counted.
    ///
    /// # Errors
    /// `NotFound` if the directory does not exist.
    pub fn set_file(&self, path: &Path, bytes: Option<Vec<u8>>) -> io::Result<()> {
        let (parent, name) = split(&normal(path)?)?;
        let mut state = self.lock();
        let directory = state.directory(&parent)?;
        directory.current.remove(&name);
        if let Some(bytes) = bytes {
            let mut contents = FileContents::default();
            contents.replace(bytes);
            directory.current.insert(name, Node::File(Arc::new(Mutex::new(contents))));
        }
        directory.synced = directory.current.clone();
        directory.pending.clear();
        Ok(())
    }

    /// Sets the latency of every file and directory sync. Other operations are not blocked meanwhile.
    pub fn set_sync_latency(&self, latency: Duration) {
        self.lock().sync_latency = latency;
    }

    fn image(&self, path: &Path) -> io::Result<Arc<Mutex<FileContents>>> {
        match self.lock().node(&normal(path)?)? {
            Some(Node::File(image)) => Ok(image),
            Some(Node::Directory) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

/// Sleeps for the sync latency, without holding the disk's lock.
pub(super) fn wait(state: &Mutex<State>) {
    let latency = lock(state).sync_latency;
    if !latency.is_zero() {
        std::thread::sleep(latency);
    }
}
