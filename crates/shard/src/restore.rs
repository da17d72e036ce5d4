//! Turns saved states of a cluster's shards into those of a new cluster on one node.
//!
//! The shards are saved at different moments, shard 0 first. All that the table knows of another shard is then in that shard's
//! state. The set **fits** if no shard has applied an instruction that the saved table lacks. A move ends only by instructions, so
//! the table decides where each family lives, and that shard has it either live or as an image.

mod rejoin;

use std::collections::BTreeMap;

use bytes::Bytes;
use mortarmq_types::{DeliveryId, NodeId, ShardId, mutant};
use serde::{Deserialize, Serialize};

pub use self::rejoin::{Rejoining, rejoining};
use crate::command::{BatchBuilder, BatchTime, Command, PlacementCommand};
use crate::family::Entity;
use crate::lineage::{Generation, Lineage};
use crate::placement::ShardRow;
use crate::{Outcome, Shard, State};

/// The instruction numbers of a saved state, which tell whether it fits the others.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Cut {
    applied: u64,
    /// In shard 0: the confirmed and issued instructions of each further shard that must be saved.
    further: BTreeMap<ShardId, (u64, u64)>,
}

/// The reason that saved shards do not make a whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// The table has a shard that was not saved.
    #[error("the source lacks shard {0}")]
    Missing(ShardId),
    /// A shard lacks something that the table knows of it, or the other way round.
    #[error(
        "shard {0} and the placement table in shard 0 are from different times, so topics could be lost or doubled"
    )]
    OutOfStep(ShardId),
}

/// The shards that a new cluster starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// All of them.
    Whole,
    /// Only shard 0. Each of the others waits for a restore of its own, which can be on another node.
    Table,
}

impl Cut {
    /// The numbers of a state.
    #[must_use]
    pub fn of(state: &State) -> Self {
        // A shard that has not opened has no topics, and may never have a leader.
        let rows = state.placement.shards().iter().skip(1).filter(|(_, row)| row.is_open);
        let further = rows.map(|(shard, row)| (*shard, (row.confirmed, row.issued()))).collect();
        Self { applied: state.applied_placement.applied, further }
    }

    /// In shard 0: the other shards that must be saved.
    pub fn further_shards(&self) -> impl Iterator<Item = ShardId> {
        self.further.keys().copied()
    }

    /// In shard 0: whether a state of another shard, which was saved later, fits.
    #[must_use]
    pub fn admits(&self, shard: ShardId, other: &Self) -> bool {
        mutant!(BackupSpansMove, return true);
        self.further.get(&shard).is_some_and(|&(confirmed, issued)| (confirmed..=issued).contains(&other.applied))
    }
}

impl ShardRow {
    /// Whether it is to get another replica, in a cluster whose shard 0 is to have this many.
    #[must_use]
    pub fn lacks_replicas(&self, wanted: usize) -> bool {
        self.is_open && !self.awaits_restore && (1..wanted).contains(&self.staying().count())
    }
}

/// The commands that end the log of each shard in a restore, each alone in its [batch](batch_after). `replica` is the node of the
/// new cluster and the incarnation of its replicas. With [`Extent::Table`], the other shards only inform the lineage, and may be absent.
///
/// # Errors
/// If the shards do not fit.
pub fn closing_commands(
    saved: BTreeMap<ShardId, Shard>,
    replica: (NodeId, u32),
    cluster_id: [u8; 16],
    extent: Extent,
) -> Result<BTreeMap<ShardId, Vec<Command>>, Mismatch> {
    let cut_of = |id| saved.get(&id).map(|shard| Cut::of(shard.state())).ok_or(Mismatch::Missing(id));
    let table = cut_of(ShardId::ZERO)?;
    for shard in table.further_shards().filter(|_| extent == Extent::Whole) {
        if !table.admits(shard, &cut_of(shard)?) {
            return Err(Mismatch::OutOfStep(shard));
        }
    }

    let mut closing = Closing { shards: saved.clone(), commands: BTreeMap::new() };
    closing.abort_moves()?;
    closing.follow()?;
    closing.check_rows()?;

    let mut lineage = Lineage::clone(&closing.table().catalog.lineage);
    lineage.0.push(closing.generation(&saved, cluster_id));
    for shard in saved.into_keys() {
        closing.place(shard, PlacementCommand::Restore(replica.0, replica.1, lineage.clone()))?;
        closing.run(shard, Command::Restored)?;
    }

    if extent == Extent::Table {
        for shard in table.further_shards() {
            closing.place(ShardId::ZERO, PlacementCommand::Recover(shard, replica.0))?;
        }
        closing.commands.retain(|shard, _| *shard == ShardId::ZERO);
    }
    Ok(closing.commands)
}

