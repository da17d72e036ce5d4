//! NACK: negatively acknowledges one delivery.

use bytes::BytesMut;

use super::ack::DeliveryRef;
use crate::decode::Reader;
use crate::encode::{SizedFrame, too_large};
use crate::faults::{DecodeError, EncodeError};
use crate::op::Op;

/// The request. Its flags field must be 0, because PROGRESS does not apply to a nack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nack<'a> {
    /// The delivery to settle or renew.
    pub delivery: DeliveryRef,
    /// What the broker should do with the message.
    pub reason: NackReason,
    /// The delay before redelivery; 0 uses the group's backoff. Ignored unless the reason is [`NackReason::Retry`].
    pub delay_ms: u32,
    /// A human-readable reason, stored if the message becomes a dead letter. Need not be UTF-8.
    pub error_text: &'a [u8],
}

/// What the broker should do with a nacked message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum NackReason {
    /// Redeliver the message after the delay.
    Retry = 0,
    /// Dead-letter the message without further attempts.
    DeadLetter = 1,
    /// Release the message without counting an attempt.
    Release = 2,
}

impl<'a> Nack<'a> {
    /// Decodes the payload.
    ///
    /// # Errors
    /// Fails if a field is missing, or a flag or the reason is unknown (3 is reserved).
    pub fn decode(payload: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let delivery = DeliveryRef::read(&mut reader)?;
        let reason = match reader.u8("reason")? {
            0 => NackReason::Retry,
            1 => NackReason::DeadLetter,
            2 => NackReason::Release,
            found => {
                let found = u64::from(found);
                return Err(DecodeError::UnknownValue { field: "reason", found, allowed: "0 to 2" });
            }
        };
        reader.flags("NACK flags", 0)?;
        Ok(Self { delivery, reason, delay_ms: reader.u32("delay_ms")?, error_text: reader.bytes16("error text")? })
    }

    /// Appends the complete frame to `out`.
    ///
    /// # Errors
    /// Fails if the error text exceeds 65535 bytes; `out` is unchanged.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), EncodeError> {
        let Ok(text_len) = u16::try_from(self.error_text.len()) else {
            return Err(too_large("error text size in bytes", usize::from(u16::MAX), self.error_text.len()));
        };
        let payload_len = DeliveryRef::LEN + 1 + 2 + 4 + 2 + self.error_text.len();
        self.delivery
            .write(SizedFrame::new(out, Op::Nack, payload_len))
            .u8(self.reason as u8)
            .u16(0)
            .u32(self.delay_ms)
            .u16(text_len)
            .raw(self.error_text)
            .finish();
        Ok(())
    }
}
