//! The target of a move: commits the pieces of the copy, and reports the copy's progress.

use bytes::Bytes;
use mortarmq_calls::refusal::{back_pressure, cannot_move, failure};
use mortarmq_calls::{Failure, MoveResponse, QueryResponse};
use mortarmq_shard::command::{Import, MoveStep};
use mortarmq_shard::family::{BackgroundWork, IncomingFamily, Move, MoveError, Progress};
use mortarmq_shard::{Outcome, Refusal, State};
use mortarmq_types::MoveId;

use super::{command, propose};
use crate::api::config::node_of;
use crate::api::output::ReadJob;
use crate::base::Base;
use crate::base::disk::space_for_copy;
use crate::engine::Engine;
use crate::links::feeds::may_copy;

/// Proposes a piece, unless the shard's own publishes need the disk.
pub(crate) fn import(engine: &mut Engine, query: u64, id: MoveId, piece: Bytes) -> Result<(), Failure> {
    let shard = engine.base.config.shard;
    if engine.base.refusal_for_space().is_some() {
        return Err(cannot_move(format!("shard {shard} is low on disk space")));
    }
    if !may_copy(&engine.base) || engine.writes.batch().is_full() {
        return Err(back_pressure(&format!("the disk of shard {shard} does not keep up")));
    }

    // After a restart, nobody decodes the draft yet. The copier waits for that before the pause.
    start_decoding(engine, id, IncomingFamily::has_undecoded_draft);

    let piece_bytes = piece.len() as u64;
    let piece = Import::decode(piece).map_err(|error| cannot_move(format!("a piece is malformed: {error}")))?;
    let remaining_bytes = piece.state.as_ref().map_or(0, |state| state.remaining_bytes);
    check_space(&engine.base, space_for_copy(remaining_bytes.saturating_add(piece_bytes)))?;

    let command = command(id, MoveStep::Import(piece));
    engine.base.check_apply_version(&command)?;
    propose(engine, query, id, &command);
    Ok(())
}

/// Checks that every replica can store the rest of the copy. The first piece thus ends a move that would not fit.
fn check_space(base: &Base, bytes: u64) -> Result<(), Failure> {
    let checked = base.replica.members().ids().try_for_each(|id| base.check_spare_space(node_of(id), bytes));
    checked.map_err(|text| cannot_move(format!("shard {} has no room for it: {text}", base.config.shard)))
}

/// Proposes the verification, once that will not hold up the event loop.
pub(crate) fn prepare(engine: &mut Engine, query: u64, id: MoveId) -> Result<(), Failure> {
    let piece_bytes = engine.base.config.move_piece_bytes();
    if start_decoding(engine, id, |incoming| incoming.has_undecoded(piece_bytes)) {
        return Err(back_pressure("the image is being decoded"));
    }

    propose(engine, query, id, &command(id, MoveStep::Prepare));
    Ok(())
}

/// Has another thread decode what has arrived, unless one does already. Returns `is_needed` of the incoming family.
fn start_decoding(engine: &mut Engine, id: MoveId, is_needed: impl FnOnce(&IncomingFamily) -> bool) -> bool {
    let Some(Move::Receiving(_, incoming)) = engine.base.state().moves.get(&id) else { return false };
    let is_needed = is_needed(incoming);

    if is_needed && let Some(work) = incoming.take_background_work() {
        start_background_work(engine, work.into());
    }
    is_needed
}

pub(crate) fn start_background_work(engine: &mut Engine, work: Box<BackgroundWork>) {
    engine.read(0, ReadJob::BackgroundWork(work));
}

/// The response to a step of the source or the target, once its command is applied.
pub(crate) fn step_applied(state: &State, id: MoveId, outcome: &Outcome) -> Result<QueryResponse, Failure> {
    match outcome {
        // Another attempt was faster, the family has changed, or the shard has yet to follow an upgrade.
        Outcome::Refused(
            refusal @ (Refusal::Move(MoveError::OutOfOrder | MoveError::WrongPhase | MoveError::FamilyChanged)
            | Refusal::ApplyVersion { .. }),
        ) => Err(failure(refusal)),
        Outcome::Refused(refusal) => Err(cannot_move(format!("shard {} refused: {refusal}", state.shard_id()))),
        _ => status(state, id),
    }
}

pub(crate) fn status(state: &State, id: MoveId) -> Result<QueryResponse, Failure> {
    match state.moves.get(&id) {
        Some(Move::Receiving(progress, incoming)) => {
            let progress = Progress { arrived: incoming.report().into(), ..progress.clone() };
            Ok(QueryResponse::Move(MoveResponse::Receiving(progress)))
        }
        Some(Move::Prepared(image)) => Ok(QueryResponse::Move(MoveResponse::Prepared(image.family()))),
        Some(Move::Sending(_) | Move::Exported(_)) => Ok(QueryResponse::Done),
        None => Err(cannot_move(MoveError::WrongPhase.to_string())),
    }
}
