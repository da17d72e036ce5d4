//! Cluster bootstrap from empty data directories. Also keeps a node that lost its data from becoming a voter (failure rule 4).
//!
//! Each node polls all peers for their state until it may start. The lowest id generates the cluster id and persists a pending
//! bootstrap; each node that sees one persists the same, before reporting it. A node starts once it sees that all have one.

use std::collections::BTreeMap;

use mortarmq_types::{Mutant, NodeId};

/// The state of a node's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataState {
    /// The directory is empty.
    Empty,
    /// A pending bootstrap into this cluster, with no durable data yet.
    PendingBootstrap([u8; 16]),
    /// The node lost its data and requests readmission to this cluster.
    AwaitingAdmission([u8; 16]),
    /// The data of a node of this cluster.
    Established([u8; 16]),
}

impl DataState {
    /// The cluster, unless the directory is empty.
    #[must_use]
    pub const fn cluster(self) -> Option<[u8; 16]> {
        match self {
            Self::Established(cluster) | Self::PendingBootstrap(cluster) | Self::AwaitingAdmission(cluster) => {
                Some(cluster)
            }
            Self::Empty => None,
        }
    }
}

/// A peer's response to a bootstrap poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerReport {
    /// The state of the peer's data directory.
    pub state: DataState,
    /// The polling node's incarnation in the cluster, according to the log that the peer has applied; 0 if unknown. For a node
    /// that is not a member, the one that it was removed as, or else 1.
    pub requester_incarnation: u32,
}

/// A node's next step toward joining its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Start as a node of this cluster: recover, and vote if the log says so.
    Begin([u8; 16]),
    /// Persist a pending bootstrap into this cluster. With `None`, generate a new cluster id.
    PersistBootstrap(Option<[u8; 16]>),
    /// Request readmission with an incarnation higher than `above`.
    RequestAdmission {
        cluster: [u8; 16],
        /// The latest incarnation that the peers know of.
        above: u32,
    },
    /// The requested incarnation was admitted: persist a pending bootstrap.
    Admitted,
    /// This node has no data but the given peer does: keep polling until admitted.
    AwaitAdmission(NodeId),
    /// Poll these peers again: they have not responded or have no pending bootstrap.
    Wait(Vec<NodeId>),
    /// The node cannot join the cluster.
    Stop(Exclusion),
}

/// Why a node cannot join its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Exclusion {
    /// A peer belongs to another cluster.
    #[error(
        "node {other} belongs to another cluster: check the addresses in peers, and that each node has its own data_dir"
    )]
    OtherCluster {
        /// The node.
        other: NodeId,
    },
    /// The cluster has admitted a newer incarnation of this node.
    #[error(
        "this node was replaced: node {other} reports that a newer incarnation ({incarnation}) was admitted, so this data \
         directory is obsolete; start the node with an empty directory and readmit it"
    )]
    Replaced {
        /// The node that reported it.
        other: NodeId,
        /// The newer incarnation.
        incarnation: u32,
    },
}

/// The operator message for a node whose data directory is empty while another node has the cluster's data.
#[must_use]
pub fn data_lost_message(node: NodeId, member: NodeId) -> String {
    format!(
        "this node's data is gone: its data directory is empty, but node {member} has the cluster's data. It must \
         not vote with an empty log, so it waits to be readmitted: mortarmq members readmit {node}"
    )
}

/// Decides a node's next step from the peer reports received so far. `own` is the state of its data directory, with its
/// current, pending or requested incarnation. `others` are all other nodes of the cluster.
#[must_use]
pub fn next_step(
    node: NodeId,
    own: (DataState, u32),
    others: &[NodeId],
    reports: &BTreeMap<NodeId, PeerReport>,
) -> Step {
    let (own, incarnation) = own;
    // Its log determines everything else. The peer links detect nodes with foreign data.
    if let DataState::Established(cluster) = own {
        return Step::Begin(cluster);
    }
    if let Some(step) = step_in_existing_cluster(own, incarnation, others, reports) {
        return step;
    }
    bootstrap_step(node, own, others, reports)
}

