//! Eviction when the shard reaches its entry limit (failure rule 9).
//!
//! In order, it evicts cached index entries, which can be read again; producers idle for over ten minutes; and idempotency keys
//! and settle runs older than a minute. Nothing is evicted within its guaranteed window (P3, P6): if nothing can be evicted, new
//! entries are rejected.

use crate::apply::Shard;
use crate::command::STEPS_MAX;
use crate::idempotency::KEEP_LEAST_MS;
use crate::producer::Producers;
use crate::state::{State, topic_of};
use mortarmq_types::mutant;

impl Shard {
    /// Forgets the producers of all topics, to implement [`Mutant::DedupLostInSnapshot`]. Never called in a build without mutants.
    ///
    /// [`Mutant::DedupLostInSnapshot`]: mortarmq_types::Mutant::DedupLostInSnapshot
    pub fn forget_producers(&mut self) {
        let ids: Vec<_> = self.state.topics.keys().copied().collect();
        for id in ids {
            if let Some(topic) = topic_of(&mut self.state.topics, id) {
                topic.producers = Producers::default();
            }
            self.state.entries.producer_ages.set(id, None);
        }
        self.state.producer_entries = self.state.routing.producer_entries();
    }
}

/// Evicts until `needed` new entries fit, the steps run out or nothing more can be evicted. All index entries of a partition
/// cost one step together; every other entry costs one step.
pub(super) fn make(state: &mut State, needed: u64) {
    let limit = state.defaults().state_entries_max;
    let is_short = |state: &State| state.entries().saturating_add(needed) > limit;
    let mut steps = STEPS_MAX;
    while is_short(state) && steps > 0 {
        steps -= 1;
        if drop_facts(state) {
            continue;
        }
        let gone = forget_producers(state, steps)
            .or_else(|| forget_route_producers(state, steps))
            .or_else(|| forget_keys(state, steps))
            .or_else(|| forget_route_keys(state, steps))
            .or_else(|| forget_runs(state, steps));
        let Some(gone) = gone else { return };
        steps = steps.saturating_sub(gone);
    }
}

/// Evicts index entries from the oldest topic that has any.
fn drop_facts(state: &mut State) -> bool {
    let Some(place) = state.entries.first_with_facts() else { return false };
    let (id, number) = place;
    let topic =
        topic_of(&mut state.topics, id).expect("invariant 10: index entries are counted only for existing topics");
    let partition = topic
        .partition_mut(number.index())
        .expect("invariant 10: index entries are counted only for existing partitions");
    let before = partition.facts.len();
    partition.facts.clear(partition.last_seq);
    topic.facts -= before as u64;
    state.entries.count_facts(place, before, 0);
    true
}

fn forget_producers(state: &mut State, steps: u32) -> Option<u32> {
    let id = state.entries.producer_ages.due(state.time)?;
    let now = state.now(&state.topics[&id]).cluster;
    let topic = topic_of(&mut state.topics, id)?;
    let producers = &mut topic.producers;
    let before = producers.entries();
    let lines = producers.forget_idle(now, IDLE_LEAST_MS, FORGET_MAX.min(steps as usize));
    mutant!(ProducerEvictedEarly, producers.forget_idle(now, IDLE_LEAST_MS - 65_000, usize::MAX));
    state.producer_entries -= before - producers.entries();
    state.entries.age_producers(id, topic);
    (lines > 0).then(|| u32::try_from(lines).unwrap_or(u32::MAX))
}

fn forget_keys(state: &mut State, steps: u32) -> Option<u32> {
    let id = state.entries.key_ages.due(state.time)?;
    let now = state.now(&state.topics[&id]).cluster;
    let topic = topic_of(&mut state.topics, id)?;
    let keys = &mut topic.keys;
    let mut gone = keys.forget(now, KEEP_LEAST_MS, steps.max(1));
    mutant!(KeyEvictedEarly, gone += keys.forget(now, KEEP_LEAST_MS - 5000, u32::MAX));
    state.entries.keys -= u64::from(gone);
    state.entries.age_keys(id, topic);
    (gone > 0).then_some(gone)
}

fn forget_route_producers(state: &mut State, steps: u32) -> Option<u32> {
    let id = state.routing.producer_ages.due(state.time)?;
    let limit = FORGET_MAX.min(steps as usize);

    let gone = state.change_route_producers(id, |producers, now| producers.forget_idle(now, IDLE_LEAST_MS, limit));
    (gone > 0).then_some(gone as u32)
}

fn forget_route_keys(state: &mut State, steps: u32) -> Option<u32> {
    let id = state.routing.key_ages.due(state.time)?;

    let gone = state.change_route_keys(id, |keys, now| keys.forget(now, KEEP_LEAST_MS, steps.max(1)));
    (gone > 0).then_some(gone)
}

fn forget_runs(state: &mut State, steps: u32) -> Option<u32> {
    let (_, (id, number)) = state.entries.run_ages.due(state.time)?;
    let now = state.group_now(id).cluster;
    let partition = state.group_mut(id)?.partitions.get_mut(number.index())?;
    let before = partition.settled_runs();
    partition.forget_settles(now, steps.max(1) as usize);
    let gone = before - partition.settled_runs();
    state.retime(id, number);
    (gone > 0).then(|| u32::try_from(gone).unwrap_or(u32::MAX))
}

/// The minimum time for which a producer is remembered after its last publish (P3).
pub(crate) const IDLE_LEAST_MS: u64 = 600_000;
/// The maximum number of producers evicted at a time.
const FORGET_MAX: usize = 64;
