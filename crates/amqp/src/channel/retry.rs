//! When a failed request is sent again.

use mortarmq_calls::Failure;
use mortarmq_types::MonotonicTime;
use mortarmq_wire::{ErrorCode, Outcome};

/// The timing of one request's attempts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Retry {
    /// When the wait for a leader's response began.
    since: MonotonicTime,
    /// The earliest time of the next attempt.
    pub(crate) due: MonotonicTime,
}

impl Retry {
    pub(crate) const fn new(now: MonotonicTime) -> Self {
        Self { since: now, due: now }
    }

    /// Schedules another attempt, unless the failure is final. Only a wait for capacity may last longer than `timeout_ms`.
    pub(crate) fn schedule(&mut self, now: MonotonicTime, failure: &Failure, timeout_ms: u64) -> bool {
        self.due = now.after_ms(u64::from(failure.retry_after_ms).max(PAUSE_MS));

        let has_time = now.since_ms(self.since) < timeout_ms;
        match failure.code {
            ErrorCode::Backpressure | ErrorCode::StorageHighWatermark if failure.outcome == Outcome::Refused => {
                self.since = self.due;
                true
            }
            // After `UNKNOWN_MEMBER`, the pipeline reports whether the queue was deleted or the session lost.
            // A shard of several may lack the previous publish, because that went to another.
            ErrorCode::UnknownMember | ErrorCode::SeqGap => has_time,
            _ => (failure.lacks_leader() || failure.outcome == Outcome::Unknown) && has_time,
        }
    }
}

/// Short against an election, and long enough not to spin on a node that refuses at once.
const PAUSE_MS: u64 = 20;
