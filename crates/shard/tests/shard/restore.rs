//! Goal: a restore has each topic exactly once. Method: save three shards after every step of some moves, and restore all combinations.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use mortarmq_shard::command::PlacementCommand::{
    AbortMove, AddShard, BeginMove, CommitMove, Confirm, Follow, Open, Place, Recover, Register,
};
use mortarmq_shard::command::{CreateTopic, FamilyCommand, MoveStep, PlacementCommand};
use mortarmq_shard::family::{Entity, Key};
use mortarmq_shard::job_ids::IdKey;
use mortarmq_shard::placement::plan::{Goal, PlanCommand};
use mortarmq_shard::placement::{MoveTarget, NewMove};
use mortarmq_shard::restore::{Cut, Extent, Mismatch, batch_after, closing_commands, rejoining};
use mortarmq_shard::{Command, Defaults, MessageLocation, Outcome, Overview, SettingsPatch, Shard};
use mortarmq_types::{Epoch, MoveId, Mutant, NodeId, Partition, Seq, ShardId, TopicIncarnation, mutants};

/// Three shards, and their states after each step.
struct History {
    shards: [Shard; 3],
    moments: Vec<[Shard; 3]>,
    /// The number of steps after which the cluster gets the key of its job ids.
    upgrades_after: Option<usize>,
}

impl History {
    /// The topic `a` moves from shard 0 to 1 and on to 2. Its move back to 0 is aborted.
    fn new() -> Self {
        Self::with_upgrade(None)
    }

    fn with_upgrade(upgrades_after: Option<usize>) -> Self {
        let mut first = first_shard();
        for command in [AddShard([OLD_NODE].into()), Open(ONE), Open(ShardId::new(2))] {
            apply(&mut first, placement(command));
        }

        let mut history = Self { shards: [first, empty(1), empty(2)], moments: Vec::new(), upgrades_after };
        for (from, to) in [(0, 1), (1, 2), (2, 0)] {
            let id = MoveId::new(from as u64 + 1);
            let family = history.shards[from].state().family_of(&Entity::Topic(TOPIC)).unwrap();
            let target = MoveTarget::Shard(ShardId::new(to as u32));
            history.instruct(BeginMove(NewMove { key: Key::Id(TOPIC), to: target, unties: false }), [from, to]);

            history.step(from, id, MoveStep::Export(family.clone()));
            let import = history.shards[from].state().moves[&id].image().unwrap().without_messages();
            history.step(to, id, MoveStep::Import(import));
            history.step(to, id, MoveStep::Prepare);

            history.instruct(if to == 0 { AbortMove(id, String::new()) } else { CommitMove(id, family) }, [from, to]);
        }
        history
    }

    /// Changes the table, and has these shards follow it.
    fn instruct(&mut self, command: PlacementCommand, shards: [usize; 2]) {
        self.run(0, placement(command));

        for shard in shards {
            let id = ShardId::new(shard as u32);
            self.run(shard, instructions(&self.shards[0], id));
            let applied = self.shards[shard].state().applied_placement.applied;
            apply(&mut self.shards[0], placement(Confirm(id, applied)));
        }
    }

    fn step(&mut self, shard: usize, id: MoveId, step: MoveStep) {
        self.run(shard, Command::Family(FamilyCommand::Move(id, step).into()));
    }

    fn run(&mut self, shard: usize, command: Command) {
        apply(&mut self.shards[shard], command);
        if self.upgrades_after == Some(self.moments.len()) {
            self.shards.iter_mut().for_each(|shard| apply(shard, Command::RaiseApplyVersion { version: 6 }));
            apply(&mut self.shards[0], Command::SetIdKey(KEY));
        }
        self.moments.push(self.shards.clone());
    }

    /// Restores every combination of moments that a backup would accept. Returns the number of copies of `a` in each.
    fn copies(&self) -> BTreeMap<[usize; 3], Result<usize, Mismatch>> {
        let count = self.moments.len();
        let has_topic = |shard: &&Shard| shard.state().topics.contains_key(&TOPIC);

        let mut copies = BTreeMap::new();
        for number in 0..count.pow(3) {
            let moments = [number % count, number / count % count, number / count / count];
            let saved = [0, 1, 2].map(|shard| &self.moments[moments[shard]][shard]);
            let cuts = saved.map(|shard| Cut::of(shard.state()));

            if cuts[0].further_shards().all(|shard| cuts[0].admits(shard, &cuts[shard.get() as usize])) {
                copies.insert(moments, restore(&saved).map(|shards| shards.iter().filter(has_topic).count()));
            }
        }
        copies
    }
}

