//! The items that a follower and the leader exchange.
//!
//! Calls are MessagePack with named fields, so that a later version can add some. Streams carry far more items, so their fields are
//! positional, or `packed`. To change those, add a variant.

mod packed;

use bytes::{BufMut as _, BytesMut};
use mortarmq_shard::message_pack;
pub use mortarmq_shard::message_pack::DecodeError;
use mortarmq_types::{ConnectionId, MonotonicTime};
use serde::de::Error as _;
use serde::{Deserialize, Serialize};

use crate::{Call, CallReply, StreamInput, StreamOutput};

/// An item that a follower sends.
#[derive(Debug, Deserialize, Serialize)]
pub enum ToLeader {
    /// A call to serve.
    Call {
        /// The follower's id for the call, which the reply repeats.
        id: u64,
        /// The request.
        call: Call,
        /// Whether an earlier attempt may have taken effect.
        is_retry: bool,
    },
    /// The caller has gone. The call still gets a reply.
    Abandon {
        /// The id of the call.
        id: u64,
    },
    /// An input of the stream of a connection.
    Stream(ConnectionId, StreamInput),
    /// Stands for a publish or transaction that the follower dropped, because the link was too far behind. The leader refuses it.
    Shed {
        /// The stream.
        connection: ConnectionId,
        /// The number of replies.
        slots: u32,
    },
    /// The flow control of a stream.
    Taken {
        /// The stream.
        connection: ConnectionId,
        /// The [bytes](StreamOutput::delivery_bytes) that the client's connection has taken since the last report.
        bytes: u64,
        /// Whether the client reads too slowly.
        is_congested: bool,
    },
    /// A reading of the follower's clock, to which the leader converts lease times.
    Clock(MonotonicTime),
    /// Answers [`ToFollower::Hold`]: none of the host's writes is in flight.
    Drained,
}

/// An item that the leader sends.
#[derive(Debug, Deserialize, Serialize)]
pub enum ToFollower {
    /// An output of the stream of a connection.
    Stream(ConnectionId, StreamOutput),
    /// The leader has closed a stream before a transfer.
    Closed {
        /// The stream.
        connection: ConnectionId,
        /// The number of its requests that were admitted. The others had no effect.
        admitted: u64,
    },
    /// The leader has closed a stream that needs another shard. Its unanswered requests had no effect.
    Cut(ConnectionId),
    /// Has a host hold its new writes for the next leader, or send them after a failed transfer.
    Hold(bool),
    /// The id of a call, and its reply. It is encoded as a bare pair.
    #[serde(skip)]
    Reply(u64, CallReply),
}

/// A value that peers exchange.
///
/// There is no generic implementation, because serde's large output would then be compiled in the calling crate, which the tests
/// build with optimization.
pub trait Item: Sized {
    /// Appends the encoded item.
    fn encode(&self, output: &mut BytesMut);

    /// Decodes one item, and skips the fields that it does not know.
    ///
    /// # Errors
    /// If the bytes are malformed, lack a required field, or name an unknown variant.
    fn decode(bytes: &[u8]) -> Result<Self, DecodeError>;
}

impl Item for ToLeader {
    fn encode(&self, output: &mut BytesMut) {
        let written = match self {
            Self::Call { .. } | Self::Abandon { .. } => rmp_serde::encode::write_named(&mut output.writer(), self),
            Self::Stream(..) | Self::Shed { .. } | Self::Taken { .. } | Self::Clock(_) | Self::Drained => {
                rmp_serde::encode::write(&mut output.writer(), self)
            }
        };
        written.expect("every item serializes");
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        message_pack::decode(bytes)
    }
}

impl Item for ToFollower {
    fn encode(&self, output: &mut BytesMut) {
        let written = match self {
            Self::Reply(id, reply) => rmp_serde::encode::write_named(&mut output.writer(), &(id, reply)),
            Self::Stream(connection, item) if packed::encode(*connection, item, output) => Ok(()),
            Self::Stream(..) | Self::Closed { .. } | Self::Cut(_) | Self::Hold(_) => {
                rmp_serde::encode::write(&mut output.writer(), self)
            }
        };
        written.expect("every item serializes");
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        match bytes {
            [packed::DELIVERIES, rest @ ..] => packed::decode_deliveries(rest).map_err(DecodeError::custom),
            [kind @ (packed::PUBLISHED | packed::ROUTED), rest @ ..] => {
                packed::decode_replies(*kind, rest).map_err(DecodeError::custom)
            }
            [PAIR, ..] => message_pack::decode(bytes).map(|(id, reply)| Self::Reply(id, reply)),
            _ => message_pack::decode(bytes),
        }
    }
}

/// MessagePack's marker of an array with two elements.
const PAIR: u8 = 0x92;
