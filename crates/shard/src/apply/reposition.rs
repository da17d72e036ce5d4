//! Shared code of purge and seek: counts the affected messages, records them in the ledger, and continues in later batches.

use super::ends;
use crate::command::STEPS_MAX;
use crate::effect::{Effect, LedgerEffect};
use crate::ledger::{LedgerEvent, LedgerKind};
use crate::outcome::{Outcome, Refusal};
use crate::state::{PartitionState, State};
use mortarmq_delivery::{Ended, Fate, GroupPartition, RepositionCount, Repositioned};
use mortarmq_types::{Attempt, DeliveryId, GroupId, MemberId, Partition};

/// Starts a purge or seek in these partitions, which must exist, and counts the affected messages.
///
/// Each partition and each offered message costs one step. The remaining work continues in later batches.
pub(super) fn begin(
    state: &mut State,
    id: GroupId,
    partitions: &[Partition],
    effects: &mut Vec<Effect>,
    mut start: impl FnMut(&mut GroupPartition, &PartitionState, Partition, &mut Steps) -> RepositionCount,
) -> Outcome {
    let Some(group) = state.groups.get(&id) else { return Outcome::Refused(Refusal::UnknownGroup) };
    let topic = group.topic;
    let mut steps = Steps { left: left_of(partitions.len()), ..Steps::default() };
    let mut sum = RepositionCount::default();
    for number in partitions {
        let found = &state.topics[&topic].partitions[number.index()];
        let group = state.groups.get_mut(&id).expect("looked up above");
        let partition = group.partitions.make(number.index());
        let count = start(partition, found, *number, &mut steps);
        sum.replayed += count.replayed;
        sum.dropped += count.dropped;
        sum.is_partial |= count.is_partial;
        state.retime(id, *number);
        steps.book(state, id, *number, effects);
    }
    effects.push(Effect::GroupProgressed(id));
    Outcome::Repositioned { replayed: sum.replayed, dropped: sum.dropped, is_partial: sum.is_partial }
}

/// The steps that a command has left after visiting this many partitions.
pub(super) fn left_of(partitions: usize) -> u32 {
    STEPS_MAX.saturating_sub(u32::try_from(partitions).unwrap_or(u32::MAX))
}

/// The remaining step budget of a purge or seek, and its results in one partition.
#[derive(Debug, Default)]
pub(super) struct Steps {
    pub(super) left: u32,
    pub(super) affected: Vec<Repositioned>,
    pub(super) ended: Vec<Ended>,
}

impl Steps {
    /// Records the results in one partition: first the ended deliveries, then the dropped or replayed messages.
    pub(super) fn book(&mut self, state: &mut State, id: GroupId, partition: Partition, effects: &mut Vec<Effect>) {
        ends::book(state, id, partition, &self.ended, "", effects);
        self.ended.clear();
        for range in self.affected.drain(..) {
            tell(state, id, partition, &range, effects);
        }
    }
}

/// Records a range of dropped or replayed messages in the ledger, in as many events as their count requires.
fn tell(state: &mut State, id: GroupId, partition: Partition, range: &Repositioned, effects: &mut Vec<Effect>) {
    let topic = state.groups[&id].topic;
    let kind = match range.fate {
        Fate::Dropped(reason) => LedgerKind::Dropped(reason),
        Fate::Replayed => LedgerKind::Replayed,
    };
    let end = range.first.get().saturating_add(range.count).into();
    if kind.restarts_retention() {
        state.note_ends(id, partition, Some(range.first..end));
    }
    if kind.is_end() && !state.topics[&topic].parents.is_empty() {
        super::parents::end(state, id, partition, range.first..end, kind);
    }

    // No real partition comes near the bound, but a corrupt snapshot with a valid checksum could claim to.
    let (mut first_seq, mut left) = (range.first, range.count.min(TOLD_MAX));
    while left > 0 {
        let count = u32::try_from(left).unwrap_or(u32::MAX);
        let event = LedgerEvent {
            group: id,
            kind,
            first_seq,
            count,
            first_delivery: DeliveryId::ZERO,
            attempt: Attempt::ZERO,
            member: MemberId::ZERO,
            previous: DeliveryId::ZERO,
            time: state.now(&state.topics[&topic]).cluster,
            wall: state.wall,
            commit_index: state.commit_index,
            epoch: state.epoch,
            detail: String::new(),
        };
        effects.push(Effect::Ledger(LedgerEffect { topic, partition, event }));
        left -= u64::from(count);
        first_seq = first_seq.plus(u64::from(count));
    }
}

/// The maximum number of messages recorded in the ledger for one range, which bounds the number of events.
const TOLD_MAX: u64 = 1 << 40;
