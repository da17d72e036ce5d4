//! The moves in the placement table. The table alone decides how a move ends, and its first decision is final.

use std::collections::BTreeMap;

use mortarmq_types::{MoveId, ShardId};
use serde::{Deserialize, Serialize};

use super::{Placement, TopicRow};
use crate::family::{Entity, Key};

/// A request to move a family.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NewMove {
    /// A topic or exchange of the family.
    pub key: Key,
    /// The destination of the family.
    pub to: MoveTarget,
    /// Whether the topic first forgets its recorded ties.
    pub unties: bool,
}

/// The destination of a move.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum MoveTarget {
    /// The shard with this id.
    Shard(ShardId),
    /// The shard of this topic or exchange. Two topics are then tied.
    Beside(Key),
}

/// A running or recent move.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct MoveRow {
    /// The topic or exchange whose family moves.
    pub entity: Entity,
    /// The name of `entity`.
    pub name: String,
    /// The topic or exchange that the family is to join, if any.
    pub beside: Option<Entity>,
    /// The shard that the family leaves.
    pub from: ShardId,
    /// The shard that receives the family.
    pub to: ShardId,
    /// The outcome of the move; `None` while the family is being copied.
    pub decision: Option<Decision>,
    /// The number of the move's latest instruction to the source, and to the target.
    pub instructions: BTreeMap<ShardId, u64>,
}

/// The end of a move.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Decision {
    /// The target has the family.
    Done,
    /// The source keeps the family, for this reason.
    Aborted(String),
}

impl MoveRow {
    /// The shard that has the family, or is about to adopt it.
    #[must_use]
    pub fn holder(&self) -> ShardId {
        if self.decision == Some(Decision::Done) { self.to } else { self.from }
    }
}

impl Placement {
    /// The unfinished moves, and the latest finished moves.
    #[must_use]
    pub const fn moves(&self) -> &BTreeMap<MoveId, MoveRow> {
        &self.moves
    }

    /// The pairs of topics that are still apart although each has tried to join the other, with the reason of the later failure.
    #[must_use]
    pub fn failed_ties(&self) -> Vec<([&TopicRow; 2], &str)> {
        let mut latest = BTreeMap::new();
        for (id, row) in &self.moves {
            if let (Entity::Topic(topic), Some(Entity::Topic(beside))) = (&row.entity, &row.beside) {
                latest.insert((*topic, *beside), (*id, &row.decision));
            }
        }

        let failed = latest.iter().filter_map(|(&(topic, beside), (id, decision))| {
            let (earlier, Some(Decision::Aborted(_))) = latest.get(&(beside, topic))? else { return None };
            let Some(Decision::Aborted(reason)) = decision else { return None };
            let rows = [self.topic_by_id(topic)?, self.topic_by_id(beside)?];
            (earlier < id && rows[0].shard != rows[1].shard).then_some((rows, reason.as_str()))
        });
        failed.collect()
    }

    /// The moves without a decision.
    pub fn undecided(&self) -> impl Iterator<Item = (MoveId, &MoveRow)> {
        self.moves.iter().filter(|(_, row)| row.decision.is_none()).map(|(id, row)| (*id, row))
    }

    /// Whether a move is decided, and its family is known to be live again.
    #[must_use]
    pub fn is_finished(&self, row: &MoveRow) -> bool {
        let confirmed = self.shards.get(&row.holder()).map_or(u64::MAX, |shard| shard.confirmed);
        row.decision.is_some() && row.instructions.get(&row.holder()) <= Some(&confirmed)
    }
}

/// The longest reason of an abort.
pub const REASON_BYTES_MAX: usize = 1024;
