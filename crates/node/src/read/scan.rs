//! Sizes the index ranges of a lagging group by how many messages its last commands passed for each one that they leased.
//!
//! The leader does not predict which messages are blocked, so this works alike for keys, delays and replays.

use mortarmq_shard::command::STEPS_MAX;
use mortarmq_types::Seq;

/// The progress of one group through one partition.
#[derive(Debug)]
pub(super) struct Scan {
    /// The position at which the last range started.
    from: Seq,
    /// The messages leased since the group was first seen there.
    leased: usize,
    /// The stride with which the group got there.
    stride: usize,
    /// The scheduler's turn of the last range.
    turn: Option<u64>,
}

impl Scan {
    pub(super) const fn new(from: Seq) -> Self {
        Self { from, leased: 0, stride: 1, turn: None }
    }

    pub(super) const fn note_leased(&mut self, count: usize) {
        self.leased += count;
    }

    /// The index entries needed for one leasable message. After commands that leased nothing, that is a full step.
    pub(super) fn stride(&self, position: Seq) -> usize {
        match usize::try_from(position.above(self.from)).unwrap_or(usize::MAX) {
            0 => self.stride,
            passed => passed.checked_div(self.leased).unwrap_or(FULL_STEP).clamp(1, FULL_STEP),
        }
    }

    /// Starts a range at `position`, and returns its stride.
    pub(super) fn start_range(&mut self, position: Seq, turn: u64) -> usize {
        if position != self.from {
            *self = Self { stride: self.stride(position), ..Self::new(position) };
        }

        // Later commands of a batch could not use a full step, because the first one has passed it.
        let is_repeat = self.turn.replace(turn) == Some(turn);
        if is_repeat && self.stride == FULL_STEP { 1 } else { self.stride }
    }
}

/// The most messages that one command passes.
pub(super) const FULL_STEP: usize = STEPS_MAX as usize;
