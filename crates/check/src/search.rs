//! Linearizability check for one pair: searches for an order of its operations that the contract's state machine accepts.
//!
//! If every response carries a commit index, the order is known and is simply replayed. Otherwise the search is memoised: each
//! combination of completed operations and state is visited once. An operation that only repeats an earlier one is taken as soon
//! as it can be, without trying alternatives, because n retries of one ack would otherwise produce 2^n sets.
//!
//! # Source
//! The pair lifecycle: absent → pending → leased → acked, dead or pending again. Wing and Gong's linearizability search, with
//! Lowe's memoisation.

use hashbrown::HashSet;

use crate::model::operation::{Delivery, NackTo, Outcome, Publish, Settle, SettleKind, Visibility};
use crate::model::pair::{Pair, names};
use crate::model::span::{Span, Timed};

/// The result of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SearchResult {
    /// A valid order exists.
    Order,
    /// No valid order exists.
    NoOrder,
    /// The search reached the step limit.
    GivenUp,
}

/// One operation of a pair.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Step<'a> {
    /// A publish.
    Publish(&'a Publish),
    /// A delivery, with its index in the pair.
    Delivery(&'a Delivery, usize),
    /// A settle or extend.
    Settle(&'a Settle),
}

/// The lifecycle phase of a pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    /// Not published.
    Absent,
    /// To be delivered.
    Pending,
    /// Leased by the delivery with this index.
    Leased(usize),
    /// Acked.
    Acked,
    /// Dead-lettered.
    Dead,
}

/// A state of the contract's model.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub phase: Phase,
    /// The settles that took effect, as (delivery id, kind). A retry of one may succeed again.
    pub settled: Vec<(Option<u64>, u8)>,
}

/// Looks for an order of a pair's operations that the contract allows.
pub(crate) fn find_order(pair: &Pair<'_>, publishes: &[&Publish], limit: u64) -> SearchResult {
    let steps = steps(pair, publishes);
    if is_plain(&steps) {
        return SearchResult::Order;
    }
    Search::new(pair, steps, limit).run(start(publishes))
}

/// The operations that may have taken effect, in response order.
pub(crate) fn steps<'a>(pair: &Pair<'a>, publishes: &[&'a Publish]) -> Vec<Step<'a>> {
    let taken = publishes.iter().copied().filter(|publish| publish.outcome != Outcome::Refused);
    let mut steps: Vec<Step<'a>> = taken.map(Step::Publish).collect();
    steps.extend(pair.deliveries.iter().enumerate().map(|(index, delivery)| Step::Delivery(delivery, index)));
    let settles = pair.settles.iter().copied().filter(|settle| match settle.kind {
        // An extend that was not answered ok changes no state.
        SettleKind::Extend(_) => settle.outcome == Outcome::Ok,
        SettleKind::Ack | SettleKind::Nack(_) => settle.may_hold(),
    });
    steps.extend(settles.map(Step::Settle));
    steps.sort_by_key(|step| (step.span().ret, step.span().call));
    steps
}

/// The initial state. Without publishes, as in a dead-letter group, the message starts as pending.
pub(crate) fn start(publishes: &[&Publish]) -> State {
    let phase = if publishes.is_empty() { Phase::Pending } else { Phase::Absent };
    State { phase, settled: Vec::new() }
}

impl Step<'_> {
    /// The operation's span.
    pub(crate) fn span(&self) -> &Span {
        match self {
            Self::Publish(publish) => &publish.stored,
            Self::Delivery(delivery, _) => delivery.span(),
            Self::Settle(settle) => settle.span(),
        }
    }

    /// Whether the operation may not have taken effect.
    pub(crate) fn is_optional(&self) -> bool {
        match self {
            Self::Publish(publish) => publish.outcome == Outcome::Unknown,
            Self::Delivery(..) => false,
            Self::Settle(settle) => settle.outcome == Outcome::Unknown,
        }
    }

    /// Whether the step is allowed in this state and changes neither it nor any later state.
    fn changes_nothing(&self, pair: &Pair<'_>, state: &State) -> bool {
        // A pair never becomes absent again, settles are never forgotten, and an extend never changes the state.
        !matches!(self, Self::Delivery(..)) && self.apply(pair, state).as_ref() == Some(state)
    }

    /// Returns the next state, or `None` if the contract does not allow the step.
    pub(crate) fn apply(&self, pair: &Pair<'_>, state: &State) -> Option<State> {
        match self {
            Self::Publish(_) => {
                let phase = if state.phase == Phase::Absent { Phase::Pending } else { state.phase };
                Some(State { phase, settled: state.settled.clone() })
            }
            Self::Delivery(delivery, index) => {
                let may_be = match state.phase {
                    Phase::Absent => false,
                    // A lease may end at any time that the lease rules do not exclude.
                    Phase::Pending | Phase::Leased(_) => true,
                    Phase::Acked | Phase::Dead => pair.may_be_brought_back(delivery),
                };
                may_be.then(|| State { phase: Phase::Leased(*index), settled: state.settled.clone() })
            }
            Self::Settle(settle) => apply_settle(pair, settle, state),
        }
    }
}

