//! Operations on profiles and move tasks, and the scenarios of visibility timeouts.

use super::catalog::{CatalogOp, JOBS, new_queue};
use super::{NEWEST, Number, Op, Pick, Record, any_topic, nth, pick_topic, records, topic_name};
use crate::contract::model::Model;
use bytes::Bytes;
use mortarmq_shard::{
    ChangeQueue, Command, CreateQueue, EndMoveTask, LeaseStyle, MoveTaskMessage, MoveTaskPage, MoveTaskStatus, Profile,
    Setting, SettingsPatch, SettleKind, StartMoveTask, Take,
};
use mortarmq_types::{Partition, Seq};
use mortarmq_util::Rng;

/// One operation on a queue.
#[derive(Clone, Debug)]
pub(crate) enum QueueOp {
    /// The profile's version is XORed with the current one, so 0 is correct.
    SetProfile {
        topic: u64,
        profile: Profile,
    },
    StartMoveTask {
        topic: u64,
    },
    /// Moves `count` messages of a task, from `back` before its position.
    MoveTaskPage {
        task: u64,
        back: u64,
        count: u64,
        to: u64,
    },
    EndMoveTask {
        task: u64,
    },
}

impl QueueOp {
    pub(super) fn of(random: &mut Rng) -> Self {
        let any = random.below(1 << 20);
        match random.below(8) {
            0..3 => Self::SetProfile { topic: any, profile: profile(random) },
            3 | 4 => Self::StartMoveTask { topic: any },
            5 => Self::EndMoveTask { task: any },
            _ => move_next(random, any),
        }
    }

    pub(super) fn command(&self, model: &Model) -> Command {
        let task = |pick: u64| {
            let running = model.topics.iter().filter_map(|(id, topic)| Some((*id, topic.tasks.first()?)));
            let running: Vec<_> = running.filter(|(_, task)| task.status == MoveTaskStatus::Running).collect();
            if pick == NEWEST { running.last().copied() } else { nth(pick, running) }
        };
        match *self {
            Self::SetProfile { topic, ref profile } => {
                let (topic, settings) = (pick_topic(model, topic), SettingsPatch::default());
                let version = profile.version ^ model.topics.get(&topic).map_or(0, |topic| topic.profile.version);
                let profile = Some(Box::new(Profile { version, ..profile.clone() }));
                Command::ChangeQueue(ChangeQueue { topic, queue: settings.clone(), settings, schema: None, profile })
            }
            Self::StartMoveTask { topic } => Command::StartMoveTask(StartMoveTask {
                topic: pick_topic(model, topic),
                destination: None,
                rate: Some(5),
            }),
            Self::MoveTaskPage { task: pick, back, count, to } if let Some((topic, task)) = task(pick) => {
                // The model follows the evictions of one publish per command.
                let count = if model.defaults().state_entries_max < 100 { 1 } else { count };
                let (partition, range) = task.ranges[0].clone();
                let (messages, to) = (&model.topics[&topic].partitions[partition.index()], any_topic(model, to));
                let first = range.start.get().saturating_sub(back).max(1);
                // Whether a due message is visible depends on when its group last received.
                let is_certain =
                    |seq: &u64| messages.get(*seq).due == 0 || messages.get(*seq).due > model.time + 100_000_000;
                let moved = |seq: u64| {
                    let (key_hash, record) = (messages.get(seq).key, Bytes::from_static(b"moved"));
                    MoveTaskMessage { seq: Seq::new(seq), to, key_hash, payload_bytes: 5, record }
                };
                let messages = (first..first + count)
                    .filter(|seq| *seq <= messages.last())
                    .filter(is_certain)
                    .map(moved)
                    .collect();
                Command::MoveTaskPage(MoveTaskPage {
                    topic,
                    task: task.id,
                    partition,
                    end: Seq::new(first + count),
                    messages,
                })
            }
            Self::MoveTaskPage { task: pick, .. } | Self::EndMoveTask { task: pick } => {
                let (topic, task) = task(pick).map_or((model.last_topic, 1), |(topic, task)| (topic, task.id));
                Command::EndMoveTask(EndMoveTask { topic, task, status: MoveTaskStatus::Canceled })
            }
        }
    }
}

