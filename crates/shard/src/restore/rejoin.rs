//! Fits a saved state of one shard, of any age, to the placement table of a running cluster. The table prevails.

use mortarmq_types::ShardId;

use super::apply_alone;
use crate::command::{Command, ExchangeCommand, FamilyCommand, MoveStep, PlacementCommand, Rejoin};
use crate::family::Entity;
use crate::{APPLY_VERSION_MAX, Defaults, Overview, Placement, Shard, State};

/// The end of a restored shard's log, and how its data differs from the table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rejoining {
    /// The commands, each alone in its [batch](super::batch_after).
    pub commands: Vec<Command>,
    /// The topics and exchanges that the commands remove, because they were deleted or live in another shard.
    pub left_out: Vec<String>,
    /// The topics and exchanges that the table has in this shard, but the saved state lacks.
    pub missing: Vec<String>,
}

/// Plans the return of a shard; `None` unless the tables await its restore.
#[must_use]
pub fn rejoining(saved: Shard, id: ShardId, tables: &Overview, random: u64) -> Option<Rejoining> {
    let row = tables.placement.shards().get(&id).filter(|row| row.awaits_restore)?;
    let mut draft = Draft { shard: saved, commands: Vec::new() };

    if !draft.shard.state().is_sharded() {
        draft.run(Command::SetDefaults(Defaults { apply_version: APPLY_VERSION_MAX, ..Defaults::BUILD }.into()));
        draft.run(Command::Family(FamilyCommand::SetShardId(id).into()));
    }

    // The table may have forgotten how a move ended, so every complete copy is adopted, and the rows then decide.
    for (number, phase) in draft.shard.state().moves.clone() {
        let step = if phase.image().is_some() { MoveStep::Adopt } else { MoveStep::Close };
        draft.run(Command::Family(FamilyCommand::Move(number, step).into()));
    }
    let left_out = draft.remove_misplaced(id, &tables.placement);
    let missing = missing(draft.shard.state(), id, &tables.placement);

    let lineage = (*tables.catalog.lineage).clone();
    let rejoin = Rejoin { replica: row.founder?, lineage, applied: row.confirmed, recovery: row.recoveries, random };
    draft.run(Command::Placement(PlacementCommand::Rejoin(rejoin).into()));
    Some(Rejoining { commands: draft.commands, left_out, missing })
}

/// The commands so far, and the state after them.
struct Draft {
    shard: Shard,
    commands: Vec<Command>,
}

impl Draft {
    fn run(&mut self, command: Command) {
        apply_alone(&mut self.shard, &command).expect("the command is valid");
        self.commands.push(command);
    }

    /// Deletes what the table does not have in this shard, and returns the names.
    fn remove_misplaced(&mut self, id: ShardId, table: &Placement) -> Vec<String> {
        let state = self.shard.state();
        let misplaced = state.entities().filter(|entity| table.shard_for(&entity.clone().into()) != id);
        let (names, deletions): (_, Vec<_>) = misplaced.filter_map(|entity| deletion(state, entity)).unzip();

        for command in deletions {
            self.run(command);
        }
        names
    }
}

/// The name of an entity and the command that deletes it. A dead-letter topic goes with its source.
fn deletion(state: &State, entity: Entity) -> Option<(String, Command)> {
    match entity {
        Entity::Topic(topic) if state.topics[&topic].holds_dead_letters() => None,
        Entity::Topic(topic) => Some((state.topics[&topic].name.clone(), Command::DeleteIncarnation { topic })),
        Entity::Exchange(name) => {
            let command = ExchangeCommand::Delete { name: name.to_string(), owner: None, if_unused: false };
            Some((name.to_string(), Command::Exchange(command.into())))
        }
    }
}

fn missing(state: &State, id: ShardId, table: &Placement) -> Vec<String> {
    let topics = table.topics().filter(|row| row.shard == id && !state.topics.contains_key(&row.permit.id));
    let exchanges =
        table.exchanges().filter(|(name, row)| row.shard == id && state.catalog.exchanges.get(name).is_none());
    topics.map(|row| &row.permit.name).chain(exchanges.map(|(name, _)| name)).cloned().collect()
}
