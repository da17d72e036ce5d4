//! Requests to begin or cancel a move, which the leader of shard 0 serves.

use mortarmq_admin_api::Objection;
use mortarmq_calls::refusal::failure;
use mortarmq_calls::{Failure, QueryResponse};
use mortarmq_shard::command::PlacementCommand;
use mortarmq_shard::placement::{NewMove, PlacementError};
use mortarmq_shard::{Command, Outcome, Refusal, State};
use mortarmq_types::MoveId;

use crate::api::views::shards::topic_move;
use crate::engine::Engine;
use crate::write::waiter::{Change, WaiterKind};

pub(crate) fn begin(engine: &mut Engine, query: u64, request: NewMove) {
    propose(engine, query, PlacementCommand::BeginMove(request), None);
}

pub(crate) fn cancel(engine: &mut Engine, query: u64, id: MoveId) {
    propose(engine, query, PlacementCommand::AbortMove(id, "an operator canceled it".to_owned()), Some(id));
}

fn propose(engine: &mut Engine, query: u64, command: PlacementCommand, canceled: Option<MoveId>) {
    if !engine.base.state().placement.is_in_use() {
        let text = "this cluster has only one shard; add one with mortarmq shards add";
        return engine.base.reply(query, Ok(objection("one_shard", text)));
    }

    let waiter = WaiterKind::Change { query, change: Box::new(Change::TopicMove(canceled)) };
    engine.writes.add_command(&Command::Placement(Box::new(command)), waiter);
}

/// The response to a request that begins or cancels a move, once its command is applied.
pub(crate) fn applied(state: &State, canceled: Option<MoveId>, outcome: Outcome) -> Result<QueryResponse, Failure> {
    let id = match outcome {
        Outcome::MoveBegun(id) => id,
        Outcome::Refused(Refusal::Move(error)) => return Ok(objection("moving", error)),
        Outcome::Refused(Refusal::Placement(error @ (PlacementError::UnknownMove(_) | PlacementError::Done(_)))) => {
            return Ok(objection("not_running", error));
        }
        Outcome::Refused(Refusal::Placement(error)) => return Ok(objection("unknown_shard", error)),
        Outcome::Refused(refusal) => return Err(failure(&refusal)),
        _ => canceled.unwrap_or_default(),
    };

    Ok(match state.placement.moves().get(&id) {
        Some(row) => QueryResponse::TopicMove(topic_move(&state.placement, id, row)),
        None => objection("not_running", PlacementError::UnknownMove(id)),
    })
}

fn objection(code: &str, message: impl std::fmt::Display) -> QueryResponse {
    QueryResponse::Objections(vec![Objection { code: code.to_owned(), message: message.to_string() }])
}
