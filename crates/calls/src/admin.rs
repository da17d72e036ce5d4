//! The queries and operations of administrators.

use mortarmq_shard::command::PlacementCommand;
use std::collections::BTreeSet;

use mortarmq_admin_api::{DeadLetterAction, TopicOrder};
use mortarmq_shard::command::ExchangeCommand;
use mortarmq_shard::family::Key;
use mortarmq_shard::placement::NewMove;
use mortarmq_shard::{ChangeUser, EndMove, NewLink, NextSchema, Profile, SeekTarget, StartMove};
use mortarmq_types::{MoveId, NodeId, Partition, Seq, ShardId, TopicIncarnation, WallTime};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{BackupId, BackupOperation, JobAddress, JobChange, NodeChange};

/// An operator's query. The response is based on a read index of the current epoch.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Query {
    /// Counters of all topics, or of one.
    Stats { topic: Option<String> },
    /// The balance of all groups, or of one topic's groups.
    Balance { topic: Option<String> },
    /// Totals over the selected topics, and one page of them.
    Summary(TopicSelection),
    /// A page of schedules. Needs apply version 3.
    Schedules(crate::ScheduleSelection),
    /// Exchanges with their counters. Needs apply version 3.
    Exchanges {
        /// Their names. Those that do not exist are left out.
        names: Vec<String>,
    },
    /// All topics.
    Topics,
    /// One topic with its settings and partitions.
    Topic {
        /// The topic's name.
        name: String,
    },
    /// The groups of one topic.
    Groups { topic: String },
    /// The children of one topic.
    Children { topic: String },
    /// Messages, without leasing any.
    Peek {
        topic: String,
        partition: Partition,
        /// The first sequence wanted.
        from: Seq,
        /// Maximum number of messages.
        max: u32,
    },
    /// Dead letters of a topic, without leasing any.
    DeadLetters {
        /// The name of the source topic.
        topic: String,
        partition: Partition,
        /// The first sequence wanted, in the dead-letter topic.
        from: Seq,
        /// Maximum number of dead letters.
        max: u32,
    },
    /// The progress of a topic's redrive or purge of dead letters.
    DeadLetterProgress {
        /// The name of the source topic.
        topic: String,
    },
    /// The history of one message.
    Trace {
        topic: String,
        partition: Partition,
        /// The message.
        seq: Seq,
    },
    /// The status of one job. Needs apply version 3.
    Job(JobAddress),
    /// The states of consecutive jobs. Needs apply version 3.
    Jobs {
        /// The first of them.
        first: JobAddress,
        /// Their number, which is capped as in a peek.
        count: u32,
    },
    /// The cluster's default settings.
    Defaults,
    /// The current leader. Any node that knows it responds; a follower reports the last leader that it heard from.
    Leader,
    /// The nodes of the cluster and their status.
    #[serde(rename = "Members")]
    Nodes,
    /// A topic's queue with its profile, counts and move tasks.
    Queue { topic: String },
    /// Topics as a pipeline looks them up. Needs apply version 3.
    Metadata {
        /// Their names; empty for all topics.
        names: Vec<String>,
    },
    /// The shards. Needs apply version 3.
    Shards,
    /// The changes of a shard's overview, for a node that mirrors it. Needs apply version 3.
    Overview {
        /// The version that the node has; 0 for none.
        since: u64,
        /// Whether to respond only once there is a later one.
        waits: bool,
    },
    /// The size of a family, for a host that is about to tie it. Needs apply version 3.
    FamilySize(Key),
    /// The ties that may lead to another shard, for the controller. Needs apply version 3.
    LooseTies,
    /// The size and traffic of every family. Needs apply version 3.
    Loads,
    /// The topics in the family of the one with this name. Needs apply version 3.
    Family(String),
}

impl Query {
    /// The name of the queried topic, if any.
    #[must_use]
    pub fn topic(&self) -> Option<&str> {
        match self {
            Self::Stats { topic: name } | Self::Balance { topic: name } => name.as_deref(),
            Self::Schedules(selection) => selection.topic.as_deref(),
            Self::Job(job) | Self::Jobs { first: job, .. } => Some(&job.topic),
            Self::Topic { name }
            | Self::Family(name)
            | Self::Groups { topic: name }
            | Self::Children { topic: name }
            | Self::Queue { topic: name }
            | Self::Peek { topic: name, .. }
            | Self::DeadLetters { topic: name, .. }
            | Self::DeadLetterProgress { topic: name }
            | Self::Trace { topic: name, .. } => Some(name),
            Self::Metadata { .. }
            | Self::Shards
            | Self::FamilySize(_)
            | Self::LooseTies
            | Self::Loads
            | Self::Overview { .. }
            | Self::Summary(_)
            | Self::Topics
            | Self::Exchanges { .. }
            | Self::Leader
            | Self::Nodes
            | Self::Defaults => None,
        }
    }
}

