//! The two heartbeat timers of a connection. Any bytes count as a heartbeat.

use mortarmq_types::MonotonicTime;

pub(super) struct Heartbeats {
    /// `None` if the client has turned heartbeats off.
    interval_ms: Option<u64>,
    received_at: MonotonicTime,
    sent_at: MonotonicTime,
}

impl Heartbeats {
    pub(super) fn new(now: MonotonicTime, interval_s: u16) -> Self {
        Self { interval_ms: (interval_s > 0).then_some(u64::from(interval_s) * 1000), received_at: now, sent_at: now }
    }

    pub(super) const fn handle_received(&mut self, now: MonotonicTime) {
        self.received_at = now;
    }

    pub(super) const fn handle_sent(&mut self, now: MonotonicTime) {
        self.sent_at = now;
    }

    /// When the broker must send one.
    pub(super) fn next_due(&self) -> Option<MonotonicTime> {
        Some(self.sent_at.after_ms(self.interval_ms? / 2))
    }

    /// When a silent client counts as lost.
    pub(super) fn silence_limit(&self) -> Option<MonotonicTime> {
        Some(self.received_at.after_ms(self.interval_ms? * 2))
    }
}
