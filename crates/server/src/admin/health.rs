//! Node health as reported to operators: role, readiness, storage, and the replication status of followers.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use mortarmq_admin_api::{NodeHealth, PeerStatus, Replication, Role};
use mortarmq_node::drive::DiskSpace;
use mortarmq_node::{PeerState, PeerView};
use mortarmq_types::NodeId;

use crate::cluster::peers::PeerStatuses;
use crate::host::machine;
use crate::metrics::Metrics;
use crate::runtime::shared::{LeadershipStatus, ReplicaStatus, Status};

/// Samples the state of this node's storage, so that neither a request nor a heartbeat waits for the disk.
pub(crate) struct HealthSampler {
    pub(crate) node: NodeId,
    pub(crate) data_dir: PathBuf,
    pub(crate) disk_space: Arc<DiskSpace>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) status: Arc<Status>,
    /// The peer links, which report it to the other nodes.
    pub(crate) peer_statuses: Arc<PeerStatuses>,
}

impl HealthSampler {
    pub(crate) fn sample(&self) {
        let health = machine::space(&self.data_dir).map(|space| NodeHealth {
            disk_free_bytes: space.free_bytes,
            disk_total_bytes: space.total_bytes,
            disk_low: self.disk_space.is_low(),
            corrupt_ranges: u32::try_from(self.metrics.scrub_damaged()).unwrap_or(u32::MAX),
        });
        *self.status.health.lock().unwrap_or_else(PoisonError::into_inner) = health;
        self.peer_statuses.set_own_health(self.node, health);
    }
}

/// Returns the node's role, given the current leader.
pub(crate) fn role(node: NodeId, leader: Option<NodeId>) -> Role {
    match leader {
        Some(leader) if leader == node => Role::Leader,
        Some(_) => Role::Follower,
        None => Role::None,
    }
}

/// The reason why the node is not ready, if any. `serves` is whether it is the leader and has applied its whole log.
pub(crate) fn why_not_ready(role: Role, serves: bool, leadership: &LeadershipStatus) -> Option<String> {
    match role {
        Role::Leader if serves => None,
        Role::Leader => Some("this node is the leader but is still applying its log".to_owned()),
        Role::Follower if leadership.is_catching_up => Some("catching up from the leader's snapshot".to_owned()),
        Role::Follower => None,
        Role::None => leadership.divergence.clone().or_else(|| Some("no leader is known to this node".to_owned())),
    }
}

/// Returns the status of each other node, ordered by id.
pub(crate) fn peers(others: &[NodeId], leadership: &LeadershipStatus, peer_statuses: &PeerStatuses) -> Vec<PeerStatus> {
    let status = |node: &NodeId| {
        let view = leadership.peers.iter().find(|view| view.node_id == *node);
        let link = peer_statuses.status(*node);
        PeerStatus { id: node.get(), link, replication: view.map(replication) }
    };
    others.iter().map(status).collect()
}

/// One sentence for each follower that is not healthy.
pub(crate) fn degraded(leadership: &LeadershipStatus) -> impl Iterator<Item = String> {
    leadership.peers.iter().filter_map(|view| {
        let node = view.node_id;
        if view.is_learner {
            return Some(format!("node {node} is being added or readmitted and does not vote yet"));
        }
        match view.state {
            PeerState::Current => None,
            PeerState::Lagging => {
                let lag_mib = view.lag_bytes.unwrap_or_default() >> 20;
                Some(format!("node {node} lags by {lag_mib} MiB"))
            }
            PeerState::CatchUpRequired => Some(format!("node {node} is catching up from a snapshot")),
            PeerState::Silent => Some(match view.silent_ms {
                Some(ms) => format!("node {node} has not responded for {} s", ms.div_ceil(1000)),
                None => format!("node {node} has not responded since this node became leader"),
            }),
        }
    })
}

