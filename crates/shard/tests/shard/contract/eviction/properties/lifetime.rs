//! What a user expects of the preset `jobs` as weeks pass and deploys change its options. Apply version 4 breaks each property.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_delivery::{DropReason, JobState};
use mortarmq_shard::command::{CreateTopic, Deliver, Settle, Trim};
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::retention::TrimPace;
use mortarmq_shard::settings::Preset;
use mortarmq_shard::{
    ChangeJob, ChangeTopic, Command, DefaultKey, Defaults, DefaultsPatch, Effect, Grant, JobAction, Setting,
    SettingsPatch, SettleItem, SettleKind, Take, Times,
};
use mortarmq_types::{ClusterTime, MemberId, Partition, Seq};

use crate::contract::eviction::job_queue::JobQueue;
use crate::contract::eviction::{History, TOPIC, create_group};
use crate::contract::families::{assert_movable, restart};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Property {
    /// A confirmed job ends only by an ack, a dead letter, a cancel or its own TTL.
    Kept,
    /// An outcome can be read for the whole retention after the job's end, and a dead letter until it is settled.
    Outcome,
    /// A job that has ended runs again only if it is retried.
    Final,
}

/// A task, whose workers use the group `default`.
struct Task {
    history: History,
    ends: BTreeMap<Seq, ClusterTime>,
    /// The jobs whose last end may have been deleted from the disk.
    forgotten: BTreeSet<Seq>,
    redriven: BTreeSet<Seq>,
    broken: BTreeSet<Property>,
}

const DAY_MS: u64 = 86_400_000;
const RETENTION_MS: u64 = 7 * DAY_MS;
const PARTITION: Partition = Partition::ZERO;

#[test]
#[ignore = "slow"]
fn p4_jobs_and_outcomes_last() {
    for seed in 0..300 {
        assert_eq!(Task::play(seed, 5), BTreeSet::new(), "seed {seed}");
    }
}

#[test]
fn default_expiry_spares_an_idle_queue() {
    for apply_version in [4, 5] {
        let mut queue = JobQueue(History::empty(0, Defaults { apply_version, ..Defaults::BUILD }));
        let values = vec![(DefaultKey::Setting(Setting::ExpireIdleMs), DAY_MS)];
        queue.0.run(&Command::ChangeDefaults(DefaultsPatch { values }));
        let settings = SettingsPatch::of(vec![(Setting::Preset, Preset::Jobs as u64)]);
        queue.0.run(&Command::CreateTopic(CreateTopic { name: "jobs".to_owned(), settings }));
        queue.0.run(&create_group("mailers"));
        queue.enqueue(1, b"", PARTITION, Times::default());
        let leases = queue.take(1);
        queue.settle(&leases, &SettleKind::DeadLetter { error: String::new() });

        (0..3).for_each(|_| queue.wait(DAY_MS));
        assert_eq!(queue.0.topic().groups.contains_key("mailers"), apply_version == 5, "a retry needs the group");
    }
}

#[test]
fn unused_group_keeps_jobs_until_the_queue_has_a_worker() {
    for (worker, unused, is_trimmed) in
        [("default", "audit", true), ("debug", "default", false), ("debug", "mailers", false)]
    {
        let mut queue = JobQueue::new(0, Defaults { apply_version: 5, ..Defaults::BUILD }, &[]);
        queue.0.run(&create_group(worker));
        queue.0.run(&create_group(unused));
        queue.enqueue(1, b"", PARTITION, Times::default());
        let leases = queue.take(1);
        queue.settle(&leases, &SettleKind::Ack);

        queue.wait(8 * DAY_MS);
        let below = queue.0.shard.state().trimmable(TOPIC, PARTITION, queue.0.now, TrimPace::Normal);
        assert_eq!(below.is_some(), is_trimmed, "{unused} is unused");
    }
}

#[test]
#[ignore = "slow"]
fn version_4_breaks_each_property() {
    let broken: BTreeSet<_> = (0..30).flat_map(|seed| Task::play(seed, 4)).collect();
    assert_eq!(broken.len(), 3, "only {broken:?}");
}

impl Task {
    fn play(seed: u64, apply_version: u32) -> BTreeSet<Property> {
        let mut history = History::empty(seed, Defaults { apply_version, ..Defaults::BUILD });
        let settings = SettingsPatch::of(vec![(Setting::Preset, Preset::Jobs as u64), (Setting::Partitions, 1)]);
        history.run(&Command::CreateTopic(CreateTopic { name: "jobs".to_owned(), settings }));
        if history.rng.coin() {
            history.run(&create_group("default"));
        }

        let mut task = Self {
            history,
            ends: BTreeMap::new(),
            forgotten: BTreeSet::new(),
            redriven: BTreeSet::new(),
            broken: BTreeSet::new(),
        };
        for _ in 0..80 {
            task.step();
            task.trim();
            task.check();
        }
        restart(&task.history.shard).unwrap();
        assert_movable(&task.history.shard);
        task.finish();
        task.broken
    }

