//! Commands: every operation that can change a shard, and its encoding in the log.
//!
//! A batch is one log entry: a [`BatchTime`] and many commands. [`batch`] defines the batch layout, [`publish`] encodes publishes
//! (once, at the connection; they are then copied once into the batch), and [`codec`] encodes the rest. Any input decodes to a
//! command or a [`CommandError`]; any command that decodes applies without a panic.

pub mod batch;
mod catalog;
pub mod codec;
pub mod dead_letters;
mod deliver;
mod evict;
mod exchange;
mod family;
mod forward;
mod import;
mod job;
mod links;
pub mod members;
mod move_tasks;
mod owner;
mod pause;
pub(crate) mod placement;
pub mod publish;
mod recurring;
mod route;
mod settle;
mod transaction;
mod version;

use crate::defaults::{Defaults, DefaultsPatch};
use crate::idempotency::IdempotencyKey;
use crate::nodes::NodeTable;
use crate::settings::SettingsPatch;
use bytes::Bytes;
use mortarmq_types::{
    CommitIndex, KeyHash, MemberId, Partition, PathId, ProducerId, ProducerSeq, Seq, TopicIncarnation,
};

pub use batch::{Batch, BatchBuilder, BatchTime};
pub use catalog::{ChangeQueue, ChangeUser, CreateQueue, NextSchema, UserChange};
pub use codec::CommandError;
pub use dead_letters::{DeadLetter, DropDead, Redrive};
pub use deliver::{Deliver, Grant, IndexRange, LeaseStyle, Take};
pub use evict::Evict;
pub use exchange::ExchangeCommand;
pub use family::{FamilyCommand, MoveStep};
pub use forward::{Forward, Hop};
pub use import::{Chunk, Import, ImportedEvent, ImportedRecord};
pub use job::{ChangeJob, JobAction};
pub use links::{Feed, NewLink};
pub use move_tasks::{EndMove, MoveMessages, MovedMessage, StartMove};
pub use owner::{OwnerAction, OwnerCommand};
pub use pause::SetPaused;
pub use placement::{PlacementCommand, Rejoin};
pub use publish::{PublishRun, PublishRunBuilder};
pub use recurring::{Editor, Occurrence, RecurringAction, RecurringCommand};
pub use route::{NewRoute, Route};
pub use settle::{Settle, SettleItem, SettleKind};
pub use transaction::{Commit, Transaction};

/// The maximum number of items in a settle, and of records in a batch publish.
pub const ITEMS_MAX: usize = 1024;
/// The maximum number of steps that one command may take.
pub const STEPS_MAX: u32 = 1024;
/// The objects that one message may allocate: its producer stream, its idempotency key, its partition's delay timer, the
/// marker that its partition has index entries, and its share of those entries.
const OF_A_MESSAGE: usize = 5;

