//! Introspection: gauges for metrics, and invariant checks.

use mortarmq_replica::Promise;
use mortarmq_shard::{DefaultKey, Shard};
use mortarmq_types::ConnectionId;

use crate::node::Node;

/// A node's current gauges and counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Bytes of requests waiting for the journal.
    pub pending_bytes: u64,
    /// Bytes of effects that the segment writer has not written.
    pub unwritten_bytes: u64,
    /// Bytes of records kept in memory.
    pub recent_bytes: u64,
    /// Open connections.
    pub connections: u64,
    /// Consumer sessions.
    pub sessions: u64,
    /// Parked pulls and receives.
    pub pulls: u64,
    /// Records that could not be read since the start.
    pub unreadable: u64,
    /// Publishes refused with back-pressure since the start.
    pub back_pressure: u64,
    /// Damaged ranges of segments, indexes and ledgers that are being repaired from other nodes.
    pub repairing: u64,
    /// Damaged ranges repaired since the start.
    pub repaired: u64,
}

impl Node {
    /// Returns the current gauges.
    #[must_use]
    pub fn gauges(&self) -> Gauges {
        let (sessions, pulls) = self.leading.as_ref().map(|leader| leader.dispatch.counts()).unwrap_or_default();
        let (repairing, repaired) = self.cluster.repair_counts();
        Gauges {
            pending_bytes: self.leading.as_ref().map_or(0, |leader| leader.proposer.pending_bytes()),
            unwritten_bytes: self.writes.segments().unwritten_bytes(),
            recent_bytes: self.reads.recent().bytes(),
            connections: (self.connections.len() - self.forwarding_connections()) as u64,
            sessions,
            pulls,
            unreadable: self.reads.unreadable(),
            back_pressure: self.writes.back_pressure(),
            repairing,
            repaired,
        }
    }

    /// Whether messages or pull responses are queued for a connection, waiting for a read or for congestion to clear.
    #[must_use]
    pub fn has_unsent(&self, connection: ConnectionId) -> bool {
        self.consumers.has_unsent(connection)
    }

    /// Lists the configured initial values that differ from the cluster's, as (key, configured value, value in use).
    /// Only accurate once the node [is ready](Node::is_ready).
    #[must_use]
    pub fn initial_differences(&self) -> Vec<(DefaultKey, u64, u64)> {
        let used = self.shard.state().defaults();
        let values = self.config.initial_set.iter().map(|key| (*key, self.config.initial.get(*key), used.get(*key)));
        // A newer setting gets its value when the apply version rises.
        let is_pending = |key| matches!(key, DefaultKey::Setting(setting) if !used.supports(setting));
        values.filter(|(key, configured, used)| configured != used && !is_pending(*key)).collect()
    }

    /// The state machine.
    #[must_use]
    pub fn shard(&self) -> &Shard {
        &self.shard
    }

    /// Whether this node still honors a promise made to another node. Promises about the log are waived while it
    /// rebuilds from peers: its log is incomplete then, and it sends nothing that depends on it.
    #[must_use]
    pub fn honors(&self, promise: Promise) -> bool {
        let is_exempt = self.is_rejoining() && matches!(promise, Promise::Log { .. });
        is_exempt || self.replica.keeps(promise)
    }

    /// Asserts the numbered invariants of the node's subsystems.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check(&self) {
        self.shard.check();
        self.replica.check();
        self.check_cluster();
        self.check_calls();
        self.writes.segments().check();
        if let Some(leader) = &self.leading {
            leader.dispatch.check();
        }
    }
}
