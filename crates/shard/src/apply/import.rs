//! The target's steps of a move: imports the family piece by piece, and verifies the whole.

use bytes::Bytes;
use mortarmq_types::{MoveId, Partition};

use crate::command::Import;
use crate::effect::Effect;
use crate::family::{IMAGE_BYTES_MAX, Image, Move, MoveError, Progress};
use crate::outcome::Refusal;
use crate::state::State;

pub(super) fn store(state: &mut State, id: MoveId, import: Import, effects: &mut Vec<Effect>) -> Result<(), MoveError> {
    check(state, id, &import)?;

    // Recovery takes a stored commit index as proof that the journal has reached it.
    state.commit_index = state.commit_index.max(import.as_of);

    let Some(Move::Receiving(progress, image)) = state.moves.get_mut(&id) else { unreachable!("checked above") };
    progress.pieces += 1;
    if !import.image.is_empty() {
        progress.image_bytes += import.image.len() as u64;
        image.push(import.image);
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

fn check(state: &State, id: MoveId, import: &Import) -> Result<(), MoveError> {
    let Some(Move::Receiving(progress, _)) = state.moves.get(&id) else { return Err(MoveError::WrongPhase) };

    let goes_back = import.chunks.iter().any(|chunk| chunk.first_seq < progress.cursor(chunk.key()).seq);
    if import.after != progress.pieces || goes_back {
        return Err(MoveError::OutOfOrder);
    }

    let image_bytes = progress.image_bytes as usize + import.image.len();
    if image_bytes > IMAGE_BYTES_MAX {
        return Err(MoveError::TooLarge(image_bytes));
    }

    match import.chunks.iter().find(|chunk| !progress.has_topic(chunk.topic) && state.stores(chunk.topic)) {
        Some(chunk) => Err(MoveError::Conflict(format!("topic id {}", chunk.topic.to_hex()))),
        None => Ok(()),
    }
}

/// Returns the image if it can be adopted, and has all its messages.
pub(super) fn verify(state: &State, progress: &Progress, parts: &[Bytes]) -> Result<Image, Refusal> {
    let image = Image::decode(parts.concat().into())?;
    state.check_adoptable(&image.state)?;

    for (id, topic) in &image.state.topics {
        let copied = (0..).map(|number| progress.cursor((*id, Partition::new(number))).seq);
        let is_whole = topic.partitions.iter().zip(copied).all(|(partition, end)| partition.last_seq.next() == end);

        if !is_whole || !progress.has_topic(*id) {
            return Err(MoveError::Invalid(format!("the copy of topic {:?} is incomplete", topic.name)).into());
        }
    }
    Ok(image)
}
