//! `Forward`: drops a dead letter as `redriven` and routes its new record. One command does both, and only at the forwarder's
//! position, so each hop happens exactly once (P4).

use std::ops::Range;

use mortarmq_delivery::{DropReason, Refused};
use mortarmq_types::{Seq, mutant};

use super::record::record;
use super::redrive::{DeadLetterPartition, book_of};
use super::route::{self, Plan};
use super::{deliver, drop_dead};
use crate::command::{Forward, Hop};
use crate::deaths::{DEATHS_HEADER, DeathReason, Deaths};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::record::headers;
use crate::rule::Rule;
use crate::state::{State, topic_of};

pub(super) fn apply(state: &mut State, forward: Forward, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let Forward { topic, partition, range, hop } = forward;
    let book = book_of(state, topic, partition)?;
    if range.is_empty() || state.forwarding.get(&(topic, partition)) != Some(&range.start) {
        return Ok(Outcome::Done);
    }

    // The index entry of a dead letter has no reason, so retention learns it here. That is needed only among evicted ones.
    let has_evicted = state.topics[&topic].partitions[partition.index()].kept.evicted_from != Seq::ZERO;
    let is_other = has_evicted && (range.end != range.start.next() || !hop.as_ref().is_some_and(is_evicted));

    if let Some(hop) = hop {
        route::make_room(state, std::slice::from_ref(&hop.route));
        match decide(state, &book, range.start, &hop) {
            Step::Wait | Step::Retry => return Ok(Outcome::Done),
            Step::Stay => {}
            Step::Route(plan) => {
                let detail = describe(state, &hop, &plan);
                if hop.route.exchange().is_empty() {
                    state.ties.tie(plan.targets.iter().copied().chain([topic]));
                }

                route::store(state, hop.route, plan, effects);
                mutant!(
                    ForwardedTwice,
                    if state.commit_index.get().is_multiple_of(3) {
                        return Ok(Outcome::Done);
                    }
                );

                if let Some(detail) = detail {
                    drop_forwarded(state, &book, range.start, &detail, effects);
                }
            }
        }
    }

    if is_other {
        protect_staying(state, &book, &range);
    }
    if state.has(Rule::ForwarderPassesStaying) {
        offer_staying(state, &book, range.end, effects);
    }
    if state.can_forward_from((topic, partition), range.end) {
        state.forwarding.insert((topic, partition), range.end);
    } else {
        state.forwarding.remove(&(topic, partition));
    }
    Ok(Outcome::Done)
}

impl State {
    /// Whether a command would achieve nothing yet, so that the leader need not propose it.
    #[must_use]
    pub fn must_wait(&self, forward: &Forward) -> bool {
        let (Some(hop), Ok(book)) = (&forward.hop, book_of(self, forward.topic, forward.partition)) else {
            return false;
        };
        matches!(decide(self, &book, forward.range.start, hop), Step::Wait)
    }
}

/// The fate of one dead letter.
enum Step {
    Route(Plan),
    /// The forwarder passes it.
    Stay,
    /// A target is moving, or a purge or seek is in progress. Before apply version 4, a target could also be full.
    Wait,
    /// The shard is full. Another command may evict enough.
    Retry,
}

fn decide(state: &State, book: &DeadLetterPartition, seq: Seq, hop: &Hop) -> Step {
    let stored = &state.topics[&book.topic].partitions[book.partition.index()];
    let own = &state.groups[&book.group].partitions[book.partition.index()];
    match own.check_drop(seq, stored.last_seq, &stored.facts(), state.mark_limit()) {
        // A dead letter that cannot be dropped must not leave either, or a redrive would repeat it.
        Err(Refused::Full) if state.has(Rule::FullGroupKeepsDeadLetter) => return Step::Stay,
        Ok(()) | Err(Refused::Full) => {}
        Err(Refused::Repositioning) => return Step::Wait,
        Err(Refused::Unknown | Refused::Settled | Refused::Leased | Refused::Unsettled) => return Step::Stay,
    }

    let plan = match route::plan_forward(state, &hop.route, |topic| hop.skipped.contains(&topic.name)) {
        Ok(plan) => plan,
        Err(Refusal::Move(_)) => return Step::Wait,
        Err(Refusal::DelayQuota { .. }) => return Step::Retry,
        Err(_) => return Step::Stay,
    };

    match plan.first_refusal().map(|(_, refusal)| refusal) {
        None => Step::Route(plan),
        Some(_) if state.has(Rule::DeadLettersSkipRefusingTargets) => Step::Route(plan),
        Some(refusal) if refusal.is_full_for_now(hop.route.record.payload_bytes) => Step::Wait,
        Some(Refusal::DelayedFull { .. }) => Step::Wait,
        Some(Refusal::DelayQuota { .. }) => Step::Retry,
        Some(_) => Step::Stay,
    }
}

