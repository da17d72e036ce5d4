//! The recent use of the journal, from which the shard loop decides how its threads share the work.
//!
//! # Source
//! docs/internals/threads.md.

use std::time::{Duration, Instant};

use mortarmq_node::OVERLAP_BYTES;

/// The size and timing of the latest journal writes.
#[derive(Debug)]
pub(crate) struct JournalLoad {
    /// When the last write began.
    begun: Instant,
    /// When the last write ended; `None` during a write, and before the first.
    idle_since: Option<Instant>,
    is_heavy: bool,
    /// The number of small, fast writes in close succession.
    light_writes: u32,
    /// Whether the current file may have space to prepare, and no such job is queued.
    may_prepare: bool,
}

impl JournalLoad {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { begun: now, idle_since: None, is_heavy: false, light_writes: 0, may_prepare: false }
    }

    pub(crate) fn begin_write(&mut self, now: Instant, bytes: usize, has_peers: bool) {
        self.is_heavy = bytes >= OVERLAP_BYTES;
        if self.is_heavy || (has_peers && bytes >= CLUSTER_LIGHT_BYTES) || self.is_idle(now) {
            self.light_writes = 0;
        }

        self.begun = now;
        self.idle_since = None;
    }

    pub(crate) fn end_write(&mut self, now: Instant, took: Duration) {
        self.light_writes = if took <= FAST_WRITE { self.light_writes.saturating_add(1) } else { 0 };
        self.idle_since = Some(now);
    }

    /// The time since the last write began.
    pub(crate) fn write_age(&self, now: Instant) -> Duration {
        now - self.begun
    }

    /// Whether the last batch was so large that its stages should run in parallel.
    pub(crate) const fn is_heavy(&self) -> bool {
        self.is_heavy
    }

    /// Whether batches are so small and frequent that switching threads costs more than running in parallel gains.
    pub(crate) fn is_light(&self, now: Instant) -> bool {
        self.light_writes >= LIGHT_WRITES_MIN && !self.is_idle(now)
    }

    /// Records whether the journal has space left to prepare.
    pub(crate) const fn set_may_prepare(&mut self, may_prepare: bool) {
        self.may_prepare = may_prepare;
    }

    /// The time until the journal should prepare space, unless a write comes first.
    pub(crate) fn until_preparation(&self, now: Instant) -> Option<Duration> {
        let idle_since = self.idle_since.filter(|_| self.may_prepare)?;
        Some((idle_since + IDLE).saturating_duration_since(now))
    }

    fn is_idle(&self, now: Instant) -> bool {
        self.idle_since.is_some_and(|since| now >= since + IDLE)
    }
}

/// The journal is idle after this long without a write.
const IDLE: Duration = Duration::from_millis(5);
/// Beside a slower write, a thread switch costs next to nothing.
const FAST_WRITE: Duration = Duration::from_millis(2);
/// With larger batches, a leader gains more from serving its clients while it writes.
const CLUSTER_LIGHT_BYTES: usize = 2 << 10;
/// Keeps a load with batches of mixed sizes from moving the sockets back and forth.
const LIGHT_WRITES_MIN: u32 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn light_load(now: Instant) -> JournalLoad {
        let mut load = JournalLoad::new(now);
        for _ in 0..LIGHT_WRITES_MIN {
            assert!(!load.is_light(now));
            load.begin_write(now, 300, false);
            load.end_write(now, FAST_WRITE);
        }
        load
    }

    #[test]
    fn pause_large_batch_or_slow_write_ends_light_load() {
        let now = Instant::now();
        assert!(light_load(now).is_light(now));
        assert!(!light_load(now).is_light(now + IDLE));

        for (at, bytes, took) in
            [(now + IDLE, 300, FAST_WRITE), (now, OVERLAP_BYTES, FAST_WRITE), (now, 300, 2 * FAST_WRITE)]
        {
            let mut load = light_load(now);
            load.begin_write(at, bytes, false);
            load.end_write(at, took);
            assert!(!load.is_light(at), "{load:?}");
        }
    }

    #[test]
    fn light_load_ends_sooner_in_a_cluster() {
        let now = Instant::now();
        for has_peers in [false, true] {
            let mut load = light_load(now);
            load.begin_write(now, CLUSTER_LIGHT_BYTES, has_peers);
            assert_eq!(load.is_light(now), !has_peers);
        }
    }

    #[test]
    fn only_idle_journal_prepares_space() {
        let now = Instant::now();
        let mut load = light_load(now);
        assert_eq!(load.until_preparation(now), None);

        load.set_may_prepare(true);
        assert_eq!(load.until_preparation(now), Some(IDLE));
        assert_eq!(load.until_preparation(now + IDLE), Some(Duration::ZERO));

        load.begin_write(now, 300, false);
        assert_eq!(load.until_preparation(now + IDLE), None);
    }
}
