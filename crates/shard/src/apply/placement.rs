//! `Placement`: changes the placement table of shard 0.

use std::collections::BTreeSet;
use std::sync::Arc;

use mortarmq_types::{Mutant, NodeId, ShardId};

use super::{instructions, placement_moves, plan, recovery};
use crate::command::PlacementCommand;
use crate::defaults::{DefaultKey, DefaultsPatch};
use crate::effect::Effect;
use crate::names::check_topic_name_at;
use crate::outcome::{Outcome, Refusal};
use crate::placement::{ExchangeRow, Instruction, Permit, PlacementError, SHARDS_MAX, ShardRow, TopicRow};
use crate::state::State;

pub(super) fn apply(
    state: &mut State,
    command: PlacementCommand,
    effects: &mut Vec<Effect>,
) -> Result<Outcome, Refusal> {
    match command {
        PlacementCommand::AddShard(nodes) => add_shard(state, nodes)?,
        PlacementCommand::Register(shard, node, incarnation) => register(state, shard, node, incarnation)?,
        PlacementCommand::MoveReplica(shard, from, to) => move_replica(state, shard, from, to)?,
        PlacementCommand::BeginMove(request) => return placement_moves::begin(state, &request).map(Outcome::MoveBegun),
        PlacementCommand::CommitMove(id, family) => placement_moves::commit(state, id, &family)?,
        PlacementCommand::AbortMove(id, reason) => placement_moves::abort(state, id, reason)?,
        PlacementCommand::AddReplica(shard, node) => super::restored::add_replica(state, shard, node)?,
        PlacementCommand::Restore(node, incarnation, lineage) => {
            super::restored::rehome(state, (node, incarnation), lineage, effects)
        }
        PlacementCommand::Recover(shard, node) => recovery::abandon(state, shard, node)?,
        PlacementCommand::Rejoin(command) => recovery::rejoin(state, command, effects)?,
        PlacementCommand::Retire(shard, node, number) => retire(row_of(state, shard)?, node, number),
        PlacementCommand::Left(node) => _ = Arc::make_mut(&mut state.applied_placement).leaving.remove(&node),
        PlacementCommand::Plan(change) => plan::apply(state, change)?,
        PlacementCommand::Open(shard) => row_of(state, shard)?.is_open = true,
        PlacementCommand::Place(name, among) => place(state, name, &among)?,
        PlacementCommand::Confirm(shard, applied) => confirm(row_of(state, shard)?, applied),
        PlacementCommand::Forget(topics) => forget(state, &topics),
        PlacementCommand::ForgetExchanges(rows) => forget_exchanges(state, &rows),
        PlacementCommand::Follow(after, instructions) => instructions::follow(state, after, instructions, effects)?,
        PlacementCommand::Revoke(permits) => {
            permits.iter().for_each(|(name, id)| instructions::revoke(state, name, *id))
        }
    }
    Ok(Outcome::Done)
}

/// Passes a change of shard 0 on to the other shards.
pub(super) fn instruct_further_shards(state: &mut State, instruction: &Instruction) {
    if state.placement.is_in_use() {
        for row in Arc::make_mut(&mut state.placement).shards.values_mut().skip(1) {
            row.issue(instruction.clone());
        }
    }
}

pub(super) fn row_of(state: &mut State, shard: ShardId) -> Result<&mut ShardRow, PlacementError> {
    Arc::make_mut(&mut state.placement).shards.get_mut(&shard).ok_or(PlacementError::UnknownShard(shard))
}

fn add_shard(state: &mut State, nodes: BTreeSet<NodeId>) -> Result<(), Refusal> {
    if state.placement.used_ids() >= SHARDS_MAX {
        return Err(Refusal::CatalogQuota { what: "shards", limit: SHARDS_MAX });
    }

    super::restored::check_lineage_size(state)?;

    if !state.placement.is_in_use() {
        state.check_not_moving(|_| true)?;
        begin_table(state);
    }

    let row = new_row(state, nodes);
    let table = Arc::make_mut(&mut state.placement);
    table.shards.insert(ShardId::new(table.used_ids() as u32), row);
    Ok(())
}

/// The row of a shard that has yet to be founded.
pub(super) fn new_row(state: &State, nodes: BTreeSet<NodeId>) -> ShardRow {
    let lineage = Instruction::Lineage((*state.catalog.lineage).clone());
    ShardRow {
        replicas: nodes.into_iter().map(|node| (node, 0)).collect(),
        instructions: [lineage].into_iter().chain(all_defaults(state)).collect(),
        ..ShardRow::default()
    }
}

/// The instructions that give a shard the defaults of shard 0.
pub(super) fn all_defaults(state: &State) -> [Instruction; 2] {
    [
        Instruction::Limits(DefaultKey::OF_THE_SHARD.map(|key| state.defaults().get(key))),
        Instruction::Defaults(DefaultsPatch::of_settings(state.defaults())),
    ]
}

