//! `Forward`: drops a dead letter as `redriven` and routes its new record. One command does both, and only at the forwarder's
//! position, so each hop happens exactly once (P4).

use mortarmq_delivery::{DropReason, Refused};
use mortarmq_types::{Seq, mutant};

use super::record::record;
use super::redrive::{DeadLetterPartition, book_of};
use super::route::{self, Plan};
use super::{deliver, drop_dead};
use crate::command::{Forward, Hop};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::state::State;

pub(super) fn apply(state: &mut State, forward: Forward, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let Forward { topic, partition, range, hop } = forward;
    let book = book_of(state, topic, partition)?;
    if range.is_empty() || state.forwarding.get(&(topic, partition)) != Some(&range.start) {
        return Ok(Outcome::Done);
    }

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
    /// A target is full or moving, or a purge or seek is in progress.
    Wait,
    /// The shard is full. Another command may evict enough.
    Retry,
}

fn decide(state: &State, book: &DeadLetterPartition, seq: Seq, hop: &Hop) -> Step {
    let stored = &state.topics[&book.topic].partitions[book.partition.index()];
    match state.paths[&book.path].partitions[book.partition.index()].check_drop(seq, stored.last_seq, &stored.facts()) {
        Ok(()) | Err(Refused::Full) => {}
        Err(Refused::Moving) => return Step::Wait,
        Err(Refused::Unknown | Refused::Settled | Refused::Leased | Refused::Unsettled) => return Step::Stay,
    }

    match route::plan(state, &hop.route, |topic| hop.skipped.contains(&topic.name)) {
        Ok(plan) => Step::Route(plan),
        Err(refusal) if refusal.is_full_for_now(hop.route.record.payload_bytes) => Step::Wait,
        Err(Refusal::DelayedFull { .. } | Refusal::Move(_)) => Step::Wait,
        Err(Refusal::DelayQuota { .. }) => Step::Retry,
        Err(_) => Step::Stay,
    }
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
    // At its limit of marks, the group keeps the dead letter too. Waiting would stop all forwarding until retention frees some.
    let Ok(previous) = drop_dead::take_out(state, book, seq, DropReason::Redriven) else { return };
    let happened = drop_dead::happened(seq, previous, DropReason::Redriven, detail);
    record(state, book.path, book.partition, [happened].into_iter(), effects);

    let number = book.partition.index();
    if state.entries() < state.defaults().state_entries_max / 2 {
        let path = state.paths.get_mut(&book.path).expect("invariant 7: every dead-letter topic has its default group");
        let rules = path.settings.rules();
        path.partitions.make(number).drain_marks(&rules, &state.topics[&book.topic].partitions[number].facts());
    }

    state.retime(book.path, book.partition);
    deliver::forget_facts(state, book.topic, number);
    effects.push(Effect::PathMoved(book.path));
}
