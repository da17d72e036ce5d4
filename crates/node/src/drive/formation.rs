//! Cluster bootstrap from empty data directories. Also keeps a node that lost its data from becoming a voter (failure rule 4).
//!
//! Each node polls all peers for their state until it may start. The lowest id generates the cluster id and persists a pending
//! bootstrap; each node that sees one persists the same, before reporting it. A node starts once it sees that all have one.

use std::collections::BTreeMap;

use mortarmq_types::{Mutant, NodeId};

/// The state of a node's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The directory is empty.
    Empty,
    /// A pending bootstrap into this cluster, with no durable data yet.
    Promised([u8; 16]),
    /// The node lost its data and requests readmission to this cluster.
    Asks([u8; 16]),
    /// The data of a node of this cluster.
    Member([u8; 16]),
}

impl Standing {
    /// The cluster, unless the directory is empty.
    #[must_use]
    pub const fn cluster(self) -> Option<[u8; 16]> {
        match self {
            Self::Member(cluster) | Self::Promised(cluster) | Self::Asks(cluster) => Some(cluster),
            Self::Empty => None,
        }
    }
}

/// A peer's response to a bootstrap poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerReport {
    /// The state of the peer's data directory.
    pub standing: Standing,
    /// The polling node's incarnation in the cluster, according to the log that the peer has applied; 0 if unknown. For a node
    /// that is not a member, the one that it was removed as, or else 1.
    pub life_of_asker: u32,
}

/// A node's next step toward joining its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Start as a node of this cluster: recover, and vote if the log says so.
    Begin([u8; 16]),
    /// Persist a pending bootstrap into this cluster. With `None`, generate a new cluster id.
    Promise(Option<[u8; 16]>),
    /// Request readmission with an incarnation higher than `above`.
    Ask {
        /// The cluster.
        cluster: [u8; 16],
        /// The latest incarnation that the peers know of.
        above: u32,
    },
    /// The requested incarnation was admitted: persist a pending bootstrap.
    Admitted,
    /// This node has no data but the given peer does: keep polling until admitted.
    Outside(NodeId),
    /// Poll these peers again: they have not responded or have no pending bootstrap.
    Wait(Vec<NodeId>),
    /// The node cannot join the cluster.
    Stop(Outsider),
}

/// Why a node cannot join its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Outsider {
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
        "this node was replaced: node {other} reports that a newer incarnation ({life}) was admitted, so this data \
         directory is obsolete; start the node with an empty directory and readmit it"
    )]
    Replaced {
        /// The node that reported it.
        other: NodeId,
        /// The newer incarnation.
        life: u32,
    },
}

/// The operator message for a node whose data directory is empty while another node has the cluster's data.
#[must_use]
pub fn data_gone(node: NodeId, member: NodeId) -> String {
    format!(
        "this node's data is gone: its data directory is empty, but node {member} has the cluster's data. It must \
         not vote with an empty log, so it waits to be readmitted: mortarmq members readmit {node}"
    )
}

/// Decides a node's next step from the peer reports received so far. `own` is the state of its data directory, with its
/// current, pending or requested incarnation. `others` are all other nodes of the cluster.
#[must_use]
pub fn next_step(node: NodeId, own: (Standing, u32), others: &[NodeId], heard: &BTreeMap<NodeId, PeerReport>) -> Step {
    let (own, life) = own;
    // Its log determines everything else. The peer links detect nodes with foreign data.
    if let Standing::Member(cluster) = own {
        return Step::Begin(cluster);
    }
    if let Some(step) = beside_members(own, life, others, heard) {
        return step;
    }
    found(node, own, others, heard)
}

/// As [`next_step`], for a node that is to join an existing cluster and must never found one.
#[must_use]
pub fn next_step_to_join(own: (Standing, u32), others: &[NodeId], heard: &BTreeMap<NodeId, PeerReport>) -> Step {
    match own {
        (Standing::Member(cluster), _) => Step::Begin(cluster),
        (own, life) => beside_members(own, life, others, heard).unwrap_or_else(|| Step::Wait(others.to_vec())),
    }
}

/// The next step if a peer reports that it has data, which means that the cluster exists.
fn beside_members(own: Standing, life: u32, others: &[NodeId], heard: &BTreeMap<NodeId, PeerReport>) -> Option<Step> {
    let (mut member, mut latest) = (None, (0, None));
    for (other, told) in others.iter().filter_map(|other| heard.get(other).map(|told| (*other, told))) {
        let Some(cluster) = told.standing.cluster() else { continue };
        if own.cluster().is_some_and(|mine| mine != cluster) {
            return Some(Step::Stop(Outsider::OtherCluster { other }));
        }
        if matches!(told.standing, Standing::Member(_)) {
            member = member.or(Some((other, cluster)));
            latest = latest.max((told.life_of_asker, Some(other)));
        }
    }
    let ((other, cluster), (latest, teller)) = (member?, latest);
    Some(match own {
        Standing::Promised(_) | Standing::Member(_) if latest > life => {
            Step::Stop(Outsider::Replaced { other: teller.unwrap_or(other), life: latest })
        }
        // Either all nodes had a pending bootstrap when the cluster started, or this node was admitted.
        Standing::Promised(cluster) | Standing::Member(cluster) => Step::Begin(cluster),
        Standing::Asks(_) if latest == life => Step::Admitted,
        Standing::Asks(cluster) if latest > life => Step::Ask { cluster, above: latest },
        Standing::Empty if Mutant::WipedNodeVotes.is_on() => Step::Promise(Some(cluster)),
        Standing::Empty if latest > 0 => Step::Ask { cluster, above: latest },
        // No peer has reported the latest incarnation yet.
        Standing::Empty | Standing::Asks(_) => Step::Outside(other),
    })
}

