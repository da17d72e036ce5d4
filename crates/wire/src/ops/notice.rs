//! NOTICE: tells a member of an exclusive group that it gains or loses a partition.

use bytes::BytesMut;
use mortarmq_types::{MemberId, Partition};

use crate::decode::Reader;
use crate::encode::SizedFrame;
use crate::faults::DecodeError;
use crate::op::Op;

/// The frame. It is ordered with the MSG frames of its subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Notice {
    /// Identifies the notice within the group; see [`NoticeKind::notice_id`].
    pub notice_id: u64,
    /// Whether the ownership begins or is about to end.
    pub kind: NoticeKind,
    /// The subscription's handle on this connection. The protocol calls this field `group_id`.
    pub subscription_id: u16,
    /// The group's membership epoch.
    pub membership_epoch: u32,
    /// The group's assignment epoch.
    pub assignment_epoch: u32,
    /// Identifies the ownership. A later owner of the partition has a higher one.
    pub ownership_epoch: u64,
    /// The topic's handle on this connection.
    pub topic_id: u16,
    /// The partition.
    pub partition: Partition,
    /// The owner.
    pub member_id: MemberId,
}

/// What a notice announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum NoticeKind {
    /// The member owns the partition.
    Assign = 0,
    /// The member must finish or release the partition's messages, and then send CONTROL_ACK.
    Revoke = 1,
}

impl NoticeKind {
    /// The ID of this kind of notice for an ownership.
    #[must_use]
    pub const fn notice_id(self, ownership_epoch: u64) -> u64 {
        ownership_epoch << 1 | self as u64
    }

    pub(super) fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        Ok(if reader.boolean(field)? { Self::Revoke } else { Self::Assign })
    }
}

impl Notice {
    /// Decodes the payload.
    ///
    /// # Errors
    /// Fails if a field is missing or the kind is unknown.
    pub fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        Ok(Self {
            notice_id: reader.u64("notice_id")?,
            kind: NoticeKind::read(&mut reader, "kind")?,
            subscription_id: reader.u16("group_id")?,
            membership_epoch: reader.u32("membership_epoch")?,
            assignment_epoch: reader.u32("assignment_epoch")?,
            ownership_epoch: reader.u64("ownership_epoch")?,
            topic_id: reader.u16("topic_id")?,
            partition: Partition::new(reader.u16("partition")?),
            member_id: MemberId::new(reader.u64("member_id")?),
        })
    }

    /// Appends the complete frame to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        SizedFrame::new(out, Op::Notice, 39)
            .u64(self.notice_id)
            .u8(self.kind as u8)
            .u16(self.subscription_id)
            .u32(self.membership_epoch)
            .u32(self.assignment_epoch)
            .u64(self.ownership_epoch)
            .u16(self.topic_id)
            .u16(self.partition.get())
            .u64(self.member_id.get())
            .finish();
    }
}
