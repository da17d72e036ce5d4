//! How long the segment writer collects work that no reader waits for.
//!
//! A flush writes to every partition that has new records, and a write costs far more than a record does. The more partitions
//! the last flush touched, the more the next one collects, so that each write still carries several records.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use mortarmq_node::drive::FLUSH_BYTES;

/// Updated by the segment writer, and read by the shard loop too.
#[derive(Debug, Default)]
pub(crate) struct FlushPace {
    partitions: AtomicU32,
}

impl FlushPace {
    /// Records the number of partitions that a flush has written.
    pub(crate) fn note_flush(&self, partitions: usize) {
        self.partitions.store(u32::try_from(partitions).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    /// The pause before the next flush.
    pub(crate) fn pause(&self) -> Duration {
        (PAUSE_PER_PARTITION * self.partitions.load(Ordering::Relaxed)).clamp(PAUSE_MIN, PAUSE_MAX)
    }

    /// The backlog that ends the pause early.
    pub(crate) fn threshold_bytes(&self) -> u64 {
        (BYTES_PER_PARTITION * u64::from(self.partitions.load(Ordering::Relaxed))).clamp(BYTES_MIN, FLUSH_BYTES)
    }
}

const PAUSE_PER_PARTITION: Duration = Duration::from_micros(500);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// From these sizes on the bytes dominate the cost of a flush, and a larger one would delay the journal for longer.
const BYTES_PER_PARTITION: u64 = 16 << 10;
const BYTES_MIN: u64 = 128 << 10;

#[cfg(test)]
mod tests {
    use super::FlushPace;

    #[test]
    fn a_flush_collects_more_after_many_partitions_within_bounds_and_less_again_after_few() {
        let pace = FlushPace::default();
        for (partitions, pause_ms, kib) in [(4, 50, 128), (256, 128, 4096), (usize::MAX, 1000, 8192), (1, 50, 128)] {
            pace.note_flush(partitions);
            assert_eq!((pace.pause().as_millis(), pace.threshold_bytes()), (pause_ms, kib << 10), "{partitions}");
        }
    }
}
