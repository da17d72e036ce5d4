//! Failure rule 7 on a proxying node: deliveries that waited while this process was paused lose that time from their lease.
//!
//! The leader's `lease_ms` is relative, and the clocks of two nodes cannot be compared. This node therefore measures its own
//! pauses, and assumes that everything it reads afterward has waited for the whole pause, until it has caught up. If that spends
//! half of a lease, the connection closes. The consumer resumes, and the leader resends the leases that are still live.
//! Dropping only the late delivery would falsify the count of a pull, and let later messages of its key overtake it (P8).

use std::time::Duration;

use bytes::BytesMut;
use mortarmq_types::MonotonicTime;
use mortarmq_wire::ops::Message;
use mortarmq_wire::{DecodeError, FrameError, Op, Split, split_frame};

use super::old_leader::translate_frame;
use crate::client::connection::intake::OP_AT;

/// Detects pauses of this process as gaps between clock readings, which the caller takes at least once per [`TICK`].
pub(super) struct Pauses {
    read_at: MonotonicTime,
    resumed_at: MonotonicTime,
    paused_ms: u64,
}

impl Pauses {
    pub(super) const fn new(now: MonotonicTime) -> Self {
        Self { read_at: now, resumed_at: now, paused_ms: 0 }
    }

    /// The longest time that the bytes read from the leader so far may have waited for this process.
    pub(super) fn paused_ms(&mut self, now: MonotonicTime) -> u64 {
        let gap_ms = now.since_ms(std::mem::replace(&mut self.read_at, now));
        if gap_ms > PAUSE_MS {
            self.paused_ms += gap_ms;
            self.resumed_at = now;
        }
        self.paused_ms
    }

    /// Records that no bytes from the leader are waiting. Right after a pause that proves nothing: the runtime may not have
    /// polled the socket yet, and the leader may have more in its send buffer.
    pub(super) fn handle_drained(&mut self, now: MonotonicTime) {
        if self.paused_ms(now) > 0 && now.since_ms(self.resumed_at) >= TICK_MS {
            self.paused_ms = 0;
        }
    }
}

/// Follows the frames in the buffer of bytes from the leader, and tells how many of them may be written to the client.
///
/// A frame of up to [`BUFFERED_BYTES`] is checked as a whole. A larger one is passed on as it arrives, so that memory stays
/// bounded. Its `lease_ms` follows the value, so the client cannot complete the frame before the check.
#[derive(Default)]
pub(super) struct LeaseCheck {
    /// The bytes at the front of the buffer that may be written.
    checked: usize,
    /// The frame that `checked` ends in, if it is not at a boundary.
    frame: Option<Frame>,
}

/// The unchecked rest of a frame.
#[derive(Clone, Copy)]
struct Frame {
    bytes: usize,
    /// The offset of `lease_ms` in it.
    lease_at: Option<usize>,
}

