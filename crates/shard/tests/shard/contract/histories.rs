//! Goal: P3 to P10, as stated in `docs/guarantees.md`, hold for every history. Method: the shard (as the leader's encoded batches)
//! and the model run the same random commands; after each batch, every response, delivery, (message, group) pair and counter is
//! compared. The shard is occasionally restored from its own snapshot. A failing history is shrunk before it is reported.
//!
//! `MORTARMQ_SEED=N` sets the first seed, and `MORTARMQ_CASES=N` the number of histories.

use crate::contract::compare::{compare, compare_files, compare_words};
use crate::contract::families::{Mover, compare_reach, restamp, restart};
use crate::contract::model::Model;
use crate::contract::op::{DELAYED_MAX, Op, WINDOW};
use bytes::Bytes;
use mortarmq_delivery::{Entry, GroupPartition};
use mortarmq_shard::command::{STEPS_MAX, batch::Batch};
use mortarmq_shard::{Applied, BatchBuilder, BatchTime, Command, Defaults, Shard, State};
use mortarmq_types::{ClusterTime, Epoch, Mutant, Seq, WallTime, mutants};
use mortarmq_util::Rng;
use mortarmq_util::testing::is_full_search;
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, Strategy, TestCaseError, any, prop_oneof};
use proptest::test_runner::{RngAlgorithm, TestError, TestRng, TestRunner};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Cases that a run must hit at least [`LEAST`] times each. When you add a command, add its important cases here.
const CASES_THAT_MATTER: &[&str] = &[
    "expiry and ack in one batch",
    "nack of a key's first with followers leased",
    "dead letter",
    "purge while leased",
    "deletion while leased",
    "settle of what lost its worth while leased",
    "delay due while its key is leased",
    "duplicate at the window's edge",
    "seek forwards that drops",
    "seek backwards that replays",
    "seek backwards while leased",
    "seek backwards with messages settled above",
    "resume with deliveries out",
    "redrive",
    "redrive while its key is leased",
    "redriven message that dies again",
    "dead letter that is dropped by itself",
    "image taken and gone on from",
    "a pull came again",
    "a pull came again, and nothing of it is live",
    "delivered alone",
    "nothing for who is to become empty, or holds what is alone",
    "packed",
    "trim",
    "trim while leased",
    "trimmed message that goes when its lease ends",
    "trim over a redriven message",
    "trim of what is delayed",
    "trim of a delayed message that nobody will receive",
    "default retention that stops at unfinished work",
    "idle group kept for unfinished work",
    "setting changed while leases are live",
    "setting changed while retries wait",
    "order changed while leases are live",
    "partition added under load",
    "initial values changed",
    "group that nobody uses expires",
    "key repeated inside its window",
    "key repeated at the edge of its window",
    "key repeated after its window",
    "key that another topic knows",
    "facts that go for room",
    "new producer refused at the bound",
    "new key refused at the bound",
    "new delay refused at the bound",
    "not passed over at the bound",
    "command of a later apply version",
    "group created without a member",
    "take from any partition",
    "take from one partition",
    "take repeated while it holds leases",
    "take of an isolated message",
    "idle group kept for a lease",
    "lease of 0 ms",
    "extension by 0 ms",
    "extension that shortens a lease",
    "topic created with its queue",
    "queue whose name is taken",
    "queue changed",
    "group follows its topic",
    "queue change rejected",
    "missing queue created by a change",
    "first schema added by a change",
    "later schema version",
    "schema based on another version",
    "publish under a schema",
    "publish validated against another schema version",
    "record with a partition of its own",
    "deletion of a topic with a schema",
    "late deletion of a topic whose name is reused",
    "topic declared by an owner",
    "deletion by another owner",
    "topic transferred",
    "user created",
    "user whose name is taken",
    "password changed",
    "grants changed",
    "user deleted",
    "change of an unknown user",
    "attach",
    "former child attached again",
    "topic created as a child",
    "child that inherits its partition count",
    "chain of links",
    "second parent",
    "other invalid link",
    "retention too short for a delay",
    "child with other schemas",
    "child with equal schemas",
    "schemas adopted",
    "schema change of a child",
    "schema change that reaches a child",
    "partition added to a parent",
    "publish to a delay child",
    "trim that stops at a link",
    "detach that drops",
    "deletion of a parent that drops",
    "deletion of a child that drops",
    "copy at the time of its publish",
    "copy by a delay link",
    "copy with an index range",
    "copy with a TTL",
    "copy placed round-robin",
    "copy that enters the schedule",
    "copy that is late by less than an interval",
    "feed before the delay is over",
    "feed without the index entry",
    "feed that stops at max_messages",
    "feed blocked by a full schedule",
    "feed blocked near the entry limit",
    "profile stored",
    "key repeated after a purge",
    "strict key after the usual window",
    "delete while leased",
    "delete that ends a later lease",
    "delete of a hidden message",
    "delete after the lease ended",
    "message hidden after its lease ended",
    "old handle that changes nothing",
    "follower that stays hidden",
    "retry that is requeued",
    "repeated take that restarts its leases",
    "repeat of a take whose leases have changed",
    "dead letter in a named topic",
    "last attempt while the dead-letter topic is missing",
    "message moved",
    "move of a message that is not visible",
    "move of a message that the task has passed",
    "move task completed",
    "move that waits for an earlier message of its key",
    "move task canceled",
    "move task failed",
    "second move task of a queue",
    "transaction committed",
    "transaction repeated",
    "transaction with a lost lease",
    "transaction whose leases are acked",
    "transaction whose publish is refused",
    "revocation confirmed",
    "revocation timed out",
    "lease released by a revocation",
    "confirmation of a notice that is not current",
    "isolated message in an exclusive group",
];

