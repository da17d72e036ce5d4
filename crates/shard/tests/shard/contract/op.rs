//! Operations for generated histories. Each picks its target from the state at the time it runs, so it is valid after any prefix,
//! and a failing history stays meaningful when shrinking removes parts of it.

mod catalog;
mod commit;
mod exclusive;
mod hot_keys;
mod jobs;
mod limits;
mod links;
mod priority;
mod queues;
mod recurring;
mod retention;
mod roles;
mod routing;

use crate::contract::model::{Messages, Model, Stands, Topic};
use catalog::CatalogOp;
use exclusive::{EXCLUSIVE, TransactionOp};
use links::{LinkOp, pick_link};
use mortarmq_delivery::MessageMeta;
use mortarmq_shard::command::{
    ChangeGroup, ChangeTopic, CreateGroup, CreateTopic, DeadLetter, Deliver, DropDead, EndMember, PublishExtras,
    Redrive, ResumeMember, Settle, Trim,
};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{
    BatchBuilder, Command, DefaultKey, DefaultsPatch, Grant, IdempotencyKey, IndexRange, JoinGroup, LeaseStyle,
    NodeRow, NodeStatus, NodeTable, PublishRun, PublishRunBuilder, RecordSizes, SeekTarget, Setting, SettingsPatch,
    SettleItem, SettleKind, StartPolicy, Take, Times,
};
use mortarmq_types::{
    CommitIndex, DeliveryId, GroupId, MemberId, NodeId, Partition, ProducerId, ProducerSeq, Seq, TopicIncarnation,
};
use mortarmq_util::Rng;
use queues::{QueueOp, late_kind};

/// Publishes that the shard remembers per producer stream.
pub(crate) const WINDOW: u32 = 4;

/// Delayed messages that a partition keeps.
pub(crate) const DELAYED_MAX: u64 = 12;

/// Picks the newest topic, group or link.
const NEWEST: u64 = u64::MAX;
/// Pick the topics of the newest link.
const PARENT: u64 = NEWEST - 1;
const CHILD: u64 = NEWEST - 2;

const HOT: Grant = Grant::Push { window_messages: 30, window_bytes: 1000 };

/// One operation. Its numbers select among the objects that exist when it runs.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    CreateTopic { name: u64, settings: SettingsPatch },
    DeleteTopic { name: u64 },
    Publish { topic: u64, to: Partition, producer: u64, number: Number, records: Vec<Record> },
    Join { topic: u64, group: u64, member: u64, settings: SettingsPatch, start: StartPolicy },
    EndMember { member: u64, lost: bool },
    Resume { member: u64, secret: u64 },
    Deliver { member: u64, grant: Grant, messages: u32, range: u64 },
    Take { group: u64, holder: u64, take: Take, messages: u32, range: u64 },
    CreateGroup { topic: u64, group: u64, settings: SettingsPatch, start: StartPolicy },
    RaiseApplyVersion,
    SetNodes { node: u16, is_stale: bool },
    Restored,
    Fixed(Box<Command>),
    Settle { group: u64, items: Vec<(Pick, SettleKind)> },
    Purge { group: u64 },
    Seek { group: u64, target: SeekTarget },
    DeleteGroup { group: u64 },
    Redrive { topic: u64, partition: Partition, letters: Vec<u64> },
    DropDead { topic: u64, partition: Partition, letters: Vec<u64> },
    Trim { topic: u64, partition: Partition, below: u64 },
    ChangeTopic { topic: u64, settings: SettingsPatch, more: bool },
    ChangeGroup { group: u64, settings: SettingsPatch },
    SetPaused { group: u64, names_queue: bool, is_paused: bool },
    ChangeDefaults { values: Vec<(DefaultKey, u64)> },
    Catalog(CatalogOp),
    Recurring { seed: u64 },
    Routing { seed: u64 },
    Link(LinkOp),
    Job(jobs::JobOp),
    Queue(QueueOp),
    Transact(TransactionOp),
    Commit { seed: u64 },
    EndRevocation { pick: u64 },
}

/// The sequence number that a publish carries.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Number {
    None,
    Next,
    /// This many before the newest; 0 repeats the newest.
    Back(u64),
    /// Like `Back`, with different content.
    Reused(u64),
    Ahead,
}

/// One message of a publish.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Record {
    key: &'static [u8],
    size: u32,
    times: Times,
    /// The idempotency key, if it has one.
    once: Option<&'static str>,
    /// Its own partition, once apply version 2 is in force.
    partition: Option<Partition>,
    /// Whether it names a schema version other than the topic's.
    is_stale: bool,
}

/// Which delivery a settle names.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Pick {
    Live(u64),
    /// The first of a key's messages that are leased.
    FirstOfKey(u64),
    /// Any delivery, live or ended.
    Ever(u64),
    Held(u64),
    /// A message and a delivery that need not belong together.
    Wild(u64, u64),
}