/// Why a replica of another shard keeps the node from being ready, so that a rolling restart waits for it. One that can make no
/// progress does not, because the node must go on serving the other shards.
pub(crate) fn awaited_replica(status: &Status) -> Option<String> {
    let leaders = status.shard_leaders();
    let has_leader = |shard| leaders.iter().any(|(id, leader)| *id == shard && leader.is_some());
    let is_behind =
        |replica: &Status| replica.is_rejoining.load(Ordering::Relaxed) || replica.leadership().is_catching_up;

    status.replicas().into_iter().find_map(|(shard, replica)| match replica {
        ReplicaStatus::Recovering => Some(format!("recovering the replica of shard {shard}")),
        ReplicaStatus::Running(replica) if is_behind(&replica) && has_leader(shard) => {
            Some(format!("the replica of shard {shard} is catching up from its leader"))
        }
        ReplicaStatus::Running(_) | ReplicaStatus::Failed(_) => None,
    })
}

/// One sentence for each shard whose leader this node does not reach, and for each fault that its further replicas know of.
pub(crate) fn degraded_shards(status: &Status) -> Vec<String> {
    let leaders = if status.is_sharded.load(Ordering::Relaxed) { status.shard_leaders() } else { Vec::new() };
    let leaderless = leaders.iter().filter(|(_, leader)| leader.is_none());
    let mut found: Vec<String> = leaderless.map(|(shard, _)| format!("shard {shard} has no leader")).collect();

    for (shard, replica) in status.replicas() {
        match replica {
            ReplicaStatus::Recovering => {}
            ReplicaStatus::Failed(reason) => found.push(reason),
            ReplicaStatus::Running(replica) => {
                let leadership = replica.leadership();
                let faults = degraded(&leadership).chain(leadership.divergence.clone());
                found.extend(faults.map(|fault| format!("shard {shard}: {fault}")));
            }
        }
    }
    found
}

fn replication(view: &PeerView) -> Replication {
    let PeerView { state, lag_entries, lag_bytes, silent_ms, .. } = *view;
    Replication { state: state.name().to_owned(), lag_entries, lag_bytes, silent_ms }
}

#[cfg(test)]
mod tests {
    use super::{degraded, peers, role, why_not_ready};
    use crate::runtime::shared::LeadershipStatus;
    use mortarmq_admin_api::Role;
    use mortarmq_node::{PeerState, PeerView};
    use mortarmq_types::NodeId;

    fn view(node: u16, state: PeerState, lag_bytes: Option<u64>, silent_ms: Option<u64>) -> PeerView {
        PeerView { node_id: NodeId::new(node), is_learner: false, state, lag_bytes, lag_entries: 3, silent_ms }
    }

    #[test]
    fn follower_is_ready_unless_catching_up() {
        let (node, other) = (NodeId::new(1), NodeId::new(2));
        assert_eq!(
            [None, Some(node), Some(other)].map(|leader| role(node, leader)),
            [Role::None, Role::Leader, Role::Follower]
        );
        let well = LeadershipStatus::default();
        let behind = LeadershipStatus { is_catching_up: true, ..LeadershipStatus::default() };
        assert_eq!(why_not_ready(Role::Follower, false, &well), None);
        assert_eq!(why_not_ready(Role::Leader, true, &well), None);
        for (role, leadership) in [(Role::Follower, &behind), (Role::Leader, &well), (Role::None, &well)] {
            assert!(why_not_ready(role, false, leadership).is_some(), "{role:?}");
        }
    }

    #[test]
    fn degraded_nodes_are_reported() {
        let leadership = LeadershipStatus {
            peers: vec![
                view(0, PeerState::Current, Some(0), Some(50)),
                view(1, PeerState::Lagging, Some(70 << 20), Some(0)),
                view(3, PeerState::CatchUpRequired, None, Some(0)),
                view(4, PeerState::Silent, Some(9), Some(1200)),
                view(5, PeerState::Silent, Some(9), None),
            ],
            ..LeadershipStatus::default()
        };
        let reported: Vec<String> = degraded(&leadership).collect();
        assert_eq!(
            reported,
            [
                "node 1 lags by 70 MiB",
                "node 3 is catching up from a snapshot",
                "node 4 has not responded for 2 s",
                "node 5 has not responded since this node became leader",
            ]
        );
        let shown = peers(&[NodeId::new(1), NodeId::new(2)], &leadership, &Default::default());
        assert_eq!(
            shown[0].replication.as_ref().map(|known| (&*known.state, known.lag_bytes)),
            Some(("lagging", Some(70 << 20)))
        );
        assert_eq!((shown[1].id, shown[1].replication.as_ref()), (2, None), "it is not followed from here");
    }
}
