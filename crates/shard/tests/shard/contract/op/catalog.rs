//! Operations on queues, schemas and users.

use super::{NEWEST, Number, Op, changes, pick_topic, records, settings, topic_name};
use crate::contract::model::{Model, Topic};
use mortarmq_shard::command::{CreateTopic, OwnerAction, OwnerCommand};
use mortarmq_shard::{
    ChangeQueue, ChangeUser, Command, CreateQueue, NextSchema, Setting, SettingsPatch, Take, UserChange,
};
use mortarmq_types::{Partition, TopicIncarnation};
use mortarmq_util::Rng;

/// One operation on the catalog.
#[derive(Clone, Debug)]
pub(crate) enum CatalogOp {
    CreateQueue(CreateQueue),
    /// The base version of `schema` is XORed with the current version, so 0 is correct.
    ChangeQueue {
        topic: u64,
        settings: SettingsPatch,
        queue: SettingsPatch,
        schema: Option<NextSchema>,
    },
    /// Deletes the incarnation this many before the newest, whether or not it still exists.
    DeleteIncarnation {
        back: u64,
    },
    ChangeUser(ChangeUser),
    Owner(OwnerCommand),
}

impl CatalogOp {
    pub(super) fn of(random: &mut Rng) -> Self {
        match random.below(24) {
            0 => Self::DeleteIncarnation { back: random.below(3) },
            1..4 => {
                let name = random.below(6);
                create_queue(random, name)
            }
            4..18 => {
                let topic = random.below(1 << 20);
                change_queue(random, topic)
            }
            _ => change_user(random),
        }
    }

    pub(super) fn command(&self, model: &Model) -> Command {
        match self.clone() {
            Self::CreateQueue(create) => Command::CreateQueue(create),
            Self::ChangeQueue { topic, settings, queue, mut schema } => {
                let topic = pick_topic(model, topic);
                if let Some(schema) = &mut schema {
                    schema.base_version ^= model.topics.get(&topic).map_or(0, Topic::schema_version);
                }
                Command::ChangeQueue(ChangeQueue { topic, settings, queue, schema, profile: None })
            }
            Self::DeleteIncarnation { back } => {
                Command::DeleteIncarnation { topic: TopicIncarnation::new(model.last_topic.get().saturating_sub(back)) }
            }
            Self::ChangeUser(change) => Command::ChangeUser(change),
            Self::Owner(command) => Command::Owner(command),
        }
    }
}

impl Op {
    /// Uses and changes a new queue, deletes it, creates it again and repeats the deletion. Each needs its own batch.
    pub(crate) fn queue_lifecycle(seed: u64) -> Vec<Self> {
        let random = &mut Rng::new(seed);
        vec![
            Self::DeleteTopic { name: JOBS },
            Self::Catalog(create_queue(random, JOBS)),
            Self::Publish {
                topic: NEWEST,
                to: Partition::ANY,
                producer: 0,
                number: Number::None,
                records: records(random),
            },
            Self::Take { group: NEWEST, holder: 7, take: Take::default(), messages: 2, range: 2 },
            Self::Catalog(change_queue(random, NEWEST)),
            Self::Catalog(change_queue(random, NEWEST)),
            Self::Catalog(CatalogOp::DeleteIncarnation { back: 0 }),
            Self::Catalog(create_queue(random, JOBS)),
            Self::Catalog(CatalogOp::DeleteIncarnation { back: 1 }),
        ]
    }

    /// Enough changes of users that some find the user they name, and then changes of their topics.
    pub(crate) fn user_changes(seed: u64) -> Vec<Self> {
        let random = &mut Rng::new(seed);
        let mut ops: Vec<_> = (0..6).map(|_| Self::Catalog(change_user(random))).collect();

        ops.push(Self::RaiseApplyVersion);
        ops.extend((0..4).map(|_| Self::Catalog(as_owner(random))));
        ops
    }
}

fn create_queue(random: &mut Rng, name: u64) -> CatalogOp {
    CatalogOp::CreateQueue(CreateQueue { omits_queue: name == 5, ..new_queue(random, name) })
}

pub(super) fn new_queue(random: &mut Rng, name: u64) -> CreateQueue {
    // Most group settings are left out, so that the queue's defaults apply.
    let mut of_topic = settings(random, true);
    of_topic.values.retain(|(setting, _)| *setting < Setting::LeaseMs || random.below(4) == 0);
    let mut queue = settings(random, false);
    queue.values.retain(|_| random.below(3) == 0);
    let owner = (random.below(2) == 0).then(|| user(random));
    let schema = (random.below(2) == 0).then(|| text(random));
    CreateQueue {
        name: topic_name(name),
        settings: of_topic,
        queue,
        omits_queue: false,
        owner,
        schema,
        link: None,
        profile: None,
    }
}

fn change_queue(random: &mut Rng, topic: u64) -> CatalogOp {
    let mut settings = if random.below(2) == 0 { changes(random, true) } else { SettingsPatch::default() };
    if random.below(6) == 0 {
        settings.add(Setting::Partitions, 1 + random.below(3));
    }
    let queue = if random.below(2) == 0 { changes(random, false) } else { SettingsPatch::default() };
    let base_version = u32::from(random.below(5) == 0);
    let schema = (random.below(2) == 0).then(|| NextSchema { base_version, document: text(random) });
    CatalogOp::ChangeQueue { topic, settings, queue, schema }
}

fn change_user(random: &mut Rng) -> CatalogOp {
    let change = match random.below(5) {
        0 | 1 => UserChange::Create { hash: text(random), grants: text(random) },
        2 => UserChange::Password(text(random)),
        3 => UserChange::Grants(text(random)),
        _ => UserChange::Delete,
    };
    CatalogOp::ChangeUser(ChangeUser { name: user(random), change })
}

fn as_owner(random: &mut Rng) -> CatalogOp {
    let name = topic_name(JOBS);
    let action = match random.below(3) {
        0 => OwnerAction::Create(CreateTopic { name, settings: settings(random, true) }),
        1 => OwnerAction::Delete(name),
        _ => OwnerAction::Transfer(TopicIncarnation::new(random.below(6))),
    };

    let owner = (*random.pick(&["ada", "ada", "Ada", ""])).to_owned();
    CatalogOp::Owner(OwnerCommand { owner, action })
}

fn user(random: &mut Rng) -> String {
    (*random.pick(&["ada", "ada", "Ada"])).to_owned()
}

/// A schema, a hash or grants. All are opaque to the shard.
fn text(random: &mut Rng) -> String {
    random.below(4).to_string()
}

/// The number of a topic name that is free when a history begins.
pub(super) const JOBS: u64 = 5;
