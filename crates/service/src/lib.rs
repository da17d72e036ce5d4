//! The queue service: publish, receive, settle, queries and admin operations, independent of any protocol.
//!
//! A protocol adapter, such as the HTTP API, only translates requests and responses. This crate authenticates callers, checks
//! grants, ownership, per-identity limits and schemas, and turns each request into a [`mortarmq_calls::Call`], which the node routes
//! to the leader. A protocol with connections uses a [`Pipeline`] instead, under the same rules.
//!
//! Start with [`Queue`] in `queue.rs`. Its operations are in `messages`, `transactions`, `jobs`, `admin`, `topics`, `profiles`, `links`,
//! `exchanges` and `users`. `access::ownership` decides who may manage a topic.

pub mod access;
mod admin;
mod backend;
mod backups;
pub mod connection;
pub mod contents;
mod declarations;
mod exchanges;
mod findings;
mod jobs;
mod limits;
mod links;
mod messages;
pub mod pipeline;
mod profiles;
mod queue;
mod replies;
mod schedules;
mod schemas;
mod shards;
mod tasks;
mod topics;
mod transactions;
mod users;
mod warnings;
mod work;

pub use access::login::{Caller, Credentials};
pub use backend::{Backend, Responder};
pub use backups::BackupScope;
pub use contents::Contents;
pub use declarations::{AppDeclaration, AppDeclared, Phase, TaskDeclaration};
pub use exchanges::{
    CreatedExchange, DefinedExchange, Page, RouteEntry, VisibleExchanges, check_binding, check_exchange,
};
pub use jobs::{
    Among, JOBS_AT_ONCE, JobCursor, JobList, JobSearch, JobSelection, ListedJob, Postponed, Progress, RunningJob,
    SearchPosition, Searched, SignalOutcome, TaskChoice, TaskJobSelection, TaskJobs, TreeCancel, Wake,
};
pub use limits::{Limits, Permit};
pub use links::Parent;
pub use messages::{Message, Messages, Publish, Receive, Stored, Visibility, check_delay, random_id};
pub use mortarmq_schema as schema;
pub use pipeline::Pipeline;
pub use profiles::QueueEdit;
pub use queue::Queue;
pub use replies::resolve_reply_address;
pub use tasks::{Window, WorkerSelection};
pub use topics::{NewTopic, TopicChange};
pub use transactions::{Acks, Transacted};
pub use warnings::{attempts_warning, backoff_warning, fairness_warning};
pub use work::{LeaseChange, Offer, OfferedTopic, Work, WorkDone};
