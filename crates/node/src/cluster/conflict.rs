//! A node's response to a leader whose log contradicts its own, because some node was restored from an older copy.
//!
//! If this node is the restored one, it rebuilds from its peers (`rejoin.rs`). If it has committed entries that the leader lacks,
//! it may hold their only copy. It then leaves the cluster until the process ends: it neither votes, acknowledges, installs nor
//! repairs, and rejects requests with `DIVERGENT_COMMITTED`.
//!
//! # Source
//! P1, P10; failure rule 4; docs/internals/repair.md.

use mortarmq_replica::Conflict;
use mortarmq_shard::{Shard, State};

use crate::base::Base;
use crate::cluster::catch_up::CatchUp;

impl CatchUp {
    pub(super) fn handle_conflict(&mut self, base: &mut Base, conflict: Conflict) {
        base.conflict = Some(conflict);
        self.fetching.end();
        base.replica.withdraw();
        match conflict {
            Conflict::Lost { .. } => self.begin_rejoin(),
            Conflict::Diverged { .. } => self.rejoin = None,
        }
    }

    /// Handles a snapshot whose contents contradict the local data.
    pub(super) fn reject_snapshot(&mut self, base: &mut Base) {
        self.handle_conflict(base, Conflict::Diverged { log_index: base.replica.committed_log_index() });
    }
}

/// Whether a later state can have followed from the local one: topic incarnations and sequences never decrease (P10).
pub(super) fn can_lead_to(state: &State, later: &Shard) -> bool {
    let (own, later) = (state, later.state());
    own.last_topic <= later.last_topic
        && own.topics.iter().all(|(id, own)| {
            later.topics.get(id).is_none_or(|later| {
                let mut partitions = own.partitions.iter().zip(&later.partitions);
                own.name == later.name && partitions.all(|(own, later)| own.last_seq <= later.last_seq)
            })
        })
}
