//! Introspection: the node's role, gauges for metrics, and invariant checks.

use mortarmq_calls::Failure;
use mortarmq_replica::{Conflict, Promise};
use mortarmq_shard::{DefaultKey, Overview, Shard};
use mortarmq_types::{ConnectionId, GroupId, MemberId, NodeId, Partition, Position, ShardId, TopicIncarnation};

use crate::api::address::Address;
use crate::base::fence::PeerFindings;
use crate::node::Node;
use crate::waiting::Diagnosis;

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
    /// Whether this node leads.
    #[must_use]
    pub const fn is_leader(&self) -> bool {
        self.engine.base.is_leader()
    }

    /// Whether this node leads and has applied a batch of its own epoch.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.engine.base.is_ready()
    }

    /// The position that responses are currently based on: the last applied command and its epoch. Until a new leader's
    /// first command is applied this is an earlier epoch, so a commit index is never reported with two epochs.
    #[must_use]
    pub fn position(&self) -> Position {
        self.engine.base.position()
    }

    /// The leader, if known.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.engine.base.leader()
    }

    /// Whether the applied membership has other nodes.
    #[must_use]
    pub fn has_peers(&self) -> bool {
        self.engine.base.has_peers()
    }

    /// A topic's clocks as a batch without downtime would set them now. The state's own stand still between batches.
    #[must_use]
    pub fn topic_now(&self, topic: TopicIncarnation) -> mortarmq_delivery::Now {
        self.engine.base.topic_now(topic)
    }

    /// Replaces the driver's findings.
    pub fn handle_peer_findings(&mut self, findings: PeerFindings) {
        self.engine.base.findings = findings;
    }

    /// The unresolved conflict with the leader's log, if any.
    #[must_use]
    pub const fn conflict(&self) -> Option<Conflict> {
        self.engine.base.conflict
    }

    /// Whether this node is a majority by itself.
    #[must_use]
    pub fn is_sole_voter(&self) -> bool {
        self.engine.base.is_sole_voter()
    }

    /// The error for every request but a query, while this node must not serve. Its code makes clients try another node.
    #[must_use]
    pub fn fence(&self) -> Option<Failure> {
        self.engine.base.fence()
    }

    /// The error for every request, if this node's committed entries conflict with the leader's.
    #[must_use]
    pub fn divergence(&self) -> Option<Failure> {
        self.engine.base.divergence()
    }

    /// Returns the current gauges.
    #[must_use]
    pub fn gauges(&self) -> Gauges {
        let (sessions, pulls) = self.consumers.counts();
        Gauges {
            pending_bytes: if self.is_leader() { self.engine.writes.proposer().pending_bytes() } else { 0 },
            unwritten_bytes: self.engine.base.segments.unwritten_bytes(),
            recent_bytes: self.engine.reads.recent().bytes(),
            connections: (self.engine.connections.clients() + self.calls.router.unserved_clients()) as u64,
            sessions,
            pulls,
            unreadable: self.engine.reads.unreadable(),
            back_pressure: self.engine.writes.back_pressure,
            repairing: self.cluster.repairs.open(),
            repaired: self.cluster.repairs.repaired(),
        }
    }

    /// Whether messages or pull responses are queued for a connection, waiting for a read or for congestion to clear.
    #[must_use]
    pub fn has_unsent(&self, connection: ConnectionId) -> bool {
        self.consumers.has_unsent(Address::Client(connection))
    }

    /// Whether this node is a leader that could propose a batch now, and has none open or in flight. Reads that the driver
    /// has started are not considered.
    #[must_use]
    pub fn is_idle_leader(&self) -> bool {
        self.is_ready()
            && self.engine.writes.can_propose(&self.engine.base)
            && !self.cluster.transfers.is_transferring()
            && !self.is_collecting()
            && !self.engine.writes.proposer().has_proposed()
            && !self.engine.base.must_stop_leasing()
            && !self.engine.reads.has_deferred()
    }

    /// The members that have unused credit or a parked pull, on a connection that is not congested.
    #[must_use]
    pub fn waiting_members(&self) -> Vec<(GroupId, MemberId)> {
        self.consumers.waiting_members(&self.engine)
    }

    /// The group of each parked receive, and its partition or [`Partition::ANY`].
    pub fn waiting_receives(&self) -> impl Iterator<Item = (GroupId, Partition)> {
        self.consumers.waiting_receives()
    }

    /// Lists the configured initial values that differ from the cluster's, as (key, configured value, value in use).
    /// Only accurate once the node [is ready](Node::is_ready).
    #[must_use]
    pub fn initial_differences(&self) -> Vec<(DefaultKey, u64, u64)> {
        let used = self.engine.base.state().defaults();
        let values = self
            .engine
            .base
            .config
            .initial_set
            .iter()
            .map(|key| (*key, self.engine.base.config.initial.get(*key), used.get(*key)));
        // A newer setting gets its value when the apply version rises.
        let is_pending = |key| matches!(key, DefaultKey::Setting(setting) if !used.supports(setting));
        values.filter(|(key, configured, used)| configured != used && !is_pending(*key)).collect()
    }

    /// Explains why messages wait. A search for the message to name gives up after `scan_limit` messages of a partition.
    #[must_use]
    pub fn diagnosis(&self, scan_limit: usize) -> Diagnosis<'_> {
        Diagnosis::new(&self.engine, &self.consumers, scan_limit)
    }

    /// The shard that this is a replica of.
    #[must_use]
    pub const fn shard_id(&self) -> ShardId {
        self.engine.base.config.shard
    }

    /// The overview of the applied state.
    #[must_use]
    pub fn overview(&self) -> Overview {
        Overview::of(self.engine.base.state(), self.applied_log_index())
    }

    /// The state machine.
    #[must_use]
    pub fn shard(&self) -> &Shard {
        &self.engine.base.shard
    }

    /// Whether this node still honors a promise made to another node. Promises about the log are waived while it
    /// rebuilds from peers: its log is incomplete then, and it sends nothing that depends on it.
    #[must_use]
    pub fn honors(&self, promise: Promise) -> bool {
        let is_exempt = self.is_rejoining() && matches!(promise, Promise::Log { .. });
        is_exempt || self.engine.base.replica.keeps(promise)
    }

    /// Asserts the numbered invariants of the node's subsystems.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check(&self) {
        self.engine.base.shard.check();
        self.engine.base.replica.check();
        self.calls.router.check();
        self.engine.base.segments.check();
        self.consumers.check();
    }
}