    fn step(&mut self) {
        let queue = self.history.topic().groups.get("default").copied();
        let used_queue = queue.filter(|id| !self.history.shard.state().groups[id].is_unread);
        let seq = Seq::new(self.history.rng.below(self.history.stored.len() as u64 + 1));
        let rng = &mut self.history.rng;
        let ms = *rng.pick(&[0, 0, 1000, DAY_MS, 3 * DAY_MS, 8 * DAY_MS]);

        match rng.below(20) {
            0..6 => {
                let key = *rng.pick::<&[u8]>(&[b"", b"a", b"b"]);
                let times = Times { delay_ms: ms, ttl_ms: *rng.pick(&[0, 0, 0, 2 * DAY_MS]) };
                self.history.publish_one(key, 10, times);
            }
            6..10 => self.work(ms),
            10 => {
                let action = *rng.pick(&[JobAction::Cancel, JobAction::Reschedule { delay_ms: ms }]);
                let group = "default".to_owned();
                self.run(&Command::ChangeJob(ChangeJob {
                    topic: TOPIC,
                    group,
                    partition: PARTITION,
                    seq,
                    action,
                    request_id: 0,
                }));
            }
            11 if let Some(redrive) = self.history.redrives.pop() => self.run(&Command::Redrive(redrive)),
            12 | 13 => {
                let option =
                    *rng.pick(&[Setting::Order, Setting::Fair, Setting::MaxAttempts, Setting::MaxLeasesPerKey]);
                let settings = SettingsPatch::of(vec![(option, rng.below(2))]);
                self.run(&Command::ChangeTopic(ChangeTopic { topic: TOPIC, settings }));
            }
            14 if let Some(group) = used_queue.filter(|_| rng.one_in(4)) => self.run(&Command::DeleteGroup { group }),
            _ => {
                self.history.now = self.history.now.after_ms(ms);
                self.run(&Command::Trim(Trim { topic: TOPIC, partition: PARTITION, below: Seq::MAX }));
            }
        }
    }

    fn work(&mut self, delay_ms: u64) {
        self.run(&create_group("default"));
        let group = self.history.topic().groups["default"];
        let member = MemberId::new(self.history.shard.state().commit_index.get());
        let range = Some(self.history.range(PARTITION));
        self.run(&Command::Deliver(Deliver {
            group,
            member,
            grant: Grant::Take(Take::default()),
            max_messages: 3,
            range,
        }));

        for (partition, first_seq, first_delivery) in std::mem::take(&mut self.history.leases) {
            let kind = match self.history.rng.below(6) {
                0 => SettleKind::DeadLetter { error: String::new() },
                1 => SettleKind::Nack { delay_ms: 0, error: String::new() },
                2 => SettleKind::Postpone { delay_ms },
                _ => SettleKind::Ack,
            };
            let items = vec![SettleItem { partition, first_seq, first_delivery, count: 1, kind }];
            self.run(&Command::Settle(Settle { group, items }));
        }
    }

    /// Trims the topic and its dead letters as a leader would, which must come to an end.
    fn trim(&mut self) {
        for topic in self.history.shard.state().topics.keys().copied().collect::<Vec<_>>() {
            let mut rounds = 0..10;
            while let Some(below) =
                self.history.shard.state().trimmable(topic, PARTITION, self.history.now, TrimPace::Normal)
            {
                assert!(rounds.next().is_some(), "the leader trims without end");
                self.run(&Command::Trim(Trim { topic, partition: PARTITION, below }));
            }
        }
    }

    fn check(&mut self) {
        let History { shard, now, stored, redrives, .. } = &self.history;
        let kept = |topic| &shard.state().topics[&topic].partitions[0].kept;
        for (&(_, seq), fact) in stored {
            let job = shard.state().job(TOPIC, "default", PARTITION, seq, *now);
            let waits = job.is_ok_and(|job| job.state != JobState::Settled);
            let has_history = seq >= kept(TOPIC).history_from && !self.forgotten.contains(&seq);
            // A job that has died again is described from its dead letter, which the check below requires.
            let is_dead = redrives.iter().any(|redrive| redrive.letters[0].origin == seq);
            let is_readable = has_history || (is_dead && self.redriven.contains(&seq));

            self.broken.extend(match self.ends.get(&seq) {
                None => (!waits && fact.expires_at_ms == 0).then_some(Property::Kept),
                Some(_) if waits => Some(Property::Final),
                Some(end) => (now.since_ms(*end) < RETENTION_MS && !is_readable).then_some(Property::Outcome),
            });
        }
        if redrives.iter().any(|redrive| redrive.letters[0].seq < kept(redrive.topic).first_seq) {
            self.broken.insert(Property::Outcome);
        }
    }

    /// Checks that the space comes back once every job has ended, although dead letters stay.
    fn finish(&mut self) {
        self.run(&create_group("default"));
        self.history.run(&Command::PurgeGroup { group: self.history.topic().groups["default"] });
        self.history.now = self.history.now.after_ms(3 * RETENTION_MS);
        self.trim();

        let stored = &self.history.topic().partitions[0];
        assert_eq!(stored.kept.history_from, stored.last_seq.next());
    }

    fn run(&mut self, command: &Command) {
        for effect in self.history.run(command).effects {
            if let Effect::Trim { topic: TOPIC, history_below, .. } = effect {
                self.forgotten.extend(self.ends.range(..history_below).map(|(seq, _)| seq));
            } else if let Effect::Ledger(ledger) = effect
                && ledger.topic == TOPIC
            {
                for offset in 0..ledger.event.count {
                    self.observe(ledger.event.first_seq.plus(offset.into()), ledger.event.kind);
                }
            }
        }
    }

    fn observe(&mut self, seq: Seq, kind: LedgerKind) {
        let has_ttl = self.history.stored[&(PARTITION, seq)].expires_at_ms != 0;
        if matches!(kind, LedgerKind::Dropped(reason) if !matches!(reason, DropReason::Canceled | DropReason::Purge) && !has_ttl)
        {
            self.broken.insert(Property::Kept);
        }

        if kind.is_end() {
            self.ends.insert(seq, self.history.now);
            self.forgotten.remove(&seq);
        } else if kind == LedgerKind::Redriven {
            self.ends.remove(&seq);
            self.redriven.insert(seq);
        }
    }
}
