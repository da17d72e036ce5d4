//! Disk space management: a writer that hits a full disk gets space from the reserve, and the loop is notified of low space.
//!
//! This is off the request path: the reserve is touched only when a write fails for lack of space, and by a check once a second.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use mortarmq_storage::{Disk, Reserve, ReserveOptions};

use super::STEP_BYTES;
use crate::base::disk::DiskState;

/// Manages the free space of one data directory. Shared between threads.
pub struct DiskSpace {
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    reserve: Reserve,
    listener: Listener,
    /// The disk state last reported to the loop.
    reported: Mutex<Option<DiskState>>,
    /// The number of writers waiting for space with the reserve exhausted.
    waiting: AtomicU32,
    /// The largest state snapshot that a checkpoint of any replica has had since the start.
    snapshot_bytes: AtomicU64,
    /// Has one further reference for each replica.
    shares: Arc<()>,
}

/// A callback for disk space events.
type Listener = Box<dyn Fn(DiskSpaceEvent<'_>) + Send + Sync>;

/// A disk space event.
#[derive(Debug)]
pub enum DiskSpaceEvent<'a> {
    /// The loop must be notified: call `handle_disk`.
    State(DiskState),
    /// Free space became low.
    Low {
        /// The disk state.
        state: DiskState,
        /// The current size of the reserve.
        held_bytes: u64,
    },
    /// There is enough free space again.
    Recovered {
        /// The disk state.
        state: DiskState,
        /// The current size of the reserve.
        held_bytes: u64,
    },
    /// Space was released from the reserve.
    Released {
        /// The bytes released.
        bytes: u64,
        /// The remaining size of the reserve.
        left_bytes: u64,
        /// The kind of write that needed the space.
        wanted_for: WriteKind,
    },
    /// The reserve grew.
    Grew {
        /// The current size of the reserve.
        held_bytes: u64,
    },
    /// The reserve could not be truncated.
    CannotTruncate(&'a io::Error),
    /// The reserve could not grow; the next check retries.
    CannotGrow(&'a io::Error),
}

/// The kind of write that needs space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    /// A batch waiting to be confirmed: an ack, a delivery or a delete.
    Journal,
    /// A checkpoint, which frees journal files and the files of deleted topics.
    Checkpoint,
    /// Data that is already in the journal. It may not use the last quarter of the reserve, which is needed to keep
    /// confirming commands and freeing space.
    Segments,
}

impl DiskSpace {
    /// Opens the reserve. Call it before anything else is written to the directory.
    ///
    /// # Errors
    /// Any disk error except a full disk.
    pub fn open(
        disk: Arc<dyn Disk>,
        data_dir: &Path,
        reserve_bytes: u64,
        journal_file_bytes: u64,
        listener: impl Fn(DiskSpaceEvent<'_>) + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let margin_bytes = LOW_BYTES_MAX.min(journal_file_bytes.max(reserve_bytes / 4));
        let options = ReserveOptions { bytes: reserve_bytes, margin_bytes };
        let reserve = Reserve::open(Arc::clone(&disk), data_dir, options)?;
        let (reported, waiting, snapshot_bytes) = (Mutex::new(None), AtomicU32::new(0), AtomicU64::new(0));
        let listener = Box::new(listener);
        let (data_dir, shares) = (data_dir.to_path_buf(), Arc::default());
        Ok(Self { disk, data_dir, reserve, listener, reported, waiting, snapshot_bytes, shares })
    }

    /// The directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Releases space from the reserve. Returns whether it released any, in which case the failed write can be retried.
    /// `bytes` is the amount needed, if known.
    pub fn release_reserve(&self, wanted_for: WriteKind, bytes: u64) -> bool {
        // If the space is not enough for the whole checkpoint, keep it for writes that can be done in parts.
        let free_bytes = self.disk.free_bytes(&self.data_dir).unwrap_or(0);
        if wanted_for == WriteKind::Checkpoint && self.reserve.held_bytes().saturating_add(free_bytes) < bytes {
            return false;
        }
        let keep_bytes = if wanted_for == WriteKind::Segments { self.reserve.options().bytes / 4 } else { 0 };
        let given = self.reserve.give(bytes.max(STEP_BYTES), keep_bytes).unwrap_or_else(|error| {
            (self.listener)(DiskSpaceEvent::CannotTruncate(&error));
            0
        });
        if given > 0 {
            let left_bytes = self.reserve.held_bytes();
            (self.listener)(DiskSpaceEvent::Released { bytes: given, left_bytes, wanted_for });
            self.report();
        }
        given > 0
    }

    /// Registers a writer as waiting for space until the returned guard is dropped.
    #[must_use]
    pub fn wait(self: &Arc<Self>) -> WaitGuard {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        WaitGuard(Arc::clone(self))
    }

    /// Refills the reserve if space allows, and reports the disk state to the loop. Call it once a second.
    pub fn check(&self) {
        match self.reserve.refill() {
            Ok(true) => (self.listener)(DiskSpaceEvent::Grew { held_bytes: self.reserve.held_bytes() }),
            Ok(false) => {}
            // The next check retries. If the disk is failing, a write that matters will stop the process.
            Err(error) => (self.listener)(DiskSpaceEvent::CannotGrow(&error)),
        }
        self.report();
    }

    /// The state that the listener was last told, for a replica that starts later.
    #[must_use]
    pub fn state(&self) -> Option<DiskState> {
        *self.reported.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes the size of a checkpoint's state snapshot, so that room is kept for the next one.
    pub(super) fn note_snapshot(&self, bytes: u64) {
        self.snapshot_bytes.fetch_max(bytes, Ordering::Relaxed);
    }

    /// Counts a replica among those that share the room for segment data, until the result is dropped.
    #[must_use]
    pub fn share(&self) -> Arc<()> {
        Arc::clone(&self.shares)
    }

    /// The space for one replica's segment data, without that which is kept for a checkpoint and for the settles of the last leases.
    fn segment_room(&self, free_bytes: u64) -> Option<u64> {
        let reserve_bytes = self.reserve.options().bytes;
        // A snapshot that outgrows the reserve must not stop all deliveries as soon as space is low.
        let kept_bytes = (reserve_bytes / 8 + self.snapshot_bytes.load(Ordering::Relaxed)).min(reserve_bytes / 2);
        let replicas = (Arc::strong_count(&self.shares) as u64 - 1).max(1);
        (reserve_bytes > 0).then(|| (free_bytes + self.reserve.held_bytes()).saturating_sub(kept_bytes) / replicas)
    }

    /// Measures the free space, and tells the listener of a change.
    pub(super) fn report(&self) {
        let Ok(free_bytes) = self.disk.free_bytes(&self.data_dir) else { return };
        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        let was_low = reported.is_some_and(|reported| reported.is_low);
        let low_bytes = self.reserve.options().margin_bytes;
        // Hysteresis: return to normal only well above the threshold, so that the node does not flap between the two states.
        let enough_bytes = if was_low { low_bytes * 2 } else { low_bytes };
        let is_low = free_bytes < enough_bytes || !self.reserve.is_whole();
        let wanted_bytes = low_bytes * 2 + self.reserve.options().bytes - self.reserve.held_bytes();
        let missing_bytes = if is_low { wanted_bytes.saturating_sub(free_bytes) } else { 0 };
        let segment_room_bytes = if is_low { self.segment_room(free_bytes) } else { None };
        let state = DiskState { is_low, free_bytes, missing_bytes, low_bytes, segment_room_bytes };
        let has_changed = |reported: DiskState| reported.free_bytes.abs_diff(free_bytes) >= REPORTED_CHANGE_BYTES;
        let has_news = is_low || reported.is_none_or(|reported| reported.is_low || has_changed(reported));
        if has_news && *reported != Some(state) {
            *reported = Some(state);
            (self.listener)(DiskSpaceEvent::State(state));
        }
        drop(reported);
        let held_bytes = self.reserve.held_bytes();
        match (was_low, is_low) {
            (false, true) => (self.listener)(DiskSpaceEvent::Low { state, held_bytes }),
            (true, false) => (self.listener)(DiskSpaceEvent::Recovered { state, held_bytes }),
            _ => {}
        }
    }

    /// Whether publishes are rejected because space is low.
    #[must_use]
    pub fn is_low(&self) -> bool {
        self.reported.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|reported| reported.is_low)
    }

    /// Whether so much space is free that some may be used before it is needed.
    pub(super) fn is_ample(&self) -> bool {
        !self.is_low() && self.disk.free_bytes(&self.data_dir).is_ok_and(|bytes| bytes >= AMPLE_BYTES)
    }

    /// Whether a writer is waiting for space with the reserve exhausted.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// The current size of the reserve in bytes.
    #[must_use]
    pub fn reserve_bytes(&self) -> u64 {
        self.reserve.held_bytes()
    }
}

/// A guard that counts a writer as waiting for space.
pub struct WaitGuard(Arc<DiskSpace>);

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Upper bound on the low-space threshold, however large the reserve is.
const LOW_BYTES_MAX: u64 = 64 << 20;
const AMPLE_BYTES: u64 = 1 << 30;
/// While space is not low, the loop hears only of larger changes. It needs them for the copies of wide routes.
const REPORTED_CHANGE_BYTES: u64 = 128 << 20;
