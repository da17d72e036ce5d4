//! The `ChangeJob` command and its encoding.

use bytes::{BufMut, BytesMut};
use mortarmq_types::{Partition, Seq, TopicIncarnation};

use super::codec::{CommandError, Fields, put_text};

/// Cancels or reschedules one message in one group. Needs apply version 3.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeJob {
    pub topic: TopicIncarnation,
    /// The group's name. The group `default` is created if it is missing.
    pub group: String,
    pub partition: Partition,
    pub seq: Seq,
    /// The change.
    pub action: JobAction,
    /// A random id that makes a repeat of the request harmless; 0 for none.
    pub request_id: u64,
}

/// A change to one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub enum JobAction {
    /// Drops the message.
    Cancel,
    /// Gives the message a new due time.
    Reschedule {
        /// The time from now until it is due.
        delay_ms: u64,
    },
}

impl ChangeJob {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.topic.get());
        put_text(out, &self.group);
        out.put_u16(self.partition.get());
        out.put_u64(self.seq.get());
        out.put_u64(self.request_id);

        match self.action {
            JobAction::Cancel => out.put_u8(0),
            JobAction::Reschedule { delay_ms } => {
                out.put_u8(1);
                out.put_u64(delay_ms);
            }
        }
    }

    pub(super) fn decode(fields: &mut Fields) -> Result<Self, CommandError> {
        Ok(Self {
            topic: fields.topic()?,
            group: fields.text()?,
            partition: Partition::new(fields.u16()?),
            seq: Seq::new(fields.u64()?),
            request_id: fields.u64()?,
            action: match fields.u8()? {
                0 => JobAction::Cancel,
                1 => JobAction::Reschedule { delay_ms: fields.u64()? },
                found => return Err(CommandError::Field { field: "action", found: u64::from(found) }),
            },
        })
    }
}
