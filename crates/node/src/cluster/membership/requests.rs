//! An operator's requests to add, remove or move nodes. Each is validated by the leader and becomes a new node table.

use std::collections::BTreeSet;

use mortarmq_admin_api::{AddressRequest, Objection};
use mortarmq_calls::{Failure, NodeChange, NodeEdit, PEERS_MAX, QueryResponse, SizeRule};
use mortarmq_replica::NodeRole;
use mortarmq_shard::command::PlacementCommand;
use mortarmq_shard::nodes::ADDRESS_BYTES_MAX;
use mortarmq_shard::{Command, NodeAddresses, NodeRow, NodeStatus, NodeTable, Placement};
use mortarmq_types::NodeId;
use mortarmq_wire::ErrorCode;

use crate::api::config::{NODES_MAX, node_of, peer_of};
use crate::base::Base;
use crate::cluster::Cluster;
use crate::cluster::membership::growth::are_needed_as_voters;
use crate::cluster::membership::readmission::is_reachable;
use crate::cluster::membership::steps::role_of;
use crate::cluster::peers::{PeerState, PeerView};
use crate::cluster::shards::REPLICAS_PER_NODE_MAX;
use crate::cluster::shards::room::Seen;
use crate::engine::Engine;
use crate::write::waiter::{Change, WaiterKind};

/// The table that a request would produce, and the reasons to reject it.
struct Draft {
    table: NodeTable,
    objections: Vec<Objection>,
}

impl Draft {
    fn add_objection(&mut self, code: &str, message: String) {
        self.objections.push(Objection { code: code.to_owned(), message });
    }

    fn row(&mut self, node: NodeId) -> Result<&mut NodeRow, Failure> {
        let nodes: Vec<String> = self.table.active().map(|(node, _)| node.to_string()).collect();
        self.table.rows.get_mut(&node).ok_or_else(|| {
            let text = format!("node {node} is not in this cluster, whose nodes are {}", nodes.join(", "));
            Failure::new(ErrorCode::UnknownNode, text)
        })
    }

    /// Checks that the nodes that stay can take the replicas of those that leave.
    fn check_room(&mut self, placement: &Placement) {
        // A restored node may have more replicas than the limit, and must still be able to add others.
        if self.table.with_status(NodeStatus::Leaving).next().is_none() {
            return;
        }

        let staying = self.table.rows.values().filter(|row| row.status.stays()).count();
        let sizes = || placement.shards().values().map(|row| row.staying().count());
        let replicas = sizes().sum::<usize>() + self.table.with_status(NodeStatus::Wanted).count();

        if sizes().any(|size| size > staying) || replicas > staying * REPLICAS_PER_NODE_MAX {
            let text = format!("the replicas of the shards do not fit on {staying} nodes: add another node first");
            self.add_objection("no_room_for_replicas", text);
        }
    }

    /// Adds a node. Adding it again at the same addresses changes nothing, so that a request can be repeated.
    fn add(&mut self, node: NodeId, addresses: &NodeAddresses, status: NodeStatus) {
        let is_same = |row: &NodeRow| {
            row.status == status || (row.status, status) == (NodeStatus::NoReplica, NodeStatus::Invited)
        };
        match self.table.rows.get(&node) {
            Some(row) if is_same(row) && row.addresses == *addresses => {}
            Some(row) if row.status.stays() => {
                let text = format!(
                    "node {node} is already in the cluster, at {}: move it with mortarmq members address, or choose \
                     another id",
                    row.addresses.peer
                );
                self.add_objection("already_member", text);
            }
            Some(row) if row.status == NodeStatus::Leaving => {
                self.add_objection(
                    "still_leaving",
                    format!("node {node} is being removed: wait, or choose another id"),
                );
            }
            _ => {
                let incarnation = self.table.retired(node);
                self.table.rows.insert(node, NodeRow::new(status, incarnation, addresses.clone()));
            }
        }
    }

