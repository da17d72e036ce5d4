//! `Family`: records ties, and takes the steps of a move.
//!
//! Neither shard ends a move by itself, however long it waits. Only a command does, so a family is never live in both.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use mortarmq_types::{MoveId, Mutant, PathId, ShardId, TopicIncarnation, mutant};

use super::{Shard, finish_batch};
use crate::command::{FamilyCommand, MoveStep};
use crate::effect::Effect;
use crate::family::{Entity, Family, IMAGE_BYTES_MAX, Image, MOVES_MAX, Move, MoveError};
use crate::outcome::{Outcome, Refusal};
use crate::state::path::ids::before_first;
use crate::state::{State, topic_of};

pub(super) fn apply(state: &mut State, command: FamilyCommand, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    match command {
        FamilyCommand::SetShardId(id) => set_shard_id(state, id)?,
        FamilyCommand::Tie(one, other) => {
            check_topics(state, &[one, other])?;
            state.ties.tie([one, other]);
        }
        FamilyCommand::Untie(topic) => {
            check_topics(state, &[topic])?;
            state.ties.untie(topic);
        }
        FamilyCommand::Move(id, step) => take_step(state, id, step, effects)?,
    }
    Ok(Outcome::Done)
}

fn set_shard_id(state: &mut State, id: ShardId) -> Result<(), MoveError> {
    if state.last_path != PathId::ZERO || state.last_topic != TopicIncarnation::ZERO {
        return Err(MoveError::NotNew);
    }

    state.last_path = before_first(id);
    Ok(())
}

fn check_topics(state: &State, topics: &[TopicIncarnation]) -> Result<(), Refusal> {
    if topics.iter().all(|id| state.topics.contains_key(id)) { Ok(()) } else { Err(Refusal::UnknownTopic) }
}

fn take_step(state: &mut State, id: MoveId, step: MoveStep, effects: &mut Vec<Effect>) -> Result<(), Refusal> {
    let next = match (state.moves.get(&id), step) {
        (None, MoveStep::Send(_) | MoveStep::Receive) if state.moves.len() >= MOVES_MAX => {
            return Err(Refusal::CatalogQuota { what: "open moves", limit: MOVES_MAX });
        }
        (None, MoveStep::Send(entity)) => {
            check_at_rest(state, &entity)?;
            Move::Sending(entity)
        }
        (None, MoveStep::Receive) => Move::Receiving,
        (Some(Move::Sending(first)), MoveStep::Export(family)) => {
            // The entity that opened the move may have been deleted since.
            if !family.0.contains(first) && state.entities().any(|entity| entity == *first) {
                return Err(MoveError::FamilyChanged.into());
            }
            Move::Exported(export(state, &family, effects)?)
        }
        (None, MoveStep::Export(family)) if Mutant::LateExport.is_on() => {
            Move::Exported(export(state, &family, effects)?)
        }
        (Some(Move::Receiving), MoveStep::Prepare(bytes)) => Move::Prepared(prepare(state, &bytes)?),
        (Some(Move::Exported(_) | Move::Prepared(_)), MoveStep::Adopt) => {
            adopt(state, id);
            return Ok(());
        }
        (Some(_), MoveStep::Close) => {
            state.moves.remove(&id);
            return Ok(());
        }
        _ => return Err(MoveError::WrongPhase.into()),
    };

    state.moves.insert(id, next);
    Ok(())
}

/// Checks that an entity exists, and that no open move sends its family.
fn check_at_rest(state: &State, entity: &Entity) -> Result<(), Refusal> {
    let Family(family) = state.family_of(entity).ok_or(Refusal::UnknownTopic)?;
    let is_moving = state.moves.values().any(|found| matches!(found, Move::Sending(other) if family.contains(other)));
    if is_moving { Err(MoveError::Moving.into()) } else { Ok(()) }
}

/// Takes a family out of the live state. Its quotas and names stay reserved, in case the move aborts.
fn export(state: &mut State, copied: &Family, effects: &mut Vec<Effect>) -> Result<Image, MoveError> {
    let mut family = copied.0.first().and_then(|first| state.family_of(first));
    mutant!(ExportSplitsFamily, family = Some(copied.clone()));
    if family.as_ref() != Some(copied) {
        return Err(MoveError::FamilyChanged);
    }

    finish_batch(state, effects);
    let image = Shard::of(state.extract(copied));
    let mut bytes = BytesMut::new();
    image.snapshot().encode(&mut bytes);
    if bytes.len() > IMAGE_BYTES_MAX {
        return Err(MoveError::TooLarge(bytes.len()));
    }

    // The source decodes what the target will, so that both hold the same state.
    let image = Image::decode(bytes.freeze())?;
    state.remove_family(copied);
    Ok(image)
}

fn prepare(state: &mut State, bytes: &Bytes) -> Result<Image, Refusal> {
    let image = Image::decode(bytes.clone())?;
    state.check_adoptable(&image.state)?;

    // No topic that is created from here on can get an id of the image.
    state.last_topic = state.last_topic.max(image.state.last_topic);
    Ok(image)
}

/// Makes an image live, with the move's number as the placement version of its topics. Their clocks continue from the export.
fn adopt(state: &mut State, id: MoveId) {
    let found = state.moves.remove(&id).expect("looked up by the caller");
    let image = Arc::clone(&found.image().expect("the caller has checked the phase").state);
    let last_delivery = state.last_delivery;

    state.absorb(&image);
    mutant!(AdoptKeepsCounters, state.last_delivery = last_delivery);
    mutant!(
        AbortKeepsVersion,
        if matches!(found, Move::Exported(_)) {
            return;
        }
    );

    for topic in image.topics.keys() {
        topic_of(&mut state.topics, *topic).expect("absorbed above").placement_version = id;
    }
}
