//! Codec tests: commands round-trip, and no input makes decoding panic.

use crate::command::{
    Batch, BatchBuilder, BatchTime, ChangeGroup, ChangeQueue, ChangeTopic, ChangeUser, Command, CommandError,
    CreateGroup, CreateQueue, CreateTopic, DeadLetter, Deliver, DropDead, EndMember, EndRevocation, Feed, Grant,
    IndexRange, JoinGroup, NewLink, NextSchema, PublishExtras, PublishRunBuilder, RecordSizes, Redrive, ResumeMember,
    SeekTarget, SetPaused, Settle, SettleItem, SettleKind, StartPolicy, Take, Times, Trim, UserChange,
};
use crate::defaults::{DefaultKey, DefaultsPatch};
use crate::idempotency::IdempotencyKey;
use crate::record::NewRecord;
use crate::settings::{Defaults, Setting, SettingsPatch};
use crate::{EndMoveTask, LeaseStyle, MoveTaskMessage, MoveTaskPage, MoveTaskStatus, Profile, StartMoveTask};
use bytes::Bytes;
use mortarmq_delivery::MessageMeta;
use mortarmq_types::{
    ClusterTime, DeliveryId, GroupId, KeyHash, MemberId, Partition, ProducerId, ProducerSeq, Seq, TopicIncarnation,
    WallTime,
};
use proptest::prelude::{any, prop, proptest};

const SIZES: RecordSizes = RecordSizes { payload_bytes: 3, value_bytes: 2 };

fn patch(values: &[(Setting, u64)]) -> SettingsPatch {
    SettingsPatch::of(values.to_vec())
}

/// One sample of each command except publish.
fn samples() -> Vec<Command> {
    [others(), letters()].concat()
}

fn others() -> Vec<Command> {
    let item = |kind| SettleItem {
        partition: Partition::new(3),
        first_seq: Seq::new(9),
        first_delivery: DeliveryId::new(11),
        count: 5,
        kind,
    };
    let nack = SettleKind::Nack { delay_ms: 250, error: "no such customer".to_owned() };
    let fact = MessageMeta { key_hash: KeyHash::new(5), size_bytes: 7, expires_at_ms: 0 };
    let range = IndexRange { partition: Partition::new(1), first: Seq::new(41), facts: vec![fact; 3] };
    vec![
        Command::SetDefaults(Box::new(Defaults::BUILD)),
        Command::CreateTopic(CreateTopic {
            name: "orders".to_owned(),
            settings: patch(&[(Setting::Partitions, 7), (Setting::Order, 0)]),
        }),
        Command::DeleteTopic { name: "orders".to_owned() },
        Command::JoinGroup(JoinGroup {
            topic: TopicIncarnation::new(1),
            group: "billing".to_owned(),
            settings: patch(&[(Setting::LeaseMs, 1000)]),
            start: StartPolicy::At(vec![(Partition::new(0), Seq::new(4))]),
            member: MemberId::new(77),
            secret_hash: 78,
        }),
        Command::EndMember(EndMember { group: GroupId::new(2), member: MemberId::new(77), lost: true }),
        Command::Deliver(Deliver {
            group: GroupId::new(2),
            member: MemberId::new(77),
            grant: Grant::Push { window_messages: 256, window_bytes: 1 << 21 },
            max_messages: 16,
            range: Some(range),
        }),
        Command::Deliver(Deliver {
            group: GroupId::new(2),
            member: MemberId::new(77),
            grant: Grant::Pull { node_incarnation: 1, pull_id: 2, max_bytes: 3 },
            max_messages: 1,
            range: None,
        }),
        Command::Settle(Settle {
            group: GroupId::new(2),
            items: vec![
                item(SettleKind::Ack),
                item(nack),
                item(SettleKind::Release),
                item(SettleKind::Extend),
                item(SettleKind::Hold { error: "segment damaged".to_owned() }),
                item(SettleKind::Resume),
                item(SettleKind::DeadLetter { error: "never again".to_owned() }),
            ],
        }),
        Command::PurgeGroup { group: GroupId::new(2) },
        Command::SeekGroup { group: GroupId::new(2), target: SeekTarget::Latest },
        Command::SeekGroup { group: GroupId::new(2), target: SeekTarget::At(vec![(Partition::new(3), Seq::new(41))]) },
        Command::DeleteGroup { group: GroupId::new(2) },
        Command::ResumeMember(ResumeMember {
            topic: TopicIncarnation::new(1),
            group: "billing".to_owned(),
            member: MemberId::new(77),
            secret_hash: 78,
            subscribed_at: None,
        }),
        Command::Trim(Trim { topic: TopicIncarnation::new(1), partition: Partition::new(3), below: Seq::new(41) }),
    ]
}

