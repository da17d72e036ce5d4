//! A shard's side of the placement table: applies each instruction once and in order, and creates topics only with a permit.

use std::sync::Arc;

use mortarmq_types::{MoveId, Mutant, ShardId, TopicIncarnation};

use super::{change_defaults, family, set_id_key};
use crate::command::{FamilyCommand, MoveStep};
use crate::defaults::{DefaultKey, DefaultsPatch};
use crate::effect::Effect;
use crate::lineage::Lineage;
use crate::outcome::Refusal;
use crate::placement::{Instruction, Permit, PlacementError, TopicRow, key_of};
use crate::state::State;

pub(super) fn follow(
    state: &mut State,
    after: u64,
    instructions: Vec<Instruction>,
    effects: &mut Vec<Effect>,
) -> Result<(), PlacementError> {
    let repeated = state.applied_placement.applied.checked_sub(after).ok_or(PlacementError::Gap)?;

    for (index, instruction) in (0..).zip(instructions) {
        if index >= repeated {
            Arc::make_mut(&mut state.applied_placement).applied += 1;
        } else if !Mutant::InstructionTwice.is_on() {
            continue;
        }

        match instruction {
            Instruction::Lineage(lineage) => inherit_lineage(state, lineage, effects),
            Instruction::Limits(values) => {
                let values = DefaultKey::OF_THE_SHARD.into_iter().zip(values).collect();
                change_defaults::change(state, &DefaultsPatch { values }, effects);
            }
            Instruction::Defaults(patch) => change_defaults::change(state, &patch, effects),
            Instruction::Replica(node, incarnation) => {
                let applied_placement = Arc::make_mut(&mut state.applied_placement);
                applied_placement.leaving.remove(&node);
                applied_placement.replicas.insert(node, incarnation);
            }
            Instruction::Leave(node) => {
                let applied_placement = Arc::make_mut(&mut state.applied_placement);
                applied_placement.replicas.remove(&node);
                applied_placement.leaving.insert(node);
            }
            Instruction::Permit(permit) => add_permit(state, permit),
            Instruction::Tie(one, other) => apply_unreported(state, FamilyCommand::Tie(one, other), effects),
            Instruction::Untie(topic) => apply_unreported(state, FamilyCommand::Untie(topic), effects),
            Instruction::Send(id, entity) => {
                apply_unreported(state, FamilyCommand::Move(id, MoveStep::Send(entity)), effects)
            }
            Instruction::Receive(id) => apply_unreported(state, FamilyCommand::Move(id, MoveStep::Receive), effects),
            Instruction::Adopt(id) => end_move(state, id, MoveStep::Adopt, effects),
            Instruction::Close(id) => end_move(state, id, MoveStep::Close, effects),
            Instruction::IdKey(key) => _ = set_id_key::apply(state, key),
        }
    }
    Ok(())
}

/// Applies a command and discards its result, because an instruction has none. A move that a shard cannot open aborts at its next step.
fn apply_unreported(state: &mut State, command: FamilyCommand, effects: &mut Vec<Effect>) {
    _ = family::apply(state, command, effects);
}

fn end_move(state: &mut State, id: MoveId, step: MoveStep, effects: &mut Vec<Effect>) {
    let applied_placement = Arc::make_mut(&mut state.applied_placement);
    applied_placement.last_move_end = applied_placement.applied;
    apply_unreported(state, FamilyCommand::Move(id, step), effects);
}

pub(super) fn revoke(state: &mut State, name: &str, id: TopicIncarnation) {
    if state.applied_placement.permit(name).is_some_and(|permit| permit.id == id) {
        Arc::make_mut(&mut state.applied_placement).permits.remove(&key_of(name));
    }
}

/// Checks that the shard may create a topic that it does not have.
pub(super) fn check_permit(state: &State, name: &str) -> Result<(), Refusal> {
    match state.applied_placement.permit(name) {
        Some(permit) if permit.name != name => Err(Refusal::NameCase { existing: permit.name.clone() }),
        None if state.is_sharded() => Err(PlacementError::NoPermit.into()),
        Some(_) | None => Ok(()),
    }
}

/// The incarnation of a topic that is being created. Uses up the topic's permit, if there is one.
pub(super) fn take_incarnation(state: &mut State, name: &str) -> TopicIncarnation {
    let Some(&Permit { id, dead_letters, .. }) = state.applied_placement.permit(name) else {
        assert!(!state.is_sharded(), "placement, invariant 1: topic {name:?} is created without a permit");
        return state.next_incarnation();
    };

    revoke(state, name, id);
    state.dead_letter_ids.insert(id, dead_letters);
    id
}

/// Stores a permit, unless the shard may have seen its incarnations. The table issues no such permit, but any command must apply (P11).
fn add_permit(state: &mut State, permit: Permit) {
    let is_new = if state.placement.is_in_use() {
        let expected =
            TopicRow { permit: permit.clone(), shard: ShardId::ZERO, since: state.applied_placement.applied };
        state.placement.topic(&permit.name) == Some(&expected)
    } else {
        // A family that arrives can have later incarnations than a permit that was issued before.
        permit.id > state.last_topic || [permit.id, permit.dead_letters].iter().all(|id| state.is_unused(*id))
    };
    if !is_new {
        return;
    }

    state.last_topic = state.last_topic.max(permit.dead_letters);
    Arc::make_mut(&mut state.applied_placement).permits.insert(key_of(&permit.name), permit);
}

/// Sets the lineage, and raises the counters so that all further numbers belong to its newest cluster.
pub(super) fn inherit_lineage(state: &mut State, lineage: Lineage, effects: &mut Vec<Effect>) {
    let before = state.commit_index;
    for generation in &lineage.0 {
        state.commit_index = state.commit_index.max(generation.commit_index);
        state.last_delivery = state.last_delivery.max(generation.last_delivery);
        state.last_topic = state.last_topic.max(generation.last_topic);
    }
    if let [_, .., restored] = &lineage.0[..] {
        state.last_delivery = state.last_delivery.max(restored.skip_deliveries());
    }

    if state.commit_index != before {
        effects.push(Effect::Jumped(before, state.position()));
    }
    Arc::make_mut(&mut state.catalog).lineage = Arc::new(lineage);
    set_id_key::seal_all(state);
}
