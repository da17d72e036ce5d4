//! Changes to single jobs where the model's histories do not reach: large numbers, outages, a full shard and damaged snapshots.

use bytes::BytesMut;
use mortarmq_delivery::{GroupPartition, JobState, Leased};
use mortarmq_shard::command::{CreateTopic, Deliver, Settle};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{
    Applied, BatchBuilder, BatchTime, ChangeJob, Command, CreateGroup, Defaults, Effect, Grant, JobAction, JobCode,
    Outcome, PublishRunBuilder, RecordSizes, Refusal, Setting, SettingsPatch, SettleItem, SettleKind, Shard,
    StartPolicy, Take, Times, Trim,
};
use mortarmq_types::{
    Cause, ClusterTime, Epoch, GroupId, MemberId, Partition, ProducerId, ProducerSeq, Seq, TopicIncarnation, TopicTime,
    WallTime,
};
use std::assert_matches;

const TOPIC: TopicIncarnation = TopicIncarnation::new(1);
const GROUP: GroupId = GroupId::new(1);
const DAY_MS: u64 = 86_400_000;

/// A topic with one partition, and its queue.
struct Queue {
    shard: Shard,
    stamp: BatchTime,
}

impl Queue {
    fn new(defaults: Defaults, settings: &[(Setting, u64)]) -> Self {
        let stamp = BatchTime { time: ClusterTime::new(1), gap_ms: 0, wall: WallTime::new(1) };
        let mut queue = Self { shard: Shard::default(), stamp };

        let settings = SettingsPatch::of([&[(Setting::Partitions, 1)], settings].concat());
        let group = "default".to_owned();
        queue.run([
            Command::SetDefaults(Box::new(defaults)),
            Command::RaiseApplyVersion { version: 3 },
            Command::CreateTopic(CreateTopic { name: "jobs".to_owned(), settings }),
            Command::CreateGroup(CreateGroup {
                topic: TOPIC,
                group,
                settings: SettingsPatch::default(),
                start: StartPolicy::Earliest,
            }),
        ]);
        queue
    }

    fn run(&mut self, commands: impl IntoIterator<Item = Command>) -> Applied {
        let mut batch = BatchBuilder::default();
        for command in commands {
            batch.add(&command);
        }
        self.shard.apply(batch.close(self.stamp), Epoch::new(1)).unwrap()
    }

    fn publish(&mut self, count: u64, delay_ms: u64) {
        let record = NewRecord {
            producer_id: ProducerId::ZERO,
            producer_seq: ProducerSeq::ZERO,
            key: b"",
            has_headers: false,
            body: b"a",
        };
        let mut run = PublishRunBuilder::default();
        for _ in 0..count {
            run.add_timed(TOPIC, Partition::ANY, RecordSizes::of_value(1), &record, Times { delay_ms, ttl_ms: 0 });
        }

        let mut batch = BatchBuilder::default();
        batch.add_run(&run.take().unwrap());
        self.shard.apply(batch.close(self.stamp), Epoch::new(1)).unwrap();
    }

    fn take(&mut self) -> Vec<Leased> {
        let member = MemberId::new(self.shard.state().commit_index.get());
        let take =
            Deliver { group: GROUP, member, grant: Grant::Take(Take::default()), max_messages: 1024, range: None };
        let leases = |effect| if let Effect::Deliver(deliver) = effect { deliver.leases } else { Vec::new() };
        self.run([Command::Deliver(take)]).effects.into_iter().flat_map(leases).collect()
    }

    /// Returns the first sequence that a trim keeps at this time.
    fn trim_at(&mut self, time_ms: u64) -> u64 {
        self.stamp.time = ClusterTime::new(time_ms);
        self.run([Command::Trim(Trim { topic: TOPIC, partition: Partition::ZERO, below: Seq::MAX })]);
        self.shard.check();
        self.shard.state().topics[&TOPIC].partitions[0].kept.first_seq.get()
    }

    fn group(&self) -> &GroupPartition {
        &self.shard.state().groups[&GROUP].partitions[0]
    }
}

fn change(seq: u64, action: JobAction) -> Command {
    let group = "default".to_owned();
    Command::ChangeJob(ChangeJob {
        topic: TOPIC,
        group,
        partition: Partition::ZERO,
        seq: Seq::new(seq),
        action,
        request_id: seq,
    })
}

fn reschedule(seq: u64, delay_ms: u64) -> Command {
    change(seq, JobAction::Reschedule { delay_ms })
}

fn postpone(lease: &Leased, delay_ms: u64) -> Command {
    let kind = SettleKind::Postpone { delay_ms };
    let item = SettleItem {
        partition: Partition::ZERO,
        first_seq: lease.seq,
        first_delivery: lease.delivery_id,
        count: 1,
        kind,
    };
    Command::Settle(Settle { group: GROUP, items: vec![item] })
}

#[test]
#[ignore = "slow"]
fn many_changes_do_not_stall() {
    let later = JobAction::Reschedule { delay_ms: 2 * DAY_MS };
    for (delay_ms, action) in [(0, JobAction::Cancel), (DAY_MS, JobAction::Cancel), (0, later), (DAY_MS, later)] {
        let mut queue = Queue::new(Defaults::BUILD, &[(Setting::MaxPassedOver, 100), (Setting::MaxAckedAhead, 10)]);
        for round in 0..100 {
            queue.publish(1000, delay_ms);
            queue.run((1..=1000).map(|seq| change(round * 1000 + seq, action)));
            assert_eq!(queue.take(), []);
        }

        let scheduled = queue.shard.state().topics[&TOPIC].partitions[0].delayed(queue.group());
        assert_eq!(scheduled, if action == later { 100_000 } else { 0 });

        queue.publish(1, 0);
        assert_eq!(queue.take().len(), 1, "{action:?} of jobs with a delay of {delay_ms} ms");
        queue.shard.check();
    }
}

