//! `Family`: records ties, and takes the steps of a move.
//!
//! Neither shard ends a move by itself, however long it waits. Only a command does, so a family is never live in both.

use std::sync::Arc;

use mortarmq_types::{ClusterTime, GroupId, MoveId, Mutant, Partition, ShardId, TopicIncarnation, mutant};

use super::{finish_batch, import, trim};
use crate::command::{FamilyCommand, MoveStep};
use crate::effect::Effect;
use crate::family::{
    BackgroundWork, Entity, Family, IMAGE_BYTES_MAX, Image, IncomingFamily, MOVES_MAX, Move, MoveError, Progress,
    ReceivedDraft, Tables,
};
use crate::outcome::{Outcome, Refusal};
use crate::snapshot;
use crate::state::State;
use crate::state::group::ids::before_first;

pub(super) fn apply(state: &mut State, command: FamilyCommand, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    match command {
        FamilyCommand::SetShardId(id) => set_shard_id(state, id)?,
        FamilyCommand::Tie(one, other) => {
            check_topics(state, &[one, other])?;
            state.ties.tie([one, other]);
        }
        FamilyCommand::Untie(topic) => {
            check_topics(state, &[topic])?;
            if state.relatives(topic).next().is_some() {
                return Err(MoveError::HasRelatives.into());
            }
            state.ties.untie(topic);
        }
        FamilyCommand::Move(id, step) => {
            let before = state.position();
            take_step(state, id, step, effects)?;

            if state.position() != before {
                effects.push(Effect::Jumped(before.commit_index, state.position()));
            }
        }
    }
    Ok(Outcome::Done)
}

fn set_shard_id(state: &mut State, id: ShardId) -> Result<(), MoveError> {
    if state.last_group_id != GroupId::ZERO || state.last_topic != TopicIncarnation::ZERO {
        return Err(MoveError::NotNew);
    }

    state.last_group_id = before_first(id);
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
        (None, MoveStep::Receive) => Move::Receiving(Progress::default(), IncomingFamily::default()),
        (Some(Move::Sending(first)), MoveStep::Export(family)) => {
            // The entity that opened the move may have been deleted since.
            if !family.0.contains(first) && state.entity_of(&first.clone().into()).is_some() {
                return Err(MoveError::FamilyChanged.into());
            }
            Move::Exported(export(state, &family, effects)?)
        }
        (None, MoveStep::Export(family)) if Mutant::LateExport.is_on() => {
            Move::Exported(export(state, &family, effects)?)
        }
        (None, MoveStep::Import(piece)) if Mutant::OldImport.is_on() => {
            effects.extend(piece.chunks.into_iter().map(|chunk| Effect::Import(chunk.into())));
            return Ok(());
        }
        (_, MoveStep::Import(piece)) => return Ok(import::store(state, id, piece, effects)?),
        (Some(Move::Receiving(progress, incoming)), MoveStep::Prepare) => {
            let image = hold(state, import::verify(state, progress, incoming)?);
            let have_left = progress.topics().into_iter().filter(|topic| !image.state.topics.contains_key(topic));
            effects.extend(have_left.map(Effect::TopicDeleted));

            // No topic that is created from here on can get an id of the image.
            state.last_topic = state.last_topic.max(image.state.last_topic);
            Move::Prepared(image)
        }
        (Some(Move::Exported(image) | Move::Prepared(image)), MoveStep::Adopt) => {
            let image = image.clone();
            set_phase(state, id, None);
            adopt(state, image, effects);
            return Ok(());
        }
        (Some(Move::Sending(_)), MoveStep::Adopt | MoveStep::Close) => {
            set_phase(state, id, None);
            return Ok(());
        }
        (Some(found), MoveStep::Close) => {
            effects.extend(found.stored_topics().into_iter().map(Effect::TopicDeleted));
            effects.extend(set_phase(state, id, None).map(free));
            return Ok(());
        }
        _ => return Err(MoveError::WrongPhase.into()),
    };

    effects.extend(set_phase(state, id, Some(next)).filter(|past| matches!(past, Move::Receiving(..))).map(free));
    Ok(())
}

pub(super) fn free(phase: Move) -> Effect {
    Effect::BackgroundWork(BackgroundWork::Free(phase).into())
}

/// Returns the previous phase.
fn set_phase(state: &mut State, id: MoveId, phase: Option<Move>) -> Option<Move> {
    let previous = match phase {
        Some(phase) => state.moves.insert(id, phase),
        None => state.moves.remove(&id),
    };
    state.list_exports();
    previous
}

/// The image of a family that this shard gets now.
fn hold(state: &State, family: Arc<State>) -> Image {
    Image { state: family, since: if state.copies_tables() { state.time } else { ClusterTime::ZERO } }
}

/// Checks that an entity exists, and that no open move sends its family.
fn check_at_rest(state: &State, entity: &Entity) -> Result<(), Refusal> {
    let family = state.family_of(entity).ok_or(Refusal::UnknownTopic)?;
    if state.is_sending(&family) { Err(MoveError::Moving.into()) } else { Ok(()) }
}

/// Takes a family out of the live state. Its quotas and names stay reserved, in case the move aborts.
fn export(state: &mut State, copied: &Family, effects: &mut Vec<Effect>) -> Result<Image, MoveError> {
    let mut family = copied.0.first().and_then(|first| state.family_of(first));
    mutant!(ExportSplitsFamily, family = Some(copied.clone()));
    if family.as_ref() != Some(copied) {
        return Err(MoveError::FamilyChanged);
    }

    finish_batch(state, effects);
    let mut image = hold(state, Arc::new(state.extract(copied)));
    if !state.copies_tables() {
        let bytes = image.encoded();
        if bytes.len() > IMAGE_BYTES_MAX {
            return Err(MoveError::TooLarge(bytes.len()));
        }
        image.state = snapshot::image::decode(bytes, Tables::default(), &ReceivedDraft::default())?;
    }

    state.remove_family(copied);
    effects.push(Effect::Exported(Arc::clone(&image.state)));
    Ok(image)
}

/// Makes an image live.
fn adopt(state: &mut State, image: Image, effects: &mut Vec<Effect>) {
    let last_delivery = state.last_delivery;
    state.absorb(&image);
    mutant!(AdoptKeepsCounters, state.last_delivery = last_delivery);

    // A group's indexes would be copied at its first change, if the image still shared them.
    let topics: Vec<_> = image.state.topics.keys().copied().collect();
    let apply_version = image.state.defaults().apply_version;
    drop(image);

    // Retention went on during the copy.
    for id in &topics {
        for number in 0..state.topics[id].partitions.len() {
            trim::let_go(state, *id, Partition::from_index(number), effects);
        }
    }
    effects.push(Effect::Adopted(topics.clone()));

    // The family may have left its shard before an upgrade was finished.
    for id in topics {
        super::raise_apply_version::upgrade_topic(state, id, apply_version, effects);
        super::set_id_key::seal(state, id);
    }
}
