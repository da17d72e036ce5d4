//! HEARTBEAT: renews a consumer's session, or leaves the group.

use bytes::BytesMut;
use mortarmq_types::MemberId;

use crate::decode::Reader;
use crate::encode::SizedFrame;
use crate::faults::DecodeError;
use crate::op::Op;

/// The request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The subscription's handle on this connection.
    pub subscription_id: u16,
    /// The ID of the consumer's session.
    pub member_id: MemberId,
    /// The client's membership epoch; ignored in a shared group.
    pub membership_epoch: u32,
    /// The client's assignment epoch; ignored in a shared group.
    pub assignment_epoch: u32,
    /// Whether to renew the session or leave the group.
    pub state: HeartbeatState,
}

/// The action of a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum HeartbeatState {
    /// Renew the session.
    Active = 0,
    /// Leave the group and release all leases.
    Leave = 1,
}

impl Heartbeat {
    /// Decodes the payload.
    ///
    /// # Errors
    /// Fails if a field is missing or the state is unknown.
    pub fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        Ok(Self {
            subscription_id: reader.u16("subscription_id")?,
            member_id: MemberId::new(reader.u64("member_id")?),
            membership_epoch: reader.u32("membership_epoch")?,
            assignment_epoch: reader.u32("assignment_epoch")?,
            state: if reader.boolean("state")? { HeartbeatState::Leave } else { HeartbeatState::Active },
        })
    }

    /// Appends the complete frame to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        SizedFrame::new(out, Op::Heartbeat, 19)
            .u16(self.subscription_id)
            .u64(self.member_id.get())
            .u32(self.membership_epoch)
            .u32(self.assignment_epoch)
            .u8(self.state as u8)
            .finish();
    }
}
