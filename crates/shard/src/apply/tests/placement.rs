//! The placement table, and the shards that follow it.

mod plans;

use mortarmq_types::{NodeId, ShardId, TopicIncarnation};

use super::routes::topic;
use super::{Bench, Shard, TOPIC};
use crate::command::PlacementCommand::{
    AddShard, Confirm, Follow, Forget, MoveReplica, Open, Place, Register, Retire, Revoke,
};
use crate::command::{Command, PlacementCommand};
use crate::placement::{PlacementError, ShardRow};
use crate::settings::Setting;
use crate::{DefaultKey, DefaultsPatch, Outcome, Refusal};

const ONE: ShardId = ShardId::new(1);

impl Bench {
    fn placement(&mut self, command: PlacementCommand) -> Outcome {
        self.outcome(Command::Placement(Box::new(command)))
    }

    fn row(&self, shard: ShardId) -> &ShardRow {
        &self.shard.state().placement.shards()[&shard]
    }

    /// The command with a shard's unconfirmed instructions.
    fn instructions(&self, shard: ShardId) -> PlacementCommand {
        Follow(self.row(shard).confirmed, self.row(shard).instructions.clone())
    }

    fn id_of(&self, name: &str) -> Option<TopicIncarnation> {
        Some(self.shard.state().catalog.topic(name)?.id)
    }

    fn change_default(&mut self, setting: Setting, value: u64) {
        let patch = DefaultsPatch::try_from(vec![(DefaultKey::Setting(setting).number(), value)]).unwrap();
        assert_eq!(self.outcome(Command::ChangeDefaults(patch)), Outcome::Changed);
    }
}

/// Shard 0 with the topics `a` and `b`, and the open shard 1.
fn two_shards() -> (Bench, Bench) {
    let mut first = Bench::source();
    first.placement(AddShard([1, 2].map(NodeId::new).into()));
    first.placement(Open(ONE));

    let mut second = Bench::empty(1, 5000);
    second.placement(first.instructions(ONE));
    (first, second)
}

fn place(name: &str) -> PlacementCommand {
    Place(name.to_owned(), vec![ShardId::ZERO, ONE])
}

fn refused(error: PlacementError) -> Outcome {
    Outcome::Refused(error.into())
}

#[test]
fn new_topics_go_to_the_open_shard_with_the_fewest() {
    let (mut first, _) = two_shards();
    first.placement(AddShard([NodeId::new(3)].into()));

    for name in ["c", "C", "d", "e"] {
        assert_eq!(first.placement(Place(name.to_owned(), [0, 1, 2].map(ShardId::new).into())), Outcome::Done);
    }

    let rows = first.shard.state().placement.topics().map(|row| (&*row.permit.name, row.shard.get()));
    assert!(rows.eq([("a", 0), ("b", 0), ("c", 1), ("d", 1), ("e", 0)]));
    assert_eq!(first.placement(Place("f".to_owned(), vec![ShardId::new(2)])), refused(PlacementError::NoShard));
}

#[test]
fn a_permit_creates_one_topic_in_one_shard() {
    let (mut first, mut second) = two_shards();
    first.placement(place("c"));
    assert_eq!(second.outcome(topic("c", &[])), refused(PlacementError::NoPermit));

    second.placement(first.instructions(ONE));
    assert_eq!(first.outcome(topic("c", &[])), refused(PlacementError::NoPermit));
    assert_eq!(second.outcome(topic("C", &[])), Outcome::Refused(Refusal::NameCase { existing: "c".to_owned() }));

    second.outcome(topic("c", &[]));
    assert_eq!(second.id_of("c"), Some(first.shard.state().placement.topic("c").unwrap().permit.id));

    second.outcome(Command::DeleteTopic { name: "c".to_owned() });
    second.placement(first.instructions(ONE));
    assert_eq!(second.outcome(topic("c", &[])), refused(PlacementError::NoPermit));
}