/// A batch that follows a state without advancing its clocks.
#[must_use]
pub fn batch_after(state: &State, commands: &[Command]) -> Bytes {
    let mut batch = BatchBuilder::default();
    for command in commands {
        batch.add(command);
    }
    batch.close(BatchTime { time: state.time, gap_ms: 0, wall: state.wall })
}

/// Applies a command in a batch of its own; `None` if it is invalid.
fn apply_alone(shard: &mut Shard, command: &Command) -> Option<Outcome> {
    let batch = batch_after(shard.state(), std::slice::from_ref(command));
    shard.apply(batch, shard.state().epoch).ok()?.outcomes.pop()
}

/// The commands so far, and the states after them.
struct Closing {
    shards: BTreeMap<ShardId, Shard>,
    commands: BTreeMap<ShardId, Vec<Command>>,
}

impl Closing {
    fn table(&self) -> &State {
        self.shards[&ShardId::ZERO].state()
    }

    fn abort_moves(&mut self) -> Result<(), Mismatch> {
        for id in self.table().placement.undecided().map(|(id, _)| id).collect::<Vec<_>>() {
            self.place(ShardId::ZERO, PlacementCommand::AbortMove(id, ABORT_REASON.to_owned()))?;
        }
        Ok(())
    }

    /// Has each shard apply the rest of its instructions.
    fn follow(&mut self) -> Result<(), Mismatch> {
        for shard in self.shards.keys().copied().collect::<Vec<_>>() {
            let row = self.table().placement.shards().get(&shard).ok_or(Mismatch::OutOfStep(shard))?.clone();
            let issued = row.issued();

            for (after, instruction) in (row.confirmed..).zip(row.instructions) {
                self.place(shard, PlacementCommand::Follow(after, vec![instruction]))?;
            }
            self.place(ShardId::ZERO, PlacementCommand::Confirm(shard, issued))?;
        }
        Ok(())
    }

    /// Checks that all moves have ended as the table says. Unlike a backup, a stopped node may have replicas older than its table.
    fn check_rows(&self) -> Result<(), Mismatch> {
        for (id, shard) in &self.shards {
            let state = shard.state();
            let is_misplaced = |entity: Entity| self.table().placement.shard_for(&entity.into()) != *id;

            if !state.moves.is_empty() || state.entities().any(is_misplaced) {
                return Err(Mismatch::OutOfStep(*id));
            }
        }
        Ok(())
    }

    /// The new cluster's entry in the lineage. All shards share it, so that topics can move between them.
    fn generation(&self, saved: &BTreeMap<ShardId, Shard>, cluster_id: [u8; 16]) -> Generation {
        let mut generation = Generation { cluster_id, ..Generation::default() };
        for (id, shard) in &self.shards {
            let state = shard.state();
            generation.commit_index = generation.commit_index.max(state.commit_index);
            generation.last_delivery = generation.last_delivery.max(state.last_delivery);
            generation.last_topic = generation.last_topic.max(state.last_topic);

            // An adoption has raised the counters since. A topic that is only reserved may have been created after the backup.
            let before = saved[id].state();
            for topic in state.topics.keys().copied().chain(state.reserved_incarnations()) {
                let holder = before.images().chain([before]).find(|holder| holder.topics.contains_key(&topic));
                let partitions = holder.into_iter().flat_map(|holder| &holder.topics[&topic].partitions);

                generation.last_seqs.insert(topic, partitions.map(|partition| partition.last_seq).collect());
                generation
                    .last_deliveries
                    .insert(topic, holder.map_or(DeliveryId::ZERO, |holder| holder.last_delivery));
            }
        }
        generation
    }

    fn place(&mut self, shard: ShardId, command: PlacementCommand) -> Result<(), Mismatch> {
        self.run(shard, Command::Placement(Box::new(command)))
    }

    fn run(&mut self, id: ShardId, command: Command) -> Result<(), Mismatch> {
        let shard = self.shards.get_mut(&id).ok_or(Mismatch::Missing(id))?;
        if apply_alone(shard, &command) != Some(Outcome::Done) {
            return Err(Mismatch::OutOfStep(id));
        }

        self.commands.entry(id).or_default().push(command);
        Ok(())
    }
}

/// The reason that the table records for the moves and the plan that a restore ends.
pub(crate) const ABORT_REASON: &str = "the cluster was restored";
