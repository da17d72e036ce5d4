//! The items that a follower and the leader exchange, as MessagePack with named fields, so that a later version can add some.

use bytes::{BufMut as _, BytesMut};
pub use rmp_serde::decode::Error as DecodeError;
use serde::{Deserialize, Serialize};

use crate::{Call, CallReply};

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
}

/// An item that the leader sends: the id of a call, and its reply.
#[derive(Debug, Deserialize, Serialize)]
pub struct ToFollower(pub u64, pub CallReply);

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
        rmp_serde::encode::write_named(&mut output.writer(), self).expect("every call serializes");
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        rmp_serde::from_slice(bytes)
    }
}

impl Item for ToFollower {
    fn encode(&self, output: &mut BytesMut) {
        rmp_serde::encode::write_named(&mut output.writer(), self).expect("every reply serializes");
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        rmp_serde::from_slice(bytes)
    }
}
