//! Random command generator. Uses few names and ids, so that commands interact, and includes unusual timestamps, boundary values
//! and false index entries.

use bytes::Bytes;
use mortarmq_delivery::MessageMeta;
use mortarmq_shard::command::{CreateTopic, DeadLetter, Deliver, DropDead, EndMember, Redrive, ResumeMember, Settle};
use mortarmq_shard::command::{FamilyCommand, MoveStep};
use mortarmq_shard::family::{Entity, Move};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{
    BatchBuilder, BatchTime, ChangeGroup, ChangeQueue, ChangeTopic, ChangeUser, Command, CreateGroup, CreateQueue,
    DefaultKey, Defaults, DefaultsPatch, EndMoveTask, Feed, Grant, IdempotencyKey, IndexRange, JoinGroup, LeaseStyle,
    MoveTaskMessage, MoveTaskPage, MoveTaskStatus, NewLink, NextSchema, Profile, PublishExtras, PublishRunBuilder,
    RecordSizes, SeekTarget, Setting, SettingsPatch, SettleItem, SettleKind, StartMoveTask, StartPolicy, State, Take,
    Times, Trim, UserChange,
};
use mortarmq_types::{
    ClusterTime, DeliveryId, GroupId, KeyHash, MemberId, Partition, ProducerId, ProducerSeq, Seq, TopicIncarnation,
    WallTime,
};
use mortarmq_util::Rng;

/// Random values for the fields of commands.
trait Fields {
    /// Mostly below `small`, sometimes near `u64::MAX`.
    fn number(&mut self, small: u64) -> u64;
    fn number_32(&mut self, small: u64) -> u32;
    fn partition(&mut self) -> Partition;
}

impl Fields for Rng {
    fn number(&mut self, small: u64) -> u64 {
        if self.below(40) == 0 { u64::MAX - self.below(3) } else { self.below(small) }
    }

    fn number_32(&mut self, small: u64) -> u32 {
        u32::try_from(self.number(small)).unwrap_or(u32::MAX)
    }

    fn partition(&mut self) -> Partition {
        if self.below(3) == 0 { Partition::ANY } else { Partition::new(u16::try_from(self.below(4)).expect("small")) }
    }
}

fn command(random: &mut Rng) -> Command {
    let group = GroupId::new(random.below(5));
    let member = MemberId::new(random.below(4));
    let name = ["orders", "Orders", "parcels", "$no"][usize::try_from(random.below(4)).expect("small")].to_owned();
    match random.below(21) {
        20 if random.below(2) == 0 => Command::CreateGroup(CreateGroup {
            topic: TopicIncarnation::new(random.below(4)),
            group: ["a", "b", ""][usize::try_from(random.below(3)).expect("small")].to_owned(),
            settings: settings(random, false),
            start: start(random),
        }),
        20 => Command::SetDefaults(Box::new(defaults(random))),
        0 if random.below(4) == 0 => Command::ChangeTopic(ChangeTopic {
            topic: TopicIncarnation::new(random.below(5)),
            settings: settings(random, true),
        }),
        0 if random.below(20) == 0 => Command::ChangeDefaults(DefaultsPatch {
            values: vec![
                (DefaultKey::Setting(Setting::Partitions), 1 + random.below(3)),
                (DefaultKey::StateEntriesMax, 1000 + random.below(9)),
            ],
        }),
        0 if random.below(3) == 0 => Command::ChangeGroup(ChangeGroup { group, settings: settings(random, false) }),
        0 => Command::CreateTopic(CreateTopic { name, settings: settings(random, true) }),
        1 if random.below(20) == 0 => Command::DeleteTopic { name },
        1 if random.below(4) == 0 => Command::PurgeGroup { group },
        1 if random.below(8) == 0 => Command::DeleteGroup { group },
        2 if random.below(2) == 0 => Command::SeekGroup { group, target: target(random) },
        3..6 => Command::JoinGroup(JoinGroup {
            topic: TopicIncarnation::new(random.below(4)),
            group: ["a", "b"][usize::try_from(random.below(2)).expect("small")].to_owned(),
            settings: settings(random, false),
            start: start(random),
            member,
            secret_hash: 1,
        }),
        6 if random.below(3) == 0 => Command::ResumeMember(ResumeMember {
            topic: TopicIncarnation::new(random.below(4)),
            group: ["a", "b"][usize::try_from(random.below(2)).expect("small")].to_owned(),
            member,
            secret_hash: random.below(2),
            subscribed_at: None,
        }),
        6 => Command::EndMember(EndMember { group, member, lost: random.below(2) == 0 }),
        7..14 => Command::Deliver(Deliver {
            group,
            member,
            grant: grant(random),
            max_messages: random.number_32(40),
            range: (random.below(3) == 0).then(|| range(random)),
        }),
        _ => Command::Settle(Settle { group, items: (0..random.below(5)).map(|_| item(random)).collect() }),
    }
}

