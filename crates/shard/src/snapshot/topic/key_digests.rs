//! The section of a snapshot (kind 32) with the [digests of unique keys](crate::key_digests). It is absent if no partition keeps them.
//!
//! It has a count (8 bytes), and then for each such partition, by ascending topic and number:
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | topic, partition | 8 + 8 | its incarnation and number | |
//! | keys | 8 + n × 24 | a count, then by ascending hash: the hash, the last sequence and the digest | another key's job dropped (P4) |

use bytes::{BufMut, BytesMut};
use mortarmq_types::{KeyHash, Seq, TopicIncarnation};

use crate::key_digests::{KEYS_MAX, KeyDigests};
use crate::snapshot::section::{self, Body, Reader, Section};
use crate::snapshot::{SnapshotError, StateSnapshot};
use crate::state::{State, topic_of};

pub(in crate::snapshot) fn put(out: &mut BytesMut, snapshot: &StateSnapshot) {
    let mut found = Vec::new();
    for (id, topic) in snapshot.topics.iter().filter(|(_, topic)| topic.has_unique()) {
        let partitions = topic.partitions.iter().enumerate().filter(|(_, stored)| !stored.key_digests.is_empty());
        found.extend(partitions.map(|(number, stored)| (id, number, &stored.key_digests)));
    }
    if found.is_empty() {
        return;
    }

    section::put(out, Section::KeyDigests, |out| {
        out.put_u64(found.len() as u64);
        for (id, number, digests) in found {
            out.put_u64(id.get());
            out.put_u64(number as u64);
            put_digests(out, digests);
        }
    });
}

pub(in crate::snapshot) fn take(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    if reader.version < 6 {
        return Ok(());
    }
    let Some(mut body) = reader.optional_section(Section::KeyDigests)? else { return Ok(()) };

    let mut previous = (0, 0);
    for _ in 0..body.count("partitions", 24)? {
        let (id, number) = (body.u64()?, body.u64()?);
        let topic = topic_of(&mut state.topics, TopicIncarnation::new(id));
        let topic = topic.filter(|topic| topic.has_unique() && (id, number) > previous);
        let stored = topic.and_then(|topic| topic.partition_mut(number as usize));
        let stored = stored.ok_or_else(|| body.wrong("partition", number))?;
        stored.key_digests = take_digests(&mut body, stored.last_seq)?;
        previous = (id, number);
    }
    body.finish()
}

fn put_digests(out: &mut BytesMut, digests: &KeyDigests) {
    out.put_u64(digests.len() as u64);
    for (hash, (seq, digest)) in digests {
        out.put_u64(hash.get());
        out.put_u64(seq.get());
        out.put_u64(*digest);
    }
}

fn take_digests(body: &mut Body, last_seq: Seq) -> Result<KeyDigests, SnapshotError> {
    let mut digests = KeyDigests::new();
    let mut hash = 0_u64;
    for _ in 0..body.u64_in("keys", 1, KEYS_MAX as u64)? {
        hash = body.u64_in("key hash", hash.saturating_add(1), u64::MAX)?;
        let seq = Seq::new(body.u64_in("sequence", 1, last_seq.get())?);
        digests.insert(KeyHash::new(hash), (seq, body.u64()?));
    }
    Ok(digests)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_keep_their_encoding() {
        let mut bytes = BytesMut::new();
        put_digests(&mut bytes, &KeyDigests::unit(KeyHash::new(4), (Seq::new(5), 6)));

        let golden = "0000000000000001 0000000000000004 0000000000000005 0000000000000006";
        assert_eq!(format!("{bytes:x}"), golden.replace(' ', ""));
    }
}