fn apply(shard: &mut Shard, command: Command) {
    let applied = shard.apply(batch_after(shard.state(), &[command]), Epoch::new(1)).unwrap();
    assert!(!matches!(applied.outcomes[0], Outcome::Refused(_)), "{applied:?}");
    shard.check();
}

fn placement(command: PlacementCommand) -> Command {
    Command::Placement(command.into())
}

fn instructions(first: &Shard, shard: ShardId) -> Command {
    let row = &first.state().placement.shards()[&shard];
    placement(Follow(row.confirmed, row.instructions.clone()))
}

fn empty(id: u32) -> Shard {
    let mut shard = Shard::default();
    apply(&mut shard, Command::SetDefaults(Defaults { apply_version: 3, ..Defaults::BUILD }.into()));
    apply(&mut shard, Command::Family(FamilyCommand::SetShardId(ShardId::new(id)).into()));
    shard
}

/// Shard 0 with the topic `a`, and a table in which shard 1 is not open yet.
fn first_shard() -> Shard {
    let mut shard = empty(0);
    apply(&mut shard, Command::SetClusterId([1; 16]));
    apply(&mut shard, Command::CreateTopic(CreateTopic { name: "a".to_owned(), settings: SettingsPatch::default() }));
    apply(&mut shard, placement(AddShard([OLD_NODE].into())));
    shard
}

fn restore(saved: &[&Shard]) -> Result<Vec<Shard>, Mismatch> {
    let shards = (0..).map(ShardId::new).zip(saved.iter().copied().cloned()).collect();
    let commands = closing_commands(shards, (NODE, 1), NEW_CLUSTER, Extent::Whole)?;

    let mut restored = Vec::new();
    for (mut shard, commands) in saved.iter().copied().cloned().zip(commands.into_values()) {
        for command in commands {
            apply(&mut shard, command);
        }

        let mut bytes = BytesMut::new();
        shard.snapshot().encode(&mut bytes);
        restored.push(Shard::from_snapshot(bytes.freeze()).unwrap());
    }
    Ok(restored)
}

/// Whether shard 0 was saved first, as in a backup. The replicas of stopped nodes can be of any age.
fn is_backup(moments: [usize; 3]) -> bool {
    moments[0] <= moments[1].min(moments[2])
}

#[test]
#[ignore = "slow"]
fn p1_moving_topic_is_restored_once() {
    let history = History::new();
    let copies = history.copies();

    assert!((0..history.moments.len()).all(|moment| copies.contains_key(&[moment; 3])), "each moment can be saved");
    for (moments, copies) in copies {
        assert!(copies == Ok(1) || (copies.is_err() && !is_backup(moments)), "{moments:?}: {copies:?}");
    }
}

/// Restores one shard under a table that awaits it. Returns it with the names of the missing topics.
fn rejoin(first: &Shard, id: ShardId, mut saved: Shard) -> (Shard, Vec<String>) {
    let plan = rejoining(saved.clone(), id, &Overview::of(first.state(), 1), 7).unwrap();
    for command in plan.commands {
        saved.apply(batch_after(saved.state(), &[command]), Epoch::new(1)).unwrap();
    }

    apply(&mut saved, instructions(first, id));
    assert_eq!(saved.state().applied_placement.applied, first.state().placement.shards()[&id].issued());
    assert!(saved.state().moves.is_empty() && saved.state().shard_id() == id);
    (saved, plan.missing)
}

fn count_copies(shards: &[Shard]) -> usize {
    shards.iter().filter(|shard| shard.state().topics.contains_key(&TOPIC)).count()
}

#[test]
#[ignore = "slow"]
fn p1_recovered_shard_of_any_age_doubles_nothing_and_reports_its_losses() {
    let moments = History::new().moments;
    let ages = || moments.iter().map(|shards| shards[1].clone()).chain([Shard::default()]).enumerate();

    for (now, shards) in moments.iter().enumerate() {
        let mut running = History { shards: shards.clone(), moments: Vec::new(), upgrades_after: None };
        running.instruct(Recover(ONE, NODE), [0, 2]);
        let unrelated = running.shards[0].state().placement.undecided().map(|(id, _)| id).next();
        unrelated.into_iter().for_each(|id| running.instruct(AbortMove(id, String::new()), [0, 2]));

        for (then, saved) in ages() {
            let (restored, missing) = rejoin(&running.shards[0], ONE, saved);
            assert!(restored.state().last_delivery > shards[1].state().last_delivery);
            running.shards[1] = restored;

            assert_eq!(count_copies(&running.shards) + missing.len(), 1, "saved at {then}, recovered at {now}");
            assert!(then != now || missing.is_empty(), "a current survivor has lost the topic at {now}");
        }
    }
}

