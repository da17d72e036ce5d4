//! Failures, and the responses to queries and admin operations.

use mortarmq_admin_api::{
    BalanceView, ChildrenView, ClusterView, DeadLetterCounts, DeadLetterProgress, DefaultsView, ExchangeView,
    GroupView, GroupsView, LeaderView, Moved, Objection, StatsView, SummaryView, TopicView, TraceView,
};
use mortarmq_types::Position;
use mortarmq_wire::{ErrorCode, Outcome};
use serde::{Deserialize, Serialize};

use crate::{DeadLettersView, JobResponse, JobSummary, PeekView, PinnedBackup, QueueView, TopicsView, numbered};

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
    /// For [`crate::Query::Schedules`].
    Schedules(crate::ScheduleList),
    /// For [`crate::ScheduleChange::Set`].
    ScheduleSet {
        /// The schedule after the change.
        status: crate::ScheduleStatus,
        /// Whether it existed before.
        existed: bool,
    },
    /// For [`crate::Query::Exchanges`].
    Exchanges(Vec<ExchangeView>),
    /// For [`crate::CatalogChange::Exchange`].
    ExchangeChanged {
        /// Whether the exchange or binding existed before.
        existed: bool,
    },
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
    /// For [`crate::Query::Job`] and [`crate::AdminOperation::Job`].
    Job(Box<JobResponse>),
    /// For [`crate::Query::Jobs`].
    Jobs(Vec<JobSummary>),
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
    /// For [`crate::CatalogChange::CreateGroup`], unless the group existed.
    NewGroup(GroupView),
    /// For the deletion of a topic and every change of a user.
    Done,
    /// For [`crate::Query::Defaults`] and [`crate::AdminOperation::ChangeDefaults`].
    Defaults(DefaultsView),
    /// For [`crate::Query::Queue`].
    Queue(QueueView),
    /// For [`crate::QueueOperation::Status`].
    QueueStatus(crate::QueueStatus),
    /// For [`crate::AdminOperation::Nodes`], if it is rejected or a dry run.
    Objections(Vec<Objection>),
    /// For [`crate::AdminOperation::BeginBackup`].
    Backup(PinnedBackup),
    /// For [`crate::BackupOperation::Read`].
    BackupPiece(bytes::Bytes),
    /// For [`crate::Query::Metadata`].
    Metadata(crate::MetadataView),
    /// For [`crate::Query::Shards`] and [`crate::AdminOperation::AddShards`].
    Shards(mortarmq_admin_api::ShardsView),
    /// For [`crate::Query::Overview`].
    Overview(Box<mortarmq_shard::overview::Changes>),
    /// For [`crate::AdminOperation::Move`], [`crate::Query::FamilySize`] and [`crate::Query::LooseTies`].
    Move(crate::MoveResponse),
    /// For [`crate::AdminOperation::MoveTopic`] and [`crate::AdminOperation::CancelMove`].
    TopicMove(mortarmq_admin_api::TopicMoveView),
    /// For [`crate::Query::Loads`].
    Loads(Vec<crate::FamilyLoad>),
    /// For [`crate::Query::Family`].
    Family(Vec<String>),
    /// For [`crate::AdminOperation::StartPlan`] and [`crate::AdminOperation::StopPlan`].
    Plan(mortarmq_admin_api::PlanSteps),
    /// The topic has left the shard since the call arrived. The caller gets [`crate::CallResponse::Moved`] instead.
    Misrouted,
}