/// The commands on single dead letters.
fn letters() -> Vec<Command> {
    vec![
        Command::Redrive(Redrive {
            topic: TopicIncarnation::new(2),
            partition: Partition::new(3),
            letters: vec![DeadLetter {
                seq: Seq::new(4),
                group: GroupId::new(2),
                origin: Seq::new(41),
                delivery: DeliveryId::new(11),
                key_hash: KeyHash::new(5),
                size_bytes: 7,
                metadata_bytes: 0,
            }],
        }),
        Command::DropDead(DropDead {
            topic: TopicIncarnation::new(2),
            partition: Partition::new(3),
            seqs: vec![Seq::new(4), Seq::new(9)],
        }),
    ]
}

fn changes() -> Vec<Command> {
    vec![
        Command::ChangeTopic(ChangeTopic {
            topic: TopicIncarnation::new(1),
            settings: patch(&[(Setting::Partitions, 9), (Setting::TtlMs, 60_000)]),
        }),
        Command::ChangeGroup(ChangeGroup {
            group: GroupId::new(2),
            settings: patch(&[(Setting::LeaseMs, 2000), (Setting::Order, 0)]),
        }),
        Command::ChangeDefaults(DefaultsPatch {
            values: vec![(DefaultKey::Setting(Setting::Partitions), 8), (DefaultKey::ProducerWindow, 2048)],
        }),
        Command::RaiseApplyVersion { version: 2 },
    ]
}

fn all_samples() -> Vec<Command> {
    samples().into_iter().chain(changes()).collect()
}

/// The commands on leases and groups that apply version 2 adds.
fn version_2(lease_ms: u32) -> Vec<Command> {
    let (group, member) = (GroupId::new(2), MemberId::new(77));
    let take =
        |take| Command::Deliver(Deliver { group, member, grant: Grant::Take(take), max_messages: 10, range: None });
    let (partition, first_seq, first_delivery) = (Partition::new(3), Seq::new(9), DeliveryId::new(11));
    let item = SettleItem { partition, first_seq, first_delivery, count: 1, kind: SettleKind::ExtendFor { lease_ms } };
    vec![
        take(Take { max_bytes: 4096, lease_ms: Some(lease_ms), partition: Some(partition), style: LeaseStyle::Plain }),
        Command::Settle(Settle { group, items: vec![item] }),
        take(Take::default()),
        Command::CreateGroup(CreateGroup {
            topic: TopicIncarnation::new(1),
            group: "default".to_owned(),
            settings: patch(&[(Setting::Order, 0)]),
            start: StartPolicy::Earliest,
        }),
    ]
}

