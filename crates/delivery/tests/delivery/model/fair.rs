//! Fair groups: runs the model's random commands, and checks each lease and drop against the rules for keys.
//!
//! The naive model says which step takes which message. Here the rules are stated as properties instead, from a full scan of the
//! entries, so that the test does not share the index of keys with the implementation.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use mortarmq_delivery::{
    Dropped, End, Ended, Entry, FairRules, Grant, GroupPartition, GroupRules, LeaseLimits, LeaseOutcome, LeaseRequest,
    LeaseStop, Leased, MessageIndex, MessageMeta, Now, Order, Settle, State, Uniqueness, Visibility,
};
use mortarmq_types::{
    Cause, DeliveryId, KeyHash, LeaseTime, MemberId, Mutant, Position, Seq, TopicTime, WallTime, mutants,
};
use proptest::collection::vec;
use proptest::prelude::{Just, Strategy};
use proptest::prop_oneof;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use super::drafts::Drafts;
use super::jobs::{job_command, save};
use super::naive::Model;
use super::{Command, Known, places, rules, seeded};

#[derive(Clone, Debug)]
enum Step {
    Command(Command),
    Set { fair: Option<FairRules>, order: Order, budget: u32 },
    Flood { key: u64, count: u32 },
}

struct Run<'a> {
    real: GroupPartition,
    /// The naive model, of which only the list of messages is used.
    stored: Model,
    rules: GroupRules,
    /// Whether sizes are recorded, as under a byte limit. A seek ends that.
    has_sizes: bool,
    cluster_ms: u64,
    last_delivery: DeliveryId,
    deliveries: Vec<(Seq, DeliveryId)>,
    /// The time of each key's last lease under the current interval.
    last_leases: BTreeMap<KeyHash, u64>,
    /// For each key that could get a lease, the keys with as many leases that have had one since.
    overtaken_by: BTreeMap<KeyHash, BTreeSet<KeyHash>>,
    /// The latest delivery at a time when the group ignored the uniqueness of messages.
    ignored_until: DeliveryId,
    /// The unsettled messages that have saved a step.
    begun: BTreeSet<Seq>,
    /// The unique ones among them that have had a lease since the group began to follow the uniqueness of messages.
    holders: BTreeSet<Seq>,
    seen: &'a mut BTreeSet<&'static str>,
}

