//! Group commit linger: delays closing a batch until recently acknowledged producers publish again, and recently answered
//! callers make their next call.

use crate::cluster::leadership::LeaderState;
use crate::node::Node;

impl Node {
    /// The driver starts or stops letting the open batch linger for more publishes.
    ///
    /// # Source
    /// docs/internals/storage.md.
    pub const fn handle_linger(&mut self, lingers: bool) {
        self.writes.lingers = lingers;
    }

    /// The number of connections that a lingering batch still expects a publish from; 0 if it should close at once.
    pub fn awaited_producers(&self) -> u64 {
        let missing = self.connections.awaited_producers();
        let Some(LeaderState { proposer, .. }) = self.leading.as_ref().filter(|_| missing > 0) else { return missing };
        let is_over = proposer.open.len() >= LINGER_MAX_BYTES || proposer.open.has_others() || proposer.has_overflow();
        if proposer.is_forced() || is_over || self.has_waiting_consumer() { 0 } else { missing }
    }

    /// Whether any accepted request is not proposed yet.
    pub fn is_collecting(&self) -> bool {
        self.leading.as_ref().is_some_and(|leader| !leader.proposer.open.is_empty() || leader.proposer.has_overflow())
    }
}

/// A batch of this size does not linger: writing its bytes costs more than the fixed cost that further publishes would share.
const LINGER_MAX_BYTES: usize = 128 << 10;