/// A change requested by an operator. The response is sent once it is applied.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum AdminOperation {
    /// Drops the unsettled messages of one or all of a topic's groups.
    Purge {
        topic: String,
        /// The group's name; `None` for all groups.
        group: Option<String>,
    },
    /// Moves a group to another position.
    Seek {
        topic: String,
        group: String,
        /// The target position.
        to: SeekTarget,
    },
    /// Moves a group to the first messages published at or after a time.
    SeekTime {
        topic: String,
        group: String,
        /// The time, by the leader's wall clock.
        time: WallTime,
    },
    /// Deletes a group and drops its unsettled messages.
    DeleteGroup { topic: String, group: String },
    /// Redrives or purges dead letters. The response is sent once all are processed, however long that takes.
    DeadLetters(DeadLetterOperation),
    /// Cancels or reschedules one job. Needs apply version 3.
    Job(JobChange),
    /// Changes a topic's settings or adds partitions.
    ChangeTopic {
        topic: String,
        /// Settings and their values, as in the options of a DECLARE.
        settings: Settings,
    },
    /// Changes a group's settings.
    ChangeGroup {
        topic: String,
        group: String,
        /// Settings and their values, as in the options of a SUB.
        settings: Settings,
    },
    /// Pauses or resumes a group. Needs apply version 3.
    SetPaused {
        topic: String,
        group: String,
        /// Whether the group is paused afterward.
        is_paused: bool,
    },
    /// Deletes a topic, with its groups and dead letters.
    DeleteTopic {
        /// The topic's name.
        name: String,
    },
    /// Changes the cluster's default settings.
    ChangeDefaults {
        /// Keys and their values.
        values: Settings,
    },
    /// Changes the catalog. Needs apply version 2.
    Catalog(CatalogChange),
    /// Transfers leadership. The response is sent once the transferee is the leader or the transfer has failed.
    Transfer {
        /// The transferee.
        to: NodeId,
    },
    /// Readmits a node that lost its data, under the incarnation that it requested. The response is sent once it is admitted
    /// as a learner. It is promoted when it has caught up.
    Readmit { node: NodeId },
    /// Changes the node table. The response is sent once the table is applied; the membership follows it later.
    Nodes(NodeChange),
    /// Starts a backup. The response is sent once its checkpoint is written and pinned.
    BeginBackup,
    /// Reads from a backup or ends it.
    Backup(BackupId, BackupOperation),
    /// Backs up a shard other than 0. Needs apply version 3.
    ShardBackup(ShardId, crate::ShardBackup),
    /// Adds shards. The response is sent once the placement table has them. Needs apply version 3.
    AddShards(crate::NewShards),
    /// Replaces a replica of a shard other than 0. The response is sent once the placement table says so. Needs apply version 3.
    MoveReplica {
        shard: ShardId,
        /// The node that has the replica.
        from: NodeId,
        /// The node that is to have it.
        to: NodeId,
    },
    /// Abandons the replicas of a leaderless shard other than 0. The response is as for [`Self::MoveReplica`]. Needs apply version 3.
    RecoverShard {
        shard: ShardId,
        /// The node on which it is to be restored.
        node: NodeId,
    },
    /// As [`Self::Transfer`], in any shard. Needs apply version 3.
    TransferShard {
        shard: ShardId,
        /// The transferee.
        to: NodeId,
    },
    /// Commits a command of a node's host. Needs apply version 3.
    Placement(PlacementCommand),
    /// Starts a move. The response lists the objections, or else the move once the placement table has it. Needs apply version 3.
    MoveTopic(NewMove),
    /// Aborts a move, unless it is done. The response is as for [`Self::MoveTopic`]. Needs apply version 3.
    CancelMove(MoveId),
    /// Starts a rebalance or the removal of a shard. The response lists the objections, or else the steps. Needs apply version 3.
    StartPlan(crate::NewPlan),
    /// Stops the running one. The response is as for [`Self::StartPlan`]. Needs apply version 3.
    StopPlan,
    /// Takes a step of a move for a node's host. Needs apply version 3.
    Move(MoveId, crate::MoveCall),
}

impl AdminOperation {
    /// The name of the affected topic, if any.
    #[must_use]
    pub fn topic(&self) -> Option<&str> {
        match self {
            Self::Purge { topic, .. }
            | Self::Seek { topic, .. }
            | Self::SeekTime { topic, .. }
            | Self::DeleteGroup { topic, .. }
            | Self::ChangeTopic { topic, .. }
            | Self::ChangeGroup { topic, .. }
            | Self::SetPaused { topic, .. }
            | Self::DeleteTopic { name: topic }
            | Self::DeadLetters(DeadLetterOperation { topic, .. }) => Some(topic),
            Self::Job(change) => Some(&change.job.topic),
            Self::Catalog(_)
            | Self::ChangeDefaults { .. }
            | Self::Transfer { .. }
            | Self::Readmit { .. }
            | Self::Nodes(_)
            | Self::AddShards(_)
            | Self::MoveReplica { .. }
            | Self::RecoverShard { .. }
            | Self::TransferShard { .. }
            | Self::Placement(_)
            | Self::MoveTopic(_)
            | Self::CancelMove(_)
            | Self::StartPlan(_)
            | Self::StopPlan
            | Self::Move(..)
            | Self::BeginBackup
            | Self::ShardBackup(..)
            | Self::Backup(..) => None,
        }
    }
}