/// A command on queues, schemas or users. A queue's settings sometimes include those of a topic.
fn catalog(random: &mut Rng, state: &State) -> Command {
    let text = |random: &mut Rng| (*random.pick(&["", "ada", "é", "{}"])).to_owned();
    let patch = |random: &mut Rng, of_topic: bool| match random.below(8) {
        0 => settings(random, !of_topic),
        1..4 => SettingsPatch::default(),
        _ => settings(random, of_topic),
    };
    let topic = TopicIncarnation::new(random.below(5));
    let profile = (random.below(2) == 0).then(|| {
        let dead_letter_topic =
            random.pick(&[None, Some("orders"), Some("parcels"), Some("$dlq.orders")]).map(str::to_owned);
        let version =
            state.topics.get(&topic).and_then(|it| state.catalog.topic(&it.name)).map_or(0, |it| it.profile.version);
        Box::new(Profile { version, dead_letter_topic, has_strict_keys: random.below(2) == 0, ..Profile::default() })
    });
    match random.below(30) {
        0 => Command::DeleteIncarnation { topic },
        20..27 => move_task(random, state, topic),
        1..8 => Command::CreateQueue(CreateQueue {
            name: (*random.pick(&["orders", "Orders", "parcels", "$no"])).to_owned(),
            settings: settings(random, true),
            queue: patch(random, false),
            omits_queue: false,
            owner: Some(text(random)),
            schema: Some(text(random)),
            link: None,
            profile,
        }),
        8..20 => {
            let base_version = if random.below(4) == 0 { random.number_32(3) } else { schema_version(state, topic) };
            let schema = Some(NextSchema { base_version, document: text(random) });
            Command::ChangeQueue(ChangeQueue {
                topic,
                settings: patch(random, true),
                queue: patch(random, false),
                schema,
                profile,
            })
        }
        _ => {
            let (hash, grants) = (text(random), text(random));
            let change = match random.below(5) {
                0 => UserChange::Password(hash),
                1 => UserChange::Grants(grants),
                2 => UserChange::Delete,
                _ => UserChange::Create { hash, grants },
            };
            Command::ChangeUser(ChangeUser { name: text(random), change })
        }
    }
}

/// A command on links. It usually names topics and links that exist.
fn link(random: &mut Rng, state: &State) -> Command {
    let topics: Vec<_> = state.topics.keys().copied().chain([TopicIncarnation::new(random.number(5))]).collect();
    let (parent, child) = (*random.pick(&topics), *random.pick(&topics));
    let delay_ms = if random.below(2) == 0 { 0 } else { random.number(30_000) };
    let new = NewLink { parent, delay_ms, equal_schemas: random.number_32(3) };
    let links = state.topics.values().filter_map(|topic| topic.parent);
    let links: Vec<_> = links.chain([GroupId::new(random.number(9))]).collect();
    let id = *random.pick(&links);
    match (random.below(12), state.links.get(id)) {
        (0, Some(link)) => Command::Detach { parent: link.parent, child: link.child },
        (0, None) => Command::Detach { parent, child },
        (1..3, None) => Command::CreateQueue(CreateQueue {
            name: (*random.pick(&["mirror", "parcels"])).to_owned(),
            settings: if random.below(2) == 0 { settings(random, true) } else { SettingsPatch::default() },
            queue: SettingsPatch::default(),
            omits_queue: false,
            owner: None,
            schema: (random.below(4) == 0).then(|| "{}".to_owned()),
            link: Some(new),
            profile: None,
        }),
        (3..6, None) => Command::Attach { child, link: new },
        (_, link) => {
            let mut range = (random.below(2) == 0).then(|| range(random));
            if let Some(range) = &mut range
                && let Some(own) = link.and_then(|link| link.partitions.get(range.partition.index()))
            {
                range.first = own.position;
            }
            Command::Feed(Feed { link: id, max_messages: random.number_32(8), range })
        }
    }
}

