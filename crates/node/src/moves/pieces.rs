//! What the next piece of a copy holds, given what its target has.

use bytes::Bytes;
use mortarmq_calls::Failure;
use mortarmq_calls::refusal::cannot_move;
use mortarmq_shard::State;
use mortarmq_shard::command::{Chunk, DraftPiece, Rows};
use mortarmq_shard::family::{Arrived, Draft, Family, IMAGE_BYTES_MAX, Image, MoveError, Progress, Tables};
use mortarmq_types::Partition;

use crate::base::Base;

/// A piece's bytes of the draft, or else of the image.
#[derive(Default)]
pub(super) struct Encoded {
    pub(super) draft: DraftPiece,
    pub(super) image: Bytes,
    /// The size of the rest. While a part of the draft is left, it exceeds a piece, so that the pause does not begin.
    pub(super) later_bytes: u64,
}

impl Encoded {
    /// Another thread must have encoded the draft and the image.
    pub(super) fn after(progress: &Progress, draft: &Draft, image: Option<&Image>, max_bytes: u64) -> Self {
        let Arrived { draft_id, draft_bytes, has_image, .. } = *progress.arrived;
        if has_image {
            return Self { draft: DraftPiece { id: draft_id, ..DraftPiece::default() }, ..Self::default() };
        }

        let (id, encoded) = draft.encoded();
        let (draft_start, image_start) = if id == draft_id { (draft_bytes, progress.image_bytes) } else { (0, 0) };
        let (bytes, rest) = cut(encoded, draft_start, max_bytes);
        if !bytes.is_empty() {
            // The image of a paused family is yet to come.
            let later_bytes = if rest == 0 && image.is_none() { 0 } else { rest + max_bytes + 1 };
            return Self { draft: DraftPiece { id, bytes, is_last: rest == 0 }, image: Bytes::new(), later_bytes };
        }

        let (image, later_bytes) =
            cut(image.map(|it| draft.encode_image(it)).unwrap_or_default(), image_start, max_bytes);
        Self { draft: DraftPiece { id, ..DraftPiece::default() }, image, later_bytes }
    }
}

/// Some bytes from an offset on, and the number of those after them.
fn cut(mut bytes: Bytes, start: u64, max_bytes: u64) -> (Bytes, u64) {
    let mut part = bytes.split_off(bytes.len().min(start as usize));
    let rest = part.split_off(part.len().min(max_bytes as usize));
    (part, rest.len() as u64)
}

/// The rows of the tables for the next piece, and the size of the later ones. That exceeds a piece unless it is 0, so that the pause
/// does not begin before the rows have caught up.
pub(super) fn next_rows(
    base: &Base,
    holder: &State,
    family: &Family,
    progress: &Progress,
) -> Result<Option<(Rows, u64)>, Failure> {
    let tables = Tables::of(holder, family);
    if !holder.copies_tables() {
        let bytes = tables.bytes() as usize;
        return if bytes > IMAGE_BYTES_MAX {
            Err(cannot_move(MoveError::TooLarge(bytes).to_string()))
        } else {
            Ok(None)
        };
    }

    let piece_bytes = base.config.move_piece_bytes();
    let count = piece_bytes.div_ceil(ROW_COST_BYTES).min(ROWS_MAX);
    let (rows, later_bytes) = tables.rows_after(&progress.arrived.last_rows, count as usize);
    Ok(Some((rows, if later_bytes == 0 { 0 } else { later_bytes.max(piece_bytes + 1) })))
}

/// A chunk for each partition that starts at its next entries, apart from the messages that retention has dropped.
pub(super) fn empty_chunks(state: &State, family: &Family, progress: &Progress) -> Vec<Chunk> {
    let mut chunks = Vec::new();
    for topic in family.topics() {
        let found = &state.topics[&topic];
        let retention_bytes = state.retention(found).bytes;

        for partition in (0..found.partitions.len()).map(Partition::from_index) {
            let cursor = progress.cursor((topic, partition));
            let first_seq = cursor.seq.max(state.needed_from(topic, partition).unwrap_or_default());
            chunks.push(Chunk {
                topic,
                partition,
                retention_bytes,
                first_seq,
                ledger_end: cursor.ledger,
                ..Chunk::default()
            });
        }
    }
    chunks
}

/// A row takes the target longer than its bytes suggest.
const ROW_COST_BYTES: u64 = 128;
/// The rows of one piece hold up the target's other topics, for up to 10 µs each.
const ROWS_MAX: u64 = 8192;
