//! The actions and notifications that a replica hands to its driver.

use mortarmq_types::Epoch;

use crate::entry::{Entry, HardState};
use crate::peer_message::PeerMessage;

/// An action or notification for the driver. Outputs are emitted in the order in which they were decided.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Write and fsync, in order; then call [`crate::Replica::handle_persisted`] with the number. Several may share one
    /// write and one fsync: report the highest.
    ///
    /// # Durability
    /// Write the entries, then the hard state, in one batch, so a commit index never reaches disk before the entries it
    /// covers. An entry whose log index was already written replaces that entry and all later ones.
    /// # Source
    /// P1; failure rule 1.
    Append {
        /// Identifies this append in `handle_persisted`.
        ready_number: u64,
        /// The new hard state.
        hard_state: HardState,
        /// Contiguous entries; empty if only the vote or term changed.
        entries: Vec<Entry>,
    },
    /// Apply these, then call [`crate::Replica::handle_applied`] with the last one's log index. Never empty, and
    /// entries without payload are left out.
    Committed {
        /// Committed entries in log order, each delivered exactly once per process.
        entries: Vec<Entry>,
    },
    /// Send to a peer immediately. A message that promises durable state is emitted only after that state is persisted.
    Send {
        /// The receiver's Raft id.
        to: u64,
        message: PeerMessage,
    },
    /// A read requested by [`crate::Replica::request_read`] may be served from the current state: everything up to
    /// `log_index` has been reported as applied.
    ReadReady {
        /// The token of the request.
        token: u64,
        /// The log index that was committed when the majority confirmed the leader.
        log_index: u64,
    },
    /// The leader, the epoch or this replica's role changed. The epoch is durable locally (P10), so it never decreases,
    /// even across a restart.
    ///
    /// After losing leadership, the replica cannot tell which pending proposals will commit, so their outcome is reported as
    /// `unknown` (failure rule 6). Earlier reads that are not yet ready are dropped, unless the only change is that the
    /// leader's id became known.
    Role {
        /// The leader of the epoch, if known.
        leader: Option<u64>,
        epoch: Epoch,
        /// Whether this replica is that leader.
        is_leader: bool,
    },
}
