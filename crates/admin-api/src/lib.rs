//! Request and response bodies of the admin API, shared by the node, the router, the command line and torture.
//!
//! Field names and their JSON form are released (docs/reference/http-api.md): add fields, and never rename
//! or remove one. Give a new response field `#[serde(default)]`, so that a node can still read a leader of the
//! previous release. Remove that default a release later.

#![warn(missing_docs)]

mod backups;
mod balance;
mod broker;
mod cluster;
mod connections;
mod envelope;
mod exchanges;
mod findings;
mod groups;
mod job_state;
mod jobs;
mod links;
mod message_id;
mod messages;
mod notices;
mod plans;
mod retries;
mod schedules;
mod schemas;
mod search;
mod shards;
mod sqs;
mod stats;
mod summary;
mod tasks;
mod topics;
mod trace;
mod unique_keys;
mod upgrade;
mod users;
mod waiting;
mod workers;

pub use backups::{BackupView, ShardBackupView};
pub use balance::{BalanceView, PathBalance, TopicWithoutGroup};
pub use broker::{
    BrokerStatus, CLUSTER_ID_HEADER, CertificateStatus, LinkStatus, NodeHealth, PeerStatus, Ready, Replication, Role,
};
pub use cluster::{
    AddressRequest, ClusterView, LeaderView, ListedNode, MembersRequest, NewNode, NodeList, NodeView, Objection,
    PendingChange, PendingReadmission, ReadmitRequest, TransferRequest,
};
pub use connections::{ChannelView, ConnectionPage, ConnectionView, ConsumerView};
pub use envelope::{Committed, ErrorBody, SUBCODE_HEADER, Staleness};
pub use exchanges::{
    Binding, BindingPage, ExchangeBalance, ExchangeCounters, ExchangePage, ExchangeRequest, ExchangeType, ExchangeView,
    HeaderMatch, IncomingBinding, IncomingBindingPage, MatchMode, Routed,
};
pub use findings::{Finding, FindingKind, FindingsView};
pub use groups::{
    AssignmentView, DemandView, Dropped, GroupView, GroupsView, KeyView, KeysView, MemberView, OwnerView, PurgeRequest,
    Repositioned, SeekRequest, WorkerName, WorkerView, group_command, group_set_command, topic_argument,
};
pub use job_state::JobState;
pub use jobs::{CanceledChildren, JobChanged, JobChanges, JobPage, JobView, ListedJob, Successor};
pub use links::{AttachRequest, ChildView, ChildrenView, DROPPED_HEADER, LinkBalance, link_name};
pub use message_id::{MessageId, UuidText};
pub use messages::{
    DeadJob, DeadLetter, DeadLetterAction, DeadLetterCounts, DeadLetterInfo, DeadLetterPage, DeadLetterProgress,
    DeadLetterRequest, DeadLetterRun, Header, Message, MessagePage, Origin,
};
pub use notices::{Notice, NoticeLevel};
pub use plans::{LargeFamily, PlanSteps, PlanView, RebalanceRequest, StepView};
pub use retries::total_backoff_ms;
pub use schedules::{ScheduleMessage, SchedulePage, ScheduleStats, ScheduleView};
pub use schemas::{JsonText, SchemaHistory, SchemaVersion};
pub use search::{ErrorGroup, ErrorText, JobCount, JobCriteria, Skipped, TAGS_HEADER, parse_tags};
pub use shards::{
    AddShardsRequest, MovePhase, MoveReplicaRequest, MoveTopicRequest, RecoverShardRequest, ShardPosition, ShardView,
    ShardsView, TopicMoveView,
};
pub use sqs::{SqsConfig, SqsView};
pub use stats::{
    ForwardingStats, GroupPartitionStats, GroupStats, PartitionStats, RetentionHold, StatsView, TopicStats,
};
pub use summary::{StalledGroup, SummaryView, TopicActivity, TopicOrder, TopicRow, TopicTotals, is_zero};
pub use tasks::{
    CommonError, Durations, HistoryPoint, JobCounts, TaskActivity, TaskHistory, TaskMetrics, TaskOrder, TaskSchedule,
    TaskView, TasksView,
};
pub use topics::{DefaultsView, TopicPage, TopicPartitionView, TopicSummary, TopicView};
pub use trace::{MessageLocation, TraceEvent, TraceStanding, TraceView};
pub use unique_keys::UniqueKeys;
pub use upgrade::release_numbers;
pub use users::{Action, Grant, GrantsRequest, Identity, PasswordRequest, UserRequest, UserView};
pub use waiting::WaitView;
pub use workers::{RunningJob, TaskWorker, WorkersView};
