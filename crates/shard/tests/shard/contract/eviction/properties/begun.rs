//! Jobs with steps, among unique successors, TTLs, a full queue and cancels of their parents. Some histories begin at apply version 5.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_delivery::{DropReason, JobState, JobStatus};
use mortarmq_shard::command::{Deliver, Evict, Settle};
use mortarmq_shard::ledger::{LedgerEvent, LedgerKind, SavedValue};
use mortarmq_shard::{
    Applied, BatchBuilder, ChangeJob, Command, Defaults, Effect, Grant, JobAction, Outcome, Rule, Setting, SettleCode,
    SettleItem, SettleKind, Take, Times, Trim,
};
use mortarmq_types::{MemberId, Mutant, Partition, Seq, mutants};

use super::uniqueness::Job;
use crate::contract::eviction::job_queue::{DAY_MS, JobQueue, Lease, nack};
use crate::contract::eviction::{History, QUEUE, TOPIC, create_group};
use crate::contract::families::{assert_movable, restart};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Property {
    /// Only a cancel drops a job that has begun.
    Kept,
    /// From its first step to its end, a unique job is the only one of its key that gets a lease.
    HoldsKey,
    /// A job that has not begun keeps its TTL, and is evicted from a full queue.
    OthersLeave,
    /// The attempt of a delivery counts the failures since the last step that succeeded.
    Attempts,
    /// A job that is canceled after its run can finish that run, and has no other. One that has superseded a leased job is not canceled.
    LastRun,
    /// Every job ends if each delivery is acked.
    Progress,
}

/// What the test knows about a job.
#[derive(Clone, Copy, Debug)]
struct Known {
    job: Job,
    has_ttl: bool,
    has_begun: bool,
    holds_key: bool,
    failures: u32,
    is_last_run: bool,
}

/// A task whose topic has one partition.
struct Task {
    history: History,
    /// Every job that was enqueued.
    jobs: BTreeMap<Seq, Known>,
    /// The version at which a history expects the rules for jobs that have begun.
    expected_from: u32,
    broken: BTreeSet<Property>,
}

#[test]
fn p4_jobs_that_have_begun_finish() {
    (0..10).for_each(|seed| assert_eq!(Task::play(seed, 6, 6), BTreeSet::new(), "seed {seed}"));
}

#[test]
#[ignore = "slow"]
fn p4_jobs_that_have_begun_finish_across_an_upgrade() {
    for seed in 10..300 {
        assert_eq!(Task::play(seed, 5 + (seed % 2) as u32, 6), BTreeSet::new(), "seed {seed}");
    }
}

#[test]
fn version_5_drops_jobs_halfway() {
    let broken: BTreeSet<_> = (0..10).flat_map(|seed| Task::play(seed, 5, 5)).collect();
    assert!(broken.contains(&Property::Kept) && broken.contains(&Property::HoldsKey), "only {broken:?}");
}

#[test]
#[ignore = "needs the planted bugs"]
fn planted_bugs_in_jobs_with_steps_are_caught() {
    for (bug, property) in [
        (Mutant::BegunJobSuperseded, Property::Kept),
        (Mutant::BegunJobEvicted, Property::Kept),
        (Mutant::BegunJobExpires, Property::Kept),
        (Mutant::BegunJobFreesKey, Property::HoldsKey),
        (Mutant::StepKeepsAttempts, Property::Attempts),
        (Mutant::CanceledChildResumes, Property::LastRun),
    ] {
        if !mutants::choose(Some(bug)) {
            return;
        }
        let is_caught = (0..100).any(|seed| Task::play(seed, 6, 6).contains(&property));
        mutants::choose(None);
        assert!(is_caught, "{bug:?}");
    }
}

impl Task {
    /// Returns the properties that a random history breaks. It rises to `expected_from` on its way.
    fn play(seed: u64, apply_version: u32, expected_from: u32) -> BTreeSet<Property> {
        let settings = [
            (Setting::Partitions, 1),
            (Setting::MaxAttempts, 4),
            (Setting::MaxReady, [2, 5, 100][(seed % 3) as usize]),
            (Setting::Overflow, 1),
        ];
        let JobQueue(history) = JobQueue::new(seed, Defaults { apply_version, ..Defaults::BUILD }, &settings);
        let mut task = Self { history, jobs: BTreeMap::new(), expected_from, broken: BTreeSet::new() };
        task.run(&create_group("default"));

        for number in 0..150 {
            if number == 40 {
                task.run(&Command::RaiseApplyVersion { version: expected_from });
            }
            task.step();
            task.evict();
        }
        assert_movable(&task.history.shard);

        task.finish();
        task.broken
    }

    fn step(&mut self) {
        match self.history.rng.below(30) {
            0..7 => self.enqueue(),
            7..13 => self.take(),
            13..19 => self.save(),
            19..25 => self.settle(),
            25 => self.cancel_after_run(),
            26 if let Some(redrive) = self.history.redrives.pop() => _ = self.run(&Command::Redrive(redrive)),
            27 => self.history.shard = restart(&self.history.shard).unwrap(),
            _ => {
                let ms = *self.history.rng.pick(&[5000, 5000, DAY_MS, 8 * DAY_MS]);
                self.wait(ms);
                self.run(&Command::Trim(Trim { topic: TOPIC, partition: Partition::ZERO, below: Seq::MAX }));
            }
        }
    }

