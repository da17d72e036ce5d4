//! `Recover` and `Rejoin`: continue a shard that has lost its majority for good, from one restored replica.

use std::sync::Arc;

use mortarmq_types::{NodeId, ShardId};

use super::placement::{all_defaults, row_of};
use super::restored::{disown_consumers, rehome};
use super::{placement_moves, plan};
use crate::command::Rejoin;
use crate::effect::Effect;
use crate::lineage::{Rewind, SKIPPED_IDS_MAX};
use crate::outcome::Refusal;
use crate::placement::{AppliedPlacement, Instruction, PlacementError, ShardRow};
use crate::rule::Rule;
use crate::state::State;
use crate::state::group::ids::before_first;

/// In shard 0: gives up a shard's replicas and pending instructions. The restore compares its data with the rows instead.
pub(super) fn abandon(state: &mut State, shard: ShardId, node: NodeId) -> Result<(), PlacementError> {
    let unknown = || PlacementError::UnknownShard(shard);
    let row = state.placement.shards.get(&shard).filter(|_| shard != ShardId::ZERO).ok_or_else(unknown)?;
    if row.awaits_restore && row.replicas.contains_key(&node) {
        return Ok(());
    }

    let highest = row.replicas.values().chain(row.retired.values()).copied().fold(row.recovered_as, u32::max);
    let incarnation = highest.checked_add(1).ok_or_else(unknown)?;
    stop_moves(state, shard)?;

    // The restore may read a table from before the key.
    let key = state.catalog.lineage.id_key().map(Instruction::IdKey);
    let instructions = all_defaults(state).into_iter().chain(key).collect();
    let row = row_of(state, shard)?;
    *row = ShardRow {
        replicas: [(node, incarnation)].into(),
        founder: Some((node, incarnation)),
        is_open: row.is_open,
        confirmed: row.issued(),
        instructions,
        recoveries: row.recoveries.saturating_add(1),
        recovered_as: incarnation,
        awaits_restore: true,
        ..ShardRow::default()
    };
    Ok(())
}

fn stop_moves(state: &mut State, shard: ShardId) -> Result<(), PlacementError> {
    let reason = format!("shard {shard} is being recovered");
    if state.placement.plan().is_running {
        plan::stop(state, reason.clone());
    }

    let moves = state.placement.undecided().filter(|(_, row)| row.from == shard || row.to == shard);
    for id in moves.map(|(id, _)| id).collect::<Vec<_>>() {
        placement_moves::abort(state, id, reason.clone())?;
    }
    Ok(())
}

/// In the restored shard: continues after the instructions that the table has given up.
pub(super) fn rejoin(state: &mut State, command: Rejoin, effects: &mut Vec<Effect>) -> Result<(), Refusal> {
    if state.placement.is_in_use() {
        return Err(PlacementError::UnknownShard(ShardId::ZERO).into());
    }
    state.check_not_moving(|_| true)?;

    state.applied_placement = Arc::new(AppliedPlacement { applied: command.applied, ..AppliedPlacement::default() });
    rehome(state, command.replica, command.lineage, effects);

    // Groups of the lost replicas may live on in other shards.
    let first_group = before_first(state.shard_id()).plus(u64::from(command.recovery) * GROUP_IDS_PER_RECOVERY);
    state.last_group_id = state.last_group_id.max(first_group);
    state.last_delivery = state.last_delivery.plus(command.random % SKIPPED_IDS_MAX);
    disown_consumers(state, effects);

    if state.has(Rule::RecoveryRecordsRewinds) {
        record_rewinds(state, (command.random >> 32) as u32 | 1);
    }
    Ok(())
}

/// Keeps the job ids of the messages that the lost replicas stored from naming new messages.
fn record_rewinds(state: &mut State, salt: u32) {
    for id in state.topics.keys().copied().collect::<Vec<_>>() {
        let last_seqs = state.topics[&id].partitions.iter().map(|partition| partition.last_seq).collect();
        state.relist(id, |listing| listing.rewinds.push(Rewind { salt, last_seqs }));
    }
}

const GROUP_IDS_PER_RECOVERY: u64 = 1 << 38;
