//! Tests that `check` detects each kind of corruption: a check that cannot fail is a defect.

use std::panic::{AssertUnwindSafe, catch_unwind};

use mortarmq_types::{Attempt, Cause, DeliveryId, KeyHash, LeaseTime, MemberId, Position, Seq, TopicTime};

use super::GroupPartition;
use crate::admin::reposition::{Reposition, RepositionKind};
use crate::collections::pair_set::PairSet;
use crate::entry::{Entry, State};
use crate::lease::{LeaseLimits, LeaseOutcome, LeaseRequest};
use crate::message_index::{DuePosition, MessageIndex, MessageMeta};
use crate::ordering::hot_keys::Waiting;
use crate::rules::{Grant, GroupRules, Now, Order};
use crate::runs::Kind;
use crate::settle::Settle;

struct Keys;

impl MessageIndex for Keys {
    fn fact(&self, seq: Seq) -> Option<MessageMeta> {
        Some(MessageMeta { key_hash: KeyHash::new(seq.get() % 3), size_bytes: 1, expires_at_ms: 0 })
    }
}

const LAST_SEQ: Seq = Seq::new(20);

/// A group with every state: 1 and 4 leased together, 2 acked, 3 waiting, 5 scheduled, 8 blocked by 5.
fn group() -> GroupPartition {
    let rules = GroupRules {
        order: Order::Key,
        lease_ms: 1000,
        backoff_base_ms: 100,
        backoff_max_ms: 100,
        max_passed_over: 100,
        max_acked_ahead: 0,
        max_in_flight: 0,
        max_attempts: 0,
        queue_end: None,
        fair: None,
        exempt_retries: 0,
        caps_hot_keys: false,
        cancel_hides_followers: false,
    };
    let now = Now { cluster: TopicTime::ZERO, lease: LeaseTime::ZERO, delay: TopicTime::ZERO };
    let limits = LeaseLimits { messages: 8, bytes: 100, steps: 100, first_may_exceed_bytes: false };
    let request = LeaseRequest {
        member: MemberId::new(1),
        grant: Grant::Push,
        limits,
        may_pass_over: true,
        may_look_ahead: true,
        last_seq: LAST_SEQ,
        now,
        granted_at: Position::default(),
        alone: false,
        heads_only: false,
        is_exempt: false,
        visibility: None,
        other_partitions: Default::default(),
    };
    let (mut group, mut last_delivery_id) = (GroupPartition::new(Seq::FIRST), DeliveryId::ZERO);
    group.lease(&request, &rules, &Keys, &mut last_delivery_id, &mut LeaseOutcome::default());
    for (seq, how) in [(2, Settle::Ack), (3, Settle::Release), (5, Settle::Nack { delay_ms: 0 })] {
        group.settle(Seq::new(seq), DeliveryId::new(seq), how, &rules, now, &mut Vec::new()).expect("it is leased");
    }
    group
}

fn assert_found(promise: &str, damage: impl FnOnce(&mut GroupPartition)) {
    let mut group = group();
    group.check(LAST_SEQ);
    damage(&mut group);
    let panic = catch_unwind(AssertUnwindSafe(|| group.check(LAST_SEQ))).expect_err(promise);
    let message = panic.downcast_ref::<String>().expect("an assertion with values");
    assert!(message.contains(promise), "expected {promise}, found: {message}");
}

const fn seq(seq: u64) -> Seq {
    Seq::new(seq)
}

#[test]
fn check_finds_a_position_or_an_entry_out_of_place() {
    assert_found("invariant 1, P10", |group| group.position = seq(22));
    assert_found("invariant 1", |group| group.start = seq(2));
    assert_found("invariant 1", |group| group.position = seq(7));
}

#[test]
fn check_finds_a_replay_that_is_not_what_it_was() {
    assert_found("invariant 1, P10", |group| group.replay_end = seq(8));
    let found = |promise: &str, damage: fn(&mut GroupPartition)| {
        assert_found(promise, |group| {
            group.seek(seq(1), LAST_SEQ, &Keys, &mut 100, &mut Vec::new(), &mut Vec::new()).expect("nothing moves");
            group.check(LAST_SEQ);
            damage(group);
        });
    };
    found("invariant 11: messages", |group| group.ahead -= 1);
    found("invariant 11: messages", |group| group.settled_ahead.insert(seq(2)));
    found("invariant 11: a mark", |group| group.settled_ahead.insert(seq(22)));
    found("invariant 11, P6", |group| group.settled_ahead.insert(seq(3)));
    found("invariant 14", |group| _ = group.sources.insert(seq(2), seq(1)));
    found("invariant 12", |group| *group.key_queues.leased_mut() = PairSet::new());
    found("invariant 12", |group| _ = group.key_queues.leased_mut().insert((KeyHash::new(1), seq(9))));
    found("invalid purge or seek", |group| {
        group.reposition = Some(Reposition { kind: RepositionKind::Backwards, to: seq(1), from: seq(1) })
    });
    found("invalid purge or seek", |group| {
        group.reposition = Some(Reposition { kind: RepositionKind::Purge, to: seq(22), from: seq(1) })
    });
    found("invariant 7, P9", |group| group.again += 1);
    found("invariant 8, P7", |group| {
        _ = group.entries.insert(seq(3), Entry { cause: Cause::Replayed, ..group.entry(seq(3)) })
    });
}