    fn readdress(&mut self, node: NodeId, request: &AddressRequest) -> Result<(), Failure> {
        let row = self.row(node)?;
        if row.status == NodeStatus::Removed {
            self.add_objection("already_removed", format!("node {node} was removed"));
            return Ok(());
        }
        let (NodeAddresses { peer, client, http }, request) = (row.addresses.clone(), request.clone());
        let (peer, client) = (request.peer.unwrap_or(peer), request.client.unwrap_or(client));
        row.addresses = NodeAddresses { peer, client, http: request.http.or(http) };
        Ok(())
    }

    fn check_addresses(&mut self) -> Result<(), Failure> {
        for (node, NodeAddresses { peer, client, http }) in self.table.active() {
            // `first_table` has objected to a node without addresses.
            if !(peer.is_empty() && client.is_empty()) || self.objections.is_empty() {
                [Some(peer), Some(client), http.as_ref()].into_iter().flatten().try_for_each(|it| check(node, it))?;
            }
        }
        let staying = self.table.rows.iter().filter(|(_, row)| row.status.stays());
        let wanted: Vec<NodeId> = staying.map(|(node, _)| *node).collect();
        for (position, node) in wanted.iter().enumerate() {
            let peer = |node: &NodeId| &self.table.rows[node].addresses.peer;
            if let Some(other) =
                wanted[..position].iter().find(|other| peer(other) == peer(node) && !peer(node).is_empty())
            {
                self.add_objection(
                    "address_in_use",
                    format!("nodes {other} and {node} have the same address, {}", peer(node)),
                );
            }
        }
        Ok(())
    }
}

/// Checks that an address is a host and a port, and can be shown on a terminal.
fn check(node: NodeId, address: &str) -> Result<(), Failure> {
    let is_host =
        |host: &str| !host.is_empty() && host.chars().all(|it| it.is_ascii_alphanumeric() || "-_.:[]%".contains(it));
    let is_valid =
        address.rsplit_once(':').is_some_and(|(host, port)| is_host(host) && matches!(port.parse::<u16>(), Ok(1..)));
    if is_valid && address.len() <= ADDRESS_BYTES_MAX {
        return Ok(());
    }
    let shown: String = address.chars().take(ADDRESS_BYTES_MAX).collect();
    let text = format!("invalid address {shown:?} for node {node}; expected a host and a port, such as 10.0.0.1:7189");
    Err(Failure::new(ErrorCode::MalformedPayload, text))
}

impl Cluster {
    /// Handles a request whose read index is confirmed. The response lists the objections if there are any or it is a dry run,
    /// and otherwise describes the cluster once the new table is applied.
    pub(crate) fn change_nodes(&mut self, engine: &mut Engine, query: u64, change: &NodeChange) {
        match self.draft(&engine.base, change) {
            Err(failure) => engine.base.reply(query, Err(failure)),
            Ok((Draft { objections, .. }, _)) if change.dry_run || !objections.is_empty() => {
                engine.base.reply(query, Ok(QueryResponse::Objections(objections)));
            }
            Ok((_, false)) => self.reply_with_cluster(&mut engine.base, query),
            Ok((draft, true)) => {
                let waiter = WaiterKind::Change { query, change: Box::new(Change::Nodes) };
                self.membership.propose_table(engine, draft.table, waiter);
                self.seen_shards.clone_from(&change.shards);

                if let NodeEdit::Keep { node } = change.edit {
                    for command in moves_back(&engine.base.state().placement, Seen(&change.shards), node) {
                        engine.writes.add_command(&Command::Placement(Box::new(command)), WaiterKind::Nobody);
                    }
                }
            }
        }
    }

