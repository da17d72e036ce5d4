//! Tests of parents: one set of children, wakes, the retention of results, and ties.

use std::assert_matches;
use std::collections::BTreeMap;

use mortarmq_delivery::JobState;
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use mortarmq_util::Rng;

use super::routes::topic;
use super::{Bench, Shard, TOPIC};
use crate::command::{
    BatchBuilder, CancelTree, ChangeJob, Command, Deliver, FamilyCommand, Grant, JobAction, PublishRunBuilder, Settle,
    SettleItem, SettleKind, StartStep, Take, Trim, Wake,
};
use crate::family::MoveError;
use crate::ledger::SaveEvent;
use crate::parents::{JobRun, Parent};
use crate::record::NewRecord;
use crate::settings::{Defaults, Setting};
use crate::{Outcome, Refusal, SettleCode};

const CHILDREN: TopicIncarnation = TopicIncarnation::new(2);
const HOUR_MS: u64 = 3_600_000;

/// A shard with one running job in [`TOPIC`]. The topic of its children keeps results for an hour.
struct Family {
    bench: Bench,
    lease: Settle,
}

impl Family {
    fn at(apply_version: u32) -> Self {
        let mut bench = Bench { shard: Shard::default(), time_ms: 0 };
        bench.run(&[Command::SetDefaults(Defaults { apply_version, ..Defaults::BUILD }.into())]);
        bench.run(&[topic("a", &[]), topic("b", &[(Setting::RetentionMs, HOUR_MS)])]);

        let lease = bench.lease_first(TOPIC);
        Self { bench, lease }
    }

    fn with(&self, kind: SettleKind) -> Settle {
        Settle { group: self.lease.group, items: vec![SettleItem { kind, ..self.lease.items[0] }] }
    }

    fn settle(&mut self, kind: SettleKind) {
        assert_eq!(self.bench.outcome(Command::Settle(self.with(kind))), Outcome::Settled(vec![SettleCode::Done]));
    }

    fn start(&mut self, number: u32, name: &str) -> Outcome {
        let record =
            NewRecord { producer_id: 0.into(), producer_seq: 0.into(), key: b"", has_headers: false, body: b"v" };
        let mut run = PublishRunBuilder::default();
        run.add_batch(CHILDREN, Partition::ANY, 0.into(), [(1, 1, record); 2].into_iter());

        let step = StartStep { number, name: name.to_owned(), digest: String::new() };
        let mut batch = BatchBuilder::default();
        batch.add_transaction(&self.with(SettleKind::Start(step.into())), &run.take().unwrap());
        self.bench.apply(&mut batch, 0).outcomes.remove(0)
    }

    /// Returns the command that would end the wait.
    fn wait(&mut self, delay_ms: u64) -> Command {
        let run = JobRun { topic: CHILDREN, partition: Partition::ZERO, first_seq: Seq::FIRST, count: 2 };
        self.settle(SettleKind::Await { delay_ms, jobs: [run].into(), on_signal: false });

        let parent = Parent { group: self.lease.group, partition: Partition::ZERO, seq: Seq::FIRST };
        Command::Wake(Wake { parent, delivery: self.lease.items[0].first_delivery })
    }

    fn resume(&mut self) {
        let grant = Grant::Take(Take::default());
        let member = (self.lease.items[0].first_delivery.get() + 1).into();
        self.bench.run(&[Command::Deliver(Deliver {
            group: self.lease.group,
            member,
            grant,
            max_messages: 1,
            range: None,
        })]);

        assert_eq!(self.state(), JobState::Leased);
        self.lease.items[0].first_delivery = self.bench.shard.state().last_delivery;
    }

    fn state(&self) -> JobState {
        let state = self.bench.shard.state();
        state.job(TOPIC, "default", Partition::ZERO, Seq::FIRST, state.time).unwrap().state
    }

    fn children(&self) -> u64 {
        self.bench.shard.state().topics[&CHILDREN].partitions[0].last_seq.get()
    }

    /// Lets time pass in which no lease ends, restarts from a snapshot, and returns the first child that still has its history.
    fn history_after(&mut self, ms: u64) -> u64 {
        self.bench.time_ms += ms;
        self.bench.apply(&mut BatchBuilder::default(), ms);
        let restored = Shard::from_snapshot(self.bench.encode()).unwrap();
        assert_eq!(restored.state(), self.bench.shard.state());

        self.bench.run(&[Command::Trim(Trim { topic: CHILDREN, partition: Partition::ZERO, below: Seq::MAX })]);
        self.bench.shard.state().topics[&CHILDREN].partitions[0].kept.history_from.get()
    }

