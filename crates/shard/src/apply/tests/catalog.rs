//! Tests of the catalog commands at the limits, which the model's histories do not reach.

use super::{Bench, TOPIC};
use crate::catalog::USERS_MAX;
use crate::command::{
    BatchBuilder, BatchTime, ChangeQueue, ChangeUser, Command, CreateGroup, CreateQueue, CreateTopic, NextSchema,
    PublishExtras, PublishRunBuilder, RecordSizes, StartPolicy, UserChange,
};
use crate::outcome::{Outcome, Refusal};
use crate::record::NewRecord;
use crate::settings::{Defaults, Setting, SettingsPatch};
use crate::state::{GROUP_PARTITIONS_MAX, GROUPS_MAX, PARTITIONS_MAX};
use crate::{Shard, State};
use mortarmq_types::{Epoch, Partition, ProducerId, ProducerSeq, TopicIncarnation};

impl Bench {
    /// [`Bench::ready`] under apply version 2. Its topic has no queue.
    pub(super) fn upgraded() -> Self {
        let mut bench = Self::ready();
        bench.run(&[Command::SetDefaults(Box::new(Defaults { apply_version: 2, ..Defaults::BUILD }))]);
        bench
    }

    pub(super) fn accepts(&mut self, commands: impl IntoIterator<Item = Command>) {
        let outcomes = self.run(&commands.into_iter().collect::<Vec<_>>()).outcomes;
        assert_eq!(outcomes.iter().find(|outcome| matches!(outcome, Outcome::Refused(_))), None);
    }

    /// Asserts that the command is rejected, has no effects and changes only the commit index.
    #[track_caller]
    pub(super) fn rejects(&mut self, command: Command, refusal: Refusal) {
        let before = self.shard.state().clone();
        let mut builder = BatchBuilder::default();
        builder.add(&command);
        // `Bench::run` would check the invariants, which is slow at the limits and redundant for an equal state.
        let applied = self.shard.apply(builder.close(BatchTime::default()), Epoch::new(1)).expect("it decodes");
        assert_eq!((applied.outcomes, applied.effects), (vec![Outcome::Refused(refusal)], vec![]));
        let expected = State { commit_index: before.commit_index.next(), ..before };
        assert!(*self.shard.state() == expected, "P2: a rejected command changed the state");
    }

    pub(super) fn assert_restores(&self) {
        let mut snapshot = bytes::BytesMut::new();
        self.shard.snapshot().encode(&mut snapshot);
        let restored = Shard::from_snapshot(snapshot.freeze()).expect("P10: every state can be restored");
        assert!(restored.state() == self.shard.state(), "P10: the restored state differs");
    }
}

fn patch(setting: Setting, value: u64) -> SettingsPatch {
    SettingsPatch::of(vec![(setting, value)])
}

pub(super) fn create(name: &str, partitions: u64, schema_bytes: usize) -> Command {
    Command::CreateQueue(CreateQueue {
        name: name.to_owned(),
        settings: patch(Setting::Partitions, partitions),
        queue: SettingsPatch::default(),
        omits_queue: false,
        owner: Some("ada".to_owned()),
        schema: Some("x".repeat(schema_bytes)),
        link: None,
        profile: None,
    })
}

/// A change of all three parts of the first topic: its settings, its queue and its schema.
pub(super) fn change(partitions: u64, base_version: u32, schema_bytes: usize) -> Command {
    Command::ChangeQueue(ChangeQueue {
        topic: TOPIC,
        settings: patch(Setting::Partitions, partitions),
        queue: patch(Setting::MaxInFlight, u64::from(base_version)),
        schema: Some(NextSchema { base_version, document: "x".repeat(schema_bytes) }),
        profile: None,
    })
}

pub(super) fn groups(count: usize) -> impl Iterator<Item = Command> {
    (0..count).map(|number| {
        let (settings, start) = (SettingsPatch::default(), StartPolicy::Earliest);
        Command::CreateGroup(CreateGroup { topic: TOPIC, group: format!("g{number}"), settings, start })
    })
}

