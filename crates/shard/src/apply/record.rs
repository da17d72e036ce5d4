//! Records deliveries in the ledger, merging consecutive similar ones into one event.

use super::parents;
use crate::effect::{Effect, LedgerEffect};
use crate::ledger::{LedgerEvent, LedgerKind, detail_bytes_max, longest_start};
use crate::state::State;
use mortarmq_types::{Attempt, DeliveryId, GroupId, MemberId, Mutant, Partition, Seq, TopicTime};

/// An event in the history of one delivery.
pub(super) struct Happened<'a> {
    pub(super) kind: LedgerKind,
    pub(super) seq: Seq,
    pub(super) delivery_id: DeliveryId,
    pub(super) attempt: Attempt,
    pub(super) member: MemberId,
    pub(super) previous: DeliveryId,
    pub(super) detail: &'a str,
}

/// Records delivery events of one group and partition, in order.
///
/// # Panics
/// If the group does not exist. Deliveries begin, change and end only in existing groups.
pub(super) fn record<'a>(
    state: &mut State,
    group: GroupId,
    partition: Partition,
    happened: impl Iterator<Item = Happened<'a>>,
    effects: &mut Vec<Effect>,
) {
    let topic = state.groups[&group].topic;
    let found = &state.topics[&topic];
    let time = state.now(found).cluster;
    let has_parents = !found.parents.is_empty();
    let start = effects.len();
    let mut has_ends = false;
    for one in happened {
        if Mutant::RetryNotInLedger.is_on() && one.attempt > Attempt::FIRST {
            continue;
        }
        has_ends |= one.kind.restarts_retention();
        if has_parents && one.kind.is_end() {
            parents::end(state, group, partition, one.seq..one.seq.next(), one.kind);
        }
        let event = event(state, group, time, &one);
        if let [.., Effect::Ledger(last)] = &mut effects[start..]
            && last.event.absorb(&event)
        {
            continue;
        }
        effects.push(Effect::Ledger(LedgerEffect { topic, partition, event }));
    }
    if has_ends {
        let ends = effects[start..].iter().filter_map(|effect| match effect {
            Effect::Ledger(LedgerEffect { event, .. }) if event.kind.restarts_retention() => {
                Some(event.first_seq..Seq::new(event.first_seq.get() + u64::from(event.count)))
            }
            _ => None,
        });
        state.note_ends(group, partition, ends);
    }
}

fn event(state: &State, group: GroupId, time: TopicTime, happened: &Happened<'_>) -> LedgerEvent {
    LedgerEvent {
        group,
        kind: happened.kind,
        first_seq: happened.seq,
        count: 1,
        first_delivery: happened.delivery_id,
        attempt: happened.attempt,
        member: happened.member,
        previous: happened.previous,
        time,
        wall: state.wall,
        commit_index: state.commit_index,
        epoch: state.epoch,
        // Most events have no detail, and copying even an empty one is a call.
        detail: match happened.detail {
            "" => String::new(),
            detail => longest_start(detail, detail_bytes_max(happened.kind, state.defaults().apply_version)).to_owned(),
        },
    }
}
