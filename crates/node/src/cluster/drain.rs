//! Drains the followers' writes before a planned transfer of leadership.
//!
//! A write that is on its way to the leader when the epoch ends has an unknown outcome. The leader therefore sends `Drain` on every
//! tick of a transfer, and keeps serving. A follower then holds new writes for the next leader, and answers `Drained` once it has
//! the replies to those that it has sent. Safety depends on neither message: without them, a write is reported as `unknown`.

use mortarmq_replica::{CatchUpBody, Snapshot};
use mortarmq_types::MonotonicTime;

use crate::api::config::Now;
use crate::node::Node;

/// A follower's part in draining. It is reset when the leader or the epoch changes.
#[derive(Debug, Default)]
pub(crate) struct Drain {
    paused_until: MonotonicTime,
    /// The Raft id of the leader that waits for `Drained`.
    requested_by: Option<u64>,
}

impl Node {
    /// Whether every node understands `Drain`.
    pub(super) fn supports_drain(&self) -> bool {
        self.engine.base.state().defaults().apply_version >= 3
    }

    /// Asks every follower to hold its writes.
    pub(super) fn request_drain(&mut self) {
        let followers: Vec<u64> =
            self.engine.base.replica.members().ids().filter(|id| *id != self.engine.base.replica.id()).collect();
        for follower in followers {
            self.send_catch_up(follower, Snapshot::default(), CatchUpBody::Drain);
        }
    }

    pub(super) fn handle_drain(&mut self, now: Now, leader: u64) {
        self.cluster.drain = Drain { paused_until: now.monotonic.after_ms(PAUSE_MS), requested_by: Some(leader) };
        self.cluster.transfers.await_transferee(now.monotonic);
    }

    /// Whether this follower holds new writes for the next leader.
    pub(crate) fn holds_writes(&self, now: Now) -> bool {
        now.monotonic < self.cluster.drain.paused_until
    }

    /// Sends `Drained` if the leader waits for it and no write is in flight. Returns whether it did.
    pub(crate) fn poll_drain(&mut self, now: Now) -> bool {
        let Some(leader) = self.cluster.drain.requested_by else { return false };
        if !self.holds_writes(now) || self.has_writing_calls() || self.cluster.forwarded.has_in_flight() {
            return false;
        }

        self.cluster.drain.requested_by = None;
        self.send_catch_up(leader, Snapshot::default(), CatchUpBody::Drained);
        true
    }
}

/// How long one `Drain` holds writes. Several may be lost, and a failed transfer needs no message to end the pause.
const PAUSE_MS: u64 = 400;
