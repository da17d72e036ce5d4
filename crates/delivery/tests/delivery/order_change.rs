//! Tests of changing a group's order with messages in flight: it is incremental and never reorders a key's messages (P8).

use bytes::BytesMut;
use mortarmq_delivery::{
    Grant, GroupPartition, GroupRules, LeaseLimits, LeaseOutcome, LeaseRequest, LeaseStop, MessageIndex, MessageMeta,
    Now, Order, Settle,
};
use mortarmq_types::{DeliveryId, KeyHash, LeaseTime, MemberId, Position, Seq, TopicTime};
use proptest::{collection::vec, prelude::*};

/// Message n has key (n mod 3), 0 being none.
struct Keys;

impl MessageIndex for Keys {
    fn fact(&self, seq: Seq) -> Option<MessageMeta> {
        Some(MessageMeta { key_hash: KeyHash::new(seq.get() % 3), size_bytes: 10, expires_at_ms: 0 })
    }
}

const LAST: Seq = Seq::new(60);
const NOW: Now = Now { cluster: TopicTime::new(5000), lease: LeaseTime::new(5000), delay: TopicTime::new(5000) };

const fn rules(order: Order, max_passed_over: u32) -> GroupRules {
    GroupRules {
        order,
        lease_ms: 1000,
        backoff_base_ms: 0,
        backoff_max_ms: 0,
        max_passed_over,
        max_acked_ahead: 0,
        max_in_flight: 0,
        max_attempts: 0,
        queue_end: None,
        fair: None,
        exempt_retries: 0,
        caps_hot_keys: false,
        cancel_hides_followers: false,
    }
}

struct TestRun {
    group: GroupPartition,
    rules: GroupRules,
    last: DeliveryId,
}

impl TestRun {
    fn new(max_passed_over: u32) -> Self {
        let rules = rules(Order::Key, max_passed_over);
        Self { group: GroupPartition::new(Seq::FIRST), rules, last: DeliveryId::ZERO }
    }

    fn lease(&mut self, member: u64, messages: u32, steps: u32) -> (Vec<u64>, LeaseStop) {
        let request = LeaseRequest {
            member: MemberId::new(member),
            grant: Grant::Push,
            limits: LeaseLimits { messages, bytes: u64::MAX, steps, first_may_exceed_bytes: true },
            may_pass_over: true,
            may_look_ahead: true,
            last_seq: LAST,
            now: NOW,
            granted_at: Position::default(),
            alone: false,
            heads_only: false,
            is_exempt: false,
            visibility: None,
            other_partitions: Default::default(),
        };
        let mut handed = LeaseOutcome::default();
        let stop = self.group.lease(&request, &self.rules, &Keys, &mut self.last, &mut handed);
        self.group.check(LAST);
        (handed.leased.iter().map(|leased| leased.seq.get()).collect(), stop)
    }

    fn settle(&mut self, which: usize, how: Settle) {
        let leased: Vec<_> = self.group.unsettled().filter_map(|(seq, entry)| Some((seq, entry.lease()?))).collect();
        if leased.is_empty() {
            return;
        }
        let (seq, lease) = leased[which % leased.len()];
        self.group.settle(seq, lease.delivery_id, how, &self.rules, NOW, &mut Vec::new()).expect("it is leased");
        self.group.check(LAST);
    }

    fn go_on(&mut self, mut budget: u32) {
        self.group.go_on(&Keys, &mut budget, &mut Vec::new(), &mut Vec::new());
        self.group.check(LAST);
    }

    fn restore(&mut self) {
        let mut bytes = BytesMut::new();
        self.group.snapshot().encode(&mut bytes);
        let restored = GroupPartition::decode(&mut bytes.freeze()).expect("its own bytes");
        assert_eq!(restored, self.group, "a change of order goes on where it was");
        self.group = restored;
    }
}

#[test]
fn p8_a_change_of_order_takes_a_step_for_each_message_and_nothing_is_leased_meanwhile() {
    let mut life = TestRun::new(1000);
    assert_eq!(life.lease(1, 30, 1000).0.len(), 30);
    life.settle(3, Settle::Nack { delay_ms: 0 });
    let mut budget = 10;
    life.group.follow_order(Order::None, &mut budget);
    life.rules = rules(Order::None, 1000);
    life.group.check(LAST);
    assert_eq!((budget, life.group.is_repositioning()), (0, true), "ten of thirty");
    assert_eq!(life.group.next_due(0), Some(TopicTime::ZERO), "it goes on with the next batch");
    assert_eq!(life.lease(2, 9, 5), (vec![], LeaseStop::StepsSpent), "a lease pays for it, too");
    life.restore();
    life.go_on(100);
    assert!(!life.group.is_repositioning());
    // The nack of 4 also ended the later leases of its key. Without ordering, all are delivered at once.
    let expected: Vec<u64> = (4..=30).step_by(3).chain([31]).collect();
    assert_eq!(life.lease(2, 10, 1000).0, expected);
    life.group.follow_order(Order::Key, &mut 100);
    life.rules = rules(Order::Key, 1000);
    assert_eq!(life.lease(2, 9, 1000).0, [33, 36, 39, 42, 45, 48, 51, 54, 57], "keys wait for what is out of them");
}

