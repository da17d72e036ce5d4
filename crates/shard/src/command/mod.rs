//! Commands: every operation that can change a shard, and its encoding in the log.
//!
//! A batch is one log entry: a [`BatchTime`] and many commands. [`batch`] defines the batch layout, [`publish`] encodes publishes
//! (once, at the connection; they are then copied once into the batch), and [`codec`] encodes the rest, from the table in this
//! file and the field lists that `field` describes. Any input decodes to a command or a [`CommandError`]; any command that
//! decodes applies without a panic.

pub mod batch;
mod catalog;
pub mod codec;
pub mod dead_letters;
mod declare;
mod deliver;
mod evict;
mod exchange;
mod family;
mod field;
mod forward;
mod import;
mod job;
mod links;
pub mod members;
mod move_tasks;
mod owner;
mod parents;
mod pause;
mod placement;
mod positions;
pub mod publish;
mod recurring;
mod room;
mod route;
mod settle;
mod table;
mod transaction;
mod version;

use crate::defaults::{Defaults, DefaultsPatch};
use crate::idempotency::IdempotencyKey;
use crate::job_ids::IdKey;
use crate::nodes::NodeTable;
use crate::settings::SettingsPatch;
use bytes::Bytes;
use field::{Omitted, Truncated, fields, variants};
use mortarmq_types::{
    CommitIndex, GroupId, KeyHash, MemberId, Partition, ProducerId, ProducerSeq, Seq, TopicIncarnation,
};
use table::commands;

pub use batch::{Batch, BatchBuilder, BatchTime};
pub use catalog::{ChangeQueue, ChangeUser, CreateQueue, NextSchema, UserChange};
pub use codec::CommandError;
pub use dead_letters::{DeadLetter, DropDead, Redrive, RedriveFromStep, Rewind};
pub use declare::Declare;
pub use deliver::{ComparedKeys, Deliver, Grant, IndexRange, LeaseStyle, LookAhead, Take};
pub use evict::Evict;
pub use exchange::ExchangeCommand;
pub use family::{FamilyCommand, MoveStep};
pub use forward::{Forward, Hop};
pub use import::{Chunk, DelayedRows, DraftPiece, Import, ImportedEvent, ImportedRecord, KeyRows, Rows, StatePiece};
pub use job::{ChangeJob, JobAction, SignalJob};
pub use links::{Feed, NewLink};
pub use move_tasks::{EndMoveTask, MoveTaskMessage, MoveTaskPage, StartMoveTask};
pub use owner::{OwnerAction, OwnerCommand};
pub use parents::{CancelTree, StartStep, Wake};
pub use pause::{PauseFor, SetPaused};
pub use placement::{PlacementCommand, Rejoin};
pub use positions::{SeekTarget, Trim};
pub use publish::{PublishRun, PublishRunBuilder, RecordSizes};
pub use recurring::{Editor, Occurrence, Overdue, RecurringAction, RecurringCommand};
pub use room::Room;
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

