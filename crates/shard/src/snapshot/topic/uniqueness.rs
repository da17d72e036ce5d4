//! The section of a snapshot (kind 28) that says which messages are unique or distinct. It is absent if no topic has stored one.
//!
//! It has a count (8 bytes), and then for each such topic, by ascending id:
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | topic | 8 | its incarnation | |
//! | uniqueness | 1 | the highest that it has stored: 1 distinct, 2 unique | replicas that scan differently |
//! | runs | 8 + n × 9 | for each partition: a count, then each run's start (8) and uniqueness (1; 0 unstated) | a different job dropped (P4) |

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use mortarmq_delivery::Uniqueness;
use mortarmq_types::{Seq, TopicIncarnation};

use crate::snapshot::section::{self, Body, Reader, Section};
use crate::snapshot::{SnapshotError, StateSnapshot};
use crate::state::{State, topic_of};
use crate::uniqueness::{RUNS_MAX, UniquenessRuns};

pub(in crate::snapshot) fn put(out: &mut BytesMut, snapshot: &StateSnapshot) {
    let topics: Vec<_> = snapshot.topics.iter().filter(|(_, topic)| topic.uniqueness != Uniqueness::Unstated).collect();
    if topics.is_empty() {
        return;
    }

    section::put(out, Section::Uniqueness, |out| {
        out.put_u64(topics.len() as u64);
        for (id, topic) in topics {
            out.put_u64(id.get());
            out.put_u8(topic.uniqueness as u8);
            for partition in &topic.partitions {
                put_runs(out, &partition.uniqueness);
            }
        }
    });
}

pub(in crate::snapshot) fn take(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    if reader.version < 5 {
        return Ok(());
    }
    let Some(mut body) = reader.optional_section(Section::Uniqueness)? else { return Ok(()) };

    let mut id = TopicIncarnation::ZERO;
    for _ in 0..body.count("topics", 17)? {
        id = TopicIncarnation::new(body.u64_in("topic", id.get() + 1, state.last_topic.get())?);
        let Some(topic) = topic_of(&mut state.topics, id) else { return Err(body.wrong("topic", id.get())) };
        let highest = take_uniqueness(&mut body, &ALL[1..])?;
        topic.raise_uniqueness(&mut state.groups, highest);

        for partition in &mut topic.partitions {
            let runs = take_runs(&mut body, partition.last_seq, highest)?;
            // Empty partitions may share their state.
            if runs != partition.uniqueness {
                Arc::make_mut(partition).uniqueness = runs;
            }
        }
    }
    body.finish()
}

fn put_runs(out: &mut BytesMut, runs: &UniquenessRuns) {
    out.put_u64(runs.0.len() as u64);
    for (start, uniqueness) in &runs.0 {
        out.put_u64(start.get());
        out.put_u8(*uniqueness as u8);
    }
}

fn take_runs(body: &mut Body, last_seq: Seq, highest: Uniqueness) -> Result<UniquenessRuns, SnapshotError> {
    let mut runs = UniquenessRuns::default();
    let mut start = Seq::ZERO;
    for _ in 0..body.u64_in("runs", 0, RUNS_MAX as u64)? {
        start = Seq::new(body.u64_in("run start", start.next().get(), last_seq.get())?);
        runs.0.push_back((start, take_uniqueness(body, &ALL[..=highest as usize])?));
    }
    Ok(runs)
}

fn take_uniqueness(body: &mut Body, allowed: &[Uniqueness]) -> Result<Uniqueness, SnapshotError> {
    let number = body.u8()?;
    let found = allowed.iter().find(|uniqueness| **uniqueness as u8 == number);
    found.copied().ok_or_else(|| body.wrong("uniqueness", number.into()))
}

const ALL: [Uniqueness; 3] = [Uniqueness::Unstated, Uniqueness::Distinct, Uniqueness::Unique];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_keep_their_encoding() {
        let mut bytes = BytesMut::new();
        put_runs(&mut bytes, &UniquenessRuns((4..).map(Seq::new).zip(ALL).collect()));

        let golden = "0000000000000003 0000000000000004 00 0000000000000005 01 0000000000000006 02";
        assert_eq!(format!("{bytes:x}"), golden.replace(' ', ""));
    }
}