/// The catalog commands, with and without their optional parts.
fn catalog() -> Vec<Command> {
    let (topic, text) = (TopicIncarnation::new(1), str::to_owned);
    let (settings, queue) = (patch(&[(Setting::Partitions, 7)]), patch(&[(Setting::Order, 1)]));
    let create = CreateQueue {
        name: text("jobs"),
        settings: patch(&[]),
        queue: patch(&[]),
        omits_queue: false,
        owner: None,
        schema: None,
        link: None,
        profile: None,
    };
    let (owner, schema) = (Some(text("ada")), Some(text("true")));
    let next = NextSchema { base_version: 3, document: text("{}") };
    let user = |change| Command::ChangeUser(ChangeUser { name: text("ada"), change });
    vec![
        Command::CreateQueue(CreateQueue {
            settings: settings.clone(),
            queue: queue.clone(),
            owner,
            schema,
            ..create.clone()
        }),
        Command::CreateQueue(create),
        Command::ChangeQueue(ChangeQueue { topic, settings, queue, schema: Some(next), profile: None }),
        Command::ChangeQueue(ChangeQueue {
            topic,
            settings: patch(&[]),
            queue: patch(&[]),
            schema: None,
            profile: None,
        }),
        Command::DeleteIncarnation { topic },
        user(UserChange::Create { hash: text("hash"), grants: text("[]") }),
        user(UserChange::Password(text("hash"))),
        user(UserChange::Grants(text("[]"))),
        user(UserChange::Delete),
    ]
}

/// The commands of links. The last creates a child.
fn links() -> Vec<Command> {
    let (parent, child) = (TopicIncarnation::new(1), TopicIncarnation::new(2));
    let link = NewLink { parent, delay_ms: 1500, equal_schemas: 3 };
    let fact = MessageMeta { key_hash: KeyHash::new(5), size_bytes: 7, expires_at_ms: 9 };
    let range = IndexRange { partition: Partition::new(1), first: Seq::new(41), facts: vec![fact] };
    let feed = |range| Command::Feed(Feed { link: GroupId::new(4), max_messages: 16, range });
    let (name, settings, queue) = ("jobs".to_owned(), patch(&[]), patch(&[]));
    let create = CreateQueue {
        name,
        settings,
        queue,
        omits_queue: false,
        owner: None,
        schema: None,
        link: Some(link),
        profile: None,
    };
    vec![
        Command::Attach { child, link },
        Command::Detach { parent, child },
        feed(None),
        feed(Some(range)),
        Command::CreateQueue(create),
    ]
}

/// Visibility timeouts, a profile, and the commands of move tasks.
fn queues() -> Vec<Command> {
    let (topic, group, text) = (TopicIncarnation::new(1), GroupId::new(2), str::to_owned);
    let take = |style| {
        let grant = Grant::Take(Take { style, ..Take::default() });
        Command::Deliver(Deliver { group, member: MemberId::new(77), grant, max_messages: 10, range: None })
    };
    let (partition, first_seq, first_delivery) = (Partition::new(3), Seq::new(9), DeliveryId::new(11));
    let item = |kind| SettleItem { partition, first_seq, first_delivery, count: 1, kind };
    let items = [SettleKind::AckMessage, SettleKind::AckHidden, SettleKind::Hide { for_ms: 700 }].map(item).into();
    let profile = Some(Box::new(Profile {
        version: 4,
        attributes: [(text("a"), text("b"))].into(),
        tags: [(text("c"), text(""))].into(),
        dead_letter_topic: Some(text("failed")),
        has_strict_keys: true,
        ..Profile::default()
    }));
    let settings = patch(&[(Setting::RetentionMs, 60_000)]);
    let (to, key_hash) = (TopicIncarnation::new(2), KeyHash::new(5));
    let message = MoveTaskMessage { seq: first_seq, to, key_hash, payload_bytes: 2, record: Bytes::from_static(b"hi") };
    vec![
        take(LeaseStyle::Visibility),
        take(LeaseStyle::Repeatable),
        Command::Settle(Settle { group, items }),
        Command::ChangeQueue(ChangeQueue { topic, settings, queue: patch(&[]), schema: None, profile }),
        Command::StartMoveTask(StartMoveTask { topic, destination: Some(text("jobs")), rate: Some(50) }),
        Command::MoveTaskPage(MoveTaskPage { topic, task: 6, partition, end: Seq::new(12), messages: vec![message] }),
        Command::EndMoveTask(EndMoveTask { topic, task: 6, status: MoveTaskStatus::Canceled }),
        Command::SetNodes(crate::NodeTable { version: 7, ..Default::default() }),
        Command::Restored,
    ]
}

