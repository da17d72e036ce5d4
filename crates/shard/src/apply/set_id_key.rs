//! `SetIdKey`: [seals](crate::job_ids) the ids of all later messages, unless the cluster has a key.

use std::sync::Arc;

use mortarmq_types::TopicIncarnation;

use super::placement::instruct_further_shards;
use crate::job_ids::IdKey;
use crate::outcome::Outcome;
use crate::placement::Instruction;
use crate::state::State;

pub(super) fn apply(state: &mut State, key: IdKey) -> Outcome {
    if state.catalog.lineage.id_key().is_none()
        && let Some(generation) = Arc::make_mut(&mut Arc::make_mut(&mut state.catalog).lineage).0.last_mut()
    {
        generation.id_key = Some(key);
        seal_all(state);
        instruct_further_shards(state, &Instruction::IdKey(key));
    }
    Outcome::Done
}

pub(super) fn seal_all(state: &mut State) {
    for id in state.topics.keys().copied().collect::<Vec<_>>() {
        seal(state, id);
    }
}

/// Restores invariant 1 of job ids for a topic that the shard has created or adopted.
pub(super) fn seal(state: &mut State, id: TopicIncarnation) {
    if state.catalog.lineage.id_key().is_none() || state.listing(id).sealed_after.is_some() {
        return;
    }

    let partitions = &state.topics[&id].partitions;
    let used = partitions.iter().rposition(|partition| partition.last_seq.get() > 0).map_or(0, |last| last + 1);
    let last_seqs = partitions[..used].iter().map(|partition| partition.last_seq).collect();
    state.relist(id, |listing| listing.sealed_after = Some(last_seqs));
}