/// The next step while no node is known to have data.
fn found(node: NodeId, own: Standing, others: &[NodeId], heard: &BTreeMap<NodeId, PeerReport>) -> Step {
    let promised = match own {
        Standing::Promised(cluster) | Standing::Member(cluster) => Some(cluster),
        Standing::Empty => None,
        // A cluster existed when this node first requested readmission, so it must not bootstrap another.
        Standing::Asks(_) => return Step::Wait(others.to_vec()),
    };
    let of_others = || others.iter().filter_map(|other| heard.get(other).map(|told| (*other, told.standing)));
    let silent: Vec<NodeId> = others.iter().filter(|other| !heard.contains_key(other)).copied().collect();
    if !silent.is_empty() {
        return Step::Wait(silent);
    }
    let mut promises = of_others().filter_map(|(other, standing)| match standing {
        Standing::Promised(cluster) => Some((other, cluster)),
        Standing::Empty | Standing::Asks(_) | Standing::Member(_) => None,
    });
    // A peer that requests readmission has seen a cluster, whose nodes may only be down.
    let asking: Vec<NodeId> =
        of_others().filter(|(_, standing)| matches!(standing, Standing::Asks(_))).map(|(other, _)| other).collect();
    if !asking.is_empty() {
        return Step::Wait(asking);
    }
    let Some(mine) = promised else {
        // No node has data, so a node with an earlier pending bootstrap never had any either.
        return match promises.next() {
            Some((_, cluster)) => match promises.find(|(_, other)| *other != cluster) {
                Some((other, _)) => Step::Stop(Outsider::OtherCluster { other }),
                None => Step::Promise(Some(cluster)),
            },
            None if others.iter().all(|other| node < *other) => Step::Promise(None),
            None => Step::Wait(others.iter().min().copied().into_iter().collect()),
        };
    };
    let open: Vec<NodeId> =
        of_others().filter(|(_, standing)| *standing == Standing::Empty).map(|(other, _)| other).collect();
    if open.is_empty() { Step::Begin(mine) } else { Step::Wait(open) }
}

#[cfg(test)]
mod tests {
    use super::{Outsider, PeerReport, Standing, Step, data_gone, next_step};
    use mortarmq_types::NodeId;
    use std::collections::BTreeMap;

    const A: [u8; 16] = [7; 16];
    const B: [u8; 16] = [8; 16];

    fn id(node: usize) -> NodeId {
        NodeId::new(node as u16)
    }

    const LIFE: u32 = 1;

    fn told(standing: Standing, life: u32) -> PeerReport {
        let life_of_asker = if matches!(standing, Standing::Member(_)) { life } else { 0 };
        PeerReport { standing, life_of_asker }
    }

    /// The next step of node `node` of three, given its own state and the states that the others reported.
    fn step(node: usize, own: Standing, heard: &[(usize, Standing)]) -> Step {
        let others: Vec<NodeId> = (0..3).filter(|other| *other != node).map(id).collect();
        let told = |(node, standing): &(usize, Standing)| (id(*node), told(*standing, LIFE));
        next_step(id(node), (own, LIFE), &others, &heard.iter().map(told).collect())
    }

    #[test]
    fn rule_4_whatever_the_order_three_empty_nodes_become_one_cluster() {
        // Try all 3^9 orders in which the three nodes observe the others and act without rechecking.
        for order in 0..3_usize.pow(9) {
            let mut standings = [Standing::Empty; 3];
            let mut has_begun = [false; 3];
            for turn in (0..9).map(|digit| order / 3_usize.pow(digit) % 3).chain([0, 1, 2, 0, 1, 2, 0, 1, 2]) {
                let heard: Vec<_> =
                    (0..3).filter(|other| *other != turn).map(|other| (other, standings[other])).collect();
                match step(turn, standings[turn], &heard) {
                    Step::Promise(cluster) => standings[turn] = Standing::Promised(cluster.unwrap_or(A)),
                    Step::Begin(cluster) => {
                        assert!(standings.iter().all(|standing| *standing != Standing::Empty), "all have promised");
                        (has_begun[turn], standings[turn]) = (true, Standing::Member(cluster));
                    }
                    Step::Wait(_) => {}
                    Step::Stop(why) => panic!("{why}"),
                    step @ (Step::Ask { .. } | Step::Admitted | Step::Outside(_)) => panic!("{step:?}"),
                }
            }
            assert_eq!((has_begun, standings), ([true; 3], [Standing::Member(A); 3]));
        }
    }