    fn enqueue(&mut self) {
        let rng = &mut self.history.rng;
        let job = Job { key: *rng.pick(b"aab"), is_unique: !rng.one_in(4) };
        let ttl_ms = if rng.one_in(8) { 0 } else { 8000 };

        let known =
            Known { job, has_ttl: ttl_ms > 0, has_begun: false, holds_key: false, failures: 0, is_last_run: false };
        self.jobs.insert(self.history.topic().partitions[0].last_seq.next(), known);
        self.apply(job.publish(Times { delay_ms: 0, ttl_ms }));
    }

    fn take(&mut self) {
        self.run(&Command::Deliver(Deliver {
            group: QUEUE,
            member: MemberId::new(self.history.shard.state().commit_index.get()),
            grant: Grant::Take(Take::default()),
            max_messages: 2,
            range: Some(self.history.range(Partition::ZERO)),
        }));
    }

    fn save(&mut self) {
        let Some(lease @ (_, seq, _)) = self.any_lease() else { return };
        let name = *self.history.rng.pick(&["progress", "page", "page"]);
        let may_advance = self.history.shard.state().has(Rule::StepsResetAttempts);
        let is_advanced = name != "progress" && may_advance && self.history.rng.coin();

        let values = vec![SavedValue { number: 0, name, json: "1" }.encode().unwrap()];
        let is_done = self.send(lease, SettleKind::Save { values, is_advanced });
        self.expect(Property::LastRun, is_done);

        let begins = name != "progress" && self.expects_rules();
        let known = self.jobs.get_mut(&seq).unwrap();
        known.has_begun |= begins;
        known.holds_key |= begins && known.job.is_unique;
        if is_advanced {
            known.failures = 0;
        }
    }

    fn settle(&mut self) {
        let Some(lease) = self.any_lease() else { return };
        let kinds = [
            SettleKind::Ack,
            nack(0),
            nack(1),
            SettleKind::Release,
            SettleKind::Postpone { delay_ms: 3000 },
            SettleKind::Postpone { delay_ms: 2 * DAY_MS },
            SettleKind::DeadLetter { error: String::new() },
        ];

        let kind = self.history.rng.pick(&kinds).clone();
        let expected = match kind {
            SettleKind::Ack => Some((1, 0)),
            SettleKind::DeadLetter { .. } => Some((0, 1)),
            _ => None,
        };
        let before = self.ends();
        let is_done = self.send(lease, kind);
        let after = self.ends();
        self.expect(
            Property::LastRun,
            is_done && expected.is_none_or(|it| it == (after.0 - before.0, after.1 - before.1)),
        );
    }

    fn cancel_after_run(&mut self) {
        let unsettled: Vec<Seq> = self.unsettled().map(|(seq, ..)| seq).collect();
        if unsettled.is_empty() || !self.history.shard.state().has(Rule::CancelWaitsForRun) {
            return;
        }

        let seq = *self.history.rng.pick(&unsettled);
        let before = self.status(seq).state;
        let is_running = before == JobState::Leased;

        // A job that would run in place of a leased one must stay.
        let stands_in = self.history.shard.state().groups[&QUEUE].partitions[0].may_replace_earlier(seq);
        let job = self.jobs[&seq].job;
        let is_replaced = |(other, it): (&Seq, &Known)| {
            it.job.key == job.key && it.job.is_unique && self.status(*other).state == JobState::Leased
        };
        self.expect(Property::LastRun, !stands_in || (job.is_unique && self.jobs.range(..seq).any(is_replaced)));

        self.jobs.get_mut(&seq).unwrap().is_last_run |= !stands_in;
        self.run(&Command::ChangeJob(ChangeJob {
            topic: TOPIC,
            group: "default".to_owned(),
            partition: Partition::ZERO,
            seq,
            action: JobAction::CancelAfterRun,
            request_id: 0,
        }));

        let is_marked = self.history.shard.state().groups[&QUEUE].partitions[0].is_canceled_after_run(seq);
        let expected = if is_running || stands_in { before } else { JobState::Settled };
        self.expect(Property::LastRun, self.status(seq).state == expected && is_marked == is_running);
    }

