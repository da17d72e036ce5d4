//! `RaiseApplyVersion`: applies the commands after this one under a newer version of the rules. The version never decreases.

use super::trim;
use crate::effect::Effect;
use crate::outcome::Outcome;
use crate::rule::Rule;
use crate::state::{State, topic_of};
use mortarmq_types::{Partition, Seq, TopicIncarnation, TopicTime};
use std::sync::Arc;

pub(super) fn apply(state: &mut State, version: u32, effects: &mut Vec<Effect>) -> Outcome {
    // Until the cluster defaults are written, there is no version to raise. The leader retries.
    let Some(defaults) = &mut state.defaults else { return Outcome::Done };
    let old_version = defaults.apply_version;
    defaults.apply_version = old_version.max(version);

    if state.has_gained(Rule::RetainUntilDue, old_version) {
        retain_until_due(state);
    }
    if state.has_gained(Rule::TrimRollsSegment, old_version) {
        free_emptied_partitions(state, effects);
    }
    if state.has_gained(Rule::RetentionFollowsSchedule, old_version) {
        unmark_due_times(state);
    }
    for id in state.topics.keys().copied().collect::<Vec<_>>() {
        upgrade_topic(state, id, old_version, effects);
    }
    Outcome::Done
}

/// Adapts a topic to the rules that the shard has gained since `old_version`. A topic that arrives from another shard needs this too.
pub(super) fn upgrade_topic(state: &mut State, id: TopicIncarnation, old_version: u32, effects: &mut Vec<Effect>) {
    if state.has_gained(Rule::EveryReadGroupWorks, old_version) {
        state.add_stored_workers(id);
    }

    if state.has_gained(Rule::ExpiredMessagesFreeLimits, old_version) && state.topics[&id].has_ttl {
        // The stored messages may expire in any order.
        let topic = topic_of(&mut state.topics, id).expect("looked up by the caller");
        for number in 0..topic.partitions.len() {
            let stored = topic.partition_mut(number).expect("counted above");
            if stored.last_seq != Seq::ZERO {
                stored.kept.expiry_order.early = vec![(stored.last_seq, TopicTime::ZERO)];
            }
        }
        effects.push(Effect::TopicProgressed(id));
    }

    if state.has_gained(Rule::TopicsTrackKeys, old_version) {
        // Any stored message may have a key.
        let topic = topic_of(&mut state.topics, id).expect("looked up by the caller");
        if topic.partitions.iter().any(|stored| stored.last_seq > Seq::ZERO) {
            topic.note_first_key(&mut state.groups);
        }
    }

    if state.has_gained(Rule::RetriesAreExempt, old_version) || state.has_gained(Rule::HotKeysAreCapped, old_version) {
        let caps_hot_keys = state.has(Rule::HotKeysAreCapped);
        for group in state.topics[&id].groups.values() {
            let settings = &mut state.groups.get_mut(group).expect("invariant 1: a topic's groups exist").settings;
            settings.traits.exempts_retries = true;
            settings.traits.caps_hot_keys = caps_hot_keys;
            effects.push(Effect::GroupProgressed(*group));
        }
    }

    if state.has_gained(Rule::ReadQueueWorksAlone, old_version) {
        // A link or redrive may be waiting for a group that no longer counts.
        effects.push(Effect::TopicProgressed(id));
    }
}

/// Under version 1, a partition kept its newest segment even if all of its messages were trimmed. No later trim would free it.
fn free_emptied_partitions(state: &State, effects: &mut Vec<Effect>) {
    for (id, topic) in &state.topics {
        for (number, partition) in topic.partitions.iter().enumerate() {
            if partition.last_seq > Seq::ZERO && partition.kept.first_seq > partition.last_seq {
                trim::let_go(state, *id, Partition::from_index(number), effects);
            }
        }
    }
}

/// Under version 2, the marks held future due times, even of purged messages. The schedule has those that still matter.
fn unmark_due_times(state: &mut State) {
    for topic in state.topics.values_mut() {
        let now = topic.clock.read(state.time, state.gaps_ms, state.missed_ms).cluster;
        for number in 0..topic.partitions.len() {
            if topic.partitions[number].kept.stored_at > now {
                Arc::make_mut(topic).partition_mut(number).expect("counted above").kept.cap(now);
            }
        }
    }
}

/// Under version 1, the retention of a delayed message started when it was stored. Moves that start to its partition's latest
/// due time, which takes no step per message.
fn retain_until_due(state: &mut State) {
    let ids: Vec<_> = state.topics.iter().filter(|(_, topic)| topic.delayed > 0).map(|(id, _)| *id).collect();
    for id in ids {
        let topic = topic_of(&mut state.topics, id).expect("listed above");
        for number in 0..topic.partitions.len() {
            let schedule = &topic.partitions[number].schedule;
            if let Some((lowest, due)) = schedule.lowest().zip(schedule.latest_due()) {
                topic.partition_mut(number).expect("counted above").kept.postpone(lowest, due);
            }
        }
    }
}
