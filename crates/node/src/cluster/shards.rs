//! An operator's requests about shards: adding and recovering them, moving their replicas, and describing this one.

mod layout;
pub(crate) mod plans;
pub(crate) mod room;

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_admin_api::{Objection, ShardView, ShardsView};
use mortarmq_calls::{Failure, NewShards, QueryResponse};
use mortarmq_shard::command::PlacementCommand;
use mortarmq_shard::placement::{SHARDS_MAX, ShardRow};
use mortarmq_shard::{Command, NodeStatus, State};
use mortarmq_types::{NodeId, ShardId};
use mortarmq_wire::ErrorCode;

use self::layout::Layout;
use self::room::{Seen, check_space};
use super::Cluster;
use super::membership::readmission::HOST_SILENCE_MS;
use super::membership::steps::{is_settled, pending_nodes};
use super::peers::{PeerState, quorum_state};
use crate::api::config::node_of;
use crate::api::views::shards::without_leader;
use crate::base::Base;
use crate::engine::Engine;
use crate::write::waiter::{Change, WaiterKind};

fn propose(engine: &mut Engine, query: u64, checked: Result<PlacementCommand, Objection>) {
    match checked {
        Ok(command) => {
            let command = Command::Placement(Box::new(command));
            engine.writes.add_command(&command, WaiterKind::Change { query, change: Box::new(Change::Other) });
        }
        Err(objection) => engine.base.reply(query, Ok(QueryResponse::Objections(vec![objection]))),
    }
}

impl Cluster {
    /// Handles a request whose read index is confirmed. The response lists the objections, or else the new shards once they are recorded.
    pub(crate) fn add_shards(&self, engine: &mut Engine, query: u64, request: &NewShards) -> Result<(), Failure> {
        engine.base.check_apply_version(&add_shard(BTreeSet::new()))?;
        if request.nodes.is_empty() {
            check_zones_known(&engine.base)?;
        }
        self.check_nodes_known(&engine.base)?;

        match self.plan(&engine.base, request) {
            Ok(mut plan) => {
                let waiter = WaiterKind::Change { query, change: Box::new(Change::Shards { count: plan.len() }) };
                let last = plan.pop().expect("a plan has at least one shard");

                for nodes in plan {
                    engine.writes.add_command(&add_shard(nodes), WaiterKind::Nobody);
                }
                engine.writes.add_command(&add_shard(last), waiter);
            }
            Err(objection) => engine.base.reply(query, Ok(QueryResponse::Objections(vec![objection]))),
        }
        Ok(())
    }

    /// Handles a request whose read index is confirmed. The response lists the objections, or else follows once the move is recorded.
    pub(crate) fn move_replica(
        &self,
        engine: &mut Engine,
        query: u64,
        seen: Seen,
        shard: ShardId,
        from: NodeId,
        to: NodeId,
    ) {
        let checked = self.check_move(&engine.base, seen, shard, from, to);
        propose(engine, query, checked.map(|()| PlacementCommand::MoveReplica(shard, from, to)));
    }

    /// Chooses the nodes of each new shard: as many as shard 0 has voters.
    fn plan(&self, base: &Base, NewShards { count, nodes }: &NewShards) -> Result<Vec<BTreeSet<NodeId>>, Objection> {
        let size = voters(base).len();
        let mut layout = layout(base);

        if let Some((node, _)) = pending_nodes(base).next() {
            return object("members_changing", format!("node {node} is joining or leaving: wait until that is done"));
        }
        if *count == 0 || base.state().placement.used_ids().max(1) + usize::from(*count) > SHARDS_MAX {
            return object(
                "shard_count",
                format!("add at least one shard; a cluster can have at most {SHARDS_MAX}, including removed ones"),
            );
        }
        if let Some(node) = nodes.iter().find(|node| !layout.counts.contains_key(node)) {
            return object("unknown_node", format!("node {node} is not in this cluster"));
        }
        if !nodes.is_empty() && nodes.len() != size {
            return object("replica_count", format!("name {size} different nodes, as many as shard 0 has voters"));
        }
        layout.counts.retain(|node, _| nodes.is_empty() || nodes.contains(node));

        // A node that is down or full matters only if the others are too few.
        let fitness = layout
            .counts
            .keys()
            .map(|node| (*node, self.check_running(base, *node).and_then(|()| check_space(base, *node, 0))));
        let unfit: BTreeMap<_, _> = fitness.filter_map(|(node, checked)| Some((node, checked.err()?))).collect();
        layout.counts.retain(|node, _| !unfit.contains_key(node));

        match (0..*count).map(|_| layout.add_shard(size)).collect() {
            Some(plan) => Ok(plan),
            None if let Some(objection) = unfit.into_values().next() => Err(objection),
            None => object("node_full", format!("a node would have over {REPLICAS_PER_NODE_MAX} replicas")),
        }
    }