/// An operation that changes the shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Writes the cluster defaults to the catalog. Only the first such command has an effect.
    SetDefaults(Box<Defaults>),
    /// Creates a topic, or compares settings if it exists.
    CreateTopic(CreateTopic),
    /// Deletes a topic by name.
    DeleteTopic {
        /// The topic's name.
        name: String,
    },
    /// Stores one message.
    Publish(Publish),
    /// Stores several messages atomically.
    PublishBatch(PublishBatch),
    /// Stores one message in the topics that it is routed to. Needs apply version 3.
    Route(Route),
    /// Changes an exchange or its bindings. Needs apply version 3.
    Exchange(Box<ExchangeCommand>),
    /// Adds a member to a group, creating the group if needed.
    JoinGroup(JoinGroup),
    /// Ends a member's session.
    EndMember(EndMember),
    /// Adds, changes or ends a member with a role. Needs apply version 3.
    Member(members::MemberCommand),
    /// Keeps, purges or deletes a queue under conditions. Needs apply version 3.
    Queue(members::QueueCommand),
    /// Leases a group's next messages to a consumer.
    Deliver(Deliver),
    /// Ends or extends deliveries.
    Settle(Settle),
    /// Drops all unsettled messages of a group.
    PurgePath {
        /// The group.
        path: PathId,
    },
    /// Moves a group's position.
    SeekPath {
        /// The group.
        path: PathId,
        /// The new position.
        target: SeekTarget,
    },
    /// Deletes a group and drops its unsettled messages.
    DeleteGroup {
        /// The group.
        path: PathId,
    },
    /// Looks up a member in order to resume its session.
    ResumeMember(ResumeMember),
    /// Removes the oldest messages of a partition.
    Trim(Trim),
    /// Removes the expired and excess messages from the front of a topic's queue.
    Evict(Evict),
    /// Returns dead letters to the groups in which they failed.
    Redrive(Redrive),
    /// Drops individual dead letters.
    DropDead(DropDead),
    /// Cancels or reschedules one message.
    ChangeJob(ChangeJob),
    /// Changes a topic's settings or adds partitions.
    ChangeTopic(ChangeTopic),
    /// Changes a group's settings.
    ChangeGroup(ChangeGroup),
    /// Pauses or resumes a group. Needs apply version 3.
    SetPaused(SetPaused),
    /// Changes the cluster defaults.
    ChangeDefaults(DefaultsPatch),
    /// Activates a newer version of the `apply` rules.
    RaiseApplyVersion {
        /// A version that every node supports.
        version: u32,
    },
    /// Creates a group without a member, unless it exists. Needs apply version 2.
    CreateGroup(CreateGroup),
    /// Creates a topic with its owner, schema and queue. Needs apply version 2.
    CreateQueue(CreateQueue),
    /// Changes a topic, its queue and its schema together. Needs apply version 2.
    ChangeQueue(ChangeQueue),
    /// Deletes one incarnation of a topic, and not a later one with its name. Needs apply version 2.
    DeleteIncarnation { topic: TopicIncarnation },
    /// Creates, changes or deletes a user. Needs apply version 2.
    ChangeUser(ChangeUser),
    /// Creates, deletes or transfers a topic that has an owner. Needs apply version 3.
    Owner(OwnerCommand),
    /// Links a child to a parent. Needs apply version 2.
    Attach {
        /// The topic to copy into.
        child: TopicIncarnation,
        /// The parent and the terms.
        link: NewLink,
    },
    /// Ends the link between two topics. Needs apply version 2.
    Detach { parent: TopicIncarnation, child: TopicIncarnation },
    /// Copies a link's next messages. Needs apply version 2.
    Feed(Feed),
    /// Starts a move task. Needs apply version 2.
    StartMove(StartMove),
    /// Moves the next messages of a move task. Needs apply version 2.
    MoveMessages(MoveMessages),
    /// Cancels a move task, or marks it as failed. Needs apply version 2.
    EndMove(EndMove),
    /// Routes a dead letter to its dead-letter exchange.
    Forward(Box<Forward>),
    /// Sets or deletes a schedule, or publishes its message. Needs apply version 3.
    Recurring(Box<RecurringCommand>),
    /// Replaces the node table. The version is that of the table to be replaced. Needs apply version 2.
    SetNodes(NodeTable),
    /// Marks the start of a cluster that was restored from another one's data. Needs apply version 2.
    Restored,
    /// Names the cluster that assigns identifiers from here on. Needs apply version 3.
    SetClusterId([u8; 16]),
    /// Acks deliveries and stores messages atomically. Needs apply version 2.
    Transaction(Box<Transaction>),
    /// Settles deliveries and routes messages atomically. Needs apply version 3.
    Commit(Box<Commit>),
    /// Ends the revocation of a partition before its deadline. Needs apply version 2.
    EndRevocation(EndRevocation),
    /// Ties topics, or takes a step in moving a family. Needs apply version 3.
    Family(Box<FamilyCommand>),
    /// Changes the placement table, or applies its instructions.
    Placement(Box<PlacementCommand>),
}

impl Command {
    fn is_adoption(&self) -> bool {
        match self {
            Self::Family(command) => matches!(**command, FamilyCommand::Move(_, MoveStep::Adopt)),
            Self::Placement(command) => command.has_adoption(),
            _ => false,
        }
    }

