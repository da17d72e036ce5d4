//! The tail of a file being appended to: the written length, and the bytes still buffered in memory.

use std::io;
use std::sync::Arc;

use mortarmq_types::Mutant;

use super::FlushError;
use super::files::Shared;
use super::layout::FileIdentity;
use super::written::Sink;
use crate::disk::{DiskFile, Reread, is_full};

/// A growing file.
pub(crate) struct Tail {
    pub(crate) identity: FileIdentity,
    /// The handle from creation until the first write. Until then the file has no header, so it cannot be reopened.
    fresh: Option<Arc<dyn DiskFile>>,
    written_bytes: u64,
    /// The bytes that follow the written ones.
    buffer: Vec<u8>,
}

impl Tail {
    /// Returns the tail of a file that does not exist yet, with its header buffered.
    pub(crate) fn new(identity: FileIdentity) -> Self {
        let mut tail = Self::restored(identity, 0);
        tail.push(&identity.header());
        tail
    }

    /// Returns the tail of a file that a checkpoint lists. Appends continue after the listed bytes.
    pub(crate) fn restored(identity: FileIdentity, written_bytes: u64) -> Self {
        Self { identity, fresh: None, written_bytes, buffer: Vec::new() }
    }

    /// The file's length once everything is written.
    pub(crate) fn bytes(&self) -> u64 {
        self.written_bytes + self.buffer.len() as u64
    }

    /// The number of buffered bytes.
    pub(crate) fn buffered_bytes(&self) -> u64 {
        self.buffer.len() as u64
    }

    /// Adds bytes in memory.
    #[inline]
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        if bytes.len() > self.buffer.capacity() - self.buffer.len() {
            self.make_room(bytes.len());
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Grows a busy file's buffer in one step. Doubling would copy it several times, and the allocator would keep memory for each
    /// of the sizes in between.
    #[cold]
    fn make_room(&mut self, bytes: usize) {
        if self.buffer.len() + bytes > SMALL_BUFFER_BYTES {
            self.buffer.reserve(LARGE_BUFFER_BYTES.saturating_sub(self.buffer.len()));
        }
    }

    /// Writes the buffer in one call, and syncs the file if enough bytes are unsynced.
    pub(crate) fn write(&mut self, sink: &mut Sink<'_>) -> Result<(), FlushError> {
        let shared = sink.shared;
        if !self.buffer.is_empty() {
            let file = self.file(shared)?;
            let written = if Mutant::SegmentNotTruncated.is_on() {
                file.len().and_then(|end| file.write_all_at(&self.buffer, end))
            } else {
                // Only a positional write can be retried after a full disk: it puts the same bytes at the same offset.
                file.write_bulk_at(&self.buffer, self.written_bytes, Reread::Likely)
            };
            written.map_err(failed_write("write", shared, self.identity))?;
            self.fresh = None;
            sink.written.wrote(self.identity, &file, &self.buffer);
            self.written_bytes = self.bytes();
            self.buffer.clear();
            self.buffer.shrink_to(if sink.keeps_buffers { KEPT_BUFFER_BYTES } else { 0 });
        }
        if sink.written.unsynced_bytes(self.identity) >= sink.options.push_bytes {
            let failed = |source| FlushError::Io { doing: "sync", path: shared.path(&self.identity), source };
            shared.sync(&*shared.open(self.identity).map_err(FlushError::Reopen)?).map_err(failed)?;
            sink.written.confirm_sync(self.identity, shared).map_err(failed)?;
        }
        Ok(())
    }

    fn file(&mut self, shared: &Shared) -> Result<Arc<dyn DiskFile>, FlushError> {
        if self.written_bytes > 0 {
            return shared.open(self.identity).map_err(FlushError::Reopen);
        }
        if let Some(file) = &self.fresh {
            return Ok(file.clone());
        }
        let file = shared.create(self.identity).map_err(failed_write("create", shared, self.identity))?;
        self.fresh = Some(file.clone());
        Ok(file)
    }
}

/// Maps a write error. The path is built only on failure, because it costs more than the rest of a small write.
fn failed_write(doing: &'static str, shared: &Shared, identity: FileIdentity) -> impl FnOnce(io::Error) -> FlushError {
    move |source| {
        let path = shared.path(&identity);
        if is_full(&source) { FlushError::DiskFull { path } } else { FlushError::Io { doing, path, source } }
    }
}

/// The buffer capacity retained between flushes.
const KEPT_BUFFER_BYTES: usize = 16 << 10;
/// A buffer that outgrows this size gets [`LARGE_BUFFER_BYTES`].
const SMALL_BUFFER_BYTES: usize = 32 << 10;
const LARGE_BUFFER_BYTES: usize = 1 << 20;
