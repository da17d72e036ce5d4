//! Keeps a connection's buffers within the budgets that all connections share, and frees them when idle (failure rule 9).

use std::time::Instant;

use bytes::BytesMut;

use super::{Connection, READ_BYTES};

impl Connection {
    /// Frees the buffers that are empty. There may be thousands of idle connections, and a busy one soon allocates new ones.
    pub(super) fn free_buffers(&mut self) {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        self.outbox.free_if_empty();
        self.session.pipeline.free_buffers();
        self.session.outstanding.free_if_empty();
    }

    /// Sizes the receive buffer after frames were consumed from it. `was_large` is whether it held more than
    /// [`KEPT_INPUT_BYTES`] before.
    pub(super) fn fit_input(&mut self, was_large: bool) {
        let capacity = match self.reservation.reserved_bytes() {
            // One allocation for the whole frame. Growing by doubling would take up to twice the reservation.
            Some(frame_bytes) if self.input.capacity() < frame_bytes => frame_bytes + READ_BYTES,
            // The first bytes of the next frame must not keep the buffer of a large one alive.
            _ if was_large && self.input.len() <= KEPT_INPUT_BYTES => self.input.len(),
            _ => return,
        };
        let mut input = BytesMut::with_capacity(capacity);
        input.extend_from_slice(&self.input);
        self.input = input;
    }

    /// Counts the output that has left the pipeline toward the send budget, and evicts a stalled consumer if the budget is
    /// exceeded. Returns the reason if the connection must end at once.
    pub(super) fn check_send_budget(&mut self) -> Option<&'static str> {
        let is_exceeded = self.session.pipeline.hold(self.outbox.unwritten().len() + self.backlog.record_bytes());
        if !is_exceeded || self.session.subscriptions.is_empty() || !self.deadlines.is_stalled(Instant::now()) {
            return None;
        }
        if self.is_last_written {
            // The error is stuck behind a partly written message, which cannot be withdrawn.
            return Some("the peer has stopped reading while the send budget is exceeded");
        }
        self.evict();
        None
    }
}

/// A receive buffer that has grown beyond this size is freed as soon as its frames are consumed.
pub(super) const KEPT_INPUT_BYTES: usize = 256 << 10;
