//! The leader's correction to the room in a queue, and its encoding. It needs apply version 4.
//!
//! The publishes of a batch come before the leader's own commands. A length limit would thus give every free place to them, and
//! count them all before any is delivered. The leader knows better, and puts a correction at the start of the batch.

use super::field::{fields, variants};
use crate::state::ready::Volume;

/// How a topic that rejects overflow counts its ready messages, until the end of the batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Room {
    /// As they are.
    #[default]
    Plain,
    /// With these further ones, which wait inside the broker.
    Reserved(Volume),
    /// Without this many, which consumers will take in this batch.
    Credit(u64),
}

impl Room {
    /// The volume that counts toward the limits.
    pub(crate) const fn correct(self, ready: Volume) -> Volume {
        match self {
            Self::Plain => ready,
            Self::Reserved(waiting) => ready.plus(waiting),
            Self::Credit(messages) if ready.messages <= messages => Volume { messages: 0, bytes: 0 },
            Self::Credit(messages) => Volume { messages: ready.messages - messages, bytes: ready.bytes },
        }
    }
}

variants!(Room { 0 => Plain, 1 => Reserved(waiting), 2 => Credit(messages) });
fields!(Volume { messages, bytes });

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use mortarmq_types::TopicIncarnation;

    use super::*;
    use crate::command::{Command, codec};

    #[test]
    fn golden_bytes() {
        let cases = [
            (Room::Plain, "00"),
            (Room::Reserved(Volume { messages: 2, bytes: 3 }), "01 0000000000000002 0000000000000003"),
            (Room::Credit(4), "02 0000000000000004"),
        ];
        for (room, golden) in cases {
            let command = Command::SetRoom { topic: TopicIncarnation::new(7), room };
            let mut encoded = BytesMut::new();
            codec::encode(&mut encoded, &command);
            let encoded = encoded.split_off(4).freeze();

            assert_eq!(format!("{encoded:x}"), format!("42 0000000000000007 {golden}").replace(' ', ""));
            assert_eq!(codec::decode(encoded), Ok(command));
        }
    }
}