    fn is_forgotten(&self) -> bool {
        self.bench.shard.state().topics[&TOPIC].parents.is_empty()
    }
}

fn cancel() -> ChangeJob {
    ChangeJob {
        topic: TOPIC,
        group: "default".to_owned(),
        partition: Partition::ZERO,
        seq: Seq::FIRST,
        action: JobAction::Cancel,
        request_id: 0,
    }
}

fn drop_round(number: u32) -> SettleKind {
    SettleKind::Save {
        values: vec![SaveEvent::Drop { number, prefix: "round/" }.encode().unwrap()],
        is_advanced: false,
    }
}

#[test]
fn p3_children_start_once_for_as_long_as_the_lease_lives() {
    let mut family = Family::at(6);
    assert_matches!(family.start(1, "a"), Outcome::PublishedBatch(_));
    assert_matches!(family.start(3, "b"), Outcome::PublishedBatch(_));
    family.history_after(1000 * HOUR_MS);

    for (number, name) in [(3, "b"), (1, "a")] {
        assert_eq!(family.start(number, name), Outcome::Settled(vec![SettleCode::Again]));
    }
    family.settle(SettleKind::Release);
    assert_matches!(family.start(4, "c"), Outcome::Refused(Refusal::LeaseGone { .. }));
    assert_eq!(family.children(), 4);

    family.resume();
    assert_matches!(family.start(1, "c"), Outcome::PublishedBatch(_), "each lease counts from 1");
}

#[test]
fn start_needs_version_6() {
    let mut family = Family::at(5);
    assert_eq!(family.start(1, "a"), Outcome::Refused(Refusal::ApplyVersion { needed: 6, active: 5 }));
    assert_eq!(family.children(), 0);
}

#[test]
fn wake_ends_only_its_own_wait() {
    let mut family = Family::at(6);
    let first = family.wait(HOUR_MS);
    assert_eq!(family.state(), JobState::Delayed);
    family.bench.outcome(first.clone());
    family.resume();

    let second = family.wait(HOUR_MS);
    family.bench.outcome(first);
    assert_eq!(family.state(), JobState::Delayed, "the wake of an earlier wait");

    family.history_after(HOUR_MS);
    family.resume();
    family.settle(SettleKind::Postpone { delay_ms: HOUR_MS });
    family.bench.outcome(second);
    assert_eq!(family.state(), JobState::Delayed, "a sleep after the timeout");
}

#[test]
fn p4_results_last_until_the_parent_ends() {
    let group = Family::at(6).lease.group;

    for end in [Command::ChangeJob(cancel()), Command::PurgeGroup { group }, Command::DeleteGroup { group }] {
        let mut family = Family::at(6);
        family.start(1, "a");
        family.settle(SettleKind::Postpone { delay_ms: 1000 * HOUR_MS });
        assert_eq!(family.history_after(100 * HOUR_MS), 1);

        let outcome = family.bench.outcome(end.clone());
        assert!(family.is_forgotten(), "{end:?}: {outcome:?}");
        assert_eq!(family.history_after(0), 3, "{end:?}");
    }
}

#[test]
fn cancel_of_a_parent_stays_open_until_it_is_closed() {
    let parent = Parent { group: Family::at(6).lease.group, partition: Partition::ZERO, seq: Seq::FIRST };
    let cancel = Command::CancelTree(CancelTree { change: cancel(), caller: "ops".to_owned() }.into());

    for end in [Command::CloseCancel(parent), Command::DeleteGroup { group: parent.group }] {
        let mut family = Family::at(6);
        family.start(1, "a");
        family.bench.outcome(cancel.clone());
        assert!(!family.bench.shard.state().has_open_cancel(parent), "a running job is not canceled");

        family.wait(HOUR_MS);
        family.bench.outcome(cancel.clone());
        family.history_after(HOUR_MS);
        assert!(family.bench.shard.state().has_open_cancel(parent));

        family.bench.outcome(end);
        assert!(family.is_forgotten());
    }
}

#[test]
fn p4_death_of_the_parent_restarts_the_retention_of_results() {
    let mut family = Family::at(6);
    family.start(1, "a");
    family.history_after(100 * HOUR_MS);

    family.settle(SettleKind::DeadLetter { error: String::new() });
    assert!(family.is_forgotten());
    assert_eq!([family.history_after(HOUR_MS - 1), family.history_after(1)], [1, 3]);
}

