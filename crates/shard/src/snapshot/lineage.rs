//! The [lineage](crate::lineage) section of a snapshot. Only version 3 has it.
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | count | 8 | number of generations, which follow oldest first | |
//! | cluster_id | 16 | | a handle of another cluster |
//! | commit_index, last_delivery, last_topic | 3 × 8 | the shard's counters when the id was set | a handle that a restore undid |
//! | topic count | 8 | number of topics, which follow by ascending incarnation | |
//! | topic, partition count, last sequences | 8, 8, n × 8 | its messages at that time | a changed or reused `MessageId` |
//!
//! Only after a restore of several shards, these follow for each generation:
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | topic count | 8 | number of topics, which follow by ascending incarnation | |
//! | topic, last delivery | 8, 8 | the counter of the topic's shard at that time | a handle that a restore undid |

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use mortarmq_types::{CommitIndex, DeliveryId, Seq, TopicIncarnation};

use super::SnapshotError;
use super::section::{Body, Reader, Section};
use crate::lineage::{Generation, Lineage};
use crate::state::State;

pub(super) fn put(out: &mut BytesMut, lineage: &Lineage) {
    out.put_u64(lineage.0.len() as u64);
    for generation in &lineage.0 {
        out.put_slice(&generation.cluster_id);
        out.put_u64(generation.commit_index.get());
        out.put_u64(generation.last_delivery.get());
        out.put_u64(generation.last_topic.get());

        out.put_u64(generation.last_seqs.len() as u64);
        for (topic, last_seqs) in &generation.last_seqs {
            out.put_u64(topic.get());
            out.put_u64(last_seqs.len() as u64);
            for seq in last_seqs {
                out.put_u64(seq.get());
            }
        }
    }

    if lineage.0.iter().all(|generation| generation.last_deliveries.is_empty()) {
        return;
    }
    for generation in &lineage.0 {
        out.put_u64(generation.last_deliveries.len() as u64);
        for (topic, last) in &generation.last_deliveries {
            out.put_u64(topic.get());
            out.put_u64(last.get());
        }
    }
}

pub(super) fn take(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    let mut body = reader.section(Section::Lineage)?;
    let lineage = take_lineage(&mut body, state)?;
    Arc::make_mut(&mut state.catalog).lineage = Arc::new(lineage);
    body.finish()
}

fn take_lineage(body: &mut Body, state: &State) -> Result<Lineage, SnapshotError> {
    let count = body.count("generations", 48)?;
    let mut generations: Vec<_> = (0..count).map(|_| take_generation(body, state)).collect::<Result<_, _>>()?;
    if body.is_empty() {
        return Ok(Lineage(generations));
    }

    for generation in &mut generations {
        let mut topic = 0;
        for _ in 0..body.count("topics", 16)? {
            topic = body.u64_in("topic", topic + 1, generation.last_topic.get())?;
            generation.last_deliveries.insert(TopicIncarnation::new(topic), DeliveryId::new(body.u64()?));
        }
    }

    if generations.iter().all(|generation| generation.last_deliveries.is_empty()) {
        return Err(body.wrong("last deliveries", 0));
    }
    Ok(Lineage(generations))
}

fn take_generation(body: &mut Body, state: &State) -> Result<Generation, SnapshotError> {
    let cluster_id = (u128::from(body.u64()?) << 64 | u128::from(body.u64()?)).to_be_bytes();
    let commit_index = CommitIndex::new(body.u64_in("commit_index", 1, state.commit_index.get())?);
    let last_delivery = DeliveryId::new(body.u64_in("last_delivery", 0, state.last_delivery.get())?);
    let last_topic = TopicIncarnation::new(body.u64_in("last_topic", 0, state.last_topic.get())?);

    let mut last_seqs = BTreeMap::new();
    let mut topic = 0;
    for _ in 0..body.count("topics", 16)? {
        topic = body.u64_in("topic", topic + 1, last_topic.get())?;
        let partitions = body.count("partitions", 8)?;
        let seqs = (0..partitions).map(|_| body.u64().map(Seq::new)).collect::<Result<_, _>>()?;
        last_seqs.insert(TopicIncarnation::new(topic), seqs);
    }

    Ok(Generation { cluster_id, commit_index, last_delivery, last_topic, last_seqs, ..Generation::default() })
}