const LEAST: u64 = 100;
/// The number of histories in the full search.
const FULL_CASES: u64 = 1500;
/// The fewest histories of a [`search`] in the default run.
const SAMPLE_MIN: u64 = 20;

/// One batch: a clock advance and the operations that follow it.
#[derive(Clone, Debug)]
struct Step {
    advance: Advance,
    gap_ms: u64,
    snapshot: bool,
    ops: Vec<Op>,
}

#[derive(Clone, Copy, Debug)]
enum Advance {
    Ms(u64),
    /// Advances to `before_ms` before the shard's next wakeup.
    NextDue {
        before_ms: u64,
    },
}

/// A shard and its model.
#[derive(Default)]
struct ModelRun {
    shard: Shard,
    model: Model,
    time: u64,
    /// Whether the shard's capacity is so small that it is often full. Every command then gets its own batch.
    is_tight: bool,
    /// Moves the topics between shards, in some histories.
    mover: Option<Mover>,
}

impl ModelRun {
    /// Applies a batch to both and compares them.
    fn batch(&mut self, advance_ms: u64, gap_ms: u64, builder: &mut BatchBuilder) -> Result<(), String> {
        let time = self.time + advance_ms;
        let stamp = BatchTime { time: ClusterTime::new(time), gap_ms, wall: WallTime::new(time + 1_000_000) };
        let bytes = builder.close(stamp);
        let commands = commands(bytes.clone());

        if let Some(mut mover) = self.mover.take_if(|mover| mover.wants_move(self.shard.state(), &commands)) {
            // The model must see everything that is due, so none of it may happen in the batches of a move.
            while self.shard.state().next_due().is_some_and(|due| due <= self.shard.state().time) {
                let stamp = BatchTime { time: ClusterTime::new(self.time), gap_ms: 0, wall: self.shard.state().wall };
                self.apply(&BatchBuilder::default().close(stamp), stamp, Some(&mut mover))?;
            }
            mover.move_all(&mut self.shard, &mut self.model)?;
            self.mover = Some(mover);
        }

        let mut mover = self.mover.take();
        let verdict = self.apply(&bytes, stamp, mover.as_mut());
        self.mover = mover;
        verdict
    }

    /// Applies a batch, whose timestamp is in the model's time, in the shard that has the topics.
    fn apply(&mut self, bytes: &Bytes, stamp: BatchTime, mut mover: Option<&mut Mover>) -> Result<(), String> {
        let commands = commands(bytes.clone());
        let advance_ms = stamp.time.get() - std::mem::replace(&mut self.time, stamp.time.get());
        if let Some(mover) = &mut mover {
            mover.note_batch(&commands, stamp);
        }

        let before = self.shard.state().clone();
        let needed = self.model.needed();
        let stamp = BatchTime { time: before.time.after_ms(advance_ms), ..stamp };
        let applied = self.shard.apply(restamp(bytes, stamp.time), Epoch::new(1));
        let mut applied = applied.map_err(|error| error.to_string())?;
        self.finish_repositions(stamp, &mut applied)?;

        let expected = BatchTime { gap_ms: stamp.gap_ms.min(advance_ms), ..stamp };
        if applied.stamp != expected {
            return Err(format!("the stamp {expected:?} took effect as {:?}", applied.stamp));
        }
        applied.stamp.time = ClusterTime::new(self.time);

        self.model.observe(self.shard.state());
        if self.is_tight {
            self.model.observe_bound(&before, self.shard.state());
        }
        self.model.apply(&commands, &applied).map_err(|text| format!("{text}\n{}", told(&before)))?;

        let home = mover.and_then(|mover| mover.home.as_ref());
        if home.is_some() {
            self.model.reach("batch in another shard");
        }
        compare(&mut self.model, self.shard.state(), home.unwrap_or(&self.shard).state())?;
        if commands.len() == 1 && self.model.defaults().apply_version >= 3 {
            compare_reach(&before, self.shard.state(), &applied)?;
        }
        compare_words(&before, self.shard.state(), &applied.effects)?;
        compare_files(&needed, &self.model, &applied.effects)?;
        self.shard.check();
        self.count_unpacking(&commands, &before);
        Ok(())
    }

