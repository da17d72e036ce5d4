//! Goal: a step budget only delays work. Purges and seeks, due deadlines and the cleanup after a lost member reach the same state
//! and report the same events, however many calls they take (P4, P6, P9). Method: two groups run the same random history; one has
//! no limit, the other gets one to three steps per call and is called until it is done.
//!
//! `MORTARMQ_SEED=N` sets the first seed.

use mortarmq_delivery::{
    Delayed, DuePosition, Ended, Fate, Grant, GroupPartition, GroupRules, LeaseLimits, LeaseOutcome, LeaseRequest,
    MessageIndex, MessageMeta, Now, Order, RepositionCount, Repositioned, Settle,
};
use mortarmq_types::{Cause, DeliveryId, KeyHash, LeaseTime, MemberId, Position, Seq, TopicTime};
use mortarmq_util::Rng;
use std::collections::BTreeMap;
use std::ops::{Bound, Range};

/// The messages that both groups read.
#[derive(Default)]
struct Messages {
    facts: Vec<MessageMeta>,
    schedule: BTreeMap<DuePosition, MessageMeta>,
}

impl MessageIndex for Messages {
    fn fact(&self, seq: Seq) -> Option<MessageMeta> {
        self.facts.get(usize::try_from(seq.get() - 1).ok()?).copied()
    }

    fn due_of(&self, seq: Seq) -> Option<TopicTime> {
        self.schedule.keys().find(|at| at.seq == seq).map(|at| at.due)
    }

    fn next_delayed(&self, after: DuePosition) -> Option<Delayed> {
        let next = self.schedule.range((Bound::Excluded(after), Bound::Unbounded)).next();
        next.map(|(at, fact)| Delayed { at: *at, fact: *fact })
    }

    fn first_delayed(&self, among: Range<Seq>) -> Option<DuePosition> {
        self.schedule.keys().copied().filter(|at| among.contains(&at.seq)).min_by_key(|at| at.seq)
    }

    fn last_delayed(&self, among: Range<Seq>) -> Option<DuePosition> {
        self.schedule.keys().copied().filter(|at| among.contains(&at.seq)).max_by_key(|at| at.seq)
    }
}

/// One of the two groups, with its latest output.
struct TestRun {
    group: GroupPartition,
    last_delivery: DeliveryId,
    ended: Vec<Ended>,
    affected: Vec<(Seq, Fate)>,
    /// Whether a reposition finishes before the next step.
    finishes: bool,
}

/// A step applied to both groups.
#[derive(Clone, Copy, Debug)]
enum Step {
    Lease { member: MemberId, messages: u32 },
    Settle { seq: Seq, how: Settle },
    EndDue,
    EndMember { member: MemberId, cause: Cause },
    Purge,
    Seek { to: Seq },
    GoOn,
}

const RULES: GroupRules = GroupRules {
    order: Order::Key,
    lease_ms: 1000,
    backoff_base_ms: 100,
    backoff_max_ms: 1000,
    max_passed_over: 12,
    max_acked_ahead: 0,
    max_in_flight: 0,
    max_attempts: 3,
    queue_end: None,
    fair: None,
    exempt_retries: 0,
    caps_hot_keys: false,
    cancel_hides_followers: false,
};

impl TestRun {
    fn new(finishes: bool) -> Self {
        let group = GroupPartition::new(Seq::FIRST);
        Self { group, last_delivery: DeliveryId::ZERO, ended: Vec::new(), affected: Vec::new(), finishes }
    }

