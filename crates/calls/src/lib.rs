//! The [`Call`]s and [streams](StreamInput) that a node routes to the leader, their replies, and their encoding between peers ([`Item`]).
//!
//! The names of fields and variants are the peer protocol, both here and in the types of other crates that these contain. To rename
//! one, keep its encoded name with `#[serde(rename)]`. The golden bytes in `tests/golden` fail otherwise.

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod admin;
mod call;
mod connection;
mod delivery;
mod fold;
mod item;
mod needs;
mod numbered;
pub mod refusal;
mod reply;
mod request;
mod response;
mod resume;
mod stream;
mod subcode;

pub use admin::backups::{BackupId, BackupOperation, PinnedBackup, ShardBackup};
pub use admin::catalog::{CatalogChange, Settings};
pub use admin::declarations::{
    DeclareTask, Declared, DeclarerRights, HEARTBEAT_INTERVAL_MS, HeartbeatReply, NewDeclaration, ServedTask,
    WorkerHeartbeat,
};
pub use admin::events::{EventId, JobEvent, JobEvents, JobSignals, SignalsClosed, StoredSignal};
pub use admin::jobs::{
    JobAddress, JobChange, JobFilter, JobPositions, JobResponse, JobSummary, OpenCancel, SavedTotals, SavedValues,
};
pub use admin::moves::{MoveCall, MoveResponse};
pub use admin::nodes::{NewShards, NodeChange, NodeEdit, PEERS_MAX, SizeRule};
pub use admin::operations::{self, AdminOperation, DeadLetterOperation, Operation, OrObjections};
pub use admin::plans::{FamilyLoad, NewPlan};
pub use admin::queries::{self, Audience, Query, TopicSelection, TypedQuery};
pub use admin::schedules::{ScheduleChange, ScheduleList, ScheduleSelection, ScheduleStatus};
pub use admin::search::{Search, SearchCursor, SearchGoal, SearchMatch, SearchScope, SearchStart, SearchStep};
pub use admin::tasks::{Stall, TaskFindings, TaskSelection, TaskWalk, WaitingParent, WorkerPart};
pub use admin::views::{
    DeadLetterView, DeadLettersView, PeekView, PeekedMessage, QueueView, TopicsView, exchange_view, remove_error_texts,
};
pub use call::{
    Call, CallReply, CallResponse, Candidate, GroupName, JobDetails, Receipt, Receive, Received, Settlement, Worker,
};
pub use connection::{FromConnection, HostQuery, HostResponse, StreamEnd, ToConnection};
pub use delivery::Delivery;
pub use fold::{SingleSettle, fold};
pub use item::{DecodeError, Item, ToFollower, ToLeader};
pub use mortarmq_wire::{ErrorCode, Outcome, Subcode};
pub use needs::{Needs, Scope, entries_of};
pub use reply::{Failure, FromResponse, QueryReply, QueryResponse};
pub use request::members::{MemberAction, MemberRequest, NewQueue, QueueOperation, QueueStatus, member_text};
pub use request::{GroupSettles, Request, Source, Subscribe, Unsent};
pub use response::{CreditGranted, MetadataView, Reply, Response, TopicMetadata};
pub use resume::Resume;
pub use stream::{StreamInput, StreamOutput};
