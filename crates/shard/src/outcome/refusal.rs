//! The reasons for which apply rejects a command.

use crate::exchange::ExchangeError;
use crate::family::MoveError;
use crate::names::NameError;
use crate::state::links::{CHILDREN_MAX, LINK_DELAY_MAX_MS, RETENTION_MARGIN_MS};
use mortarmq_types::{GroupId, MemberId, Partition, ProducerSeq};

/// The reason that a command was rejected. Every rejection is final: nothing was stored (P2).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// No topic has this incarnation or name.
    #[error("the topic does not exist")]
    UnknownTopic,
    /// The topic has no such partition.
    #[error("the topic has no partition {requested}: it has {partitions}, numbered from 0")]
    UnknownPartition {
        /// The requested partition.
        requested: Partition,
        /// The topic's partition count.
        partitions: u16,
    },
    /// The group does not exist.
    #[error("the group does not exist")]
    UnknownGroup,
    /// The message was never enqueued for the group.
    #[error("the group has no job at this position")]
    UnknownJob,
    /// The topics are not linked.
    #[error("the topic is not a child of this parent")]
    UnknownLink,
    /// The command breaks a rule of links.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The command breaks a rule of exchanges.
    #[error(transparent)]
    Exchange(#[from] ExchangeError),
    /// The command breaks a rule of moves between shards.
    #[error(transparent)]
    Move(#[from] MoveError),
    /// The command breaks a rule of the placement table.
    #[error(transparent)]
    Placement(#[from] crate::placement::PlacementError),
    /// An earlier purge, seek or change of order is still in progress for the group.
    #[error("a purge, seek or change of order is still in progress for this group; nothing was changed")]
    RepositionInProgress,
    /// The member's session has ended.
    #[error("the subscription has ended")]
    UnknownMember,
    /// The holder of a take is 0 or the id of a member of the group, or its take can no longer be repeated.
    #[error("the request's holder id is not available; nothing was leased")]
    HolderInUse,
    /// An item of a transaction names no live lease, or one that an earlier item names.
    #[error("item {item} does not name a live lease in this group; nothing was acked or stored")]
    LeaseGone {
        /// The first such item, counted in deliveries from 0.
        item: usize,
        /// Whether every item names a delivery that was already acked, as a repeat of the transaction does.
        are_all_acked: bool,
        /// Whether each was acked by a transaction, if that is known.
        is_committed: Option<bool>,
    },
    /// The partition of a notice has since been revoked or has changed its owner.
    #[error("the notice is no longer current")]
    StaleNotice,
    /// A take names an exclusive group.
    #[error("the group is exclusive, so only its members on the wire protocol can receive from it")]
    ExclusiveGroup,
    /// The topic is reserved for one connection.
    #[error("the queue is exclusive to another connection; use another queue, or wait until that connection closes")]
    Locked {
        /// The group of the lock.
        group: GroupId,
        /// The member that holds it.
        member: MemberId,
    },
    /// A consumer cannot share a group with an existing one.
    #[error("the queue has a consumer, and either that or the new one needs exclusive use; stop that consumer first")]
    ConsumerConflict {
        /// The group.
        group: GroupId,
        /// Its oldest consumer.
        member: MemberId,
    },
    /// A deletion requires a queue without consumers.
    #[error("the queue is in use; stop its consumers first")]
    HasConsumers,
    /// A deletion requires a queue without ready messages.
    #[error("the queue is not empty; consume or purge its messages first")]
    NotEmpty,
    /// An exclusive group would get `single_active`.
    #[error("single_active needs a shared group: an exclusive one already has one consumer for each partition")]
    SingleActiveExclusive,
    /// The command belongs to an apply version that is not in force.
    #[error("this request needs apply_version {needed}, but the cluster is at version {active}")]
    ApplyVersion {
        /// The version that introduced the command.
        needed: u32,
        /// The version in force.
        active: u32,
    },
    /// A name breaks a rule.
    #[error("{0}")]
    Name(NameError),
    /// An existing topic's name differs only in case.
    #[error("the name differs only in letter case from the existing topic {existing:?}")]
    NameCase {
        /// The name that exists.
        existing: String,
    },
    /// The name is taken, and the command only creates.
    #[error("topic already exists")]
    TopicExists,
    /// A publish was validated against, or a schema is based on, a version that is not the current one.
    #[error("schema version conflict: the request is based on version {found}, but the topic is at version {current}")]
    SchemaVersion {
        /// The version that the command names.
        found: u32,
        /// The topic's version.
        current: u32,
    },
    /// A schema would exceed a limit.
    #[error("the schema would exceed the limit of {limit} {what}")]
    SchemaQuota {
        /// The resource that would exceed its limit.
        what: &'static str,
        limit: usize,
    },
    /// A profile is based on a version that is not the current one.
    #[error("another request changed the queue at the same time; nothing was changed")]
    ProfileVersion,
    /// A declaration is based on others than the topic's current ones.
    #[error("another worker declared the task at the same time; nothing was changed")]
    DeclarationsChanged,
    /// A declaration would add priorities while a key is paused.
    #[error("the topic gains its priorities once no key is paused; nothing was changed")]
    KeysPaused,
    /// A change of the node table is based on a version that is not the current one.
    #[error("another request changed the cluster's nodes at the same time; nothing was changed")]
    NodeTableVersion,
    /// The source of a move task already has one that is running.
    #[error("a move task is already running for this queue")]
    MoveTaskRunning,
    /// The move task does not exist or has ended.
    #[error("the move task is not running")]
    UnknownMoveTask,
    /// The topic has another owner than the command names.
    #[error("only the topic owner or an admin may modify this topic")]
    NotOwner,
    /// The catalog has no such user.
    #[error("user not found")]
    UnknownUser,
    /// The user's name is taken.
    #[error("user already exists")]
    UserExists,
    /// A command about a schedule is rejected.
    #[error(transparent)]
    Recurring(#[from] crate::recurring::RecurringError),
    /// The topic exists with different settings.
    #[error("the topic already exists with different settings: {}", differences.join("; "))]
    TopicMismatch {
        /// The settings that differ.
        differences: Vec<String>,
    },
    /// The group exists with different settings.
    #[error("the group already exists with different settings: {}", differences.join("; "))]
    GroupMismatch {
        /// The settings that differ.
        differences: Vec<String>,
    },
    /// A client tried to publish to a dead-letter topic, or to delete it.
    #[error(
        "a dead-letter topic cannot be published to or deleted: only the broker writes to it, and it is deleted with \
         its source topic"
    )]
    DeadLetterTopic,
    /// A nonzero `max_attempts` was requested on a dead-letter topic.
    #[error("max_attempts must be 0 on a dead-letter topic: its messages are never dead-lettered again")]
    DeadLetterAttempts,
    /// A setting that cannot be changed.
    #[error("{key} is fixed at creation; nothing was changed")]
    Fixed {
        /// The setting.
        key: &'static str,
    },
    /// The command breaks a rule of a queue's settings.
    #[error(transparent)]
    QueueSetting(#[from] crate::queue::QueueSettingError),
    /// The topic's queue has reached a limit on its ready messages, and rejects more.
    #[error(
        "the queue of topic {topic:?} is full ({key} = {limit}){}",
        group.as_ref().map_or_else(String::new, |group| format!(" in its group {group:?}"))
    )]
    QueueFull {
        topic: String,
        /// The group that is full, unless that is `default`.
        group: Option<String>,
        /// The setting.
        key: &'static str,
        /// Its value.
        limit: u64,
        /// Whether the command's messages alone exceed `max_ready_bytes`.
        is_oversized: bool,
    },
    /// Topics that an exchange routes a message to do not take it.
    #[error("{cause}; refused by {topics:?}")]
    Targets {
        /// The first reason.
        cause: Box<Refusal>,
        topics: Vec<String>,
    },
    /// The partition count would shrink.
    #[error("partitions cannot be reduced from {have} to {asked}; nothing was changed")]
    FewerPartitions {
        /// The current count.
        have: u64,
        /// The requested count.
        asked: u64,
    },
    /// New partitions would let messages overtake earlier ones of their keys.
    #[error(
        "{waiting} messages wait in key order for the group {group}, and later ones would overtake them in a new \
         partition; add partitions once they are settled"
    )]
    OrderedBacklog {
        /// The name of one such group.
        group: String,
        /// Its unsettled messages.
        waiting: u64,
    },
    /// A topic with priorities would not have one partition for each.
    #[error(
        "a topic with max_priority {max_priority} has one partition for each priority from 0, and cannot have {asked}; \
         leave out partitions"
    )]
    PriorityPartitions {
        /// The topic's highest priority.
        max_priority: u8,
        /// The requested count.
        asked: u64,
    },
    /// A topic with priorities would get an exclusive group.
    #[error("a topic with max_priority cannot have an exclusive group; use a shared one")]
    PriorityExclusive,
    /// A dead-letter topic's partition count would differ from its source's.
    #[error("the partition count of a dead-letter topic follows its source topic; nothing was changed")]
    DeadLetterPartitions,
    /// The `default` group of a dead-letter topic would be deleted or would expire.
    #[error("the group default of a dead-letter topic cannot be deleted or expire: purge it instead")]
    DeadLetterGroup,
    /// The value is larger than the topic accepts.
    #[error("the value has {found} bytes, but the topic's max_message_bytes is {limit}")]
    TooLarge {
        /// Bytes of the value.
        found: u32,
        /// The topic's `max_message_bytes`.
        limit: u64,
    },
    /// The producer skipped a sequence number.
    #[error("gap in the producer's sequence numbers: expected {expected}, found {found}")]
    SeqGap {
        /// The number that comes next.
        expected: ProducerSeq,
        /// The number given.
        found: ProducerSeq,
    },
    /// The sequence number is older than the deduplication window, or the producer is unknown.
    #[error("sequence number {found} is older than the deduplication window, or the producer is unknown")]
    SeqExpired {
        /// The number given.
        found: ProducerSeq,
    },
    /// The sequence number was already used for a different message.
    #[error(
        "sequence number {found} was already used for a different message: two producers share one id; nothing was \
         stored"
    )]
    SeqReused {
        /// The number given.
        found: ProducerSeq,
    },
    /// An idempotency key is repeated within its window, with another value or key.
    #[error("the idempotency key was already used for a different message, so nothing was stored; use another key")]
    KeyReused,
    /// Only one of producer id and sequence number is 0, or a batch's sequence numbers are not consecutive.
    #[error(
        "producer id and sequence number must both be 0 or both be nonzero, and a batch must have consecutive \
         sequence numbers"
    )]
    SeqInvalid,
    /// The shard's state is full, and the producer is new.
    #[error("the shard's state is full (state_entries_max = {limit}) and cannot track a new producer")]
    ProducerQuota {
        /// The limit, `state_entries_max`.
        limit: u64,
    },
    /// The partition has reached its limit of delayed messages.
    #[error("partition {partition} has reached its limit of delayed messages (max_delayed_per_partition = {limit})")]
    DelayedFull {
        partition: Partition,
        /// The limit, `max_delayed_per_partition`.
        limit: u64,
    },
    /// The shard's state is full, and the message is delayed.
    #[error("the shard's state is full (state_entries_max = {limit}) and cannot hold another delayed message")]
    DelayQuota {
        /// The limit, `state_entries_max`.
        limit: u64,
    },
    /// The shard's state is full, and the idempotency key is new.
    #[error("the shard's state is full (state_entries_max = {limit}) and cannot track a new idempotency key")]
    KeyQuota {
        /// The limit, `state_entries_max`.
        limit: u64,
    },
    /// The group has reached its limit of consumers.
    #[error("the group has reached its limit of {limit} consumers")]
    MemberLimit { limit: usize },
    /// Consumers have created as many groups as they may.
    #[error("a new group would exceed the limit of {limit} {what}")]
    GroupQuota {
        /// The resource that reached its limit.
        what: &'static str,
        limit: usize,
    },
    /// The shard has reached its limit of partitions, groups or users.
    #[error("the shard has reached its limit of {limit} {what}")]
    CatalogQuota {
        /// The resource that reached its limit.
        what: &'static str,
        limit: usize,
    },
}