#[test]
fn check_finds_a_message_that_retention_should_have_dropped() {
    assert_found("invariant 15", |group| group.kept_from = seq(9));
    assert_found("invariant 15, P6", |group| (group.kept_from, group.due_start) = (seq(4), seq(4)));
}

#[test]
fn check_finds_a_lease_that_would_never_end_or_that_nobody_has() {
    assert_found("invariant 2, P5", |group| *group.lease_index.deadlines_mut() = PairSet::new());
    assert_found("invariant 2, P5", |group| *group.lease_index.holders_mut() = PairSet::new());
    assert_found("invariant 2, P5", |group| {
        assert!(group.lease_index.deadlines_mut().insert((LeaseTime::ZERO, seq(3))))
    });
    assert_found("invariant 2, P5", |group| {
        assert!(group.lease_index.holders_mut().insert((MemberId::new(2), seq(1))))
    });
}

#[test]
fn check_finds_queues_and_ready_messages_that_are_wrong() {
    assert_found("invariant 4", |group| assert!(group.key_queues.pending_mut().remove(&(KeyHash::new(2), seq(8)))));
    assert_found("invariant 4", |group| assert!(group.key_queues.pending_mut().insert((KeyHash::new(9), seq(8)))));
    assert_found("invariant 5, P8", |group| assert!(group.ready.insert((TopicTime::ZERO, seq(8)))));
    assert_found("invariant 5, P8", |group| assert!(group.ready.remove(&(TopicTime::ZERO, seq(3)))));
    assert_found("invariant 5", |group| assert!(group.ready.insert((TopicTime::ZERO, seq(2)))));
}

#[test]
fn check_finds_a_message_that_overtook_its_key() {
    assert_found("invariant 6, P8", |group| {
        let held = group.entry(seq(1)).lease().expect("it is leased");
        group.forget_lease(seq(1), &held);
        group.entry_mut(seq(1)).state = State::Waiting { fell_due: TopicTime::ZERO, requeued: None };
    });
}

#[test]
fn check_finds_a_delayed_message_that_was_lost_or_came_twice() {
    let at = DuePosition { due: TopicTime::new(5), seq: seq(7) };
    catch_unwind(|| group().check_delayed([at].into_iter())).expect_err("invariant 13, P4: it was never skipped");
    assert_found("invariant 7, P9", |group| group.delayed = 1);
    let behind = DuePosition { seq: seq(12), ..at };
    group().check_delayed([behind].into_iter());
    let mut passed = group();
    passed.due_position = at;
    passed.check_delayed([at].into_iter());
    assert_found("invariant 13", |group| group.due_start = seq(12));
    assert_found("invariant 8", |group| {
        group.ready = PairSet::new();
        group.entries.set_state(seq(3), State::Waiting { fell_due: TopicTime::new(5), requeued: None });
        group.ready.insert((TopicTime::new(5), seq(3)));
    });
}

#[test]
fn check_finds_a_message_that_is_packed_where_it_cannot_be() {
    let packed = |group: &mut GroupPartition, number: u64, key: u64| {
        let fact = MessageMeta { key_hash: KeyHash::new(key), size_bytes: 1, expires_at_ms: 0 };
        group.packed.insert(Waiting { seq: seq(number), fact, due: TopicTime::ZERO, is_replay: false });
    };
    assert_found("invariant 17", |group| packed(group, 3, 1));
    assert_found("invariant 17", |group| packed(group, 2, 9));
    assert_found("invariant 17", |group| packed(group, 7, 0));
}

#[test]
fn check_finds_books_that_do_not_balance() {
    assert_found("invariant 7, P9", |group| group.delivered += 1);
}

#[test]
fn check_finds_deliveries_without_a_past() {
    assert_found("invariant 8, P7", |group| {
        _ = group.entries.insert(seq(3), Entry { previous: DeliveryId::ZERO, ..group.entry(seq(3)) })
    });
    assert_found("invariant 8, P7", |group| {
        _ = group.entries.insert(seq(3), Entry { attempt: Attempt::ZERO, ..group.entry(seq(3)) })
    });
    assert_found("invariant 8, P5", |group| {
        let State::Leased(lease) = &mut group.entry_mut(seq(6)).state else { panic!("6 is leased") };
        lease.delivery_id = DeliveryId::new(7);
    });
}

#[test]
fn check_finds_a_live_delivery_that_was_settled() {
    assert_found("invariant 9, P6", |group| {
        group.runs.remember(seq(6), DeliveryId::new(6), Kind::Ack, TopicTime::ZERO)
    });
}
