//! Begins and decides the moves of the placement table. The source and the target learn of both steps through instructions.

use std::collections::BTreeMap;
use std::sync::Arc;

use mortarmq_types::{MoveId, Mutant, ShardId};

use crate::exchange::ExchangeError;
use crate::family::{Entity, Family, Key, MOVES_MAX, MoveError};
use crate::outcome::Refusal;
use crate::placement::{
    Decision, ExchangeRow, Instruction, MoveRow, MoveTarget, NewMove, Placement, PlacementError, TopicRow,
};
use crate::state::State;

pub(super) fn begin(state: &mut State, request: &NewMove) -> Result<MoveId, Refusal> {
    let (entity, name) = resolve(state, &request.key)?;
    let (to, beside) = match &request.to {
        MoveTarget::Shard(shard) => (*shard, None),
        MoveTarget::Beside(key) => (state.placement.shard_for(key), Some(resolve(state, key)?.0)),
    };
    let from = state.placement.shard_for(&request.key);
    let mut row = MoveRow { entity, name, beside, from, to, decision: None, instructions: BTreeMap::new() };
    check(&state.placement, &row)?;

    let table = Arc::make_mut(&mut state.placement);
    let id = MoveId::new(table.moves.last_key_value().map_or(1, |(last, _)| last.get() + 1));
    forget_oldest(table);

    if request.unties
        && let Some(topic) = table.topic_by_key(&request.key)
    {
        for id in [topic.permit.id, topic.permit.dead_letters] {
            issue(table, &mut row, from, Instruction::Untie(id));
        }
    }

    if from == to {
        finish(table, &mut row);
    } else {
        let send = Instruction::Send(id, row.entity.clone());
        issue(table, &mut row, from, send);
        issue(table, &mut row, to, Instruction::Receive(id));
    }
    table.moves.insert(id, row);
    Ok(id)
}

/// Routes the family to the target. Requests then wait for the adoption, as requests for a new topic do for its permit.
pub(super) fn commit(state: &mut State, id: MoveId, family: &Family) -> Result<(), PlacementError> {
    let table = Arc::make_mut(&mut state.placement);
    let mut row = table.moves.get(&id).ok_or(PlacementError::UnknownMove(id))?.clone();
    if row.decision.is_some() && !Mutant::LateResultReroutes.is_on() {
        return Ok(());
    }

    let MoveRow { from, to: shard, .. } = row;
    let since = issue(table, &mut row, shard, Instruction::Adopt(id));
    issue(table, &mut row, from, Instruction::Close(id));
    finish(table, &mut row);
    table.moves.insert(id, row);

    for topic in family.topics() {
        if let Some(old) = table.topic_by_id(topic) {
            table.insert(TopicRow { permit: old.permit.clone(), shard, since });
        }
    }
    for name in family.exchanges() {
        if shard == ShardId::ZERO {
            table.exchanges.remove(&**name);
        } else {
            table.exchanges.insert(name.to_string(), ExchangeRow { shard, since });
        }
    }
    Ok(())
}

pub(super) fn abort(state: &mut State, id: MoveId, reason: String) -> Result<(), PlacementError> {
    let table = Arc::make_mut(&mut state.placement);
    let mut row = table.moves.get(&id).ok_or(PlacementError::UnknownMove(id))?.clone();
    match row.decision {
        Some(Decision::Done) => return Err(PlacementError::Done(id)),
        Some(Decision::Aborted(_)) => return Ok(()),
        None => row.decision = Some(Decision::Aborted(reason)),
    }

    let MoveRow { from, to, .. } = row;
    issue(table, &mut row, from, Instruction::Adopt(id));
    issue(table, &mut row, to, Instruction::Close(id));
    table.moves.insert(id, row);
    Ok(())
}

/// The entity that a key belongs to in any shard, and its name.
fn resolve(state: &State, key: &Key) -> Result<(Entity, String), Refusal> {
    let Key::Exchange(name) = key else {
        let permit = &state.placement.topic_by_key(key).ok_or(Refusal::UnknownTopic)?.permit;
        return Ok((Entity::Topic(permit.id), permit.name.clone()));
    };

    if state.placement.exchange(name).is_none() && state.entity_of(key).is_none() && !state.is_paused(key) {
        return Err(ExchangeError::Unknown { name: name.clone() }.into());
    }
    Ok((Entity::Exchange(name.as_str().into()), name.clone()))
}

fn check(table: &Placement, new: &MoveRow) -> Result<(), Refusal> {
    let is_closing = table.plan.removes(new.to) && new.beside.is_none();
    if !table.shards.get(&new.to).ok_or(PlacementError::UnknownShard(new.to))?.is_open || is_closing {
        return Err(PlacementError::NotOpen(new.to).into());
    }

    // Two families that move toward each other would only swap their shards.
    if table.undecided().any(|(_, running)| depends_on(running, new) || depends_on(new, running)) {
        return Err(MoveError::Moving.into());
    }

    let open = open_moves(table, new.from).max(open_moves(table, new.to));
    let unfinished = table.moves.values().filter(|row| !table.is_finished(row)).count();
    if open >= MOVES_MAX || unfinished >= UNFINISHED_MAX {
        return Err(MoveError::TooMany.into());
    }
    Ok(())
}

/// Whether `other` moves the entity that `one` moves or is to join.
fn depends_on(one: &MoveRow, other: &MoveRow) -> bool {
    one.entity == other.entity || one.beside.as_ref() == Some(&other.entity)
}

/// The number of undecided moves from or to a shard.
fn open_moves(table: &Placement, shard: ShardId) -> usize {
    table.undecided().filter(|(_, row)| row.from == shard || row.to == shard).count()
}

fn finish(table: &mut Placement, row: &mut MoveRow) {
    row.decision = Some(Decision::Done);
    if let (Entity::Topic(one), Some(Entity::Topic(other))) = (&row.entity, &row.beside) {
        let tie = Instruction::Tie(*one, *other);
        issue(table, row, row.to, tie);
    }
}

fn issue(table: &mut Placement, row: &mut MoveRow, shard: ShardId, instruction: Instruction) -> u64 {
    let number = table.shards.get_mut(&shard).expect("the shards of a move exist").issue(instruction);
    row.instructions.insert(shard, number);
    number
}

fn forget_oldest(table: &mut Placement) {
    let finished = table.moves.iter().rev().filter(|(_, row)| table.is_finished(row));
    for id in finished.skip(FINISHED_KEPT).map(|(id, _)| *id).collect::<Vec<_>>() {
        table.moves.remove(&id);
    }
}

/// The finished moves whose results an operator can still look up.
const FINISHED_KEPT: usize = 64;
/// The most unfinished moves, which bounds the table while shards are down.
const UNFINISHED_MAX: usize = 1024;
