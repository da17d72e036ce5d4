//! Codec error types: framing and decoding errors for incoming bytes, and encoding errors for outgoing values.

use crate::errors::ErrorCode;
use crate::frame::{MAX_BATCH_ITEMS, MAX_FRAME_LEN, WIRE_VERSION};
use crate::names::{MAX_NAME_LEN, NameKind};
use crate::op::Op;

/// A framing error. The stream cannot be resynchronized, so the connection must close.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame length is 0 or above [`MAX_FRAME_LEN`].
    #[error("frame length {length} is outside 1..={MAX_FRAME_LEN}; check that both sides use the MortarMQ protocol")]
    BadLength {
        /// The received length.
        length: u32,
    },
}

impl FrameError {
    /// The error code that the server sends before it closes the connection.
    #[must_use]
    pub const fn code(self) -> ErrorCode {
        match self {
            Self::BadLength { .. } => ErrorCode::BadLength,
        }
    }
}

/// An error from decoding a payload. The server sends its text to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The payload ends inside a mandatory field.
    #[error("{field} is truncated: expected {needed} bytes, found {found}; fix the sender")]
    Truncated {
        /// The field's name in the protocol reference.
        field: &'static str,
        /// The number of bytes required.
        needed: usize,
        /// The number of bytes remaining.
        found: usize,
    },
    /// An unknown flag bit is set. It could change the meaning of the payload, so it is not ignored.
    #[error("{field} {found:#06x} sets a bit outside the known mask {known:#06x}; clear it, or upgrade the server")]
    UnknownFlags {
        /// The field's name.
        field: &'static str,
        /// The received flags.
        found: u16,
        /// The mask of known bits.
        known: u16,
    },
    /// A field has a value outside its allowed set.
    #[error("{field} is {found}, expected {allowed}; fix the sender")]
    UnknownValue {
        /// The field's name.
        field: &'static str,
        /// The received value.
        found: u64,
        /// The allowed values.
        allowed: &'static str,
    },
    /// A batch is empty or has too many items.
    #[error("{field} is {found}; a batch must have 1 to {MAX_BATCH_ITEMS} items, so split a larger one")]
    BatchCount {
        /// The field's name.
        field: &'static str,
        /// The received count.
        found: u16,
    },
    /// An optional field is present but empty.
    #[error("{field} is empty; provide a value or omit the field")]
    Empty {
        /// The field's name.
        field: &'static str,
    },
    /// A text field is not valid UTF-8.
    #[error("{field} is not UTF-8; fix the sender")]
    NotText {
        /// The field's name.
        field: &'static str,
    },
    /// A field exceeds a protocol limit.
    #[error("{field} is {found}, the limit is {limit}; reduce it")]
    TooLarge {
        /// The quantity that is too large, with its unit.
        field: &'static str,
        /// The maximum allowed.
        limit: usize,
        /// The received size.
        found: usize,
    },
    /// CONNECT requests an unsupported protocol version. The rest of the payload was not read.
    #[error("the server supports wire version {WIRE_VERSION} but the client requested {found}; upgrade the older one")]
    UnsupportedVersion {
        /// The requested version.
        found: u8,
    },
    /// A topic or group name is invalid.
    #[error(
        "the {kind} name {problem}; use 1 to {MAX_NAME_LEN} characters from A-Z a-z 0-9 {} \
         (\".\" and \"..\" are not allowed)",
        kind.punctuation()
    )]
    InvalidName {
        /// The kind of name.
        kind: NameKind,
        /// The violated rule.
        problem: &'static str,
    },
    /// SUB specifies a single partition.
    #[error("SUB requires partition 65535 (all partitions), found {found}; fix the client")]
    UnknownPartition {
        /// The requested partition.
        found: u16,
    },
    /// Only one of `producer_id` and `producer_seq` is 0, or the sequence number would overflow.
    #[error(
        "producer_id {producer_id} with producer_seq {producer_seq} and {count} records: {problem}; fix the client"
    )]
    ProducerSeqInvalid {
        /// The received producer ID.
        producer_id: u64,
        /// The sequence number of the first record.
        producer_seq: u64,
        /// The number of records.
        count: u16,
        /// The violated rule.
        problem: &'static str,
    },
    /// The opcode is unknown.
    #[error("unknown opcode {number:#04x}; fix the client, or upgrade the server")]
    UnknownOp {
        /// The opcode.
        number: u8,
    },
    /// The op is known, but is not implemented or is not valid in this direction.
    #[error("{op} is not supported: it is not implemented in this version, or not valid in this direction")]
    UnsupportedOp {
        /// The op.
        op: Op,
    },
}

impl DecodeError {
    /// The error code for the response, which also determines whether the connection closes.
    #[must_use]
    pub const fn code(self) -> ErrorCode {
        match self {
            Self::Truncated { .. }
            | Self::UnknownFlags { .. }
            | Self::UnknownValue { .. }
            | Self::BatchCount { .. }
            | Self::Empty { .. }
            | Self::NotText { .. } => ErrorCode::MalformedPayload,
            Self::TooLarge { .. } => ErrorCode::TooLarge,
            Self::UnsupportedVersion { .. } => ErrorCode::UnsupportedVersion,
            Self::InvalidName { .. } => ErrorCode::InvalidTopic,
            Self::UnknownPartition { .. } => ErrorCode::UnknownPartition,
            Self::ProducerSeqInvalid { .. } => ErrorCode::ProducerSeqInvalid,
            Self::UnknownOp { .. } | Self::UnsupportedOp { .. } => ErrorCode::UnknownOp,
        }
    }
}

/// An error from encoding a frame. The output buffer is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// A field or the whole frame exceeds a protocol limit.
    #[error("{field} is {found}, the limit is {limit}; reduce it")]
    TooLarge {
        /// The quantity that is too large, with its unit.
        field: &'static str,
        /// The maximum allowed.
        limit: usize,
        /// The actual size.
        found: usize,
    },
    /// A batch is empty or has too many items.
    #[error("{field} is {found}; a batch must have 1 to {MAX_BATCH_ITEMS} items, so split a larger one")]
    BatchCount {
        /// The field's name.
        field: &'static str,
        /// The actual count.
        found: usize,
    },
    /// An optional field is present but empty.
    #[error("{field} is empty; provide a value or omit the field")]
    Empty {
        /// The field's name.
        field: &'static str,
    },
}