    /// An upper bound on the objects that the command can allocate for an existing topic, in the units in which
    /// [`crate::state::paths`] frees them.
    pub(crate) fn pieces_max(&self) -> usize {
        let all = STEPS_MAX as usize;
        match self {
            // Any number, and their ids must not be in use by the remains of a deleted topic.
            _ if self.is_adoption() => usize::MAX,
            // The group's partitions, its name, the member and the idle timer.
            Self::JoinGroup(_)
            | Self::CreateGroup(_)
            | Self::SetPaused(_)
            | Self::Attach { .. }
            | Self::ChangeJob(_)
            | Self::StartMove(_) => all + 5,
            // The partitions of the topic and of its dead-letter topic.
            Self::ChangeTopic(_) => 2 * all,
            Self::CreateQueue(_) | Self::ChangeQueue(_) | Self::Evict(_) | Self::Member(_) | Self::Queue(_) => {
                3 * all + 5
            }
            Self::Publish(_) | Self::Route(_) | Self::Recurring(_) => OF_A_MESSAGE,
            Self::PublishBatch(batch) => OF_A_MESSAGE * batch.records.len(),
            Self::MoveMessages(next) => (OF_A_MESSAGE + 1) * next.messages.len() + all,
            Self::Forward(_) => OF_A_MESSAGE * crate::exchange::COPIES_MAX + all,
            Self::Feed(feed) => OF_A_MESSAGE * (feed.max_messages as usize).min(all),
            // Per message: the group's partition state, its timer and the entry. A lease that expires at once also costs a settle.
            Self::Deliver(deliver) => {
                let expires = matches!(deliver.grant, Grant::Take(Take { lease_ms: Some(0), .. }));
                (3 * (deliver.max_messages as usize).min(all) + 3) * if expires { 2 } else { 1 }
            }
            // Per item: a timer, the remembered settle and a dead letter's index entry.
            Self::Settle(settle) => 3 * settle.items.len() + 3,
            Self::Commit(commit) => OF_A_MESSAGE.max(6) * commit.item_count(),
            Self::Transaction(both) => 3 * both.acks.items.len() + 3 + OF_A_MESSAGE * both.batch.records.len(),
            Self::Redrive(_) | Self::DropDead(_) | Self::PurgePath { .. } | Self::SeekPath { .. } => all,
            Self::SetDefaults(_)
            | Self::CreateTopic(_)
            | Self::DeleteTopic { .. }
            | Self::DeleteIncarnation { .. }
            | Self::ChangeUser(_)
            | Self::Owner(_)
            | Self::Exchange(_)
            | Self::Family(_)
            | Self::Placement(_)
            | Self::Detach { .. }
            | Self::EndMove(_)
            | Self::EndMember(_)
            | Self::EndRevocation(_)
            | Self::DeleteGroup { .. }
            | Self::ResumeMember(_)
            | Self::Trim(_)
            | Self::ChangeGroup(_)
            | Self::ChangeDefaults(_)
            | Self::SetNodes(_)
            | Self::Restored
            | Self::SetClusterId(_)
            | Self::RaiseApplyVersion { .. } => 0,
        }
    }
}

/// The position that a seek moves a group to.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub enum SeekTarget {
    /// The earliest retained message, in all partitions.
    Earliest,
    /// Just after the last message, in all partitions.
    Latest,
    /// These sequences. Unlisted partitions keep their position.
    At(Vec<(Partition, Seq)>),
}

/// Removes the oldest messages of a partition, as far as the topic's settings allow when the command is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    pub topic: TopicIncarnation,
    pub partition: Partition,
    /// The upper bound of the trim: this message and all later ones are kept.
    pub below: Seq,
}

/// Creates a topic, or compares settings if it exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateTopic {
    /// The topic's name.
    pub name: String,
    /// The settings given; only these are compared.
    pub settings: SettingsPatch,
}

/// Changes a topic's settings or adds partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeTopic {
    pub topic: TopicIncarnation,
    /// The settings to change; the others keep their values.
    pub settings: SettingsPatch,
}

/// Changes a group's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeGroup {
    /// The group.
    pub path: PathId,
    /// The settings to change; the others keep their values.
    pub settings: SettingsPatch,
}

/// Stores one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    pub topic: TopicIncarnation,
    /// The requested partition; [`Partition::ANY`] lets the broker choose.
    pub requested: Partition,
    /// The producer; 0 means that the publish is not idempotent.
    pub producer_id: ProducerId,
    /// The message.
    pub record: PublishRecord,
}