    /// A new leader has yet to hear from the running nodes, so the error is one after which a call is retried.
    fn check_nodes_known(&self, base: &Base) -> Result<(), Failure> {
        let is_new = base.clock.last_turn().since_ms(self.ready_since) < HOST_SILENCE_MS;
        match replica_counts(base).into_keys().find(|node| is_new && !self.is_running(base, *node)) {
            Some(node) => {
                let text = format!("the new leader has not heard from node {node} yet; nothing was changed: retry");
                Err(Failure::new(ErrorCode::ReadOnlyDegraded, text))
            }
            None => Ok(()),
        }
    }

    fn check_move(&self, base: &Base, seen: Seen, shard: ShardId, from: NodeId, to: NodeId) -> Result<(), Objection> {
        let row = added_shard(base, shard, "shard 0 moves with mortarmq members replace")?;

        if row.leaving.contains_key(&from) {
            object("moving", format!("the replica on node {from} is already moving"))
        } else if !row.replicas.contains_key(&from) {
            object("no_replica", format!("node {from} has no replica of shard {shard}"))
        } else if row.staying().any(|node| node == to) {
            object("has_replica", format!("node {to} has a replica of shard {shard}"))
        } else if row.leaving.contains_key(&to) {
            // This cancels a move, and copies nothing.
            check_room(base, row, to)
        } else {
            check_room(base, row, to)?;
            seen.check_majority(shard)?;
            self.check_running(base, to)?;
            check_space(base, to, seen.replica_bytes(shard))
        }
    }

    /// As [`Self::move_replica`]. The origin's host has checked that the shard has no leader.
    pub(crate) fn recover_shard(&self, engine: &mut Engine, query: u64, shard: ShardId, node: NodeId) {
        let checked = self.check_recovery(&engine.base, shard, node);
        propose(engine, query, checked.map(|()| PlacementCommand::Recover(shard, node)));
    }

    fn check_recovery(&self, base: &Base, shard: ShardId, node: NodeId) -> Result<(), Objection> {
        check_room(base, added_shard(base, shard, "shard 0 is recovered with mortarmq restore")?, node)?;
        self.check_running(base, node)
    }

    /// The move of a replica from a leaving node to the best running node, if one is needed and possible.
    pub(super) fn next_replica_move(&self, base: &Base) -> Option<PlacementCommand> {
        let State { nodes, placement, .. } = base.state();
        let is_leaving = |node: &NodeId| nodes.status(*node) == Some(NodeStatus::Leaving);

        placement.shards().iter().filter(|(_, row)| !row.awaits_restore).find_map(|(shard, row)| {
            let from = row.staying().find(is_leaving)?;
            let others = row.staying().filter(|node| !is_leaving(node)).collect();
            let to = self.best_node_beside(base, *shard, &others)?;
            Some(PlacementCommand::MoveReplica(*shard, from, to))
        })
    }

    /// The best running node for one more replica of a shard that has these.
    pub(super) fn best_node_beside(&self, base: &Base, shard: ShardId, others: &BTreeSet<NodeId>) -> Option<NodeId> {
        self.running_layout(base).best_beside(others, Seen(&self.seen_shards).replica_bytes(shard))
    }

    fn running_layout<'a>(&self, base: &'a Base) -> Layout<'a> {
        let mut layout = layout(base);
        layout.counts.retain(|node, _| self.hears_host(base, *node));
        layout
    }
}

