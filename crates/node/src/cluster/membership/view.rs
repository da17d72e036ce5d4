//! The membership and the progress of its changes, as operators and drivers see them.

use mortarmq_admin_api::{ClusterView, NodeView, PendingChange, PendingReadmission};
use mortarmq_calls::QueryResponse;
use mortarmq_replica::NodeRole;
use mortarmq_shard::NodeStatus;
use mortarmq_types::NodeId;

use crate::api::config::{Peer, peer_of};
use crate::cluster::peers::{PeerState, PeerView};
use crate::node::Node;

impl Node {
    pub(super) fn reply_with_cluster(&mut self, query: u64) {
        let view = self.cluster_view();
        self.engine.base.reply(query, Ok(QueryResponse::Nodes(view)));
    }

    /// The membership as this node knows it. Only the leader knows the state and lag of the other nodes.
    #[must_use]
    pub fn cluster_view(&self) -> ClusterView {
        let views = self.peers();
        let members = self.engine.base.replica.members();
        let mut listed: Vec<NodeView> = members
            .ids()
            .filter(|id| peer_of(*id).data_incarnation > 0)
            .map(|id| self.node_view(id, members.role(id), &views))
            .collect();
        listed.sort_by_key(|view| (view.id, view.incarnation));
        let asking = self.cluster.readmissions.all();
        let asking =
            asking.map(|peer| PendingReadmission { id: peer.node_id.get(), incarnation: peer.data_incarnation });
        let is_member = |asking: &PendingReadmission| {
            listed.iter().any(|view| (view.id, view.incarnation) == (asking.id, asking.incarnation))
        };
        let asking = asking.filter(|asking| !is_member(asking)).collect();
        let partitions = self.engine.base.state().topics.values().map(|topic| topic.partitions.len() as u64).sum();
        let changes = self.pending_nodes().map(|(node, status)| self.pending_change(node, status)).collect();
        ClusterView { members: listed, asking, changes, partitions }
    }

    /// The incarnation to report to a node without data, which then asks to be admitted under a later one.
    #[must_use]
    pub fn incarnation_of(&self, node: NodeId) -> u32 {
        let member =
            self.engine.base.replica.members().life_of(node.get().into()).map_or(0, |id| peer_of(id).data_incarnation);
        member.max(self.engine.base.state().nodes.retired(node)).max(1)
    }

    /// Whether this node is about to be removed: it is leaving, and waits for no new node.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.engine.base.state().nodes.status(self.engine.base.config.node_id) == Some(NodeStatus::Leaving)
            && self.pending_nodes().all(|(_, status)| status == NodeStatus::Leaving)
    }

    fn pending_change(&self, node: NodeId, status: NodeStatus) -> PendingChange {
        let (id, leaving) =
            (self.engine.base.replica.members().life_of(node.get().into()), status == NodeStatus::Leaving);
        let awaited = self.awaited_nodes();
        let others = || awaited.iter().map(|node| format!("node {node}")).collect::<Vec<_>>().join(" and ");
        let progress = match id {
            _ if !self.is_leader() => "waiting for a leader".to_owned(),
            None if leaving => "being removed".to_owned(),
            None if let Some(warning) = self.engine.base.findings.warning(node) => warning,
            None if let Some(failure) = self.refusal_for_build(node) => failure.message,
            None if self.candidates(node).count() > 1 => "several processes use this id: stop all but one".to_owned(),
            None if self.candidates(node).next().is_some() => "being admitted".to_owned(),
            None => "waiting for the node: start a new node with this id and join = true".to_owned(),
            Some(id) if !leaving && awaited.contains(&node) => self.catch_up_progress(id),
            Some(_) if !awaited.is_empty() => format!("waiting for {} to catch up", others()),
            Some(id) if id == self.engine.base.replica.id() => "transferring leadership".to_owned(),
            Some(_) => "waiting for a majority of the resulting voters to be up to date".to_owned(),
        };
        let copied_bytes = id.map_or(0, |id| self.snapshot_bytes_sent(id));
        PendingChange { id: node.get(), leaving, progress, copied_bytes }
    }

    fn catch_up_progress(&self, id: u64) -> String {
        let Peer { node_id, data_incarnation } = peer_of(id);
        match self.peers().iter().find(|view| view.node_id == node_id).map(|view| view.state) {
            _ if self.candidates(node_id).any(|incarnation| incarnation > data_incarnation) => {
                format!("it has lost its data: mortarmq members readmit {node_id}")
            }
            Some(PeerState::Silent) | None => "waiting for it to respond at its peer address".to_owned(),
            Some(PeerState::CatchUpRequired) => "copying the leader's data".to_owned(),
            Some(PeerState::Current | PeerState::Lagging) => "catching up from the log".to_owned(),
        }
    }

    fn node_view(&self, id: u64, role: Option<NodeRole>, views: &[PeerView]) -> NodeView {
        let Peer { node_id, data_incarnation } = peer_of(id);
        let (is_self, view) = (id == self.engine.base.replica.id(), views.iter().find(|view| view.node_id == node_id));
        let is_promoted_here = self.readmissions_promoted(id);
        let role = match role {
            Some(NodeRole::Voter) if is_promoted_here && !self.engine.base.replica.is_change_known() => "promoting",
            Some(NodeRole::Voter) => "voter",
            Some(NodeRole::Learner) | None => "learner",
        };
        let state = if is_self && self.is_leader() { Some("leading") } else { view.map(|view| view.state.name()) };
        NodeView {
            id: node_id.get(),
            incarnation: data_incarnation,
            role: role.to_owned(),
            leads: self.engine.base.leadership.leader == Some(node_id),
            reached: is_self || view.is_some_and(|view| view.state != PeerState::Silent),
            state: state.map(str::to_owned),
            lag_bytes: if is_self { Some(0) } else { view.and_then(|view| view.lag_bytes) },
            lag_entries: if is_self { Some(0) } else { view.map(|view| view.lag_entries) },
            silent_ms: view.and_then(|view| view.silent_ms),
        }
    }

    /// Whether this node is the leader and the last change that this process applied promoted `id` to voter.
    fn readmissions_promoted(&self, id: u64) -> bool {
        self.is_leader() && self.engine.base.replica.promoted() == Some(id)
    }
}
