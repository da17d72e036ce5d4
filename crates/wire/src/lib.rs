//! Frames, ops and the error registry of the MortarMQ wire protocol, version 1 (docs/reference/wire-protocol.md).
//!
//! This crate is a stateless, zero-copy codec: it converts between bytes and typed values once, at the network edge. It does no
//! I/O and allocates nothing per field: decoded values borrow from the receive buffer, and encoded frames are appended to the
//! caller's buffer. It knows nothing of topics, leases or sockets; within the workspace it depends only on `mortarmq-types`.
//!
//! 1. [`split_frame`] splits one frame off the receive buffer, or reports how many bytes are missing.
//! 2. A server passes the op and payload to [`Request::decode`], a client to [`ServerFrame::decode`].
//! 3. Each op has a file in [`ops`] with its request, any OK result of its own, and an `encode` that appends a whole frame.
//!
//! Read [`frame`] first (the limits), then [`body`] (key, headers and value, with one encoding everywhere), then one op such as
//! [`ops::publish`]. [`errors`] is the error code registry, from which `explain` output and the documentation are generated.
//! The other modules are `op` (opcodes), `names` (name validation), `list` (repeated fields), `faults` (codec errors),
//! `subcode` (the exact causes that HTTP reports), and the private `decode` and `encode` (field readers and frame writers).
//!
//! This crate is internal, and may change in any release. Programs use `mortarmq-client`, which re-exports what they need.

#![warn(missing_docs)]

mod decode;
mod encode;

pub mod body;
pub mod errors;
pub mod faults;
pub mod frame;
pub mod list;
pub mod names;
pub mod op;
pub mod ops;
pub mod subcode;

pub use body::{Headers, RecordBody, write_body, write_body_with};
pub use errors::{ErrorCode, Outcome, Standing};
pub use faults::{DecodeError, EncodeError, FrameError};
pub use frame::{Split, split_frame};
pub use list::List;
pub use op::Op;
pub use ops::{Request, ServerFrame};
pub use subcode::Subcode;
