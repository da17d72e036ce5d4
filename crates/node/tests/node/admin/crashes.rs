//! Goal: after a crash at any disk operation around an admin operation, a confirmed operation persists, an unconfirmed one may or
//! may not, and nothing else changes: acked or dropped messages stay so unless an operation restores them, and unsettled messages
//! are delivered. Method: run one script of seeks, a purge and a deletion with a power loss at each disk operation in turn,
//! recover, and check every delivery against a model kept outside the broker; then run random scripts with crashes at random
//! points.
//!
//! `MORTARMQ_LIVES=500` runs more random scripts; `MORTARMQ_SEED=N MORTARMQ_LIVES=1` replays one.

use std::assert_matches;
use std::collections::BTreeSet;

use mortarmq_node::{AdminOperation, Delivery, Query, QueryResponse, Request, Response, SeekTarget};
use mortarmq_shard::{SettleCode, SettleKind};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{Cause, CommitIndex, DeliveryId, Partition, Seq, TopicIncarnation};
use mortarmq_util::Rng;
use mortarmq_util::testing::is_full_search;

use crate::support::{CONNECTION, Crashed, Rig, RigOptions, number_of, publish, settle, subscribe};

/// Settled messages are acked or dropped. Dead letters have their own test.
const NO_DEAD_LETTERS: &str = "{\"max_attempts\":0}";

/// The clients' observations. The topic has one partition, so a message's number is its sequence.
#[derive(Default)]
struct Record {
    topic: TopicIncarnation,
    /// Numbers that were sent, and those that were confirmed.
    sent: u64,
    confirmed: u64,
    /// Confirmed acks and drops. These messages must not be delivered.
    settled: BTreeSet<u64>,
    /// Acks and drops that were sent. These messages need not be delivered.
    may_be_settled: BTreeSet<u64>,
    /// Whether a seek back was ever sent.
    may_be_replayed: bool,
    held: BTreeSet<u64>,
    last_delivery: DeliveryId,
    commit_index: CommitIndex,
    responses: u32,
    restarted: bool,
}

impl Record {
    fn deliver(&mut self, delivery: &Delivery) {
        let number = number_of(delivery);
        assert_eq!(delivery.seq.get(), number, "P10: a sequence was given twice");
        assert!(number <= self.sent, "number {number} was never sent");
        assert!(!self.settled.contains(&number), "P6: {number} is settled and comes as {}", delivery.cause);
        assert!(delivery.delivery_id > self.last_delivery, "P10: delivery {} was used", delivery.delivery_id);
        self.last_delivery = delivery.delivery_id;
        if delivery.cause == Cause::Replayed {
            assert!(self.may_be_replayed, "P7: nobody brought {number} back");
            assert_eq!((delivery.attempt.get(), delivery.previous), (1, DeliveryId::ZERO), "P7: {number}");
        }
        self.held.insert(number);
    }

    /// Acks the deliveries, except every fourth message.
    fn handle(&mut self, rig: &mut Rig, subscription: u16) -> Result<(), Crashed> {
        for delivery in rig.take_deliveries() {
            self.deliver(&delivery);
            if number_of(&delivery).is_multiple_of(4) && !self.restarted {
                continue;
            }
            self.may_be_settled.insert(number_of(&delivery));
            let replies = rig.request(CONNECTION, vec![settle(subscription, &delivery, SettleKind::Ack)])?;
            match &replies[0].result {
                Ok(Response::Settled(codes)) if codes[0] == SettleCode::Done => {
                    self.settled.insert(number_of(&delivery));
                    self.held.remove(&number_of(&delivery));
                }
                other => panic!("a live delivery is acked, not {other:?}: {delivery:?}"),
            }
        }
        Ok(())
    }

    fn publish(&mut self, rig: &mut Rig, to: u64) -> Result<(), Crashed> {
        let keys: [&[u8]; 3] = [b"", b"anna", b"bert"];
        while self.confirmed < to {
            let number = self.confirmed + 1;
            self.sent = self.sent.max(number);
            let key = keys[usize::try_from(number % 3).expect("small")];
            let replies = rig.request(CONNECTION, vec![publish(self.topic, 9, number..number + 1, key)])?;
            assert!(
                matches!(&replies[0].result, Ok(Response::Published(stored)) if stored.seq.get() == number),
                "{replies:?}"
            );
            self.confirmed = number;
        }
        Ok(())
    }

