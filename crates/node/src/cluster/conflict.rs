//! A node's response to a leader whose log contradicts its own, because some node was restored from an older copy.
//!
//! If this node is the restored one, it rebuilds from its peers (`rejoin.rs`). If it has committed entries that the leader lacks,
//! it may hold their only copy. It then leaves the cluster until the process ends: it neither votes, acknowledges, installs nor
//! repairs, and rejects requests with `DIVERGENT_COMMITTED`.
//!
//! # Source
//! P1, P10; failure rule 4; docs/internals/repair.md.

use mortarmq_replica::Conflict;
use mortarmq_shard::Shard;

use crate::node::Node;

impl Node {
    /// The log index of the last entry, if all entries are applied.
    #[must_use]
    pub fn applied_log_end(&self) -> Option<u64> {
        Some(self.engine.base.replica.applied_log_index())
            .filter(|applied| *applied == self.engine.base.replica.last_log_index())
    }

    pub(crate) fn handle_conflict(&mut self, conflict: Conflict) {
        self.engine.base.conflict = Some(conflict);
        self.cluster.catch_up.stop_fetching();
        self.engine.base.replica.withdraw();
        match conflict {
            Conflict::Lost { .. } => self.begin_rejoin(),
            Conflict::Diverged { .. } => self.cluster.catch_up.rejoin = None,
        }
    }

    /// Handles a snapshot whose contents contradict the local data.
    pub(crate) fn reject_snapshot(&mut self) {
        self.handle_conflict(Conflict::Diverged { log_index: self.engine.base.replica.committed_log_index() });
    }

    /// Whether a later state can have followed from the local one: topic incarnations and sequences never decrease (P10).
    pub(crate) fn can_lead_to(&self, later: &Shard) -> bool {
        let (own, later) = (self.engine.base.state(), later.state());
        own.last_topic <= later.last_topic
            && own.topics.iter().all(|(id, own)| {
                later.topics.get(id).is_none_or(|later| {
                    let mut partitions = own.partitions.iter().zip(&later.partitions);
                    own.name == later.name && partitions.all(|(own, later)| own.last_seq <= later.last_seq)
                })
            })
    }
}
