//! Compares the search with a brute-force reference that tries every order of every subset of operations that may have happened.

use mortarmq_util::Rng;

use super::{SearchResult, find_order};
use crate::model::context::Context;
use crate::model::location::Location;
use crate::model::operation::{
    Cause, Delivery, NackTo, Operate, OperateKind, Operation, Outcome, Publish, Settle, SettleKind,
};
use crate::model::pair::Case;
use crate::model::span::{NEVER, Span, Timed};

const PATH: u32 = 1;

fn span(random: &mut Rng, has_index: bool) -> Span {
    let call = random.below(12);
    let ret = if random.below(12) == 0 { NEVER } else { call + random.below(6) };
    Span { call, ret, commit: (has_index && ret != NEVER).then(|| random.below(8)) }
}

/// Generates a publish, up to three deliveries and up to three settles at random times. Most cases violate the contract.
fn operations(random: &mut Rng) -> Vec<Operation> {
    let has_index = random.below(2) == 0;
    let mut operations = Vec::new();
    let mut at = (1..).map(|line| Location::new(0, line));
    let mut place = || at.next().expect("there is no end of places");
    let outcome = if random.below(4) == 0 { Outcome::Unknown } else { Outcome::Ok };
    let publish_span = Span { call: random.below(4), ..span(random, has_index) };
    let publish_span = Span { ret: publish_span.ret.max(publish_span.call), ..publish_span };
    operations.push(Operation::Publish(Publish {
        span: publish_span,
        stored: publish_span,
        outcome,
        topic: 0,
        key: None,
        position: None,
        identity: None,
        delay_ms: 0,
        is_duplicate: false,
        hash: None,
        txn: None,
        at: place(),
    }));
    let deliveries = 1 + random.below(3);
    for id in 1..=deliveries {
        let span = span(random, has_index);
        let cause = if random.below(5) == 0 { Some(Cause::Redriven) } else { None };
        operations.push(Operation::Delivery(Delivery {
            span: Span { ret: if span.ret == NEVER { span.call + 1 } else { span.ret }, ..span },
            path: PATH,
            client: 2,
            key: None,
            position: None,
            id: Some(id),
            attempt: None,
            cause,
            prev: None,
            lease_ms: None,
            hash: None,
            priority: None,
            origin: None,
            at: place(),
        }));
    }
    for _ in 0..random.below(4) {
        let span = span(random, has_index);
        let kind = match random.below(5) {
            0 | 1 => SettleKind::Ack,
            2 => SettleKind::Nack(NackTo::Retry),
            3 => SettleKind::Nack(NackTo::Dead),
            _ => SettleKind::Extend(None),
        };
        let outcome = match random.below(5) {
            0 => Outcome::Refused,
            1 => Outcome::Unknown,
            _ if span.ret == NEVER => Outcome::Unknown,
            _ => Outcome::Ok,
        };
        let delivery_id = (random.below(5) > 0).then(|| 1 + random.below(deliveries));
        let settle = Settle { span, outcome, kind, visibility: None, path: PATH, delivery_id, txn: None, at: place() };
        operations.push(Operation::Settle(settle));
    }
    operations
}

/// Generates a redrive of the group at a random time in half of the cases. No delivery names it as its cause.
fn redrive(random: &mut Rng) -> Option<Operate> {
    (random.below(2) == 0).then(|| Operate {
        span: span(random, false),
        outcome: Outcome::Unknown,
        kind: OperateKind::Redrive,
        action: None,
        path: Some(PATH),
        msg: None,
        client: None,
        at: Location::new(0, 99),
    })
}

/// The simplest possible model of a message's state in a group.
#[derive(Clone, Debug)]
struct Plain {
    is_stored: bool,
    held_by: Option<u64>,
    is_acked: bool,
    is_dead: bool,
    /// Settles that took effect.
    taken: Vec<(Option<u64>, SettleKind)>,
}

/// Whether some ordering of some subset of the operations is legal.
fn has_order(operations: &[Operation], redrive: Option<&Operate>) -> bool {
    let relevant: Vec<&Operation> = operations.iter().filter(|one| counts(one)).collect();
    let start = Plain { is_stored: false, held_by: None, is_acked: false, is_dead: false, taken: Vec::new() };
    extend_order(&relevant, &mut vec![false; relevant.len()], &start, redrive)
}

fn counts(operation: &Operation) -> bool {
    match operation {
        Operation::Publish(publish) => publish.outcome != Outcome::Refused,
        Operation::Delivery(_) => true,
        Operation::Settle(Settle { kind: SettleKind::Extend(_), outcome, .. }) => *outcome == Outcome::Ok,
        Operation::Settle(settle) => settle.outcome != Outcome::Refused,
    }
}

fn may_be_left_out(operation: &Operation) -> bool {
    match operation {
        Operation::Publish(publish) => publish.outcome == Outcome::Unknown,
        Operation::Delivery(_) => false,
        Operation::Settle(settle) => settle.outcome == Outcome::Unknown,
    }
}