impl Run<'_> {
    fn now(&self) -> Now {
        let time = TopicTime::new(self.cluster_ms);
        Now { cluster: time, lease: LeaseTime::new(self.cluster_ms), delay: time }
    }

    fn last_seq(&self) -> Seq {
        Seq::new(self.stored.last_seq())
    }

    fn key_of(&self, seq: Seq) -> KeyHash {
        self.stored.message(seq.get()).fact.key_hash
    }

    fn follows_uniqueness(&self) -> bool {
        self.rules.fair.is_some_and(|fair| fair.follows_uniqueness)
    }

    /// Whether a message takes part in superseding under the current rules.
    fn may_supersede(&self, seq: Seq) -> bool {
        let is_stated = self.follows_uniqueness() && uniqueness_of(seq) != Uniqueness::Unstated;
        let keeps_latest = self.rules.fair.is_some_and(|fair| fair.keeps_latest);
        if is_stated { uniqueness_of(seq) == Uniqueness::Unique } else { keeps_latest }
    }

    /// The earliest live delivery of a unique message of a key.
    fn unique_lease(&self, key: KeyHash) -> Option<DeliveryId> {
        if !self.follows_uniqueness() {
            return None;
        }
        let of_key = self.real.unsettled().filter(|(_, entry)| entry.key_hash == key);
        let leases =
            of_key.filter(|(seq, _)| uniqueness_of(*seq) == Uniqueness::Unique).filter_map(|(_, entry)| entry.lease());
        leases.map(|lease| lease.delivery_id).filter(|id| *id > self.ignored_until).min()
    }

    fn publish(&mut self, key: u64, size_bytes: u32, delay_ms: u64, ttl_ms: u64) {
        let expires_at_ms = if ttl_ms == 0 { 0 } else { self.cluster_ms + ttl_ms };
        let fact = MessageMeta { key_hash: KeyHash::new(key), size_bytes, expires_at_ms };
        self.stored.publish(fact, (delay_ms > 0).then(|| self.cluster_ms + delay_ms));
        self.rules.queue_end = Some(self.last_seq().next());
        if self.has_sizes {
            self.real.add_size(size_bytes - size_bytes / 2, size_bytes / 2, delay_ms > 0);
        }
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Command(command) => self.apply(command),
            Step::Flood { key, count } => (0..*count).for_each(|_| self.publish(*key, 1, 0, 0)),
            Step::Set { fair, order, budget } => {
                if !self.follows_uniqueness() {
                    self.ignored_until = self.last_delivery;
                    self.holders.clear();
                }
                let keeps_latest = fair.is_some_and(|fair| fair.keeps_latest);
                if fair.map(|fair| fair.interval_ms) != self.rules.fair.map(|fair| fair.interval_ms) {
                    self.last_leases.clear();
                }
                self.rules =
                    GroupRules { fair: *fair, order: if keeps_latest { Order::Key } else { *order }, ..self.rules };
                self.real.follow_rules(&self.rules, &mut budget.clone());
                self.overtaken_by.clear();
                self.note(self.real.is_repositioning(), "change goes on");
            }
        }

        self.forget_settled();

        let due = self.real.due_position();
        self.stored.fallen = (due.due.get(), due.seq.get());
        self.real.check(self.last_seq());
        self.real.check_delayed(places(&self.stored).into_iter());
        self.note(self.real.packed_outside_queues() > 0, "packed without a queue");

        let is_any_held = self.real.unsettled().any(|(seq, _)| self.is_held(seq));
        self.note(is_any_held, "key held");

        let eligible = self.eligible();
        self.overtaken_by.retain(|key, _| eligible.contains_key(key));
        if !self.real.is_repositioning() {
            assert_eq!(self.real.leasable_together() > 0, !eligible.is_empty(), "the supply, with {eligible:?}");
        }
    }

    fn forget_settled(&mut self) {
        self.begun.retain(|seq| self.real.lease_of(*seq).is_some());
        self.holders.retain(|seq| self.begun.contains(seq));
    }

    /// Records that a message holds its key, if it is unique, has begun, and is leased under these rules.
    fn note_holder(&mut self, seq: Seq) {
        let delivery = self.real.lease_of(seq).and_then(Entry::lease).map(|lease| lease.delivery_id);
        let is_unique =
            self.follows_uniqueness() && uniqueness_of(seq) == Uniqueness::Unique && self.key_of(seq).is_some();
        if is_unique && self.begun.contains(&seq) && delivery > Some(self.ignored_until) {
            self.holders.insert(seq);
        }
    }

    /// Whether another message holds the key of this one. Key order has no holders.
    fn is_held(&self, seq: Seq) -> bool {
        let applies = self.follows_uniqueness() && self.rules.order == Order::None && !self.holders.contains(&seq);
        applies && self.holders.iter().any(|holder| self.key_of(*holder) == self.key_of(seq))
    }

    fn apply(&mut self, command: &Command) {
        let (now, last_seq, rules) = (self.now(), self.last_seq(), self.rules);
        let index = Known { model: &self.stored, to: 0 };
        let (mut affected, mut ended) = (Vec::new(), Vec::new());

        match *command {
            Command::Publish { key, size_bytes, delay_ms, ttl_ms } => self.publish(key, size_bytes, delay_ms, ttl_ms),
            Command::Lease { member, pull, alone, limits, known } => _ = self.lease(member, pull, alone, limits, known),
            Command::Settle { which, how, .. } => {
                let Some((seq, id)) = self.deliveries.iter().rev().nth(which % 6).copied() else { return };
                _ = self.real.settle(seq, id, how, &rules, now, &mut ended);
            }
            Command::Pass { ms, .. } => self.cluster_ms += ms,
            Command::PassToNextDue => {
                self.cluster_ms = self.cluster_ms.max(self.real.next_due(0).map_or(0, TopicTime::get))
            }
            Command::EndDue { mut budget } => self.real.end_due(now, &mut budget, &rules, &mut ended),
            Command::EndMember { member, cause, mut budget } => {
                self.real.end_member(MemberId::new(member), cause, &mut budget, &rules, now, &mut ended);
            }
            Command::SetMaxAttempts { max_attempts } => self.rules.max_attempts = max_attempts,
            Command::Purge { mut budget } => {
                _ = self.real.purge(last_seq, &index, &mut budget, &mut affected, &mut ended)
            }
            Command::Seek { to, mut budget } => {
                self.has_sizes = false;
                self.real.forget_sizes();
                _ = self.real.seek(Seq::new(to), last_seq, &index, &mut budget, &mut affected, &mut ended);
            }
            Command::GoOn { mut budget } => {
                self.real.go_on(&index, &mut budget, &mut affected, &mut ended);
                self.real.follow_rules(&rules, &mut budget);
            }
            Command::Trim { below, mut budget } => {
                self.real.trim(Seq::new(below), last_seq, &index, &mut budget, &mut affected)
            }
            Command::ChangeJob { .. } if last_seq == Seq::ZERO => {}
            Command::ChangeJob { which, delay } => {
                let seq = Seq::new(1 + which % last_seq.get());
                match delay {
                    Some(delay) => _ = self.real.reschedule(seq, delay, &rules, &index, now),
                    None => _ = self.real.cancel(seq, &index, now),
                }
            }
            Command::CancelLeased { which } => {
                _ = self.real.cancel_leased(Seq::new(which as u64 % (1 + last_seq.get())))
            }
            Command::CancelAfterRun { which } => {
                _ = self.real.cancel_after_run(Seq::new(which as u64 % (1 + last_seq.get())))
            }
            Command::Save { which, is_advanced } => {
                if let Some(seq) = save(&mut self.real, which, is_advanced) {
                    self.begun.insert(seq);
                    self.note_holder(seq);
                }
            }
            Command::Restore => {
                let mut bytes = BytesMut::new();
                self.real.snapshot().encode(&mut bytes);
                assert_eq!(GroupPartition::decode(&mut bytes.freeze()).as_ref(), Ok(&self.real), "the restored state");
            }
            Command::Upgrade => self.upgrade(),
            Command::SetOrder { .. } => {}
        }

        if !matches!(command, Command::Lease { .. } | Command::Publish { .. } | Command::Restore) {
            // Whatever else happens can end a key's wait and begin another.
            self.overtaken_by
                .retain(|_, _| matches!(command, Command::Settle { how: Settle::Ack, .. }) && ended.len() == 1);
        }
        ended.iter().for_each(|end| self.check_end(end));
    }

    fn upgrade(&mut self) {
        self.rules.caps_hot_keys = true;
        self.real.follow_rules(&self.rules, &mut 0);
    }

    fn lease(&mut self, member: u64, pull: bool, alone: bool, limits: LeaseLimits, known: u64) -> LeaseStop {
        let visibility = Visibility { wall: WallTime::new(1), is_repeatable: false, batches_by_key: true };
        let request = |limits| LeaseRequest {
            member: MemberId::new(member),
            grant: if pull { Grant::Pull } else { Grant::Push },
            limits,
            may_pass_over: true,
            may_look_ahead: true,
            last_seq: self.last_seq(),
            now: self.now(),
            granted_at: Position::default(),
            alone,
            heads_only: pull && member == 1,
            is_exempt: false,
            visibility: (pull && member == 0).then_some(visibility),
            other_partitions: Default::default(),
        };
        let (looking, leasing) = (request(LeaseLimits { messages: 0, ..limits }), request(limits));

        // Looking ahead first shows the keys that compete for the lease.
        self.call(&looking, known);
        let eligible = self.eligible();
        let is_prepared = limits.steps > 100 && !self.real.is_repositioning();
        let is_complete = is_prepared && self.real.position() > self.last_seq();

        let (stop, outcome) = self.call(&leasing, known);
        if self.rules.fair.is_some() && is_complete && !alone && outcome.dropped.is_empty() {
            match outcome.leased.first() {
                Some(first) => self.check_turn(self.key_of(first.seq), &eligible),
                None => assert!(stop != LeaseStop::NothingReady || eligible.is_empty(), "{eligible:?} get nothing"),
            }
        }
        if outcome.leased.len() != 1 || !is_complete || !outcome.dropped.is_empty() {
            self.overtaken_by.clear();
        }
        stop
    }

    fn call(&mut self, request: &LeaseRequest, known: u64) -> (LeaseStop, LeaseOutcome) {
        let before: BTreeMap<Seq, Entry> = self.real.unsettled().collect();
        let index = Known {
            model: &self.stored,
            to: self.real.position().get().saturating_add(known).min(self.stored.last_seq()),
        };
        let mut outcome = LeaseOutcome::default();
        let stop = self.real.lease(request, &self.rules, &index, &mut self.last_delivery, &mut outcome);
        assert!(outcome.steps <= request.limits.steps);

        for one in &outcome.superseded {
            self.check_successor(one.seq, one.by);
            let state = before.get(&one.seq).map(|entry| entry.state);
            assert!(!matches!(state, Some(State::Leased(_) | State::Held)), "{one:?} was {state:?}");
            self.note(self.stored.message(one.seq.get()).due > Some(self.cluster_ms), "delayed superseded");
            self.note(one.previous != DeliveryId::ZERO, "retry superseded");
            self.note(self.rules.order == Order::None, "superseded without order");
        }
        let is_lost = |dropped: &Dropped| self.begun.contains(&dropped.seq);
        assert!(!outcome.dropped.iter().any(is_lost), "P4: a message that has begun has expired");
        for leased in &outcome.leased {
            assert!(!self.is_held(leased.seq), "{leased:?} is leased while another message holds its key");
            self.note(request.alone && self.holders.contains(&leased.seq), "isolated holder");
            self.note_holder(leased.seq);
            self.check_limits(leased);
            self.note(request.alone && self.rules.fair.is_some_and(FairRules::is_limited), "isolated under a limit");
        }
        self.deliveries.extend(outcome.leased.iter().map(|leased| (leased.seq, leased.delivery_id)));
        (stop, outcome)
    }

    fn leases(&self, key: KeyHash) -> u32 {
        self.real.unsettled().filter(|(_, entry)| entry.key_hash == key && entry.lease().is_some()).count() as u32
    }

    /// The keys that could get a lease, with their live leases. A key with an isolated message may keep its next lease for that.
    fn eligible(&self) -> BTreeMap<KeyHash, u32> {
        let mut eligible = BTreeMap::new();
        for (seq, entry) in self.real.unsettled() {
            let key = entry.key_hash;
            let is_free = self.real.key_blocker(key, seq).is_none() && self.real.key_limit(key).is_none();
            if matches!(entry.state, State::Waiting { .. }) && !entry.alone && is_free && !self.is_held(seq) {
                eligible.insert(key, self.leases(key));
            }
        }

        let isolated =
            self.real.next_isolated(&self.rules, true).map(|seq| self.key_of(seq)).filter(|key| key.is_some());
        let first =
            self.real.longest_ready(Seq::ZERO).map(|(seq, _)| seq).find(|seq| self.real.lease_of(*seq).unwrap().alone);
        let is_kept = self.rules.caps_hot_keys || first == self.real.next_isolated(&self.rules, true);
        if self.rules.fair.is_some_and(FairRules::is_limited) && is_kept {
            isolated.map(|key| eligible.remove(&key));
        }
        eligible
    }

    fn check_turn(&mut self, key: KeyHash, eligible: &BTreeMap<KeyHash, u32>) {
        let leases = eligible[&key];
        assert_eq!(
            Some(&leases),
            eligible.values().min(),
            "key {key:?} does not have the fewest leases of {eligible:?}"
        );
        self.note(eligible.values().any(|other| *other > leases), "fewer leases won");

        self.overtaken_by.remove(&key);
        for other in
            eligible.iter().filter(|(other, count)| **other != key && **count == leases).map(|(other, _)| *other)
        {
            let is_first_time = self.overtaken_by.entry(other).or_default().insert(key);
            assert!(is_first_time, "key {key:?} has had two turns while {other:?} waited");
            self.seen.insert("keys took turns");
        }
    }

    fn check_limits(&mut self, leased: &Leased) {
        let key = self.key_of(leased.seq);
        let Some(fair) = self.rules.fair.filter(|_| key.is_some()) else { return };

        assert!(fair.max_leases == 0 || self.leases(key) <= fair.max_leases, "key {key:?} has too many leases");
        let unique_lease = self.unique_lease(key);
        assert!(
            unique_lease.is_none_or(|id| id >= leased.delivery_id),
            "key {key:?} is leased beside a unique message"
        );
        if (fair.max_leases, fair.interval_ms, unique_lease) == (0, 0, None) {
            assert_eq!(self.real.key_limit(key), None, "key {key:?} is limited without a unique message");
        }

        if let Some(last_ms) = self.last_leases.insert(key, self.cluster_ms) {
            assert!(self.cluster_ms - last_ms >= fair.interval_ms.into(), "key {key:?} is leased within its interval");
            self.note(fair.interval_ms > 0 && leased.cause != Cause::First, "retry after an interval");
        }
    }

    fn check_successor(&self, seq: Seq, by: Seq) {
        assert!(self.may_supersede(seq) && self.may_supersede(by), "P4: {by} supersedes {seq} without a rule");
        assert!(!self.begun.contains(&seq), "P4: message {seq} is superseded although it has begun");
        let is_successor = seq < by && self.key_of(seq).is_some() && self.key_of(seq) == self.key_of(by);
        assert!(is_successor, "P4: message {seq} is lost, because {by} is no later message of its key");
    }

    fn check_end(&mut self, end: &Ended) {
        if let End::Superseded(_, by) = end.end {
            self.check_successor(end.seq, by);
            self.seen.insert("lease ended as superseded");
        }
    }

    /// Once the scan is complete, a key has at most one message that waits to run.
    fn check_one_waiting(&self) {
        let index = Known { model: &self.stored, to: 0 };
        let mut keys = BTreeSet::new();
        for seq in (1..self.real.position().get()).map(Seq::new).filter(|seq| self.may_supersede(*seq)) {
            let is_busy =
                self.real.lease_of(seq).is_some_and(|entry| entry.lease().is_some() || entry.state == State::Held);
            let is_waiting = self.real.owes(seq, index.due_of(seq))
                && !is_busy
                && self.key_of(seq).is_some()
                && !self.begun.contains(&seq);
            let was_held = self.real.lease_of(seq).is_some_and(|entry| entry.cause == Cause::Released);
            assert!(!is_waiting || was_held || keys.insert(self.key_of(seq)), "{seq} waits beside an earlier message");
        }
    }

    /// Acks everything, which must drain the group whatever its limits.
    fn drain(&mut self) {
        let limits = LeaseLimits { messages: 100, bytes: u64::MAX, steps: 1000, first_may_exceed_bytes: true };
        self.rules.max_passed_over = self.rules.max_passed_over.max(1);

        for round in 0..2 * self.stored.last_seq() + 10 {
            self.step(&Step::Command(Command::GoOn { budget: 1000 }));
            self.step(&Step::Command(Command::EndDue { budget: 1000 }));
            self.lease(1, false, false, LeaseLimits { messages: 0, ..limits }, u64::MAX);
            if round == 0 {
                self.check_one_waiting();
            }
            self.lease(1, false, round % 2 == 1, limits, u64::MAX);

            let of_entry = |(seq, entry): (Seq, Entry)| match entry.state {
                State::Leased(lease) => Some((seq, lease.delivery_id, Settle::Ack)),
                State::Held => Some((seq, entry.previous, Settle::Resume)),
                _ => None,
            };
            for (seq, id, how) in self.real.unsettled().filter_map(of_entry).collect::<Vec<_>>() {
                _ = self.real.settle(seq, id, how, &self.rules, self.now(), &mut Vec::new());
            }
            if self.real.counters(self.last_seq()).depth == 0 {
                return;
            }
            self.cluster_ms += 40_000;
        }
        panic!("P4: the group does not drain: {:?}", self.real);
    }

    fn note(&mut self, has_happened: bool, what: &'static str) {
        self.seen.extend(has_happened.then_some(what));
    }
}