// Each row has a kind number, which is never reused, a variant of `Command`, and the apply version that introduced it.
commands! {
    /// Writes the cluster defaults to the catalog. Only the first such command has an effect.
    1 => SetDefaults(Box<Defaults>), since 1;
    /// Creates a topic, or compares settings if it exists.
    2 => CreateTopic(CreateTopic), since 1;
    /// Deletes a topic by name.
    3 => DeleteTopic {
        /// The topic's name.
        name: String,
    }, since 1;
    /// Stores one message.
    4 => Publish(Publish), since 1;
    /// Stores several messages atomically.
    5 => PublishBatch(PublishBatch), since 1;
    /// Adds a member to a group, creating the group if needed.
    6 => JoinGroup(JoinGroup), since 1;
    /// Ends a member's session.
    7 => EndMember(EndMember), since 1;
    /// Leases a group's next messages to a consumer.
    8 => Deliver(Deliver), since 1;
    /// Ends or extends deliveries.
    9 => Settle(Settle), since 1;
    /// Drops all unsettled messages of a group.
    10 => PurgeGroup {
        /// The group.
        group: GroupId,
    }, since 1;
    /// Moves a group's position.
    11 => SeekGroup {
        /// The group.
        group: GroupId,
        /// The new position.
        target: SeekTarget,
    }, since 1;
    /// Deletes a group and drops its unsettled messages.
    12 => DeleteGroup {
        /// The group.
        group: GroupId,
    }, since 1;
    /// Looks up a member in order to resume its session. An automatic resume is stored as kind 50.
    13 => ResumeMember(ResumeMember), since 1;
    /// Removes the oldest messages of a partition.
    14 => Trim(Trim), since 1;
    /// Returns dead letters to the groups in which they failed.
    15 => Redrive(Redrive), since 1;
    /// Drops individual dead letters.
    16 => DropDead(DropDead), since 1;
    /// Changes a topic's settings or adds partitions.
    17 => ChangeTopic(ChangeTopic), since 1;
    /// Changes a group's settings.
    18 => ChangeGroup(ChangeGroup), since 1;
    /// Changes the cluster defaults.
    19 => ChangeDefaults(DefaultsPatch), since 1;
    /// Activates a newer version of the `apply` rules.
    20 => RaiseApplyVersion {
        /// A version that every node supports.
        version: u32,
    }, since 1;
    /// Creates a group without a member, unless it exists.
    21 => CreateGroup(CreateGroup), since 2;
    /// Creates a topic with its owner, schema and queue.
    22 => CreateQueue(CreateQueue), since 2;
    /// Changes a topic, its queue and its schema together.
    23 => ChangeQueue(ChangeQueue), since 2;
    /// Deletes one incarnation of a topic, and not a later one with its name.
    24 => DeleteIncarnation { topic: TopicIncarnation }, since 2;
    /// Creates, changes or deletes a user.
    25 => ChangeUser(ChangeUser), since 2;
    /// Links a child to a parent.
    26 => Attach {
        /// The topic to copy into.
        child: TopicIncarnation,
        /// The parent and the terms.
        link: NewLink,
    }, since 2;
    /// Ends the link between two topics.
    27 => Detach { parent: TopicIncarnation, child: TopicIncarnation }, since 2;
    /// Copies a link's next messages.
    28 => Feed(Feed), since 2;
    /// Starts a move task.
    29 => StartMoveTask(StartMoveTask), since 2;
    /// Moves the next messages of a move task.
    30 => MoveTaskPage(MoveTaskPage), since 2;
    /// Cancels a move task, or marks it as failed.
    31 => EndMoveTask(EndMoveTask), since 2;
    /// Replaces the node table. The version is that of the table to be replaced.
    32 => SetNodes(NodeTable), since 2;
    /// Marks the start of a cluster that was restored from another one's data.
    33 => Restored, since 2;
    /// Acks deliveries and stores messages atomically.
    34 => Transaction(Box<Transaction>), since 2;
    /// Ends the revocation of a partition before its deadline.
    35 => EndRevocation(EndRevocation), since 2;
    /// Names the cluster that assigns identifiers from here on.
    36 => SetClusterId([u8; 16]), since 3;
    /// Creates, deletes or transfers a topic that has an owner.
    40 => Owner(OwnerCommand), since 3;
    /// Cancels or reschedules one message.
    41 => ChangeJob(ChangeJob), since 3;
    /// Pauses or resumes a group.
    44 => SetPaused(SetPaused), since 3;
    /// Sets or deletes a schedule, or publishes its message.
    46 => Recurring(Box<RecurringCommand>), since 3;
    /// Changes an exchange or its bindings.
    51 => Exchange(Box<ExchangeCommand>), since 3;
    /// Stores one message in the topics that it is routed to.
    52 => Route(Route), since 3;
    /// Settles deliveries and routes messages atomically.
    55 => Commit(Box<Commit>), since 3;
    /// Removes the expired and excess messages from the front of a topic's queue.
    57 => Evict(Evict), since 3;
    /// Routes a dead letter to its dead-letter exchange.
    59 => Forward(Box<Forward>), since 3;
    /// Adds, changes or ends a member with a role.
    61 => Member(members::MemberCommand), since 3;
    /// Keeps, purges or deletes a queue under conditions.
    62 => Queue(members::QueueCommand), since 3;
    /// Ties topics, or takes a step in moving a family.
    63 => Family(Box<FamilyCommand>), since 3;
    /// Changes the placement table, or applies its instructions.
    64 => Placement(Box<PlacementCommand>), since 3;
    /// As [`Self::Evict`], in any group of the topic.
    65 => EvictGroup { group: GroupId, evict: Evict }, since 4;
    /// Corrects the room in a topic's queue for the rest of the batch.
    66 => SetRoom { topic: TopicIncarnation, room: Room }, since 4;
    /// Moves the position of a fair group ahead.
    67 => LookAhead(LookAhead), since 4;
    /// Pauses a group for some time.
    69 => PauseFor(PauseFor), since 5;
    /// Stores the declarations of a task, and applies them.
    70 => Declare(Box<Declare>), since 5;
    /// Ends the wait of a parent.
    71 => Wake(Wake), since 6;
    /// Retries a dead job from one of its steps.
    72 => RedriveFromStep(Box<RedriveFromStep>), since 6;
    /// Cancels a job, and notes that its descendants are to follow.
    73 => CancelTree(Box<CancelTree>), since 6;
    /// Notes that the cancel of a parent has reached its descendants.
    74 => CloseCancel(crate::parents::Parent), since 6;
    /// Purges the groups that a topic does not have yet.
    75 => PurgeTopic { topic: TopicIncarnation }, since 6;
    /// Seals the ids of all later messages.
    76 => SetIdKey(IdKey), since 6;
    /// Drops the messages that a later one of the same key supersedes.
    77 => ComparedKeys(ComparedKeys), since 6;
    /// Stores a signal, and wakes its job.
    78 => SignalJob(Box<SignalJob>), since 6;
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
    /// [`crate::state::groups`] frees them.
    pub(crate) fn pieces_max(&self) -> usize {
        let all = STEPS_MAX as usize;
        match self {
            // Any number, and their ids must not be in use by the remains of a deleted topic.
            _ if self.is_adoption() => usize::MAX,
            // The group's partitions, its name, the member and the idle timer.
            Self::JoinGroup(_)
            | Self::CreateGroup(_)
            | Self::SetPaused(_)
            | Self::PauseFor(_)
            | Self::Attach { .. }
            | Self::ChangeJob(_)
            | Self::CancelTree(_)
            | Self::SignalJob(_)
            | Self::StartMoveTask(_) => all + 5,
            // The partitions of the topic and of its dead-letter topic.
            Self::ChangeTopic(_) => 2 * all,
            Self::SetRoom { .. } | Self::Wake(_) | Self::CloseCancel(_) => 0,
            Self::CreateQueue(_)
            | Self::ChangeQueue(_)
            | Self::Declare(_)
            | Self::Evict(_)
            | Self::EvictGroup { .. }
            | Self::LookAhead(_)
            | Self::ComparedKeys(_)
            | Self::Member(_)
            | Self::Queue(_) => 3 * all + 5,
            Self::Publish(_) | Self::Route(_) | Self::Recurring(_) => OF_A_MESSAGE,
            Self::PublishBatch(batch) => OF_A_MESSAGE * batch.records.len(),
            Self::MoveTaskPage(next) => (OF_A_MESSAGE + 1) * next.messages.len() + all,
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
            Self::Redrive(_)
            | Self::RedriveFromStep(_)
            | Self::DropDead(_)
            | Self::PurgeGroup { .. }
            | Self::PurgeTopic { .. }
            | Self::SeekGroup { .. } => all,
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
            | Self::EndMoveTask(_)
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
            | Self::SetIdKey(_)
            | Self::RaiseApplyVersion { .. } => 0,
        }
    }
}

