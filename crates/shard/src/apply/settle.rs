//! `Settle`: acks, nacks, dead-letters, releases, postpones or extends deliveries, or saves values under them, each identified by its delivery id (P6, wire rule 3).

use super::record::{Happened, record};
use super::{change_job, ends, parents, set_paused, signals};
use crate::command::{ITEMS_MAX, Settle, SettleItem, SettleKind};
use crate::effect::Effect;
use crate::ledger::{LedgerKind, SaveEvent};
use crate::outcome::{Outcome, Refusal, SettleCode};
use crate::parents::Parent;
use crate::rule::Rule;
use crate::state::State;
use mortarmq_delivery::{Delay, Ended, GroupRules, Settle as Action, SettleError, Settled};
use mortarmq_types::{Attempt, DeliveryId, GroupId, MemberId, Partition, Seq, mutant};

pub(super) fn apply(state: &mut State, settle: Settle, effects: &mut Vec<Effect>) -> Outcome {
    apply_with_ack(state, settle, Action::Ack, effects)
}

/// Applies a settle in which each plain ack stands for the action `ack`.
pub(super) fn apply_with_ack(state: &mut State, settle: Settle, ack: Action, effects: &mut Vec<Effect>) -> Outcome {
    if !state.groups.contains_key(&settle.group) {
        return Outcome::Refused(Refusal::UnknownGroup);
    }
    let count = settle.items.iter().map(|item| item.count as usize).sum();
    let (mut codes, mut ended) = (Vec::with_capacity(count), Vec::with_capacity(count.min(ITEMS_MAX)));
    for item in &settle.items {
        if let SettleKind::PostponeKey { delay_ms: delay_ms @ 1.. } = item.kind {
            set_paused::pause_keys(state, settle.group, item, delay_ms, effects);
        }
        apply_item(state, settle.group, item, ack, &mut codes, &mut ended, effects);
    }
    Outcome::Settled(codes)
}

/// `ended` is only a buffer, which the items share.
fn apply_item(
    state: &mut State,
    id: GroupId,
    item: &SettleItem,
    ack: Action,
    codes: &mut Vec<SettleCode>,
    ended: &mut Vec<Ended>,
    effects: &mut Vec<Effect>,
) {
    let delay = delay_of(state, id, item);
    let is_postponed = delay.ms > 0;
    let begins = begins_job(state, &item.kind);

    let group = &state.groups[&id];
    let topic = &state.topics[&group.topic];
    let now = state.now(topic);
    let is_dead_letter = topic.holds_dead_letters();
    let rules = state.rules(group, item.partition.index());
    let group = state.group_mut(id).expect("checked by the caller; settling removes no group");
    let rules = match item.kind {
        SettleKind::ExtendFor { lease_ms: 0 } => rules.without_backoff(),
        SettleKind::ExtendFor { lease_ms } => GroupRules { lease_ms: u64::from(lease_ms), ..rules },
        _ => rules,
    };
    let number = item.partition.index();
    let Some(partition) = group.partitions.get_mut(number) else {
        codes.extend((0..item.count).map(|_| SettleCode::Unknown));
        return;
    };
    let how = action(&item.kind, ack, is_dead_letter, delay);
    ended.clear();
    let mut still_live = Vec::new();
    let mut postponed = Vec::new();
    let mut has_freed_consumer = false;
    // An ack either ends a delivery or changes nothing.
    let limited_before = (!matches!(how, Action::Ack)).then(|| partition.limited_entries(&rules));
    for place in 0..u64::from(item.count) {
        let seq = Seq::new(item.first_seq.get().wrapping_add(place));
        let delivery = DeliveryId::new(item.first_delivery.get().wrapping_add(place));
        let result = partition.settle(seq, delivery, how, &rules, now, ended);
        let is_applied = matches!(result, Ok(Settled::Done) | Err(SettleError::Canceled));
        let mut saves = result == Ok(Settled::Done);
        mutant!(SaveIgnoresLease, saves = true);
        if saves && matches!(item.kind, SettleKind::Save { .. }) {
            still_live.extend(saved(&item.kind, (seq, delivery)));
        } else if matches!(how, Action::Extend | Action::Hide { for_ms: 1.. }) && is_applied {
            still_live.push(under_lease(LedgerKind::Extended, (seq, delivery), ""));
        }
        if begins && result == Ok(Settled::Done) {
            partition.mark_begun(seq);
            has_freed_consumer |= item.kind.is_advanced() && partition.reset_attempts(seq);
        }
        if is_postponed && result == Ok(Settled::Done) && partition.lease_of(seq).is_some() {
            postponed.push((seq, delivery));
        }
        codes.push(code_of(result));
    }
    // Room to pass over another message can come free although no delivery has ended.
    let has_made_room =
        ended.is_empty() && limited_before.is_some_and(|before| partition.limited_entries(&rules) < before);
    state.retime(id, item.partition);
    ends::book(state, id, item.partition, ended, item.kind.text(), effects);
    if !still_live.is_empty() {
        record(state, id, item.partition, still_live.into_iter(), effects);
    }
    if begins && codes.last() == Some(&SettleCode::Done) {
        let parent = Parent { group: id, partition: item.partition, seq: item.first_seq };
        parents::drop_steps(state, parent, item.first_delivery, item.kind.saved());
    }
    if is_postponed {
        book_postponed(state, id, item, delay, &postponed, effects);
    }
    if has_made_room || has_freed_consumer || matches!(item.kind, SettleKind::Resume | SettleKind::Hide { for_ms: 0 }) {
        effects.push(Effect::GroupProgressed(id));
    }
}