/// Mostly apply version 2, and sometimes with tiny limits.
fn defaults(random: &mut Rng) -> Defaults {
    let apply_version = *random.pick(&[1, 2, 3, 3]);
    if random.below(4) != 0 {
        return Defaults { apply_version, ..Defaults::BUILD };
    }
    Defaults {
        apply_version,
        producer_window: random.number_32(4),
        producer_idle_ms: random.number(1000),
        state_entries_max: random.number(100),
        max_delayed_per_partition: random.number(20),
        ..Defaults::BUILD
    }
}

fn settings(random: &mut Rng, of_topic: bool) -> SettingsPatch {
    let mut patch = SettingsPatch::default();
    if of_topic {
        patch.add(Setting::Partitions, 1 + random.below(3));
        if random.below(4) == 0 {
            patch.add(Setting::TtlMs, 1 + random.below(2000));
        }
        match random.below(4) {
            0 => patch.add(Setting::RetentionMs, 3_600_000),
            1 => patch.add(Setting::RetentionBytes, 1 + random.below(9000)),
            2 => patch.add(Setting::KeepSettled, 0),
            _ => {}
        }
    } else if random.below(4) == 0 {
        patch.add(Setting::MaxPassedOver, 1 + random.below(5));
        patch.add(Setting::MaxInFlight, random.below(5));
        patch.add(Setting::LeaseMs, 1000 + random.below(43_199_000));
        patch.add(Setting::Order, random.below(2));
        patch.add(Setting::MaxAttempts, random.below(4));
        patch.add(Setting::MaxAckedAhead, random.below(4));
        patch.add(Setting::ExpireIdleMs, random.below(3) * 4000);
    } else {
        // Only one message per key gets an entry.
        patch.add(Setting::MaxPassedOver, 64 + random.below(64));
    }
    patch
}

fn start(random: &mut Rng) -> StartPolicy {
    match random.below(3) {
        0 => StartPolicy::Earliest,
        1 => StartPolicy::Latest,
        _ => StartPolicy::At(vec![(random.partition(), Seq::new(random.number(50)))]),
    }
}

fn target(random: &mut Rng) -> SeekTarget {
    match random.below(4) {
        0 => SeekTarget::Earliest,
        1 => SeekTarget::Latest,
        _ => SeekTarget::At((0..random.below(3)).map(|_| (random.partition(), Seq::new(random.number(60)))).collect()),
    }
}

/// A command of a move task, mostly of one that is running.
fn move_task(random: &mut Rng, state: &State, topic: TopicIncarnation) -> Command {
    let Some(task) = state.move_tasks.running_of(topic).map(|task| task.id).filter(|_| random.below(9) != 0) else {
        return Command::StartMoveTask(StartMoveTask { topic, destination: None, rate: None });
    };
    if random.below(9) == 0 {
        return Command::EndMoveTask(EndMoveTask { topic, task, status: MoveTaskStatus::Canceled });
    }
    let message = |random: &mut Rng| MoveTaskMessage {
        seq: Seq::new(random.number(10)),
        to: TopicIncarnation::new(random.below(4)),
        key_hash: random.below(3).into(),
        payload_bytes: random.number_32(20),
        record: "moved".into(),
    };
    let messages = (0..random.below(5)).map(|_| message(random)).collect();
    Command::MoveTaskPage(MoveTaskPage {
        topic,
        task,
        partition: random.partition(),
        end: Seq::new(random.number(10)),
        messages,
    })
}

/// Mostly short, sometimes 0 or the maximum.
fn lease_ms(random: &mut Rng) -> u32 {
    *random.pick(&[0, 0, 1, 700, 43_200_000])
}

fn grant(random: &mut Rng) -> Grant {
    if random.below(5) == 0 {
        return Grant::Take(Take {
            max_bytes: random.number(100),
            lease_ms: (random.below(2) == 0).then(|| lease_ms(random)),
            partition: (random.below(2) == 0).then(|| random.partition()),
            style: *random.pick(&[
                LeaseStyle::Plain,
                LeaseStyle::Visibility,
                LeaseStyle::Repeatable,
                LeaseStyle::Heads,
            ]),
        });
    }
    if random.below(4) == 0 {
        return Grant::Pull {
            node_incarnation: random.below(20),
            pull_id: random.below(3),
            max_bytes: random.number(100),
        };
    }
    Grant::Push { window_messages: random.number_32(50), window_bytes: random.number(2000) }
}

