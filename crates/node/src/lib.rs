//! One shard on one node: joins Raft, the state machine and storage. [`Node`] is sans-I/O: no sockets, clocks or threads.
//!
//! A driver replays the journal through [`NodeRecovery`] to get a [`Node`]. It then passes each input and the current time to
//! a `handle_*` method, and calls [`Node::poll_output`] until it returns `None`. Start reading at `node/mod.rs` (the order of
//! processing), then follow a publish through `node/admission.rs`, `node/batch.rs` and `node/commit.rs`.
//!
//! Each module imports only those listed before it:
//!
//! - `envelope`: the record of a dead letter.
//! - `history`: the summaries of a job's ledger events, which the read pool builds.
//! - `search`: the read pool's part of a search, and the groups of errors.
//! - `api`: inputs ([`Request`], [`Query`], [`AdminOperation`]) and [`Output`]s (disk writes, reads, responses, deliveries).
//! - `base`: the configuration, the state machine, the Raft replica, the clock, the node's role and the output queue.
//! - `connections`: the order of responses, and subscriptions.
//! - `read`: caches of records and index entries, read-ahead, and Raft read indexes.
//! - `write`: group commit (one batch collects commands while the journal writes the previous one).
//! - `engine`: those four together, which the subsystems that follow borrow.
//! - `consume`: consumer sessions and their resumption, pulls, lease scheduling, and sending messages.
//! - `links`: copying a parent's messages into its children.
//! - `dead_letters`: redrives, purges, move tasks and the forwarder.
//! - `schedules`: publishing a message at each occurrence of a schedule.
//! - `waiting`: the reasons why a group delivers nothing.
//! - `tasks`: background tasks such as checkpoints, retention, and handling low disk space.
//! - `cluster`: peer messages, transfers of leadership, catch-up, repair, rebuilding from peers, membership.
//! - `admin`: queries and operations of the admin API, and backups.
//! - `moves`: the leaders' part in moving topics between shards.
//! - `calls`: routing to the leader, for single [`Call`]s and for the streams of connections.
//! - `host`: the [`Host`], through which a node reaches the shards that it has no replica of.
//! - `node`: [`Node`], which owns all subsystems and passes results between them.
//! - [`drive`]: the steps that a driver uses to execute the disk outputs.

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod admin;
mod api;
mod base;
mod calls;
mod cluster;
mod connections;
mod consume;
mod dead_letters;
pub mod drive;
mod engine;
mod envelope;
mod history;
mod host;
mod links;
mod moves;
mod node;
mod read;
mod schedules;
mod search;
mod tasks;
mod waiting;
mod write;

pub use api::announcement::Announcement;
pub use api::call_frame::{CallFrame, CallFrameError};
pub use api::catch_up::{CatchUpDone, CatchUpWork};
pub use api::config::{NODES_MAX, NodeConfig, Now, OVERLAP_BYTES, Peer, PeersError, TICK_MS};
pub use api::copies::{Copied, CopyWork};
pub use api::error::NodeError;
pub use api::output::{Output, ReadJob, ReadResult, SegmentWork, Spares, UnfinishedCall};
pub use api::peer_frame::{PeerFrame, PeerFrameError};
pub use api::reply::{CreditGranted, QueryReply, Reply, Response};
pub use api::views;
pub use base::disk::DiskState;
pub use base::fence::{ForeignPeer, NodeDisk, PeerFindings};
pub use calls::CallCounts;
pub use cluster::peers::{PeerState, PeerView};
pub use cluster::shards::REPLICAS_PER_NODE_MAX;
pub use history::{HistoryRead, StatusRead};
pub use host::{Host, HostOutput};
pub use mortarmq_calls::refusal::{blame_shard, failure, settle_code};
pub use mortarmq_calls::{
    AdminOperation, BackupId, BackupOperation, Call, CallReply, CallResponse, Candidate, CatalogChange,
    DeadLetterOperation, Delivery, Failure, GroupName, JobAddress, JobChange, JobResponse, JobSummary, NewShards,
    NodeChange, NodeEdit, PinnedBackup, Query, QueryResponse, QueueView, Receipt, Receive, Received, Settings,
    Settlement, ShardBackup, SizeRule, Worker,
};
pub use mortarmq_calls::{DeclareTask, DeclarerRights, NewDeclaration, ServedTask, WorkerHeartbeat};
pub use mortarmq_calls::{FamilyLoad, NewPlan};
pub use mortarmq_calls::{
    FromConnection, HostQuery, HostResponse, Needs, PEERS_MAX, SingleSettle, StreamEnd, ToConnection, fold,
};
pub use mortarmq_calls::{GroupSettles, Request, Source, StreamInput, Subscribe, Unsent};
pub use mortarmq_calls::{MemberAction, MemberRequest, MoveCall, NewQueue, QueueOperation, QueueStatus};
pub use mortarmq_calls::{Resume, ScheduleChange, ScheduleList, ScheduleSelection, ScheduleStatus};
pub use mortarmq_replica::{CatchUpBody, CatchUpMessage, Conflict, PeerMessage, TransferError};
pub use mortarmq_shard::{DefaultKey, Defaults, NodeAddresses, NodeTable, SeekTarget};
pub use mortarmq_wire::{ErrorCode, Outcome};
pub use node::Node;
pub use node::inspect::Gauges;
pub use node::recovery::NodeRecovery;
pub use search::{Scanned, SearchRead};
pub use waiting::{Diagnosis, Wait, WaitReason};