/// Everything that apply version 2 adds. It ends with three publishes: with a partition, a schema version, and every flag.
fn batch_of_version_2() -> Bytes {
    let mut builder = BatchBuilder::default();
    [version_2(500), catalog(), links(), queues()].concat().iter().for_each(|command| builder.add(command));
    let (group, member) = (GroupId::new(2), MemberId::new(77));
    builder.add(&Command::EndRevocation(EndRevocation { group, member, ownership_epoch: 9 }));
    add_transaction(&mut builder, SettleKind::Ack);
    let (topic, partition, plain) = (TopicIncarnation::new(1), Some(Partition::new(3)), PublishExtras::default());
    let mut run = PublishRunBuilder::default();
    run.add_asked(topic, Partition::ANY, SIZES, &record(6), PublishExtras { partition, ..plain });
    run.add_asked(topic, Partition::ANY, SIZES, &record(6), PublishExtras { schema_version: 5, ..plain });
    let (times, idempotency_key) = (Times { delay_ms: 60, ttl_ms: 90 }, Some(IdempotencyKey::of(b"order-7")));
    let all = PublishExtras { times, idempotency_key, partition, schema_version: 5, ..plain };
    run.add_asked_batch(topic, Partition::ANY, ProducerId::new(9), [(SIZES, record(6), all)].into_iter());
    builder.add_run(&run.take().expect("three commands were added"));
    builder.close(stamp())
}

fn add_transaction(builder: &mut BatchBuilder, kind: SettleKind) {
    let (partition, first_seq, first_delivery) = (Partition::new(3), Seq::new(9), DeliveryId::new(11));
    let items = vec![SettleItem { partition, first_seq, first_delivery, count: 1, kind }];
    let mut run = PublishRunBuilder::default();
    run.add_batch(TopicIncarnation::new(1), Partition::ANY, ProducerId::new(9), [(3, 2, record(2))].into_iter());
    builder.add_transaction(&Settle { group: GroupId::new(2), items }, &run.take().expect("a batch was added"));
}

fn record(number: u64) -> NewRecord<'static> {
    NewRecord {
        producer_id: ProducerId::new(9),
        producer_seq: ProducerSeq::new(number),
        key: b"k",
        has_headers: false,
        body: b"\x00\x01k\x00\x00\x00\x02hi",
    }
}

fn batch_of(commands: &[Command]) -> Bytes {
    let mut builder = BatchBuilder::default();
    commands.iter().for_each(|command| builder.add(command));
    builder.close(stamp())
}

fn stamp() -> BatchTime {
    BatchTime { time: ClusterTime::new(5), gap_ms: 2, wall: WallTime::new(1_700_000_000_000) }
}

fn batch_of_all() -> Bytes {
    let mut builder = BatchBuilder::default();
    for command in all_samples() {
        builder.add(&command);
    }
    let mut run = PublishRunBuilder::default();
    let topic = TopicIncarnation::new(1);
    run.add(topic, Partition::ANY, 3, 2, &record(1));
    run.add_batch(topic, Partition::ANY, ProducerId::new(9), [2, 3].map(|number| (3, 2, record(number))).into_iter());
    run.add_timed(topic, Partition::ANY, SIZES, &record(4), Times { delay_ms: 60_000, ttl_ms: 90_000 });
    let late = |number| (SIZES, record(number), Times { ttl_ms: 7, ..Times::default() });
    run.add_timed_batch(topic, Partition::ANY, ProducerId::new(9), [5].map(late).into_iter());
    let once = PublishExtras { idempotency_key: Some(IdempotencyKey::of(b"order-7")), ..PublishExtras::default() };
    run.add_asked(topic, Partition::ANY, SIZES, &record(6), once);
    builder.add_run(&run.take().expect("five commands were added"));
    builder.close(stamp())
}

fn read_all(bytes: Bytes) -> Result<Vec<Command>, CommandError> {
    let mut batch = Batch::open(bytes)?;
    let mut commands = Vec::new();
    while let Some(command) = batch.next_command()? {
        commands.push(command);
    }
    Ok(commands)
}