    /// Records the command that has removed or unpacked packed messages, if it was alone in its batch.
    fn count_unpacking(&mut self, commands: &[Command], before: &State) {
        if packed(self.shard.state()) >= packed(before) {
            return;
        }

        self.model.reach(match commands {
            [Command::PurgeGroup { .. }] => "purge of packed messages",
            [Command::SeekGroup { .. }] => "seek over packed messages",
            [Command::Trim(_)] => "trim of packed messages",
            [Command::ChangeGroup(_)] => "change of order that unpacks",
            [Command::ChangeJob(_)] => "job change that unpacks",
            [Command::Settle(_)] => "settle that unpacks",
            _ => return,
        });
    }

    /// A large move continues over later batches in bounded steps, even after a snapshot restore. The model moves in one step, so
    /// it checks the combined effects.
    fn finish_repositions(&mut self, stamp: BatchTime, applied: &mut Applied) -> Result<(), String> {
        let partitions = |state: &State| {
            state
                .groups
                .values()
                .flat_map(|group| group.partitions.made().map(|(_, it)| it.clone()))
                .collect::<Vec<_>>()
        };
        while partitions(self.shard.state()).iter().any(GroupPartition::is_repositioning) {
            let before = partitions(self.shard.state());
            self.go_on_from_snapshot()?;
            let bytes = BatchBuilder::default().close(stamp);
            let went_on = self.shard.apply(bytes, Epoch::new(1)).map_err(|error| error.to_string())?;
            self.shard.check();
            applied.effects.extend(went_on.effects);
            let offered = |it: &GroupPartition| it.passed_over() + it.packed();
            let gone = |(before, after): (&GroupPartition, &GroupPartition)| offered(before).abs_diff(offered(after));
            let steps: u64 = before.iter().zip(&partitions(self.shard.state())).map(gone).sum();
            if steps > u64::from(STEPS_MAX) {
                return Err(format!("a move took {steps} steps in one batch"));
            }
            self.model.reach("move that goes on with the next batch");
        }
        Ok(())
    }

    fn step(&mut self, step: &Step) -> Result<(), String> {
        let advance_ms = match step.advance {
            Advance::Ms(ms) => ms,
            Advance::NextDue { before_ms } => {
                let due = self.shard.state().next_due().map_or(0, ClusterTime::get);
                due.saturating_sub(before_ms).saturating_sub(self.shard.state().time.get()).min(100_000)
            }
        };
        let mut builder = BatchBuilder::default();
        // The first batch moves the clock.
        let mut moves = Some((advance_ms, step.gap_ms));
        let mut alone = false;
        for (place, op) in step.ops.iter().enumerate() {
            if alone || self.is_tight || (op.stands_alone() && place > 0) {
                let (advance_ms, gap_ms) = moves.take().unwrap_or_default();
                self.batch(advance_ms, gap_ms, &mut builder)?;
            }
            alone = op.stands_alone();
            op.add(&self.model, &mut builder);
        }
        let (advance_ms, gap_ms) = moves.take().unwrap_or_default();
        self.batch(advance_ms, gap_ms, &mut builder)?;
        if step.snapshot {
            self.go_on_from_snapshot()?;
        }
        Ok(())
    }

    fn go_on_from_snapshot(&mut self) -> Result<(), String> {
        self.shard = restart(&self.shard)?;
        self.model.reach("image taken and gone on from");
        if packed(self.shard.state()) > 0 {
            self.model.reach("snapshot with packed messages");
        }
        Ok(())
    }
}

/// The number of packed messages in all groups.
fn packed(state: &State) -> u64 {
    state.groups.values().flat_map(|group| group.partitions.made()).map(|(_, partition)| partition.packed()).sum()
}

/// Summarizes a state for the report of a failed history.
fn told(state: &State) -> String {
    let mut lines = vec![format!("before that, at {}:", state.time)];
    for (id, group) in &state.groups {
        for (number, partition) in group.partitions.made() {
            let (at, furthest) = (partition.position(), partition.replay_end());
            let (due_at, due_start) = (partition.due_position(), partition.due_start());
            lines.push(format!(
                "group {id} partition {number} at {at}, furthest {furthest}, {due_at:?} from {due_start}:"
            ));
            let schedule = &state.topics[&group.topic].partitions[number].schedule;
            lines.push(format!("  schedule {:?}", schedule.places().collect::<Vec<_>>()));
            let entry = |(seq, entry): (Seq, Entry)| {
                let key = entry.key_hash.get() % 1000;
                let (attempt, cause, due) = (entry.attempt, entry.cause, entry.fell_due());
                format!("  {seq} key {key}: attempt {attempt}, {cause}, due {due}, {:?}", entry.state)
            };
            lines.extend(partition.unsettled().map(entry));
        }
    }
    lines.join("\n")
}