/// Creates a topic, or compares settings if it exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateTopic {
    /// The topic's name.
    pub name: String,
    /// The settings given; only these are compared.
    pub settings: SettingsPatch,
}

fields!(CreateTopic { name, settings });

/// Changes a topic's settings or adds partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeTopic {
    pub topic: TopicIncarnation,
    /// The settings to change; the others keep their values.
    pub settings: SettingsPatch,
}

fields!(ChangeTopic { topic, settings });

/// Changes a group's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeGroup {
    /// The group.
    pub group: GroupId,
    /// The settings to change; the others keep their values.
    pub settings: SettingsPatch,
}

fields!(ChangeGroup { group, settings });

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
    /// The sizes that limits count.
    #[must_use]
    pub const fn sizes(&self) -> RecordSizes {
        RecordSizes { payload_bytes: self.payload_bytes, value_bytes: self.value_bytes }
    }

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

variants!(StartPolicy { 0 => Earliest, 1 => Latest, 2 => At(positions as Truncated) });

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

fields!(CreateGroup { topic, group, settings, start });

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

fields!(JoinGroup { topic, group, settings, start, member, secret_hash });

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

// `codec` appends `subscribed_at`, if there is one, under a kind of its own.
fields!(ResumeMember { topic, group, member, secret_hash, subscribed_at as Omitted });

/// Ends a member's session because it left or timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndMember {
    /// The group.
    pub group: GroupId,
    pub member: MemberId,
    /// Whether it was lost (its leases end as `consumer_lost`) or left (`released`).
    pub lost: bool,
}

fields!(EndMember { group, member, lost });

/// Confirms that a member of an exclusive group has stopped using a revoked partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndRevocation {
    /// The group.
    pub group: GroupId,
    /// The owner.
    pub member: MemberId,
    /// The ownership, which also identifies the partition.
    pub ownership_epoch: u64,
}

fields!(EndRevocation { group, member, ownership_epoch });
