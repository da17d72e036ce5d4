//! The topics behind a redrive. A dead letter that returns to a group without consumers expires at once and is forwarded again. No
//! limit refuses it then, so the redrive itself must wait until the targets that evict have room.

use std::collections::BTreeMap;

use mortarmq_shard::record::open_record;
use mortarmq_shard::state::ready::Volume;
use mortarmq_shard::{Setting, State, Topic};
use mortarmq_types::{Partition, Seq, TopicIncarnation, WallTime};

use super::hop;
use super::run::{Found, Run};

/// What a run knows about those targets.
#[derive(Debug, Default)]
pub(super) struct Downstream {
    /// The evicting targets of the dead letters that it has read, each with the most bytes that one of those takes of its limit.
    targets: BTreeMap<TopicIncarnation, u32>,
    /// The dead letters that it has proposed, until their messages have expired again.
    returned: Vec<(Partition, Seq)>,
}

impl Downstream {
    pub(super) fn note_proposed(&mut self, proposed: &[Found]) {
        if !self.targets.is_empty() {
            self.returned.extend(proposed.iter().map(|found| (found.partition, found.seq)));
        }
    }
}

impl Run {
    /// Finds the targets of the dead letter that was queued last, if this is its record. Matching takes from `steps`.
    pub(super) fn note_targets(
        &mut self,
        state: &State,
        seq: Seq,
        record: &bytes::Bytes,
        steps: &mut u32,
    ) -> Option<()> {
        let found = self.found.back().filter(|found| found.seq == seq)?;
        let source = state.topics.get(&self.topic).filter(|topic| topic.has_ttl)?;
        state.groups.get(&found.dead_letter?.group).filter(|group| group.is_unread && state.forwards(group))?;

        let hop = hop::build(state, source, found.partition, &open_record(record).ok()?, WallTime::ZERO)?;
        let evicts =
            |id: &TopicIncarnation| state.topics[id].evicts_overflow() && !hop.skipped.contains(&state.topics[id].name);
        for id in state.route_targets(&hop.route, steps).ok()?.into_iter().filter(evicts) {
            let size_bytes = state.topics[&id].counted_bytes(hop.route.record.sizes(), state.defaults().apply_version);
            let most = self.downstream.targets.entry(id).or_default();
            *most = size_bytes.max(*most);
        }
        Some(())
    }

    /// Forgets the dead letters whose messages have left the source again.
    pub(super) fn forget_returned(&mut self, state: &State) {
        let Some(topic) = state.topics.get(&self.dead_letters) else { return };
        self.downstream.returned.retain(|(partition, seq)| topic.partitions[partition.index()].is_pinned(*seq));
    }

    /// The target with the least room, and how many of the next dead letters it can take.
    pub(super) fn tightest_target<'a>(&self, state: &'a State) -> Option<(usize, &'a Topic)> {
        self.found.iter().find(|found| found.dead_letter.is_some())?;
        let partitions = state.topics.get(&self.dead_letters)?.partitions.iter().enumerate();
        let unforwarded = partitions.filter_map(|(number, stored)| {
            Some(
                stored
                    .last_seq
                    .next()
                    .above(*state.forwarding.get(&(self.dead_letters, Partition::from_index(number)))?),
            )
        });

        let targets =
            self.downstream.targets.iter().filter_map(|(id, size_bytes)| Some((state.topics.get(id)?, *size_bytes)));
        let (room, topic) = targets
            .map(|(topic, size_bytes)| (room(state, topic, size_bytes), &**topic))
            .min_by_key(|(room, _)| *room)?;
        let on_their_way = self.downstream.returned.len() as u64 + unforwarded.sum::<u64>();
        Some((usize::try_from(room.saturating_sub(on_their_way)).unwrap_or(usize::MAX), topic))
    }
}

/// The messages of this size that a topic can take without an eviction.
fn room(state: &State, topic: &Topic, size_bytes: u32) -> u64 {
    let groups = topic.groups.values().map(|id| &state.groups[id]).filter(|group| state.is_length_limited(group));
    let unowed = topic.groups.is_empty().then(|| Volume { messages: state.ready_messages(topic), bytes: 0 });

    let free = |ready: Volume| {
        let by_bytes =
            topic.settings.get(Setting::MaxReadyBytes).saturating_sub(ready.bytes) / u64::from(size_bytes.max(1));
        topic.settings.get(Setting::MaxReady).saturating_sub(ready.messages).min(by_bytes)
    };
    groups.map(|group| state.ready(group)).chain(unowed).map(free).min().unwrap_or(u64::MAX)
}