/// Describes this shard.
pub(crate) fn view(engine: &Engine, cluster: &Cluster) -> ShardsView {
    let base = &engine.base;
    let topics = || base.state().topics.values();
    let is_changing = base.config.shard != ShardId::ZERO && !is_settled(base);

    let mut peers = cluster.peers(base);
    peers.retain(|peer| !peer.is_learner && matches!(peer.state, PeerState::Silent | PeerState::CatchUpRequired));
    let State { nodes, applied_placement, .. } = base.state();
    let listed = nodes.with_status(NodeStatus::Wanted).count() + applied_placement.replicas.len();

    let mut shard = ShardView {
        id: base.config.shard.get(),
        leader_id: base.leader().map(NodeId::get),
        replicas: voters(base).into_iter().map(NodeId::get).collect(),
        joining: Vec::new(),
        leaving: Vec::new(),
        open: true,
        awaits_restore: false,
        topics: topics().filter(|topic| !topic.holds_dead_letters()).count() as u64,
        bytes: Some(topics().flat_map(|topic| &topic.partitions).map(|partition| partition.kept_bytes()).sum()),
        quorum_state: quorum_state(engine).max(is_changing.into()),
        down: peers.iter().map(|peer| peer.node_id.get()).collect(),
        ..ShardView::default()
    };
    if base.is_leader() {
        shard.want_replicas(if listed > 0 { listed } else { shard.replicas.len() });
    }

    let hears_all = base.is_leader() && base.state().placement.is_in_use();
    let silent = replica_counts(base).into_keys().filter(|node| hears_all && !cluster.is_running(base, *node));
    ShardsView { shards: vec![shard], down: silent.map(NodeId::get).collect(), ..ShardsView::default() }
}

/// Describes the shards that were added last.
pub(crate) fn newest(base: &Base, count: usize) -> ShardsView {
    let all = base.state().placement.shards();
    let shards = all
        .iter()
        .skip(all.len().saturating_sub(count))
        .map(|(id, row)| without_leader(&base.state().placement, *id, row));
    ShardsView { shards: shards.collect(), ..ShardsView::default() }
}

fn add_shard(nodes: BTreeSet<NodeId>) -> Command {
    Command::Placement(Box::new(PlacementCommand::AddShard(nodes)))
}

fn voters(base: &Base) -> BTreeSet<NodeId> {
    base.replica.members().voters().iter().copied().map(node_of).collect()
}

fn layout(base: &Base) -> Layout<'_> {
    let zones = base.findings.zones.iter().filter_map(|(node, zone)| Some((*node, zone.as_deref()?)));
    let counts = replica_counts(base);
    let spare_bytes = counts.keys().filter_map(|node| Some((*node, base.spare_space(*node)?))).collect();
    Layout { zones: zones.collect(), counts, spare_bytes }
}

/// A node that has just joined reports its zone within moments, so the error is one after which a call is retried.
fn check_zones_known(base: &Base) -> Result<(), Failure> {
    let Layout { zones, counts, .. } = layout(base);
    match counts.keys().find(|node| !base.findings.zones.contains_key(node)) {
        Some(node) if !zones.is_empty() => {
            let text = format!("node {node} has not reported its zone; nothing was changed: start or remove that node");
            Err(Failure::new(ErrorCode::ReadOnlyDegraded, text))
        }
        Some(_) | None => Ok(()),
    }
}

fn added_shard<'a>(base: &'a Base, shard: ShardId, hint: &str) -> Result<&'a ShardRow, Objection> {
    match base.state().placement.shards().get(&shard) {
        Some(row) if shard != ShardId::ZERO => Ok(row),
        Some(_) | None => object("unknown_shard", format!("{shard} is not the id of an added shard; {hint}")),
    }
}

/// Checks that a node can hold a replica of a shard.
fn check_room(base: &Base, row: &ShardRow, node: NodeId) -> Result<(), Objection> {
    match replica_counts(base).get(&node) {
        None => object("unknown_node", format!("node {node} is not in this cluster, or is joining or leaving")),
        Some(REPLICAS_PER_NODE_MAX..) if !row.replicas.contains_key(&node) => {
            object("node_full", format!("node {node} has {REPLICAS_PER_NODE_MAX} replicas"))
        }
        Some(_) => Ok(()),
    }
}

fn object<T>(code: &str, message: String) -> Result<T, Objection> {
    Err(Objection { code: code.to_owned(), message })
}

/// The number of replicas on each node that has joined and is not leaving.
fn replica_counts(base: &Base) -> BTreeMap<NodeId, usize> {
    let state = base.state();
    let stays = |node: &NodeId| state.nodes.status(*node) != Some(NodeStatus::Leaving);
    let of_shard_0 = voters(base).into_iter().filter(stays).map(|node| (node, 1));
    let others = state.nodes.with_status(NodeStatus::NoReplica).map(|node| (node, 0));

    of_shard_0.chain(others).map(|(node, count)| (node, count + state.placement.shards_on(node).count())).collect()
}

/// Each replica has its own threads, caches and open files.
pub const REPLICAS_PER_NODE_MAX: usize = 12;