/// As [`next_step`], for a node that is to join an existing cluster and must never found one.
#[must_use]
pub fn next_step_to_join(own: (DataState, u32), others: &[NodeId], reports: &BTreeMap<NodeId, PeerReport>) -> Step {
    match own {
        (DataState::Established(cluster), _) => Step::Begin(cluster),
        (own, incarnation) => {
            step_in_existing_cluster(own, incarnation, others, reports).unwrap_or_else(|| Step::Wait(others.to_vec()))
        }
    }
}

/// The next step if a peer reports that it has data, which means that the cluster exists.
fn step_in_existing_cluster(
    own: DataState,
    incarnation: u32,
    others: &[NodeId],
    reports: &BTreeMap<NodeId, PeerReport>,
) -> Option<Step> {
    let (mut member, mut latest) = (None, (0, None));
    for (other, report) in others.iter().filter_map(|other| reports.get(other).map(|report| (*other, report))) {
        let Some(cluster) = report.state.cluster() else { continue };
        if own.cluster().is_some_and(|mine| mine != cluster) {
            return Some(Step::Stop(Exclusion::OtherCluster { other }));
        }
        if matches!(report.state, DataState::Established(_)) {
            // An empty node must not pick one of two clusters by the order of their ids.
            if member.is_some_and(|(_, first)| first != cluster) {
                return Some(Step::Stop(Exclusion::OtherCluster { other }));
            }
            member = member.or(Some((other, cluster)));
            latest = latest.max((report.requester_incarnation, Some(other)));
        }
    }
    let ((other, cluster), (latest, listener)) = (member?, latest);
    Some(match own {
        DataState::PendingBootstrap(_) | DataState::Established(_) if latest > incarnation => {
            Step::Stop(Exclusion::Replaced { other: listener.unwrap_or(other), incarnation: latest })
        }
        // Either all nodes had a pending bootstrap when the cluster started, or this node was admitted.
        DataState::PendingBootstrap(cluster) | DataState::Established(cluster) => Step::Begin(cluster),
        DataState::AwaitingAdmission(_) if latest == incarnation => Step::Admitted,
        DataState::AwaitingAdmission(cluster) if latest > incarnation => {
            Step::RequestAdmission { cluster, above: latest }
        }
        DataState::Empty if Mutant::WipedNodeVotes.is_on() => Step::PersistBootstrap(Some(cluster)),
        DataState::Empty if latest > 0 => Step::RequestAdmission { cluster, above: latest },
        // No peer has reported the latest incarnation yet.
        DataState::Empty | DataState::AwaitingAdmission(_) => Step::AwaitAdmission(other),
    })
}

/// The next step while no node is known to have data.
fn bootstrap_step(node: NodeId, own: DataState, others: &[NodeId], reports: &BTreeMap<NodeId, PeerReport>) -> Step {
    let promised = match own {
        DataState::PendingBootstrap(cluster) | DataState::Established(cluster) => Some(cluster),
        DataState::Empty => None,
        // A cluster existed when this node first requested readmission, so it must not bootstrap another.
        DataState::AwaitingAdmission(_) => return Step::Wait(others.to_vec()),
    };
    let of_others = || others.iter().filter_map(|other| reports.get(other).map(|report| (*other, report.state)));
    let silent: Vec<NodeId> = others.iter().filter(|other| !reports.contains_key(other)).copied().collect();
    if !silent.is_empty() {
        return Step::Wait(silent);
    }
    let mut promises = of_others().filter_map(|(other, state)| match state {
        DataState::PendingBootstrap(cluster) => Some((other, cluster)),
        DataState::Empty | DataState::AwaitingAdmission(_) | DataState::Established(_) => None,
    });
    // A peer that requests readmission has seen a cluster, whose nodes may only be down.
    let asking: Vec<NodeId> = of_others()
        .filter(|(_, state)| matches!(state, DataState::AwaitingAdmission(_)))
        .map(|(other, _)| other)
        .collect();
    if !asking.is_empty() {
        return Step::Wait(asking);
    }
    let Some(mine) = promised else {
        // No node has data, so a node with an earlier pending bootstrap never had any either.
        return match promises.next() {
            Some((_, cluster)) => match promises.find(|(_, other)| *other != cluster) {
                Some((other, _)) => Step::Stop(Exclusion::OtherCluster { other }),
                None => Step::PersistBootstrap(Some(cluster)),
            },
            None if others.iter().all(|other| node < *other) => Step::PersistBootstrap(None),
            None => Step::Wait(others.iter().min().copied().into_iter().collect()),
        };
    };
    let open: Vec<NodeId> =
        of_others().filter(|(_, state)| *state == DataState::Empty).map(|(other, _)| other).collect();
    if open.is_empty() { Step::Begin(mine) } else { Step::Wait(open) }
}