    /// Sends an admin operation. It may drop the messages in `may`, and has dropped those in `does` once it is confirmed.
    fn admin(&mut self, rig: &mut Rig, operation: AdminOperation, may: &[u64], does: &[u64]) -> Result<(), Crashed> {
        self.may_be_settled.extend(may);
        let reply = rig.admin(operation)?;
        assert_matches!(&reply.result, Ok(QueryResponse::Repositioned(_)), "{reply:?}");
        assert!(reply.position.commit_index > self.commit_index, "P10: {reply:?}");
        self.commit_index = reply.position.commit_index;
        self.settled.extend(does);
        self.responses += 1;
        Ok(())
    }

    fn purge(&mut self, rig: &mut Rig) -> Result<(), Crashed> {
        // An unconfirmed publish may have been stored, and purged with the others.
        let (may, all): (Vec<u64>, Vec<u64>) = ((1..=self.sent).collect(), (1..=self.confirmed).collect());
        self.admin(rig, AdminOperation::Purge { topic: "orders".to_owned(), group: None }, &may, &all)?;
        self.held.clear();
        // The deliveries in flight are no longer valid.
        rig.take_deliveries();
        Ok(())
    }

    fn seek(&mut self, rig: &mut Rig, to: u64, is_back: bool) -> Result<(), Crashed> {
        let at = SeekTarget::At(vec![(Partition::ZERO, Seq::new(to))]);
        let operation = AdminOperation::Seek { topic: "orders".to_owned(), group: "billing".to_owned(), to: at };
        if !is_back {
            // Existing leases continue.
            rig.take_deliveries().iter().for_each(|delivery| self.deliver(delivery));
            let below: Vec<u64> = (1..to).collect();
            let dropped: Vec<u64> = below.iter().copied().filter(|number| !self.held.contains(number)).collect();
            return self.admin(rig, operation, &below, &dropped);
        }
        // These may be redelivered before the response, and must be after it.
        self.may_be_replayed = true;
        let back = |number: &u64| *number >= to;
        self.settled.retain(|number| !back(number));
        self.admin(rig, operation, &[], &[])?;
        self.may_be_settled.retain(|number| !back(number));
        Ok(())
    }

    fn delete(&mut self, rig: &mut Rig) -> Result<(), Crashed> {
        // The group has settled messages, so a new one of its name starts after all of them.
        let operation = AdminOperation::DeleteGroup { topic: "orders".to_owned(), group: "billing".to_owned() };
        let (may, all): (Vec<u64>, Vec<u64>) = ((1..=self.sent).collect(), (1..=self.confirmed).collect());
        self.admin(rig, operation, &may, &all)?;
        self.held.clear();
        rig.take_deliveries();
        Ok(())
    }
}

fn script(rig: &mut Rig, record: &mut Record) -> Result<(), Crashed> {
    rig.connect(CONNECTION);
    record.topic = rig.declare_with("orders", 1, NO_DEAD_LETTERS)?;
    rig.request(CONNECTION, vec![subscribe(record.topic, "billing", 1, 70, 6)])?;
    record.publish(rig, 12)?;
    for _ in 0..6 {
        record.handle(rig, 1)?;
    }
    record.seek(rig, 3, true)?;
    record.handle(rig, 1)?;
    record.publish(rig, 16)?;
    rig.node.handle_checkpoint_request(rig.now);
    rig.pump()?;
    record.handle(rig, 1)?;
    record.purge(rig)?;
    record.publish(rig, 24)?;
    record.handle(rig, 1)?;
    record.seek(rig, 22, false)?;
    record.handle(rig, 1)?;
    record.seek(rig, 20, true)?;
    rig.node.handle_checkpoint_request(rig.now);
    rig.pump()?;
    record.handle(rig, 1)?;
    record.delete(rig)?;
    rig.request(CONNECTION, vec![subscribe(record.topic, "billing", 2, 71, 4)])?;
    record.handle(rig, 2)?;
    record.seek(rig, 2, true)?;
    record.handle(rig, 2)
}