    #[test]
    fn rule_4_an_emptied_node_never_becomes_a_voter() {
        for other in [Standing::Member(A), Standing::Promised(A), Standing::Empty] {
            let asks = Step::Ask { cluster: A, above: LIFE };
            assert_eq!(step(0, Standing::Empty, &[(1, Standing::Member(A)), (2, other)]), asks);
        }
        // A node that does not respond may be the one that has data.
        assert_eq!(step(0, Standing::Empty, &[(1, Standing::Promised(A))]), Step::Wait(vec![id(2)]));
        assert_eq!(step(0, Standing::Empty, &[(1, Standing::Empty)]), Step::Wait(vec![id(2)]));
        assert_eq!(step(0, Standing::Promised(A), &[(1, Standing::Promised(A))]), Step::Wait(vec![id(2)]));
    }

    #[test]
    fn rule_4_who_promised_goes_on_when_the_cluster_has_begun_without_it() {
        assert_eq!(step(0, Standing::Promised(A), &[(2, Standing::Member(A))]), Step::Begin(A));
        assert_eq!(step(0, Standing::Member(A), &[]), Step::Begin(A));
        // A pending bootstrap resumes where it stopped.
        let heard = [(0, Standing::Empty), (2, Standing::Promised(A))];
        assert_eq!(step(1, Standing::Empty, &heard), Step::Promise(Some(A)));
        assert_eq!(step(1, Standing::Promised(A), &heard), Step::Wait(vec![id(0)]));
    }

    #[test]
    fn rule_4_nodes_of_two_clusters_do_not_become_one() {
        let stop = |other| Step::Stop(Outsider::OtherCluster { other: id(other) });
        assert_eq!(step(0, Standing::Promised(A), &[(1, Standing::Member(B))]), stop(1));
        assert_eq!(step(0, Standing::Promised(A), &[(1, Standing::Promised(B))]), stop(1));
        assert_eq!(step(0, Standing::Empty, &[(1, Standing::Promised(A)), (2, Standing::Promised(B))]), stop(2));
        let heard: BTreeMap<_, _> = [(id(1), told(Standing::Empty, 0))].into();
        let empty = (Standing::Empty, 0);
        assert_eq!(next_step(id(0), empty, &[id(1)], &heard), Step::Promise(None), "two nodes, none begun");
    }

    #[test]
    fn rule_4_an_emptied_node_asks_until_its_life_is_admitted_and_only_then_begins() {
        let others = [id(0), id(1)];
        let step = |own: Standing, life: u32, of_0: (Standing, u32), of_1: (Standing, u32)| {
            let heard = [(id(0), told(of_0.0, of_0.1)), (id(1), told(of_1.0, of_1.1))].into();
            next_step(id(2), (own, life), &others, &heard)
        };
        let member = |life| (Standing::Member(A), life);
        // A node that has not read its own log yet provides no information.
        assert_eq!(step(Standing::Empty, 0, member(0), (Standing::Empty, 0)), Step::Outside(id(0)));
        assert_eq!(step(Standing::Empty, 0, member(0), member(5)), Step::Ask { cluster: A, above: 5 });
        let asks = Standing::Asks(A);
        assert_eq!(step(asks, 9, member(0), member(5)), Step::Outside(id(0)));
        assert_eq!(step(asks, 9, member(5), member(9)), Step::Admitted, "one has applied it, the other not yet");
        assert_eq!(step(asks, 9, member(5), member(12)), Step::Ask { cluster: A, above: 12 });
        let promised = Standing::Promised(A);
        assert_eq!(step(promised, 9, member(9), member(9)), Step::Begin(A));
        assert_eq!(step(promised, 9, member(5), member(0)), Step::Begin(A), "no other knows better");
        let replaced = Step::Stop(Outsider::Replaced { other: id(1), life: 12 });
        assert_eq!(step(promised, 9, member(9), member(12)), replaced);
        let stop = Step::Stop(Outsider::OtherCluster { other: id(1) });
        assert_eq!(step(asks, 9, member(5), (Standing::Member(B), 5)), stop);
        // No new cluster forms while the existing nodes are unreachable.
        assert_eq!(step(asks, 9, (Standing::Empty, 0), (Standing::Empty, 0)), Step::Wait(others.to_vec()));
        let heard = [(id(1), told(Standing::Empty, 0)), (id(2), told(asks, 0))].into();
        let waits = next_step(id(0), (Standing::Empty, 0), &[id(1), id(2)], &heard);
        assert_eq!(waits, Step::Wait(vec![id(2)]));
        assert!(data_gone(id(2), id(0)).contains("mortarmq members readmit 2"));
    }
}