impl Op {
    /// Generates an operation from a seed.
    pub(crate) fn of(seed: u64) -> Self {
        let random = &mut Rng::new(seed);
        let any = random.below(1 << 20);
        match random.below(149) {
            0..30 => publish(random),
            30..58 => deliver(random),
            58..80 => {
                let items = (0..1 + random.below(3)).map(|_| (pick(random), kind(random))).collect();
                Self::Settle { group: any, items }
            }
            80..85 => Self::Join {
                topic: any,
                group: random.below(2),
                member: random.below(4),
                settings: settings(random, false),
                start: start(random),
            },
            85..87 => Self::EndMember { member: any, lost: random.below(2) == 0 },
            87..90 => Self::Resume { member: any, secret: random.below(4) },
            90..94 => Self::Seek { group: any, target: target(random) },
            94 | 130 => Self::Purge { group: any },
            96 => Self::Redrive { topic: any, partition: partition(random), letters: picks(random) },
            95 if random.below(2) == 0 => {
                Self::DropDead { topic: any, partition: partition(random), letters: picks(random) }
            }
            97 if random.below(2) == 0 => Self::DeleteGroup { group: any },
            98 if random.below(3) == 0 => Self::DeleteTopic { name: random.below(5) },
            99 => Self::CreateTopic { name: random.below(4), settings: settings(random, true) },
            100..106 => {
                let below = if random.below(4) == 0 { random.below(25) } else { u64::MAX };
                Self::Trim { topic: any, partition: partition(random), below }
            }
            106..110 => Self::ChangeGroup { group: any, settings: changes(random, false) },
            110..112 => {
                let more = random.below(2) == 0;
                Self::ChangeTopic { topic: any, settings: changes(random, true), more }
            }
            112 => Self::ChangeDefaults { values: vec![initial_value(random)] },
            114..127 => take(random),
            127..129 => Self::CreateGroup {
                topic: any,
                group: random.below(2),
                settings: settings(random, false),
                start: start(random),
            },
            129 => Self::RaiseApplyVersion,
            113 if any.is_multiple_of(4) => Self::Restored,
            113 => Self::SetNodes { node: (any % 7) as u16, is_stale: any.is_multiple_of(3) },
            131..138 => Self::Catalog(CatalogOp::of(random)),
            138..146 => Self::Link(LinkOp::of(random)),
            146.. => Self::Queue(QueueOp::of(random)),
            _ => Self::Publish {
                topic: any,
                to: Partition::ANY,
                producer: 0,
                number: Number::None,
                records: records(random),
            },
        }
    }

    /// Seeks a group back, settles a message above its position, and seeks back again. This rarely happens by chance.
    pub(crate) fn back_twice(seed: u64) -> Vec<Self> {
        let random = &mut Rng::new(seed);
        let group = random.below(1 << 20);
        let back = |random: &mut Rng| Self::Seek {
            group,
            target: SeekTarget::At(vec![(Partition::ZERO, Seq::new(1 + random.below(4)))]),
        };
        let items = (0..3).map(|_| (Pick::Live(random.below(1 << 16)), kind(random))).collect();
        vec![back(random), Self::Settle { group, items }, back(random)]
    }

    /// Four batches: dead-letters messages, delivers others with their keys, and redrives the dead letters.
    pub(crate) fn back_from_death(seed: u64) -> Vec<Vec<Self>> {
        let random = &mut Rng::new(seed);
        let deliver = |messages| Self::Deliver { member: 0, grant: HOT, messages, range: 2 };
        let reject = |random: &mut Rng| {
            let kind = SettleKind::DeadLetter { error: String::new() };
            let pick = random.below(1 << 16);
            (if random.below(2) == 0 { Pick::FirstOfKey(pick) } else { Pick::Live(pick) }, kind)
        };
        let die = Self::Settle { group: 0, items: (0..3).map(|_| reject(random)).collect() };
        let redrive = |number, letters| Self::Redrive { topic: 0, partition: Partition::new(number), letters };
        let mut back = vec![redrive(0, picks(random)), redrive(1, picks(random))];
        if random.below(4) == 0 {
            back.insert(0, Self::DropDead { topic: 0, partition: partition(random), letters: picks(random) });
        }
        vec![vec![deliver(20)], vec![die], vec![deliver(*random.pick(&[1, 3, 20]))], back]
    }

    /// A pull whose response was lost, retried with the same ID.
    pub(crate) fn pulled_twice(seed: u64) -> [Self; 2] {
        let random = &mut Rng::new(seed);
        let member = random.below(1 << 20);
        let pull_id = random.below(1 << 10);
        [0, 1].map(|_| Self::Deliver {
            member,
            grant: Grant::Pull { node_incarnation: 1, pull_id, max_bytes: 0 },
            messages: 3,
            range: 2,
        })
    }

    /// Publishes an idempotency key twice, the second time just inside or outside its window.
    pub(crate) fn twice_under_a_key(seed: u64) -> [Self; 2] {
        let random = &mut Rng::new(seed);
        let topic = random.below(1 << 20);
        [0, 1].map(|_| {
            let once = Some("edge");
            let records = vec![Record { once, ..records(random).remove(0) }];
            Self::Publish { topic, to: Partition::ANY, producer: 0, number: Number::None, records }
        })
    }

    /// All members of a group leave. Sometimes a take holds a lease beyond the idle time.
    pub(crate) fn abandon(seed: u64) -> Vec<Self> {
        let random = &mut Rng::new(seed);
        let group = random.below(1 << 20);
        let settings = SettingsPatch::of(vec![(Setting::ExpireIdleMs, 2000)]);
        let mut ops = vec![Self::ChangeGroup { group, settings }];
        if random.below(4) != 0 {
            let take = Take { lease_ms: Some(5000), ..Take::default() };
            ops.push(Self::Take { group, holder: 7, take, messages: 1, range: 2 });
        }
        ops.extend((0..4).map(|_| Self::EndMember { member: group, lost: random.below(2) == 0 }));
        ops
    }

