//! When the journal files with the messages of a deleted topic are removed. On a quiet node, nothing would replace them.

use mortarmq_types::MonotonicTime;

/// An erasure starts a new journal file. The earlier ones go with the next checkpoint, or one interval later if peers may need them.
#[derive(Clone, Debug, Default)]
pub(super) struct Erasure {
    /// Whether a topic was deleted since the last one.
    is_wanted: bool,
    next_at: MonotonicTime,
    /// The last log index in the earlier files, until they are released.
    kept_through: Option<u64>,
    inherited: Inherited,
}

/// A checkpoint does not say whether it covers a deletion whose erasure is unfinished, so a start from one assumes that.
#[derive(Clone, Copy, Debug, Default)]
enum Inherited {
    #[default]
    Nothing,
    Unscheduled,
    DueAt(MonotonicTime),
}

impl Erasure {
    pub(super) fn after_checkpoint(log_index: u64) -> Self {
        Self { inherited: if log_index > 0 { Inherited::Unscheduled } else { Inherited::Nothing }, ..Self::default() }
    }

    pub(super) const fn note_deletion(&mut self) {
        self.is_wanted = true;
    }

    /// The log index up to which no journal is kept for peers any longer. One that still lags gets a snapshot.
    pub(super) fn expired(&self, now: MonotonicTime) -> Option<u64> {
        self.kept_through.filter(|_| now >= self.next_at)
    }

    pub(super) const fn note_released(&mut self) {
        self.kept_through = None;
    }

    /// Returns whether an erasure begins now.
    pub(super) fn begin(&mut self, now: MonotonicTime, last_log_index: u64) -> bool {
        match self.inherited {
            Inherited::Unscheduled => self.inherited = Inherited::DueAt(now.after_ms(INTERVAL_MS)),
            Inherited::DueAt(at) if at <= now => self.is_wanted = true,
            Inherited::DueAt(_) | Inherited::Nothing => {}
        }
        if !self.is_wanted || now < self.next_at {
            return false;
        }

        *self = Self { next_at: now.after_ms(INTERVAL_MS), kept_through: Some(last_log_index), ..Self::default() };
        true
    }
}

/// New journal files must be zero-filled, which a steady stream of temporary topics must not cause all the time.
const INTERVAL_MS: u64 = 600_000;
