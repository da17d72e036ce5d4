//! Contract tests of message delays and TTLs. Each test applies batches as a leader would.

use crate::apply::{Applied, Shard};
use crate::command::{
    BatchBuilder, ChangeTopic, Command, CreateTopic, Deliver, Grant, JoinGroup, PublishRunBuilder, RecordSizes,
};
use crate::command::{BatchTime, IndexRange, SeekTarget, Settle, SettleItem, SettleKind, StartPolicy, Times};
use crate::effect::Effect;
use crate::ledger::{LedgerEvent, LedgerKind};
use crate::outcome::{Outcome, Published, Refusal};
use crate::record::NewRecord;
use crate::settings::{Defaults, Setting, SettingsPatch};
use mortarmq_delivery::{Counters, DropReason, Leased, MessageMeta};
use mortarmq_types::{
    ClusterTime, Epoch, GroupId, KeyHash, MemberId, Partition, ProducerId, ProducerSeq, Seq, TopicIncarnation, WallTime,
};
use std::assert_matches;

const TOPIC: TopicIncarnation = TopicIncarnation::new(1);
const GROUP: GroupId = GroupId::new(1);
const LATER: GroupId = GroupId::new(2);

/// A shard with a clock of its own.
struct Bench {
    shard: Shard,
    time_ms: u64,
}

impl Bench {
    /// A topic with one partition and no group.
    fn new(settings: &[(Setting, u64)]) -> Self {
        let mut bench = Self { shard: Shard::default(), time_ms: 0 };
        let settings = SettingsPatch::of([&[(Setting::Partitions, 1)], settings].concat());
        bench.run(&[
            Command::SetDefaults(Box::new(Defaults { max_delayed_per_partition: 3, ..Defaults::BUILD })),
            Command::CreateTopic(CreateTopic { name: "orders".to_owned(), settings }),
        ]);
        bench
    }

    fn ready() -> Self {
        let mut bench = Self::new(&[]);
        bench.join("billing", StartPolicy::Earliest);
        bench
    }

    fn apply(&mut self, builder: &mut BatchBuilder) -> Applied {
        let stamp = BatchTime { time: ClusterTime::new(self.time_ms), gap_ms: 0, wall: WallTime::ZERO };
        let applied = self.shard.apply(builder.close(stamp), Epoch::new(1)).expect("commands of this build");
        self.shard.check();
        applied
    }

    fn run(&mut self, commands: &[Command]) -> Applied {
        let mut builder = BatchBuilder::default();
        commands.iter().for_each(|command| builder.add(command));
        self.apply(&mut builder)
    }

    fn join(&mut self, group: &str, start: StartPolicy) {
        let (group, settings, member) = (group.to_owned(), SettingsPatch::default(), MemberId::new(70));
        self.run(&[Command::JoinGroup(JoinGroup { topic: TOPIC, group, settings, start, member, secret_hash: 0 })]);
    }

    /// Publishes as producer 9 with sequence number `number`, or without a producer if it is 0.
    fn publish(&mut self, number: u64, key: &[u8], delay_ms: u64, ttl_ms: u64) -> Outcome {
        let mut run = PublishRunBuilder::default();
        let times = Times { delay_ms, ttl_ms };
        run.add_timed(TOPIC, Partition::ANY, RecordSizes::of_value(10), &record(number, key), times);
        let mut builder = BatchBuilder::default();
        builder.add_run(&run.take().expect("one"));
        self.apply(&mut builder).outcomes.remove(0)
    }

    fn publish_batch(&mut self, delays_ms: &[u64]) -> Outcome {
        let mut run = PublishRunBuilder::default();
        let records: Vec<_> = delays_ms
            .iter()
            .map(|delay_ms| (RecordSizes::of_value(9), record(0, b""), Times { delay_ms: *delay_ms, ttl_ms: 0 }))
            .collect();
        run.add_timed_batch(TOPIC, Partition::ANY, ProducerId::ZERO, records.into_iter());
        let mut builder = BatchBuilder::default();
        builder.add_run(&run.take().expect("one"));
        self.apply(&mut builder).outcomes.remove(0)
    }

