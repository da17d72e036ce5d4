//! Explains why unsettled messages are not being delivered. Views, traces, metrics and the simulator all ask [`Diagnosis`].
//!
//! # Invariants
//! 1. A partition with unsettled messages has a reason, unless a waiting consumer can be given one of them. The simulator checks
//!    this, and that each reason is true.
//! 2. The cost does not grow with the backlog: a partition takes a few lookups and three scans of at most `scan_limit` messages.

mod consumers;
mod partition;
mod reason;
mod view;

use std::collections::BTreeSet;

use mortarmq_shard::Topic;
use mortarmq_types::{MemberId, Partition, PathId};

use self::consumers::Demand;
use self::partition::PartitionDiagnosis;
pub use self::reason::{Wait, WaitReason};
use crate::admin::ages::lease_scan_limit;
use crate::node::Node;

/// Finds the reasons why messages wait on a node. Create one for each response, because that visits all parked requests.
#[derive(Debug)]
pub struct Diagnosis<'a> {
    node: &'a Node,
    scan_limit: usize,
    /// The reason why the node leases nothing to any group.
    outage: Option<WaitReason>,
    pulls: BTreeSet<(PathId, MemberId)>,
    receives: BTreeSet<(PathId, Partition)>,
}

impl<'a> Diagnosis<'a> {
    /// Examines a node. A search for the message to name gives up after `scan_limit` messages of a partition.
    #[must_use]
    pub fn new(node: &'a Node, scan_limit: usize) -> Self {
        let outage = if node.engine.refusal_to_serve().is_some() {
            Some(WaitReason::Unavailable)
        } else {
            node.engine.base.is_segment_writer_behind().then_some(WaitReason::Disk)
        };

        let pulls = node.consumers.parked_pulls().collect();
        let receives = node.consumers.waiting_receives().collect();
        Self { node, scan_limit, outage, pulls, receives }
    }

    /// Examines a node for a response about one topic.
    pub(crate) fn for_topic(node: &'a Node, topic: &Topic) -> Self {
        Self::new(node, lease_scan_limit(std::iter::once(topic)))
    }

    /// The reasons of each partition that has unsettled messages and delivers none.
    ///
    /// # Panics
    /// If the group does not exist.
    #[must_use]
    pub fn waits(&self, id: PathId) -> Vec<Wait> {
        let state = self.node.engine.base.state();
        let path = &state.paths[&id];

        let mut demand = None;
        let mut waits = Vec::new();
        for (number, (deliveries, stored)) in path.partitions_of(&state.topics[&path.topic]).enumerate() {
            if deliveries.counters(stored.last_seq).depth > 0 {
                let demand = demand.get_or_insert_with(|| Demand::new(self, id));
                waits.extend(PartitionDiagnosis::new(self, demand, id, Partition::from_index(number)).waits());
            }
        }
        waits
    }
}
