//! Sans-I/O Raft driver for one shard: no I/O, clock or randomness.
//!
//! The crate turns ticks, peer messages, proposals and disk completions into appends, sends and committed bytes. Payloads are
//! opaque; it knows nothing of topics, files or sockets. Consensus comes from the `raft` library. This crate wraps it to enforce
//! what must be durable before a message is sent, the order of those steps, and identical outputs for identical inputs.
//!
//! A driver calls [`Replica::recover_begin`], feeds every journal batch to [`Recovery::handle_batch`], applies what that returns,
//! and takes the [`Replica`] from [`Recovery::finish`]. From then on it calls the `handle_*` inputs and [`Replica::propose`],
//! followed by [`Replica::poll_output`] until that returns `None`.
//!
//! Read [`output`] first, then [`replica`] (the main loop), `ready_queue` (persist before sending), `promise` (durable claims in
//! messages), [`recovery`], `entry` and `log_tail` (the log), `reads` (read index), `slow_disk` (a leader whose disk hangs),
//! `election` (deterministic timeouts), [`membership`] (voters, learners and changes), [`catch_up`] (snapshot and repair
//! messages), [`peer_message`] (Raft messages and their encoding) and `config` (startup settings and limits).

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod election;
mod log_tail;
mod reads;
mod ready_queue;
mod slow_disk;

pub mod catch_up;
pub mod config;
pub mod entry;
pub mod membership;
pub mod output;
pub mod peer_message;
pub mod promise;
pub mod recovery;
pub mod replica;

pub use catch_up::{CatchUpBody, CatchUpMessage, Snapshot};
pub use config::{ConfigError, Limits, ReplicaConfig};
pub use entry::{Entry, EntryKind, HardState};
pub use membership::{Change, Membership, NodeRole};
pub use output::Output;
pub use peer_message::{PeerBytesError, PeerMessage, RefusedMessage};
pub use promise::Promise;
pub use recovery::{Recovery, RecoveryError};
pub use replica::{ChangeError, Conflict, Follower, NotLeader, ProposeError, Proposed, Replica, TransferError};