    fn deliver_effects(&mut self, group: GroupId) -> Vec<Effect> {
        let grant = Grant::Push { window_messages: 5000, window_bytes: 1 << 20 };
        let deliver = Deliver { group, member: MemberId::new(70), grant, max_messages: 1024, range: None };
        self.run(&[Command::Deliver(deliver)]).effects
    }

    fn deliver(&mut self, group: GroupId) -> Vec<Leased> {
        let leases = |effect| if let Effect::Deliver(deliver) = effect { deliver.leases } else { Vec::new() };
        self.deliver_effects(group).into_iter().flat_map(leases).collect()
    }

    fn deliver_at(&mut self, ms: u64, group: GroupId) -> Vec<u64> {
        self.time_ms = ms;
        self.deliver(group).iter().map(|lease| lease.seq.get()).collect()
    }

    fn ack(&mut self, group: GroupId, lease: Leased) {
        let (partition, kind) = (Partition::ZERO, SettleKind::Ack);
        let item = SettleItem { partition, first_seq: lease.seq, first_delivery: lease.delivery_id, count: 1, kind };
        self.run(&[Command::Settle(Settle { group, items: vec![item] })]);
    }

    fn counters(&self, group: GroupId) -> Counters {
        let state = self.shard.state();
        state.counters(&state.groups[&group])
    }

    fn delayed(&self) -> usize {
        self.shard.state().topics[&TOPIC].partitions[0].schedule.len()
    }

    fn next_due(&self) -> Option<u64> {
        self.shard.state().next_due().map(ClusterTime::get)
    }
}

fn record(number: u64, key: &[u8]) -> NewRecord<'_> {
    let producer_id = ProducerId::new(if number == 0 { 0 } else { 9 });
    NewRecord { producer_id, producer_seq: ProducerSeq::new(number), key, has_headers: false, body: b"a" }
}

fn stored(seq: u64, deduplicated: bool) -> Outcome {
    Outcome::Published(Published { partition: Partition::ZERO, seq: Seq::new(seq), deduplicated })
}

fn dropped(effects: Vec<Effect>) -> Vec<LedgerEvent> {
    let event = |effect| if let Effect::Ledger(ledger) = effect { Some(ledger.event) } else { None };
    let is_drop = |event: &LedgerEvent| event.kind == LedgerKind::Dropped(DropReason::Ttl);
    effects.into_iter().filter_map(event).filter(is_drop).collect()
}

#[test]
fn p4_a_delayed_message_has_its_sequence_at_once_and_is_delivered_when_it_is_due() {
    let mut bench = Bench::ready();
    assert_eq!(bench.publish(0, b"", 500, 0), stored(1, false));
    assert_eq!(bench.publish(0, b"", 0, 0), stored(2, false));
    assert_eq!(bench.deliver(GROUP).iter().map(|lease| lease.seq.get()).collect::<Vec<_>>(), [2]);
    assert_eq!((bench.counters(GROUP).produced, bench.counters(GROUP).depth), (2, 2), "P9");
    assert_eq!(bench.next_due(), Some(500));
    assert_eq!(bench.deliver_at(499, GROUP), [0; 0]);
    bench.time_ms = 500;
    let applied = bench.run(&[]);
    assert!(applied.effects.contains(&Effect::TopicProgressed(TOPIC)), "the driver is told to look: {applied:?}");
    assert_eq!(bench.delayed(), 1, "it stays until the group has taken it");
    assert_ne!(bench.next_due(), Some(500), "but it is told once");
    assert_eq!(bench.deliver_at(501, GROUP), [1]);
    assert_eq!((bench.delayed(), bench.counters(GROUP).depth), (0, 2));
}

