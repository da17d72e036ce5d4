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

    /// The backlog that ends the pause early. A heavy load collects enough to write past the page cache. A light one does not,
    /// because its latency would suffer from the longer syncs.
    pub(crate) fn threshold_bytes(&self, is_load_heavy: bool) -> u64 {
        let partitions = u64::from(self.partitions.load(Ordering::Relaxed));
        let cached = (BYTES_PER_PARTITION * partitions).clamp(BYTES_MIN, FLUSH_BYTES);
        let direct = (DIRECT_BYTES_PER_PARTITION * partitions).min(DIRECT_BYTES_MAX);

        if is_load_heavy { cached.max(direct) } else { cached }
    }
}

const PAUSE_PER_PARTITION: Duration = Duration::from_micros(500);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// From these sizes on the bytes dominate the cost of a flush, and a larger one would delay the journal for longer.
const BYTES_PER_PARTITION: u64 = 16 << 10;
const BYTES_MIN: u64 = 128 << 10;
/// Twice the smallest direct write, because partitions fill unevenly.
const DIRECT_BYTES_PER_PARTITION: u64 = 256 << 10;
const DIRECT_BYTES_MAX: u64 = 2 << 20;

#[cfg(test)]
mod tests {
    use super::FlushPace;

    #[test]
    fn a_flush_collects_more_after_many_partitions_within_bounds_and_less_again_after_few() {
        let pace = FlushPace::default();
        for (partitions, pause_ms, kib) in [(4, 50, 128), (256, 128, 4096), (usize::MAX, 1000, 8192), (1, 50, 128)] {
            pace.note_flush(partitions);
            assert_eq!((pace.pause().as_millis(), pace.threshold_bytes(false)), (pause_ms, kib << 10), "{partitions}");
        }
    }

    #[test]
    fn heavy_load_collects_enough_for_direct_writes_to_a_few_partitions() {
        let pace = FlushPace::default();
        for (partitions, kib) in [(0, 128), (1, 256), (4, 1024), (64, 2048), (256, 4096)] {
            pace.note_flush(partitions);
            assert_eq!(pace.threshold_bytes(true), kib << 10, "{partitions}");
        }
    }
}
