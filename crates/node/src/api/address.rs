//! The recipients of a node's replies and deliveries.

pub(crate) use mortarmq_calls::StreamOutput;
use mortarmq_types::ConnectionId;

/// The sender of a request, to which its results go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Address {
    /// A client's connection to this node.
    Client(ConnectionId),
    /// The call that this node serves under this number.
    Call(u64),
    /// A client's stream from another node.
    Stream(u64),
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