    /// More producer messages of one key than a tight shard can hold. The first is leased, and the rest wait for it.
    pub(crate) fn waits_at_the_bound(seed: u64) -> Vec<Self> {
        let random = &mut Rng::new(seed);
        let deliver = |messages| Self::Deliver { member: 0, grant: HOT, messages, range: 2 };
        let publish = |random: &mut Rng| {
            let record = Record { key: b"a", size: records(random)[0].size, ..Record::default() };
            let (producer, number) = (1 + random.below(2), Number::Next);
            Self::Publish { topic: 0, to: Partition::ANY, producer, number, records: vec![record; 5] }
        };
        vec![publish(random), deliver(1), publish(random), publish(random), deliver(20), deliver(20), deliver(3)]
    }

    /// Publishes and leases messages, trims past them, then ends their deliveries.
    pub(crate) fn trim_under_load(seed: u64) -> Vec<Self> {
        let random = &mut Rng::new(seed);
        let limit = SettingsPatch::of(vec![(Setting::RetentionBytes, *random.pick(&[60, 120, 300]))]);
        let trim = |number| Self::Trim { topic: 1, partition: Partition::new(number), below: u64::MAX };
        let items = |random: &mut Rng| (0..3).map(|_| (Pick::Live(random.below(1 << 16)), kind(random))).collect();
        vec![
            Self::ChangeTopic { topic: 0, settings: limit, more: false },
            publish(random),
            publish(random),
            Self::Deliver { member: 0, grant: HOT, messages: 20, range: 2 },
            publish(random),
            trim(0),
            trim(1),
            Self::Settle { group: 0, items: items(random) },
            Self::Settle { group: 0, items: items(random) },
        ]
    }

    /// Whether the operation needs its own batch: the shard chooses how far to trim and where a move task starts, and the
    /// model reads that after the batch.
    pub(crate) const fn stands_alone(&self) -> bool {
        matches!(self, Self::Trim { .. } | Self::Queue(QueueOp::StartMoveTask { .. }))
    }

    /// Takes with leases of 0 ms until a message is isolated, then one that keeps it, and a delivery to a member meanwhile.
    pub(crate) fn take_until_isolated(seed: u64) -> Vec<Self> {
        let random = &mut Rng::new(seed);
        let settings = SettingsPatch::of(vec![(Setting::MaxAttempts, 0)]);
        let of = |lease_ms| Self::Take {
            group: 0,
            holder: 6,
            take: Take { lease_ms, ..Take::default() },
            messages: 2,
            range: 2,
        };
        vec![
            Self::ChangeGroup { group: 0, settings },
            of(Some(0)),
            of(Some(0)),
            take(random),
            of(None),
            deliver(random),
        ]
    }

    /// The start of every history: two topics, and a group with two members on the first. Most histories raise the apply version.
    pub(crate) fn beginning(seed: u64) -> Vec<Self> {
        let random = &mut Rng::new(seed);
        let create = |random: &mut Rng, name| Self::CreateTopic { name, settings: settings(random, true) };
        let join = |member| Self::Join {
            topic: 0,
            group: 0,
            member,
            settings: SettingsPatch::default(),
            start: StartPolicy::Earliest,
        };
        let mut ops = vec![create(random, 0), create(random, 2), join(1), join(2)];
        ops.extend((random.below(4) != 0).then_some(Self::RaiseApplyVersion));
        ops
    }

    /// Leases one message of a key, then publishes and passes over `thousands` thousand more with that key.
    pub(crate) fn hot_key(thousands: usize) -> Vec<Self> {
        let record = Record { key: b"a", size: 2, ..Record::default() };
        let publish = |count: usize| Self::Publish {
            topic: 0,
            to: Partition::ZERO,
            producer: 1,
            number: Number::None,
            records: vec![record; count],
        };
        let join = Self::Join {
            topic: 0,
            group: 1,
            member: 1,
            settings: SettingsPatch::of(vec![
                (Setting::LeaseMs, 60_000),
                (Setting::MaxInFlight, 0),
                (Setting::MaxPassedOver, 20_000),
            ]),
            start: StartPolicy::Latest,
        };
        let purge = Self::DeleteGroup { group: 0 };
        let deliver = || Self::Deliver { member: 0, grant: HOT, messages: 2, range: 2 };
        let mut ops = vec![purge, join, publish(1), deliver()];
        ops.extend((0..thousands).map(|_| publish(1010)));
        ops.extend((0..thousands).map(|_| deliver()));
        ops
    }

    /// Moves of the group that [`Self::hot_key`] set up, each over thousands of messages.
    pub(crate) fn moves_of_thousands() -> Vec<Self> {
        let seek = |seq: u64| Self::Seek { group: 0, target: SeekTarget::At(vec![(Partition::ZERO, Seq::new(seq))]) };
        let deliver = || Self::Deliver { member: 0, grant: HOT, messages: 2, range: 2 };
        let fill = || [deliver(), deliver(), deliver(), deliver()];
        let nack = Self::Settle {
            group: 0,
            items: vec![(Pick::Live(0), SettleKind::Nack { delay_ms: 0, error: String::new() })],
        };
        let back_over_what_waits = [seek(1000), seek(500), seek(1)];
        let forwards = [seek(2500), seek(5000)];
        let mut ops = Vec::from(back_over_what_waits);
        ops.extend(fill());
        ops.extend(forwards);
        ops.push(seek(1));
        ops.extend(fill());
        ops.extend([nack, Self::Purge { group: 0 }, seek(1)]);
        ops.extend(fill());
        ops.push(Self::DeleteGroup { group: 0 });
        ops
    }

