//! The tail of a file being appended to: the written length, and the bytes still buffered in memory.

use std::io;
use std::sync::Arc;

use mortarmq_types::Mutant;

use super::FlushError;
use super::files::Shared;
use super::layout::FileIdentity;
use super::written::Sink;
use crate::disk::{DiskFile, WriteBuffer, is_full};

/// A growing file.
pub(crate) struct Tail {
    pub(crate) identity: FileIdentity,
    /// The file from its creation to its first write: until then it has no header by which it could be opened.
    fresh: Option<Arc<dyn DiskFile>>,
    /// What waits; all before its offset is written.
    buffer: WriteBuffer,
    /// How large the last write was. The next is about as large, and a buffer that doubles up to that copies all of it once more.
    last_write_bytes: usize,
}

impl Tail {
    /// A file that does not exist yet; its header is the first that waits.
    pub(crate) fn new(identity: FileIdentity) -> Self {
        let mut tail = Self::restored(identity, 0);
        tail.push(&identity.header());
        tail
    }

    /// A file that a checkpoint lists and that goes on behind the listed bytes.
    pub(crate) fn restored(identity: FileIdentity, written_bytes: u64) -> Self {
        Self { identity, fresh: None, buffer: WriteBuffer::at(written_bytes), last_write_bytes: 0 }
    }

    /// The file's length once everything is written.
    pub(crate) fn bytes(&self) -> u64 {
        self.buffer.offset() + self.buffer.len() as u64
    }

    /// How many bytes wait.
    pub(crate) fn buffered_bytes(&self) -> u64 {
        self.buffer.len() as u64
    }

    /// Adds bytes in memory.
    #[inline]
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        if bytes.len() > self.buffer.spare_bytes() {
            self.make_room(bytes.len());
        }
        self.buffer.push(bytes);
    }

    /// A buffer that outgrows what is kept of it gets room for twice the last write at once.
    #[cold]
    fn make_room(&mut self, bytes: usize) {
        if self.buffer.len() + bytes > KEPT_BUFFER_BYTES {
            self.buffer.reserve((2 * self.last_write_bytes).min(EXPECTED_MAX_BYTES));
        }
    }

    /// Writes what waits, in one write, and syncs the file if enough has gathered or it is `complete`.
    pub(crate) fn write(&mut self, sink: &mut Sink<'_>, complete: bool) -> Result<(), FlushError> {
        let shared = sink.shared;
        if !self.buffer.is_empty() {
            let file = self.file(shared)?;
            let written = if Mutant::SegmentNotTruncated.is_on() {
                file.len().and_then(|end| file.write_all_at(&self.buffer, end))
            } else {
                // Only a write that names its offset may be repeated after a full disk: it writes the same bytes there.
                file.write_buffer(&self.buffer)
            };
            written.map_err(failed_write("write", shared, self.identity))?;
            self.fresh = None;
            sink.written.wrote(self.identity, &self.buffer);
            self.last_write_bytes = self.buffer.len();
            self.buffer.restart(self.bytes(), KEPT_BUFFER_BYTES);
        }
        let unsynced_bytes = sink.written.unsynced_bytes(self.identity);
        if unsynced_bytes >= sink.options.push_bytes || (complete && unsynced_bytes > 0) {
            let failed = |source| FlushError::Io { doing: "sync", path: shared.path(&self.identity), source };
            shared.open(self.identity).map_err(FlushError::Reopen)?.sync_data().map_err(failed)?;
            sink.written.synced(self.identity);
        }
        Ok(())
    }

    fn file(&mut self, shared: &Shared) -> Result<Arc<dyn DiskFile>, FlushError> {
        if self.buffer.offset() > 0 {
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

/// Makes the error of a write. The name is made only then: it costs more than the rest of a small write.
fn failed_write(doing: &'static str, shared: &Shared, identity: FileIdentity) -> impl FnOnce(io::Error) -> FlushError {
    move |source| {
        let path = shared.path(&identity);
        if is_full(&source) { FlushError::DiskFull { path } } else { FlushError::Io { doing, path, source } }
    }
}

/// With thousands of partitions, what each keeps between flushes must be small.
const KEPT_BUFFER_BYTES: usize = 16 << 10;
/// No more room than this is made ahead.
const EXPECTED_MAX_BYTES: usize = 1 << 20;