#[cfg(test)]
mod tests {
    use super::{DataState, Exclusion, PeerReport, Step, data_lost_message, next_step};
    use mortarmq_types::NodeId;
    use std::collections::BTreeMap;

    const A: [u8; 16] = [7; 16];
    const B: [u8; 16] = [8; 16];

    fn id(node: usize) -> NodeId {
        NodeId::new(node as u16)
    }

    const INCARNATION: u32 = 1;

    fn report(state: DataState, incarnation: u32) -> PeerReport {
        let requester_incarnation = if matches!(state, DataState::Established(_)) { incarnation } else { 0 };
        PeerReport { state, requester_incarnation }
    }

    /// The next step of node `node` of three, given its own state and the states that the others reported.
    fn step(node: usize, own: DataState, reports: &[(usize, DataState)]) -> Step {
        let others: Vec<NodeId> = (0..3).filter(|other| *other != node).map(id).collect();
        let to_report = |(node, state): &(usize, DataState)| (id(*node), report(*state, INCARNATION));
        next_step(id(node), (own, INCARNATION), &others, &reports.iter().map(to_report).collect())
    }

    #[test]
    #[ignore = "slow"]
    fn rule_4_empty_nodes_bootstrap_in_any_order() {
        // Try all 3^9 orders in which the three nodes observe the others and act without rechecking.
        for order in 0..3_usize.pow(9) {
            let mut states = [DataState::Empty; 3];
            let mut has_begun = [false; 3];
            for turn in (0..9).map(|digit| order / 3_usize.pow(digit) % 3).chain([0, 1, 2, 0, 1, 2, 0, 1, 2]) {
                let reports: Vec<_> =
                    (0..3).filter(|other| *other != turn).map(|other| (other, states[other])).collect();
                match step(turn, states[turn], &reports) {
                    Step::PersistBootstrap(cluster) => states[turn] = DataState::PendingBootstrap(cluster.unwrap_or(A)),
                    Step::Begin(cluster) => {
                        assert!(states.iter().all(|state| *state != DataState::Empty), "all have promised");
                        (has_begun[turn], states[turn]) = (true, DataState::Established(cluster));
                    }
                    Step::Wait(_) => {}
                    Step::Stop(why) => panic!("{why}"),
                    step @ (Step::RequestAdmission { .. } | Step::Admitted | Step::AwaitAdmission(_)) => {
                        panic!("{step:?}")
                    }
                }
            }
            assert_eq!((has_begun, states), ([true; 3], [DataState::Established(A); 3]));
        }
    }

    #[test]
    fn rule_4_an_emptied_node_never_becomes_a_voter() {
        for other in [DataState::Established(A), DataState::PendingBootstrap(A), DataState::Empty] {
            let asks = Step::RequestAdmission { cluster: A, above: INCARNATION };
            assert_eq!(step(0, DataState::Empty, &[(1, DataState::Established(A)), (2, other)]), asks);
        }
        // A node that does not respond may be the one that has data.
        assert_eq!(step(0, DataState::Empty, &[(1, DataState::PendingBootstrap(A))]), Step::Wait(vec![id(2)]));
        assert_eq!(step(0, DataState::Empty, &[(1, DataState::Empty)]), Step::Wait(vec![id(2)]));
        assert_eq!(
            step(0, DataState::PendingBootstrap(A), &[(1, DataState::PendingBootstrap(A))]),
            Step::Wait(vec![id(2)])
        );
    }

