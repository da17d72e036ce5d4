//! The section of a snapshot that exists only in a cluster with several shards (kind 26).
//!
//! Its body is a length (8) and a MessagePack array of these fields:
//!
//! | field | meaning | guards against |
//! |---|---|---|
//! | shards, topics | the [placement table](crate::placement); empty except in shard 0 | a name in two shards |
//! | applied, replicas, leaving, permits | the [`Mandate`] | an instruction that is applied twice |
//! | dead-letter ids | the incarnations that are reserved for dead-letter topics, by source | an incarnation in two shards |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use mortarmq_types::{NodeId, ShardId, TopicIncarnation};
use serde::{Deserialize, Serialize};

use super::section::{self, Reader, Section};
use super::{SnapshotError, StateSnapshot};
use crate::command::placement::{pack, unpack};
use crate::placement::{Mandate, Permit, Placement, ShardRow, TopicRow, key_of};
use crate::state::State;

#[derive(Deserialize, Serialize)]
struct Fields {
    shards: BTreeMap<ShardId, ShardRow>,
    topics: Vec<TopicRow>,
    applied: u64,
    replicas: BTreeMap<NodeId, u32>,
    leaving: BTreeSet<NodeId>,
    permits: Vec<Permit>,
    dead_letter_ids: BTreeMap<TopicIncarnation, TopicIncarnation>,
}

pub(super) fn put(out: &mut BytesMut, snapshot: &StateSnapshot) {
    let StateSnapshot { placement, mandate, dead_letter_ids, .. } = snapshot;
    if !placement.is_in_use() && mandate.applied == 0 {
        return;
    }

    let fields = Fields {
        shards: placement.shards.clone(),
        topics: placement.topics().cloned().collect(),
        applied: mandate.applied,
        replicas: mandate.replicas.clone(),
        leaving: mandate.leaving.clone(),
        permits: mandate.permits.values().cloned().collect(),
        dead_letter_ids: dead_letter_ids.clone().into_iter().collect(),
    };
    let mut packed = BytesMut::new();
    pack(&mut packed, &fields);

    section::put(out, Section::Placement, |out| {
        out.put_u64(packed.len() as u64);
        out.put_slice(&packed);
    });
}

pub(super) fn take(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    let Some(mut body) = reader.optional_section(Section::Placement)? else { return Ok(()) };
    let packed = body.long_bytes("placement")?;
    let fields: Fields = unpack(&packed).ok_or_else(|| body.wrong("placement", packed.len() as u64))?;

    let mut placement = Placement::default();
    placement.shards = fields.shards;
    for row in fields.topics {
        placement.insert(row);
    }
    let permits = fields.permits.into_iter().map(|permit| (key_of(&permit.name), permit)).collect();

    state.placement = Arc::new(placement);
    state.mandate =
        Arc::new(Mandate { applied: fields.applied, replicas: fields.replicas, leaving: fields.leaving, permits });
    state.dead_letter_ids = fields.dead_letter_ids.into_iter().collect();

    match state.placement_fault() {
        Some(what) => Err(body.wrong(what, 0)),
        None if !state.is_sharded() => Err(body.wrong("applied instructions", 0)),
        None => body.finish(),
    }
}
