//! ACK: acknowledges one delivery, or renews its lease.

use bytes::BytesMut;
use mortarmq_types::{DeliveryId, Partition, Seq};

use crate::decode::Reader;
use crate::encode::SizedFrame;
use crate::faults::DecodeError;
use crate::op::Op;

/// Identifies a delivery in ACK and NACK. The topic, partition and sequence number must match those of `delivery_id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveryRef {
    /// The subscription's handle on this connection.
    pub subscription_id: u16,
    /// The topic's handle on this connection.
    pub topic_id: u16,
    /// The message's partition.
    pub partition: Partition,
    /// The message's sequence number in its partition.
    pub seq: Seq,
    /// The delivery to settle or renew.
    pub delivery_id: DeliveryId,
    /// The ownership epoch of the delivery; 0 in a shared group.
    pub ownership_epoch: u64,
}

impl DeliveryRef {
    /// # Units
    /// Bytes on the wire.
    pub(super) const LEN: usize = 2 + 2 + 2 + 8 + 8 + 8;

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            subscription_id: reader.u16("subscription_id")?,
            topic_id: reader.u16("topic_id")?,
            partition: Partition::new(reader.u16("partition")?),
            seq: Seq::new(reader.u64("seq")?),
            delivery_id: DeliveryId::new(reader.u64("delivery_id")?),
            ownership_epoch: reader.u64("ownership_epoch")?,
        })
    }

    pub(super) fn write<'b>(&self, frame: SizedFrame<'b>) -> SizedFrame<'b> {
        frame
            .u16(self.subscription_id)
            .u16(self.topic_id)
            .u16(self.partition.get())
            .u64(self.seq.get())
            .u64(self.delivery_id.get())
            .u64(self.ownership_epoch)
    }
}

/// The request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The delivery to settle or renew.
    pub delivery: DeliveryRef,
    /// Whether to renew the lease (PROGRESS) instead of settling the delivery.
    pub is_progress: bool,
}

impl Ack {
    /// Decodes the payload.
    ///
    /// # Errors
    /// Fails if a field is missing or a flag is unknown.
    #[inline]
    pub fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let delivery = DeliveryRef::read(&mut reader)?;
        let flags = reader.flags("ACK flags", FLAG_PROGRESS)?;
        Ok(Self { delivery, is_progress: flags & FLAG_PROGRESS != 0 })
    }

    /// Appends the complete frame to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        let frame = SizedFrame::new(out, Op::Ack, DeliveryRef::LEN + 2);
        self.delivery.write(frame).u16(if self.is_progress { FLAG_PROGRESS } else { 0 }).finish();
    }
}

const FLAG_PROGRESS: u16 = 1;