/// The reason why no more frames can be passed on.
#[derive(Debug, thiserror::Error)]
pub(super) enum LeaseError {
    #[error(
        "this node was paused for {paused_ms} ms, at least half of the lease of a delivery that it was proxying; \
         reconnect and resume the session"
    )]
    Late { paused_ms: u64 },
    #[error("the leader sent an invalid frame: {0}")]
    Frame(#[from] FrameError),
    #[error("the leader sent an invalid delivery: {0}")]
    Message(#[from] DecodeError),
}

impl LeaseCheck {
    pub(super) const fn checked_bytes(&self) -> usize {
        self.checked
    }

    /// Whether the checked bytes end with a complete frame.
    pub(super) const fn is_between_frames(&self) -> bool {
        self.frame.is_none()
    }

    /// Records that `bytes` checked bytes were removed from the buffer.
    pub(super) const fn handle_written(&mut self, bytes: usize) {
        self.checked -= bytes;
    }

    /// Checks the new bytes in `buffer`, translates an old leader's errors, and subtracts `paused_ms` from the lease of each delivery.
    pub(super) fn check(&mut self, buffer: &mut BytesMut, paused_ms: u64) -> Result<(), LeaseError> {
        loop {
            if self.frame.is_none() {
                translate_frame(buffer, self.checked);
            }

            let rest = &mut buffer[self.checked..];
            let Some(mut frame) = self.frame.map_or_else(|| next_frame(rest), |frame| Ok(Some(frame)))? else {
                return Ok(());
            };
            let mut bytes = frame.bytes.min(rest.len());
            if let Some(at) = frame.lease_at.take() {
                if let Some(field) = rest.get_mut(at..).and_then(<[u8]>::first_chunk_mut) {
                    *field = shorten(u32::from_be_bytes(*field), paused_ms)?.to_be_bytes();
                } else {
                    bytes = bytes.min(at);
                    frame.lease_at = Some(at - bytes);
                }
            }
            self.checked += bytes;
            frame.bytes -= bytes;
            self.frame = (frame.bytes > 0).then_some(frame);
            if self.frame.is_some() {
                return Ok(());
            }
        }
    }
}

/// Describes the frame at the start of `bytes`, once it is complete or fills the buffer.
fn next_frame(bytes: &[u8]) -> Result<Option<Frame>, LeaseError> {
    let frame_bytes = match split_frame(bytes)? {
        Split::Frame { consumed, .. } => consumed,
        Split::Incomplete { needed } if bytes.len() >= BUFFERED_BYTES => bytes.len() + needed,
        Split::Incomplete { .. } => return Ok(None),
    };
    let mut lease_at = None;
    if bytes[OP_AT] == Op::Message.number() {
        let payload = &bytes[PAYLOAD_AT..frame_bytes.min(bytes.len())];
        lease_at = Some(PAYLOAD_AT + Message::lease_offset(payload, frame_bytes - PAYLOAD_AT)?);
    }
    Ok(Some(Frame { bytes: frame_bytes, lease_at }))
}

/// The time that remains of a lease after a pause, unless half of it is spent.
fn shorten(lease_ms: u32, paused_ms: u64) -> Result<u32, LeaseError> {
    match u32::try_from(paused_ms) {
        Ok(spent_ms) if spent_ms == 0 || spent_ms < lease_ms / 2 => Ok(lease_ms - spent_ms),
        _ => Err(LeaseError::Late { paused_ms }),
    }
}

/// Reading in one direction stops once this many bytes are buffered. The key and headers of any message fit.
pub(super) const BUFFERED_BYTES: usize = 64 << 10;
/// The interval at which an idle connection reads the clock.
pub(super) const TICK: Duration = Duration::from_millis(TICK_MS);
const TICK_MS: u64 = 250;
/// A longer gap between two clock readings is a pause. This is less than half of the shortest lease.
const PAUSE_MS: u64 = 400;
const PAYLOAD_AT: usize = OP_AT + 1;

#[cfg(test)]
mod tests {
    use super::{BUFFERED_BYTES, LeaseCheck, LeaseError, MonotonicTime, Pauses};
    use bytes::BytesMut;
    use mortarmq_types::{Attempt, Cause, DeliveryId, Partition, Position, ProducerId, ProducerSeq, Seq, WallTime};
    use mortarmq_wire::ops::{Message, PingOk};
    use mortarmq_wire::{RecordBody, write_body};

    /// A response, a delivery and another response.
    fn frames(value_bytes: usize, lease_ms: u32) -> BytesMut {
        let (mut body, mut out) = (BytesMut::new(), BytesMut::new());
        write_body(&mut body, b"key", Some(&[(b"name", b"value")]), &vec![7; value_bytes]).expect("within the limits");
        let message = Message {
            subscription_id: 1,
            topic_id: 1,
            partition: Partition::ZERO,
            seq: Seq::FIRST,
            delivery_id: DeliveryId::new(1),
            attempt: Attempt::FIRST,
            ownership_epoch: 0,
            producer_id: ProducerId::ZERO,
            producer_seq: ProducerSeq::ZERO,
            body: RecordBody::parse(&body, true).expect("just written").0,
            cause: Cause::First,
            previous_delivery_id: DeliveryId::ZERO,
            lease_ms,
            published_at: WallTime::ZERO,
            position: Position::default(),
        };
        PingOk.encode(&mut out);
        message.encode(&mut out);
        PingOk.encode(&mut out);
        out
    }

    /// Passes `input` through in pieces. Returns the output, and whether it ends between frames if a delivery was late.
    fn pass(input: &[u8], piece_bytes: usize, paused_ms: u64) -> (BytesMut, Option<bool>) {
        let (mut leases, mut buffer, mut out) = (LeaseCheck::default(), BytesMut::new(), BytesMut::new());
        for piece in input.chunks(piece_bytes) {
            assert!(buffer.len() < BUFFERED_BYTES, "reading would stop for good");
            buffer.extend_from_slice(piece);
            let result = leases.check(&mut buffer, paused_ms);
            out.extend_from_slice(&buffer.split_to(leases.checked_bytes()));
            leases.handle_written(leases.checked_bytes());
            if let Err(error) = result {
                assert!(matches!(error, LeaseError::Late { .. }), "{error}");
                return (out, Some(leases.is_between_frames()));
            }
        }
        (out, None)
    }

    #[test]
    fn rule_7_a_pause_shortens_a_lease_and_withholds_its_delivery_once_half_is_spent() {
        for (value_bytes, piece_bytes) in [(10, 1), (10, 1000), (70_000, 1), (200_000, 33_333)] {
            let input = frames(value_bytes, 1000);
            assert!(pass(&input, piece_bytes, 0) == (input.clone(), None));
            assert!(pass(&input, piece_bytes, 499) == (frames(value_bytes, 501), None));
            let (out, is_between_frames) = pass(&input, piece_bytes, 500);
            assert_eq!(is_between_frames, Some(value_bytes < BUFFERED_BYTES));
            // The response before the delivery has 10 bytes, like the one after it.
            assert!(input.starts_with(&out) && (10..input.len() - 10).contains(&out.len()), "{} bytes", out.len());
        }
    }

    #[test]
    fn rule_7_a_pause_counts_until_the_node_has_caught_up() {
        let at = MonotonicTime::new;
        let mut pauses = Pauses::new(at(0));
        assert_eq!(pauses.paused_ms(at(400)), 0);
        // After a pause, the timer may fire before the socket is polled.
        pauses.handle_drained(at(3400));
        assert_eq!(pauses.paused_ms(at(3401)), 3000);
        assert_eq!(pauses.paused_ms(at(4401)), 4000);
        pauses.handle_drained(at(4651));
        assert_eq!(pauses.paused_ms(at(4652)), 0);
    }
}