#[test]
fn every_command_survives_its_bytes() {
    let batch = Batch::open(batch_of_all()).expect("a batch");
    assert_eq!(batch.stamp, stamp());
    let commands = read_all(batch_of_all()).expect("commands");
    assert_eq!(commands[..all_samples().len()], all_samples());
    let Command::Publish(publish) = &commands[all_samples().len()] else { panic!("a publish follows") };
    assert_eq!((publish.record.producer_seq.get(), publish.record.payload_bytes), (1, 3));
    crate::record::open_record(&publish.record.record).expect("the record is whole");
    let Command::PublishBatch(batch) = &commands[all_samples().len() + 1] else { panic!("a batch publish follows") };
    assert_eq!((batch.records.len(), batch.records[0].times), (2, Times::default()));
    let Command::Publish(delayed) = &commands[all_samples().len() + 2] else { panic!("a delayed publish follows") };
    assert_eq!(delayed.record.times, Times { delay_ms: 60_000, ttl_ms: 90_000 });
    let Command::PublishBatch(batch) = &commands[all_samples().len() + 3] else { panic!("a batch publish follows") };
    assert_eq!(batch.records[0].times, Times { delay_ms: 0, ttl_ms: 7 });
}

#[test]
fn p11_times_that_say_nothing_or_are_not_known_are_refused() {
    let mut run = PublishRunBuilder::default();
    let (producer_id, producer_seq) = (ProducerId::ZERO, ProducerSeq::ZERO);
    let record = NewRecord { producer_id, producer_seq, key: b"", has_headers: false, body: b"v" };
    let times = Times { delay_ms: 1, ttl_ms: 1 };
    run.add_timed(TopicIncarnation::new(1), Partition::ANY, RecordSizes::of_value(1), &record, times);
    let mut builder = BatchBuilder::default();
    builder.add_run(&run.take().expect("one"));
    let whole = builder.close(stamp()).to_vec();
    assert!(read_all(whole.clone().into()).is_ok());
    for (from_end, field, found) in [(17, "flags", 67), (9, "delay_ms", 0), (1, "ttl_ms", 0)] {
        let mut changed = whole.clone();
        let place = whole.len() - from_end;
        changed[place] = u8::try_from(found).expect("small");
        assert_eq!(read_all(changed.into()), Err(CommandError::Field { field, found }));
    }
}

#[test]
fn version_1_keeps_its_bytes() {
    let hex: String = batch_of_all().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, include_str!("v1.hex").split_whitespace().collect::<String>());
}

#[test]
fn version_2_keeps_its_bytes() {
    let hex: String = batch_of_version_2().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, include_str!("v2.hex").split_whitespace().collect::<String>());
}

#[test]
fn alternate_key_keeps_its_encoding() {
    let alternate_key = Some(IdempotencyKey::new(u128::from_be_bytes(*b"0123456789abcdef")));
    let extras = PublishExtras { alternate_key, ..PublishExtras::default() };
    let mut run = PublishRunBuilder::default();
    run.add_asked(TopicIncarnation::new(1), Partition::ANY, SIZES, &record(6), extras);

    let run = run.take().expect("a publish was added");
    assert!(run.commands.ends_with(b"\x200123456789abcdef") && run.check().is_ok(), "{run:?}");
}

#[test]
fn automatic_resume_keeps_its_encoding() {
    let commands = [Command::ResumeMember(ResumeMember {
        topic: TopicIncarnation::new(1),
        group: "g".to_owned(),
        member: MemberId::new(2),
        secret_hash: 3,
        subscribed_at: Some(mortarmq_types::CommitIndex::new(4)),
    })];
    let bytes = batch_of(&commands);

    let golden = "32 0000000000000001 000167 0000000000000002 0000000000000003 0000000000000004";
    assert!(format!("{bytes:x}").ends_with(&golden.replace(' ', "")), "{bytes:x}");
    assert_eq!(read_all(bytes), Ok(commands.to_vec()));
}

