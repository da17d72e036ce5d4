//! A leader's part in moving families between shards (docs/internals/families.md). A host requests each step with a call.

mod pieces;
#[cfg(feature = "mutants")]
mod planted;
pub(crate) mod source;
pub(crate) mod table;
pub(crate) mod target;

use mortarmq_shard::Command;
use mortarmq_shard::command::{FamilyCommand, MoveStep};
use mortarmq_types::MoveId;

use crate::engine::Engine;
use crate::write::waiter::{Change, WaiterKind};

fn propose(engine: &mut Engine, query: u64, id: MoveId, step: &Command) {
    engine.writes.add_command(step, WaiterKind::Change { query, change: Box::new(Change::MoveStep(id)) });
}

fn command(id: MoveId, step: MoveStep) -> Command {
    Command::Family(Box::new(FamilyCommand::Move(id, step)))
}