/// The commands of a batch, as the shard reads them.
pub(crate) fn commands(bytes: Bytes) -> Vec<Command> {
    let mut batch = Batch::open(bytes).expect("it was encoded just now");
    std::iter::from_fn(|| batch.next_command().expect("it was encoded just now")).collect()
}

/// Applies the first batch of every history, with limits small enough to be reached.
fn begin(seed: u64) -> Result<ModelRun, String> {
    let is_tight = seed % 4 == 3;
    let mover = (seed.is_multiple_of(5) && !is_tight).then(|| Mover::new(seed));
    let mut life = ModelRun { mover, ..ModelRun::default() };
    let mut builder = BatchBuilder::default();
    builder.add(&Command::SetDefaults(Box::new(Defaults {
        producer_window: if is_tight { 64 } else { WINDOW },
        state_entries_max: if is_tight { 8 + seed / 4 % 40 } else { Defaults::BUILD.state_entries_max },
        max_delayed_per_partition: DELAYED_MAX,
        idempotency_window_ms: 60_000,
        ..Defaults::BUILD
    })));
    life.batch(5, 0, &mut builder)?;
    life.is_tight = is_tight;
    for op in Op::beginning(seed) {
        op.add(&life.model, &mut builder);
        life.batch(0, 0, &mut builder)?;
    }
    Ok(life)
}

/// Generates one step, or several that lead to a rare case.
fn steps(seed: u64, ops: &[u64]) -> Vec<Step> {
    let random = &mut Rng::new(seed);
    let advance = match random.below(100) {
        0..62 => Advance::Ms(0),
        62..80 => Advance::Ms(*random.pick(&[1, 50, 300, 300, 600])),
        80..85 => Advance::Ms(*random.pick(&[999, 1000, 1001])),
        85..93 => Advance::NextDue { before_ms: 0 },
        93..96 => Advance::NextDue { before_ms: 1 },
        96..99 => Advance::Ms(*random.pick(&[1500, 59_000, 61_000, 75_000])),
        _ => Advance::Ms(*random.pick(&[1000, 1000, 700_000, 90_000_000])),
    };
    let gap_ms = if random.below(12) == 0 { random.below(1500) } else { 0 };
    let snapshot = random.below(8) == 0;
    let at_once = |ops| Step { advance: Advance::Ms(0), gap_ms: 0, snapshot: false, ops };
    match random.below(34) {
        32 => Op::transactions(random.next_u64()).into_iter().map(|op| at_once(vec![op])).collect(),
        33 if random.coin() => {
            let step = |(ms, op)| Step { advance: Advance::Ms(ms), gap_ms, snapshot, ops: vec![op] };
            Op::exclusive_lifecycle(random.next_u64()).into_iter().map(step).collect()
        }
        7 if random.one_in(3) => {
            let step = |(ms, op)| Step { advance: Advance::Ms(ms), gap_ms: 0, snapshot, ops: vec![op] };
            Op::retention_lifecycle(random.next_u64()).into_iter().map(step).collect()
        }
        31 => vec![at_once(Op::take_until_isolated(random.next_u64()))],
        24 => {
            // The key repeats at the last instant of its window, at the first instant after it, or at another time.
            let [first, again] = Op::twice_under_a_key(random.next_u64());
            let later = Step {
                advance: Advance::Ms(*random.pick(&[59_999, 60_000, 30_000])),
                gap_ms: 0,
                snapshot,
                ops: vec![again],
            };
            vec![at_once(vec![first]), later]
        }
        4 | 29..31 => vec![at_once(Op::waits_at_the_bound(random.next_u64()))],
        25..28 => vec![at_once(Op::trim_under_load(random.next_u64()))],
        28 if random.below(3) == 0 => {
            let later =
                Step { advance: Advance::Ms(*random.pick(&[1999, 2000])), gap_ms: 0, snapshot, ops: Vec::new() };
            let gone = Step { advance: Advance::NextDue { before_ms: 0 }, gap_ms: 0, snapshot: false, ops: Vec::new() };
            vec![at_once(Op::abandon(random.next_u64())), later, gone]
        }
        22 => {
            let [pull, again] = Op::pulled_twice(random.next_u64());
            vec![at_once(vec![pull]), Step { advance, gap_ms, snapshot, ops: vec![again] }]
        }
        0 | 3 | 23 => vec![Step { advance, gap_ms, snapshot, ops: Op::back_twice(random.next_u64()) }],
        2 if random.below(4) == 0 => {
            Op::queue_lifecycle(random.next_u64()).into_iter().map(|op| at_once(vec![op])).collect()
        }
        2 if random.below(3) == 0 => vec![Step { advance, gap_ms, snapshot, ops: Op::user_changes(random.next_u64()) }],
        5 => {
            let step = |(ms, ops)| Step { advance: Advance::Ms(ms), gap_ms: 0, snapshot, ops };
            Op::link_lifecycle(random.next_u64()).into_iter().map(step).collect()
        }
        6 => {
            let step = |(ms, op)| Step { advance: Advance::Ms(ms), gap_ms: 0, snapshot, ops: vec![op] };
            Op::visibility_lifecycle(random.next_u64()).into_iter().map(step).collect()
        }
        1 => Op::back_from_death(random.next_u64()).into_iter().map(at_once).collect(),
        _ => vec![Step { advance, gap_ms, snapshot, ops: ops.iter().map(|seed| Op::of(*seed)).collect() }],
    }
}