#[test]
fn postponing_costs_no_attempt() {
    let mut queue = Queue::new(Defaults::BUILD, &[(Setting::MaxAttempts, 1), (Setting::MaxPassedOver, 1)]);
    queue.publish(1, 0);
    let mut lease = queue.take()[0];

    for _ in 0..20 {
        queue.run([postpone(&lease, 100)]);
        queue.stamp.time = queue.stamp.time.after_ms(99);
        assert_eq!(queue.take(), []);

        queue.stamp.time = queue.stamp.time.after_ms(1);
        lease = queue.take()[0];
        assert_eq!((lease.attempt.get(), lease.cause), (1, Cause::Released));
    }

    queue.run([postpone(&lease, u64::MAX)]);
    queue.publish(1, 0);
    assert_eq!(queue.take()[0].seq.get(), 2, "the postponed job does not use up max_passed_over");
}

#[test]
fn p4_retention_follows_due_time() {
    let mut queue = Queue::new(Defaults::BUILD, &[(Setting::RetentionMs, DAY_MS)]);
    queue.publish(1, 300 * DAY_MS);
    queue.publish(1, 0);
    queue.run([change(1, JobAction::Cancel), reschedule(2, 30 * DAY_MS)]);

    assert_eq!(queue.trim_at(2 * DAY_MS), 2, "the canceled job holds nothing");
    assert_eq!(queue.trim_at(30 * DAY_MS + 1), 2);
    assert_eq!(queue.trim_at(31 * DAY_MS), 2);
    assert_eq!(queue.trim_at(31 * DAY_MS + 1), 3);
    assert_eq!(queue.group().kept_entries(), 0);
}

#[test]
fn p4_deferral_counts_an_outage() {
    let mut queue = Queue::new(Defaults::BUILD, &[(Setting::RetentionMs, DAY_MS)]);
    queue.publish(1, 0);
    queue.run([reschedule(1, 3 * DAY_MS)]);
    assert_eq!(queue.trim_at(2 * DAY_MS), 1);

    queue.stamp.gap_ms = 9 * DAY_MS;
    queue.stamp.wall = WallTime::new(9 * DAY_MS);
    assert_eq!(queue.trim_at(2 * DAY_MS), 1, "retention does not count the outage");
    assert_eq!(queue.take().len(), 1);
}

#[test]
fn full_shard_defers_nothing() {
    let mut queue = Queue::new(Defaults { state_entries_max: 3, ..Defaults::BUILD }, &[]);
    queue.publish(1, 0);
    let lease = queue.take()[0];
    queue.publish(2, DAY_MS);

    let outcomes = queue.run([reschedule(2, 100), postpone(&lease, 100), change(3, JobAction::Cancel)]).outcomes;
    assert_eq!(outcomes[0], Outcome::Refused(Refusal::DelayQuota { limit: 3 }));
    assert_matches!(outcomes[2], Outcome::Job { code: JobCode::Done, .. }, "{outcomes:?}");

    let status = queue.shard.state().job(TOPIC, "default", Partition::ZERO, lease.seq, queue.stamp.time).unwrap();
    assert_eq!((status.state, status.due, status.attempts), (JobState::Retrying, Some(TopicTime::new(101)), 0));
}

#[test]
fn commands_keep_their_bytes() {
    let mut queue = Queue::new(Defaults::BUILD, &[]);
    queue.publish(1, 0);

    let job = "29 0000000000000001 0007 64656661756c74 0000 0000000000000002 0000000000000002";
    for (command, golden) in [
        (change(2, JobAction::Cancel), format!("{job} 00")),
        (change(2, JobAction::CancelRunning), format!("{job} 02")),
        (change(2, JobAction::CancelAfterRun), format!("{job} 03")),
        (reschedule(2, 5), format!("{job} 01 0000000000000005")),
        (postpone(&queue.take()[0], 5), "0001 0b 0000000000000005".to_owned()),
    ] {
        let mut batch = BatchBuilder::default();
        batch.add(&command);
        let hex = format!("{:x}", batch.close(queue.stamp));
        assert!(hex.ends_with(&golden.replace(' ', "")), "{hex}");
    }
}

#[test]
#[ignore = "slow"]
fn p11_damaged_jobs_are_rejected() {
    let mut queue = Queue::new(Defaults::BUILD, &[]);
    queue.publish(3, DAY_MS);
    queue.take();
    queue.publish(2, DAY_MS);
    queue.run([change(1, JobAction::Cancel), reschedule(2, 0), reschedule(3, 9), reschedule(4, 0), reschedule(5, 9)]);

    let mut bytes = BytesMut::new();
    queue.group().snapshot().encode(&mut bytes);
    for bit in 0..bytes.len() * 8 {
        let mut damaged = bytes.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        if let Ok(restored) = GroupPartition::decode(&mut damaged.freeze()) {
            assert_ne!(&restored, queue.group(), "bit {bit} is ignored");
            restored.check(restored.reached());
        }
    }
}