    /// Returns the result of a request, and whether it differs from the current table.
    fn draft(&self, base: &Base, change: &NodeChange) -> Result<(Draft, bool), Failure> {
        if !base.is_ready() || self.transfers.is_transferring() || !self.membership.may_start_change(base) {
            // A call is retried after this error.
            let text = "another membership change is in progress; nothing was changed: retry shortly";
            return Err(Failure::new(ErrorCode::ReadOnlyDegraded, text));
        }
        let mut draft = first_table(base, &change.configured);
        let (before, mut sizes) = (draft.table.clone(), SizeRule::Any);
        match &change.edit {
            NodeEdit::Resize { add, remove, sizes: rule, are_voters } => {
                // With several shards, a node that replaces none is meant for the others.
                let has_replica = *are_voters
                    || base.state().placement.shards().len() < 2
                    || !remove.is_empty()
                    || are_needed_as_voters(&draft.table, add);

                remove.iter().try_for_each(|node| mark_leaving(base, &mut draft, *node))?;
                self.add_nodes(
                    base,
                    &mut draft,
                    add,
                    if has_replica { NodeStatus::Wanted } else { NodeStatus::Invited },
                )?;
                sizes = *rule;
            }
            NodeEdit::Invite(add) => self.add_nodes(base, &mut draft, add, NodeStatus::Invited)?,
            NodeEdit::Forget { node, sizes: rule } => {
                self.check_forgotten(base, &mut draft, *node)?;
                mark_leaving(base, &mut draft, *node)?;
                sizes = *rule;
            }
            NodeEdit::Keep { node } => cancel_removal(base, &mut draft, *node)?,
            NodeEdit::Address { node, addresses } => draft.readdress(*node, addresses)?,
        }
        let is_changed = draft.table != before;
        if is_changed {
            draft.check_addresses()?;
            draft.check_room(&base.state().placement);
        }
        let leaving = draft.table.with_status(NodeStatus::Leaving);
        let leaving: BTreeSet<_> = leaving.filter(|node| before.status(*node) != Some(NodeStatus::Leaving)).collect();
        if draft.objections.is_empty() {
            let has_new_nodes = draft.table.rows.iter().any(|(node, row)| {
                row.status == NodeStatus::Invited
                    || (row.status == NodeStatus::Wanted && role_of(base, *node).is_none())
            });
            draft.objections.extend(self.check_departure(base, Seen(&change.shards), &leaving, has_new_nodes).err());
        }
        if !draft.table.with_status(NodeStatus::Wanted).eq(before.with_status(NodeStatus::Wanted)) {
            self.check_voters(base, &mut draft, sizes);
        }
        Ok((draft, is_changed))
    }

    fn add_nodes(
        &self,
        base: &Base,
        draft: &mut Draft,
        nodes: &[(NodeId, NodeAddresses)],
        status: NodeStatus,
    ) -> Result<(), Failure> {
        for (node, addresses) in nodes {
            if let Some(failure) = self.readmissions.refusal_for_build(base.state(), *node) {
                return Err(failure);
            }
            draft.add(*node, addresses, status);
        }

        if draft.table.active().count() > NODES_MAX {
            draft.add_objection("too_many_nodes", format!("a cluster can have at most {NODES_MAX} nodes"));
        }
        base.check_apply_version(&Command::SetNodes(draft.table.clone()))
    }

    fn check_forgotten(&self, base: &Base, draft: &mut Draft, node: NodeId) -> Result<(), Failure> {
        if node == base.config.node_id {
            let text = format!("node {node} is the leader and cannot be forgotten: decommission it instead");
            return Err(Failure::new(ErrorCode::MalformedPayload, text));
        }

        let member = base.replica.members().life_of(node.get().into());
        if member.map_or_else(|| self.hears_host(base, node), |id| is_reachable(base, id)) {
            draft.add_objection("node_alive", format!("node {node} is running: decommission it instead"));
        }
        Ok(())
    }

