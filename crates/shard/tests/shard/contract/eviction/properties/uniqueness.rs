//! In the preset `jobs`, a job is superseded only if it was enqueued as unique, and so was its successor. Deploys add and remove the
//! option while jobs wait for days, and two versions of the task enqueue at once.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BufMut;
use mortarmq_delivery::{DropReason, JobState};
use mortarmq_shard::command::{CreateTopic, Deliver, LookAhead, Settle};
use mortarmq_shard::ledger::{LedgerKind, SUCCESSOR_PREFIX};
use mortarmq_shard::record::{NewRecord, key_hash};
use mortarmq_shard::settings::Preset;
use mortarmq_shard::uniqueness::{DISTINCT_HEADER, UNIQUE_HEADER};
use mortarmq_shard::{
    Applied, BatchBuilder, ChangeGroup, ChangeJob, Command, Defaults, Effect, Grant, JobAction, PublishRunBuilder,
    RecordSizes, Setting, SettingsPatch, SettleItem, SettleKind, Take, Times, Trim,
};
use mortarmq_types::{ClusterTime, MemberId, Mutant, Partition, ProducerId, ProducerSeq, Seq, mutants};
use mortarmq_util::Rng;

use crate::contract::eviction::{History, QUEUE, TOPIC, create_group};
use crate::contract::families::{assert_movable, restart};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Property {
    /// A superseded job and its later successor are both unique, and have one key.
    OwnRule,
    /// Of the unique jobs of a key, at most one waits, apart from those that were redriven.
    OneWaits,
    /// Of the unique jobs of a key, at most one runs.
    OneRuns,
    /// Without `keep_latest`, a due job waits only for a unique job of its key that runs, or has begun and is not due.
    Concurrency,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Job {
    pub(super) key: u8,
    pub(super) is_unique: bool,
}

/// A task whose topic has one partition.
struct Task {
    history: History,
    /// Whether the latest version of the task has the option.
    is_unique: bool,
    jobs: BTreeMap<Seq, Job>,
    redriven: BTreeSet<Seq>,
    broken: BTreeSet<Property>,
}

const DAY_MS: u64 = 86_400_000;

#[test]
#[ignore = "slow"]
fn p4_only_unique_jobs_are_superseded() {
    for seed in 0..200 {
        for apply_version in [5, 6] {
            assert_eq!(Task::play(seed, apply_version), BTreeSet::new(), "seed {seed} at {apply_version}");
        }
    }
}

#[test]
fn p4_job_supersedes_none_of_another_key_with_its_hash() {
    for (apply_version, delay_ms, kept) in [(5, 0, &[3][..]), (6, 0, &[2, 3]), (6, DAY_MS, &[2, 3])] {
        assert_eq!(kept_of_colliding(apply_version, delay_ms), kept, "version {apply_version}");
    }
}

/// The jobs that still wait, of two with one key and a third whose key has the same hash.
fn kept_of_colliding(apply_version: u32, delay_ms: u64) -> Vec<u64> {
    let [key, colliding] = [
        "n6mj3zucrnx8y9tp126x5xbybatxbcxmqx79q7bbb22cv1kkfvcpy2hv13pajo5iovcysuo8cx21bzb1vzhm4xu769",
        "n6mj3g4nh31bp0echyu2cw81satxbc0ulei9q7bbb22cvflcxbcpy2hv13pa82mkhv16ha55oihw89nbxzrsbxu769",
    ];
    assert_eq!(key_hash(key.as_bytes()), key_hash(colliding.as_bytes()));

    let mut task = Task::new(0, apply_version);
    task.history.run(&create_group("default"));
    for (seq, key) in (1..).zip([key, key, colliding]) {
        task.jobs.insert(Seq::new(seq), Job { key: (key == colliding).into(), is_unique: true });
        task.history.apply(publish(key.as_bytes(), true, Times { delay_ms, ttl_ms: 0 }));
    }
    task.run_alone(&task.look_ahead_command());
    task.history.shard = restart(&task.history.shard).unwrap();
    assert_movable(&task.history.shard);

    task.history.compare_keys(|_, later| later.get() != 3);
    (1..=3).filter(|seq| !task.state(Seq::new(*seq)).has_ended()).collect()
}

#[test]
fn p4_cancel_of_a_parent_spares_a_child_that_is_about_to_supersede() {
    let mut task = Task::new(0, 6);
    task.history.run(&create_group("default"));
    for _ in 0..2 {
        task.history.apply(publish(b"a", true, Times { delay_ms: 0, ttl_ms: 0 }));
    }
    task.run_alone(&task.look_ahead_command());

    let (group, partition, seq) = ("default".to_owned(), Partition::ZERO, Seq::new(2));
    task.run_alone(&Command::ChangeJob(ChangeJob {
        topic: TOPIC,
        group,
        partition,
        seq,
        action: JobAction::CancelAfterRun,
        request_id: 0,
    }));
    task.history.compare_keys(|_, _| true);
    assert_eq!([Seq::FIRST, seq].map(|seq| task.state(seq).has_ended()), [true, false]);
}

#[test]
fn lease_waits_for_one_comparison_however_often_its_key_is_published() {
    let mut task = Task::new(0, 6);
    task.history.run(&create_group("default"));
    let job = Job { key: b'a', is_unique: true };
    let take = |task: &mut Task, published: usize| {
        for _ in 0..published {
            task.jobs.insert(task.history.topic().partitions[0].last_seq.next(), job);
            task.history.apply_alone(job.publish(Times { delay_ms: 0, ttl_ms: 0 }));
        }
        task.run_alone(&task.take_command());
        task.history.shard = restart(&task.history.shard).unwrap();
        task.history.compare_keys(|_, _| true);
        task.history.leases.last().map(|(_, seq, _)| seq.get())
    };

    assert_eq!(take(&mut task, 3), None);
    assert_eq!(take(&mut task, 1), Some(3));
    assert!(task.broken.is_empty());
}

#[test]
#[ignore = "slow"]
fn version_4_supersedes_other_jobs() {
    assert!((0..20).any(|seed| Task::play(seed, 4).contains(&Property::OwnRule)));
}

#[test]
#[ignore = "needs the planted bugs"]
fn planted_bugs_in_uniqueness_are_caught() {
    for (bug, property) in [
        (Mutant::DistinctJobSuperseded, Property::OwnRule),
        (Mutant::UniquenessOfTopic, Property::OwnRule),
        (Mutant::UniqueJobsOverlap, Property::OneRuns),
        (Mutant::UniqueLimitsAllKeys, Property::Concurrency),
    ] {
        if !mutants::choose(Some(bug)) {
            return;
        }
        let is_caught = (0..20).any(|seed| Task::play(seed, 5).contains(&property));
        mutants::choose(None);
        assert!(is_caught, "{bug:?}");
    }

    mutants::choose(Some(Mutant::OtherKeySuperseded));
    let kept = kept_of_colliding(6, 0);
    mutants::choose(None);
    assert_eq!(kept, [3]);
}

impl Task {
    /// Returns the properties that a random history breaks.
    fn play(seed: u64, apply_version: u32) -> BTreeSet<Property> {
        let mut task = Self::new(seed, apply_version);
        for _ in 0..task.history.rng.below(6) {
            task.enqueue();
        }
        task.run(&create_group("default"));

        for _ in 0..100 {
            // The step comes between a scan and the comparison of what that has found.
            if task.history.rng.one_in(4) {
                task.enqueue();
                task.run_alone(&task.look_ahead_command());
            }
            task.step();
            let applied = task.look_ahead();
            task.check_drops(&applied);
            task.check_keys();
        }
        assert_movable(&task.history.shard);
        task.broken
    }

    fn new(seed: u64, apply_version: u32) -> Self {
        let (shard, stored, leases, redrives, replayed, reached) = Default::default();
        let rng = Rng::new(seed);
        let mut history = History { shard, rng, now: ClusterTime::new(1), stored, leases, redrives, replayed, reached };

        let settings = SettingsPatch::of(vec![(Setting::Preset, Preset::Jobs as u64), (Setting::Partitions, 1)]);
        history.run(&Command::SetDefaults(Box::new(Defaults { apply_version, ..Defaults::BUILD })));
        history.run(&Command::CreateTopic(CreateTopic { name: "jobs".to_owned(), settings }));
        Self { history, is_unique: false, jobs: BTreeMap::new(), redriven: BTreeSet::new(), broken: BTreeSet::new() }
    }

    fn look_ahead(&mut self) -> Applied {
        self.history.run(&self.look_ahead_command())
    }

    fn look_ahead_command(&self) -> Command {
        let range = Some(self.history.range(Partition::ZERO));
        Command::LookAhead(LookAhead { group: QUEUE, partition: Partition::ZERO, range })
    }

    fn take_command(&self) -> Command {
        Command::Deliver(Deliver {
            group: QUEUE,
            member: MemberId::new(self.history.shard.state().commit_index.get()),
            grant: Grant::Take(Take::default()),
            max_messages: 3,
            range: Some(self.history.range(Partition::ZERO)),
        })
    }

    fn step(&mut self) {
        match self.history.rng.below(24) {
            0..9 => self.enqueue(),
            9..13 => self.take(),
            13..18 => self.settle(),
            18 | 19 => self.deploy(),
            20 | 21 if let Some(redrive) = self.history.redrives.pop() => {
                self.redriven.insert(redrive.letters[0].origin);
                self.run(&Command::Redrive(redrive));
            }
            22 => self.history.shard = restart(&self.history.shard).unwrap(),
            _ => {
                self.history.now = self.history.now.after_ms(*self.history.rng.pick(&[5000, DAY_MS, 8 * DAY_MS]));
                self.run(&Command::Trim(Trim { topic: TOPIC, partition: Partition::ZERO, below: Seq::MAX }));
            }
        }
    }

    /// Adds or removes the option. Half of the workers are of 0.4.0, and set `keep_latest` to match it.
    fn deploy(&mut self) {
        self.is_unique = !self.is_unique;
        if self.history.rng.coin() {
            let settings = SettingsPatch::of(vec![(Setting::KeepLatest, self.is_unique.into())]);
            self.run(&Command::ChangeGroup(ChangeGroup { group: QUEUE, settings }));
        }
    }

    /// Enqueues a job, sometimes from the previous version of the task.
    fn enqueue(&mut self) {
        let rng = &mut self.history.rng;
        let job = Job { key: *rng.pick(b"aab"), is_unique: self.is_unique != rng.one_in(4) };
        let times = Times { delay_ms: *rng.pick(&[0, 0, 0, DAY_MS, 10 * DAY_MS]), ttl_ms: 0 };

        self.jobs.insert(self.history.topic().partitions[0].last_seq.next(), job);
        let applied = self.history.apply(job.publish(times));
        self.check_drops(&applied);
    }

    /// Leases every job that can run. An isolated job needs a worker of its own.
    fn take(&mut self) {
        loop {
            let before = self.history.leases.len();
            self.run_alone(&self.take_command());
            let compared = self.history.compare_keys(|_, _| true);
            self.check_drops(&compared);
            if self.history.leases.len() == before && compared.outcomes.is_empty() {
                break;
            }
        }

        if self.history.shard.state().groups[&QUEUE].settings.get(Setting::KeepLatest) == 0 {
            let has_begun = |seq| self.history.shard.state().groups[&QUEUE].partitions[0].has_begun(seq);
            let is_between_runs = |seq, state: JobState| has_begun(seq) && state != JobState::Ready;
            let running = self.unique_keys(|seq, state| state == JobState::Leased || is_between_runs(seq, state));
            let is_stuck =
                |(seq, job): (&Seq, &Job)| self.state(*seq) == JobState::Ready && !running.contains(&job.key);
            self.expect(Property::Concurrency, !self.jobs.iter().any(is_stuck));
        }
    }

    fn settle(&mut self) {
        let Some((partition, first_seq, first_delivery)) = self.history.leases.pop() else { return };
        let kinds = [
            SettleKind::Ack,
            SettleKind::Nack { delay_ms: 0, error: String::new() },
            SettleKind::Postpone { delay_ms: 3000 },
            SettleKind::DeadLetter { error: String::new() },
        ];

        let kind = self.history.rng.pick(&kinds).clone();
        let items = vec![SettleItem { partition, first_seq, first_delivery, count: 1, kind }];
        self.run(&Command::Settle(Settle { group: QUEUE, items }));
    }

    fn run(&mut self, command: &Command) {
        let applied = self.history.run(command);
        self.check_drops(&applied);
    }

    /// Runs a command, and leaves the comparisons that it asks for open.
    fn run_alone(&mut self, command: &Command) {
        let mut batch = BatchBuilder::default();
        batch.add(command);
        let applied = self.history.apply_alone(batch);
        self.check_drops(&applied);
    }

    fn check_drops(&mut self, applied: &Applied) {
        for effect in &applied.effects {
            if let Effect::Ledger(ledger) = effect
                && ledger.event.kind == LedgerKind::Dropped(DropReason::Superseded)
            {
                let seq = ledger.event.first_seq;
                let by = Seq::new(ledger.event.detail.strip_prefix(SUCCESSOR_PREFIX).unwrap().parse().unwrap());
                let job = self.jobs[&seq];
                self.expect(Property::OwnRule, seq < by && job.is_unique && job == self.jobs[&by]);
            }
        }
    }

    fn check_keys(&mut self) {
        let running = self.unique_keys(|_, state| state == JobState::Leased);
        let waiting = self.unique_keys(|seq, state| {
            matches!(state, JobState::Ready | JobState::Delayed) && !self.redriven.contains(&seq)
        });

        for (property, keys) in [(Property::OneRuns, running), (Property::OneWaits, waiting)] {
            self.expect(property, keys.len() == BTreeSet::from_iter(&keys).len());
        }
    }

    /// The key of each unique job that matches.
    fn unique_keys(&self, matches: impl Fn(Seq, JobState) -> bool) -> Vec<u8> {
        let jobs = self.jobs.iter().filter(|(seq, job)| job.is_unique && matches(**seq, self.state(**seq)));
        jobs.map(|(_, job)| job.key).collect()
    }

    fn state(&self, seq: Seq) -> JobState {
        self.history.shard.state().job(TOPIC, "default", Partition::ZERO, seq, self.history.now).unwrap().state
    }

    fn expect(&mut self, property: Property, holds: bool) {
        if !holds {
            self.broken.insert(property);
        }
    }
}

impl Job {
    /// A batch that enqueues the job.
    pub(super) fn publish(self, times: Times) -> BatchBuilder {
        publish(&[self.key], self.is_unique, times)
    }
}

fn publish(key: &[u8], is_unique: bool, times: Times) -> BatchBuilder {
    // The key, one header and an empty value, as on the wire.
    let name = if is_unique { UNIQUE_HEADER } else { DISTINCT_HEADER };
    let mut body = [&[0, key.len() as u8], key, &[0, 1, name.len() as u8], name.as_bytes()].concat();
    body.put_slice(b"\0\x04jobs");
    body.put_u32(0);
    let (producer_id, producer_seq) = (ProducerId::ZERO, ProducerSeq::ZERO);
    let record = NewRecord { producer_id, producer_seq, key, has_headers: true, body: &body };

    let mut run = PublishRunBuilder::default();
    run.add_timed(TOPIC, Partition::ZERO, RecordSizes::of_value(10), &record, times);
    let mut batch = BatchBuilder::default();
    batch.add_run(&run.take().unwrap());
    batch
}