#[test]
fn p3_a_repeated_delayed_publish_is_answered_as_before_also_when_no_more_may_wait() {
    let mut bench = Bench::ready();
    for number in 1..4 {
        assert_eq!(bench.publish(number, b"", 500, 0), stored(number, false));
    }
    let full = Refusal::DelayedFull { partition: Partition::ZERO, limit: 3 };
    assert_eq!(bench.publish(4, b"", 500, 0), Outcome::Refused(full.clone()));
    assert_eq!(bench.publish(2, b"", 500, 0), stored(2, true));
    bench.time_ms = 900;
    assert_eq!(bench.publish(3, b"", 500, 0), stored(3, true), "and delays nothing anew");
    assert_eq!(bench.publish(4, b"", 500, 0), Outcome::Refused(full), "due messages keep their place until taken");
    assert_eq!(bench.deliver_at(900, GROUP), [1, 2, 3]);
    assert_eq!(
        bench.publish(4, b"", 500, 0),
        stored(4, false),
        "P2: the refused one used up no number and no sequence"
    );
}

#[test]
fn p2_a_batch_that_would_have_too_many_wait_is_refused_whole() {
    let mut bench = Bench::ready();
    let full = Refusal::DelayedFull { partition: Partition::ZERO, limit: 3 };
    assert_eq!(bench.publish_batch(&[5, 0, 5, 5, 5]), Outcome::Refused(full));
    assert_eq!((bench.delayed(), bench.counters(GROUP).produced), (0, 0));
    assert_matches!(bench.publish_batch(&[5, 0, 5, 5]), Outcome::PublishedBatch(stored) if stored.len() == 4);
    assert_eq!(bench.delayed(), 3);
}

#[test]
fn rule_9_the_shard_keeps_so_many_delayed_messages_in_all() {
    let mut bench = Bench { shard: Shard::default(), time_ms: 0 };
    let settings = SettingsPatch::of(vec![(Setting::Partitions, 2)]);
    bench.run(&[
        Command::SetDefaults(Box::new(Defaults { state_entries_max: 2, ..Defaults::BUILD })),
        Command::CreateTopic(CreateTopic { name: "orders".to_owned(), settings }),
    ]);
    assert_matches!(bench.publish_batch(&[5, 5]), Outcome::PublishedBatch(_));
    assert_eq!(bench.publish(0, b"", 5, 0), Outcome::Refused(Refusal::DelayQuota { limit: 2 }));
    assert_matches!(bench.publish(0, b"", 0, 0), Outcome::Published(_));
    bench.run(&[Command::DeleteTopic { name: "orders".to_owned() }]);
    assert_eq!((bench.shard.state().delayed, bench.next_due()), (0, None));
}

#[test]
fn p4_a_group_that_comes_later_gets_what_is_delayed_when_it_is_due_and_not_before() {
    let mut bench = Bench::ready();
    bench.publish(0, b"", 500, 0);
    bench.publish(0, b"", 0, 0);
    bench.join("earliest", StartPolicy::Earliest);
    bench.join("latest", StartPolicy::Latest);
    let latest = GroupId::new(3);
    assert_eq!(bench.deliver_at(100, LATER), [2]);
    bench.publish(0, b"", 0, 0);
    assert_eq!((bench.deliver_at(100, latest), bench.deliver_at(100, GROUP)), (vec![3], vec![2, 3]));
    assert_eq!(bench.deliver_at(500, GROUP), [1]);
    assert_eq!(bench.delayed(), 1, "it stays for the others");
    assert_eq!(bench.deliver_at(500, latest), [0; 0], "what lies below its start is nothing to it");
    assert_eq!(bench.deliver_at(500, LATER), [1, 3]);
    assert_eq!(bench.delayed(), 0);
    let produced: Vec<u64> = [GROUP, LATER, latest].iter().map(|group| bench.counters(*group).produced).collect();
    assert_eq!(produced, [3, 3, 1]);
}

