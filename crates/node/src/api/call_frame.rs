//! The peer frame that carries calls and streams.
//!
//! Integers are big-endian.
//!
//! | field | bytes | meaning, or the fault it guards against |
//! |---|---|---|
//! | magic `MMQK`, version | 4, 2 | another protocol, another version |
//! | kind | 1 | see [`FrameKind`] |
//! | shard | 4 | a frame for another shard |
//! | from, to | 8, 8 | Raft ids, which differ between incarnations of a node's data |
//! | epoch, incarnation, serial | 3 × 8 | the link; a frame from an earlier leadership, process or link |
//! | received, number | 8, 8 | see [`Segment`] |
//! | data | n | a chunk of the stream |
//! | checksum | 4 | CRC32C of all the above |

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use mortarmq_types::{Epoch, ShardId};

/// One frame of a link between a caller's node and the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallFrame {
    /// The sender's Raft id.
    pub from: u64,
    pub(crate) to: u64,
    pub(crate) kind: FrameKind,
    pub(crate) channel_id: ChannelId,
    pub(crate) segment: Segment,
}

/// The direction and purpose of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameKind {
    /// To the leader.
    Calls = 1,
    /// From the leader.
    Replies = 2,
    /// From the leader: it has closed the link, and sends no more replies on it.
    Closed = 3,
}

/// Identifies a link. It lasts at most one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChannelId {
    pub(crate) epoch: Epoch,
    /// The caller's process.
    pub(crate) incarnation: u64,
    /// Counts that process's links.
    pub(crate) serial: u64,
}

/// The part of a frame that a channel reads and writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Segment {
    /// Cumulative acknowledgement: the number of chunks that the sender has received.
    pub(crate) received: u64,
    /// The number of the chunk in `data`.
    pub(crate) number: u64,
    /// A chunk, or nothing.
    pub(crate) data: Bytes,
}

/// A call frame could not be decoded. The caller must drop it; its content is retransmitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallFrameError {
    /// The frame is shorter than its header, or its checksum does not match.
    #[error("call frame is truncated or fails its checksum")]
    Corrupt,
    /// A field has a value that this build does not know (P11).
    #[error("call frame has unknown {field} {found}")]
    Unknown {
        field: &'static str,
        /// The value found.
        found: u16,
    },
}

impl CallFrame {
    /// Whether `bytes` start with the magic number of a call frame.
    pub(crate) fn has_magic(bytes: &[u8]) -> bool {
        bytes.starts_with(MAGIC)
    }

    pub(crate) fn held_bytes(&self) -> usize {
        size_of::<Self>() + self.segment.data.len()
    }

    pub(crate) fn encode(&self, shard: ShardId, out: &mut BytesMut) {
        let (start, ChannelId { epoch, incarnation, serial }) = (out.len(), self.channel_id);
        out.put_slice(MAGIC);
        out.put_u16(VERSION);
        out.put_u8(self.kind as u8);
        out.put_u32(shard.get());
        for number in [self.from, self.to, epoch.get(), incarnation, serial, self.segment.received, self.segment.number]
        {
            out.put_u64(number);
        }
        out.put_slice(&self.segment.data);
        let checksum = crc32c::crc32c(&out[start..]);
        out.put_u32(checksum);
    }

    /// Decodes a frame that spans exactly `bytes` and starts with the magic number.
    pub(crate) fn decode(mut bytes: Bytes) -> Result<(ShardId, Self), CallFrameError> {
        let end = bytes.len().checked_sub(4).filter(|end| *end >= HEADER_BYTES).ok_or(CallFrameError::Corrupt)?;
        if bytes.split_off(end).get_u32() != crc32c::crc32c(&bytes) {
            return Err(CallFrameError::Corrupt);
        }
        bytes.advance(MAGIC.len());
        let kind = match (bytes.get_u16(), bytes.get_u8()) {
            (VERSION, 1) => FrameKind::Calls,
            (VERSION, 2) => FrameKind::Replies,
            (VERSION, 3) => FrameKind::Closed,
            (VERSION, found) => return Err(CallFrameError::Unknown { field: "kind", found: found.into() }),
            (found, _) => return Err(CallFrameError::Unknown { field: "version", found }),
        };
        let shard = ShardId::new(bytes.get_u32());
        let [from, to, epoch, incarnation, serial, received, number] = std::array::from_fn(|_| bytes.get_u64());
        let channel_id = ChannelId { epoch: Epoch::new(epoch), incarnation, serial };
        Ok((shard, Self { from, to, kind, channel_id, segment: Segment { received, number, data: bytes } }))
    }
}

const MAGIC: &[u8] = b"MMQK";
const VERSION: u16 = 1;
const HEADER_BYTES: usize = 4 + 2 + 1 + 4 + 7 * 8;

#[cfg(test)]
mod tests {
    use super::{Bytes, BytesMut, CallFrame, ChannelId, Epoch, FrameKind, Segment, ShardId};

    #[test]
    fn p11_a_frame_round_trips_and_every_truncation_or_bit_flip_is_rejected() {
        let channel_id = ChannelId { epoch: Epoch::new(3), incarnation: 4, serial: 5 };
        let segment = Segment { received: 6, number: 7, data: Bytes::from_static(b"chunk") };
        let frame = CallFrame { from: 1, to: 2, kind: FrameKind::Replies, channel_id, segment };
        let mut out = BytesMut::new();
        frame.encode(ShardId::new(9), &mut out);
        let golden = concat!(
            "4d4d514b000102000000090000000000000001000000000000000200000000000000030000000000000004",
            "0000000000000005000000000000000600000000000000076368756e6b",
        );
        assert_eq!(out[..out.len() - 4].iter().map(|byte| format!("{byte:02x}")).collect::<String>(), golden);
        assert_eq!(CallFrame::decode(out.clone().freeze()), Ok((ShardId::new(9), frame)));
        for index in 0..out.len() {
            assert!(CallFrame::decode(out.clone().freeze().slice(..index)).is_err(), "cut at {index}");
            let mut flipped = out.clone();
            flipped[index] ^= 1;
            assert!(CallFrame::decode(flipped.freeze()).is_err(), "flip at {index}");
        }
    }
}
