//! Shared memory budget for large frames. A frame over 64 KiB reserves its length before its bytes are read, so that many
//! clients sending large frames cannot exhaust memory (failure rule 9).

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use mortarmq_wire::frame::MAX_FRAME_LEN;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

/// One connection's share of the budget.
pub struct Reservation {
    budget: Arc<Semaphore>,
    /// The bytes needed for the frame being received; 0 if it needs no reservation.
    frame_bytes: u32,
    permit: Option<OwnedSemaphorePermit>,
    waiting: Option<Waiting>,
}

type Waiting = Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>;

impl Reservation {
    /// The minimum bytes per second, after a grace period, of a frame that blocks others. The largest then takes about a minute.
    pub const MIN_BYTES_PER_S: u64 = 256 << 10;

    /// Creates an empty share.
    pub fn new(budget: Arc<Semaphore>) -> Self {
        Self { budget, frame_bytes: 0, permit: None, waiting: None }
    }

    /// Reserves budget for the frame being received (0 if none) and releases the previous frame's reservation.
    pub fn reserve(&mut self, frame_bytes: usize) {
        let frame_bytes = if frame_bytes <= FREE_BYTES { 0 } else { frame_bytes };
        let frame_bytes = u32::try_from(frame_bytes).expect("a frame has at most 16 MiB");
        if frame_bytes == self.frame_bytes {
            return;
        }
        self.frame_bytes = frame_bytes;
        self.permit = None;
        self.waiting = None;
        if frame_bytes > 0 {
            match Arc::clone(&self.budget).try_acquire_many_owned(frame_bytes) {
                Ok(permit) => self.permit = Some(permit),
                Err(_) => self.waiting = Some(Box::pin(Arc::clone(&self.budget).acquire_many_owned(frame_bytes))),
            }
        }
    }

    /// Changes the reservation for bytes that are already in memory, or returns `false`. Connections that waited for more while
    /// they hold some could deadlock.
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        let Ok(frame_bytes) = u32::try_from(bytes) else { return false };
        let missing = bytes.saturating_sub(self.reserved_bytes().unwrap_or(0));
        let Ok(mut permit) = Arc::clone(&self.budget).try_acquire_many_owned(missing as u32) else { return false };
        if let Some(held) = self.permit.take() {
            permit.merge(held);
        }

        self.frame_bytes = frame_bytes;
        self.permit = permit.split(bytes);
        self.waiting = None;
        true
    }

    /// Whether reading is paused until the reservation is granted.
    pub fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// The size of the frame that holds a reservation, if any.
    pub fn reserved_bytes(&self) -> Option<usize> {
        self.permit.as_ref().map(OwnedSemaphorePermit::num_permits)
    }

    /// Whether this connection holds budget that another large frame may be waiting for.
    pub fn is_contended(&self) -> bool {
        self.permit.is_some() && self.budget.available_permits() < MAX_FRAME_LEN
    }

    /// Waits for the reservation. Cancel safe.
    pub async fn granted(&mut self) {
        if let Some(waiting) = &mut self.waiting {
            self.permit = Some(waiting.await.expect("the budget is never closed"));
            self.waiting = None;
        }
    }
}

/// Frames up to this size need no reservation.
const FREE_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::{FREE_BYTES, Reservation};
    use std::sync::Arc;
    use tokio::sync::Semaphore;

    #[test]
    fn resize_never_waits() {
        let budget = Arc::new(Semaphore::new(100));
        let mut reservation = Reservation::new(Arc::clone(&budget));

        for (bytes, fits, available) in [(60, true, 40), (101, false, 40), (100, true, 0), (30, true, 70)] {
            assert_eq!(reservation.try_resize(bytes), fits);
            assert_eq!(budget.available_permits(), available);
        }
    }

    #[tokio::test]
    async fn rule_9_large_frames_wait_for_the_budget_and_small_ones_do_not() {
        let budget = Arc::new(Semaphore::new(1 << 20));
        let (mut first, mut second) = (Reservation::new(Arc::clone(&budget)), Reservation::new(Arc::clone(&budget)));
        first.reserve(1 << 20);
        assert!(!first.is_waiting());
        second.reserve(FREE_BYTES);
        assert!(!second.is_waiting());
        second.reserve(FREE_BYTES + 1);
        assert!(second.is_waiting());
        assert!(first.is_contended() && !second.is_contended());
        // The first frame is complete, and a small one follows.
        first.reserve(10);
        second.granted().await;
        assert!(!second.is_waiting());
        assert_eq!(budget.available_permits(), (1 << 20) - FREE_BYTES - 1);
        drop(second);
        assert_eq!(budget.available_permits(), 1 << 20);
    }
}
