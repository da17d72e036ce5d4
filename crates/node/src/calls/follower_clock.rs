//! Relates a follower's monotonic clock to the leader's.

use std::collections::VecDeque;

use mortarmq_types::MonotonicTime;

/// The arrival time and offset of recent readings. Each is kept until a faster one follows, so the first is the fastest.
#[derive(Debug, Default)]
pub(super) struct FollowerClock(VecDeque<(MonotonicTime, i64)>);

impl FollowerClock {
    pub(super) fn record(&mut self, now: MonotonicTime, reading: MonotonicTime) {
        // `now` is rounded down to a millisecond.
        let offset_ms = reading.get().wrapping_sub(now.get() + 1).cast_signed();

        self.0.retain(|(at, earlier_ms)| *earlier_ms > offset_ms && now.since_ms(*at) <= WINDOW_MS);
        self.0.push_back((now, offset_ms));
    }

    /// The follower's clock minus the leader's, as if the fastest reading had taken no time. A converted time is never too late.
    pub(super) fn offset_ms(&self) -> i64 {
        self.0.front().map_or(i64::MIN, |(_, offset_ms)| *offset_ms)
    }
}

/// Short enough that the drift between two clocks does not matter.
const WINDOW_MS: u64 = 1000;

#[cfg(test)]
mod tests {
    use super::{FollowerClock, MonotonicTime};

    #[test]
    fn rule_7_fastest_recent_reading_counts() {
        let mut clock = FollowerClock::default();
        for (now, reading, offset_ms) in [(5020, 0, -5021), (5052, 50, -5003), (5400, 100, -5003), (6100, 1090, -5011)]
        {
            clock.record(MonotonicTime::new(now), MonotonicTime::new(reading));
            assert_eq!(clock.offset_ms(), offset_ms);
        }
    }
}