fn extend_order(all: &[&Operation], done: &mut Vec<bool>, state: &Plain, redrive: Option<&Operate>) -> bool {
    if (0..all.len()).all(|index| done[index] || may_be_left_out(all[index])) {
        return true;
    }
    for index in 0..all.len() {
        let is_blocked = (0..all.len()).any(|other| {
            other != index
                && !done[other]
                && !may_be_left_out(all[other])
                && all[other].span().certainly_before(all[index].span())
        });
        if done[index] || is_blocked {
            continue;
        }
        if let Some(next) = after(all, all[index], state, redrive) {
            done[index] = true;
            let found = extend_order(all, done, &next, redrive);
            done[index] = false;
            if found {
                return true;
            }
        }
    }
    false
}

fn after(all: &[&Operation], operation: &Operation, state: &Plain, redrive: Option<&Operate>) -> Option<Plain> {
    let mut next = state.clone();
    match operation {
        Operation::Publish(_) => next.is_stored = true,
        Operation::Delivery(delivery) => {
            let is_over = state.is_acked || state.is_dead;
            let may_be_back = delivery.cause == Some(Cause::Redriven)
                || redrive.is_some_and(|redrive| !delivery.span.certainly_before(&redrive.span));
            if !state.is_stored || (is_over && !may_be_back) {
                return None;
            }
            (next.held_by, next.is_acked, next.is_dead) = (delivery.id, false, false);
        }
        Operation::Settle(settle) => {
            let is_extend = matches!(settle.kind, SettleKind::Extend(_));
            if !is_extend && state.taken.contains(&(settle.delivery_id, settle.kind)) {
                return Some(next);
            }
            let holder = state.held_by?;
            let call = all.iter().find_map(|one| match one {
                Operation::Delivery(delivery) if delivery.id == Some(holder) => Some(delivery.span.call),
                _ => None,
            });
            let is_named = match settle.delivery_id {
                Some(id) => id == holder,
                None => call? < settle.span.ret,
            };
            if !is_named {
                return None;
            }
            if is_extend {
                return Some(next);
            }
            next.held_by = None;
            next.is_acked = settle.kind == SettleKind::Ack;
            next.is_dead = settle.kind == SettleKind::Nack(NackTo::Dead);
            next.taken.push((settle.delivery_id, settle.kind));
        }
    }
    Some(next)
}

#[test]
fn the_search_agrees_with_trying_every_order() {
    let cases = std::env::var("MORTARMQ_CASES").ok().and_then(|text| text.parse().ok()).unwrap_or(20_000);
    let mut counts = [0_u64; 2];
    for seed in 0..cases {
        let mut random = Rng::new(seed);
        let mut operations = operations(&mut random);
        operations.sort_by_key(|one| one.span().moment());
        let redrive = redrive(&mut random);
        let mut context = Context::default();
        redrive.iter().for_each(|redrive| context.add_operate(redrive.clone()));
        let case = Case::new(&context, 0, &operations);
        let pair = &case.pairs[0];
        let expected =
            if has_order(&operations, redrive.as_ref()) { SearchResult::Order } else { SearchResult::NoOrder };
        let answer = find_order(pair, &case.publishes, u64::MAX);
        assert_eq!(answer, expected, "seed {seed}: {operations:#?}");
        counts[usize::from(answer == SearchResult::Order)] += 1;
    }
    assert!(counts.iter().all(|count| *count > cases / 50), "both answers must be common: {counts:?}");
}

#[test]
fn a_search_that_takes_too_many_steps_is_given_up() {
    let context = Context::default();
    let mut random = Rng::new(1);
    let found = (0..1_000).any(|_| {
        let operations = operations(&mut random);
        let case = Case::new(&context, 0, &operations);
        find_order(&case.pairs[0], &case.publishes, 2) == SearchResult::GivenUp
    });
    assert!(found, "no search took more than two steps");
}

/// The checker must reach a verdict when a client retries its settles through an outage. Each settle with an unknown outcome is
/// repeated forty times, which does not change the result.
#[test]
fn retries_of_a_settle_cost_few_steps() {
    let context = Context::default();
    let answer = |operations: &[Operation]| {
        let case = Case::new(&context, 0, operations);
        find_order(&case.pairs[0], &case.publishes, 100_000)
    };
    let times = |one: &Operation| match one {
        Operation::Settle(settle) if settle.outcome == Outcome::Unknown => 40,
        _ => 1,
    };
    for seed in 0..500 {
        let mut once = operations(&mut Rng::new(seed));
        once.sort_by_key(|one| one.span().moment());
        let repeated: Vec<_> = once.iter().flat_map(|one| std::iter::repeat_n(one.clone(), times(one))).collect();
        assert_eq!(answer(&repeated), answer(&once), "seed {seed}");
    }
}