/// Consumes the remaining messages after the crash.
fn verify(rig: &mut Rig, record: &mut Record) -> Result<(), Crashed> {
    record.restarted = true;
    assert!(rig.node.position().commit_index >= record.commit_index, "P10: an answered act is gone");
    rig.node.shard().check();
    rig.connect(CONNECTION);
    record.topic = rig.declare_with("orders", 1, NO_DEAD_LETTERS)?;
    let sent = record.sent;
    record.publish(rig, sent)?;
    rig.request(CONNECTION, vec![subscribe(record.topic, "billing", 1, 99, 100)])?;
    for _ in 0..20 {
        record.handle(rig, 1)?;
        rig.advance(3000)?;
        rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: false }])?;
    }
    for number in 1..=record.confirmed {
        assert!(record.may_be_settled.contains(&number), "P4: {number} is owed and never came");
    }
    let Ok(QueryResponse::Balance(balance)) = rig.query(Query::Balance { topic: None })?.result else {
        panic!("the books are told")
    };
    let counters = &balance.paths[0];
    assert_eq!((counters.depth, counters.produced), (0, counters.delivered + counters.dropped), "P9: {counters:?}");
    rig.node.shard().check();
    Ok(())
}

fn options() -> RigOptions {
    RigOptions { journal_file_bytes: 1 << 18, ..RigOptions::default() }
}

fn run_script(crash_at: Option<u64>) -> (MemoryDisk, Record, RigOptions) {
    let disk = MemoryDisk::new();
    if let Some(operation) = crash_at {
        disk.crash_at(operation);
    }
    let mut record = Record::default();
    let mut after = options();
    if let Ok(mut rig) = Rig::start(&disk, options()) {
        let ended = script(&mut rig, &mut record);
        assert_eq!(ended.is_err(), crash_at.is_some(), "{ended:?}");
        after.now = rig.now;
    }
    after.now.monotonic = after.now.monotonic.after_ms(700);
    (disk, record, after)
}

#[test]
#[ignore = "slow"]
fn p4_p6_p9_confirmed_operation_survives_power_loss() {
    let (disk, mut record, after) = run_script(None);
    let operations = disk.operations();
    assert_eq!(record.responses, 6, "the script does its work");
    let mut rig = Rig::start(&disk.after_process_kill(), after).expect("a kill loses nothing written");
    assert!(rig.from_checkpoint);
    verify(&mut rig, &mut record).expect("this disk does not fail");
    for operation in 1..=operations {
        for seed in 0..2 {
            let (disk, mut record, after) = run_script(Some(operation));
            let mut rig = Rig::start(&disk.after_power_loss(operation * 31 + seed), after)
                .unwrap_or_else(|error| panic!("operation {operation}, seed {seed}: no recovery: {error:?}"));
            verify(&mut rig, &mut record).expect("this disk does not fail");
        }
    }
    println!("{operations} disk operations, each cut twice");
}

/// A random run on one group, with its operations and their effects.
struct RandomRun {
    random: Rng,
    rig: Rig,
    record: Record,
    subscription: u16,
    options: RigOptions,
    crashes: u32,
    replays: u32,
}

impl RandomRun {
    fn join(&mut self) -> Result<(), Crashed> {
        self.subscription += 1;
        let member = 100 + u64::from(self.subscription);
        let window = u16::try_from(1 + self.random.below(9)).expect("small");
        self.rig
            .request(CONNECTION, vec![subscribe(self.record.topic, "billing", self.subscription, member, window)])?;
        Ok(())
    }

