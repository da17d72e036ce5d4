//! Per-connection state, discarded on disconnect: outgoing bytes and the requests that await a response.

use std::collections::VecDeque;

use bytes::BytesMut;
use mortarmq_wire::Op;

/// The outgoing bytes and the requests that await a response, in order.
#[derive(Debug, Default)]
pub(crate) struct Link {
    /// Frames that the connection task has not taken yet.
    pub(crate) out: BytesMut,
    /// Requests that are buffered or sent, oldest first. Responses arrive in this order. PULL is excluded, because its
    /// response can arrive out of order.
    pub(crate) sent: VecDeque<Sent>,
    /// Whether there is a connection.
    pub(crate) is_up: bool,
    /// Whether the node has reported that it cannot accept requests, so the client should try the next server.
    pub(crate) takes_nothing: bool,
    /// The last such report that was logged, on any connection.
    pub(crate) logged_refusal: String,
}

impl Link {
    /// Clears the state that is not valid on another connection.
    pub(crate) fn reset(&mut self, is_up: bool) {
        self.out.clear();
        self.sent.clear();
        self.is_up = is_up;
        self.takes_nothing = false;
    }
}

/// A request that awaits a response, and its owner.
#[derive(Debug)]
pub(crate) enum Sent {
    /// The producer stream's entry with this index.
    Publish { line: u32, index: u64, op: Op },
    /// The subscription's oldest in-flight SETTLE frame.
    Settle { subscription: u32 },
    /// A session heartbeat.
    Heartbeat { subscription: u32 },
    /// A change to the subscription's credit window.
    Credit { subscription: u32 },
    /// The confirmation of a revocation.
    ControlAck { subscription: u32 },
    /// The HEARTBEAT that leaves the group.
    Leave { subscription: u32 },
    /// The subscription's SUB.
    Subscribe { subscription: u32 },
    /// A standalone request.
    Call { call: u64, op: Op },
    /// A METADATA request that resolves topic names to handles.
    Resolve { topics: Box<[String]> },
    /// A connection keepalive.
    Ping,
}

impl Sent {
    pub(crate) const fn op(&self) -> Op {
        match self {
            Self::Publish { op, .. } | Self::Call { op, .. } => *op,
            Self::Settle { .. } => Op::Settle,
            Self::Credit { .. } => Op::Credit,
            Self::ControlAck { .. } => Op::ControlAck,
            Self::Heartbeat { .. } | Self::Leave { .. } => Op::Heartbeat,
            Self::Subscribe { .. } => Op::Subscribe,
            Self::Resolve { .. } => Op::Metadata,
            Self::Ping => Op::Ping,
        }
    }
}
