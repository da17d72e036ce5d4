//! Snapshot catch-up for a follower that needs log entries which the leader no longer has in memory.
//!
//! `serve.rs` is the leader's side: it offers a checkpoint and pins its files. `fetch.rs` and `install.rs` are the follower's
//! side. Neither side does I/O: disk jobs go out as [`crate::CatchUpWork`] and return as [`crate::CatchUpDone`], and the
//! leader reads with [`crate::ReadJob::File`].
//!
//! # Source
//! docs/internals/catch-up.md.

pub(crate) mod fetch;
mod install;
pub(crate) mod serve;

use mortarmq_replica::Snapshot;

use crate::cluster::rejoin::Rejoin;
use fetch::Fetching;

/// A follower's catch-up state.
#[derive(Debug, Default)]
pub(crate) struct CatchUp {
    pub(crate) fetching: Fetching,
    /// The progress of a rebuild from peers, if one is running.
    pub(super) rejoin: Option<Rejoin>,
}

/// The location of a piece of one of a snapshot's files.
#[derive(Debug)]
pub(crate) struct Piece {
    pub(crate) snapshot: Snapshot,
    pub(crate) file: String,
    pub(crate) offset: u64,
}
