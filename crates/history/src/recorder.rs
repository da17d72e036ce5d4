//! The history writer, used while a run is in progress.
//!
//! [`Recorder::record`] appends one line to a bounded buffer; a background thread compresses the buffer and writes it. Only whole
//! lines are written: each zstd frame and each gzip member holds whole lines, and one is completed at least every
//! [`Options::flush_every`]. A killed process loses the records since the last flush and leaves at most the last line or frame
//! torn.
//!
//! # Invariants
//! 1. `pending` holds whole lines, at most [`Options::buffer_bytes`] plus one line.
//! 2. No record is dropped while the file is writable, because a missing record would make the checker report a false loss.
//!    A caller that is faster than the disk blocks.
//! 3. After the first disk error nothing more is written, and every `flush` and `finish` returns the error.

mod file;

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use thiserror::Error;

use crate::record::Record;
use crate::source::Packing;
use file::PackedFile;

/// Buffering options for a [`Recorder`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The buffer size at which [`Recorder::record`] blocks; 8 MiB by default.
    pub buffer_bytes: usize,
    /// The maximum time that a record stays in memory; 500 ms by default.
    pub flush_every: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self { buffer_bytes: 8 << 20, flush_every: Duration::from_millis(500) }
    }
}

/// The history could not be written. The file may be incomplete.
#[derive(Clone, Debug, Error)]
#[error("cannot write the history {}", path.display())]
pub struct RecordError {
    /// The path of the file.
    pub path: PathBuf,
    /// The underlying I/O error. It is shared because every later call returns it again.
    #[source]
    pub source: Arc<io::Error>,
}

/// Writes a history. Clones write to the same file and can be used from any thread.
#[derive(Clone)]
pub struct Recorder {
    shared: Arc<Shared>,
    writer: Arc<Writer>,
}

struct Shared {
    path: PathBuf,
    options: Options,
    state: Mutex<State>,
    /// The writer waits here for work.
    work: Condvar,
    /// Callers wait here for room, for a flush or for the end.
    room: Condvar,
}

#[derive(Default)]
struct State {
    pending: Vec<u8>,
    /// When the oldest line of `pending` was recorded.
    since: Option<Instant>,
    /// Bytes of lines recorded and written since the start; a flush waits until the second reaches the first.
    recorded: u64,
    written: u64,
    flush_to: u64,
    is_finished: bool,
    error: Option<Arc<io::Error>>,
}

/// Ends the thread when the last recorder is gone.
struct Writer {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Recorder {
    /// Creates or truncates the file. Its extension selects the compression; see [`Packing::from_name`].
    ///
    /// # Errors
    /// If the file or the writer thread cannot be created.
    pub fn create(path: &Path, options: Options) -> Result<Self, RecordError> {
        let failed = |source| RecordError { path: path.to_owned(), source: Arc::new(source) };
        let file = PackedFile::create(path, Packing::from_name(path)).map_err(failed)?;
        let shared = Arc::new(Shared {
            path: path.to_owned(),
            options,
            state: Mutex::new(State::default()),
            work: Condvar::new(),
            room: Condvar::new(),
        });
        let of_thread = Arc::clone(&shared);
        let thread = thread::Builder::new().name("history".to_owned()).spawn(move || of_thread.write_all(file));
        let thread = Mutex::new(Some(thread.map_err(failed)?));
        Ok(Self { writer: Arc::new(Writer { shared: Arc::clone(&shared), thread }), shared })
    }

    /// Appends a record, blocking only while the buffer is full. After a write error this does nothing, and
    /// [`Recorder::flush`] and [`Recorder::finish`] return the error.
    ///
    /// # Durability
    /// The record is written to the file within [`Options::flush_every`] and synced by [`Recorder::flush`].
    pub fn record(&self, record: &Record<'_>) {
        LINE.with_borrow_mut(|line| {
            line.clear();
            write_line(line, record);
            self.shared.append(line);
        });
    }

    /// Waits until all earlier records are on disk.
    ///
    /// # Durability
    /// All earlier records are synced when this returns.
    /// # Errors
    /// If this or any earlier write failed.
    pub fn flush(&self) -> Result<(), RecordError> {
        self.shared.flush()
    }