#[test]
fn p2_a_change_with_one_invalid_part_applies_no_part() {
    let mut bench = Bench::upgraded();
    bench.rejects(change(2, 1, 1), Refusal::SchemaVersion { found: 1, current: 0 });
    bench.accepts([change(2, 0, 1)]);
    bench.rejects(change(3, 0, 1), Refusal::SchemaVersion { found: 0, current: 1 });
    bench.rejects(change(1, 1, 1), Refusal::FewerPartitions { have: 2, asked: 1 });
    let Command::ChangeQueue(valid) = change(3, 1, 1) else { panic!("a change") };
    let fixed = ChangeQueue { queue: patch(Setting::Type, 0), ..valid };
    bench.rejects(Command::ChangeQueue(fixed), Refusal::Fixed { key: "type" });
    bench.rejects(create("orders", 2, 1), Refusal::TopicExists);
}

#[test]
#[ignore = "slow"]
fn p2_nothing_changes_at_the_group_limit() {
    let mut bench = Bench::upgraded();
    bench.accepts(groups(GROUPS_MAX - 2).chain([create("last", 1, 1)]));
    let full = || Refusal::CatalogQuota { what: "groups", limit: GROUPS_MAX };
    bench.rejects(create("jobs", 1, 1), full());
    bench.rejects(change(2, 0, 1), full());
}

#[test]
#[ignore = "slow"]
fn groups_leave_capacity_for_new_topics() {
    let group = |topic: u64, number: usize| {
        Command::CreateGroup(CreateGroup {
            topic: TopicIncarnation::new(topic),
            group: format!("g{number}"),
            settings: SettingsPatch::default(),
            start: StartPolicy::Earliest,
        })
    };

    for (partitions, per_topic, what, limit) in
        [(1, 4096, "groups in the shard", 15_360), (256, 256, "group partitions in the shard", 245_760)]
    {
        let mut bench = Bench::upgraded();
        bench.accepts([Command::RaiseApplyVersion { version: 3 }, Command::DeleteIncarnation { topic: TOPIC }]);
        bench.accepts(["a", "b", "c", "d"].map(|name| create(name, partitions, 1)));

        bench.accepts((2..5).flat_map(|topic| (1..per_topic).map(move |number| group(topic, number))));
        bench.rejects(group(2, 0), Refusal::GroupQuota { what: "groups on this topic", limit: per_topic });

        bench.accepts((1..per_topic / 4 * 3).map(|number| group(5, number)));
        bench.rejects(group(5, 0), Refusal::GroupQuota { what, limit });
        bench.accepts([group(2, 1), create("new", 1024, 1)]);
    }
}

#[test]
#[ignore = "slow"]
fn p2_nothing_changes_at_the_partition_limit() {
    let mut bench = Bench::upgraded();
    let topic = |number| CreateTopic { name: format!("t{number}"), settings: patch(Setting::Partitions, 1024) };
    bench.accepts((1..PARTITIONS_MAX / 1024).map(topic).map(Command::CreateTopic));
    let full = || Refusal::CatalogQuota { what: "partitions", limit: PARTITIONS_MAX };
    bench.rejects(create("jobs", 1024, 1), full());
    bench.accepts([create("jobs", 1023, 1)]);
    bench.rejects(change(2, 0, 1), full());
}

#[test]
#[ignore = "slow"]
fn p2_a_missing_queue_counts_with_the_new_partitions_toward_the_group_partition_limit() {
    // The 256 groups fit with 1,024 partitions each. With the queue, only 1,020 partitions fit, and 4 are left.
    let mut bench = Bench::upgraded();
    bench.accepts(groups(255));
    let full = || Refusal::CatalogQuota { what: "group partitions", limit: GROUP_PARTITIONS_MAX };
    bench.rejects(change(1021, 0, 1), full());
    bench.accepts([change(1020, 0, 1)]);
    bench.rejects(change(1021, 1, 1), full());
    bench.rejects(create("jobs", 5, 1), full());
    bench.accepts([create("jobs", 4, 1)]);
    assert_eq!(bench.shard.state().group_partitions_total, GROUP_PARTITIONS_MAX);
}