fn history() -> impl Strategy<Value = (u64, Vec<Vec<Step>>)> {
    let ops = prop_oneof![3 => vec(any::<u64>(), 1..=1), 1 => vec(any::<u64>(), 0..=5)];
    let step = (any::<u64>(), ops).prop_map(|(seed, ops)| steps(seed, &ops));
    (any::<u64>(), vec(step, 0..=120))
}

/// How often a history reached each case, or where the shard and the model disagreed.
type Reached = Result<BTreeMap<&'static str, u64>, String>;

/// Runs the histories of consecutive seeds, which must reach each of the cases `least` times. The default run stops once they have,
/// and fails if `sample_max` histories do not suffice.
fn search(history: fn(u64) -> Reached, sample_max: u64, least: u64, cases: &[&str]) {
    let first = from_environment("MORTARMQ_SEED", 1);
    let wanted = from_environment("MORTARMQ_CASES", if is_full_search() { FULL_CASES } else { SAMPLE_MIN });
    let mut missing: BTreeMap<_, _> = cases.iter().map(|case| (*case, least)).collect();

    for seed in first..first + wanted.max(sample_max) {
        if seed >= first + wanted && missing.is_empty() {
            break;
        }

        let reached = history(seed).unwrap_or_else(|text| panic!("MORTARMQ_SEED={seed}: {text}"));
        missing.retain(|case, times| {
            *times = times.saturating_sub(reached.get(case).copied().unwrap_or(0));
            *times > 0
        });
    }
    assert!(missing.is_empty(), "these cases fell short of {least} by so many times: {missing:?}");
}

fn live(seed: u64, steps: &[Vec<Step>]) -> Reached {
    let mut life = begin(seed)?;
    for (number, step) in steps.iter().flatten().enumerate() {
        life.step(step).map_err(|text| format!("step {number}: {text}"))?;
    }
    Ok(life.model.reached)
}

/// Runs a history on topics with priorities.
fn live_with_priorities(seed: u64) -> Reached {
    let random = &mut Rng::new(seed);
    let at_once = |op| vec![Step { advance: Advance::Ms(0), gap_ms: 0, snapshot: false, ops: vec![op] }];
    let mut history: Vec<_> = Op::priority_beginning(random).into_iter().map(at_once).collect();

    for _ in 0..80 {
        let mut next = steps(random.next_u64(), &[random.next_u64(), random.next_u64()]);
        for op in next.iter_mut().flat_map(|step| &mut step.ops) {
            op.prioritize(random);
        }
        history.push(next);
    }
    live(seed, &history)
}

#[test]
#[ignore = "slow"]
fn priorities_match_the_model() {
    let cases =
        ["priority without index entries", "several priorities in one delivery", "isolated message with a priority"];
    search(live_with_priorities, 100, 10, &cases);
}

#[test]
#[ignore = "slow"]
fn roles_match_the_model() {
    let seed = from_environment("MORTARMQ_SEED", 1);
    let random = &mut Rng::new(seed);
    let mut run = ModelRun { mover: Some(Mover::new(seed)), ..ModelRun::default() };
    let mut builder = BatchBuilder::default();
    builder.add(&Command::SetDefaults(Box::new(Defaults::BUILD)));
    builder.add(&Command::RaiseApplyVersion { version: 3 });
    run.batch(5, 0, &mut builder).expect("the defaults are written");

    for number in 0..if is_full_search() { 200_000 } else { 15_000 } {
        let step = Step {
            advance: Advance::Ms(*random.pick(&[0, 0, 50, 250])),
            gap_ms: *random.pick(&[0, 0, 0, 200]),
            snapshot: random.one_in(8),
            ops: vec![Op::with_roles(&run.model, random)],
        };
        run.step(&step).unwrap_or_else(|text| panic!("MORTARMQ_SEED={seed}, step {number}: {step:?}: {text}"));
    }

    for case in [
        "repeated join",
        "join of a locked queue",
        "conflict with sole",
        "deliver to an inactive consumer",
        "last consumer ended",
        "lock ended",
        "idle topic deleted",
    ] {
        assert!(run.model.reached.get(case).is_some_and(|times| *times >= 10), "{case}: {:?}", run.model.reached);
    }
}