    /// An operation to run while the hot key is blocked. Usually nothing can be delivered.
    pub(crate) fn on_hot_key(number: u64) -> Self {
        let settle = |kind| Self::Settle { group: 0, items: vec![(Pick::Live(number), kind)] };
        let record = Record { key: if number.is_multiple_of(2) { b"" } else { b"b" }, size: 2, ..Record::default() };
        match number % 10 {
            0 => Self::Publish {
                topic: 0,
                to: Partition::ZERO,
                producer: 1,
                number: Number::None,
                records: vec![record],
            },
            3 => settle(SettleKind::Extend),
            5 => settle(SettleKind::Nack { delay_ms: 1, error: String::new() }),
            7 => settle(SettleKind::Ack),
            8 => Self::Resume { member: 0, secret: 1 },
            _ => Self::Deliver { member: 0, grant: HOT, messages: 2, range: 2 },
        }
    }

    /// Adds the operation's command for the current state, if there is one.
    pub(crate) fn add(&self, model: &Model, builder: &mut BatchBuilder) {
        let command = match self {
            Self::SetPaused { group, names_queue, is_paused } => {
                limits::set_paused(model, *group, *names_queue, *is_paused)
            }
            Self::CreateTopic { name, settings } => {
                Command::CreateTopic(CreateTopic { name: topic_name(*name), settings: settings.clone() })
            }
            Self::DeleteTopic { name } => Command::DeleteTopic { name: topic_name(*name) },
            Self::Publish { topic, to, producer, number, records } => {
                let target = (pick_topic(model, *topic), *to, *producer);
                return builder.add_run(&publish_run(model, target, *number, records, false));
            }
            Self::Commit { seed } => return commit::add(model, *seed, builder),
            Self::Transact(op) => return op.add(model, builder, model.defaults().state_entries_max > 1000),
            Self::Join { topic, group, member, settings, start } => Command::JoinGroup(JoinGroup {
                topic: pick_topic(model, *topic),
                group: ["a", "b", "owned"][index(*group, 3)].to_owned(),
                settings: settings.clone(),
                start: start.clone(),
                member: MemberId::new(*member),
                secret_hash: *member,
            }),
            Self::EndMember { member, lost } => {
                let (group, member) = pick_member(model, *member);
                Command::EndMember(EndMember { group, member, lost: *lost })
            }
            Self::Resume { member, secret } => resume(model, *member, *secret),
            Self::Deliver { member, grant, messages, range } => {
                let (group, member) = pick_member(model, *member);
                let range = range_of(model, group, *range);
                Command::Deliver(Deliver { group, member, grant: *grant, max_messages: *messages, range })
            }
            Self::Take { group, holder, take, messages, range } => {
                let (group, member, grant) = (pick_group(model, *group), MemberId::new(*holder), Grant::Take(*take));
                Command::Deliver(Deliver {
                    group,
                    member,
                    grant,
                    max_messages: *messages,
                    range: range_of(model, group, *range),
                })
            }
            Self::Settle { group, items } => {
                let group = pick_group(model, *group);
                let items = items.iter().map(|(pick, kind)| item(model, group, *pick, kind)).collect();
                Command::Settle(Settle { group, items })
            }
            Self::Purge { group } => Command::PurgeGroup { group: pick_group(model, *group) },
            Self::Seek { group, target } => {
                Command::SeekGroup { group: pick_group(model, *group), target: target.clone() }
            }
            Self::DeleteGroup { group } => Command::DeleteGroup { group: pick_group(model, *group) },
            Self::Redrive { topic, partition, letters } => {
                let (topic, partition) = (pick_letters(model, *topic), *partition);
                let letter = |pick: &u64| letter_of(model, topic, partition, *pick);
                Command::Redrive(Redrive { topic, partition, letters: letters.iter().filter_map(letter).collect() })
            }
            Self::DropDead { topic, partition, letters } => {
                let (topic, partition) = (pick_letters(model, *topic), *partition);
                let seq =
                    |pick: &u64| letter_of(model, topic, partition, *pick).map_or(Seq::new(pick % 12), |it| it.seq);
                Command::DropDead(DropDead { topic, partition, seqs: letters.iter().map(seq).collect() })
            }
            _ => self.change(model),
        };
        builder.add(&command);
    }