    /// Runs a step with `budget` per call and returns the number of calls.
    fn take(&mut self, step: Step, budget: u32, messages: &Messages, time_ms: u64) -> u32 {
        let now =
            Now { cluster: TopicTime::new(time_ms), lease: LeaseTime::new(time_ms), delay: TopicTime::new(time_ms) };
        let last_seq = Seq::new(messages.facts.len() as u64);
        let (mut affected, mut calls) = (Vec::new(), 1);
        self.ended.clear();
        match step {
            Step::Lease { member, messages: count } => {
                let limits =
                    LeaseLimits { messages: count, bytes: u64::MAX, steps: u32::MAX, first_may_exceed_bytes: true };
                let (grant, granted_at) = (Grant::Push, Position::default());
                let (may_pass_over, alone) = (true, false);
                let request = LeaseRequest {
                    member,
                    grant,
                    limits,
                    may_pass_over,
                    may_look_ahead: true,
                    last_seq,
                    now,
                    granted_at,
                    alone,
                    heads_only: false,
                    is_exempt: false,
                    visibility: None,
                    other_partitions: Default::default(),
                };
                let mut handed = LeaseOutcome::default();
                self.group.lease(&request, &RULES, messages, &mut self.last_delivery, &mut handed);
            }
            Step::Settle { seq, how } => {
                let lease = self.group.lease_of(seq).and_then(|entry| entry.lease());
                let id = lease.map_or(DeliveryId::new(1), |lease| lease.delivery_id);
                _ = self.group.settle(seq, id, how, &RULES, now, &mut self.ended);
            }
            Step::EndDue => loop {
                let mut left = budget;
                self.group.end_due(now, &mut left, &RULES, &mut self.ended);
                if left > 0 {
                    break;
                }
                calls += 1;
            },
            Step::EndMember { member, cause } => {
                while !self.group.end_member(member, cause, &mut { budget }, &RULES, now, &mut self.ended) {
                    calls += 1;
                }
            }
            Step::Purge => _ = self.group.purge(last_seq, messages, &mut { budget }, &mut affected, &mut self.ended),
            Step::Seek { to } => {
                let was_repositioning = self.group.is_repositioning();
                let count = self.group.seek(to, last_seq, messages, &mut { budget }, &mut affected, &mut self.ended);
                assert_eq!(count.is_err(), was_repositioning, "a seek waits only for the reposition before it");
                let is_partial = count.is_ok_and(|RepositionCount { is_partial, .. }| is_partial);
                assert!(!is_partial || self.group.is_repositioning(), "a seek that is done knows what it did");
            }
            Step::GoOn => self.group.go_on(messages, &mut { budget }, &mut affected, &mut self.ended),
        }
        while self.finishes && self.group.is_repositioning() {
            calls += 1;
            self.group.go_on(messages, &mut { budget }, &mut affected, &mut self.ended);
            self.group.check(last_seq);
        }
        let each = |affected: &Repositioned| {
            (0..affected.count).map(|place| (affected.first.plus(place), affected.fate)).collect::<Vec<_>>()
        };
        self.affected = affected.iter().flat_map(each).collect();
        self.affected.sort_by_key(|(seq, _)| *seq);
        self.ended.sort_by_key(|ended| ended.delivery_id);
        self.group.check(last_seq);
        calls
    }
}

fn step(random: &mut Rng, messages: &mut Messages, time_ms: &mut u64) -> Step {
    let last = messages.facts.len() as u64;
    let member = MemberId::new(1 + random.below(2));
    let seq = Seq::new(1 + random.below(last + 1));
    match random.below(20) {
        0..8 => Step::Lease { member, messages: u32::try_from(1 + random.below(9)).expect("small") },
        8..11 => Step::Settle { seq, how: Settle::Ack },
        11 => Step::Settle { seq, how: Settle::Nack { delay_ms: 0 } },
        12 => Step::Settle { seq, how: Settle::Hold },
        13..15 => {
            *time_ms += random.below(1200);
            Step::EndDue
        }
        15 => {
            Step::EndMember { member, cause: [Cause::ConsumerLost, Cause::Released][usize::from(random.below(2) == 0)] }
        }
        16 => Step::Purge,
        _ => Step::Seek { to: seq },
    }
}