fn is_evicted(hop: &Hop) -> bool {
    let header = headers(&hop.route.record.record).find(|(name, _)| *name == DEATHS_HEADER.as_bytes());
    let deaths = header.and_then(|(_, value)| Deaths::parse(value)).unwrap_or_default();
    deaths.entries().first().is_some_and(|latest| latest.reason == DeathReason::Overflow)
}

/// Exempts the dead letters of a range from the limit on evicted ones, unless it has only one and that has left.
fn protect_staying(state: &mut State, book: &DeadLetterPartition, range: &Range<Seq>) {
    let number = book.partition.index();
    if range.end != range.start.next() || state.groups[&book.group].partitions[number].owes(range.start, None) {
        let topic = topic_of(&mut state.topics, book.topic).expect("looked up by the caller");
        let stored = topic.partition_mut(number).expect("checked by the caller");
        stored.kept.evicted_from = stored.kept.evicted_from.max(range.end.min(stored.last_seq.next()));
    }
}

/// Moves the group's position past the dead letters that stay, while their index entries are still cached. Otherwise each later
/// one would leave a mark.
fn offer_staying(state: &mut State, book: &DeadLetterPartition, end: Seq, effects: &mut Vec<Effect>) {
    let number = book.partition.index();
    let is_behind = state.groups[&book.group].partitions[number].position() < end;
    if !is_behind || state.entries() >= state.defaults().state_entries_max / 2 {
        return;
    }

    let group = state.groups.get_mut(&book.group).expect("invariant 7: every dead-letter topic has its default group");
    let rules = group.settings.rules();
    group.partitions.make(number).offer_below(end, &rules, &state.topics[&book.topic].partitions[number].facts());

    state.retime(book.group, book.partition);
    effects.push(Effect::GroupProgressed(book.group));
}

/// The detail for the ledger; `None` if there is no target.
fn describe(state: &State, hop: &Hop, plan: &Plan) -> Option<String> {
    let targets = match &plan.targets[..] {
        [] => return None,
        [only] => state.topics[only].name.clone(),
        several => format!("{} topics", several.len()),
    };

    Some(match hop.route.exchange() {
        "" => format!("forwarded to {targets}"),
        exchange => format!("forwarded to {targets} by the exchange {exchange}"),
    })
}

fn drop_forwarded(state: &mut State, book: &DeadLetterPartition, seq: Seq, detail: &str, effects: &mut Vec<Effect>) {
    // Before apply version 4, a group at its limit of marks kept the dead letter too.
    let Ok(previous) = drop_dead::take_out(state, book, seq, DropReason::Redriven) else { return };
    let happened = drop_dead::happened(seq, previous, DropReason::Redriven, detail);
    record(state, book.group, book.partition, [happened].into_iter(), effects);

    let number = book.partition.index();
    if state.entries() < state.defaults().state_entries_max / 2 {
        let group =
            state.groups.get_mut(&book.group).expect("invariant 7: every dead-letter topic has its default group");
        let rules = group.settings.rules();
        group.partitions.make(number).drain_marks(&rules, &state.topics[&book.topic].partitions[number].facts());
    }

    state.retime(book.group, book.partition);
    deliver::forget_facts(state, book.topic, number);
    effects.push(Effect::GroupProgressed(book.group));
}