impl Op {
    /// Batches, each after some milliseconds, that create a queue with a profile and use it as an SQS client would.
    pub(crate) fn visibility_lifecycle(seed: u64) -> Vec<(u64, Self)> {
        let random = &mut Rng::new(seed);
        let settings = SettingsPatch::of(vec![(Setting::Partitions, 1)]);
        let queue = SettingsPatch::of(vec![
            (Setting::MaxAttempts, 1 + random.below(3)),
            (Setting::Order, random.below(3).min(1)),
        ]);
        let profile = Some(Box::new(Profile { version: 0, ..profile(random) }));
        let create = CreateQueue { settings, queue, profile, schema: None, ..new_queue(random, JOBS) };
        let publish =
            |records| Self::Publish { topic: NEWEST, to: Partition::ANY, producer: 0, number: Number::None, records };
        let plain = Record { key: b"a", size: 2, ..Record::default() };
        let keyed = || publish(vec![Record { once: Some("a"), ..plain }]);
        let mut ops = vec![
            (0, Self::DeleteTopic { name: JOBS }),
            (0, Self::Catalog(CatalogOp::CreateQueue(create))),
            (0, keyed()),
            (0, publish([vec![plain; 4], records(random)].concat())),
        ];
        for _ in 0..3 {
            let style = *random.pick(&[LeaseStyle::Visibility, LeaseStyle::Repeatable, LeaseStyle::Repeatable]);
            let take = Take { lease_ms: Some(*random.pick(&[0, 300, 300, 900])), style, ..Take::default() };
            let (holder, messages) = (4 + random.below(2), 1 + random.below(3) as u32);
            let take = Self::Take { group: NEWEST, holder, take, messages, range: 2 };
            let pick = if random.below(3) == 0 { Pick::Live } else { Pick::Ever };
            let settle = Self::Settle { group: NEWEST, items: vec![(pick(random.below(1 << 16)), late_kind(random))] };
            let later_ms = *random.pick(&[0, 0, 300]);
            ops.extend([(0, take.clone()), (random.below(2), take), (later_ms, settle)]);
        }
        ops.push((0, Self::Queue(QueueOp::StartMoveTask { topic: NEWEST })));
        ops.extend((0..2).map(|_| (0, Self::Queue(move_next(random, NEWEST)))));
        ops.extend((random.below(3) == 0).then_some((0, Self::Queue(QueueOp::StartMoveTask { topic: NEWEST }))));
        ops.extend((random.below(2) == 0).then_some((0, Self::Queue(QueueOp::EndMoveTask { task: NEWEST }))));
        ops.extend((random.below(2) == 0).then_some((0, Self::Purge { group: NEWEST })));
        ops.push((*random.pick(&[0, 61_000, 100_000, 300_000]), keyed()));
        ops
    }
}

/// A settle that also works after a lease has ended.
pub(super) fn late_kind(random: &mut Rng) -> SettleKind {
    match random.below(7) {
        0..3 => SettleKind::AckMessage,
        3 | 4 => SettleKind::AckHidden,
        _ => SettleKind::Hide { for_ms: *random.pick(&[0, 0, 200, 4000]) },
    }
}

fn move_next(random: &mut Rng, task: u64) -> QueueOp {
    QueueOp::MoveTaskPage { task, back: random.below(2), count: 1 + random.below(6), to: random.below(1 << 20) }
}

fn profile(random: &mut Rng) -> Profile {
    let pair = ("RedriveAllowPolicy".to_owned(), r#"{"redrivePermission":"denyAll"}"#.to_owned());
    let mut pairs = || (0..random.below(2)).map(|_| pair.clone()).collect();
    Profile {
        attributes: pairs(),
        tags: pairs(),
        version: u64::from(random.below(8) == 0),
        dead_letter_topic: random.pick(&[None, Some(0), Some(2), Some(2), Some(4), Some(6)]).map(topic_name),
        has_strict_keys: random.below(3) != 0,
        ..Profile::default()
    }
}
