//! The plan of a rebalance or of the removal of a shard: a list of moves that begin in order. From apply version 4 on, the
//! moves of families run together.
//!
//! A plan is computed once and recorded, so it ends even if the load keeps changing, and a new leader continues it.

use std::collections::BTreeMap;

use mortarmq_types::{MoveId, NodeId, ShardId};
use serde::{Deserialize, Serialize};

use super::{MoveRow, NUMBER_MAX, Placement, ShardRow};
use crate::family::{Entity, Key, MOVES_MAX};
use crate::rule::Rule;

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
    /// Begin the move of the step with this index. If that is aborted, the step has its attempts once it is the first.
    BeginAhead(usize),
    /// Drop the first step, which is complete or obsolete.
    EndStep,
    /// Drop the first step, whose moves were all aborted.
    GiveUp,
    /// Add steps for what is still in the shard to remove.
    Add(Vec<Step>),
    /// End the plan, and remove its shard if it has one.
    Finish,
}

impl Plan {
    /// Whether the plan is emptying this shard.
    #[must_use]
    pub fn removes(&self, shard: ShardId) -> bool {
        self.is_running && self.goal == Goal::Remove(shard)
    }

    /// Whether the leader lets time pass before an action: the repeat of a move, or the removal of a shard.
    #[must_use]
    pub fn delays(&self, action: &Action) -> bool {
        match action {
            Action::Begin => self.attempts > 0,
            Action::Finish => self.goal != Goal::Balance,
            Action::BeginAhead(_) | Action::EndStep | Action::GiveUp | Action::Add(_) => false,
        }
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

    /// Whether a shard has been removed.
    #[must_use]
    pub fn is_removed(&self, shard: ShardId) -> bool {
        self.removed.contains_key(&shard)
    }

    /// The number of shards, including the removed ones.
    #[must_use]
    pub fn used_ids(&self) -> usize {
        self.shards.len() + self.removed.len()
    }

    /// The next action of the plan; `None` if the plan has ended, or waits for a move.
    #[must_use]
    pub fn next_action(&self, apply_version: u32) -> Option<Action> {
        if !self.plan.is_running {
            return None;
        }

        let run_together = Rule::PlanStepsRunTogether.is_in_force(apply_version);
        let is_due = match (self.plan.steps.first(), self.plan.goal) {
            (None, Goal::Balance) => return Some(Action::Finish),
            (None, Goal::Remove(shard)) if self.moves_of(shard) > 0 => return None,
            (None, Goal::Remove(shard)) => {
                let steps = self.leftovers(shard, if run_together { LEFTOVERS_MAX } else { 1 });
                return Some(if steps.is_empty() { Action::Finish } else { Action::Add(steps) });
            }
            (Some(Step::Replica { shard, from, .. }), _) => match self.shards.get(shard) {
                Some(row) if !row.leaving.is_empty() => return None,
                row => self.plan.attempts == 0 && row.is_some_and(|row| row.replicas.contains_key(from)),
            },
            (Some(Step::Family { key, from, to, .. }), _) if run_together => {
                let is_moving = self.moves_involving(key).any(|row| !self.is_finished(row));
                let is_due = self.has_row_in(key, *from);
                // A repeat waits for the other moves, which may have caused its abort.
                let most = if self.plan.attempts == 0 { STEPS_PER_SHARD_MAX } else { 1 };

                if is_moving || (is_due && self.moves_of(*from).max(self.moves_of(*to)) >= most) {
                    let is_repeat = self.plan.attempts > is_moving.into();
                    return self.step_to_begin_ahead().filter(|_| !is_repeat).map(Action::BeginAhead);
                }
                is_due
            }
            (Some(Step::Family { from, to, .. }), _) if self.moves_of(*from) + self.moves_of(*to) > 0 => return None,
            (Some(Step::Family { key, from, .. }), _) => self.has_row_in(key, *from),
        };

        if !is_due {
            return Some(Action::EndStep);
        }
        Some(if self.plan.attempts < ATTEMPTS_MAX { Action::Begin } else { Action::GiveUp })
    }

    /// Whether a move carries out a step of the running plan.
    #[must_use]
    pub fn is_planned(&self, row: &MoveRow) -> bool {
        let is_it = |step: &Step| match step {
            Step::Family { key, from, to, .. } => {
                (*from, *to) == (row.from, row.to) && self.entity_of(key).as_ref() == Some(&row.entity)
            }
            Step::Replica { .. } => false,
        };
        self.plan.is_running && self.plan.steps.iter().any(is_it)
    }

    /// The index of a step that has had no move yet, and whose shards can take one more.
    fn step_to_begin_ahead(&self) -> Option<usize> {
        let takes_move = |shard: &ShardId| {
            self.shards.get(shard).is_some_and(|row| row.is_open) && self.moves_of(*shard) < STEPS_PER_SHARD_MAX
        };
        let was_tried =
            |key: &Key| self.moves_involving(key).any(|row| row.holder() == row.from || !self.is_finished(row));

        self.plan.steps.iter().take(LOOKAHEAD_STEPS).position(|step| match step {
            Step::Family { key, from, to, .. } if from != to && !self.plan.removes(*to) => {
                self.topic_by_key(key).is_some_and(|row| row.shard == *from)
                    && [from, to].into_iter().all(takes_move)
                    && !was_tried(key)
            }
            Step::Family { .. } | Step::Replica { .. } => false,
        })
    }

    /// Orders the shards by their fitness for another topic, the best first. This many are `arriving` in the shard.
    pub(crate) fn rank(&self, shard: ShardId, arriving: usize) -> impl Ord + use<> {
        let is_spared = shard == ShardId::ZERO && self.shards.len() > SHARDS_WITH_TOPICS_IN_ZERO_MAX;
        (self.plan.removes(shard), is_spared, self.topic_count(shard) + arriving)
    }

    /// The number of unfinished moves from or to a shard.
    fn moves_of(&self, shard: ShardId) -> usize {
        self.moves.values().filter(|row| [row.from, row.to].contains(&shard) && !self.is_finished(row)).count()
    }

    /// The moves of a topic or exchange, and those that are to join it.
    fn moves_involving(&self, key: &Key) -> impl Iterator<Item = &MoveRow> {
        let entity = self.entity_of(key);
        self.moves
            .values()
            .filter(move |row| entity.as_ref() == Some(&row.entity) || (entity.is_some() && entity == row.beside))
    }

    fn entity_of(&self, key: &Key) -> Option<Entity> {
        match key {
            Key::Exchange(name) => Some(Entity::Exchange(name.as_str().into())),
            Key::Id(_) | Key::Name(_) => self.topic_by_key(key).map(|row| Entity::Topic(row.permit.id)),
        }
    }

    fn has_row_in(&self, key: &Key, shard: ShardId) -> bool {
        self.shard_for(key) == shard && (shard != ShardId::ZERO || self.topic_by_key(key).is_some())
    }

    /// Up to `count` steps for what the plan has left in a shard, such as newer topics or exchanges without topics.
    fn leftovers(&self, from: ShardId, count: usize) -> Vec<Step> {
        let topics = self.topics().filter(|row| row.shard == from).map(|row| Key::Name(row.permit.name.clone()));
        let exchanges = self.exchanges().filter(|(_, row)| row.shard == from);
        let keys = topics.chain(exchanges.map(|(name, _)| Key::Exchange(name.clone())));

        let mut added: BTreeMap<ShardId, usize> = BTreeMap::new();
        let step = |key| {
            let open = self.shards.iter().filter(|(_, row)| row.is_open).map(|(id, _)| *id);
            let to = open.min_by_key(|id| self.rank(*id, added.get(id).copied().unwrap_or(0))).unwrap_or_default();
            *added.entry(to).or_default() += 1;
            Step::Family { key, from, to, bytes: 0 }
        };
        keys.take(count).map(step).collect()
    }
}

/// The most steps of a plan. Every node receives the plan again after each action.
pub const STEPS_MAX: usize = 512;
/// In a cluster with more shards, shard 0 is kept free for the table.
pub const SHARDS_WITH_TOPICS_IN_ZERO_MAX: usize = 8;
/// The most moves for one step. A crash can abort a move, but a step that fails this often has a lasting cause.
const ATTEMPTS_MAX: u8 = 3;
/// The most moves from or to a shard beside which a plan begins another. The rest are left for the ties that clients wait for.
const STEPS_PER_SHARD_MAX: usize = MOVES_MAX - 2;
/// The steps among which a plan looks for one to begin.
const LOOKAHEAD_STEPS: usize = 64;
const LEFTOVERS_MAX: usize = 64;
