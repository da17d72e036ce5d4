//! The target of a move: commits the pieces of the copy, and reports the copy's progress.

use bytes::Bytes;
use mortarmq_calls::refusal::{back_pressure, cannot_move, failure};
use mortarmq_calls::{Failure, MoveResponse, QueryResponse};
use mortarmq_shard::command::{Import, MoveStep};
use mortarmq_shard::family::{Move, MoveError};
use mortarmq_shard::{Outcome, Refusal, State};
use mortarmq_types::MoveId;

use super::propose;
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

    let piece = Import::decode(piece).map_err(|error| cannot_move(format!("a piece is malformed: {error}")))?;
    propose(engine, query, id, MoveStep::Import(piece));
    Ok(())
}

pub(crate) fn prepare(engine: &mut Engine, query: u64, id: MoveId) {
    propose(engine, query, id, MoveStep::Prepare);
}

/// The response to a step of the source or the target, once its command is applied.
pub(crate) fn step_applied(state: &State, id: MoveId, outcome: &Outcome) -> Result<QueryResponse, Failure> {
    match outcome {
        // Another attempt was faster, or the family has changed.
        Outcome::Refused(
            refusal @ Refusal::Move(MoveError::OutOfOrder | MoveError::WrongPhase | MoveError::FamilyChanged),
        ) => Err(failure(refusal)),
        Outcome::Refused(refusal) => Err(cannot_move(format!("shard {} refused: {refusal}", state.shard_id()))),
        _ => status(state, id),
    }
}

pub(crate) fn status(state: &State, id: MoveId) -> Result<QueryResponse, Failure> {
    match state.moves.get(&id) {
        Some(Move::Receiving(progress, _)) => Ok(QueryResponse::Move(MoveResponse::Receiving(progress.clone()))),
        Some(Move::Prepared(image)) => Ok(QueryResponse::Move(MoveResponse::Prepared(image.family()))),
        Some(Move::Sending(_) | Move::Exported(_)) => Ok(QueryResponse::Done),
        None => Err(cannot_move(MoveError::WrongPhase.to_string())),
    }
}
