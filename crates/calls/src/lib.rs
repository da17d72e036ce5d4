//! The [`Call`]s and [streams](StreamInput) that a node routes to the leader, their replies, and their encoding between peers ([`Item`]).
//!
//! The names of fields and variants are the peer protocol, both here and in the types of other crates that these contain. To rename
//! one, keep its encoded name with `#[serde(rename)]`. The golden bytes in `tests/golden` fail otherwise.

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod admin;
mod backups;
mod call;
mod connection;
mod delivery;
mod fold;
mod item;
mod jobs;
mod moves;
mod needs;
mod nodes;
mod numbered;
mod plans;
pub mod refusal;
mod reply;
mod request;
mod response;
mod resume;
mod schedules;
mod stream;
mod views;

pub use admin::{AdminOperation, CatalogChange, DeadLetterOperation, Query, Settings, TopicSelection};
pub use backups::{BackupId, BackupOperation, PinnedBackup, ShardBackup};
pub use call::{Call, CallReply, CallResponse, GroupName, Receipt, Receive, Received, Settlement, Worker};
pub use connection::{Answer, FromConnection, Question, StreamEnd, ToConnection};
pub use delivery::Delivery;
pub use fold::{SingleSettle, fold};
pub use item::{DecodeError, Item, ToFollower, ToLeader};
pub use jobs::{JobAddress, JobChange, JobResponse, JobSummary};
pub use moves::{MoveCall, MoveResponse};
pub use needs::{Needs, Scope, entries_of};
pub use nodes::{NewShards, NodeChange, NodeEdit, PEERS_MAX, SizeRule};
pub use plans::{FamilyLoad, NewPlan};
pub use reply::{Failure, QueryReply, QueryResponse};
pub use request::members::{MemberAction, MemberRequest, NewQueue, QueueOperation, QueueStatus};
pub use request::{GroupSettles, Request, Source, Subscribe, Unsent};
pub use response::{CreditGranted, MetadataView, Reply, Response, TopicMetadata};
pub use resume::Resume;
pub use schedules::{ScheduleChange, ScheduleList, ScheduleSelection, ScheduleStatus};
pub use stream::{StreamInput, StreamOutput};
pub use views::{DeadLetterView, DeadLettersView, PeekView, PeekedMessage, QueueView, TopicsView, exchange_view};
