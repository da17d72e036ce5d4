//! The command that evicts messages, and its encoding.

use bytes::BytesMut;
use mortarmq_types::TopicIncarnation;

use super::codec::{CommandError, Fields};
use super::field::Field;
use super::{IndexRange, STEPS_MAX};

/// Removes messages from the front of a topic's queue while they are expired or over a limit. It names no sequences, so it can
/// follow their publishes in the same batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evict {
    pub topic: TopicIncarnation,
    /// Index entries that the state does not cache, by ascending partition.
    pub ranges: Vec<IndexRange>,
}

/// Each range is stored as a `Some`, and a `None` ends the list.
impl Field for Evict {
    fn write(&self, out: &mut BytesMut) {
        self.topic.write(out);
        for range in &self.ranges {
            true.write(out);
            range.write(out);
        }
        false.write(out);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        let topic = fields.read("topic")?;

        let mut ranges: Vec<IndexRange> = Vec::new();
        while let Some(range) = fields.read::<Option<IndexRange>>("range")? {
            if ranges.len() == STEPS_MAX as usize || ranges.last().is_some_and(|last| last.partition >= range.partition)
            {
                return Err(CommandError::Field { field: "partition", found: range.partition.get().into() });
            }
            ranges.push(range);
        }
        Ok(Self { topic, ranges })
    }
}

#[cfg(test)]
mod tests {
    use mortarmq_types::{Partition, Seq};

    use super::{BytesMut, Evict, IndexRange, TopicIncarnation};
    use crate::command::{Command, codec};

    #[test]
    fn golden_bytes() {
        let golden: &[u8] = b"\x39\0\0\0\0\0\0\0\x07\x01\0\x02\0\0\0\0\0\0\0\x05\0\0\0";
        let range = IndexRange { partition: Partition::new(2), first: Seq::new(5), facts: Vec::new() };
        let command = Command::Evict(Evict { topic: TopicIncarnation::new(7), ranges: vec![range] });
        let mut encoded = BytesMut::new();
        codec::encode(&mut encoded, &command);

        assert_eq!(&encoded[4..], golden);
        assert_eq!(codec::decode(golden.into()), Ok(command));
        assert!((0..golden.len()).all(|end| codec::decode(golden[..end].into()).is_err()));
    }
}
