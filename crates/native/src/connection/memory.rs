//! Keeps a connection's buffers within the budgets that all connections share, and frees them when idle (failure rule 9).

use std::task::{Context, Waker};
use std::time::Instant;

use bytes::BytesMut;

use super::Connection;
use crate::session::Stage;

impl Connection {
    /// Charges the connection's input, open requests and unread responses to the receive budget.
    pub(super) fn update_share(&mut self) {
        // Strangers must not be able to use up the budget. Their time and the size of their frames are limited.
        if matches!(self.session.stage, Stage::BeforeConnect | Stage::Rejected) {
            return;
        }

        let undecoded_bytes = if self.is_held { self.input.len() } else { 0 };
        // The output of a consumer counts toward the send budget, and must not keep its acks from being read.
        let unread_bytes = if self.session.subscriptions.is_empty() { self.outbox.unwritten().len() } else { 0 };
        self.share.hold(undecoded_bytes + self.session.pipeline.held_bytes() + unread_bytes);
        self.share.expect(self.frame_bytes, self.input.len());

        if !self.wants_input() {
            self.share.stop_waiting();
        }
    }

    /// Whether the connection may read now. Its loop polls the share again before it waits.
    pub(super) fn may_read(&mut self) -> bool {
        self.wants_input() && self.share.poll_admitted(&Context::from_waker(Waker::noop())).is_ready()
    }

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
        // The first bytes of the next frame must not keep the buffer of a large one alive.
        if was_large && self.input.len() <= KEPT_INPUT_BYTES {
            self.input = BytesMut::from(&self.input[..]);
        } else {
            self.share.trim(&mut self.input);
        }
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

/// The name of the protocol's accounts in the receive budget.
pub(super) const PROTOCOL: &str = "wire";
/// A receive buffer that has grown beyond this size is freed as soon as its frames are consumed.
pub(super) const KEPT_INPUT_BYTES: usize = 256 << 10;
