//! Moves for the model's histories. All families go to a second shard, whose clocks and counters are far from the first's, and the
//! history continues there. The model knows nothing of this, so a move must change nothing that it can see.
//!
//! New topics get the clocks of their shard, which the model has only for the first. The families therefore return before a command
//! that can create a topic, or that concerns the shard as a whole.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use mortarmq_shard::command::members::MemberChange;
use mortarmq_shard::command::{FamilyCommand, MoveStep};
use mortarmq_shard::family::{Entity, Family};
use mortarmq_shard::{Applied, BatchBuilder, BatchTime, Command, Effect, Outcome, Shard, State};
use mortarmq_types::{ClusterTime, Epoch, MoveId, ShardId, TopicIncarnation, WallTime};
use mortarmq_util::Rng;

use crate::contract::model::{Model, Verdict, allowed};

/// The moves of one history.
pub(crate) struct Mover {
    random: Rng,
    /// The first shard, while the families are in another.
    pub(crate) home: Option<Shard>,
    /// The commands that have set the defaults, which every shard needs.
    defaults: Vec<Command>,
    last_move: u64,
}

impl Mover {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Rng::new(seed), home: None, defaults: Vec::new(), last_move: 0 }
    }

    /// Whether the families should change shards before these commands.
    pub(crate) fn wants_move(&mut self, state: &State, commands: &[Command]) -> bool {
        let needs_home = commands.iter().any(needs_home);
        if self.home.is_some() {
            return needs_home;
        }

        !needs_home && state.defaults().apply_version >= 3 && self.random.one_in(4)
    }

    /// Moves every family out of `shard`, and replaces that with the shard that has them then.
    pub(crate) fn move_all(&mut self, shard: &mut Shard, model: &mut Model) -> Verdict {
        let is_leaving = self.home.is_none();
        if is_leaving && shard.state().topics.is_empty() {
            return Ok(());
        }

        let mut target = match self.home.take() {
            Some(home) => home,
            None => self.new_shard(shard.state().wall)?,
        };
        let before = target.state().clone();

        let families = shard.state().families();
        for family in &families {
            if self.random.one_in(5) {
                self.move_one(shard, &mut target, family, false)?;
                model.reach("move that aborts");
            }
            self.move_one(shard, &mut target, family, true)?;
            model.reach(if family.0.len() > 1 { "family of several moved" } else { "family of one moved" });
        }
        allowed!(shard.state().families().is_empty(), "the source has kept {:?}", shard.state().families());

        let source = std::mem::replace(shard, target);
        self.home = is_leaving.then_some(source);
        model.follow_move(&before, shard.state(), !families.is_empty())
    }

    /// Records a batch that the families' shard is about to apply, and keeps the clock of the other one running.
    pub(crate) fn note_batch(&mut self, commands: &[Command], stamp: BatchTime) {
        self.defaults.extend(commands.iter().filter(|command| sets_defaults(command)).cloned());
        if let Some(home) = &mut self.home {
            home.apply(BatchBuilder::default().close(stamp), Epoch::new(1)).expect("an empty batch decodes");
        }
    }

    /// A shard with the same defaults. Each of its three clocks is ahead of the first shard's or behind it, by another amount.
    fn new_shard(&mut self, wall: WallTime) -> Verdict<Shard> {
        let mut shard = Shard::default();
        let id = FamilyCommand::SetShardId(ShardId::new(self.last_move as u32 + 1));
        let jump = self.random.one_in(4).then_some(Command::Restored);
        for command in self.defaults.iter().cloned().chain([Command::Family(id.into())]).chain(jump) {
            run(&mut shard, &command)?;
        }

        let time = *self.random.pick(&[0, 20_000, 900_000, 1 << 40]);
        let gap_ms = self.random.below(time + 1);
        let stamp = BatchTime { time: ClusterTime::new(time), gap_ms, wall };
        shard.apply(BatchBuilder::default().close(stamp), Epoch::new(1)).expect("an empty batch decodes");
        Ok(shard)
    }

    /// Takes the steps of a move, and restarts the shards between some of them.
    fn move_one(&mut self, source: &mut Shard, target: &mut Shard, family: &Family, is_done: bool) -> Verdict {
        self.last_move += 1;
        let id = MoveId::new(self.last_move);
        let first = family.0.first().expect("no family is empty").clone();

        self.step(source, id, MoveStep::Send(first))?;
        self.step(target, id, MoveStep::Receive)?;
        self.step(source, id, MoveStep::Export(family.clone()))?;
        let image = source.state().moves[&id].image().ok_or("the export has left no image")?;
        self.step(target, id, MoveStep::Import(image.without_messages()))?;
        self.step(target, id, MoveStep::Prepare)?;

        let (winner, loser) = if is_done { (target, source) } else { (source, target) };
        self.step(winner, id, MoveStep::Adopt)?;
        self.step(loser, id, MoveStep::Close)?;

        for topic in family.topics() {
            allowed!(!loser.state().topics.contains_key(&topic), "{topic} is live in both shards");
        }
        let adopted = family.0.first().and_then(|first| winner.state().family_of(first));
        allowed!(adopted.as_ref() == Some(family), "{family:?} has become {adopted:?}");
        Ok(())
    }

    fn step(&mut self, shard: &mut Shard, id: MoveId, step: MoveStep) -> Verdict {
        run(shard, &Command::Family(FamilyCommand::Move(id, step).into()))?;
        if self.random.one_in(8) {
            *shard = restart(shard)?;
        }
        Ok(())
    }
}

