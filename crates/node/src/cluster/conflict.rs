//! A node's response to a leader whose log contradicts its own, because some node was restored from an older copy.
//!
//! If this node is the restored one, it rebuilds from its peers (`rejoin.rs`). If it has committed entries that the leader lacks,
//! it may hold their only copy. It then leaves the cluster until the process ends: it neither votes, acknowledges, installs nor
//! repairs, and rejects requests with `DIVERGENT_COMMITTED`.
//!
//! # Source
//! P1, P10; failure rule 4; docs/internals/repair.md.

use mortarmq_calls::Failure;
use mortarmq_replica::Conflict;
use mortarmq_shard::Shard;
use mortarmq_wire::ErrorCode;

use crate::node::Node;

impl Node {
    /// The unresolved conflict with the leader's log, if any.
    #[must_use]
    pub const fn conflict(&self) -> Option<Conflict> {
        self.cluster.conflict
    }

    /// The error for every request, if this node's committed entries conflict with the leader's.
    #[must_use]
    pub fn divergence(&self) -> Option<Failure> {
        let Some(Conflict::Diverged { log_index }) = self.cluster.conflict else { return None };
        let text = format!(
            "this node's committed log differs from the leader's at or before entry {log_index}, probably because a node \
             was restored from an older copy; it keeps its data and takes no part in the cluster: see runbook RB-2"
        );
        Some(Failure::new(ErrorCode::DivergentCommitted, text))
    }

    /// The log index of the last entry, if all entries are applied.
    #[must_use]
    pub fn applied_log_end(&self) -> Option<u64> {
        Some(self.replica.applied_log_index()).filter(|applied| *applied == self.replica.last_log_index())
    }

    pub(crate) const fn has_diverged(&self) -> bool {
        matches!(self.cluster.conflict, Some(Conflict::Diverged { .. }))
    }

    pub(crate) fn handle_conflict(&mut self, conflict: Conflict) {
        self.cluster.conflict = Some(conflict);
        self.cluster.catch_up.stop_fetching();
        self.replica.withdraw();
        match conflict {
            Conflict::Lost { .. } => self.begin_rejoin(),
            Conflict::Diverged { .. } => self.cluster.catch_up.rejoin = None,
        }
    }

    /// Handles a snapshot whose contents contradict the local data.
    pub(crate) fn reject_snapshot(&mut self) {
        self.handle_conflict(Conflict::Diverged { log_index: self.replica.committed_log_index() });
    }

    /// Whether a later state can have followed from the local one: topic incarnations and sequences never decrease (P10).
    pub(crate) fn can_lead_to(&self, later: &Shard) -> bool {
        let (own, later) = (self.shard.state(), later.state());
        own.last_topic <= later.last_topic
            && own.topics.iter().all(|(id, own)| {
                later.topics.get(id).is_none_or(|later| {
                    let mut partitions = own.partitions.iter().zip(&later.partitions);
                    own.name == later.name && partitions.all(|(own, later)| own.last_seq <= later.last_seq)
                })
            })
    }
}
