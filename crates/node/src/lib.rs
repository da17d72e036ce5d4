//! One shard on one node: joins the replica, the state machine and the storage. [`Node`] does no I/O itself; [`drive`] has
//! the steps by which a driver carries out what it asks of the disk.
//!
//! It knows nothing of sockets, clocks or threads. A driver feeds inputs (`handle_*`) with its clocks as arguments, then
//! takes outputs ([`Node::poll_output`]) until there are none:
//!
//! 1. [`NodeRecovery`] takes the journal's batches, one by one, and becomes a [`Node`];
//! 2. requests of connections ([`Request`]), queries ([`Query`]) and acts ([`AdminOperation`]) of operators come in; commands are collected in one
//!    open batch while the journal writes the one before;
//! 3. with other voters, what they say comes in ([`Node::handle_peer`]), and goes out ([`Output::SendPeer`]); what is asked of a node that
//!    does not lead goes to the one that does ([`Node::handle_forward`], [`Output::SendForward`]);
//! 4. [`Output`]s go out: journal writes, segment work, reads, answers, deliveries.
//!
//! Reading order: `node.rs` (the order of things), `admit.rs` (what a request becomes), `commit.rs` (what an applied batch
//! sets off), `office.rs` (what begins and ends with the leadership), `peers.rs` (how this node stands with the others), `catch_up` (a follower that the log does not bring up), `repair.rs` (bytes that have rotted here), `rejoin.rs` (a node whose journal has), `readmission.rs` (a node whose data is gone), `forward` (what another node answers), `resume.rs` (how a member goes on elsewhere), `duties` (what the leader proposes by itself), `request.rs`, `reply.rs` and `output.rs`.

mod admin;
mod api;
mod cluster;
mod consume;
mod dead_letters;
pub mod drive;
mod inspect;
mod node;
mod read;
mod recovery;
mod tasks;
mod write;

pub use api::config::{NodeConfig, Now, PEERS_MAX, Peer, PeersError};
pub use api::handles::Handles;
pub use api::options::Settings;
pub use api::output::{Delivery, Output, ReadJob, ReadResult, SegmentWork};
pub use api::refusal::settle_code;
pub use api::reply::{CreditGranted, Failure, QueryReply, QueryResponse, Reply, Response};
pub use api::request::{AdminOperation, DeadLetterOperation, Query, Request, Subscribe, Unsent};
pub use api::views;
pub use cluster::catch_up::{CatchUpDone, CatchUpWork};
pub use cluster::forward::codec::ForwardBytesError;
pub use cluster::forward::message::{ForwardBody, ForwardMessage, StreamId};
pub use cluster::peer_frame::{PeerFrame, PeerFrameError};
pub use cluster::peers::{PeerState, PeerView};
pub use dead_letters::copies::{Copied, CopyWork};
pub use inspect::Gauges;
pub use mortarmq_replica::{CatchUpBody, CatchUpMessage, PeerMessage, TransferError};
pub use mortarmq_shard::{DefaultKey, Defaults, SeekTarget};
pub use mortarmq_wire::{ErrorCode, Outcome};
pub use node::{Node, TICK_MS};
pub use recovery::{NodeError, NodeRecovery};
pub use tasks::disk_space::DiskState;
pub use write::fold::{Single, fold};