#[test]
fn sized_redrive_keeps_its_encoding() {
    let Command::Redrive(mut redrive) = letters().remove(0) else { panic!("the first one is a redrive") };
    redrive.letters[0].metadata_bytes = 6;
    let commands = [Command::Redrive(redrive)];
    let bytes = batch_of(&commands);

    let golden = "44 0000000000000002 0003 0001 0000000000000004 0000000000000002 0000000000000029 000000000000000b \
                  0000000000000005 00000007 00000006";
    assert!(format!("{bytes:x}").ends_with(&golden.replace(' ', "")), "{bytes:x}");
    assert_eq!(read_all(bytes), Ok(commands.to_vec()));
    assert_eq!(commands[0].apply_version(), 4);
}

#[test]
fn pause_keeps_its_encoding() {
    let golden: &[u8] = b"\x2c\0\0\0\0\0\0\0\x07\0\x01g\x01";
    let command =
        Command::SetPaused(SetPaused { topic: TopicIncarnation::new(7), group: "g".to_owned(), is_paused: true });
    let mut encoded = bytes::BytesMut::new();
    super::encode(&mut encoded, &command);

    assert_eq!(&encoded[4..], golden);
    assert_eq!(super::decode(golden.into()), Ok(command));
    assert!((0..golden.len()).all(|end| super::decode(golden[..end].into()).is_err()));
}

#[test]
fn look_ahead_keeps_its_encoding() {
    let golden: &[u8] = b"\x43\0\0\0\0\0\0\0\x07\0\x02\0";
    let command = Command::LookAhead(crate::command::LookAhead {
        group: GroupId::new(7),
        partition: Partition::new(2),
        range: None,
    });

    assert_eq!(super::decode(golden.into()), Ok(command));
    assert!((0..golden.len()).all(|end| super::decode(golden[..end].into()).is_err()));
}

#[test]
fn compared_keys_keep_their_encoding() {
    let golden: &[u8] = b"\x4d\0\0\0\0\0\0\0\x07\0\x02\0\x01\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x05\x01";
    let command = Command::ComparedKeys(crate::command::ComparedKeys {
        group: GroupId::new(7),
        partition: Partition::new(2),
        comparisons: vec![mortarmq_delivery::Comparison { earlier: Seq::new(3), later: Seq::new(5), is_same: true }],
    });

    assert_eq!(super::decode(golden.into()), Ok(command));
    assert!((0..golden.len()).all(|end| super::decode(golden[..end].into()).is_err()));
}

#[test]
fn signal_keeps_its_encoding() {
    let golden: &[u8] = b"\x4e\0\0\0\0\0\0\0\x07\0\x01g\0\x02\0\0\0\0\0\0\0\x03\0\0\0\x03a\n1";
    let (group, detail) = ("g".to_owned(), "a\n1".into());
    let signal = crate::command::SignalJob { topic: 7.into(), group, partition: 2.into(), seq: 3.into(), detail };

    assert_eq!(super::decode(golden.into()), Ok(Command::SignalJob(signal.into())));
    assert!((0..golden.len()).all(|end| super::decode(golden[..end].into()).is_err()));
}

#[test]
fn cluster_id_keeps_its_encoding() {
    let commands = [Command::SetClusterId(*b"0123456789abcdef")];
    let bytes = batch_of(&commands);

    assert!(bytes.ends_with(b"\0\0\0\x11\x240123456789abcdef"), "{bytes:?}");
    assert_eq!(read_all(bytes), Ok(commands.to_vec()));
}

#[test]
fn a_record_keeps_its_partition_and_schema_version() {
    let commands = read_all(batch_of_version_2()).expect("commands");
    let [.., Command::Publish(placed), Command::Publish(validated), Command::PublishBatch(batch)] = &commands[..]
    else {
        panic!("three publishes end the batch")
    };
    let found = [&placed.record, &validated.record, &batch.records[0]].map(|it| (it.partition, it.schema_version));
    assert_eq!(found, [(Some(Partition::new(3)), 0), (None, 5), (Some(Partition::new(3)), 5)]);
}

