//! A node's responses: one [`Reply`] per request, in request order, and one [`QueryReply`] per query.

use crate::views::QueueView;
use mortarmq_admin_api::{
    BalanceView, ChildrenView, ClusterView, DeadLetterCounts, DeadLetterProgress, DefaultsView, GroupView, GroupsView,
    LeaderView, Moved, Objection, StatsView, SummaryView, TopicView, TraceView,
};
use mortarmq_shard::{Published, SettleCode};
use mortarmq_types::{MemberId, Position, TopicIncarnation};
use mortarmq_wire::{ErrorCode, Outcome};
use serde::{Deserialize, Serialize};

use crate::api::backups::PinnedBackup;
use crate::api::numbered;
use crate::api::views::{DeadLettersView, MetadataView, PeekView, TopicsView};

/// The reply to one request.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The log position that the reply reflects.
    pub position: Position,
    /// The result of the request.
    pub result: Result<Response, Failure>,
}

/// The response to a successful request.
#[derive(Clone, Debug)]
pub enum Response {
    /// The response to [`crate::Request::Ping`].
    Pong,
    /// The topic was created, or already existed.
    Declared {
        /// The topic.
        topic: TopicIncarnation,
        /// Its name, with its exact spelling.
        name: String,
        /// Its partitions.
        partitions: u16,
        /// Whether it already existed, with the same settings.
        existed: bool,
    },
    /// The topic was deleted, or did not exist.
    Deleted {
        /// Whether it existed.
        existed: bool,
    },
    /// Topic metadata.
    Metadata(MetadataView),
    /// A message is stored.
    Published(Published),
    /// Several messages are stored.
    PublishedBatch(Vec<Published>),
    /// A group was joined.
    Subscribed {
        /// The handle that the edge chose.
        subscription: u16,
        /// The member.
        member: MemberId,
        /// The secret needed to resume the session.
        secret: u64,
        /// The group's membership and assignment epochs; 0 in a shared group.
        epochs: (u32, u32),
    },
    /// A credit window was changed.
    Credit(CreditGranted),
    /// Deliveries were settled: one code for each.
    Settled(Vec<SettleCode>),
    /// A session was kept alive or ended, or a notice was confirmed.
    Heartbeat,
}

/// A credit window after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CreditGranted {
    /// The window size in messages.
    pub window_messages: u16,
    /// The window size in bytes.
    pub window_bytes: u32,
    /// Messages held.
    pub held_messages: u16,
    /// Bytes held.
    pub held_bytes: u32,
    /// Increases with each change of the window.
    pub credit_epoch: u64,
}

/// A request that was rejected, or whose outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Failure {
    /// The registry's code.
    #[serde(with = "numbered")]
    pub code: ErrorCode,
    /// Whether the request had no effect or its outcome is unknown (P2).
    #[serde(with = "numbered")]
    pub outcome: Outcome,
    /// The cause and the remedy.
    pub message: String,
    /// The suggested delay before a retry; 0 for no hint.
    pub retry_after_ms: u32,
}

impl Failure {
    /// Creates a failure with the code's default outcome.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, outcome: code.outcome(), message: message.into(), retry_after_ms: 0 }
    }
}

/// The reply to one query.
#[derive(Clone, Debug)]
pub struct QueryReply {
    /// The log position that the reply reflects.
    pub position: Position,
    /// Whether the reply may be stale because no quorum was reachable. A stale reply has no ordering guarantee.
    pub is_stale: bool,
    /// The result of the query.
    pub result: Result<QueryResponse, Failure>,
}

/// The response to a successful query or admin operation.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum QueryResponse {
    /// For [`crate::Query::Stats`].
    Stats(StatsView),
    /// For [`crate::Query::Balance`].
    Balance(BalanceView),
    /// For [`crate::Query::Summary`].
    Summary(SummaryView),
    /// For [`crate::Query::Topics`].
    Topics(TopicsView),
    /// For [`crate::Query::Topic`].
    Topic(TopicView),
    /// For [`crate::Query::Groups`].
    Groups(GroupsView),
    /// For [`crate::Query::Children`].
    Children(ChildrenView),
    /// For [`crate::Query::Peek`].
    Peek(PeekView),
    /// For [`crate::Query::DeadLetters`].
    DeadLetters(DeadLettersView),
    /// For [`crate::Query::DeadLetterProgress`].
    DeadLetterProgress(DeadLetterProgress),
    /// For [`crate::Query::Trace`].
    Trace(TraceView),
    /// For [`crate::Query::Leader`] and [`crate::AdminOperation::Transfer`].
    Leader(LeaderView),
    /// For [`crate::Query::Nodes`], [`crate::AdminOperation::Readmit`] and [`crate::AdminOperation::Nodes`].
    #[serde(rename = "Members")]
    Nodes(ClusterView),
    /// For every [`crate::AdminOperation`] that seeks, purges or deletes a group, or detaches a child.
    Moved(Moved),
    /// For [`crate::AdminOperation::DeadLetters`].
    #[serde(rename = "Letters")]
    DeadLetterCounts(DeadLetterCounts),
    /// For [`crate::AdminOperation::ChangeGroup`]. [`crate::AdminOperation::ChangeTopic`] returns the topic.
    Group(GroupView),
    /// For the deletion of a topic and every change of a user.
    Done,
    /// For [`crate::Query::Defaults`] and [`crate::AdminOperation::ChangeDefaults`].
    Defaults(DefaultsView),
    /// For [`crate::Query::Queue`].
    Queue(QueueView),
    /// For [`crate::AdminOperation::Nodes`], if it is rejected or a dry run.
    Objections(Vec<Objection>),
    /// For [`crate::AdminOperation::BeginBackup`].
    Backup(PinnedBackup),
    /// For [`crate::BackupOperation::Read`].
    BackupPiece(bytes::Bytes),
}