#[test]
fn p8_a_change_of_order_takes_a_step_for_each_packed_message_too() {
    // Goal: a command stays within its step budget, however much is packed. Method: keys 1 and 2 each have one leased entry
    // and 19 packed messages. The change runs three steps at a time.
    let mut life = TestRun::new(64);
    assert_eq!(life.lease(1, 2, 5).0, [1, 2]);
    assert_eq!(life.lease(1, 20, 1000).0.len(), 20, "all without a key");
    assert_eq!((life.group.passed_over(), life.group.packed()), (22, 38));
    life.rules = rules(Order::None, 64);
    life.group.follow_order(Order::None, &mut 3);
    let mut calls = 1;
    while life.group.is_repositioning() {
        life.group.check(LAST);
        assert!(life.group.passed_over() <= 22 + 3 * calls, "no more is unpacked than there are steps");
        life.restore();
        life.go_on(3);
        calls += 1;
    }
    assert_eq!((calls, life.group.passed_over(), life.group.packed()), (20, 60, 0), "60 messages, three by three");
    let rest: Vec<u64> = (4..=60).filter(|seq| seq % 3 != 0).collect();
    assert_eq!(life.lease(2, 100, 1000).0, rest);
}

#[derive(Clone, Debug)]
enum Step {
    Lease { member: u64, messages: u32, steps: u32 },
    Settle { which: usize, how: u8 },
    Change { order: bool, budget: u32 },
    GoOn { budget: u32 },
    Restore,
}

fn step() -> impl Strategy<Value = Step> {
    let how = 0_u8..3;
    prop_oneof![
        4 => (1_u64..3, 1_u32..12, 1_u32..40).prop_map(|(member, messages, steps)| Step::Lease { member, messages, steps }),
        6 => (any::<prop::sample::Index>(), how).prop_map(|(which, how)| Step::Settle { which: which.index(64), how }),
        2 => (any::<bool>(), 0_u32..8).prop_map(|(order, budget)| Step::Change { order, budget }),
        2 => (0_u32..8).prop_map(|budget| Step::GoOn { budget }),
        1 => Just(Step::Restore),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    /// Goal: P4, P5, P8 and every invariant hold throughout an order change. Method: random runs with changes in small
    /// steps. Under key order, no lease overtakes an unsettled message of its key. All messages end up acked.
    #[test]
    #[ignore = "slow"]
    fn p8_whatever_happens_while_the_order_changes_no_message_of_a_key_overtakes_another(
        steps in vec(step(), 10..120),
        max_passed_over in prop_oneof![Just(1000_u32), Just(64), Just(192)],
    ) {
        let mut life = TestRun::new(max_passed_over);
        for step in steps {
            match step {
                Step::Lease { member, messages, steps } => {
                    let packed = (1..=LAST.get()).filter(|seq| life.group.is_packed(Seq::new(*seq)));
                    let before: Vec<u64> = life.group.unsettled().map(|(seq, _)| seq.get()).chain(packed).collect();
                    let (leased, _) = life.lease(member, messages, steps);
                    if life.rules.order == Order::Key {
                        for seq in leased.iter().filter(|seq| **seq % 3 != 0) {
                            let passed = before.iter().find(|other| {
                                *other % 3 == seq % 3 && *other < seq && !leased.contains(other)
                            });
                            prop_assert_eq!(passed, None, "P8: {} overtook", seq);
                        }
                    }
                }
                Step::Settle { which, how } => {
                    let how = [Settle::Ack, Settle::Nack { delay_ms: 0 }, Settle::Release][usize::from(how)];
                    life.settle(which, how);
                }
                Step::Change { order, budget } => {
                    if !life.group.is_repositioning() {
                        life.rules = rules(if order { Order::Key } else { Order::None }, max_passed_over);
                    }
                    life.group.follow_order(life.rules.order, &mut budget.clone());
                    life.group.check(LAST);
                }
                Step::GoOn { budget } => life.go_on(budget),
                Step::Restore => life.restore(),
            }
        }
        let mut rounds = 0;
        while life.group.counters(LAST).depth > 0 {
            life.lease(1, 100, 1000);
            let held = life.group.in_flight();
            for _ in 0..held {
                life.settle(0, Settle::Ack);
            }
            life.group.end_due(
                Now { cluster: TopicTime::new(1_000_000), ..NOW }, &mut 100, &life.rules, &mut Vec::new(),
            );
            rounds += 1;
            prop_assert!(rounds < 200, "P4: {} messages never come", life.group.counters(LAST).depth);
        }
    }
}