/// The uniqueness of the model's messages, which only some fair groups follow.
pub(super) fn uniqueness_of(seq: Seq) -> Uniqueness {
    match seq.get() % 5 {
        0 => Uniqueness::Unstated,
        3 => Uniqueness::Distinct,
        _ => Uniqueness::Unique,
    }
}

fn set() -> impl Strategy<Value = Step> {
    let limits = (
        prop_oneof![Just(0_u32), 1_u32..4],
        prop_oneof![2 => Just(0_u32), 1 => 1_u32..1500],
        proptest::bool::weighted(0.4),
    );
    let fair = prop_oneof![
        1 => Just(None),
        4 => limits.clone().prop_map(|(max_leases, interval_ms, follows_uniqueness)| {
            Some(FairRules { max_leases, interval_ms, keeps_latest: false, follows_uniqueness })
        }),
        2 => limits.prop_map(|(_, interval_ms, follows_uniqueness)| {
            Some(FairRules { max_leases: 1, interval_ms, keeps_latest: true, follows_uniqueness })
        }),
    ];
    let order = prop_oneof![1 => Just(Order::Key), 2 => Just(Order::None)];
    (fair, order, prop_oneof![Just(1000), 0_u32..4]).prop_map(|(fair, order, budget)| Step::Set { fair, order, budget })
}

