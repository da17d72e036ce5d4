//! CONTROL_ACK: confirms a NOTICE. For a revocation, it lets the partition move to its next owner.

use bytes::BytesMut;

use super::notice::{Notice, NoticeKind};
use crate::decode::Reader;
use crate::encode::SizedFrame;
use crate::faults::DecodeError;
use crate::op::Op;

/// The request. All fields but `result` repeat those of the [`Notice`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ControlAck {
    /// The notice's ID.
    pub notice_id: u64,
    /// The notice's kind.
    pub kind: NoticeKind,
    /// The subscription's handle on this connection. The protocol calls this field `group_id`.
    pub subscription_id: u16,
    /// The notice's membership epoch.
    pub membership_epoch: u32,
    /// The notice's assignment epoch.
    pub assignment_epoch: u32,
    /// The notice's ownership epoch.
    pub ownership_epoch: u64,
    /// How the client handled the notice. Any result ends a revocation.
    pub result: ControlResult,
}

/// How a client handled a notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ControlResult {
    /// It did what the notice asks.
    Ok = 0,
    /// It considers the notice outdated.
    Stale = 1,
    /// It failed.
    Error = 2,
}

impl ControlAck {
    /// The successful confirmation of a notice.
    #[must_use]
    pub const fn of(notice: &Notice) -> Self {
        let Notice { notice_id, kind, subscription_id, membership_epoch, assignment_epoch, ownership_epoch, .. } =
            *notice;
        let result = ControlResult::Ok;
        Self { notice_id, kind, subscription_id, membership_epoch, assignment_epoch, ownership_epoch, result }
    }

    /// Decodes the payload.
    ///
    /// # Errors
    /// Fails if a field is missing, or the kind or result is unknown.
    pub fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        Ok(Self {
            notice_id: reader.u64("notice_id")?,
            kind: NoticeKind::read(&mut reader, "notice_kind")?,
            subscription_id: reader.u16("group_id")?,
            membership_epoch: reader.u32("membership_epoch")?,
            assignment_epoch: reader.u32("assignment_epoch")?,
            ownership_epoch: reader.u64("ownership_epoch")?,
            result: match reader.u8("result")? {
                0 => ControlResult::Ok,
                1 => ControlResult::Stale,
                2 => ControlResult::Error,
                found => {
                    return Err(DecodeError::UnknownValue { field: "result", found: found.into(), allowed: "0 to 2" });
                }
            },
        })
    }

    /// Appends the complete frame to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        SizedFrame::new(out, Op::ControlAck, 28)
            .u64(self.notice_id)
            .u8(self.kind as u8)
            .u16(self.subscription_id)
            .u32(self.membership_epoch)
            .u32(self.assignment_epoch)
            .u64(self.ownership_epoch)
            .u8(self.result as u8)
            .finish();
    }
}