    /// The command of an operation that changes the catalog or trims.
    fn change(&self, model: &Model) -> Command {
        match self {
            Self::Trim { topic, partition, below } => Command::Trim(Trim {
                topic: match *topic {
                    1 => pick_topic(model, 0),
                    NEWEST | PARENT | CHILD => pick_topic(model, *topic),
                    _ => any_topic(model, *topic),
                },
                partition: *partition,
                below: Seq::new(*below),
            }),
            Self::ChangeTopic { topic, settings, more } => {
                let (topic, mut settings) = (pick_topic(model, *topic), settings.clone());
                let count = model.topics.get(&topic).map_or(1, |topic| topic.partitions.len() as u64);
                // A topic of these histories has four partitions at most.
                if *more {
                    settings.add(Setting::Partitions, (count + 1).min(4));
                }
                Command::ChangeTopic(ChangeTopic { topic, settings })
            }
            Self::ChangeGroup { group, settings } => {
                let mut settings = settings.clone();
                if model.defaults().apply_version >= 3 && group % 3 == 1 {
                    settings.add(Setting::Order, mortarmq_shard::settings::UNSET);
                }
                Command::ChangeGroup(ChangeGroup { group: pick_group(model, *group), settings })
            }
            Self::ChangeDefaults { values } => Command::ChangeDefaults(DefaultsPatch { values: values.clone() }),
            Self::CreateGroup { topic, group, settings, start } => Command::CreateGroup(CreateGroup {
                topic: pick_topic(model, *topic),
                group: ["a", "b"][index(*group, 2)].to_owned(),
                settings: settings.clone(),
                start: start.clone(),
            }),
            Self::RaiseApplyVersion => {
                Command::RaiseApplyVersion { version: (model.defaults().apply_version + 1).clamp(2, 3) }
            }
            Self::SetNodes { node, is_stale } => {
                let row = NodeRow::new(NodeStatus::Leaving, 3, Default::default());
                let version = model.nodes.version + u64::from(*is_stale);
                Command::SetNodes(NodeTable { version, rows: [(NodeId::new(*node), row)].into() })
            }
            Self::Fixed(command) => (**command).clone(),
            Self::Restored => Command::Restored,
            Self::EndRevocation { pick } => exclusive::end_revocation(model, *pick),
            Self::Catalog(op) => op.command(model),
            Self::Recurring { seed } => recurring::command(model, *seed),
            Self::Routing { seed } => routing::command(model, *seed),
            Self::Link(op) => op.command(model),
            Self::Job(op) => op.command(model),
            Self::Queue(op) => op.command(model),
            _ => unreachable!("the caller looked which it is"),
        }
    }
}

fn index(pick: u64, count: usize) -> usize {
    usize::try_from(pick % count.max(1) as u64).expect("small")
}

/// Picks an item, favoring the first so that operations concentrate on it.
fn mostly_first<T>(pick: u64, among: impl IntoIterator<Item = T>) -> Option<T> {
    nth(if pick.is_multiple_of(3) { pick / 3 } else { 0 }, among)
}

/// Picks an item.
fn nth<T>(pick: u64, among: impl IntoIterator<Item = T>) -> Option<T> {
    let mut all: Vec<T> = among.into_iter().collect();
    let place = index(pick, all.len());
    (!all.is_empty()).then(|| all.swap_remove(place))
}

fn topic_name(pick: u64) -> String {
    ["orders", "Orders", "parcels", "", "$dlq.orders", "jobs", "mirror"][index(pick, 7)].to_owned()
}

fn pick_topic(model: &Model, pick: u64) -> TopicIncarnation {
    if pick == NEWEST {
        return model.last_topic;
    }
    if let (PARENT | CHILD, Some((_, link))) = (pick, pick_link(model, NEWEST)) {
        return if pick == PARENT { link.parent } else { link.child };
    }
    let found = if pick % 50 == 49 { None } else { mostly_first(pick / 50, model.topics.keys().copied()) };
    found.unwrap_or(TopicIncarnation::new(77))
}

/// Picks any topic, with dead-letter topics as likely as others.
fn any_topic(model: &Model, pick: u64) -> TopicIncarnation {
    let found = if pick % 50 == 49 { None } else { nth(pick / 50, model.topics.keys().copied()) };
    found.unwrap_or(TopicIncarnation::new(77))
}

fn picks(random: &mut Rng) -> Vec<u64> {
    (0..1 + random.below(3)).map(|_| random.below(1 << 16)).collect()
}

/// Picks a topic, usually a dead-letter topic.
fn pick_letters(model: &Model, pick: u64) -> TopicIncarnation {
    let topics = model.topics.iter().filter(|(_, topic)| topic.holds_dead_letters()).map(|(id, _)| *id);
    let found = if pick % 50 == 49 { None } else { mostly_first(pick / 50, topics) };
    found.unwrap_or_else(|| pick_topic(model, pick))
}

/// A dead letter, mostly one that was not redriven.
fn letter_of(model: &Model, topic: TopicIncarnation, partition: Partition, pick: u64) -> Option<DeadLetter> {
    let messages = model.topics.get(&topic)?.partitions.get(partition.index())?;
    let book = model.group_of(topic, "default").and_then(|group| model.groups.get(&group));
    let is_open = |seq: &u64| book.is_some_and(|book| book.partitions[partition.index()].open(*seq).is_some());
    let open = messages.origins.keys().copied().filter(is_open);
    let any = || nth(pick / 5, messages.origins.keys().copied());
    let seq = if pick.is_multiple_of(5) { any() } else { nth(pick / 5, open).or_else(any) };
    model.letter(topic, partition, seq?).ok()
}