/// Runs a history whose topics move between shards.
fn live_with_moves(seed: u64) -> Reached {
    let random = &mut Rng::new(seed);
    let history: Vec<_> = (0..80).map(|_| steps(random.next_u64(), &[random.next_u64()])).collect();
    live(seed * 10, &history)
}

#[test]
#[ignore = "slow"]
fn moves_match_the_model() {
    let cases = ["family of one moved", "family of several moved", "move that aborts", "batch in another shard"];
    search(live_with_moves, 60, LEAST, &cases);
}

#[test]
#[ignore = "needs the planted bugs"]
fn model_detects_broken_moves() {
    for (mutant, report) in [
        (Mutant::AdoptKeepsClock, "clocks differ"),
        (Mutant::AdoptKeepsCounters, "P10"),
        (Mutant::ImageOmitsKeys, "idempotency_key: Some"),
    ] {
        if mutants::choose(Some(mutant)) {
            assert!((1..60).any(|seed| live_with_moves(seed).is_err_and(|text| text.contains(report))), "{mutant:?}");
        }
    }
}

#[test]
#[ignore = "needs the planted bugs"]
fn model_detects_passed_priority() {
    if !mutants::choose(Some(Mutant::UncachedPriorityPassed)) {
        return;
    }

    assert!((1..100).any(|seed| live_with_priorities(seed).is_err_and(|text| text.contains("handed over"))));
}

#[expect(clippy::disallowed_methods, reason = "the seed and the number of cases of a test come from outside")]
pub(crate) fn from_environment(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}

#[test]
#[ignore = "slow"]
fn p3_to_p10_the_shard_and_the_model_agree_on_every_answer_delivery_and_counter() {
    let seed = from_environment("MORTARMQ_SEED", 1);
    let cases = from_environment("MORTARMQ_CASES", if is_full_search() { FULL_CASES } else { FULL_CASES / 10 });
    let config = ProptestConfig {
        cases: u32::try_from(cases).expect("fewer than 2^32 cases"),
        failure_persistence: None,
        max_shrink_iters: 4000,
        ..ProptestConfig::default()
    };
    let mut seed_bytes = [0; 32];
    seed_bytes[..8].copy_from_slice(&seed.to_be_bytes());
    let mut runner = TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &seed_bytes));
    let reached = RefCell::new(BTreeMap::new());
    let result = runner.run(&history(), |(seed, steps)| {
        for (what, times) in live(seed, &steps).map_err(TestCaseError::fail)? {
            *reached.borrow_mut().entry(what).or_insert(0) += times;
        }
        Ok(())
    });
    match result {
        Ok(()) => {}
        Err(TestError::Fail(reason, (begin, steps))) => {
            let steps: Vec<String> =
                steps.iter().flatten().enumerate().map(|(n, step)| format!("{n}: {step:?}")).collect();
            panic!("MORTARMQ_SEED={seed}: {reason}\nbegins with {begin}\n{}", steps.join("\n"));
        }
        Err(error) => panic!("MORTARMQ_SEED={seed}: {error}"),
    }
    let reached = reached.into_inner();
    println!("{cases} histories from seed {seed} reached:");
    for what in CASES_THAT_MATTER {
        println!("{:>8}  {what}", reached.get(what).copied().unwrap_or(0));
    }
    // A sample has its share of the bound, halved because its counts vary more.
    let least = if cases >= FULL_CASES { LEAST } else { LEAST * cases / FULL_CASES / 2 };
    let missed = |what: &&&str| reached.get(**what).copied().unwrap_or(0) < least;
    let missed: Vec<_> = CASES_THAT_MATTER.iter().filter(missed).collect();
    assert!(missed.is_empty(), "reached less than {least} times, a test of nothing: {missed:?}");
}

/// Runs a history that alternates between work on a limited group and arbitrary steps.
fn live_with_limits(seed: u64) -> Reached {
    let random = &mut Rng::new(seed);
    let mut history = Vec::new();
    for _ in 0..3 {
        for (ms, op) in Op::limits_lifecycle(random.next_u64()) {
            let gap_ms = *random.pick(&[0, 0, 0, 200]);
            history.push(vec![Step { advance: Advance::Ms(ms), gap_ms, snapshot: random.one_in(8), ops: vec![op] }]);
        }
        history.extend((0..10).map(|_| steps(random.next_u64(), &[random.next_u64()])));
    }
    live(seed, &history)
}

#[test]
#[ignore = "slow"]
fn limits_match_the_model() {
    let cases = ["deliver to a paused group", "rate_limit reached", "max_leases reached"];
    search(live_with_limits, 100, LEAST, &cases);
}

