//! Replication: peers, transfers of leadership, catch-up, repair and membership changes.

pub(crate) mod catch_up;
mod conflict;
pub(crate) mod drain;
pub(crate) mod membership;
pub(crate) mod peers;
pub(crate) mod rejoin;
pub(crate) mod repair;
pub(crate) mod shards;
pub(crate) mod transfer;

use std::collections::BTreeMap;

use mortarmq_admin_api::ShardView;
use mortarmq_types::{MonotonicTime, NodeId};

use crate::base::clock::Ticks;
use crate::cluster::catch_up::CatchUp;
use crate::cluster::catch_up::serve::Serving;
use crate::cluster::drain::Drain;
use crate::cluster::membership::{MembershipChange, Readmissions};
use crate::cluster::repair::Repairs;
use crate::cluster::transfer::Transfers;

/// This node's part in the cluster.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    ticks: Ticks,
    next_raft_tick: MonotonicTime,
    pub(crate) transfers: Transfers,
    pub(crate) drain: Drain,
    pub(crate) readmissions: Readmissions,
    pub(crate) membership: MembershipChange,
    pub(crate) serving: Serving,
    pub(crate) catch_up: CatchUp,
    pub(crate) repairs: Repairs,
    /// When the host of each node last called this leader.
    pub(crate) hosts: BTreeMap<NodeId, MonotonicTime>,
    /// When this node last became a ready leader.
    pub(crate) ready_since: MonotonicTime,
    /// The shards as of the last change of the nodes, by whose sizes the replicas of leaving nodes are placed.
    seen_shards: Vec<ShardView>,
    /// Since when the next action of the placement table's plan has been due.
    plan_due_since: Option<MonotonicTime>,
}
