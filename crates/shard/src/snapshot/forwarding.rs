//! The section of a snapshot (kind 22) that holds the positions of the forwarder. It is absent if no dead letter waits.
//!
//! It has a count (8 bytes), and then for each position, by ascending topic and partition:
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | topic | 8 | the dead-letter topic | |
//! | partition | 2 | its partition | |
//! | seq | 8 | the next dead letter | one that is forwarded twice, or never (P4) |

use bytes::{BufMut, BytesMut};
use mortarmq_types::{Partition, Seq, TopicIncarnation};

use super::SnapshotError;
use super::section::{self, Reader, Section};
use crate::forwarding::Forwarding;
use crate::state::State;

pub(super) fn put(out: &mut BytesMut, forwarding: &Forwarding) {
    if forwarding.is_empty() {
        return;
    }

    section::put(out, Section::Forwarding, |out| {
        out.put_u64(forwarding.len() as u64);
        for ((topic, partition), seq) in forwarding {
            out.put_u64(topic.get());
            out.put_u16(partition.get());
            out.put_u64(seq.get());
        }
    });
}

pub(super) fn take(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    let Some(mut body) = reader.optional_section(Section::Forwarding)? else { return Ok(()) };

    for _ in 0..body.count("positions", 18)? {
        let key = (TopicIncarnation::new(body.u64()?), Partition::new(body.u16()?));
        let seq = Seq::new(body.u64()?);
        if state.forwarding.get_next(&key).is_some() || !state.can_forward_from(key, seq) {
            return Err(body.wrong("position", seq.get()));
        }
        state.forwarding.insert(key, seq);
    }
    body.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn section_keeps_its_encoding() {
        let mut bytes = BytesMut::new();
        put(&mut bytes, &Forwarding::unit((TopicIncarnation::new(2), Partition::new(3)), Seq::new(4)));
        bytes.truncate(bytes.len() - size_of::<u32>());

        let golden =
            "16 0000000000000000 0000 000000000000001a 0000000000000001 0000000000000002 0003 0000000000000004";
        assert_eq!(format!("{bytes:x}"), golden.replace(' ', ""));
    }
}
