//! `SetClusterId`: adds a cluster to the [lineage](crate::lineage), unless it is already the current one.

use std::sync::Arc;

use crate::lineage::Generation;
use crate::outcome::Outcome;
use crate::state::State;

pub(super) fn apply(state: &mut State, cluster_id: [u8; 16]) -> Outcome {
    let previous = state.catalog.lineage.cluster_id();
    if previous == Some(cluster_id) {
        return Outcome::Done;
    }

    let State { commit_index, last_delivery, last_topic, .. } = *state;
    let mut generation = Generation { cluster_id, commit_index, last_delivery, last_topic, ..Generation::default() };
    if previous.is_some() {
        for (id, topic) in &state.topics {
            generation.last_seqs.insert(*id, topic.partitions.iter().map(|partition| partition.last_seq).collect());
        }
        state.last_delivery = generation.skip_deliveries();
    }

    let catalog = Arc::make_mut(&mut state.catalog);
    Arc::make_mut(&mut catalog.lineage).0.push(generation);
    Outcome::Done
}