#[test]
fn p2_nothing_changes_at_the_schema_limits_and_a_deletion_frees_their_bytes() {
    const TOPIC_BYTES: usize = 4 << 20;
    let mut bench = Bench::upgraded();
    let of_topic = || Refusal::SchemaQuota { what: "bytes of schemas per topic", limit: TOPIC_BYTES };
    bench.rejects(create("jobs", 1, TOPIC_BYTES + 1), of_topic());
    bench.accepts((0..999).map(|version| change(1, version, 1)));
    bench.rejects(change(2, 999, TOPIC_BYTES - 998), of_topic());
    bench.accepts(["a", "b", "c"].map(|name| create(name, 1, TOPIC_BYTES)));
    bench.accepts([create("d", 1, TOPIC_BYTES - 999)]);
    bench.assert_restores();
    let of_cluster = || Refusal::SchemaQuota { what: "bytes of schemas in the shard", limit: 16 << 20 };
    bench.rejects(create("jobs", 1, 1), of_cluster());
    bench.rejects(change(2, 999, 1), of_cluster());
    bench.accepts([Command::DeleteIncarnation { topic: TopicIncarnation::new(2) }, change(1, 999, 1)]);
    bench.rejects(change(2, 1000, 1), Refusal::SchemaQuota { what: "schema versions per topic", limit: 1000 });
    bench.assert_restores();
}

#[test]
fn p2_the_user_limit_rejects_only_new_users() {
    let user = |number: usize, change| Command::ChangeUser(ChangeUser { name: format!("u{number}"), change });
    let create = |number| user(number, UserChange::Create { hash: "h".to_owned(), grants: "[]".to_owned() });
    let mut bench = Bench::upgraded();
    bench.accepts((0..USERS_MAX).map(create));
    bench.assert_restores();
    bench.rejects(create(USERS_MAX), Refusal::CatalogQuota { what: "users", limit: USERS_MAX });
    bench.accepts([user(0, UserChange::Password("new".to_owned())), user(1, UserChange::Delete), create(USERS_MAX)]);
}

#[test]
fn p10_a_record_with_its_own_partition_opens_no_producer_stream_for_an_unknown_one() {
    // A snapshot with such a stream would not load.
    let mut bench = Bench::upgraded();
    let (producer_id, producer_seq, requested) = (ProducerId::new(9), ProducerSeq::new(1), Partition::new(1));
    let record = NewRecord { producer_id, producer_seq, key: b"", has_headers: false, body: b"v" };
    let extras = PublishExtras { partition: Some(Partition::ZERO), ..PublishExtras::default() };
    let (mut run, mut builder) = (PublishRunBuilder::default(), BatchBuilder::default());
    run.add_asked(TOPIC, requested, RecordSizes::of_value(1), &record, extras);
    builder.add_run(&run.take().expect("one was added"));
    let outcomes = bench.apply(&mut builder, 0).outcomes;
    bench.assert_restores();
    assert_eq!(outcomes, [Outcome::Refused(Refusal::UnknownPartition { requested, partitions: 1 })]);
}

#[test]
fn a_partition_caches_fewer_index_entries_only_if_it_is_created_at_version_2() {
    let mut bench = Bench::upgraded();
    bench.accepts([Command::CreateTopic(CreateTopic { name: "newer".to_owned(), settings: SettingsPatch::default() })]);
    let limits: Vec<_> = bench.shard.state().topics.values().map(|topic| topic.partitions[0].facts.limit()).collect();
    assert_eq!(limits, [65_536, 16_384]);
}
