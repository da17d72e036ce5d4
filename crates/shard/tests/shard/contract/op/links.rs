//! Operations on links. They select topics by the number of their name.

use super::catalog::{CatalogOp, JOBS, new_queue};
use super::{CHILD, DELAYED_MAX, NEWEST, Number, Op, PARENT, Record, index, nth, range_from, records, topic_name};
use crate::contract::model::{Link, Model};
use mortarmq_shard::{
    Command, CreateQueue, DefaultKey, Feed, NewLink, NextSchema, Setting, SettingsPatch, Take, Times,
};
use mortarmq_types::{GroupId, Partition, TopicIncarnation};
use mortarmq_util::Rng;

/// The number of the name that only children are created with.
const MIRROR: u64 = 6;

/// One operation on a link.
#[derive(Clone, Debug)]
pub(crate) enum LinkOp {
    Attach {
        parent: u64,
        child: u64,
        delay_ms: u64,
    },
    CreateChild {
        parent: u64,
        create: CreateQueue,
        delay_ms: u64,
    },
    /// With `is_swapped`, it names the child as the parent.
    Detach {
        link: u64,
        is_swapped: bool,
    },
    Feed {
        link: u64,
        messages: u32,
        range: u64,
    },
}

impl LinkOp {
    pub(super) fn of(random: &mut Rng) -> Self {
        let delay_ms = *random.pick(&[0, 0, 0, 0, 5, 300, 601_200_000, 601_200_001, 31_536_000_001]);
        let (parent, link) = (*random.pick(&[0, 0, 2, 2, 4, JOBS, MIRROR]), random.below(1 << 20));
        match random.below(12) {
            0..5 => Self::Attach { parent, child: *random.pick(&[0, 2, 2, 4, JOBS, MIRROR, MIRROR]), delay_ms },
            5 => Self::CreateChild { parent, create: child(random), delay_ms },
            6 | 7 => Self::Detach { link, is_swapped: random.below(5) == 0 },
            _ => feed(random, link),
        }
    }

    pub(super) fn command(&self, model: &Model) -> Command {
        let named = |name| model.topic_named(&topic_name(name)).unwrap_or(TopicIncarnation::new(77));
        let schemas = |topic| model.topics.get(&topic).map_or(&[][..], |topic| &topic.schemas);
        let new_link = |parent, delay_ms, own: &[String]| {
            let equal = schemas(parent).iter().zip(own).take_while(|(one, other)| one == other).count();
            NewLink { parent, delay_ms, equal_schemas: u32::try_from(equal).expect("few") }
        };
        match self.clone() {
            Self::Attach { parent, child, delay_ms } => {
                Command::Attach { child: named(child), link: new_link(named(parent), delay_ms, schemas(named(child))) }
            }
            Self::CreateChild { parent, create, delay_ms } => {
                let link = Some(new_link(named(parent), delay_ms, create.schema.as_slice()));
                Command::CreateQueue(CreateQueue { link, ..create })
            }
            Self::Detach { link, is_swapped } => {
                let (parent, child) =
                    pick_link(model, link).map_or((named(0), named(2)), |(_, it)| (it.parent, it.child));
                let (parent, child) = if is_swapped { (child, parent) } else { (parent, child) };
                Command::Detach { parent, child }
            }
            Self::Feed { link, messages, range } => {
                let found = pick_link(model, link);
                let range = found.filter(|_| range % 3 != 0).and_then(|(_, link)| {
                    let partitions = &model.topics[&link.parent].partitions;
                    let number = index(range / 30, partitions.len());
                    range_from(&partitions[number], number, model.link_position(link, number), range)
                });
                // Without a link, it names a group or a link that has ended.
                Command::Feed(Feed {
                    link: found.map_or(model.last_group_id, |(id, _)| id),
                    max_messages: messages,
                    range,
                })
            }
        }
    }
}