#[test]
fn p4_without_a_group_what_is_due_becomes_a_message_like_any_other() {
    let mut bench = Bench::new(&[]);
    bench.publish(0, b"", 500, 0);
    bench.publish(0, b"", 900, 0);
    assert_eq!(bench.next_due(), Some(500));
    bench.time_ms = 500;
    bench.run(&[]);
    assert_eq!((bench.delayed(), bench.next_due()), (1, Some(900)));
    bench.join("billing", StartPolicy::Earliest);
    // The state keeps nothing for this message. As for any that no group could have requested, the index supplies its entry.
    let facts = vec![MessageMeta { key_hash: KeyHash::NONE, size_bytes: 10, expires_at_ms: 0 }];
    let range = IndexRange { partition: Partition::ZERO, first: Seq::FIRST, facts };
    let grant = Grant::Push { window_messages: 9, window_bytes: 99 };
    let deliver = Deliver { group: GROUP, member: MemberId::new(70), grant, max_messages: 9, range: Some(range) };
    bench.run(&[Command::Deliver(deliver)]);
    let group = &bench.shard.state().groups[&GROUP].partitions[0];
    assert_eq!((group.in_flight(), group.delayed()), (1, 1));
    assert_eq!(bench.deliver_at(900, GROUP), [2]);
}

#[test]
fn p8_a_delayed_message_joins_its_key_when_it_is_due_and_waits_for_an_earlier_one() {
    let mut bench = Bench::ready();
    bench.publish(0, b"k", 0, 0);
    bench.publish(0, b"k", 500, 0);
    bench.publish(0, b"k", 0, 0);
    let leases = bench.deliver(GROUP);
    assert_eq!(leases.iter().map(|lease| lease.seq.get()).collect::<Vec<_>>(), [1, 3], "its key does not wait for it");
    assert_eq!(bench.deliver_at(600, GROUP), [0; 0], "2 is due, and 1 and 3 are out");
    bench.ack(GROUP, leases[0]);
    assert_eq!(bench.deliver_at(600, GROUP), [0; 0]);
    bench.ack(GROUP, leases[1]);
    assert_eq!(bench.deliver_at(600, GROUP), [2]);
}

#[test]
fn p4_messages_without_a_life_of_their_own_have_the_topics_and_all_expire_in_cluster_time() {
    let mut bench = Bench::new(&[(Setting::TtlMs, 1000)]);
    bench.join("billing", StartPolicy::Earliest);
    bench.publish(0, b"", 0, 0);
    bench.publish(0, b"", 0, 2000);
    bench.publish(0, b"", 0, 500);
    bench.publish(0, b"", 0, u64::MAX);
    bench.time_ms = 1000;
    let events = dropped(bench.deliver_effects(GROUP));
    let told: Vec<_> = events.iter().map(|event| (event.first_seq.get(), event.count)).collect();
    assert_eq!(told, [(1, 1), (3, 1)], "2 is leased, and 4 never expires");
    let expected = Counters { produced: 4, dropped: 2, depth: 2, ..Counters::default() };
    assert_eq!(bench.counters(GROUP), expected);
}

#[test]
fn p4_an_expired_backlog_is_dropped_in_bounded_steps_as_one_event_each() {
    let mut bench = Bench::new(&[(Setting::TtlMs, 10)]);
    bench.join("billing", StartPolicy::Earliest);
    for _ in 0..3 {
        bench.publish_batch(&[0; 1000]);
    }
    bench.time_ms = 10;
    for (count, first_seq) in [(1024, 1), (1024, 1025), (952, 2049)] {
        let effects = bench.deliver_effects(GROUP);
        assert!(effects.contains(&Effect::GroupProgressed(GROUP)), "there may be more");
        let events = dropped(effects);
        assert_eq!(events.len(), 1);
        assert_eq!((events[0].count, events[0].first_seq.get()), (count, first_seq));
    }
    assert_eq!(bench.counters(GROUP), Counters { produced: 3000, dropped: 3000, ..Counters::default() });
}