fn publish(random: &mut Rng, messages: &mut Messages, time_ms: u64) {
    for _ in 0..random.below(4) {
        let expires_at_ms = if random.below(6) == 0 { time_ms + 500 } else { 0 };
        let fact = MessageMeta { key_hash: KeyHash::new(random.below(3)), size_bytes: 10, expires_at_ms };
        messages.facts.push(fact);
        if random.below(5) == 0 {
            let due = TopicTime::new(time_ms + 1 + random.below(900));
            messages.schedule.insert(DuePosition { due, seq: Seq::new(messages.facts.len() as u64) }, fact);
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the seed of a test comes from outside")]
fn first_seed() -> u64 {
    std::env::var("MORTARMQ_SEED").map_or(1, |text| text.parse().expect("MORTARMQ_SEED is a number"))
}

#[test]
#[ignore = "slow"]
fn p4_p9_a_budget_of_steps_only_delays_what_is_done() {
    let mut calls_of_several: u32 = 0;
    for seed in first_seed()..first_seed() + 1000 {
        let random = &mut Rng::new(seed);
        let (mut messages, mut time_ms) = (Messages::default(), 0);
        let (mut at_once, mut in_steps) = (TestRun::new(true), TestRun::new(true));
        for _ in 0..60 {
            publish(random, &mut messages, time_ms);
            let step = step(random, &mut messages, &mut time_ms);
            let budget = u32::try_from(1 + random.below(3)).expect("small");
            at_once.take(step, u32::MAX, &messages, time_ms);
            let calls = in_steps.take(step, budget, &messages, time_ms);
            calls_of_several += u32::from(calls > 1);
            let told = format!("seed {seed}: {step:?} in steps of {budget} at {time_ms}");
            assert_eq!(in_steps.group, at_once.group, "{told}");
            assert_eq!(in_steps.ended, at_once.ended, "{told}");
            assert_eq!(in_steps.affected, at_once.affected, "{told}");
        }
    }
    println!("{calls_of_several} steps took more than one call");
    assert!(calls_of_several > 2000, "a test of nothing: {calls_of_several}");
}

#[test]
#[ignore = "slow"]
fn p4_p9_whatever_comes_between_the_steps_of_a_move_it_ends_where_it_was_to_end() {
    // Goal: an incremental purge drops everything that was unsettled when it was requested, and the invariants hold.
    // Method: the same histories as above, with other steps interleaved with those of a reposition.
    let (mut between, mut purges): (u32, u32) = (0, 0);
    for seed in first_seed()..first_seed() + 1000 {
        let random = &mut Rng::new(seed);
        let (mut messages, mut time_ms) = (Messages::default(), 0);
        let mut life = TestRun::new(false);
        let mut purged_to = None;
        for _ in 0..90 {
            publish(random, &mut messages, time_ms);
            let next = step(random, &mut messages, &mut time_ms);
            let next = if life.group.is_repositioning() && random.below(3) == 0 { Step::GoOn } else { next };
            between += u32::from(life.group.is_repositioning() && !matches!(next, Step::GoOn));
            if matches!(next, Step::Purge) {
                purged_to = Some(messages.facts.len() as u64 + 1);
            }
            life.take(next, u32::try_from(1 + random.below(3)).expect("small"), &messages, time_ms);
            life.group.check_delayed(messages.schedule.keys().copied());
            if let Some(end) = purged_to.filter(|_| !life.group.is_repositioning()) {
                let owed = (1..end).find(|seq| life.group.owes(Seq::new(*seq), messages.due_of(Seq::new(*seq))));
                assert_eq!(owed, None, "seed {seed}: a purge up to {end} is done, and a message is owed");
                purges += 1;
                purged_to = None;
            }
        }
    }
    println!("{between} steps between those of a reposition, {purges} purges");
    assert!(between > 2000 && purges > 1000, "a test of nothing: {between}, {purges}");
}
