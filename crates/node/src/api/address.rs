//! The recipients of a node's replies and deliveries.

use mortarmq_calls::{Delivery, Failure};
use mortarmq_shard::Notice;
use mortarmq_types::{ConnectionId, Position};

use crate::api::output::Output;
use crate::api::reply::Reply;

/// The sender of a request, to which its results go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Address {
    /// A client's connection to this node.
    Client(ConnectionId),
    /// The call that this node serves under this number.
    Call(u64),
    /// A client's stream from another node.
    Stream(u64),
    /// A 0.2.0 node, which forwards the requests of many clients.
    Forwarder(u64),
}

/// An address and one of its subscriptions.
pub(crate) type Destination = (Address, u16);

/// A position in the reply order of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplySlot {
    pub(crate) address: Address,
    pub(crate) slot: u64,
}

impl ReplySlot {
    /// The only slot of a call.
    pub(crate) const fn call(number: u64) -> Self {
        Self { address: Address::Call(number), slot: 0 }
    }

    pub(crate) const fn plus(self, slots: u64) -> Self {
        Self { slot: self.slot + slots, ..self }
    }
}

/// An output for any address. The variants are those of [`Output`].
#[derive(Debug)]
pub(crate) enum StreamOutput {
    Replies(Vec<Reply>),
    Deliveries { subscription: u16, ownership_epoch: u64, messages: Vec<Delivery> },
    Notice { subscription: u16, notice: Notice },
    PullEnded { subscription: u16, position: Position, result: Result<u16, Failure> },
}

impl StreamOutput {
    pub(crate) fn for_client(self, connection: ConnectionId) -> Output {
        match self {
            Self::Replies(replies) => Output::Replies { connection, replies },
            Self::Deliveries { subscription, ownership_epoch, messages } => {
                Output::Deliveries { connection, subscription, ownership_epoch, messages }
            }
            Self::Notice { subscription, notice } => Output::Notice { connection, subscription, notice },
            Self::PullEnded { subscription, position, result } => {
                Output::PullEnded { connection, subscription, position, result }
            }
        }
    }
}