/// The rule of links that a command breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// Parent and child are one topic.
    #[error("a topic cannot be its own child")]
    SameTopic,
    /// The delay is out of range.
    #[error("the delay must be at most {LINK_DELAY_MAX_MS} ms (one year), found {delay_ms}")]
    DelayTooLong {
        /// The requested delay.
        delay_ms: u64,
    },
    /// One of the topics holds dead letters.
    #[error("a dead-letter topic can be neither a parent nor a child")]
    DeadLetterTopic,
    /// The parent has a parent.
    #[error("the parent is itself a child, and a child cannot have children")]
    ParentIsChild,
    /// The child has children.
    #[error("the child has children of its own, and a parent cannot be a child")]
    ChildIsParent,
    /// The child is already attached.
    #[error("the child already has a parent: detach it first")]
    HasParent,
    /// The parent cannot take another child.
    #[error("the parent has reached its limit of {CHILDREN_MAX} children")]
    TooManyChildren,
    /// The child has schemas, and they are not its parent's.
    #[error("the child's schema history differs from the parent's: it must be the same, or empty")]
    SchemasDiffer,
    /// A schema change names a child.
    #[error("a child's schema follows its parent: change the parent's schema, or detach the child")]
    SchemaOfChild,
    /// The parent's retention would not outlast a delay.
    #[error(
        "the parent's retention_ms of {retention_ms} is too short for a child with a delay of {delay_ms} ms: it must be \
         at least {}, or 0", delay_ms + RETENTION_MARGIN_MS
    )]
    RetentionTooShort {
        /// The parent's retention.
        retention_ms: u64,
        /// The link's delay.
        delay_ms: u64,
    },
    /// A binding would lead to a topic that cannot take every message.
    #[error("a topic with a schema, a delayed child or a dead-letter topic cannot be bound: bind another topic")]
    Unbindable,
    /// A bound topic would become such a topic.
    #[error("a topic that is bound to an exchange cannot get a schema or become a delayed child: unbind it first")]
    Bound,
    /// A publish names a delay child.
    #[error("direct produce to a delayed child topic is not allowed")]
    PublishToDelayChild,
}