    /// Checks the voters that the change would end with.
    fn check_voters(&self, base: &Base, draft: &mut Draft, sizes: SizeRule) {
        let wanted: Vec<NodeId> = draft.table.with_status(NodeStatus::Wanted).collect();
        let (count, voters) = (wanted.len(), base.replica.members().voters().len());
        // A new node is no risk, because the voters change only after it has caught up.
        let is_down = |node: &&NodeId| {
            let is_it = |peer: &PeerView| peer.node_id == **node && peer.state != PeerState::Current;
            role_of(base, **node) == Some(NodeRole::Voter) && self.peers(base).iter().any(is_it)
        };
        let down: Vec<String> = wanted.iter().filter(is_down).map(|node| format!("node {node}")).collect();
        if count == 0 {
            return draft.add_objection("no_receivers", "no node would be left".to_owned());
        }
        if count - down.len() <= count / 2 {
            let text = format!(
                "the cluster would lose its majority: {} of {count} nodes must be up to date, and these are down or \
                 behind: {}",
                count / 2 + 1,
                down.join(", ")
            );
            draft.add_objection("no_healthy_majority", text);
        }
        if count > PEERS_MAX || count + draft.table.with_status(NodeStatus::Leaving).count() > 2 * PEERS_MAX {
            draft.add_objection("too_many_voters", format!("a cluster can have at most {PEERS_MAX} nodes that vote"));
        } else if count < 3 && count < voters && sizes != SizeRule::Any {
            let text = format!("only {count} of {voters} nodes would be left, so any failure would stop the cluster");
            draft.add_objection("below_min_voters", text);
        } else if count.is_multiple_of(2) && sizes == SizeRule::Odd {
            let text = format!("{count} nodes would tolerate no more failures than {}", count - 1);
            draft.add_objection("even_voters", text);
        }
    }
}

/// The current table. Before the first change, that is the members at their configured addresses.
fn first_table(base: &Base, configured: &[(NodeId, NodeAddresses)]) -> Draft {
    let mut draft = Draft { table: NodeTable::clone(&base.state().nodes), objections: Vec::new() };
    if draft.table.is_in_use() {
        return draft;
    }
    for node in base.replica.members().ids().map(node_of) {
        let addresses = configured.iter().find(|(id, _)| *id == node).map(|(_, addresses)| addresses.clone());
        if addresses.is_none() {
            let text = format!(
                "node {node} has no address for other nodes: set peers, peer_secret and join = true in its \
                 configuration, and send it SIGHUP"
            );
            draft.add_objection("address_unknown", text);
        }
        let row = NodeRow::new(NodeStatus::Wanted, 0, addresses.unwrap_or_default());
        draft.table.rows.insert(node, row);
    }
    draft
}

fn mark_leaving(base: &Base, draft: &mut Draft, node: NodeId) -> Result<(), Failure> {
    let row = draft.row(node)?;
    if row.status.stays() {
        let member = base.replica.members().life_of(node.get().into());
        row.incarnation = member.map_or(row.incarnation, |id| peer_of(id).data_incarnation);
        row.had_no_replica = row.status == NodeStatus::NoReplica;
        row.status = NodeStatus::Leaving;
    }
    Ok(())
}

/// Cancels the removal of a node that is still a member.
fn cancel_removal(base: &Base, draft: &mut Draft, node: NodeId) -> Result<(), Failure> {
    let incarnation = draft.table.retired(node);
    let row = draft.row(node)?;
    match row.status {
        NodeStatus::Wanted | NodeStatus::Invited | NodeStatus::NoReplica => {}
        NodeStatus::Leaving if role_of(base, node).is_some() => {
            (row.status, row.incarnation) = (NodeStatus::Wanted, incarnation);
        }
        NodeStatus::Leaving if row.had_no_replica => (row.status, row.had_no_replica) = (NodeStatus::NoReplica, false),
        NodeStatus::Leaving if base.state().placement.shards_on(node).next().is_some() => {
            let text =
                format!("node {node} must finish leaving: keep it running with its data until its replicas have moved");
            draft.add_objection("replicas_moving", text);
        }
        NodeStatus::Leaving | NodeStatus::Removed => {
            let text = format!("node {node} was already removed: empty its data directory, and add it again");
            draft.add_objection("already_removed", text);
        }
    }
    Ok(())
}

/// Cancels the moves of a node's replicas whose successors do not vote yet.
fn moves_back(table: &Placement, seen: Seen, node: NodeId) -> Vec<PlacementCommand> {
    let moving = table.shards().iter().filter(|(_, row)| row.leaving.contains_key(&node));
    let back = moving.filter_map(|(shard, _)| {
        let successor = NodeId::new(*seen.get(*shard)?.joining.first()?);
        Some(PlacementCommand::MoveReplica(*shard, successor, node))
    });
    back.collect()
}
