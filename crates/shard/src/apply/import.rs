//! The target's steps of a move: imports the family piece by piece, and verifies the whole.

use std::sync::Arc;

use mortarmq_types::{MoveId, Partition};

use super::family::free;
use crate::command::{DraftPiece, Import, StatePiece};
use crate::effect::Effect;
use crate::family::{Arrival, IMAGE_BYTES_MAX, Move, MoveError, Progress, ReceivedDraft};
use crate::outcome::Refusal;
use crate::state::State;

pub(super) fn store(state: &mut State, id: MoveId, import: Import, effects: &mut Vec<Effect>) -> Result<(), MoveError> {
    check(state, id, &import)?;

    // Recovery takes a stored commit index as proof that the journal has reached it.
    state.commit_index = state.commit_index.max(import.as_of);

    let Some(Move::Receiving(progress, arrival)) = state.moves.get_mut(&id) else { unreachable!("checked above") };
    let StatePiece { rows, ends_image, draft, .. } = import.state.unwrap_or_default();
    let ends_encoding = ends_image || draft.is_last;
    progress.pieces += 1;
    store_draft(progress, arrival, draft, effects);
    if !rows.is_empty() {
        progress.copied_bytes = progress.copied_bytes.saturating_add(rows.bytes());
        arrival.tables.add(rows);
        arrival.forget_decoded();
    }
    if !import.image.is_empty() {
        progress.image_bytes += import.image.len() as u64;
        arrival.parts.push(import.image);
        arrival.has_image = ends_image;
        arrival.forget_decoded();
    }
    if ends_encoding {
        effects.extend(arrival.take_chore().map(|chore| Effect::Chore(chore.into())));
    }

    for chunk in import.chunks {
        if !progress.has_topic(chunk.topic) {
            effects.push(Effect::Arriving(chunk.topic, id));
        }
        progress.copied_bytes = progress.copied_bytes.saturating_add(chunk.bytes());
        progress.cursors.insert(chunk.key(), chunk.end());
        effects.push(Effect::Import(Box::new(chunk)));
    }
    Ok(())
}

fn store_draft(progress: &mut Progress, arrival: &mut Arrival, piece: DraftPiece, effects: &mut Vec<Effect>) {
    if piece.id != arrival.draft.id {
        if arrival.draft.is_whole {
            effects.push(free(Move::Receiving(progress.clone(), arrival.clone())));
        }
        progress.image_bytes = 0;
        arrival.parts.clear();
        arrival.has_image = false;
        *arrival.draft = ReceivedDraft::new(piece.id);
        arrival.forget_decoded();
    }
    if !piece.bytes.is_empty() {
        progress.copied_bytes = progress.copied_bytes.saturating_add(piece.bytes.len() as u64);
        arrival.draft.add(piece);
        arrival.forget_decoded();
    }
}

fn check(state: &State, id: MoveId, import: &Import) -> Result<(), MoveError> {
    let Some(Move::Receiving(progress, arrival)) = state.moves.get(&id) else { return Err(MoveError::WrongPhase) };

    let goes_back = import.chunks.iter().any(|chunk| chunk.first_seq < progress.cursor(chunk.key()).seq);
    let rows_follow = import.state.as_ref().is_none_or(|piece| arrival.tables.are_continued_by(&piece.rows));
    if import.after != progress.pieces || goes_back || !rows_follow {
        return Err(MoveError::OutOfOrder);
    }

    let image_bytes = progress.image_bytes as usize + import.image.len();
    if image_bytes > IMAGE_BYTES_MAX && !state.copies_tables() {
        return Err(MoveError::TooLarge(image_bytes));
    }

    match import.chunks.iter().find(|chunk| !progress.has_topic(chunk.topic) && state.stores(chunk.topic)) {
        Some(chunk) => Err(MoveError::Conflict(format!("topic id {}", chunk.topic.to_hex()))),
        None => Ok(()),
    }
}

/// Returns the image if it can be adopted, and has all its messages.
pub(super) fn verify(state: &State, progress: &Progress, arrival: &Arrival) -> Result<Arc<State>, Refusal> {
    let image = arrival.decoded()?;
    state.check_adoptable(&image)?;

    for (id, topic) in &image.topics {
        let copied = (0..).map(|number| progress.cursor((*id, Partition::new(number))).seq);
        let is_whole = topic.partitions.iter().zip(copied).all(|(partition, end)| partition.last_seq.next() == end);

        if !is_whole || !progress.has_topic(*id) {
            return Err(MoveError::Invalid(format!("the copy of topic {:?} is incomplete", topic.name)).into());
        }
    }
    Ok(image)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::family::Chore;

    #[test]
    fn replaced_draft_is_freed_off_the_event_loop() {
        let (mut progress, mut arrival, mut effects) = (Progress::default(), Arrival::default(), Vec::new());
        for id in [1, 2] {
            store_draft(&mut progress, &mut arrival, DraftPiece { id, bytes: "D".into(), is_last: true }, &mut effects);
        }

        let [Effect::Chore(chore)] = &effects[..] else { panic!("{effects:?}") };
        assert!(matches!(&**chore, Chore::Free(Move::Receiving(_, old)) if old.draft.id == 1), "{chore:?}");
        assert_eq!((arrival.draft.id, arrival.draft.bytes()), (2, 1));
    }
}