#[test]
fn p11_invalid_fields_of_version_2_are_rejected() {
    let with_byte = |whole: Bytes, from_end: usize, byte: u8| {
        let mut changed = whole.to_vec();
        changed[whole.len() - from_end] = byte;
        read_all(changed.into())
    };
    let error = |field, found| Err(CommandError::Field { field, found });
    assert_eq!(with_byte(batch_of_version_2(), 1, 0), error("schema_version", 0));
    assert_eq!(with_byte(batch_of(&catalog()), 1, 4), error("change", 4));
    assert_eq!(with_byte(batch_of(&catalog()[..1]), 4, 0xFF), error("schema", 2));
    assert_eq!(with_byte(batch_of(&links()), 22, 4), error("flags", 4));
    assert_eq!(with_byte(batch_of(&catalog()[..1]), 1, 2), error("profile", 2));
    assert_eq!(with_byte(batch_of(&queues()[..4]), 1, 2), error("has_strict_keys", 2));
    let ends_with_status = batch_of(&queues()[..queues().len() - 2]);
    assert_eq!(with_byte(ends_with_status.clone(), 1, 0), error("status", 0));
    assert_eq!(with_byte(ends_with_status, 1, 7), error("status", 7));
    assert_eq!(with_byte(batch_of(&links()[..3]), 1, 2), error("range", 2));
}

#[test]
fn version_2_commands_round_trip_and_report_their_version() {
    for lease_ms in [0, 1, 43_200_000] {
        assert_eq!(read_all(batch_of(&version_2(lease_ms))), Ok(version_2(lease_ms)));
    }
    assert_eq!(read_all(batch_of(&catalog())), Ok(catalog()));
    assert_eq!(read_all(batch_of(&links())), Ok(links()));
    assert!(read_all(batch_of_version_2()).expect("commands").iter().all(|command| command.apply_version() == 2));
    assert!(read_all(batch_of_all()).expect("commands").iter().all(|command| command.apply_version() == 1));
    let whole = batch_of_version_2();
    assert!((0..whole.len()).all(|length| read_all(whole.slice(..length)).is_err()));
}

#[test]
fn p11_a_transaction_decodes_only_if_it_acks() {
    let decoded = |kind| {
        let mut builder = BatchBuilder::default();
        add_transaction(&mut builder, kind);
        read_all(builder.close(stamp()))
    };
    let [Command::Transaction(both)] = &decoded(SettleKind::Ack).expect("commands")[..] else { panic!("one command") };
    assert_eq!((both.acks.items[0].first_seq.get(), both.batch.records[0].producer_seq.get()), (9, 2));
    assert_eq!(decoded(SettleKind::Release), Err(CommandError::Field { field: "ack", found: 0 }));
}

#[test]
fn a_lease_above_12_hours_does_not_decode() {
    for command in &version_2(43_200_001)[..2] {
        let error = CommandError::Field { field: "lease_ms", found: 43_200_001 };
        assert_eq!(read_all(batch_of(std::slice::from_ref(command))), Err(error));
    }
}

#[test]
fn p11_a_batch_that_is_cut_or_goes_on_is_refused() {
    let whole = batch_of_all();
    for length in 0..whole.len() {
        assert!(read_all(whole.slice(..length)).is_err(), "cut at {length}");
    }
    let mut longer = whole.to_vec();
    longer.push(0);
    assert!(read_all(longer.into()).is_err());
}

proptest! {
    #[test]
    fn any_bytes_decode_or_are_refused(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
        let _ = read_all(Bytes::from(bytes));
    }

    #[test]
    fn a_batch_with_changed_bytes_decodes_or_is_refused_and_applies(at in any::<prop::sample::Index>(), to in any::<u8>()) {
        let mut bytes = batch_of_all().to_vec();
        let place = at.index(bytes.len());
        bytes[place] = to;
        let mut shard = crate::Shard::default();
        if shard.apply(Bytes::from(bytes), mortarmq_types::Epoch::new(1)).is_ok() {
            shard.check();
        }
    }
}
