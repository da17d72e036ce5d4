//! Frames: `reader` slices them from received bytes, and `writer` appends them to a connection's output.
//!
//! `amq-protocol` handles only the methods that are not sent once per message, because it allocates for every string and flag.

mod reader;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use reader::announced_bytes;
pub use reader::{ContentHeader, Frame, FrameError, Publish, parse_method, split};
pub use writer::{Deliver, Writer};

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A method and its arguments.
    Method = 1,
    /// The size and properties of a message.
    Header = 2,
    /// A part of a message's body.
    Body = 3,
    /// A heartbeat.
    Heartbeat = 8,
}

/// The first bytes of a connection.
pub const PROTOCOL_HEADER: &[u8; 8] = b"AMQP\0\0\x09\x01";
/// The largest frame that the broker offers.
pub const FRAME_MAX: u32 = 128 << 10;
/// The lowest limit on frames that the protocol allows.
pub const FRAME_MIN: u32 = 4096;

/// The type, channel and length that precede a payload.
const PREFIX_BYTES: usize = 7;
const OVERHEAD_BYTES: usize = PREFIX_BYTES + 1;
const FRAME_END: u8 = 0xCE;