    /// Evicts as the leader would, and checks that the jobs which have not begun have made room.
    fn evict(&mut self) {
        let ranges = vec![self.history.range(Partition::ZERO)];
        self.run(&Command::Evict(Evict { topic: TOPIC, ranges }));

        let ready: Vec<_> = self.unsettled().filter(|(.., status)| status.state == JobState::Ready).collect();
        let fits = ready.len() as u64 <= self.history.topic().settings.get(Setting::MaxReady);
        let state = self.history.shard.state();
        let is_idle = state.overflow(&state.groups[&QUEUE]).is_zero();
        self.expect(Property::OthersLeave, is_idle && (fits || ready.iter().all(|(_, known, _)| known.has_begun)));

        if self.expected_from == 6 {
            let has_its_ttl = |(seq, known, status): (Seq, Known, JobStatus)| {
                let own = &self.history.shard.state().groups[&QUEUE].partitions[0];
                let has_ttl = known.has_ttl && !known.has_begun && own.source_of(seq).is_none();
                own.lease_of(seq).is_none() || status.expires_at.is_some() == has_ttl
            };
            let have_their_ttls = self.unsettled().all(has_its_ttl);
            self.expect(Property::OthersLeave, have_their_ttls);
        }
    }

    /// Acks every delivery until no job is left.
    fn finish(&mut self) {
        for _ in 0..self.jobs.len() + 2 {
            self.wait(3 * DAY_MS);
            self.take();
            while let Some(lease) = self.any_lease() {
                self.send(lease, SettleKind::Ack);
            }
        }
        let is_empty = self.unsettled().next().is_none();
        self.expect(Property::Progress, is_empty);
    }

    fn wait(&mut self, ms: u64) {
        self.history.now = self.history.now.after_ms(ms);
        self.apply(BatchBuilder::default());
    }

    /// One of the live leases.
    fn any_lease(&mut self) -> Option<Lease> {
        let own = &self.history.shard.state().groups[&QUEUE].partitions[0];
        let leases: Vec<_> = own.leases().map(|(seq, lease)| (Partition::ZERO, seq, lease.delivery_id)).collect();
        (!leases.is_empty()).then(|| *self.history.rng.pick(&leases))
    }

    /// Returns whether the settle was applied.
    fn send(&mut self, (partition, first_seq, first_delivery): Lease, kind: SettleKind) -> bool {
        let items = vec![SettleItem { partition, first_seq, first_delivery, count: 1, kind }];
        self.run(&Command::Settle(Settle { group: QUEUE, items })).outcomes
            == [Outcome::Settled(vec![SettleCode::Done])]
    }

    fn run(&mut self, command: &Command) -> Applied {
        let mut batch = BatchBuilder::default();
        batch.add(command);
        self.apply(batch)
    }

    fn apply(&mut self, batch: BatchBuilder) -> Applied {
        let applied = self.history.apply(batch);
        for effect in &applied.effects {
            if let Effect::Ledger(ledger) = effect
                && ledger.topic == TOPIC
            {
                let event = &ledger.event;
                (0..event.count).for_each(|offset| self.observe(event.first_seq.plus(offset.into()), event));
            }
        }
        applied
    }

    fn observe(&mut self, seq: Seq, event: &LedgerEvent) {
        let mut known = self.jobs[&seq];
        match event.kind {
            LedgerKind::Leased(_) => {
                let is_holder =
                    |(other, it): (&Seq, &Known)| *other != seq && it.holds_key && it.job.key == known.job.key;
                self.expect(Property::HoldsKey, !self.jobs.iter().any(is_holder));
                self.expect(Property::Attempts, event.attempt.get() == known.failures + 1);
                self.expect(Property::LastRun, !known.is_last_run);
                known.holds_key = known.has_begun && known.job.is_unique;
            }
            LedgerKind::LeaseEnded(cause) => known.failures += u32::from(cause.counts()),
            LedgerKind::Dropped(reason) => {
                self.expect(Property::Kept, !known.has_begun || reason == DropReason::Canceled);
                self.expect(Property::LastRun, known.is_last_run == (reason == DropReason::Canceled));
                known.holds_key = false;
            }
            LedgerKind::Acked | LedgerKind::Dead(_) => known.holds_key = false,
            LedgerKind::Redriven => {
                known = Known { has_begun: self.expects_rules(), failures: 0, is_last_run: false, ..known };
            }
            LedgerKind::Extended
            | LedgerKind::Saved
            | LedgerKind::Signaled
            | LedgerKind::Canceled
            | LedgerKind::Postponed
            | LedgerKind::Rescheduled
            | LedgerKind::Replayed => {}
        }
        self.jobs.insert(seq, known);
    }

    fn expects_rules(&self) -> bool {
        self.history.shard.state().defaults().apply_version >= self.expected_from
    }

    /// The numbers of acks and of deaths so far.
    fn ends(&self) -> (u64, u64) {
        let state = self.history.shard.state();
        let counters = state.counters(&state.groups[&QUEUE]);
        (counters.delivered, counters.dlq)
    }

    fn unsettled(&self) -> impl Iterator<Item = (Seq, Known, JobStatus)> {
        let all = self.jobs.iter().map(|(seq, known)| (*seq, *known, self.status(*seq)));
        all.filter(|(.., status)| status.state != JobState::Settled)
    }

    fn status(&self, seq: Seq) -> JobStatus {
        self.history.shard.state().job(TOPIC, "default", Partition::ZERO, seq, self.history.now).unwrap()
    }

    fn expect(&mut self, property: Property, holds: bool) {
        if !holds {
            self.broken.insert(property);
        }
    }
}