fn range(random: &mut Rng) -> IndexRange {
    let fact = |random: &mut Rng| MessageMeta {
        key_hash: KeyHash::new(random.below(4)),
        size_bytes: random.number_32(100),
        expires_at_ms: if random.below(4) == 0 { random.number(20_000) } else { 0 },
    };
    let facts = (0..random.below(30)).map(|_| fact(random)).collect();
    IndexRange { partition: random.partition(), first: Seq::new(1 + random.below(60)), facts }
}

fn item(random: &mut Rng) -> SettleItem {
    let kind = match random.below(9) {
        0 => SettleKind::Ack,
        1 => SettleKind::Nack { delay_ms: random.number_32(1000), error: "é".repeat(600) },
        2 => SettleKind::Release,
        3 => SettleKind::Hold { error: "segment damaged".to_owned() },
        4 => SettleKind::Resume,
        5..8 => SettleKind::DeadLetter { error: "é".repeat(600) },
        _ if random.below(2) == 0 => {
            let for_ms = lease_ms(random);
            random.pick(&[SettleKind::AckMessage, SettleKind::AckHidden, SettleKind::Hide { for_ms }]).clone()
        }
        _ if random.below(2) == 0 => SettleKind::ExtendFor { lease_ms: lease_ms(random) },
        _ => SettleKind::Extend,
    };
    SettleItem {
        partition: random.partition(),
        first_seq: Seq::new(random.number(60)),
        first_delivery: DeliveryId::new(random.number(120)),
        count: u32::try_from(random.below(6)).expect("small"),
        kind,
    }
}

fn publish(random: &mut Rng, state: &State, builder: &mut BatchBuilder) {
    let mut run = PublishRunBuilder::default();
    let topic = TopicIncarnation::new(random.below(4));
    let version = schema_version(state, topic);
    let key = [&b""[..], b"a", b"b"][usize::try_from(random.below(3)).expect("small")];
    let record = |number: u64| NewRecord {
        producer_id: ProducerId::new(number % 3),
        producer_seq: ProducerSeq::new(number / 3),
        key,
        has_headers: false,
        body: b"not looked at",
    };
    let bytes = random.number_32(100);
    if random.below(3) == 0 {
        let first = random.below(30);
        let numbers = first..first + 1 + random.below(5);
        let records: Vec<_> = numbers
            .map(|at| {
                (
                    RecordSizes { payload_bytes: bytes, value_bytes: 1 },
                    record(at * 3 + first % 3),
                    extras(random, version),
                )
            })
            .collect();
        run.add_asked_batch(topic, random.partition(), ProducerId::new(first % 3), records.into_iter());
    } else {
        let sizes = RecordSizes { payload_bytes: bytes, value_bytes: random.number_32(9) };
        let asked = extras(random, version);
        run.add_asked(topic, random.partition(), sizes, &record(random.below(60)), asked);
    }
    builder.add_run(&run.take().expect("one was added"));
}

/// Usually with the topic's schema version, and without a partition.
fn extras(random: &mut Rng, schema_version: u32) -> PublishExtras {
    PublishExtras {
        times: times(random),
        idempotency_key: idempotency_key(random),
        alternate_key: None,
        partition: (random.below(8) == 0).then(|| random.partition()),
        schema_version: if random.below(40) == 0 { random.number_32(3) } else { schema_version },
    }
}

fn schema_version(state: &State, topic: TopicIncarnation) -> u32 {
    let listing = state.topics.get(&topic).and_then(|topic| state.catalog.topic(&topic.name));
    listing.map_or(0, |listing| listing.schema_version())
}

fn idempotency_key(random: &mut Rng) -> Option<IdempotencyKey> {
    (random.below(4) == 0).then(|| IdempotencyKey::of(&random.below(9).to_be_bytes()))
}

/// Usually none; otherwise a delay or TTL that ends within the history, or never.
fn times(random: &mut Rng) -> Times {
    let delay_ms = if random.below(4) == 0 { random.number(2000) } else { 0 };
    let ttl_ms = if random.below(6) == 0 { random.number(3000) } else { 0 };
    Times { delay_ms, ttl_ms }
}

