//! Protocol limits, and splitting length-prefixed frames off a receive buffer.
//!
//! A frame is `u32 length` (big-endian; counts the op byte and the payload), `u8 op`, payload.

use crate::faults::FrameError;

/// The protocol version, sent as the first field of CONNECT.
pub const WIRE_VERSION: u8 = 1;
/// The maximum `length` of a frame. A larger frame is not buffered: the server returns `BAD_LENGTH` and closes the
/// connection.
///
/// # Units
/// Bytes.
pub const MAX_FRAME_LEN: usize = 16 * 1024 * 1024;
/// The maximum total size of a record's key, headers and value, chosen so that the record fits in a MSG frame.
///
/// # Units
/// Bytes.
pub const MAX_VALUE_LEN: usize = MAX_FRAME_LEN - 1024;
/// The maximum size of a message key.
///
/// # Units
/// Bytes.
pub const MAX_KEY_LEN: usize = 255;
/// The maximum number of headers in a published record.
pub const MAX_HEADERS: usize = 64;
/// The maximum total size of a record's header names and values, excluding length prefixes.
///
/// # Units
/// Bytes.
pub const MAX_HEADERS_LEN: usize = 16 * 1024;
/// The maximum number of headers that the broker adds to a dead letter, on top of [`MAX_HEADERS`].
pub const MAX_ADDED_HEADERS: usize = 8;
/// The maximum total size of the names and values of added headers.
///
/// # Units
/// Bytes.
pub const MAX_ADDED_HEADERS_LEN: usize = 1184;
/// The maximum total size of a record's key, headers and value, including added headers.
///
/// # Units
/// Bytes.
pub const MAX_STORED_LEN: usize = MAX_FRAME_LEN - 320;
/// The maximum size of an ERR message. Longer messages are truncated when encoded.
///
/// # Units
/// Bytes.
pub const MAX_ERR_MESSAGE: usize = 512;
/// The maximum number of records in a PUB_BATCH, or of items in a SETTLE.
pub const MAX_BATCH_ITEMS: usize = 1024;
/// The server closes a connection, without an ERR, if no complete frame arrives for this long.
pub const KEEPALIVE_TIMEOUT_MS: u64 = 45_000;
/// The server closes a connection, without an ERR, if a partial frame makes no progress for this long.
pub const HALF_FRAME_IDLE_MS: u64 = 10_000;
/// The server closes a connection, without an ERR, if one frame takes longer than this to arrive.
pub const HALF_FRAME_TOTAL_MS: u64 = 120_000;
/// The server closes a connection with `AUTH_TIMEOUT` if no CONNECT arrives within this time.
pub const CONNECT_TIMEOUT_MS: u64 = 5_000;

/// The size of the length prefix.
pub(crate) const LENGTH_BYTES: usize = 4;
/// The offset of a frame's payload, after the length and opcode.
pub(crate) const HEAD_BYTES: usize = LENGTH_BYTES + 1;
/// The offset of an OK's result, after the length, opcode, `request_op` and result length.
pub(crate) const OK_HEAD_BYTES: usize = HEAD_BYTES + 1 + 4;

/// The result of [`split_frame`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split<'a> {
    /// The buffer does not hold a whole frame yet.
    Incomplete {
        /// The number of missing bytes: the rest of the length prefix if that is incomplete, otherwise the rest of the
        /// frame. A receive budget must allow `buffer.len() + needed` bytes.
        needed: usize,
    },
    /// The buffer begins with a whole frame.
    Frame {
        /// The opcode, not yet validated.
        op: u8,
        /// The bytes after the opcode.
        payload: &'a [u8],
        /// The size of the frame, including its length prefix.
        consumed: usize,
    },
}

/// Splits one frame off the start of `buffer`. The function is stateless: if the frame is incomplete, call it again
/// when more bytes have arrived.
///
/// # Errors
/// [`FrameError::BadLength`] if the length is outside `1..=MAX_FRAME_LEN`. The stream cannot be resynchronized, so the
/// connection must close.
/// # Source
/// docs/reference/wire-protocol.md.
#[inline]
pub fn split_frame(buffer: &[u8]) -> Result<Split<'_>, FrameError> {
    let Some((length_bytes, behind)) = buffer.split_first_chunk::<LENGTH_BYTES>() else {
        return Ok(Split::Incomplete { needed: LENGTH_BYTES - buffer.len() });
    };
    let length = u32::from_be_bytes(*length_bytes);
    if length == 0 || length as usize > MAX_FRAME_LEN {
        return Err(FrameError::BadLength { length });
    }
    let length = length as usize;
    let Some((op, payload)) = behind.get(..length).and_then(<[u8]>::split_first) else {
        return Ok(Split::Incomplete { needed: length - behind.len() });
    };
    Ok(Split::Frame { op: *op, payload, consumed: LENGTH_BYTES + length })
}

#[cfg(test)]
mod tests {
    use super::{MAX_FRAME_LEN, Split, split_frame};
    use crate::faults::FrameError;

    #[test]
    fn length_outside_its_range_is_refused_before_the_frame_is_buffered() {
        assert_eq!(split_frame(&[0, 0, 0, 0]), Err(FrameError::BadLength { length: 0 }));
        let over = u32::try_from(MAX_FRAME_LEN + 1).unwrap();
        assert_eq!(split_frame(&over.to_be_bytes()), Err(FrameError::BadLength { length: over }));
        assert_eq!(split_frame(&[0xFF; 4]), Err(FrameError::BadLength { length: u32::MAX }));
    }

    #[test]
    fn largest_length_is_taken() {
        let most = u32::try_from(MAX_FRAME_LEN).unwrap();
        assert_eq!(split_frame(&most.to_be_bytes()), Ok(Split::Incomplete { needed: MAX_FRAME_LEN }));
        let mut frame = vec![0; 4 + MAX_FRAME_LEN];
        frame[..4].copy_from_slice(&most.to_be_bytes());
        let Ok(Split::Frame { payload, consumed, .. }) = split_frame(&frame) else { panic!("a whole frame is there") };
        assert_eq!((payload.len(), consumed), (MAX_FRAME_LEN - 1, frame.len()));
    }

    #[test]
    fn smallest_frame_is_an_op_without_payload() {
        assert_eq!(split_frame(&[0, 0, 0, 1]), Ok(Split::Incomplete { needed: 1 }));
        assert_eq!(split_frame(&[0, 0, 0, 1, 7, 9]), Ok(Split::Frame { op: 7, payload: &[], consumed: 5 }));
    }

    #[test]
    fn needed_counts_down_to_the_whole_frame() {
        let frame = [0, 0, 0, 3, 7, 1, 2];
        let needed: Vec<usize> = (0..frame.len())
            .map(|have| match split_frame(&frame[..have]) {
                Ok(Split::Incomplete { needed }) => needed,
                other => panic!("{have} bytes gave {other:?}"),
            })
            .collect();
        assert_eq!(needed, [4, 3, 2, 1, 3, 2, 1]);
    }
}
