//! The membership and the progress of its changes, as operators and drivers see them.

use mortarmq_admin_api::{ClusterView, NodeView, PendingChange, PendingReadmission};
use mortarmq_calls::QueryResponse;
use mortarmq_replica::NodeRole;
use mortarmq_shard::NodeStatus;
use mortarmq_types::NodeId;

use crate::api::config::{Peer, peer_of};
use crate::base::Base;
use crate::cluster::Cluster;
use crate::cluster::membership::steps::{awaited_nodes, pending_nodes};
use crate::cluster::peers::{PeerState, PeerView};

impl Cluster {
    pub(super) fn reply_with_cluster(&self, base: &mut Base, query: u64) {
        let view = self.cluster_view(base);
        base.reply(query, Ok(QueryResponse::Nodes(view)));
    }

    /// The membership as this node knows it. Only the leader knows the state and lag of the other nodes.
    pub(crate) fn cluster_view(&self, base: &Base) -> ClusterView {
        let views = self.peers(base);
        let members = base.replica.members();
        let mut listed: Vec<NodeView> = members
            .ids()
            .filter(|id| peer_of(*id).data_incarnation > 0)
            .map(|id| node_view(base, id, members.role(id), &views))
            .collect();
        listed.extend(base.state().nodes.with_status(NodeStatus::NoReplica).map(|node| self.host_view(base, node)));
        listed.sort_by_key(|view| (view.id, view.incarnation));
        let asking = self.readmissions.all();
        let asking =
            asking.map(|peer| PendingReadmission { id: peer.node_id.get(), incarnation: peer.data_incarnation });
        let is_member = |asking: &PendingReadmission| {
            listed.iter().any(|view| (view.id, view.incarnation) == (asking.id, asking.incarnation))
        };
        let asking = asking.filter(|asking| !is_member(asking)).collect();
        let partitions = base.state().topics.values().map(|topic| topic.partitions.len() as u64).sum();
        let changes = pending_nodes(base).map(|(node, status)| self.pending_change(base, node, status)).collect();
        ClusterView { members: listed, asking, changes, partitions }
    }

    fn host_view(&self, base: &Base, node: NodeId) -> NodeView {
        NodeView {
            id: node.get(),
            incarnation: base.state().nodes.latest(node),
            role: "no_replica".to_owned(),
            leads: false,
            reached: self.hears_host(base, node),
            state: None,
            lag_bytes: None,
            lag_entries: None,
            silent_ms: None,
        }
    }

    fn pending_change(&self, base: &Base, node: NodeId, status: NodeStatus) -> PendingChange {
        let (id, leaving) = (base.replica.members().life_of(node.get().into()), status == NodeStatus::Leaving);
        let awaited = awaited_nodes(base);
        let others = || awaited.iter().map(|node| format!("node {node}")).collect::<Vec<_>>().join(" and ");
        let progress = match id {
            _ if !base.is_leader() => "waiting for a leader".to_owned(),
            _ if leaving && let Some(shard) = base.state().placement.shards_on(node).next() => {
                format!("moving its replica of shard {shard} to another node: see mortarmq shards list")
            }
            None if leaving => "being removed".to_owned(),
            None if let Some(warning) = base.findings.warning(node) => warning,
            None if let Some(failure) = self.readmissions.refusal_for_build(base.state(), node) => failure.message,
            None if self.readmissions.candidates(base.state(), node).count() > 1 => {
                "several processes use this id: stop all but one".to_owned()
            }
            None if self.readmissions.candidates(base.state(), node).next().is_some() => "being admitted".to_owned(),
            None => "waiting for the node: start a new node with this id and join = true".to_owned(),
            Some(id) if !leaving && awaited.contains(&node) => self.catch_up_progress(base, id),
            Some(_) if !awaited.is_empty() => format!("waiting for {} to catch up", others()),
            Some(id) if id == base.replica.id() => "transferring leadership".to_owned(),
            Some(_) => "waiting for a majority of the resulting voters to be up to date".to_owned(),
        };
        let copied_bytes = id.map_or(0, |id| self.serving.snapshot_bytes_sent(id));
        PendingChange { id: node.get(), leaving, progress, copied_bytes }
    }

    fn catch_up_progress(&self, base: &Base, id: u64) -> String {
        let Peer { node_id, data_incarnation } = peer_of(id);
        match self.peers(base).iter().find(|view| view.node_id == node_id).map(|view| view.state) {
            _ if self
                .readmissions
                .candidates(base.state(), node_id)
                .any(|incarnation| incarnation > data_incarnation) =>
            {
                format!("it has lost its data: mortarmq members readmit {node_id}")
            }
            Some(PeerState::Silent) | None => "waiting for it to respond at its peer address".to_owned(),
            Some(PeerState::CatchUpRequired) => "copying the leader's data".to_owned(),
            Some(PeerState::Current | PeerState::Lagging) => "catching up from the log".to_owned(),
        }
    }
}

fn node_view(base: &Base, id: u64, role: Option<NodeRole>, views: &[PeerView]) -> NodeView {
    let Peer { node_id, data_incarnation } = peer_of(id);
    let (is_self, view) = (id == base.replica.id(), views.iter().find(|view| view.node_id == node_id));
    let is_promoted_here = was_promoted_here(base, id);
    let role = match role {
        Some(NodeRole::Voter) if is_promoted_here && !base.replica.is_change_known() => "promoting",
        Some(NodeRole::Voter) => "voter",
        Some(NodeRole::Learner) | None => "learner",
    };
    let state = if is_self && base.is_leader() { Some("leading") } else { view.map(|view| view.state.name()) };
    NodeView {
        id: node_id.get(),
        incarnation: data_incarnation,
        role: role.to_owned(),
        leads: base.leadership.leader == Some(node_id),
        reached: is_self || view.is_some_and(|view| view.state != PeerState::Silent),
        state: state.map(str::to_owned),
        lag_bytes: if is_self { Some(0) } else { view.and_then(|view| view.lag_bytes) },
        lag_entries: if is_self { Some(0) } else { view.map(|view| view.lag_entries) },
        silent_ms: view.and_then(|view| view.silent_ms),
    }
}

/// Whether this node is the leader and the last change that this process applied promoted `id` to voter.
fn was_promoted_here(base: &Base, id: u64) -> bool {
    base.is_leader() && base.replica.promoted() == Some(id)
}
