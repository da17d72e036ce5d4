//! Drains the followers' writes before a planned transfer of leadership.
//!
//! A write that is on its way to the leader when the epoch ends has an unknown outcome. The leader therefore sends `Drain` on every
//! tick of a transfer, and keeps serving. A follower then holds new writes for the next leader, and answers `Drained` once it has
//! the replies to those that it has sent. Safety depends on neither message: without them, a write is reported as `unknown`.
//!
//! The hosts of a cluster with several shards do the same over their links for calls: see `calls/router.rs`.

use mortarmq_replica::{CatchUpBody, Snapshot};
use mortarmq_types::MonotonicTime;

use crate::api::config::Now;
use crate::base::Base;
use crate::cluster::Cluster;

/// A follower's part in draining. It is reset when the leader or the epoch changes.
#[derive(Debug, Default)]
pub(crate) struct Drain {
    paused_until: MonotonicTime,
    /// The Raft id of the leader that waits for `Drained`.
    requested_by: Option<u64>,
}

impl Cluster {
    pub(crate) fn handle_drain(&mut self, now: Now, leader: u64) {
        self.drain = Drain { paused_until: now.monotonic.after_ms(PAUSE_MS), requested_by: Some(leader) };
        self.transfers.await_transferee(now.monotonic);
    }
}

impl Drain {
    /// Whether this follower holds new writes for the next leader.
    pub(crate) fn holds_writes(&self, now: Now) -> bool {
        now.monotonic < self.paused_until
    }

    /// Whether the leader waits for `Drained`.
    pub(crate) fn is_requested(&self, now: Now) -> bool {
        self.requested_by.is_some() && self.holds_writes(now)
    }

    /// Tells the leader that no write is in flight.
    pub(crate) fn send_drained(&mut self, base: &mut Base) {
        if let Some(leader) = self.requested_by.take() {
            base.send_catch_up(leader, Snapshot::default(), CatchUpBody::Drained);
        }
    }
}

/// Asks every follower to hold its writes.
pub(super) fn request_drain(base: &mut Base) {
    let followers: Vec<u64> = base.replica.members().ids().filter(|id| *id != base.replica.id()).collect();
    for follower in followers {
        base.send_catch_up(follower, Snapshot::default(), CatchUpBody::Drain);
    }
}

/// How long one `Drain` holds writes. Several may be lost, and a failed transfer needs no message to end the pause.
const PAUSE_MS: u64 = 400;
