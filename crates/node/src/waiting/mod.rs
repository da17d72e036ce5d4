//! Explains why unsettled messages are not being delivered. Views, traces, metrics and the simulator all ask [`Diagnosis`].
//!
//! # Invariants
//! 1. A partition with unsettled messages has a reason, unless a waiting consumer can be given one of them. The simulator checks
//!    this, and that each reason is true.
//! 2. The cost does not grow with the backlog: a partition takes a few lookups and three scans of at most `scan_limit` messages.
//! 3. A response scans at most [`LEASES_PER_RESPONSE`] messages, or [`LEASES_MIN`] per partition of each group if that is more.

mod consumers;
mod partition;
mod reason;
mod view;

use std::collections::BTreeSet;

use mortarmq_shard::Topic;
use mortarmq_types::{GroupId, MemberId, Partition};

use self::consumers::Demand;
use self::partition::PartitionDiagnosis;
pub use self::reason::{Wait, WaitReason};
use crate::consume::Consumers;
use crate::engine::Engine;

/// Finds the reasons why messages wait on a node. Create one for each response, because that visits all parked requests.
#[derive(Debug)]
pub struct Diagnosis<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) consumers: &'a Consumers,
    pub(crate) scan_limit: usize,
    /// The reason why the node leases nothing to any group.
    outage: Option<WaitReason>,
    pulls: BTreeSet<(GroupId, MemberId)>,
    receives: BTreeSet<(GroupId, Partition)>,
}

impl<'a> Diagnosis<'a> {
    /// Examines a node. A search for the message to name gives up after `scan_limit` messages of a partition.
    pub(crate) fn new(engine: &'a Engine, consumers: &'a Consumers, scan_limit: usize) -> Self {
        let outage = if engine.refusal_to_serve().is_some() {
            Some(WaitReason::Unavailable)
        } else {
            engine.base.must_stop_leasing().then_some(WaitReason::Disk)
        };

        let pulls = consumers.parked_pulls().collect();
        let receives = consumers.served_receives().collect();
        Self { engine, consumers, scan_limit, outage, pulls, receives }
    }

    /// Examines a node for a response about one topic.
    pub(crate) fn for_topic(engine: &'a Engine, consumers: &'a Consumers, topic: &Topic) -> Self {
        Self::new(engine, consumers, lease_scan_limit(std::iter::once(topic)))
    }

    /// The reasons of each partition that has unsettled messages and delivers none.
    ///
    /// # Panics
    /// If the group does not exist.
    #[must_use]
    pub fn waits(&self, id: GroupId) -> Vec<Wait> {
        let state = self.engine.base.state();
        let group = &state.groups[&id];

        let mut demand = None;
        let mut waits = Vec::new();
        for (number, (deliveries, stored)) in group.partitions_of(&state.topics[&group.topic]).enumerate() {
            if deliveries.counters(stored.last_seq).depth > 0 {
                let demand = demand.get_or_insert_with(|| Demand::new(self, id));
                waits.extend(PartitionDiagnosis::new(self, demand, id, Partition::from_index(number)).waits());
            }
        }
        waits
    }
}

/// The number of messages to scan for leases, per group and partition, in a response about these topics.
pub(crate) fn lease_scan_limit<'a>(topics: impl Iterator<Item = &'a Topic>) -> usize {
    let group_partitions = topics.map(|topic| topic.groups.len() * topic.partitions.len()).sum();
    let each = share(group_partitions);
    assert!(
        each == LEASES_MIN || each * group_partitions <= LEASES_PER_RESPONSE,
        "invariant 3: {each} messages in each of {group_partitions} partitions"
    );
    each
}

/// Divides the scan budget among `group_partitions` group partitions.
fn share(group_partitions: usize) -> usize {
    (LEASES_PER_RESPONSE / group_partitions.max(1)).clamp(LEASES_MIN, LEASES_MAX)
}

/// Maximum messages scanned for leases per group and partition, starting from the lowest sequence.
const LEASES_MAX: usize = 4096;
/// Maximum over all partitions of all groups, so that a response takes only milliseconds.
const LEASES_PER_RESPONSE: usize = 65_536;
/// Minimum per group and partition; overrides the total.
const LEASES_MIN: usize = 4;

#[cfg(test)]
mod tests {
    use super::{LEASES_MAX, LEASES_MIN, LEASES_PER_RESPONSE, share};

    #[test]
    fn lease_scan_is_bounded() {
        assert_eq!([share(0), share(1), share(16)], [LEASES_MAX; 3]);
        for group_partitions in 17..LEASES_PER_RESPONSE / LEASES_MIN {
            assert!(share(group_partitions) * group_partitions <= LEASES_PER_RESPONSE);
        }
        assert_eq!(share(usize::MAX), LEASES_MIN);
    }
}