/// Adds messages that are stored if the topic exists: without a producer, or with one whose sequence numbers cycle.
fn publish_next(random: &mut Rng, state: &State, builder: &mut BatchBuilder) {
    let mut run = PublishRunBuilder::default();
    let topic = TopicIncarnation::new(1 + random.below(3));
    let version = schema_version(state, topic);
    let key = [&b""[..], b"a", b"b"][usize::try_from(random.below(3)).expect("small")];
    let producer = random.below(3);
    for number in 1..2 + random.below(5) {
        let (producer_id, producer_seq) =
            if producer == 0 { (0, 0) } else { (producer, number + random.below(2) * random.below(4)) };
        let (producer_id, producer_seq) = (ProducerId::new(producer_id), ProducerSeq::new(producer_seq));
        let record = NewRecord { producer_id, producer_seq, key, has_headers: false, body: b"not looked at" };
        let asked = extras(random, version);
        run.add_asked(topic, random.partition(), RecordSizes::of_value(9), &record, asked);
    }
    builder.add_run(&run.take().expect("one was added"));
}

/// Delivers to an existing member, or takes from its group.
fn deliver_live(random: &mut Rng, state: &State) -> Option<Command> {
    let members: Vec<_> =
        state.groups.iter().flat_map(|(id, group)| group.members.keys().map(|member| (*id, *member))).collect();
    let place = usize::try_from(random.below(members.len().max(1) as u64)).expect("small");
    let (group, member) = *members.get(place)?;
    let (member, grant) = match random.below(4) {
        0 => {
            (MemberId::new(random.below(8)), Grant::Take(Take { lease_ms: Some(lease_ms(random)), ..Take::default() }))
        }
        _ => (member, Grant::Push { window_messages: 30, window_bytes: 1000 }),
    };
    Some(Command::Deliver(Deliver { group, member, grant, max_messages: random.number_32(8), range: None }))
}

/// Settles a live delivery, if there is one. Random IDs would rarely hit one.
fn settle_live(random: &mut Rng, state: &State) -> Option<Command> {
    let mut live = Vec::new();
    for (id, group) in &state.groups {
        for (number, partition) in group.partitions.made() {
            let leases = partition.unsettled().filter_map(|(seq, entry)| Some((seq, entry.lease()?.delivery_id)));
            live.extend(leases.map(|(seq, delivery)| (*id, Partition::from_index(number), seq, delivery)));
        }
    }
    let place = usize::try_from(random.below(live.len().max(1) as u64)).expect("small");
    let (group, partition, first_seq, first_delivery) = *live.get(place)?;
    Some(Command::Settle(Settle {
        group,
        items: vec![SettleItem { partition, first_seq, first_delivery, ..item(random) }],
    }))
}

/// Trims a partition, usually a nonempty one, as far as allowed or up to a random sequence.
fn trim(random: &mut Rng) -> Command {
    let below = if random.below(2) == 0 { u64::MAX } else { random.number(60) };
    let topic = TopicIncarnation::new(1 + random.below(4));
    let partition = Partition::new(u16::try_from(random.below(3)).expect("small"));
    Command::Trim(Trim { topic, partition, below: Seq::new(below) })
}

/// Redrives or drops dead letters, if there are any. A redrive's fields are correct or nearly so.
fn letters(random: &mut Rng, state: &State) -> Command {
    let dead = state.topics.iter().filter(|(_, topic)| topic.holds_dead_letters());
    let places: Vec<_> = dead
        .flat_map(|(id, topic)| (0..).zip(&topic.partitions).map(|(number, found)| (*id, number, found.last_seq)))
        .filter(|(_, _, last)| *last > Seq::ZERO)
        .collect();
    let place = usize::try_from(random.below(places.len().max(1) as u64)).expect("small");
    let nothing = (TopicIncarnation::new(random.below(9)), 0, Seq::FIRST);
    let (topic, number, last) = places.get(place).copied().unwrap_or(nothing);
    let (partition, last) =
        (if random.below(20) == 0 { random.partition() } else { Partition::new(number) }, last.get());
    if random.below(2) == 0 {
        return Command::DropDead(DropDead {
            topic,
            partition,
            seqs: (0..random.below(3)).map(|_| Seq::new(random.number(last + 2))).collect(),
        });
    }
    let letter = |random: &mut Rng| DeadLetter {
        seq: Seq::new(random.number(last + 2)),
        group: GroupId::new(random.below(1 + state.groups.keys().next_back().map_or(0, |group| group.get()))),
        origin: Seq::new(random.number(12)),
        delivery: DeliveryId::new(random.number(state.last_delivery.get().clamp(1, 1000))),
        key_hash: KeyHash::new(random.below(3)),
        size_bytes: random.number_32(100),
        metadata_bytes: 0,
    };
    Command::Redrive(Redrive { topic, partition, letters: (0..random.below(40)).map(|_| letter(random)).collect() })
}