/// Returns the cases that occurred, or the shortest failing history.
fn run_histories(config: Config) -> Result<BTreeSet<&'static str>, String> {
    let flood =
        (prop_oneof![Just(0), Just(7), Just(u64::MAX)], 2_u32..20).prop_map(|(key, count)| Step::Flood { key, count });
    let step = prop_oneof![80 => job_command().prop_map(Step::Command), 2 => set(), 2 => flood, 1 => Just(Step::Command(Command::Upgrade))];

    let seen = std::cell::RefCell::new(BTreeSet::new());
    let verdict =
        TestRunner::new(seeded(config)).run(&(rules(), set(), vec(step, 30..120)), |(rules, first, steps)| {
            let mut run = Run {
                real: GroupPartition::new(Seq::FIRST),
                stored: Model::new(1),
                rules,
                has_sizes: true,
                cluster_ms: 5000,
                last_delivery: DeliveryId::ZERO,
                deliveries: Vec::new(),
                last_leases: BTreeMap::new(),
                overtaken_by: BTreeMap::new(),
                ignored_until: DeliveryId::ZERO,
                begun: BTreeSet::new(),
                holders: BTreeSet::new(),
                seen: &mut seen.borrow_mut(),
            };
            let mut drafts = Drafts::default();
            for step in [&first].into_iter().chain(&steps) {
                run.step(step);
                drafts.check(&run.real);
            }
            run.drain();
            Ok(())
        });
    verdict.map_err(|failure| failure.to_string())?;
    Ok(seen.into_inner())
}