#[test]
fn late_cleanup_spares_the_next_topic_of_that_name() {
    let (mut first, mut second) = two_shards();
    first.placement(place("c"));
    second.placement(first.instructions(ONE));
    let row = first.shard.state().placement.topic("c").unwrap().clone();
    let old = vec![("c".to_owned(), row.permit.id)];

    second.placement(Revoke(old.clone()));
    assert_eq!(second.outcome(topic("c", &[])), refused(PlacementError::NoPermit));
    first.placement(Forget(vec![row.clone()]));
    first.placement(place("c"));
    second.placement(first.instructions(ONE));

    first.placement(Forget(vec![row.clone()]));
    second.placement(Revoke(old.clone()));
    second.outcome(topic("c", &[]));
    assert!(second.id_of("c") > Some(old[0].1));
    assert_eq!(first.shard.state().placement.shard_of(second.id_of("c").unwrap()), Some(ONE));
}

#[test]
fn instructions_apply_once_and_in_order() {
    let (mut first, mut second) = two_shards();
    first.placement(Confirm(ONE, 3));
    first.change_default(Setting::LeaseMs, 7000);
    let earlier = first.instructions(ONE);

    first.placement(Confirm(ONE, 4));
    first.change_default(Setting::LeaseMs, 9000);
    let later = first.instructions(ONE);

    assert_eq!(second.placement(later.clone()), refused(PlacementError::Gap));
    for command in [earlier.clone(), later, earlier] {
        assert_eq!(second.placement(command), Outcome::Done);
    }
    assert_eq!(second.shard.state().defaults(), first.shard.state().defaults());
}

#[test]
fn a_new_shard_inherits_the_defaults() {
    let mut first = Bench::source();
    first.change_default(Setting::MaxAttempts, 17);
    first.placement(AddShard([NodeId::new(1)].into()));

    let mut second = Bench::empty(1, 0);
    second.change_default(Setting::LeaseMs, 7000);
    second.placement(first.instructions(ONE));
    assert_eq!(second.shard.state().defaults(), first.shard.state().defaults());
}

#[test]
fn p1_only_the_first_registered_incarnation_founds_a_shard() {
    let (mut first, _) = two_shards();
    for (node, incarnation) in [(2, 40), (1, 50), (2, 60), (2, 45)] {
        first.placement(Register(ONE, NodeId::new(node), incarnation));
    }

    assert_eq!(first.row(ONE).founder, Some((NodeId::new(2), 40)));
    assert!(first.row(ONE).replicas.values().eq(&[50, 60]));
    assert_eq!(first.placement(Register(ONE, NodeId::new(3), 1)), refused(PlacementError::UnknownShard(ONE)));
}

#[test]
fn a_replica_that_has_left_does_not_return_through_a_late_command() {
    let (mut first, _) = two_shards();
    let [one, three] = [1, 3].map(NodeId::new);
    first.placement(Register(ONE, one, 40));
    first.placement(MoveReplica(ONE, one, three));
    let retirement = Retire(ONE, one, first.row(ONE).leaving[&one]);
    first.placement(retirement.clone());

    first.placement(MoveReplica(ONE, three, one));
    first.placement(Register(ONE, one, 40));
    assert_eq!(first.row(ONE).replicas[&one], 0);

    first.placement(MoveReplica(ONE, one, NodeId::new(4)));
    first.placement(retirement);
    assert!(first.row(ONE).leaving.contains_key(&one));
}

#[test]
fn snapshots_keep_the_table_and_the_permits() {
    let (mut first, mut second) = two_shards();
    first.placement(Register(ONE, NodeId::new(1), 9));
    first.placement(place("c"));
    first.placement(place("d"));
    second.placement(first.instructions(ONE));
    second.outcome(topic("c", &[]));

    assert_eq!(first.shard.state().placement.shard_of(TOPIC), Some(ShardId::ZERO));
    for bench in [first, second] {
        assert_eq!(Shard::from_snapshot(bench.encode()).unwrap().state(), bench.shard.state());
    }
}
