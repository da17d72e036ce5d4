//! The command that evicts messages, and its encoding.

use bytes::{BufMut, BytesMut};
use mortarmq_types::TopicIncarnation;

use super::codec::{CommandError, Fields};
use super::deliver::{get_range, put_range};
use super::{IndexRange, STEPS_MAX};

/// Removes messages from the front of a topic's queue while they are expired or over a limit. It names no sequences, so it can
/// follow their publishes in the same batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evict {
    pub topic: TopicIncarnation,
    /// Index entries that the state does not cache, by ascending partition.
    pub ranges: Vec<IndexRange>,
}

impl Evict {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.topic.get());
        for range in &self.ranges {
            put_range(out, Some(range));
        }
        put_range(out, None);
    }

    pub(super) fn decode(fields: &mut Fields) -> Result<Self, CommandError> {
        let topic = fields.topic()?;

        let mut ranges: Vec<IndexRange> = Vec::new();
        while let Some(range) = get_range(fields)? {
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
