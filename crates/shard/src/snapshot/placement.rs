//! The section of a snapshot that exists only in a cluster with several shards (kind 26).
//!
//! Its body is a length (8) and a MessagePack array of these fields:
//!
//! | field | meaning | guards against |
//! |---|---|---|
//! | shards, topics, exchanges, moves, plan, removed shards | the [placement table](crate::placement); empty except in shard 0 | a name in two shards |
//! | applied, last move end, replicas, leaving, permits | the [`AppliedPlacement`] | an instruction that is applied twice |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use mortarmq_types::{MoveId, NodeId, ShardId};
use serde::{Deserialize, Serialize};

use super::section::{self, Reader, Section};
use super::{SnapshotError, StateSnapshot};
use crate::message_pack::{pack, unpack};
use crate::placement::plan::Plan;
use crate::placement::{AppliedPlacement, ExchangeRow, MoveRow, Permit, Placement, ShardRow, TopicRow, key_of};
use crate::state::State;

#[derive(Deserialize, Serialize)]
struct Fields {
    shards: BTreeMap<ShardId, ShardRow>,
    topics: Vec<TopicRow>,
    exchanges: BTreeMap<String, ExchangeRow>,
    moves: BTreeMap<MoveId, MoveRow>,
    plan: Arc<Plan>,
    removed: BTreeMap<ShardId, ShardRow>,
    applied: u64,
    last_move_end: u64,
    replicas: BTreeMap<NodeId, u32>,
    leaving: BTreeSet<NodeId>,
    permits: Vec<Permit>,
}

pub(super) fn put(out: &mut BytesMut, snapshot: &StateSnapshot) {
    let StateSnapshot { placement, applied_placement, .. } = snapshot;
    if !placement.is_in_use() && applied_placement.applied == 0 {
        return;
    }

    let fields = Fields {
        shards: placement.shards.clone(),
        topics: placement.topics().cloned().collect(),
        exchanges: placement.exchanges.clone().into_iter().collect(),
        moves: placement.moves.clone(),
        plan: Arc::clone(&placement.plan),
        removed: placement.removed.clone(),
        applied: applied_placement.applied,
        last_move_end: applied_placement.last_move_end,
        replicas: applied_placement.replicas.clone(),
        leaving: applied_placement.leaving.clone(),
        permits: applied_placement.permits.values().cloned().collect(),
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
    placement.exchanges = fields.exchanges.into_iter().collect();
    placement.moves = fields.moves;
    placement.plan = fields.plan;
    placement.removed = fields.removed;
    for row in fields.topics {
        placement.insert(row);
    }
    let permits = fields.permits.into_iter().map(|permit| (key_of(&permit.name), permit)).collect();

    state.placement = Arc::new(placement);
    state.applied_placement = Arc::new(AppliedPlacement {
        applied: fields.applied,
        replicas: fields.replicas,
        leaving: fields.leaving,
        exported: BTreeMap::new(),
        last_move_end: fields.last_move_end,
        permits,
    });

    match state.placement_fault() {
        Some(what) => Err(body.wrong(what, 0)),
        None if !state.is_sharded() => Err(body.wrong("applied instructions", 0)),
        None => body.finish(),
    }
}
