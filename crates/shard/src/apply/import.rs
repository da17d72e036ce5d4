//! The target's steps of a move: imports the family piece by piece, and verifies the whole.

use std::sync::Arc;

use mortarmq_types::{MoveId, Partition};

use super::family::free;
use crate::command::{DraftPiece, Import, StatePiece};
use crate::effect::Effect;
use crate::family::{IMAGE_BYTES_MAX, IncomingFamily, Move, MoveError, Progress, ReceivedDraft};
use crate::outcome::Refusal;
use crate::state::State;

pub(super) fn store(state: &mut State, id: MoveId, import: Import, effects: &mut Vec<Effect>) -> Result<(), MoveError> {
    check(state, id, &import)?;

    // Recovery takes a stored commit index as proof that the journal has reached it.
    state.commit_index = state.commit_index.max(import.as_of);

    let Some(Move::Receiving(progress, incoming)) = state.moves.get_mut(&id) else { unreachable!("checked above") };
    let StatePiece { rows, ends_image, draft, .. } = import.state.unwrap_or_default();
    let ends_encoding = ends_image || draft.is_last;
    progress.pieces += 1;
    store_draft(progress, incoming, draft, effects);
    if !rows.is_empty() {
        progress.copied_bytes = progress.copied_bytes.saturating_add(rows.bytes());
        incoming.tables.add(rows);
        incoming.forget_decoded();
    }
    if !import.image.is_empty() {
        progress.image_bytes += import.image.len() as u64;
        incoming.parts.push(import.image);
        incoming.has_image = ends_image;
        incoming.forget_decoded();
    }
    if ends_encoding {
        effects.extend(incoming.take_background_work().map(|work| Effect::BackgroundWork(work.into())));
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

fn store_draft(progress: &mut Progress, incoming: &mut IncomingFamily, piece: DraftPiece, effects: &mut Vec<Effect>) {
    if piece.id != incoming.draft.id {
        if incoming.draft.is_whole {
            effects.push(free(Move::Receiving(progress.clone(), incoming.clone())));
        }
        progress.image_bytes = 0;
        incoming.parts.clear();
        incoming.has_image = false;
        *incoming.draft = ReceivedDraft::new(piece.id);
        incoming.forget_decoded();
    }
    if !piece.bytes.is_empty() {
        progress.copied_bytes = progress.copied_bytes.saturating_add(piece.bytes.len() as u64);
        incoming.draft.add(piece);
        incoming.forget_decoded();
    }
}

fn check(state: &State, id: MoveId, import: &Import) -> Result<(), MoveError> {
    let Some(Move::Receiving(progress, incoming)) = state.moves.get(&id) else { return Err(MoveError::WrongPhase) };

    let goes_back = import.chunks.iter().any(|chunk| chunk.first_seq < progress.cursor(chunk.key()).seq);
    let rows_follow = import.state.as_ref().is_none_or(|piece| incoming.tables.are_continued_by(&piece.rows));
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
pub(super) fn verify(state: &State, progress: &Progress, incoming: &IncomingFamily) -> Result<Arc<State>, Refusal> {
    let image = incoming.decoded()?;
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
    use crate::family::BackgroundWork;
    use std::assert_matches;

    #[test]
    fn replaced_draft_is_freed_off_the_event_loop() {
        let (mut progress, mut incoming, mut effects) = (Progress::default(), IncomingFamily::default(), Vec::new());
        for id in [1, 2] {
            store_draft(
                &mut progress,
                &mut incoming,
                DraftPiece { id, bytes: "D".into(), is_last: true },
                &mut effects,
            );
        }

        let [Effect::BackgroundWork(work)] = &effects[..] else { panic!("{effects:?}") };
        assert_matches!(&**work, BackgroundWork::Free(Move::Receiving(_, old)) if old.draft.id == 1, "{work:?}");
        assert_eq!((incoming.draft.id, incoming.draft.bytes()), (2, 1));
    }
}
