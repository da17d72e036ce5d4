//! Dead-lettering: the command that settles a dead message on its group also stores its dead letter.
//!
//! The dead-letter topic is created with the first dead letter, or for a task that handles them. It has the partitions of its source, and
//! is deleted with it.
//! Neither it nor its group `default` counts toward the catalog limits, because a limit must never lose a message. Their number
//! is still bounded: there is at most one such topic per created topic.
//!
//! A queue whose profile names a topic forwards its dead letters there instead, as ordinary messages of that topic.

use super::{append, create_group, create_topic};
use crate::dead_letter::{DEAD_LETTER_GROUP, Envelope};
use crate::effect::{CopyEffect, Effect, MessageLocation};
use crate::ledger::DeathDetail;
use crate::names::{dead_letter_name, name_key};
use crate::rule::Rule;
use crate::settings::{Preset, Setting, SettingsPatch};
use crate::state::group_partitions::GroupPartitions;
use crate::state::{State, Topic, topic_of};
use mortarmq_delivery::{Death, Ended, GroupPartition, MessageMeta};
use mortarmq_types::{GroupId, KeyHash, Partition, Seq, TopicIncarnation};

/// Assigns a dead letter its sequence in the dead-letter topic, and returns the detail text for the ledger. The command
/// that settles the message also stores its dead letter, so a crash cannot separate the two.
///
/// # Panics
/// If the group does not exist, or belongs to a dead-letter topic, whose messages are never dead-lettered.
/// # Source
/// P4.
pub(super) fn store(
    state: &mut State,
    id: GroupId,
    partition: Partition,
    ended: &Ended,
    reason: Death,
    error: &str,
    effects: &mut Vec<Effect>,
) -> String {
    let group = &state.groups[&id];
    let source = group.topic;
    let name = format!("{}/{}", state.topics[&source].name, group.name);
    let forwards_to = state.forwards_to(group);
    let has_exchange = state.forwards(group);
    let envelope = Envelope::new((id, name), forwards_to.map(|_| source), partition, ended, reason, error);
    let payload_bytes = envelope.payload_bytes(ended.size_bytes);
    // A redriven message's own record may be gone. Its dead letter still exists: it is unpinned only after this copy.
    let from = match ended.source {
        Some(seq) => MessageLocation { topic: topic_for(state, source), partition, seq },
        None => MessageLocation { topic: source, partition, seq: ended.seq },
    };
    let (target, partition) = match forwards_to {
        Some(target) => (target, place(&state.topics[&source], &state.topics[&target], partition, ended.key_hash)),
        None => (topic_for(state, source), partition),
    };
    let fact = MessageMeta { key_hash: ended.key_hash, size_bytes: payload_bytes, expires_at_ms: 0 };
    let seq = append::copy(state, target, partition, fact, 0);
    let is_evicted =
        reason == Death::Overflow && forwards_to.is_none() && state.has(Rule::EvictedDeadLettersAreBounded);
    if state.has(Rule::DefaultsKeepUnfinishedWork) {
        let topic = topic_of(&mut state.topics, target).expect("appended to above");
        let kept = &mut topic.partition_mut(partition.index()).expect("appended to above").kept;
        kept.has_dead_letters = true;
        if !has_exchange {
            kept.evicted_from = Seq::ZERO;
        } else if is_evicted && kept.evicted_from == Seq::ZERO {
            kept.evicted_from = seq;
        }
    }
    if has_exchange && forwards_to.is_none() {
        state.forwarding.entry((target, partition)).or_insert(seq);
    }

    effects.push(Effect::Copy(Box::new(CopyEffect {
        from,
        to: MessageLocation { topic: target, partition, seq },
        commit_index: state.commit_index,
        key_hash: ended.key_hash,
        payload_bytes,
        envelope,
        unwraps: ended.source.is_some(),
    })));
    DeathDetail { topic: &state.topics[&target].name, seq, error }.encode()
}

/// The partition of a forwarded message: that of its priority or its key (P8), or else one that follows from its own.
fn place(source: &Topic, target: &Topic, own: Partition, key: KeyHash) -> Partition {
    if let Some(partition) = target.priority_of_copy(source, own) {
        return partition;
    }

    Partition::from_index(if key.is_some() {
        target.partition_of_key(key)
    } else {
        own.index() % target.partitions.len()
    })
}

/// Returns a topic's dead-letter topic, creating it if needed.
pub(super) fn topic_for(state: &mut State, source: TopicIncarnation) -> TopicIncarnation {
    let topic = &state.topics[&source];
    let name = dead_letter_name(&topic.name);
    if let Some(found) = state.names.get(&name_key(&name)) {
        return *found;
    }
    let partitions = topic.partitions.len();
    // Dead letters are never dead-lettered again, so the topic's groups have no attempt limit.
    let values = vec![
        (Setting::Partitions, partitions as u64),
        (Setting::MaxAttempts, 0),
        (Setting::MaxPriority, topic.settings.get(Setting::MaxPriority)),
    ];
    let settings = state.defaults().new_topic(Preset::Standard, &SettingsPatch::of(values));
    // The group lasts as long as its topic, regardless of the cluster's default for idle expiry.
    let stays = SettingsPatch::of(vec![(Setting::ExpireIdleMs, 0)]);
    let of_group = state.defaults().new_group(&settings, DEAD_LETTER_GROUP, &stays);
    let clock = topic.clock;

    let target = state.dead_letter_ids.remove(&source).unwrap_or_else(|| state.next_incarnation());
    create_topic::insert(state, target, name, settings, clock);
    let group_partitions = GroupPartitions::new((0..partitions).map(|_| GroupPartition::new(Seq::FIRST)));
    create_group::insert(state, target, DEAD_LETTER_GROUP.to_owned(), of_group, group_partitions);
    target
}