    /// Flushes and closes the file. Records that other clones add afterward are discarded.
    ///
    /// # Errors
    /// If this or any earlier write failed.
    pub fn finish(self) -> Result<(), RecordError> {
        let result = self.shared.flush();
        self.writer.stop();
        result
    }
}

/// Serializes a record and appends it to `line`, followed by a newline.
pub fn write_line(line: &mut Vec<u8>, record: &Record<'_>) {
    serde_json::to_writer(&mut *line, record).expect("serializing a record to memory cannot fail");
    line.push(b'\n');
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        // Nobody panics while holding it: a poisoned lock is as good as another.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What is written without waiting for the time: large enough to pack well, and never more than callers may fill.
    fn batch_bytes(&self) -> usize {
        BATCH_BYTES.min(self.options.buffer_bytes)
    }

    fn append(&self, line: &[u8]) {
        let mut state = self.lock();
        while state.pending.len() >= self.options.buffer_bytes && state.error.is_none() && !state.is_finished {
            state = self.room.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        if state.error.is_some() || state.is_finished {
            return;
        }
        state.pending.extend_from_slice(line);
        state.recorded += line.len() as u64;
        // The writer is woken by the first line, to start its watch, and when there is enough for a batch.
        let is_first = state.since.is_none();
        if is_first {
            state.since = Some(Instant::now());
        }
        if is_first || state.pending.len() >= self.batch_bytes() {
            self.work.notify_one();
        }
    }

    fn flush(&self) -> Result<(), RecordError> {
        let mut state = self.lock();
        let target = state.recorded;
        state.flush_to = state.flush_to.max(target);
        self.work.notify_one();
        while state.error.is_none() && state.written < target && !state.is_finished {
            state = self.room.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        match &state.error {
            Some(source) => Err(RecordError { path: self.path.clone(), source: Arc::clone(source) }),
            None => Ok(()),
        }
    }

    /// The thread.
    fn write_all(&self, mut file: PackedFile) {
        let mut batch = Vec::new();
        while let Some(is_flush) = self.take_batch(&mut batch) {
            let result = file.append(&batch).and_then(|()| if is_flush { file.sync() } else { Ok(()) });
            let mut state = self.lock();
            match result {
                Ok(()) => state.written += batch.len() as u64,
                Err(error) => {
                    state.error = Some(Arc::new(error));
                    state.pending = Vec::new();
                }
            }
            let has_failed = state.error.is_some();
            drop(state);
            self.room.notify_all();
            if has_failed {
                return;
            }
        }
    }

    /// Waits until there is something to write, and takes it; none at the end. Says whether somebody waits for the disk.
    fn take_batch(&self, batch: &mut Vec<u8>) -> Option<bool> {
        let mut state = self.lock();
        loop {
            let is_flush = state.flush_to > state.written;
            let waits = state.since.map(|since| self.options.flush_every.saturating_sub(since.elapsed()));
            let is_due = waits.is_some_and(|wait| wait.is_zero());
            if is_flush || is_due || state.pending.len() >= self.batch_bytes() || (state.is_finished && waits.is_some())
            {
                batch.clear();
                std::mem::swap(batch, &mut state.pending);
                state.since = None;
                // Room was made.
                self.room.notify_all();
                return Some(is_flush);
            }
            if state.is_finished {
                return None;
            }
            state = match waits {
                Some(wait) => self.work.wait_timeout(state, wait).unwrap_or_else(PoisonError::into_inner).0,
                None => self.work.wait(state).unwrap_or_else(PoisonError::into_inner),
            };
        }
    }
}

impl Writer {
    fn stop(&self) {
        self.shared.lock().is_finished = true;
        self.shared.work.notify_one();
        self.shared.room.notify_all();
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = thread {
            // Its panic was printed; there is nothing to add while dropping.
            let _ = thread.join();
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop();
    }
}

/// A batch that packs well.
const BATCH_BYTES: usize = 256 << 10;

thread_local! {
    /// The line being made, outside the lock and without an allocation each.
    static LINE: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

#[cfg(test)]
mod tests;