#[test]
fn p4_p9_what_a_purge_drops_of_the_delayed_never_comes_and_a_seek_back_brings_it_when_it_is_due() {
    let mut bench = Bench::ready();
    bench.publish(0, b"", 500, 0);
    bench.publish(0, b"", 600, 0);
    bench.publish(0, b"", 0, 0);
    bench.join("other", StartPolicy::Earliest);
    assert_eq!((bench.deliver_at(0, GROUP), bench.deliver_at(0, LATER)), (vec![3], vec![3]));
    let purged = bench.run(&[Command::PurgeGroup { group: GROUP }]);
    assert_eq!(purged.outcomes, [Outcome::Repositioned { replayed: 0, dropped: 3, is_partial: false }]);
    assert_eq!((bench.counters(GROUP).depth, bench.counters(LATER).depth, bench.delayed()), (0, 3, 2));
    assert_eq!(
        (bench.deliver_at(500, GROUP), bench.deliver_at(500, LATER)),
        (vec![], vec![1]),
        "for the other it is due"
    );
    let sought = bench.run(&[Command::SeekGroup { group: GROUP, target: SeekTarget::Earliest }]);
    assert_eq!(sought.outcomes, [Outcome::Repositioned { replayed: 3, dropped: 0, is_partial: false }]);
    let facts = vec![MessageMeta { key_hash: KeyHash::NONE, size_bytes: 1, expires_at_ms: 0 }; 3];
    let range = Some(IndexRange { partition: Partition::ZERO, first: Seq::FIRST, facts });
    let grant = Grant::Push { window_messages: 5000, window_bytes: 1 << 20 };
    let member = MemberId::new(70);
    let applied = bench.run(&[Command::Deliver(Deliver { group: GROUP, member, grant, max_messages: 9, range })]);
    assert_eq!(applied.outcomes, [Outcome::Delivered { count: 2, too_large: None }], "1 and 3: 2 is not due");
    assert_eq!(bench.counters(GROUP).depth, 3);
    assert_eq!((bench.deliver_at(600, GROUP), bench.deliver_at(600, LATER)), (vec![2], vec![2]));
    assert_eq!(bench.delayed(), 0);
}

#[test]
fn rule_9_a_group_that_is_deleted_releases_what_only_it_had_still_to_see_fall_due() {
    let mut bench = Bench::ready();
    bench.join("other", StartPolicy::Earliest);
    bench.publish_batch(&[500, 600, 9000]);
    bench.time_ms = 700;
    bench.run(&[]);
    assert_eq!((bench.deliver_at(700, GROUP), bench.delayed()), (vec![1, 2], 3));
    let deleted = bench.run(&[Command::DeleteGroup { group: LATER }]);
    assert_eq!(deleted.outcomes, [Outcome::Repositioned { replayed: 0, dropped: 3, is_partial: false }]);
    assert_eq!(bench.delayed(), 1, "the others stayed for it alone");
    bench.publish_batch(&[100]);
    bench.time_ms = 800;
    bench.run(&[]);
    assert_eq!(bench.delayed(), 2, "told, and waits for the group that is left");
    bench.run(&[Command::DeleteGroup { group: GROUP }]);
    assert_eq!(bench.next_due(), Some(800), "nobody is left: it goes with the next batch");
    bench.run(&[]);
    assert_eq!((bench.delayed(), bench.next_due()), (1, Some(9000)));
}

#[test]
fn p4_a_message_that_is_due_in_a_new_partition_stays_for_the_group_that_has_not_been_there() {
    // Method: add a partition after two groups exist, and let only one of them read it.
    let mut bench = Bench::ready();
    bench.join("later", StartPolicy::Earliest);
    let settings = SettingsPatch::of(vec![(Setting::Partitions, 2)]);
    bench.run(&[Command::ChangeTopic(ChangeTopic { topic: TOPIC, settings })]);
    let mut run = PublishRunBuilder::default();
    let times = Times { delay_ms: 100, ttl_ms: 0 };
    run.add_timed(TOPIC, Partition::from_index(1), RecordSizes::of_value(10), &record(0, b""), times);
    let mut builder = BatchBuilder::default();
    builder.add_run(&run.take().expect("one"));
    bench.apply(&mut builder);
    let waits = |bench: &Bench| bench.shard.state().topics[&TOPIC].partitions[1].schedule.len();
    assert_eq!((bench.deliver_at(99, GROUP), bench.deliver_at(100, GROUP)), (vec![], vec![1]));
    assert_eq!(waits(&bench), 1, "the other group is owed it");
    assert_eq!(bench.deliver_at(101, LATER), [1]);
    assert_eq!(waits(&bench), 0, "and then nobody");
}
