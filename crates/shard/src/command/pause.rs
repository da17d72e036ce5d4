//! The command that pauses or resumes a group, and its encoding.

use bytes::{BufMut, BytesMut};
use mortarmq_types::TopicIncarnation;

use super::codec::{CommandError, Fields, put_text};

/// Pauses or resumes a group. Pausing a topic's queue creates it if needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetPaused {
    pub topic: TopicIncarnation,
    pub group: String,
    /// Whether the group is paused afterward.
    pub is_paused: bool,
}

impl SetPaused {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.topic.get());
        put_text(out, &self.group);
        out.put_u8(self.is_paused.into());
    }

    pub(super) fn decode(fields: &mut Fields) -> Result<Self, CommandError> {
        Ok(Self { topic: fields.topic()?, group: fields.text()?, is_paused: fields.flag("is_paused")? })
    }
}

#[cfg(test)]
mod tests {
    use super::{BytesMut, SetPaused, TopicIncarnation};
    use crate::command::{Command, codec};

    #[test]
    fn golden_bytes() {
        let golden: &[u8] = b"\x2c\0\0\0\0\0\0\0\x07\0\x01g\x01";
        let command =
            Command::SetPaused(SetPaused { topic: TopicIncarnation::new(7), group: "g".to_owned(), is_paused: true });
        let mut encoded = BytesMut::new();
        codec::encode(&mut encoded, &command);

        assert_eq!(&encoded[4..], golden);
        assert_eq!(codec::decode(golden.into()), Ok(command));
        assert!((0..golden.len()).all(|end| codec::decode(golden[..end].into()).is_err()));
    }
}