    #[test]
    fn rule_4_pending_bootstrap_joins_started_cluster() {
        assert_eq!(step(0, DataState::PendingBootstrap(A), &[(2, DataState::Established(A))]), Step::Begin(A));
        assert_eq!(step(0, DataState::Established(A), &[]), Step::Begin(A));
        // A pending bootstrap resumes where it stopped.
        let reports = [(0, DataState::Empty), (2, DataState::PendingBootstrap(A))];
        assert_eq!(step(1, DataState::Empty, &reports), Step::PersistBootstrap(Some(A)));
        assert_eq!(step(1, DataState::PendingBootstrap(A), &reports), Step::Wait(vec![id(0)]));
    }

    #[test]
    fn rule_4_clusters_do_not_merge() {
        let stop = |other| Step::Stop(Exclusion::OtherCluster { other: id(other) });
        assert_eq!(step(0, DataState::PendingBootstrap(A), &[(1, DataState::Established(B))]), stop(1));
        assert_eq!(step(0, DataState::PendingBootstrap(A), &[(1, DataState::PendingBootstrap(B))]), stop(1));
        assert_eq!(
            step(0, DataState::Empty, &[(1, DataState::PendingBootstrap(A)), (2, DataState::PendingBootstrap(B))]),
            stop(2)
        );
        assert_eq!(
            step(0, DataState::Empty, &[(1, DataState::Established(A)), (2, DataState::Established(B))]),
            stop(2)
        );
        let reports: BTreeMap<_, _> = [(id(1), report(DataState::Empty, 0))].into();
        let empty = (DataState::Empty, 0);
        assert_eq!(next_step(id(0), empty, &[id(1)], &reports), Step::PersistBootstrap(None), "two nodes, none begun");
    }

    #[test]
    fn rule_4_wiped_node_waits_for_admission() {
        let others = [id(0), id(1)];
        let step = |own: DataState, incarnation: u32, of_0: (DataState, u32), of_1: (DataState, u32)| {
            let reports = [(id(0), report(of_0.0, of_0.1)), (id(1), report(of_1.0, of_1.1))].into();
            next_step(id(2), (own, incarnation), &others, &reports)
        };
        let member = |incarnation| (DataState::Established(A), incarnation);
        // A node that has not read its own log yet provides no information.
        assert_eq!(step(DataState::Empty, 0, member(0), (DataState::Empty, 0)), Step::AwaitAdmission(id(0)));
        assert_eq!(step(DataState::Empty, 0, member(0), member(5)), Step::RequestAdmission { cluster: A, above: 5 });
        let asks = DataState::AwaitingAdmission(A);
        assert_eq!(step(asks, 9, member(0), member(5)), Step::AwaitAdmission(id(0)));
        assert_eq!(step(asks, 9, member(5), member(9)), Step::Admitted, "one has applied it, the other not yet");
        assert_eq!(step(asks, 9, member(5), member(12)), Step::RequestAdmission { cluster: A, above: 12 });
        let promised = DataState::PendingBootstrap(A);
        assert_eq!(step(promised, 9, member(9), member(9)), Step::Begin(A));
        assert_eq!(step(promised, 9, member(5), member(0)), Step::Begin(A), "no other knows better");
        let replaced = Step::Stop(Exclusion::Replaced { other: id(1), incarnation: 12 });
        assert_eq!(step(promised, 9, member(9), member(12)), replaced);
        let stop = Step::Stop(Exclusion::OtherCluster { other: id(1) });
        assert_eq!(step(asks, 9, member(5), (DataState::Established(B), 5)), stop);
        // No new cluster forms while the existing nodes are unreachable.
        assert_eq!(step(asks, 9, (DataState::Empty, 0), (DataState::Empty, 0)), Step::Wait(others.to_vec()));
        let reports = [(id(1), report(DataState::Empty, 0)), (id(2), report(asks, 0))].into();
        let waits = next_step(id(0), (DataState::Empty, 0), &[id(1), id(2)], &reports);
        assert_eq!(waits, Step::Wait(vec![id(2)]));
        assert!(data_lost_message(id(2), id(0)).contains("mortarmq members readmit 2"));
    }
}
