//! Bounds the memory that an HTTP connection holds before its request is authenticated.
//!
//! hyper buffers a request's head until it is complete, grows its buffer whenever a read fills it, and keeps that buffer for the
//! life of the connection. So a connection reads in small pieces until its request is authenticated, and a large head needs one
//! of a few slots, which it holds until the connection closes after the response.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};

/// Decides how much a connection may read next.
#[derive(Default)]
pub(super) struct ReadLimit {
    pub(super) progress: Arc<Progress>,
    slot: Slot,
}

/// The progress of a connection's current request, shared by its stream and its handler.
#[derive(Default)]
pub(super) struct Progress {
    /// The bytes read while the head was incomplete.
    head_bytes: AtomicU64,
    is_head_complete: AtomicBool,
    /// Set by the handler.
    pub(super) is_authenticated: Arc<AtomicBool>,
}

#[derive(Default)]
enum Slot {
    #[default]
    NotNeeded,
    Waiting(Pin<Box<dyn Future<Output = Result<SemaphorePermit<'static>, AcquireError>> + Send>>),
    Held {
        _permit: SemaphorePermit<'static>,
    },
}

impl ReadLimit {
    /// Returns the most bytes that the next read may take. Pending while a large head waits for a slot.
    pub(super) fn poll_allowance(&mut self, context: &mut Context<'_>) -> Poll<u64> {
        if self.progress.is_authenticated.load(Ordering::Relaxed) {
            return Poll::Ready(BODY_READ_BYTES);
        }
        if self.is_in_body() {
            return Poll::Ready(SMALL_READ_BYTES);
        }
        let left = SMALL_HEAD_BYTES.saturating_sub(self.progress.head_bytes.load(Ordering::Relaxed));
        if left > 0 {
            return Poll::Ready(left.min(SMALL_READ_BYTES));
        }
        loop {
            self.slot = match &mut self.slot {
                Slot::NotNeeded => Slot::Waiting(Box::pin(LARGE_HEADS.acquire())),
                Slot::Waiting(slot) => {
                    Slot::Held { _permit: ready!(slot.as_mut().poll(context)).expect("the semaphore is never closed") }
                }
                Slot::Held { .. } => return Poll::Ready(SMALL_READ_BYTES),
            };
        }
    }

    /// Whether a request's head is complete and its response is not ready yet.
    pub(super) fn is_in_body(&self) -> bool {
        self.progress.is_head_complete.load(Ordering::Relaxed)
    }

    /// Counts the bytes of a read.
    pub(super) fn handle_read(&self, bytes: usize) {
        if !self.is_in_body() {
            self.progress.head_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }
}

impl Progress {
    /// Marks the head as complete.
    pub(super) fn begin_request(&self) {
        self.is_head_complete.store(true, Ordering::Relaxed);
    }

    /// Marks the response as ready. Returns whether the head was large, in which case the connection must close.
    pub(super) fn end_request(&self) -> bool {
        self.is_authenticated.store(false, Ordering::Relaxed);
        self.is_head_complete.store(false, Ordering::Relaxed);
        self.head_bytes.swap(0, Ordering::Relaxed) > SMALL_HEAD_BYTES
    }
}

/// The slots for large heads, shared by all listeners. Each allows one full read buffer.
static LARGE_HEADS: Semaphore = Semaphore::const_new(64);
/// A head up to this size needs no slot.
const SMALL_HEAD_BYTES: u64 = 16 << 10;
/// Less than hyper's initial buffer of 8 KiB, so that a read never makes it grow.
const SMALL_READ_BYTES: u64 = 8000;
/// Keeps the buffer of an upload at 32 KiB. No budget covers that buffer.
const BODY_READ_BYTES: u64 = 32_000;