/// Whether a settle is a save after which its job has begun.
#[inline]
fn begins_job(state: &State, kind: &SettleKind) -> bool {
    let is_step = |detail: &String| SaveEvent::decode(detail).is_none_or(SaveEvent::begins_job);
    (kind.is_advanced() || kind.saved().iter().any(is_step)) && state.has(Rule::BegunJobsAreKept)
}

/// The ledger entries of a save. Those of one that resets the attempts have the new attempt.
fn saved(kind: &SettleKind, delivery: (Seq, DeliveryId)) -> impl Iterator<Item = Happened<'_>> {
    let attempt = if kind.is_advanced() { Attempt::FIRST } else { Attempt::ZERO };
    kind.saved().iter().map(move |value| Happened { attempt, ..under_lease(LedgerKind::Saved, delivery, value) })
}

/// The delay that a settle asks for; none unless it postpones.
fn delay_of(state: &mut State, id: GroupId, item: &SettleItem) -> Delay {
    let job = Parent { group: id, partition: item.partition, seq: item.first_seq };
    match item.kind {
        // A reschedule would be refused during a reposition, and a release can have a backoff.
        SettleKind::Await { delay_ms: 1.., on_signal: true, .. }
            if signals::has_arrived(state, job, item.first_delivery) =>
        {
            change_job::delay(state, 1)
        }
        SettleKind::Postpone { delay_ms: ms @ 1.. } | SettleKind::PostponeKey { delay_ms: ms @ 1.. } => {
            change_job::delay(state, ms)
        }
        SettleKind::Await { delay_ms: ms @ 1.., ref jobs, .. } => {
            change_job::delay(state, parents::delay_of_wait(state, id, ms, jobs))
        }
        _ => Delay::default(),
    }
}

/// Records the new due time of the deliveries that an item has postponed, and their wait.
fn book_postponed(
    state: &mut State,
    group: GroupId,
    item: &SettleItem,
    delay: Delay,
    postponed: &[(Seq, DeliveryId)],
    effects: &mut Vec<Effect>,
) {
    let detail = change_job::due_in(delay.ms);
    let happened = postponed.iter().map(|(seq, _)| change_job::without_delivery(LedgerKind::Postponed, *seq, &detail));
    record(state, group, item.partition, happened, effects);

    let SettleKind::Await { ref jobs, on_signal, .. } = item.kind else { return };
    for &(seq, delivery) in postponed {
        let job = Parent { group, partition: item.partition, seq };
        if !(on_signal && jobs.is_empty()) {
            parents::begin_wait(state, job, delivery, jobs);
        }
        if on_signal {
            signals::begin_wait(state, job, delivery);
        }
    }
}

const fn code_of(result: Result<Settled, SettleError>) -> SettleCode {
    match result {
        Ok(Settled::Done) => SettleCode::Done,
        Ok(Settled::Again) => SettleCode::Again,
        Err(SettleError::Stale) => SettleCode::Stale,
        Err(SettleError::Unknown) => SettleCode::Unknown,
        Err(SettleError::Canceled) => SettleCode::Canceled,
    }
}

/// Whether an item's first delivery is remembered to have ended with the item's action.
pub(super) fn was_applied(state: &State, id: GroupId, item: &SettleItem) -> bool {
    let group = &state.groups[&id];
    let Some(partition) = group.partitions.get(item.partition.index()) else { return false };

    let how = action(&item.kind, Action::Ack, state.topics[&group.topic].holds_dead_letters(), Delay::default());
    partition.answer_settled(item.first_seq, item.first_delivery, how, state.group_now(id)).is_ok()
}

/// Records in the ledger that these deliveries have a new deadline.
pub(super) fn record_extended(
    state: &mut State,
    id: GroupId,
    partition: Partition,
    extended: Vec<(Seq, DeliveryId)>,
    effects: &mut Vec<Effect>,
) {
    let happened = extended.into_iter().map(|delivery| under_lease(LedgerKind::Extended, delivery, ""));
    record(state, id, partition, happened, effects);
}

/// The ledger entry for an event that leaves a delivery live.
const fn under_lease(kind: LedgerKind, (seq, delivery_id): (Seq, DeliveryId), detail: &str) -> Happened<'_> {
    let previous = DeliveryId::ZERO;
    Happened { kind, seq, delivery_id, attempt: Attempt::ZERO, member: MemberId::ZERO, previous, detail }
}

fn action(kind: &SettleKind, ack: Action, is_dead_letter: bool, delay: Delay) -> Action {
    match kind {
        SettleKind::Ack | SettleKind::AckWith { .. } => ack,
        SettleKind::Nack { delay_ms, .. } => Action::Nack { delay_ms: *delay_ms },
        SettleKind::ExtendFor { lease_ms: 0 } => Action::Nack { delay_ms: 0 },
        // A message of a dead-letter topic is not dead-lettered again: it is nacked and redelivered.
        SettleKind::DeadLetter { .. } if is_dead_letter => Action::Nack { delay_ms: 0 },
        SettleKind::DeadLetter { .. } => Action::DeadLetter,
        SettleKind::Release
        | SettleKind::Postpone { delay_ms: 0 }
        | SettleKind::PostponeKey { delay_ms: 0 }
        | SettleKind::Await { delay_ms: 0, .. } => Action::Release,
        SettleKind::Postpone { .. } | SettleKind::PostponeKey { .. } | SettleKind::Await { .. } => {
            Action::Postpone(delay)
        }
        SettleKind::Extend | SettleKind::ExtendFor { .. } | SettleKind::Save { .. } | SettleKind::Start(_) => {
            Action::Extend
        }
        SettleKind::Hold { .. } => Action::Hold,
        SettleKind::Resume => Action::Resume,
        SettleKind::AckMessage => Action::AckMessage,
        SettleKind::AckHidden => Action::AckHidden,
        SettleKind::Hide { for_ms } => Action::Hide { for_ms: *for_ms },
    }
}
