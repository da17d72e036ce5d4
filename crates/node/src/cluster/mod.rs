//! Replication: leadership, peers, forwarding, catch-up, repair and membership changes.

pub(crate) mod catch_up;
mod conflict;
mod drain;
pub(crate) mod forward;
pub(crate) mod leadership;
pub(crate) mod membership;
pub(crate) mod peer_frame;
pub(crate) mod peers;
pub(crate) mod rejoin;
pub(crate) mod repair;
pub(crate) mod transfer;

use mortarmq_types::MonotonicTime;

use crate::base::clock::Ticks;
use crate::cluster::catch_up::CatchUp;
use crate::cluster::drain::Drain;
use crate::cluster::forward::requests::ForwardedRequests;
use crate::cluster::membership::Readmissions;
use crate::cluster::repair::Repairs;
use crate::cluster::transfer::Transfers;
use crate::node::Node;

/// Cluster state that every node has, whether it leads or not.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    ticks: Ticks,
    next_raft_tick: MonotonicTime,
    transfers: Transfers,
    drain: Drain,
    readmissions: Readmissions,
    /// Requests that this node has forwarded to the leader.
    forwarded: ForwardedRequests,
    catch_up: CatchUp,
    repairs: Repairs,
}

impl Cluster {
    /// The number of damaged ranges that wait for repair, and of those that were repaired since the start.
    pub(crate) fn repair_counts(&self) -> (u64, u64) {
        (self.repairs.open(), self.repairs.repaired())
    }
}

impl Node {
    /// The requester of a transfer or readmission has gone.
    pub(crate) fn forget_cluster_query(&mut self, query: u64) {
        self.cluster.transfers.forget(query);
        if let Some(leader) = &mut self.leading {
            leader.membership.forget(query);
        }
    }

    /// Asserts the invariants of forwarding.
    pub(crate) fn check_cluster(&self) {
        self.cluster.forwarded.check();
        if let Some(leader) = &self.leading {
            leader.streams.check();
        }
    }
}