/// Seeks an existing group, if there is one.
fn seek_live(random: &mut Rng, state: &State) -> Option<Command> {
    let place = usize::try_from(random.below(state.groups.len().max(1) as u64)).expect("small");
    let (group, _) = state.groups.iter().nth(place)?;
    Some(Command::SeekGroup { group: *group, target: target(random) })
}

/// A tie, or usually the next step of a move. An image can also be prepared again, as if it came from another shard.
fn family(random: &mut Rng, state: &State) -> Vec<FamilyCommand> {
    let topic = |random: &mut Rng| TopicIncarnation::new(random.below(5));
    let Some((&id, open)) = state.moves.first_key_value() else {
        return vec![match random.below(8) {
            0 => FamilyCommand::Untie(topic(random)),
            1 | 2 => FamilyCommand::Tie(topic(random), topic(random)),
            3 => FamilyCommand::Move(random.number(3).into(), MoveStep::Adopt),
            _ => FamilyCommand::Move(random.number(3).into(), MoveStep::Send(Entity::Topic(topic(random)))),
        }];
    };

    let steps = match open {
        Move::Sending(entity) if let Some(family) = state.family_of(entity) => vec![MoveStep::Export(family)],
        Move::Exported(image) if random.coin() => {
            vec![MoveStep::Close, MoveStep::Receive, MoveStep::Import(image.without_messages()), MoveStep::Prepare]
        }
        Move::Exported(_) | Move::Prepared(_) if !random.one_in(10) => vec![MoveStep::Adopt],
        _ => vec![MoveStep::Close],
    };
    steps.into_iter().map(|step| FamilyCommand::Move(id, step)).collect()
}

/// A batch of random commands for a shard in this state. Its timestamp advances `time`.
pub(crate) fn batch(random: &mut Rng, time: &mut u64, state: &State) -> Bytes {
    let mut builder = BatchBuilder::default();
    let has_family = random.one_in(if state.moves.is_empty() { 20 } else { 2 });
    if !has_family || random.one_in(3) {
        add_commands(random, state, &mut builder);
    }
    if has_family {
        for command in family(random, state) {
            builder.add(&Command::Family(command.into()));
        }
    }

    builder.close(stamp(random, time))
}

fn add_commands(random: &mut Rng, state: &State, builder: &mut BatchBuilder) {
    for _ in 0..random.below(11) {
        match random.below(27) / 3 {
            0 => publish(random, state, builder),
            1 => publish_next(random, state, builder),
            2 => deliver_live(random, state).iter().for_each(|command| builder.add(command)),
            3 => settle_live(random, state).iter().for_each(|command| builder.add(command)),
            7 if random.below(3) == 0 => builder.add(&link(random, state)),
            8 if random.below(3) > 0 => builder.add(&trim(random)),
            8 => seek_live(random, state).iter().for_each(|command| builder.add(command)),
            _ => builder.add(&command(random)),
        }
    }
    if random.below(4) == 0 {
        builder.add(&catalog(random, state));
    }
    if random.below(2) == 0 {
        builder.add(&link(random, state));
    }
    if state.topics.values().any(|topic| topic.holds_dead_letters()) || random.below(9) == 0 {
        builder.add(&letters(random, state));
    }
}

fn stamp(random: &mut Rng, time: &mut u64) -> BatchTime {
    let steps = [0, 1, 300, 500, 900, 5000, 20_000, 90_000_000];
    *time = time.saturating_add(steps[usize::try_from(random.below(8)).expect("small")]);
    let odd = random.below(400) == 0;
    BatchTime {
        time: ClusterTime::new(if odd { u64::MAX } else { *time }),
        gap_ms: match random.below(10) {
            0 => random.number(5000),
            // All of the elapsed time is downtime, so no lease expires.
            1 | 2 => u64::MAX,
            _ => 0,
        },
        wall: WallTime::new(random.number(9)),
    }
}

/// The first seed: 1, or the one that `MORTARMQ_SEED` names.
#[expect(clippy::disallowed_methods, reason = "the seed of a test comes from outside")]
pub(crate) fn first_seed() -> u64 {
    std::env::var("MORTARMQ_SEED").map_or(1, |text| text.parse().expect("MORTARMQ_SEED is a number"))
}