/// Atomically stores several messages with consecutive producer sequence numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishBatch {
    pub topic: TopicIncarnation,
    /// The requested partition.
    pub requested: Partition,
    /// The producer; 0 means that the publish is not idempotent.
    pub producer_id: ProducerId,
    /// The messages, at most [`ITEMS_MAX`].
    pub records: Vec<PublishRecord>,
}

/// One message of a publish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishRecord {
    /// The producer's sequence number.
    pub producer_seq: ProducerSeq,
    /// Hash of the key.
    pub key_hash: KeyHash,
    /// Hash of key, headers and value.
    pub content_hash: u64,
    /// The size of key, headers and value, which counts against credit.
    pub payload_bytes: u32,
    /// The size of the value, which counts against the topic's limit.
    pub value_bytes: u32,
    /// The message's delay and TTL.
    pub times: Times,
    /// The key that deduplicates the message, if any.
    pub idempotency_key: Option<IdempotencyKey>,
    /// See [`PublishExtras::alternate_key`]. It is boxed to keep the records without one small.
    pub alternate_key: Option<Box<IdempotencyKey>>,
    /// See [`PublishExtras::partition`].
    pub partition: Option<Partition>,
    /// See [`PublishExtras::schema_version`].
    pub schema_version: u32,
    /// The encoded record (see [`crate::record`]).
    pub record: Bytes,
}

impl PublishRecord {
    const fn is_of_version_2(&self) -> bool {
        self.partition.is_some() || self.schema_version != 0
    }
}

/// The optional parameters of a publish.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishExtras {
    /// The delay and TTL.
    pub times: Times,
    /// The key that deduplicates the message, if any.
    pub idempotency_key: Option<IdempotencyKey>,
    /// A second key under which an earlier publish also makes this one a duplicate. It is not stored. Needs apply version 3.
    pub alternate_key: Option<IdempotencyKey>,
    /// The message's own partition, which overrides that of its batch. Needs apply version 2.
    pub partition: Option<Partition>,
    /// The schema version that validated the message, which must still be the topic's; 0 for none. Other values need apply
    /// version 2.
    pub schema_version: u32,
}

/// A message's delay and TTL, measured from when it is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// The minimum age for delivery; 0 is no delay.
    pub delay_ms: u64,
    /// The age at which the message expires; 0 uses the topic's `ttl_ms`.
    pub ttl_ms: u64,
}

/// The position at which a new group starts.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub enum StartPolicy {
    /// The earliest retained message.
    Earliest,
    /// The next message to be published.
    Latest,
    /// These sequences. Unlisted partitions start at the earliest message.
    At(Vec<(Partition, Seq)>),
}

/// Creates a group without a member. An existing group keeps its settings and position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateGroup {
    pub topic: TopicIncarnation,
    pub group: String,
    /// The settings that differ from the topic's defaults.
    pub settings: SettingsPatch,
    /// Where the group starts.
    pub start: StartPolicy,
}

/// Adds a member to a group, creating the group if needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinGroup {
    pub topic: TopicIncarnation,
    pub group: String,
    /// The settings given; only these are compared.
    pub settings: SettingsPatch,
    /// The start position if this command creates the group; never compared.
    pub start: StartPolicy,
    /// The member id, generated by the node.
    pub member: MemberId,
    /// Hash of the member's secret; the log holds no secret.
    pub secret_hash: u64,
}

/// Looks up a member for a client that knows its secret. A session's connection is local to the leader,
/// but only the log decides whether the session still exists: an earlier command may have just ended it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResumeMember {
    pub topic: TopicIncarnation,
    pub group: String,
    pub member: MemberId,
    /// Hash of the secret that the client presented.
    pub secret_hash: u64,
    /// For an automatic resume, the SUB that it continues. Otherwise this command becomes the member's latest SUB.
    pub subscribed_at: Option<CommitIndex>,
}

/// Ends a member's session because it left or timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndMember {
    /// The group.
    pub path: PathId,
    pub member: MemberId,
    /// Whether it was lost (its leases end as `consumer_lost`) or left (`released`).
    pub lost: bool,
}

/// Confirms that a member of an exclusive group has stopped using a revoked partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndRevocation {
    /// The group.
    pub path: PathId,
    /// The owner.
    pub member: MemberId,
    /// The ownership, which also identifies the partition.
    pub ownership_epoch: u64,
}