impl Op {
    /// Links a new child, copies messages around their due time while both topics change, and usually ends the link.
    /// Returns batches, each with the time that passes before it.
    pub(crate) fn link_lifecycle(seed: u64) -> Vec<(u64, Vec<Self>)> {
        let random = &mut Rng::new(seed);
        let (parent, delay_ms) = (*random.pick(&[0, JOBS, JOBS]), *random.pick(&[0_u64, 0, 0, 5, 300, 300, 400_000]));
        let mut jobs = new_queue(random, JOBS);
        jobs.settings.values.retain(|(setting, _)| *setting != Setting::RetentionBytes);
        jobs.settings.add(Setting::RetentionBytes, 60);
        let fresh = vec![
            Self::DeleteTopic { name: MIRROR },
            Self::DeleteTopic { name: JOBS },
            Self::Catalog(CatalogOp::CreateQueue(jobs)),
        ];
        let (create, attach) = (child(random), Self::Link(LinkOp::Attach { parent, child: MIRROR, delay_ms }));
        let link = match random.below(2) {
            0 => vec![Self::Link(LinkOp::CreateChild { parent, create, delay_ms })],
            _ => vec![Self::Catalog(CatalogOp::CreateQueue(create)), attach.clone()],
        };
        let mut batches = vec![(0, fresh)];
        batches.extend(link.into_iter().map(|op| (0, vec![op])));
        let feed = |random: &mut Rng| Self::Link(feed(random, NEWEST));
        // The second publish may share an interval with the first. Then come times around the first due time.
        let (apart_ms, late_ms) = *random.pick(&[(4, 3), (6, 5), (6, 5), (11, 10), (25, 24)]);
        for advance_ms in [0, apart_ms, delay_ms.saturating_sub(apart_ms + 1), 1, late_ms] {
            batches.push((advance_ms, vec![publish(PARENT, records(random)), feed(random), feed(random)]));
            batches.push((0, disturbance(random)));
        }
        let detach = Self::Link(LinkOp::Detach { link: NEWEST, is_swapped: false });
        let end = match random.below(6) {
            0 => vec![Self::DeleteTopic { name: JOBS }],
            1 | 2 => vec![Self::DeleteTopic { name: MIRROR }],
            3 => vec![detach, publish(PARENT, records(random)), attach, publish(PARENT, records(random))],
            _ => vec![detach],
        };
        batches.push((0, end));
        batches
    }
}

/// Something that happens to the newest link or its topics.
fn disturbance(random: &mut Rng) -> Vec<Op> {
    let topic = *random.pick(&[PARENT, PARENT, CHILD]);
    let limit = |most| Op::ChangeDefaults { values: vec![(DefaultKey::MaxDelayedPerPartition, most)] };
    match random.below(11) {
        0 => vec![Op::ChangeTopic { topic, settings: SettingsPatch::default(), more: true }],
        1 => {
            let schema = Some(NextSchema { base_version: 0, document: "next".to_owned() });
            let (settings, queue) = Default::default();
            vec![Op::Catalog(CatalogOp::ChangeQueue { topic, settings, queue, schema })]
        }
        2 => {
            let values = vec![(Setting::RetentionMs, *random.pick(&[3_600_000, 3_600_299, 3_600_300]))];
            vec![Op::ChangeTopic { topic, settings: SettingsPatch::of(values), more: false }]
        }
        3 | 4 => {
            let trim = Op::Trim { topic, partition: Partition::ZERO, below: u64::MAX };
            let record = Record { size: 2, partition: Some(Partition::ZERO), ..Record::default() };
            vec![publish(topic, vec![record; 16]), Op::Link(feed(random, NEWEST)), trim]
        }
        5 | 6 => {
            let delayed = Record { size: 2, times: Times { delay_ms: 600, ttl_ms: 0 }, ..Record::default() };
            let feed = |range| Op::Link(LinkOp::Feed { link: NEWEST, messages: 20, range });
            let some = |count| publish(PARENT, vec![delayed; count]);
            vec![some(4), some(2), some(1), feed(4), limit(1), some(1), feed(0), feed(4), limit(DELAYED_MAX)]
        }
        7 => {
            let (parent, child) = *random.pick(&[(MIRROR, 2), (2, JOBS), (2, MIRROR), (2, MIRROR)]);
            vec![Op::Link(LinkOp::Attach { parent, child, delay_ms: 0 })]
        }
        8 => vec![publish(CHILD, records(random))],
        _ => vec![Op::Take { group: NEWEST, holder: 7, take: Take::default(), messages: 3, range: 3 }],
    }
}

/// Picks a link, or the newest.
pub(super) fn pick_link(model: &Model, pick: u64) -> Option<(GroupId, &Link)> {
    let mut links = model.links.iter().map(|(id, link)| (*id, link));
    if pick == NEWEST { links.next_back() } else { nth(pick, links) }
}

fn feed(random: &mut Rng, link: u64) -> LinkOp {
    LinkOp::Feed { link, messages: *random.pick(&[0, 1, 2, 3, 20, 20, u32::MAX]), range: random.below(1 << 10) }
}

/// A topic that usually has no schema, and sometimes no partition count.
fn child(random: &mut Rng) -> CreateQueue {
    let mut create = new_queue(random, MIRROR);
    create.schema = create.schema.filter(|_| random.below(4) == 0);
    create.settings.values.retain(|(setting, _)| *setting != Setting::Partitions || random.below(3) != 0);
    create
}

fn publish(topic: u64, records: Vec<Record>) -> Op {
    Op::Publish { topic, to: Partition::ANY, producer: 0, number: Number::None, records }
}