#[test]
#[ignore = "needs the planted bugs"]
fn model_detects_broken_limits() {
    for mutant in [Mutant::PauseIgnored, Mutant::RateForgotten, Mutant::LeaseLimitExceeded] {
        if mutants::choose(Some(mutant)) {
            assert!((0..100).any(|seed| live_with_limits(seed).is_err()), "{}", mutant.name());
        }
    }
    mutants::choose(None);
}

/// Runs a history in which routes and changes to exchanges come between the other steps.
fn live_with_routes(seed: u64) -> Reached {
    let random = &mut Rng::new(seed);
    let at_once = |op| Step { advance: Advance::Ms(0), gap_ms: 0, snapshot: false, ops: vec![op] };
    let routing = |random: &mut Rng| Op::Routing { seed: random.next_u64() };

    let mut history = vec![at_once(routing(random))];
    let beginning = if random.coin() { Op::priority_beginning(random) } else { vec![Op::RaiseApplyVersion; 2] };
    history.extend(beginning.into_iter().map(at_once));

    for _ in 0..40 {
        for step in steps(random.next_u64(), &[random.next_u64()]) {
            history.extend([step, at_once(routing(random)), at_once(routing(random))]);
        }
        history.extend(Op::commits(random).into_iter().map(at_once));
    }

    // An even seed leaves the shard far below `state_entries_max`.
    live(seed * 2, &[history])
}

#[test]
#[ignore = "slow"]
fn retry_goes_behind_a_dead_letter_of_the_same_timestamp() {
    live_with_priorities(669).unwrap();
    live_with_routes(826).unwrap();
}

#[test]
#[ignore = "slow"]
fn routes_match_the_model() {
    let cases = [
        "direct",
        "fanout",
        "topic",
        "headers",
        "alternate",
        "unroutable",
        "several copies",
        "route refused",
        "route repeated",
        "commit settles a lease",
        "commit repeats a settle",
        "commit repeated",
        "commit with a lost lease",
        "commit whose route is refused",
        "key of a route repeated",
        "session outlives an exchange",
        "exchange reached twice",
        "exchange in use",
        "exchange deleted with its last binding",
        "deletion of a bound topic",
        "change of a bound topic",
        "topic that cannot be bound",
    ];
    search(live_with_routes, 100, 10, &cases);
}

#[test]
#[ignore = "needs the planted bugs"]
fn model_detects_broken_routes() {
    for (mutant, report) in [(Mutant::RoutePartial, "copies for"), (Mutant::RepeatRoutedAgain, "repeat has effects")] {
        if mutants::choose(Some(mutant)) {
            let is_detected = |seed| live_with_routes(seed).is_err_and(|text| text.contains(report));
            assert!((0..100).any(is_detected), "{}", mutant.name());
        }
    }
    mutants::choose(None);
}

/// Runs a history in which changes to single jobs come between the other steps.
fn live_with_jobs(seed: u64) -> Reached {
    let random = &mut Rng::new(seed);
    let at_once = |ops| Step { advance: Advance::Ms(0), gap_ms: 0, snapshot: false, ops };
    let mut history = vec![at_once(vec![Op::job(random), Op::RaiseApplyVersion]); 2];

    for _ in 0..60 {
        for step in steps(random.next_u64(), &[random.next_u64()]) {
            history.push(step);
            if random.coin() {
                history.push(at_once(vec![Op::job(random)]));
            }
        }
    }

    // An even seed leaves the shard far below `state_entries_max`.
    live(seed * 2, &[history])
}

#[test]
#[ignore = "slow"]
fn move_task_of_an_unordered_queue_passes_a_rescheduled_job() {
    live_with_jobs(715).unwrap();
}

#[test]
#[ignore = "slow"]
fn groups_that_expire_together_go_in_the_order_of_their_topics() {
    live_with_jobs(1085).unwrap();
}

#[test]
#[ignore = "slow"]
fn p4_jobs_match_the_model() {
    let cases = [
        "job changed",
        "delayed job changed",
        "hidden job changed",
        "redriven job changed",
        "job changed before its queue exists",
        "job change repeated",
        "job that is leased or settled",
        "job postponed",
        "deferral ended",
    ];
    search(live_with_jobs, 100, 1, &cases);
}

#[test]
#[ignore = "needs the planted bugs"]
fn p6_model_catches_ignored_cancel() {
    if !mutants::choose(Some(Mutant::CanceledDelivered)) {
        return;
    }
    let failure = (1..10).find_map(|seed| live_with_jobs(seed).err());
    mutants::choose(None);

    assert!(failure.as_ref().is_some_and(|text| text.contains("expected (Settled")), "{failure:?}");
}