    fn step(&mut self) -> Result<(), Crashed> {
        let confirmed = self.record.confirmed;
        match self.random.below(24) {
            0..7 => self.record.publish(&mut self.rig, confirmed + 1 + self.random.below(4))?,
            7..12 => {
                self.rig.advance(1 + self.random.below(3000))?;
                self.rig
                    .request(CONNECTION, vec![Request::Heartbeat { subscription: self.subscription, leave: false }])?;
            }
            12 => self.record.purge(&mut self.rig)?,
            13 => {
                self.record.delete(&mut self.rig)?;
                self.join()?;
            }
            14 => {
                // The member's leases end and its messages are redelivered.
                self.rig
                    .request(CONNECTION, vec![Request::Heartbeat { subscription: self.subscription, leave: true }])?;
                self.rig.take_deliveries();
                self.join()?;
            }
            15..20 => {
                let to = 1 + self.random.below(confirmed + 1);
                let group = self.rig.node.shard().state().groups.values().next().expect("somebody has joined");
                let is_back = Seq::new(to) < group.partitions[0].position();
                self.replays += u32::from(is_back);
                self.record.seek(&mut self.rig, to, is_back)?;
            }
            20 => {
                self.rig.node.handle_checkpoint_request(self.rig.now);
                self.rig.pump()?;
            }
            21 => self.rig.disk.crash_at(self.rig.disk.operations() + 1 + self.random.below(9)),
            _ => {}
        }
        self.record.handle(&mut self.rig, self.subscription)
    }

    /// Crashes the process and restarts it from what survived on disk.
    fn crash_and_restart(&mut self) {
        self.crashes += 1;
        self.options.now = self.rig.now;
        self.options.now.monotonic = self.options.now.monotonic.after_ms(700);
        self.rig =
            Rig::start(&self.rig.disk.after_power_loss(self.random.below(1 << 20)), self.options).expect("a recovery");
        assert!(self.rig.node.position().commit_index >= self.record.commit_index, "P10: an answered act is gone");
        self.rig.node.shard().check();
    }

    /// Continues consuming from the new process.
    fn resume(&mut self) {
        self.rig.connect(CONNECTION);
        let resume = |run: &mut Self| -> Result<(), Crashed> {
            run.join()?;
            // The new member receives every message that the crashed process leased, whether or not it arrived.
            for _ in 0..8 {
                run.record.handle(&mut run.rig, run.subscription)?;
                run.rig.advance(5000)?;
                run.rig
                    .request(CONNECTION, vec![Request::Heartbeat { subscription: run.subscription, leave: false }])?;
            }
            let sent = run.record.sent;
            run.record.publish(&mut run.rig, sent)?;
            run.record.handle(&mut run.rig, run.subscription)
        };
        resume(self).expect("this disk does not fail yet");
    }
}

#[test]
#[ignore = "slow"]
fn p4_p6_p7_p9_random_operations_survive_crashes() {
    let (first, runs) = (number("MORTARMQ_SEED", 1), number("MORTARMQ_LIVES", if is_full_search() { 60 } else { 15 }));
    let (mut crashes, mut responses, mut replays) = (0, 0, 0);
    for seed in first..first + runs {
        println!("seed {seed}");
        let rig = Rig::start(&MemoryDisk::new(), options()).expect("a fresh disk");
        let random = Rng::new(seed);
        let record = Record::default();
        let mut run = RandomRun { random, rig, record, subscription: 0, options: options(), crashes: 0, replays: 0 };
        run.rig.connect(CONNECTION);
        run.record.topic = run.rig.declare_with("orders", 1, NO_DEAD_LETTERS).expect("no crash yet");
        run.join().expect("no crash yet");
        for _ in 0..120 {
            if run.step().is_err() {
                run.crash_and_restart();
                run.resume();
            }
        }
        run.crash_and_restart();
        verify(&mut run.rig, &mut run.record).expect("this disk does not fail");
        (crashes, responses, replays) =
            (crashes + run.crashes, responses + run.record.responses, replays + run.replays);
    }
    println!("{runs} lives, {crashes} deaths, {responses} acts answered, {replays} seeks back");
    // The bounds are those of 60 runs. A single run, which replays a failure, may do less than its share.
    let has_share = |count: u32, bound: u64| u64::from(count) * 60 > bound * runs;
    let is_busy = has_share(crashes, 200) && has_share(responses, 1500) && has_share(replays, 500);
    assert!(runs < 15 || is_busy, "the lives do little");
}

#[expect(clippy::disallowed_methods, reason = "the seed of a test comes from outside")]
fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}
