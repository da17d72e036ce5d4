//! `Restored`: separates a restored cluster from the one that its data came from.
//!
//! The original went on after the backup, and its clients may still hold ids from that time. The counters therefore jump, so that
//! none of those ids names a new delivery, topic, group or ownership.
//!
//! With several shards, `Restore` precedes it, and `AddReplica` later lets each shard grow again.

use super::placement::{new_row, row_of};
use super::{end_member, instructions};
use crate::command::EndMember;
use crate::effect::Effect;
use crate::lineage::Lineage;
use crate::message_pack::pack;
use crate::nodes::NodeStatus;
use crate::outcome::{Outcome, Refusal};
use crate::placement::{Instruction, PlacementError};
use crate::restore::ABORT_REASON;
use crate::state::State;
use bytes::BytesMut;
use mortarmq_types::{DeliveryId, GroupId, NodeId, ShardId, TopicIncarnation};
use std::sync::Arc;

/// More ids than the original is likely to have assigned since.
const SKIPPED_IDS: u64 = 1 << 32;
/// A new shard receives the lineage in one command, which must fit into a batch.
const LINEAGE_BYTES_MAX: usize = 3 << 20;

pub(super) fn apply(state: &mut State, effects: &mut Vec<Effect>) -> Outcome {
    // The members in an image would escape this, so a restore must first end the moves.
    if let Err(error) = state.check_not_moving(|_| true) {
        return Outcome::Refused(error.into());
    }

    state.nodes = Arc::default();
    state.last_topic = TopicIncarnation::new(state.last_topic.get() + SKIPPED_IDS);
    disown_consumers(state, effects);
    Outcome::Done
}

/// Ends all sessions, and skips the ids that consumers may hold.
pub(super) fn disown_consumers(state: &mut State, effects: &mut Vec<Effect>) {
    state.last_delivery = DeliveryId::new(state.last_delivery.get() + SKIPPED_IDS);
    state.last_group_id = GroupId::new(state.last_group_id.get() + SKIPPED_IDS);
    for id in state.groups.keys().copied().collect::<Vec<_>>() {
        if let Some(assignment) = state.group_mut(id).and_then(|group| group.assignment.as_mut()) {
            assignment.last_ownership_epoch += SKIPPED_IDS;
        }
    }

    let members = state.groups.iter().flat_map(|(group, found)| found.members.keys().map(|member| (*group, *member)));
    for (group, member) in members.collect::<Vec<_>>() {
        end_member::apply(state, EndMember { group, member, lost: false }, effects);
    }
}

/// Gives a shard its only replica and the lineage of the new cluster. In shard 0, the table says the same of all others.
pub(super) fn rehome(state: &mut State, replica: (NodeId, u32), lineage: Lineage, effects: &mut Vec<Effect>) {
    instructions::inherit_lineage(state, lineage, effects);

    if state.is_sharded() && !state.placement.is_in_use() {
        let applied_placement = Arc::make_mut(&mut state.applied_placement);
        applied_placement.replicas = [replica].into();
        applied_placement.leaving.clear();
    }

    // Its steps name the nodes of the original cluster.
    if state.placement.plan().is_running {
        super::plan::stop(state, ABORT_REASON.to_owned());
    }

    let unfounded = new_row(state, [replica.0].into());
    for row in Arc::make_mut(&mut state.placement).shards.values_mut().skip(1) {
        if row.is_open {
            row.replicas = [replica].into();
            row.founder = Some(replica);
            row.leaving.clear();
            row.retired.clear();
            row.recovered_as = 0;
            row.awaits_restore = false;
        } else {
            row.clone_from(&unfounded);
        }
    }
}

pub(super) fn add_replica(state: &mut State, shard: ShardId, node: NodeId) -> Result<(), PlacementError> {
    if shard == ShardId::ZERO || state.nodes.status(node).is_some_and(|status| !status.stays()) {
        return Err(PlacementError::IneligibleNode(node));
    }

    let wanted = state.nodes.with_status(NodeStatus::Wanted).count();
    let row = row_of(state, shard)?;
    if row.lacks_replicas(wanted) && !row.replicas.contains_key(&node) {
        row.replicas.insert(node, 0);
        row.issue(Instruction::Replica(node, 0));
    }
    Ok(())
}

pub(super) fn check_lineage_size(state: &State) -> Result<(), Refusal> {
    let mut packed = BytesMut::new();
    pack(&mut packed, &*state.catalog.lineage);

    if packed.len() > LINEAGE_BYTES_MAX {
        return Err(Refusal::CatalogQuota {
            what: "bytes of restore history for a new shard",
            limit: LINEAGE_BYTES_MAX,
        });
    }
    Ok(())
}
