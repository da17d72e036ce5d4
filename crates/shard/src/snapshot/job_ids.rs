//! The section of a snapshot (kind 31) that holds the key of the [job ids](crate::job_ids), and the point from which each topic is
//! sealed. It is absent without either. A shard can get the key just before its own `apply_version` rises to 6.
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | generation | 8 | the position in the lineage, from 1, of the cluster that chose the key; 0 in the image of a family | |
//! | key | 16 | unless that is 0 | ids that name no job after a restart |
//! | topic count | 8 | number of sealed topics, which follow in order of their names | |
//! | topic, partition count, last sequences | 8, 8, n × 8 | its messages with plain ids | a job whose id changes |

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use mortarmq_types::{Seq, TopicIncarnation};

use super::SnapshotError;
use super::section::{self, Reader, Section};
use crate::catalog::Catalog;
use crate::job_ids::IdKey;
use crate::state::State;

pub(super) fn put(out: &mut BytesMut, catalog: &Catalog) {
    let key = (1..).zip(&catalog.lineage.0).find_map(|(number, generation)| Some((number, generation.id_key?)));
    let sealed: Vec<_> = catalog.topics().filter_map(|(_, it)| Some((it.id, it.sealed_after.as_ref()?))).collect();
    if key.is_none() && sealed.is_empty() {
        return;
    }

    section::put(out, Section::JobIds, |out| {
        out.put_u64(key.map_or(0, |(number, _)| number));
        key.into_iter().for_each(|(_, key)| out.put_slice(&key.0));

        out.put_u64(sealed.len() as u64);
        for (topic, last_seqs) in sealed {
            out.put_u64(topic.get());
            out.put_u64(last_seqs.len() as u64);
            last_seqs.iter().for_each(|seq| out.put_u64(seq.get()));
        }
    });
}

pub(super) fn take(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    let Some(mut body) = reader.optional_section(Section::JobIds)? else { return Ok(()) };

    let generations = &mut Arc::make_mut(&mut Arc::make_mut(&mut state.catalog).lineage).0;
    let number = body.u64_in("generation", 0, generations.len() as u64)?;
    if number > 0 {
        let key = u128::from(body.u64()?) << 64 | u128::from(body.u64()?);
        generations[number as usize - 1].id_key = Some(IdKey(key.to_be_bytes()));
    }

    let count = body.count("topics", 16)?;
    let mut previous = None;
    for _ in 0..count {
        let id = TopicIncarnation::new(body.u64()?);
        let name = state.topics.get(&id).map(|topic| topic.name.clone());
        if name <= previous {
            return Err(body.wrong("topic", id.get()));
        }
        previous = name;

        let last_seqs =
            (0..body.count("partitions", 8)?).map(|_| body.u64().map(Seq::new)).collect::<Result<_, _>>()?;
        state.relist(id, |listing| listing.sealed_after = Some(last_seqs));
    }

    let are_missing = if number > 0 { count != state.topics.len() } else { count == 0 };
    if are_missing { Err(body.wrong("topics", count as u64)) } else { body.finish() }
}