#[test]
#[ignore = "slow"]
fn keys_take_turns_within_their_limits() {
    let seen = run_histories(Config { cases: 8000, ..Config::default() }).unwrap_or_else(|failure| panic!("{failure}"));

    let cases = [
        "change goes on",
        "delayed superseded",
        "fewer leases won",
        "isolated holder",
        "isolated under a limit",
        "key held",
        "keys took turns",
        "lease ended as superseded",
        "packed without a queue",
        "retry after an interval",
        "retry superseded",
        "superseded without order",
    ];
    assert_eq!(seen, BTreeSet::from(cases));
}

#[test]
#[ignore = "needs the planted bugs"]
fn planted_bugs_in_the_rules_for_keys_are_caught() {
    for (bug, expected) in [
        (Mutant::KeyLimitSparesRetries, "has too many leases"),
        (Mutant::TurnsForgotten, "the restored state"),
        (Mutant::KeyNotWoken, "fair invariants"),
        (Mutant::LatestSuperseded, "is no later message of its key"),
        (Mutant::LeasedSuperseded, "was Some(Leased"),
        (Mutant::SupersededLeaseRetried, "latest messages"),
        (Mutant::DistinctJobSuperseded, "without a rule"),
        (Mutant::UniqueJobsOverlap, "beside a unique message"),
        (Mutant::UniqueLimitsAllKeys, "without a unique message"),
        (Mutant::BegunJobSuperseded, "although it has begun"),
    ] {
        if !mutants::choose(Some(bug)) {
            return;
        }

        // An assertion of the implementation can end a search before the model's own rule has judged the bug.
        let is_caught = (7188..7198).any(|seed| {
            let config =
                Config { cases: 2000, max_shrink_iters: 0, rng_seed: RngSeed::Fixed(seed), ..Config::default() };
            run_histories(config).expect_err(bug.name()).contains(expected)
        });
        mutants::choose(None);
        assert!(is_caught, "no failure with {bug:?} says {expected:?}");
    }
}