#[test]
fn drop_frees_the_results_of_earlier_starts_only() {
    let mut family = Family::at(6);
    family.start(1, "round/a");
    family.settle(drop_round(2));
    family.start(3, "round/a");

    family.settle(drop_round(2));
    family.settle(SettleKind::Postpone { delay_ms: 1000 * HOUR_MS });
    assert_eq!(family.history_after(100 * HOUR_MS), 3, "a late copy of the drop spares the second start");

    family.history_after(900 * HOUR_MS);
    family.resume();
    family.settle(drop_round(1));
    assert_eq!(family.history_after(0), 5);
}

#[test]
fn topics_stay_tied_while_a_parent_is_unsettled() {
    let mut family = Family::at(6);
    family.start(1, "a");
    let untie = |topic| Command::Family(FamilyCommand::Untie(topic).into());

    for topic in [TOPIC, CHILDREN] {
        assert_eq!(family.bench.outcome(untie(topic)), Outcome::Refused(MoveError::HasRelatives.into()));
    }
    assert!(family.bench.family_of(TOPIC).topics().eq([TOPIC, CHILDREN]));

    family.settle(SettleKind::Ack);
    assert_eq!(family.bench.outcome(untie(TOPIC)), Outcome::Done);
}

/// What the commands so far must have made of the parent.
#[derive(Default)]
struct Model {
    is_suspended: bool,
    /// The number of the latest start under the current lease.
    last_start: u32,
    children: u64,
    /// The first job whose result each step, or the latest wait, keeps.
    kept: BTreeMap<&'static str, u64>,
    /// The wake of every wait so far, and whether the last one has suspended the job.
    wakes: Vec<Command>,
    is_waiting: bool,
}

impl Model {
    fn run(&mut self, family: &mut Family, rng: &mut Rng) {
        let number = (self.last_start + rng.below(3) as u32).saturating_sub(1).max(1);
        match rng.below(6) {
            0..3 => {
                let name = *rng.pick(&["a", "round/a", "round/b"]);
                let is_new = matches!(family.start(number, name), Outcome::PublishedBatch(_));
                assert_eq!(is_new, number > self.last_start);
                if is_new {
                    self.kept.insert(name, self.children + 1);
                    (self.last_start, self.children) = (number, self.children + 2);
                }
            }
            3 => {
                family.settle(drop_round(number));
                let is_late = number < self.last_start;
                self.kept.retain(|name, _| is_late || *name == "a");
            }
            4 => {
                self.wakes.push(family.wait(HOUR_MS));
                self.kept.insert("wait", 1);
                (self.is_suspended, self.is_waiting) = (true, true);
            }
            _ => {
                family.settle(SettleKind::Postpone { delay_ms: HOUR_MS });
                (self.is_suspended, self.is_waiting) = (true, false);
            }
        }
    }

    fn stay_suspended(&mut self, family: &mut Family, rng: &mut Rng) {
        if self.wakes.is_empty() || rng.one_in(4) {
            family.history_after(HOUR_MS);
            self.is_suspended = false;
        } else {
            let wake = self.wakes.len().saturating_sub(rng.between(1, 2) as usize);
            family.bench.outcome(self.wakes[wake].clone());
            self.is_suspended = !(self.is_waiting && wake + 1 == self.wakes.len());
        }

        if !self.is_suspended {
            family.resume();
            self.last_start = 0;
        }
    }
}

#[test]
fn random_starts_drops_and_waits_follow_the_model() {
    for seed in 0..100 {
        let (mut family, mut model, mut rng) = (Family::at(6), Model::default(), Rng::new(seed));
        for _ in 0..30 {
            if model.is_suspended {
                model.stay_suspended(&mut family, &mut rng)
            } else {
                model.run(&mut family, &mut rng)
            }

            let first_kept = family.bench.shard.state().first_kept_for_parents(CHILDREN, Partition::ZERO);
            assert_eq!(first_kept.map(Seq::get), model.kept.values().min().copied(), "seed {seed}");
            assert_eq!(family.children(), model.children, "seed {seed}");
            assert_eq!(
                family.state(),
                if model.is_suspended { JobState::Delayed } else { JobState::Leased },
                "seed {seed}"
            );
        }
    }
}