/// Restores a shard from its snapshot, and checks that nothing has changed.
pub(crate) fn restart(shard: &Shard) -> Verdict<Shard> {
    let encode = |shard: &Shard| {
        let mut bytes = BytesMut::new();
        shard.snapshot().encode(&mut bytes);
        bytes.freeze()
    };

    let bytes = encode(shard);
    let twin = Shard::from_snapshot(bytes.clone()).map_err(|error| format!("P10: the snapshot: {error}"))?;
    allowed!(twin.state() == shard.state() && encode(&twin) == bytes, "P10: the restored shard differs");
    Ok(twin)
}

/// Gives a batch another cluster time.
pub(crate) fn restamp(batch: &Bytes, time: ClusterTime) -> Bytes {
    let mut bytes = BytesMut::from(&batch[..]);
    bytes[5..13].copy_from_slice(&time.get().to_be_bytes());
    bytes.freeze()
}

/// Checks that the only command of a batch has changed the messages of one family, as it was before or is after.
pub(crate) fn compare_reach(before: &State, after: &State, applied: &Applied) -> Verdict {
    let mut topics = BTreeSet::new();
    for effect in &applied.effects {
        match effect {
            Effect::Append(it) => topics.extend([it.topic]),
            Effect::Feed(it) => topics.extend([it.from.topic, it.child]),
            Effect::Copy(it) if it.commit_index == applied.first_index => topics.extend([it.from.topic, it.to.topic]),
            Effect::Ledger(it) if it.event.commit_index == applied.first_index => topics.extend([it.topic]),
            _ => {}
        }
    }

    let is_one_family = |state: &State| {
        let family = topics.first().and_then(|first| state.family_of(&Entity::Topic(*first))).unwrap_or_default();
        topics.is_subset(&family.topics().collect())
    };
    allowed!(topics.len() < 2 || is_one_family(before) || is_one_family(after), "{topics:?} are not one family");
    Ok(())
}

/// Asserts that a copy of the shard can export and adopt each family without a change. This is for histories with another model.
pub(crate) fn assert_movable(shard: &Shard) {
    let mut copy = shard.clone();
    for family in shard.state().families() {
        let first = family.0.first().expect("no family is empty").clone();
        for step in [MoveStep::Send(first), MoveStep::Export(family), MoveStep::Adopt] {
            let command = Command::Family(FamilyCommand::Move(MoveId::new(1), step).into());
            run(&mut copy, &command).expect("the step is valid");
        }
    }

    let stored = |state: &State| -> BTreeMap<TopicIncarnation, Vec<_>> {
        let topics = state.topics.iter();
        topics
            .map(|(id, topic)| {
                (*id, topic.partitions.iter().map(|it| (it.kept.clone(), it.schedule.clone())).collect())
            })
            .collect()
    };
    let [before, after] = [shard.state(), copy.state()];
    assert_eq!(
        (&after.groups, &after.forwarding, &after.catalog),
        (&before.groups, &before.forwarding, &before.catalog)
    );
    assert_eq!(stored(after), stored(before));
}

/// Applies a command that must succeed, without advancing any clock.
fn run(shard: &mut Shard, command: &Command) -> Verdict {
    let mut batch = BatchBuilder::default();
    batch.add(command);
    let stamp = BatchTime { time: shard.state().time, gap_ms: 0, wall: shard.state().wall };

    let applied = shard.apply(batch.close(stamp), Epoch::new(1)).map_err(|error| error.to_string())?;
    allowed!(!matches!(applied.outcomes[0], Outcome::Refused(_)), "{command:?} has {:?}", applied.outcomes);
    shard.check();
    Ok(())
}

fn sets_defaults(command: &Command) -> bool {
    matches!(command, Command::SetDefaults(_) | Command::ChangeDefaults(_) | Command::RaiseApplyVersion { .. })
}

fn needs_home(command: &Command) -> bool {
    match command {
        Command::CreateTopic(_) | Command::CreateQueue(_) | Command::Owner(_) => true,
        Command::ChangeUser(_) | Command::SetNodes(_) | Command::Restored => true,
        Command::Member(member) => matches!(member.change, MemberChange::Lock(_)),
        // The default exchange stays in its shard, with its counters and the streams of sessions.
        Command::Route(route) => route.exchange().is_empty() || route.unresolved.is_some(),
        Command::Commit(commit) => !commit.routes.is_empty(),
        _ => sets_defaults(command),
    }
}
