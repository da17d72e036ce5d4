//! The plan of a rebalance or of the removal of a shard: a list of moves that begin one after another.
//!
//! A plan is computed once and recorded, so it ends even if the load keeps changing, and a new leader continues it.

use std::collections::BTreeMap;

use mortarmq_types::{MoveId, NodeId, ShardId};
use serde::{Deserialize, Serialize};

use super::{NUMBER_MAX, Placement, ShardRow};
use crate::family::Key;

/// The latest plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Plan {
    /// The plan's number; 0 before the first plan.
    pub id: u64,
    pub goal: Goal,
    /// Whether the plan has yet to end.
    pub is_running: bool,
    /// The steps that have not ended, in order.
    pub steps: Vec<Step>,
    /// The number of steps that have ended.
    pub done: u64,
    /// The number of moves that were begun for the first step.
    pub attempts: u8,
    /// The latest move that was begun for the first step.
    pub last_move: Option<MoveId>,
    /// The reason why the plan has stopped early or left out a step.
    pub failure: Option<String>,
    /// The number of actions that all plans have taken.
    pub actions: u64,
}

/// The purpose of a plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum Goal {
    /// Evens out the replicas and the families.
    #[default]
    Balance,
    /// Empties and removes a shard.
    Remove(ShardId),
}

/// One move of a plan. The step is skipped if its replica or family is no longer at its source.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Step {
    /// Moves a replica to another node.
    Replica {
        shard: ShardId,
        /// The source.
        from: NodeId,
        /// The target.
        to: NodeId,
    },
    /// Moves a family to another shard.
    Family {
        /// One of the family's topics or exchanges.
        key: Key,
        /// The source.
        from: ShardId,
        /// The target.
        to: ShardId,
        /// The family's size when the plan was made; 0 if that is unknown.
        bytes: u64,
    },
}

/// A change of the plan.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum PlanCommand {
    /// Starts a plan, unless one is running.
    Start(Goal, Vec<Step>),
    /// Takes the [next action](Placement::next_action), if exactly this many were taken before.
    Advance(u64),
    /// Ends the plan with this number. A move that has begun continues.
    Stop(u64),
}

/// The next thing to do for a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Begin the move of the first step.
    Begin,
    /// Drop the first step, which is complete or obsolete.
    EndStep,
    /// Drop the first step, whose moves were all aborted.
    GiveUp,
    /// Add a step for something that is still in the shard to remove.
    Add(Step),
    /// End the plan, and remove its shard if it has one.
    Finish,
}

impl Plan {
    /// Whether the plan is emptying this shard.
    #[must_use]
    pub fn removes(&self, shard: ShardId) -> bool {
        self.is_running && self.goal == Goal::Remove(shard)
    }

    pub(super) fn is_valid(&self) -> bool {
        self.id.max(self.done).max(self.actions) < NUMBER_MAX && self.goal != Goal::Remove(ShardId::ZERO)
    }
}

impl Placement {
    /// The latest plan.
    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// The removed shards.
    #[must_use]
    pub const fn removed(&self) -> &BTreeMap<ShardId, ShardRow> {
        &self.removed
    }

    /// The number of shards, including the removed ones.
    #[must_use]
    pub fn used_ids(&self) -> usize {
        self.shards.len() + self.removed.len()
    }

    /// The next action of the plan; `None` if the plan has ended, or waits for a move.
    #[must_use]
    pub fn next_action(&self) -> Option<Action> {
        if !self.plan.is_running {
            return None;
        }

        let is_due = match (self.plan.steps.first(), self.plan.goal) {
            (None, Goal::Balance) => return Some(Action::Finish),
            (None, Goal::Remove(shard)) if self.has_move(shard) => return None,
            (None, Goal::Remove(shard)) => return Some(self.leftover(shard).map_or(Action::Finish, Action::Add)),
            (Some(Step::Replica { shard, from, .. }), _) => match self.shards.get(shard) {
                Some(row) if !row.leaving.is_empty() => return None,
                row => self.plan.attempts == 0 && row.is_some_and(|row| row.replicas.contains_key(from)),
            },
            (Some(Step::Family { from, to, .. }), _) if self.has_move(*from) || self.has_move(*to) => return None,
            (Some(Step::Family { key, from, .. }), _) => self.has_row_in(key, *from),
        };

        if !is_due {
            return Some(Action::EndStep);
        }
        Some(if self.plan.attempts < ATTEMPTS_MAX { Action::Begin } else { Action::GiveUp })
    }

    /// Orders the shards by their fitness for another topic, the best first.
    pub(crate) fn rank(&self, shard: ShardId) -> impl Ord + use<> {
        let is_spared = shard == ShardId::ZERO && self.shards.len() > SHARDS_WITH_TOPICS_IN_ZERO_MAX;
        (self.plan.removes(shard), is_spared, self.topic_count(shard))
    }

    fn has_move(&self, shard: ShardId) -> bool {
        self.moves.values().any(|row| [row.from, row.to].contains(&shard) && !self.is_finished(row))
    }

    fn has_row_in(&self, key: &Key, shard: ShardId) -> bool {
        self.shard_for(key) == shard && (shard != ShardId::ZERO || self.topic_by_key(key).is_some())
    }

    /// The step for anything that the plan has left in a shard, such as a newer topic or an exchange without topics.
    fn leftover(&self, from: ShardId) -> Option<Step> {
        let topic = self.topics().find(|row| row.shard == from).map(|row| Key::Name(row.permit.name.clone()));
        let exchange = self.exchanges().find(|(_, row)| row.shard == from).map(|(name, _)| Key::Exchange(name.clone()));
        let key = topic.or(exchange)?;

        let open = self.shards.iter().filter(|(_, row)| row.is_open).map(|(id, _)| *id);
        Some(Step::Family { key, from, to: open.min_by_key(|id| self.rank(*id)).unwrap_or_default(), bytes: 0 })
    }
}

/// The most steps of a plan. Every node receives the plan again after each action.
pub const STEPS_MAX: usize = 512;
/// In a cluster with more shards, shard 0 is kept free for the table.
pub const SHARDS_WITH_TOPICS_IN_ZERO_MAX: usize = 8;
/// The most moves for one step. A crash can abort a move, but a step that fails this often has a lasting cause.
const ATTEMPTS_MAX: u8 = 3;
