//! Stores a message whose record apply never sees: a dead letter, or the copy that a link makes.

use crate::record::RECORD_OVERHEAD_BYTES;
use crate::retention::marked_time;
use crate::rule::Rule;
use crate::state::ready::Stored;
use crate::state::{State, topic_of};
use mortarmq_delivery::{MessageMeta, Uniqueness};
use mortarmq_types::{Partition, Seq, TopicIncarnation};

/// Assigns the next sequence of an existing partition to a copy. No limit applies, because a limit must never lose a message.
/// Its retention starts after `delay_ms`.
pub(super) fn copy(
    state: &mut State,
    id: TopicIncarnation,
    partition: Partition,
    fact: MessageMeta,
    delay_ms: u64,
) -> Seq {
    let (has_room, mark_steps) = (state.has_room(), state.mark_steps(&state.topics[&id]));
    let apply_version = state.defaults().apply_version;
    let now = state.now(&state.topics[&id]).cluster;
    let start = marked_time(now, delay_ms, apply_version);
    let topic = topic_of(&mut state.topics, id).expect("looked up above");
    // At the shard's limit, no index entry is kept: it can be read again.
    let wanted = has_room && topic.needs_index(apply_version);
    let found = topic.partition_mut(partition.index()).expect("the caller names a partition that exists");
    let seq = found.last_seq.next();
    found.last_seq = seq;
    found.kept.note(seq, found.bytes, start, mark_steps);
    if Rule::PartitionsTrackExpiry.is_in_force(apply_version) {
        found.kept.note_expiry(seq, fact.expires_at_ms, now);
    }
    if Rule::ExpiredMessagesFreeLimits.is_in_force(apply_version) {
        found.kept.expiry_order.note(seq, fact.expires_at_ms, now);
    }
    found.bytes += u64::from(fact.size_bytes) + RECORD_OVERHEAD_BYTES as u64;
    let before = found.facts.len();
    found.facts.push(seq, fact, wanted);
    let after = found.facts.len();
    topic.facts = topic.facts - before as u64 + after as u64;
    if Rule::TopicsTrackMessages.is_in_force(apply_version) {
        let stored = Stored { partition, fact, value_bytes: fact.size_bytes, is_delayed: delay_ms != 0 };
        topic.note_stored(&mut state.groups, apply_version, stored);
    }
    if fact.key_hash.is_some() {
        // Otherwise the copy would continue a run of unique messages.
        topic.note_uniqueness(&mut state.groups, partition, Uniqueness::Unstated);
    }
    state.entries.count_facts((id, partition), before, after);
    seq
}