fn pick_group(model: &Model, pick: u64) -> GroupId {
    if (EXCLUSIVE..=EXCLUSIVE + 600).contains(&pick) {
        return model.groups.iter().find(|(_, group)| group.is_exclusive()).map_or(GroupId::new(77), |(id, _)| *id);
    }
    if pick == NEWEST {
        return model.groups.keys().next_back().copied().unwrap_or(model.last_group_id);
    }
    let found = if pick % 50 == 49 { None } else { mostly_first(pick / 50, model.groups.keys().copied()) };
    found.unwrap_or(GroupId::new(77))
}

fn pick_member(model: &Model, pick: u64) -> (GroupId, MemberId) {
    let group = pick_group(model, pick);
    let members = model.groups.get(&group).into_iter().flat_map(|group| group.members.keys().copied());
    (group, nth(pick / 150, members).unwrap_or(MemberId::new(9)))
}

fn settings(random: &mut Rng, of_topic: bool) -> SettingsPatch {
    let mut patch = SettingsPatch::default();
    if !of_topic && random.below(2) == 0 {
        return patch;
    }
    if of_topic {
        patch.add(Setting::Partitions, 1 + random.below(2));
        patch.add(Setting::TtlMs, *random.pick(&[0, 0, 0, 1500]));
        patch.add(Setting::MaxMessageBytes, 40);
        patch.add(Setting::RetentionMs, *random.pick(&[604_800_000, 604_800_000, 0, 3_600_000]));
        patch.add(Setting::RetentionBytes, *random.pick(&[0, 0, 300, 1000]));
        patch.add(Setting::KeepSettled, *random.pick(&[1, 1, 0]));
    }
    patch.add(Setting::LeaseMs, *random.pick(&[1000, 1000, 1500]));
    patch.add(Setting::MaxAttempts, *random.pick(&[0, 1, 2, 3]));
    patch.add(Setting::RetryBackoffBaseMs, *random.pick(&[0, 100, 700]));
    patch.add(Setting::RetryBackoffMaxMs, *random.pick(&[30_000, 300]));
    patch.add(Setting::Order, *random.pick(&[1, 1, 1, 0]));
    patch.add(Setting::MaxPassedOver, *random.pick(&[1000, 1000, 6, 2]));
    patch.add(Setting::MaxInFlight, *random.pick(&[0, 0, 0, 3]));
    patch.add(Setting::MaxAckedAhead, *random.pick(&[0, 0, 0, 0, 4, 1]));
    patch
}

/// Random setting changes, occasionally to an immutable setting.
fn changes(random: &mut Rng, of_topic: bool) -> SettingsPatch {
    let all = settings(random, true).values;
    let expires = (Setting::ExpireIdleMs, *random.pick(&[0, 0, 0, 60_000]));
    let odd = match random.below(16) {
        0 => Some((Setting::Type, 0)),
        1 => Some((Setting::Partitions, 1)),
        2 => Some(expires),
        _ => None,
    };
    let is_fit = |setting: Setting| setting != Setting::Partitions && (of_topic || setting >= Setting::LeaseMs);
    let mut patch = SettingsPatch::default();
    odd.into_iter().for_each(|(setting, value)| patch.add(setting, value));
    if random.below(3) == 0 {
        patch.add(Setting::Order, random.below(2));
    }
    for (setting, value) in all.into_iter().filter(|(setting, _)| is_fit(*setting)) {
        if random.below(4) == 0 {
            patch.add(setting, value);
        }
    }
    patch
}

fn initial_value(random: &mut Rng) -> (DefaultKey, u64) {
    *random.pick(&[
        (DefaultKey::Setting(Setting::LeaseMs), 2000),
        (DefaultKey::Setting(Setting::MaxAttempts), 2),
        (DefaultKey::Setting(Setting::Partitions), 3),
        (DefaultKey::ProducerIdleMs, 600_000),
        (DefaultKey::IdempotencyWindowMs, 60_000),
        (DefaultKey::IdempotencyWindowMs, 90_000),
        (DefaultKey::IdempotencyWindowMs, 300_000),
        (DefaultKey::MaxDelayedPerPartition, 3),
        (DefaultKey::MaxDelayedPerPartition, 20),
        (DefaultKey::SegmentMaxBytes, 1 << 20),
    ])
}

fn start(random: &mut Rng) -> StartPolicy {
    match random.below(4) {
        0 | 1 => StartPolicy::Earliest,
        2 => StartPolicy::Latest,
        _ => StartPolicy::At(vec![(partition(random), Seq::new(random.below(30)))]),
    }
}

fn target(random: &mut Rng) -> SeekTarget {
    match random.below(5) {
        0 => SeekTarget::Earliest,
        1 => SeekTarget::Latest,
        _ => {
            SeekTarget::At((0..1 + random.below(2)).map(|_| (partition(random), Seq::new(random.below(20)))).collect())
        }
    }
}

fn partition(random: &mut Rng) -> Partition {
    Partition::new(*random.pick(&[0, 0, 0, 0, 1, 1, 1, 2]))
}

fn publish(random: &mut Rng) -> Op {
    let number = match random.below(15) {
        0..5 => Number::None,
        5..9 => Number::Next,
        9..13 => Number::Back(random.below(7)),
        13 => Number::Reused(random.below(3)),
        _ => Number::Ahead,
    };
    let to = if random.below(4) == 0 { partition(random) } else { Partition::ANY };
    let producer = 1 + random.below(2);
    Op::Publish { topic: random.below(1 << 20), to, producer, number, records: records(random) }
}

