//! Failures, and the responses to queries and admin operations.

use mortarmq_admin_api as api;
use mortarmq_types::Position;
use mortarmq_wire::{ErrorCode, Outcome, Subcode};
use serde::{Deserialize, Serialize};

use crate::refusal::unexpected_response;
use crate::{OrObjections, numbered, subcode};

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
    /// The exact cause, if a client treats it differently from the others of its code.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "subcode")]
    pub subcode: Option<Subcode>,
}

impl Failure {
    /// Creates a failure with the code's default outcome.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, outcome: code.outcome(), message: message.into(), retry_after_ms: 0, subcode: None }
    }

    /// Adds the exact cause.
    #[must_use]
    pub fn with_subcode(self, subcode: Subcode) -> Self {
        Self { subcode: Some(subcode), ..self }
    }

    /// Whether it comes from a change of leader or a missing majority.
    #[must_use]
    pub const fn lacks_leader(&self) -> bool {
        matches!(self.code, ErrorCode::ReadOnlyDegraded | ErrorCode::InSyncReplicasNotEnough | ErrorCode::QuorumLost)
    }

    /// Whether the cause is a state of the cluster that passes, and not the request. Every protocol reports such a failure in the way
    /// that makes its clients try again.
    #[must_use]
    pub const fn is_temporary(&self) -> bool {
        self.lacks_leader()
            || matches!(
                self.code,
                ErrorCode::Backpressure
                    | ErrorCode::RateLimited
                    | ErrorCode::SlowConsumer
                    | ErrorCode::StorageHighWatermark
                    | ErrorCode::UpgradeRequired
                    | ErrorCode::DivergentCommitted
            )
    }
}

/// The reply to one query.
#[derive(Clone, Debug)]
pub struct QueryReply<R = QueryResponse> {
    /// The log position that the reply reflects.
    pub position: Position,
    /// Whether the reply may be stale because no quorum was reachable. A stale reply has no ordering guarantee.
    pub is_stale: bool,
    /// The result of the query.
    pub result: Result<R, Failure>,
}

impl QueryReply {
    /// Converts the response to the type that the query's row declares.
    #[must_use]
    pub fn typed<R: FromResponse>(self) -> QueryReply<R> {
        QueryReply { position: self.position, is_stale: self.is_stale, result: self.result.and_then(R::from_response) }
    }
}

/// The type of a response in the tables of [`queries`](crate::queries) and [`operations`](crate::operations).
pub trait FromResponse: Sized {
    /// Takes the value out of its variant.
    ///
    /// # Errors
    /// `INTERNAL`, if the leader sent another variant.
    fn from_response(response: QueryResponse) -> Result<Self, Failure>;
}

/// Declares [`QueryResponse`], and the conversions from and to the type in each variant of the first list.
macro_rules! responses {
    (typed { $($(#[$meta:meta])* $name:ident($type:ty),)+ } other { $($other:tt)+ }) => {
        /// The response to a successful query or admin operation, as it travels. The row of each call says which one it gets.
        #[derive(Clone, Debug, Deserialize, Serialize)]
        pub enum QueryResponse {
            $($(#[$meta])* $name($type),)+
            $($other)+
        }

        $(impl From<$type> for QueryResponse {
            fn from(value: $type) -> Self {
                Self::$name(value)
            }
        })+

        $(impl FromResponse for $type {
            fn from_response(response: QueryResponse) -> Result<Self, Failure> {
                if let QueryResponse::$name(value) = response { Ok(value) } else { Err(unexpected_response()) }
            }
        })+
    };
}

responses! {
    typed {
        Stats(api::StatsView),
        Balance(api::BalanceView),
        Summary(api::SummaryView),
        Schedules(crate::ScheduleList),
        Exchanges(Vec<api::ExchangeView>),
        Topics(crate::TopicsView),
        Topic(api::TopicView),
        Groups(api::GroupsView),
        Group(api::GroupView),
        Children(api::ChildrenView),
        Peek(crate::PeekView),
        DeadLetters(crate::DeadLettersView),
        DeadLetterProgress(api::DeadLetterProgress),
        #[serde(rename = "Letters")]
        DeadLetterCounts(api::DeadLetterCounts),
        Trace(api::TraceView),
        Job(Box<crate::JobResponse>),
        Jobs(Vec<crate::JobSummary>),
        JobPositions(crate::JobPositions),
        Leader(api::LeaderView),
        #[serde(rename = "Members")]
        Nodes(api::ClusterView),
        #[serde(rename = "Moved")]
    Repositioned(api::Repositioned),
        Defaults(api::DefaultsView),
        Queue(crate::QueueView),
        QueueStatus(crate::QueueStatus),
        Backup(crate::PinnedBackup),
        BackupPiece(bytes::Bytes),
        Metadata(crate::MetadataView),
        Shards(api::ShardsView),
        Overview(Box<mortarmq_shard::overview::Changes>),
        Move(crate::MoveResponse),
        TopicMove(api::TopicMoveView),
        Loads(Vec<crate::FamilyLoad>),
        Family(Vec<String>),
        Plan(api::PlanSteps),
        Demand(api::DemandView),
        Keys(api::KeysView),
        Findings(api::FindingsView),
        Heartbeat(crate::HeartbeatReply),
        Declared(crate::Declared),
        Saved(crate::SavedValues),
        Tasks(api::TasksView),
        Workers(Vec<crate::WorkerPart>),
        TaskFindings(crate::TaskFindings),
        WaitingParents(Vec<crate::WaitingParent>),
        OpenCancels(Vec<crate::OpenCancel>),
        Signals(crate::JobSignals),
        Events(crate::JobEvents),
        Search(Box<crate::SearchStep>),
    }
    other {
        /// The operation has no result to describe.
        Done,
        /// The reasons why an operation on the cluster's layout changed nothing.
        Objections(Vec<api::Objection>),
        /// For [`crate::CatalogChange::CreateGroup`], unless the group existed.
        NewGroup(api::GroupView),
        /// For [`crate::ScheduleChange::Set`]: the schedule after the change, and whether it existed before.
        ScheduleSet { status: crate::ScheduleStatus, existed: bool },
        /// For [`crate::CatalogChange::Exchange`]: whether the exchange or binding existed before.
        ExchangeChanged { existed: bool },
        /// The topic has left the shard since the call arrived. The caller gets [`crate::CallResponse::Moved`] instead.
        Misrouted,
    }
}

impl FromResponse for QueryResponse {
    fn from_response(response: QueryResponse) -> Result<Self, Failure> {
        Ok(response)
    }
}

impl FromResponse for () {
    fn from_response(response: QueryResponse) -> Result<Self, Failure> {
        if let QueryResponse::Done = response { Ok(()) } else { Err(unexpected_response()) }
    }
}

impl<T: FromResponse> FromResponse for OrObjections<T> {
    fn from_response(response: QueryResponse) -> Result<Self, Failure> {
        match response {
            QueryResponse::Objections(reasons) => Ok(Err(reasons)),
            other => T::from_response(other).map(Ok),
        }
    }
}