#[test]
#[ignore = "slow"]
fn schedules_agree_with_the_model() {
    let mut reached = BTreeMap::<_, u64>::new();
    for seed in 0..30 {
        let random = &mut Rng::new(seed);
        let mut history = Vec::new();
        for _ in 0..40 {
            let mut ops: Vec<_> = (0..3).map(|_| Op::Recurring { seed: random.next_u64() }).collect();
            ops.push(Op::RaiseApplyVersion);
            history.push(vec![Step { advance: Advance::Ms(1), gap_ms: 0, snapshot: random.one_in(4), ops }]);
            history.push(steps(random.next_u64(), &[random.next_u64()]));
        }

        for (case, times) in live(seed, &history).unwrap_or_else(|text| panic!("seed {seed}: {text}")) {
            *reached.entry(case).or_default() += times;
        }
    }

    for case in [
        "identical schedule",
        "schedule deleted",
        "schedule of another",
        "schedule validated",
        "validation outdated",
        "occurrence published",
        "occurrence outdated",
        "occurrence refused",
    ] {
        assert!(reached.get(case) >= Some(&10), "{case}: {reached:?}");
    }
}

/// Runs a history in which operations on packed messages come between the other steps.
fn live_with_packed_messages(seed: u64) -> Reached {
    let random = &mut Rng::new(seed);
    let at_once = |op, snapshot| Step { advance: Advance::Ms(0), gap_ms: 0, snapshot, ops: vec![op] };
    let mut history = vec![at_once(Op::RaiseApplyVersion, false); 2];

    for _ in 0..10 {
        for op in Op::on_packed_messages(random) {
            history.push(at_once(op, random.one_in(8)));
        }
        history.extend(steps(random.next_u64(), &[random.next_u64()]));
    }

    // An even seed leaves the shard far below `state_entries_max`.
    live(seed * 2, &[history])
}

#[test]
#[ignore = "slow"]
fn p8_packed_messages_match_the_model() {
    let cases = [
        "purge of packed messages",
        "seek over packed messages",
        "trim of packed messages",
        "change of order that unpacks",
        "job change that unpacks",
        "settle that unpacks",
        "snapshot with packed messages",
    ];
    search(live_with_packed_messages, 100, 10, &cases);
}

#[test]
#[ignore = "slow"]
fn p8_one_key_with_ten_thousand_waiting_behind_a_lease_goes_on_as_the_model_says_in_bounded_steps() {
    // Goal: a hot key is counted and ordered like any other, and no command examines more than 1,024 of its messages. Method:
    // lease its first message and queue 10,000 after it. Keep delivering, settling and publishing, and check that no position
    // advances by more than the step budget of the batch's commands.
    let mut life = begin(1).expect("the beginning of every history");
    let (mut builder, mut reached) = (BatchBuilder::default(), 0);
    for op in Op::hot_key(10) {
        op.add(&life.model, &mut builder);
        life.batch(0, 0, &mut builder).unwrap_or_else(|text| panic!("{text}"));
    }
    let waits = |life: &ModelRun| {
        life.shard
            .state()
            .groups
            .values()
            .any(|group| group.partitions.made().any(|(_, it)| it.passed_over() + it.packed() >= 10_000))
    };
    let position = |life: &ModelRun| {
        life.shard.state().groups.values().next().map_or(0, |group| group.partitions[0].position().get())
    };
    for number in 0..110 {
        let before = position(&life);
        Op::on_hot_key(number).add(&life.model, &mut builder);
        life.batch(number % 3, 0, &mut builder).unwrap_or_else(|text| panic!("{number}: {text}"));
        let moved = position(&life).saturating_sub(before);
        assert!(moved <= 1024, "one command moved the position by {moved}");
        reached += u64::from(waits(&life));
    }
    println!("{reached:>8}  one key with 10,000 waiting behind a lease");
    assert!(reached >= LEAST, "a test of nothing: {reached}");
}

#[test]
#[ignore = "slow"]
fn p4_p9_a_move_of_thousands_takes_bounded_steps_and_ends_as_the_model_says() {
    // Goal: purge, seek and group deletion take at most 1,024 steps per batch, and their total effect matches the contract.
    // Method: queue thousands of messages after a lease, seek the group both ways and purge it.
    let mut life = begin(1).expect("the beginning of every history");
    let mut builder = BatchBuilder::default();
    let ops = Op::hot_key(3).into_iter().chain(Op::moves_of_thousands());
    for (number, op) in ops.enumerate() {
        op.add(&life.model, &mut builder);
        life.batch(0, 0, &mut builder).unwrap_or_else(|text| panic!("{number}: {op:?}: {text}"));
    }
    let reached = life.model.reached.get("move that goes on with the next batch").copied().unwrap_or(0);
    assert!(reached >= 4, "a test of nothing: {reached}");
    assert!(life.model.reached.contains_key("delivery that spends its steps"), "{:?}", life.model.reached);
}