/// A change of topics, groups, links, move tasks or users. It names a topic by incarnation, because the caller was authorized for that one.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum CatalogChange {
    /// Creates a topic with its queue, the group `default`.
    CreateTopic {
        /// The topic's name, which must be free.
        name: String,
        /// Topic settings. Group settings among them also apply to the queue.
        settings: Settings,
        /// Settings of the queue alone.
        queue: Settings,
        /// Whether to leave the queue to its first consumer. Needs apply version 3.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        omits_queue: bool,
        /// Whether it is to receive routes, and should therefore start where new exchanges do.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_routed: bool,
        /// The name of the creator, if credentials are required.
        owner: Option<String>,
        /// The first schema, already compiled successfully.
        schema: Option<String>,
        /// The link that makes it a child.
        link: Option<NewLink>,
        profile: Option<Box<Profile>>,
    },
    /// Changes a topic's settings, its queue, its schema and its profile atomically.
    ChangeTopic {
        topic: TopicIncarnation,
        /// Topic settings.
        settings: Settings,
        /// Settings of the queue.
        queue: Settings,
        /// The next schema, already found to be compatible.
        schema: Option<NextSchema>,
        /// The next profile.
        profile: Option<Box<Profile>>,
    },
    /// Deletes a topic.
    DeleteTopic {
        topic: TopicIncarnation,
        /// Its name, for the error if it is gone.
        name: String,
    },
    /// Uses a queue that may be locked. A purge or deletion counts the ready messages as dropped. Needs apply version 3.
    Queue {
        /// The secret of the connection, as in a [`crate::MemberRequest`].
        secret: u64,
        operation: crate::QueueOperation,
    },
    /// Transfers a topic. Needs apply version 3.
    SetOwner {
        topic: TopicIncarnation,
        /// The name of a user or token; empty for none.
        owner: String,
    },
    /// Creates a group, or checks that it has the given settings. Needs apply version 3.
    CreateGroup {
        topic: TopicIncarnation,
        group: String,
        /// Its settings and `start`, as in the options of a SUB.
        options: Settings,
    },
    /// Links a child to a parent. The response describes the parent.
    Attach {
        child: TopicIncarnation,
        /// The parent and the terms.
        link: NewLink,
    },
    /// Ends a link. The response counts the messages that were not copied yet as dropped.
    Detach { parent: TopicIncarnation, child: TopicIncarnation },
    /// Creates or deletes an exchange or a binding. Needs apply version 3.
    Exchange(Box<ExchangeCommand>),
    /// Creates, changes or deletes a user.
    User(ChangeUser),
    /// Changes a schedule. Needs apply version 3.
    Schedule {
        topic: TopicIncarnation,
        /// The schedule's name.
        name: String,
        change: crate::ScheduleChange,
    },
    /// Starts a move task. Its id is the commit index of the response.
    StartMove(StartMove),
    /// Ends a move task. The response counts the messages that it moved as dropped.
    EndMove(EndMove),
}

/// A selection of dead letters, and the action to take on them.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct DeadLetterOperation {
    /// The name of the source topic.
    pub topic: String,
    /// The action to take.
    pub action: DeadLetterAction,
    /// Their partition; `None` for all partitions.
    pub partition: Option<Partition>,
    /// Their sequences; empty for all unsettled dead letters.
    pub sequences: Vec<Seq>,
    /// Only dead letters with this reason, as it is named in their envelope.
    pub reason: Option<String>,
    /// Maximum number of dead letters.
    pub limit: Option<u64>,
    /// Maximum number per second; never 0.
    pub rate: Option<u32>,
    /// The longest wait for capacity in a group, in milliseconds; `None` for no limit.
    pub wait_ms: Option<u64>,
    /// Whether to only count them.
    pub dry_run: bool,
}

/// The topics that a summary covers, and the page that it lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct TopicSelection {
    /// The topics that the caller may see; `None` for all.
    pub visible: Option<BTreeSet<TopicIncarnation>>,
    /// Text that a name must contain, in any case.
    pub search: String,
    /// The order of the list.
    pub order: TopicOrder,
    /// The number of topics before the page.
    pub offset: usize,
    /// The most topics on the page.
    pub limit: usize,
}

/// Unvalidated settings. The node checks the keys and ranges.
pub type Settings = Map<String, Value>;