fn records(random: &mut Rng) -> Vec<Record> {
    let count = if random.below(3) == 0 { 1 + random.below(5) } else { 1 };
    (0..count)
        .map(|_| Record {
            key: random.pick::<&[u8]>(&[b"", b"a", b"a", b"a", b"b"]),
            size: u32::try_from(1 + random.below(20)).expect("small"),
            times: Times {
                delay_ms: *random.pick(&[0, 0, 0, 0, 50, 600, 1100]),
                ttl_ms: *random.pick(&[0, 0, 0, 0, 0, 300, 700, 1600]),
            },
            once: *random.pick(&[None, None, None, None, None, Some("a"), Some("b")]),
            partition: match random.below(30) {
                0 => Some(Partition::ANY),
                1..4 => Some(partition(random)),
                _ => None,
            },
            is_stale: random.below(60) == 0,
        })
        .collect()
}

fn publish_run(
    model: &Model,
    (topic, to, producer): (TopicIncarnation, Partition, u64),
    number: Number,
    records: &[Record],
    is_batch: bool,
) -> PublishRun {
    let producer = if matches!(number, Number::None) { 0 } else { producer };
    let last = model.last_number(topic, to, ProducerId::new(producer));
    let (first, variant) = match number {
        Number::None => (0, 0),
        Number::Next => (last + 1, 0),
        Number::Back(back) => (last.saturating_sub(back).max(1), 0),
        Number::Reused(back) => (last.saturating_sub(back).max(1), 1),
        Number::Ahead => (last + 3, 0),
    };
    let numbers = (0..records.len() as u64).map(|place| if first == 0 { 0 } else { first + place });
    let bodies: Vec<String> = numbers.clone().map(|number| format!("{producer} {number} {variant}")).collect();
    let is_version_2 = model.defaults().apply_version >= 2;
    let current = model.topics.get(&topic).map_or(0, Topic::schema_version);
    let mut run = PublishRunBuilder::default();
    let all = records.iter().zip(numbers).zip(&bodies).map(|((record, number), body)| {
        let sent = NewRecord {
            producer_id: ProducerId::new(producer),
            producer_seq: ProducerSeq::new(number),
            key: record.key,
            has_headers: false,
            body: body.as_bytes(),
        };
        // One value in fifty exceeds the topic's size limit.
        let value_bytes = if record.size == 20 { 41 } else { record.size };
        let idempotency_key = record.once.map(|key| IdempotencyKey::of(key.as_bytes()));
        let partition = record.partition.filter(|_| is_version_2);
        let schema_version = current ^ u32::from(record.is_stale && is_version_2);
        (
            RecordSizes { payload_bytes: record.size, value_bytes },
            sent,
            PublishExtras { times: record.times, idempotency_key, alternate_key: None, partition, schema_version },
        )
    });
    let all: Vec<_> = all.collect();
    if let ([(sizes, record, asked)], false) = (&all[..], is_batch) {
        run.add_asked(topic, to, *sizes, record, *asked);
    } else {
        run.add_asked_batch(topic, to, ProducerId::new(producer), all.into_iter());
    }
    run.take().expect("one was added")
}

fn deliver(random: &mut Rng) -> Op {
    let grant = if random.below(3) == 0 {
        Grant::Pull {
            node_incarnation: random.below(2),
            pull_id: *random.pick(&[0, 1, 1, 1]),
            max_bytes: *random.pick(&[0, 15, 40]),
        }
    } else {
        Grant::Push { window_messages: *random.pick(&[2, 30, 30]), window_bytes: *random.pick(&[10, 60, 1000, 1000]) }
    };
    let messages = *random.pick(&[1, 2, 3, 20, 20]);
    Op::Deliver { member: random.below(1 << 20), grant, messages, range: random.below(1 << 10) }
}

/// Some holders collide with each other, and some with members.
fn take(random: &mut Rng) -> Op {
    let take = Take {
        max_bytes: *random.pick(&[0, 0, 5, 40]),
        lease_ms: *random.pick(&[None, None, Some(0), Some(300), Some(5000)]),
        partition: (random.below(3) == 0).then(|| partition(random)),
        style: *random.pick(&[LeaseStyle::Plain, LeaseStyle::Plain, LeaseStyle::Visibility, LeaseStyle::Repeatable]),
    };
    let (holder, messages) = (*random.pick(&[0, 1, 3, 4, 4, 4, 5, 5, 6, 7]), *random.pick(&[1, 1, 3, 20]));
    Op::Take { group: random.below(1 << 20), holder, take, messages, range: random.below(1 << 10) }
}

/// Correct index entries of a partition: usually from the group's position, sometimes from elsewhere, sometimes none.
fn range_of(model: &Model, group: GroupId, pick: u64) -> Option<IndexRange> {
    let group = model.groups.get(&group)?;
    let number = index(pick, group.partitions.len());
    range_from(&model.topics[&group.topic].partitions[number], number, group.partitions[number].position, pick)
}

fn range_from(messages: &Messages, number: usize, position: u64, pick: u64) -> Option<IndexRange> {
    let first = match pick % 10 {
        0 => return None,
        1 => position.saturating_sub(2).max(1),
        2 => position + 1,
        _ => position,
    };
    let last = messages.last().min(first + if messages.last() > 1000 { 1000 } else { 8 });
    let fact = |seq: u64| {
        let message = messages.get(seq);
        MessageMeta { key_hash: message.key, size_bytes: message.size, expires_at_ms: message.expiry }
    };
    let facts = (first..=last).map(fact).collect();
    Some(IndexRange { partition: Partition::from_index(number), first: Seq::new(first), facts })
}