/// Enters shard 0 and its topics into the empty table.
fn begin_table(state: &mut State) {
    Arc::make_mut(&mut state.placement).shards.insert(ShardId::ZERO, ShardRow { is_open: true, ..ShardRow::default() });

    let sources = state.topics.iter().filter(|(_, topic)| !topic.holds_dead_letters());
    let sources: Vec<_> = sources.map(|(id, topic)| (*id, topic.name.clone())).collect();
    for (id, name) in sources {
        let dead_letters = state.dead_letters_of(id).unwrap_or_else(|| {
            let reserved = state.next_incarnation();
            state.dead_letter_ids.insert(id, reserved);
            reserved
        });

        let row = TopicRow { permit: Permit { name, id, dead_letters }, shard: ShardId::ZERO, since: 0 };
        Arc::make_mut(&mut state.placement).insert(row);
    }
}

fn register(state: &mut State, shard: ShardId, node: NodeId, incarnation: u32) -> Result<(), PlacementError> {
    let row = row_of(state, shard)?;
    if !row.replicas.contains_key(&node) {
        return Err(PlacementError::UnknownShard(shard));
    }
    if row.latest_incarnation(node) >= incarnation || row.awaits_restore {
        return Ok(());
    }

    row.replicas.insert(node, incarnation);
    if row.leaving.contains_key(&node) {
        return Ok(());
    }

    if row.founder.is_none_or(|(founder, _)| founder == node && Mutant::FoundedTwice.is_on()) {
        row.founder = Some((node, incarnation));
    }
    row.issue(Instruction::Replica(node, incarnation));
    Ok(())
}

pub(super) fn move_replica(state: &mut State, shard: ShardId, from: NodeId, to: NodeId) -> Result<(), PlacementError> {
    if state.nodes.status(to).is_some_and(|status| !status.stays()) {
        return Err(PlacementError::IneligibleNode(to));
    }

    let row = row_of(state, shard)?;
    if row.awaits_restore {
        return Err(PlacementError::AwaitsRestore(shard));
    }
    if !row.staying().any(|node| node == from) {
        return Err(PlacementError::UnknownShard(shard));
    }
    if row.staying().any(|node| node == to) {
        return Err(PlacementError::IneligibleNode(to));
    }

    // A replica that is leaving is not retired yet, so it has its data and can stay.
    row.leaving.remove(&to);
    let incarnation = *row.replicas.entry(to).or_default();
    row.issue(Instruction::Replica(to, incarnation));

    let number = row.issue(Instruction::Leave(from));
    row.leaving.insert(from, number);
    Ok(())
}

fn retire(row: &mut ShardRow, node: NodeId, number: u64) {
    if row.leaving.get(&node) == Some(&number) {
        row.retired.insert(node, row.latest_incarnation(node));
        row.leaving.remove(&node);
        row.replicas.remove(&node);
    }
}

fn place(state: &mut State, name: String, among: &[ShardId]) -> Result<(), Refusal> {
    check_topic_name_at(state.defaults().apply_version, &name).map_err(Refusal::Name)?;
    let table = &state.placement;
    if table.topic(&name).is_some() {
        return Ok(());
    }
    if let Some(row) = state.row_like(&name) {
        return Err(Refusal::NameCase { existing: row.permit.name.clone() });
    }

    let candidates = among
        .iter()
        .copied()
        .filter(|id| table.shards.get(id).is_some_and(|row| row.is_open && row.instructions.len() < UNCONFIRMED_MAX));
    let emptiest = candidates.min_by_key(|id| table.rank(*id, 0));
    let shard = emptiest.ok_or(PlacementError::NoShard)?;

    let permit = Permit { name, id: state.next_incarnation(), dead_letters: state.next_incarnation() };
    for id in [permit.id, permit.dead_letters] {
        assert_eq!(state.placement.topic_by_id(id), None, "placement, invariant 2: incarnation {id} is assigned twice");
    }

    let since = row_of(state, shard)?.issue(Instruction::Permit(permit.clone()));
    Arc::make_mut(&mut state.placement).insert(TopicRow { permit, shard, since });
    Ok(())
}

fn confirm(row: &mut ShardRow, applied: u64) {
    let count = applied.min(row.issued()).saturating_sub(row.confirmed);
    row.instructions.drain(..count as usize);
    row.confirmed += count;
    row.awaits_restore &= count == 0;
}

/// Removes the rows that are unchanged. A row that has changed since the controller saw it belongs to a topic that has moved, or to a
/// new topic.
fn forget(state: &mut State, rows: &[TopicRow]) {
    for row in rows {
        if state.placement.topic(&row.permit.name) == Some(row) {
            Arc::make_mut(&mut state.placement).remove(&row.permit.name);
        }
    }
}

fn forget_exchanges(state: &mut State, rows: &[(String, ExchangeRow)]) {
    for (name, row) in rows {
        if state.placement.exchange(name) == Some(*row) {
            Arc::make_mut(&mut state.placement).exchanges.remove(name);
        }
    }
}

/// A shard with this many unconfirmed instructions gets no further topics, which bounds the table while the shard is down.
const UNCONFIRMED_MAX: usize = 1024;
