//! The path from any node to the leader, for calls (single requests of the queue service) and streams (a connection's requests).
//!
//! On the node that accepts them, `router` finds the leader. Its `origin` decides what a failed attempt of a call means, and its
//! `streams` report their breaks. `channel` carries both to another node, where `followers` receives them. `serve` runs a call
//! through the same admission, scheduling and read paths as a connection's request.

mod channel;
mod follower_clock;
pub(crate) mod followers;
pub(crate) mod origin;
pub(crate) mod router;
pub(crate) mod serve;
pub(crate) mod streams;

use mortarmq_calls::refusal::overloaded;
use mortarmq_calls::{Call, StreamInput};
use mortarmq_types::MonotonicTime;

use crate::api::address::Address;
use crate::api::call_frame::ChannelId;
use crate::api::config::{NodeConfig, TICK_MS};
use crate::api::output::Output;
use crate::calls::followers::Followers;
use crate::calls::router::Router;
use crate::calls::serve::{Caller, ServedCalls};

/// Both sides of calls and streams.
#[derive(Debug)]
pub(crate) struct Calls {
    pub(crate) router: Router,
    pub(crate) followers: Followers,
    pub(crate) served: ServedCalls,
    next_tick: MonotonicTime,
    pub(crate) next_announcement: MonotonicTime,
}

/// Work that routing leaves to the node.
#[derive(Debug)]
pub(crate) enum Effect {
    Output(Output),
    /// Serve a call.
    Call {
        caller: Caller,
        call: Call,
        is_retry: bool,
    },
    /// Stop serving a call.
    Abandon(Caller),
    /// Stop serving the calls of a follower's link.
    LinkClosed(u64, ChannelId),
    /// Serve an input of a stream.
    Stream(Address, StreamInput),
    /// Stop or resume the deliveries of a stream.
    Congestion(Address, bool),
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

impl Calls {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        Self {
            router: Router::new(config),
            followers: Followers::default(),
            served: ServedCalls::default(),
            next_tick: MonotonicTime::ZERO,
            next_announcement: MonotonicTime::ZERO,
        }
    }

    /// Whether to run the timers, which count ticks: at most once per [`TICK_MS`].
    pub(crate) fn begin_tick(&mut self, now: MonotonicTime) -> bool {
        let is_due = now >= self.next_tick;
        if is_due {
            self.next_tick = now.after_ms(TICK_MS);
        }
        is_due
    }

    pub(crate) fn poll_effect(&mut self) -> Option<Effect> {
        self.followers.effects.pop_front().or_else(|| self.router.effects.pop_front())
    }
}