fn apply_settle(pair: &Pair<'_>, settle: &Settle, state: &State) -> Option<State> {
    if settle.is_message_ack() {
        let phase = match state.phase {
            Phase::Absent => return None,
            Phase::Pending | Phase::Leased(_) => Phase::Acked,
            Phase::Acked | Phase::Dead => state.phase,
        };
        return Some(State { phase, settled: state.settled.clone() });
    }
    let (code, phase) = match settle.kind {
        SettleKind::Ack => (0, Phase::Acked),
        SettleKind::Nack(NackTo::Dead) => (1, Phase::Dead),
        SettleKind::Nack(NackTo::Retry) => (2, Phase::Pending),
        SettleKind::Nack(NackTo::Release) => (3, Phase::Pending),
        SettleKind::Extend(_) if settle.effect() != settle.kind => (HIDDEN_FOR_0_MS, Phase::Pending),
        SettleKind::Extend(_) => return holds(pair, settle, state).then(|| state.clone()),
    };
    let mark = (settle.delivery_id, code);
    if state.settled.contains(&mark) && (code != HIDDEN_FOR_0_MS || holds(pair, settle, state)) {
        return Some(state.clone());
    }
    if !holds(pair, settle, state) {
        return None;
    }
    let mut settled = state.settled.clone();
    settled.push(mark);
    settled.sort_unstable();
    Some(State { phase, settled })
}

/// Whether a settle names the delivery that holds the pair.
fn holds(pair: &Pair<'_>, settle: &Settle, state: &State) -> bool {
    match state.phase {
        Phase::Leased(index) => names(settle, pair.deliveries[index]) || is_unrecorded(pair, settle),
        Phase::Pending => is_unrecorded(pair, settle) || may_follow_nack(settle, state),
        Phase::Absent | Phase::Acked | Phase::Dead => false,
    }
}

/// Whether a settle outlasts its lease, and that lease was nacked. `stale-ack` reports one that follows a later delivery.
fn may_follow_nack(settle: &Settle, state: &State) -> bool {
    matches!(settle.visibility, Some(Visibility::AckHidden | Visibility::Hide))
        && state.settled.iter().any(|(id, _)| *id == settle.delivery_id)
}

/// Whether a settle names a delivery that has no record, but that a later delivery names as `prev`.
fn is_unrecorded(pair: &Pair<'_>, settle: &Settle) -> bool {
    let is_stated = |id| pair.deliveries.iter().any(|delivery| delivery.prev == Some(id));
    settle.delivery_id.is_some_and(|id| pair.find(id).is_none() && is_stated(id))
}

/// Fast path for almost every pair: one publish, one delivery and at most one settle of it, in order.
fn is_plain(steps: &[Step<'_>]) -> bool {
    let (publish, delivery, settle) = match steps {
        [Step::Publish(publish), Step::Delivery(delivery, _)] => (publish, delivery, None),
        [Step::Publish(publish), Step::Delivery(delivery, _), Step::Settle(settle)] => {
            (publish, delivery, Some(settle))
        }
        _ => return false,
    };
    publish.stored.may_precede(&delivery.span)
        && settle.is_none_or(|settle| {
            names(settle, delivery)
                && delivery.span.may_precede(&settle.span)
                && publish.stored.may_precede(&settle.span)
        })
}

/// A set of operations, as bits.
type Done = Vec<u64>;

struct Search<'a, 'p> {
    pair: &'p Pair<'a>,
    steps: Vec<Step<'a>>,
    seen: HashSet<(Done, State)>,
    left: u64,
}

impl<'a, 'p> Search<'a, 'p> {
    fn new(pair: &'p Pair<'a>, steps: Vec<Step<'a>>, limit: u64) -> Self {
        Self { pair, steps, seen: HashSet::new(), left: limit }
    }

    fn run(&mut self, start: State) -> SearchResult {
        let done = vec![0; self.steps.len().div_ceil(64)];
        // Use an explicit stack: recursion could overflow on a pair with many operations.
        let mut stack = vec![(done, start)];
        while let Some((done, state)) = stack.pop() {
            if self.left == 0 {
                return SearchResult::GivenUp;
            }
            self.left -= 1;
            if self.is_complete(&done) {
                return SearchResult::Order;
            }
            // The latest is pushed first, so that the earliest is tried first.
            for index in self.choices(&done, &state).into_iter().rev() {
                if let Some(next) = self.steps[index].apply(self.pair, &state) {
                    let mut after = done.clone();
                    after[index / 64] |= 1 << (index % 64);
                    if self.seen.insert((after.clone(), next.clone())) {
                        stack.push((after, next));
                    }
                }
            }
        }
        SearchResult::NoOrder
    }

    /// The operations to try next, earliest first.
    fn choices(&self, done: &Done, state: &State) -> Vec<usize> {
        let next = (0..self.steps.len()).filter(|index| !has(done, *index) && self.is_next(done, *index));
        let mut choices = Vec::new();
        for index in next {
            if self.steps[index].changes_nothing(self.pair, state) {
                // Any valid order that takes this step later stays valid if it is taken now.
                return vec![index];
            }
            choices.push(index);
        }
        choices
    }

    fn is_complete(&self, done: &Done) -> bool {
        self.steps.iter().enumerate().all(|(index, step)| step.is_optional() || has(done, index))
    }

    /// Whether every step that certainly precedes this one is done. Optional steps block nothing.
    fn is_next(&self, done: &Done, index: usize) -> bool {
        let span = self.steps[index].span();
        self.steps.iter().enumerate().all(|(other, step)| {
            other == index || has(done, other) || step.is_optional() || !step.span().certainly_before(span)
        })
    }
}

fn has(done: &Done, index: usize) -> bool {
    done[index / 64] >> (index % 64) & 1 == 1
}

/// The kind of a hide that nacks. Unlike other settles, a repeat of it does not succeed once the message has moved on.
const HIDDEN_FOR_0_MS: u8 = 4;

#[cfg(test)]
mod tests;
