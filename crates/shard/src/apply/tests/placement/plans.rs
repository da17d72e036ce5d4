//! Rebalances, and the removal of a shard.

use mortarmq_types::{NodeId, ShardId};

use super::{Bench, ONE, place, refused, two_shards};
use crate::command::PlacementCommand::{self, AbortMove, AddShard, BeginMove, CommitMove, Confirm, Place, Register};
use crate::family::{Entity, Family, Key};
use crate::placement::plan::{Goal, PlanCommand, Step};
use crate::placement::{MoveTarget, NewMove, Placement, PlacementError};

impl Bench {
    fn places(&self) -> &Placement {
        &self.shard.state().placement
    }

    /// Takes the plan's actions until it waits or ends.
    fn advance_plan(&mut self) {
        while self.places().next_action(3).is_some() {
            self.placement(PlacementCommand::Plan(PlanCommand::Advance(self.places().plan().actions)));
        }
    }

    /// Decides the running move, and has both shards confirm that.
    fn end_move(&mut self, abort: Option<&str>) {
        let (id, row) = self.places().undecided().next().expect("a move runs");
        let commit = CommitMove(id, Family([row.entity.clone()].into()));
        self.placement(abort.map_or(commit, |reason| AbortMove(id, reason.to_owned())));
        assert_eq!(self.places().next_action(3), None, "the family is not live yet");

        self.confirm_and_advance();
    }

    fn confirm_and_advance(&mut self) {
        for shard in [ShardId::ZERO, ONE] {
            self.placement(Confirm(shard, u64::MAX));
        }
        self.advance_plan();
    }
}

fn start(goal: Goal, topics: &[&str]) -> PlacementCommand {
    let step = |name: &&str| Step::Family { key: Key::Name(name.to_string()), from: ShardId::ZERO, to: ONE, bytes: 0 };
    PlacementCommand::Plan(PlanCommand::Start(goal, topics.iter().map(step).collect()))
}

fn move_a() -> PlacementCommand {
    BeginMove(NewMove { key: Key::Name("a".to_owned()), to: MoveTarget::Shard(ONE), unties: false })
}

#[test]
fn rebalance_skips_a_step_after_three_aborts() {
    let (mut first, _) = two_shards();
    first.placement(start(Goal::Balance, &["a", "deleted", "b"]));
    assert_eq!(first.placement(start(Goal::Remove(ONE), &[])), refused(PlacementError::PlanRunning));

    first.advance_plan();
    for abort in [Some("crash"), Some("crash"), Some("too large"), Some("crash"), None] {
        first.end_move(abort);
    }

    let plan = first.places().plan();
    assert_eq!((plan.is_running, plan.done, plan.failure.as_deref()), (false, 3, Some("step 1 failed: too large")));
    assert!(first.places().topics().map(|row| row.shard.get()).eq([0, 1]));
}

#[test]
fn p1_removal_waits_for_every_topic_and_exchange() {
    let (mut first, _) = two_shards();
    first.placement(Register(ONE, NodeId::new(1), 7));
    first.placement(move_a());
    first.placement(start(Goal::Remove(ONE), &[]));
    assert_eq!(first.places().next_action(3), None, "a family is on its way in");

    let family = Family([Entity::Topic(first.id_of("a").unwrap()), Entity::Exchange("events".into())].into());
    first.placement(CommitMove(1.into(), family));
    first.confirm_and_advance();
    first.end_move(None);
    assert_eq!(first.placement(move_a()), refused(PlacementError::NotOpen(ONE)));

    first.placement(place("elsewhere"));
    first.placement(Place("child".to_owned(), vec![ONE]));
    first.end_move(None);
    first.end_move(None);
    assert!(first.places().moves().values().map(|row| &row.name).eq(["a", "a", "events", "child"]));
    assert_eq!(first.places().removed()[&ONE].retired[&NodeId::new(1)], 7);

    first.placement(AddShard([NodeId::new(1)].into()));
    assert!(first.places().shards().keys().map(|id| id.get()).eq([0, 2]));
}

#[test]
fn p1_removal_stops_at_a_family_that_cannot_move() {
    let (mut first, _) = two_shards();
    first.placement(place("c"));
    first.placement(start(Goal::Remove(ONE), &[]));

    first.advance_plan();
    for _ in 0..3 {
        first.end_move(Some("disk full"));
    }

    assert!(!first.places().plan().is_running && first.row(ONE).is_open);
    assert_eq!(first.places().topic_count(ONE), 1);
}
