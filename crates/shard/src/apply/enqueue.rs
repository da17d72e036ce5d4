//! Enqueues a batch's new messages for the links of their topics. All commands of a batch share one timestamp, so this runs once,
//! after the last command, and a publish visits no link.

use super::deliver;
use crate::effect::Effect;
use crate::state::State;
use crate::state::links::DueMark;
use mortarmq_types::TopicIncarnation;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn for_links(state: &mut State, effects: &[Effect]) {
    let is_parent = |id| state.topics.get(&id).is_some_and(|topic| !topic.children.is_empty());
    let mut written: BTreeMap<TopicIncarnation, BTreeSet<usize>> = BTreeMap::new();
    for effect in effects {
        let (topic, partition) = match effect {
            Effect::Append(append) => (append.topic, append.partition),
            Effect::Copy(copy) => (copy.to.topic, copy.to.partition),
            _ => continue,
        };
        if is_parent(topic) {
            written.entry(topic).or_default().insert(partition.index());
        }
    }
    for (topic, numbers) in written {
        numbers.iter().for_each(|number| deliver::forget_facts(state, topic, *number));
        let now = state.now(&state.topics[&topic]).delay;
        let marks_max = if state.has_room() { MARKS_MAX } else { MARKS_AT_LIMIT };
        for id in state.topics[&topic].children.clone() {
            state.change_link(id, |link, parent| {
                let (due, interval_ms) =
                    (now.after_ms(link.delay_ms), (link.delay_ms / marks_max).max(INTERVAL_MIN_MS));
                for &number in &numbers {
                    let (own, last_seq) = (&mut link.partitions[number], parent.partitions[number].last_seq);
                    if link.delay_ms > 0 && own.position <= last_seq {
                        own.mark(DueMark { last_seq, due }, interval_ms, now);
                    }
                }
            });
        }
    }
}

/// The number of intervals into which a delay is divided. A partition keeps one mark of 16 bytes for each.
const MARKS_MAX: u64 = 16_384;
/// The same, while the shard is at `state_entries_max`: messages are copied later, but no publish is rejected (failure rule 9).
const MARKS_AT_LIMIT: u64 = 16;
const INTERVAL_MIN_MS: u64 = 10;