#[test]
fn second_recovery_from_one_source_assigns_later_group_ids() {
    let mut first = first_shard();
    let ids = [NODE, OLD_NODE].map(|node| {
        apply(&mut first, placement(Recover(ONE, node)));
        rejoin(&first, ONE, empty(1)).0.state().last_group_id
    });

    assert!(ids[1] > ids[0].plus(1 << 32));
}

#[test]
fn p1_shards_restored_one_by_one_have_the_topic_once() {
    for mut shards in History::new().moments {
        let saved = (0..).map(ShardId::new).zip(shards.clone()).collect();
        for command in closing_commands(saved, (NODE, 1), NEW_CLUSTER, Extent::Table).unwrap().into_values().flatten() {
            apply(&mut shards[0], command);
        }

        for id in 1..3 {
            shards[id] = rejoin(&shards[0], ShardId::new(id as u32), shards[id].clone()).0;
            assert_eq!(shards[id].state().catalog.lineage.cluster_id(), Some(NEW_CLUSTER));
        }
        assert_eq!(count_copies(&shards), 1);
    }
}

#[test]
#[ignore = "needs the planted bugs"]
fn backup_spans_move_loses_the_topic() {
    let mut history = History::new();
    history.moments = history.moments.into_iter().step_by(2).collect();

    if mutants::choose(Some(Mutant::BackupSpansMove)) {
        assert!(history.copies().into_iter().any(|(moments, copies)| is_backup(moments) && copies == Ok(0)));
    }
}

#[test]
fn topic_is_sealed_wherever_the_upgrade_finds_it() {
    let message = MessageLocation { topic: TOPIC, partition: Partition::ZERO, seq: Seq::FIRST };

    for step in 0..History::new().moments.len() {
        for [first, others @ ..] in &History::with_upgrade(Some(step)).moments[step..] {
            let restored = restore(&[first, &others[0], &others[1]]).unwrap();
            let ids: BTreeSet<_> = restored.iter().map(|shard| shard.state().catalog.job_id(message)).collect();
            assert_eq!(ids.len(), 1, "all shards agree after an upgrade at step {step}");

            for catalog in restored.iter().map(|shard| &shard.state().catalog) {
                assert_eq!(catalog.lineage.id_key(), Some(KEY));
                assert!(catalog.has_final_ids(TOPIC));
            }
        }
    }
}

#[test]
fn reserved_topics_get_new_message_ids() {
    let mut first = first_shard();
    apply(&mut first, placement(Open(ONE)));
    apply(&mut first, placement(Place("c".to_owned(), vec![ONE])));
    let permit = &first.state().placement.topic("c").unwrap().permit;

    for shard in restore(&[&first, &empty(1)]).unwrap() {
        for topic in [permit.id, permit.dead_letters] {
            let message = MessageLocation { topic, partition: Partition::ZERO, seq: Seq::FIRST };
            assert_eq!(shard.state().catalog.lineage.cluster_of(message), Some(NEW_CLUSTER));
        }
    }
}

#[test]
fn unopened_shard_is_founded_again() {
    let mut first = first_shard();
    apply(&mut first, placement(Register(ONE, OLD_NODE, 40)));
    apply(&mut first, placement(Confirm(ONE, 4)));

    let first = restore(&[&first]).unwrap().remove(0);
    let row = &first.state().placement.shards()[&ONE];
    assert_eq!((row.founder, &row.replicas), (None, &[(NODE, 0)].into()));

    let mut second = empty(1);
    apply(&mut second, instructions(&first, ONE));
    assert_eq!(second.state().catalog.lineage, first.state().catalog.lineage);
}

#[test]
fn running_plan_is_stopped() {
    let mut first = first_shard();
    apply(&mut first, placement(PlacementCommand::Plan(PlanCommand::Start(Goal::Remove(ONE), Vec::new()))));

    let restored = restore(&[&first]).unwrap().remove(0);
    let plan = restored.state().placement.plan();
    assert_eq!((plan.is_running, plan.failure.as_deref()), (false, Some("the cluster was restored")));
}

const ONE: ShardId = ShardId::new(1);
const TOPIC: TopicIncarnation = TopicIncarnation::new(1);
const OLD_NODE: NodeId = NodeId::new(1);
const NODE: NodeId = NodeId::new(9);
const NEW_CLUSTER: [u8; 16] = [2; 16];
const KEY: IdKey = IdKey([5; 16]);
