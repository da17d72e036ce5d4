//! Calls: the requests of the queue service, which belong to no connection and may arrive at any node.
//!
//! `origin` routes each call to the leader and decides what a failed attempt means. `serve` runs it there, through the same
//! admission, scheduling and read paths as a connection's request. `remote`, `channel` and `frame` carry it between the two nodes.

mod channel;
pub(crate) mod frame;
mod origin;
pub(crate) mod remote;
pub(crate) mod serve;

use mortarmq_calls::StreamInput;
use mortarmq_types::{ConnectionId, MonotonicTime, NodeId};

use crate::api::config::{Now, TICK_MS};
use crate::calls::origin::Origin;
use crate::calls::remote::LeaderChannel;
use crate::calls::serve::ServedCalls;
use crate::node::Node;

/// The state of calls that outlives a leadership. The leader's own is in [`remote::FollowerChannels`] and in `consume`.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    peer_versions: std::collections::BTreeMap<NodeId, u16>,
    origin: Origin,
    served: ServedCalls,
    leader_channel: Option<LeaderChannel>,
    channels_opened: u64,
    next_tick: MonotonicTime,
    pub(crate) counts: CallCounts,
}

/// How often calls have taken their rare paths since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallCounts {
    /// Attempts that followed one without a definite result.
    pub retries: u64,
    /// Receives to which this leader returned the leases of an earlier attempt.
    pub leases_recovered: u64,
    /// Replies to receives whose messages were released, because the caller had gone or the reply was late.
    pub released: u64,
    /// Those of them that were late (failure rule 7).
    pub released_late: u64,
    /// Links that this leader closed, because the follower was silent.
    pub channels_closed: u64,
}

impl Node {
    /// Handles an event of a client's connection.
    pub fn handle_stream(&mut self, now: Now, connection: ConnectionId, input: StreamInput) {
        match input {
            StreamInput::Open => self.handle_connected(connection),
            StreamInput::Requests(requests) => self.handle_requests(now, connection, requests),
            StreamInput::Unsent { subscription, unsent } | StreamInput::Refused { subscription, unsent } => {
                self.handle_unsent(now, connection, subscription, unsent);
            }
            StreamInput::NoMoreRequests => self.handle_no_more_requests(now, connection),
            StreamInput::Evicted => self.handle_evicted(now, connection),
            StreamInput::Close => self.handle_disconnected(now, connection),
        }
    }

    /// Records the version of a peer's latest handshake.
    pub fn handle_peer_version(&mut self, node: NodeId, handshake_version: u16) {
        self.calls.peer_versions.insert(node, handshake_version);
    }

    /// Runs the timers of calls and links, at most once per [`TICK_MS`].
    pub(crate) fn tick_calls(&mut self, now: Now) {
        if now.monotonic >= self.calls.next_tick {
            self.calls.next_tick = now.monotonic.after_ms(TICK_MS);
            self.tick_channels(now);
            self.tick_origin(now);
        }
    }

    /// Moves calls along that can make progress. Returns whether any did.
    pub(crate) fn poll_calls(&mut self, now: Now) -> bool {
        self.poll_served(now) || self.poll_origin(now) || self.consumers.poll_overdue_takes(&mut self.engine, now)
    }

    /// Returns the counters of calls.
    #[must_use]
    pub const fn call_counts(&self) -> CallCounts {
        CallCounts { leases_recovered: self.consumers.leases_recovered, ..self.calls.counts }
    }

    /// Whether this node has accepted a call, or is serving one, that is not finished.
    #[must_use]
    pub fn has_calls(&self) -> bool {
        !self.calls.origin.is_idle() || !self.calls.served.is_idle()
    }

    /// Asserts the invariants of calls.
    pub(crate) fn check_calls(&self) {
        self.calls.origin.check();
    }
}