fn pick(random: &mut Rng) -> Pick {
    let (one, other) = (random.below(1 << 16), random.below(60));
    match random.below(12) {
        0..5 => Pick::Live(one),
        5..8 => Pick::FirstOfKey(one),
        8 | 9 => Pick::Ever(one),
        10 => Pick::Held(one),
        _ => Pick::Wild(one % 30, other),
    }
}

fn kind(random: &mut Rng) -> SettleKind {
    let error = (*random.pick(&["", "boom"])).to_owned();
    match random.below(19) {
        16.. => late_kind(random),
        0..6 => SettleKind::Ack,
        6..9 => SettleKind::Nack { delay_ms: *random.pick(&[0, 0, 250]), error },
        9 => SettleKind::DeadLetter { error },
        10 => SettleKind::Release,
        11 => SettleKind::Extend,
        12 => SettleKind::Hold { error },
        13 | 14 => SettleKind::ExtendFor { lease_ms: *random.pick(&[0, 0, 200, 4000]) },
        _ => SettleKind::Resume,
    }
}

fn item(model: &Model, group: GroupId, pick: Pick, kind: &SettleKind) -> SettleItem {
    let (partition, seq, delivery) = delivery_of(model, group, pick).unwrap_or((0, 1, 1));
    // Resume held messages, and only those.
    let kind = match (pick, kind) {
        (Pick::Held(_), _) => &SettleKind::Resume,
        (Pick::FirstOfKey(_), SettleKind::Ack) => &SettleKind::Nack { delay_ms: 0, error: String::new() },
        (_, kind) => kind,
    };
    SettleItem {
        partition: Partition::from_index(partition),
        first_seq: Seq::new(seq),
        first_delivery: DeliveryId::new(delivery),
        count: if matches!(pick, Pick::Ever(_)) { 2 } else { 1 },
        kind: kind.clone(),
    }
}

fn delivery_of(model: &Model, group: GroupId, pick: Pick) -> Option<(usize, u64, u64)> {
    let group = model.groups.get(&group)?;
    let partitions = || group.partitions.iter().enumerate();
    let leases = || {
        let of = |(number, obligation): (usize, &'_ crate::contract::model::Obligation)| {
            let leases: Vec<_> = obligation.leases().map(|(seq, lease)| (number, seq, lease.delivery)).collect();
            leases
        };
        partitions().flat_map(of).collect::<Vec<_>>()
    };
    match pick {
        Pick::Live(pick) => nth(pick, leases()),
        Pick::FirstOfKey(pick) => {
            let messages = &model.topics[&group.topic].partitions;
            let key = |(number, seq, _): &(usize, u64, u64)| (*number, messages[*number].get(*seq).key);
            let mut keyed = leases();
            keyed.retain(|lease| key(lease).1.is_some());
            keyed.sort_unstable_by_key(|lease| (key(lease), lease.1));
            let firsts = keyed.chunk_by(|one, next| key(one) == key(next)).filter(|chunk| chunk.len() > 1);
            nth(pick, firsts.map(|chunk| chunk[0]))
        }
        Pick::Ever(pick) => {
            let all = partitions().flat_map(|(number, obligation)| {
                let of_pair = move |(seq, pair): (&u64, &crate::contract::model::Pair)| {
                    pair.deliveries.iter().map(|(id, _)| (number, *seq, *id)).collect::<Vec<_>>()
                };
                obligation.pairs.iter().flat_map(of_pair)
            });
            nth(pick, all)
        }
        Pick::Held(pick) => {
            let held = partitions().flat_map(|(number, obligation)| {
                let of = obligation.unsettled().filter(|(_, open)| open.stands == Stands::Held);
                of.map(move |(seq, open)| (number, seq, open.previous))
            });
            nth(pick, held)
        }
        Pick::Wild(seq, delivery) => Some((index(seq, 3), seq, delivery)),
    }
}

fn resume(model: &Model, member: u64, secret: u64) -> Command {
    // Few members hold leases, so most resumes look for one that does.
    let holders = model.groups.iter().flat_map(|(id, group)| {
        let holders = group.partitions.iter().flat_map(|part| part.leases()).map(|(_, lease)| lease.member);
        holders.filter(|holder| group.members.contains_key(holder)).map(|holder| (*id, holder))
    });
    let (group, member) =
        nth(member, holders).filter(|_| !member.is_multiple_of(8)).unwrap_or_else(|| pick_member(model, member));

    let (topic, group_name) = model.groups.get(&group).map_or_else(Default::default, |it| (it.topic, it.name.clone()));
    let secret_hash = if secret == 0 { 99 } else { member.get() };
    // From 2 on, the resume is automatic. With 3, it is stale.
    let latest = model.subscribed_at.get(&(group, member)).copied().unwrap_or(0);
    let subscribed_at = secret.checked_sub(2).map(|age| CommitIndex::new(latest.saturating_sub(age)));
    Command::ResumeMember(ResumeMember { topic, group: group_name, member, secret_hash, subscribed_at })
}
