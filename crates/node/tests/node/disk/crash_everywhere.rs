//! Goal: no crash at any disk operation loses a confirmed message, redelivers an acked one, reuses a number, reports a false
//! cause or leaves the counters unbalanced. Method: run one script with a power loss at each operation in turn, recover from the
//! disk states that could result (all of them where feasible, otherwise a seeded sample), and check every result against a model
//! kept outside the broker.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use mortarmq_node::{Delivery, Outcome, Query, QueryResponse, Reply, Request, Response};
use mortarmq_shard::{SettleCode, SettleKind};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{Cause, DeliveryId, Partition, Seq, TopicIncarnation};
use mortarmq_util::testing::Sample;

use crate::support::{Activity, CONNECTION, Crashed, Rig, RigOptions, number_of, publish, settle, subscribe};

type MessageId = (Partition, Seq);

/// The clients' observations, kept outside the broker.
#[derive(Clone, Default)]
struct Record {
    topic: TopicIncarnation,
    /// Numbers that were sent, with their key.
    sent: BTreeMap<u64, &'static [u8]>,
    /// The message ID of each confirmed number.
    confirmed: BTreeMap<u64, MessageId>,
    /// Deliveries by message, in the order of their arrival.
    delivered: BTreeMap<MessageId, Vec<Seen>>,
    /// Messages whose ack was sent, and those whose ack was confirmed.
    ack_sent: BTreeSet<MessageId>,
    ack_confirmed: BTreeSet<MessageId>,
    /// Nacked deliveries, and whether any delivery was ever released.
    nacked: BTreeSet<DeliveryId>,
    released: bool,
    highest_delivery: DeliveryId,
    restarted: bool,
}

#[derive(Clone, Copy)]
struct Seen {
    delivery_id: DeliveryId,
    attempt: u32,
}

impl Record {
    fn confirm(&mut self, numbers: impl Iterator<Item = u64>, replies: &[Reply]) {
        for (number, reply) in numbers.zip(replies) {
            match &reply.result {
                Ok(Response::Published(published)) => {
                    let position = (published.partition, published.seq);
                    let before = self.confirmed.insert(number, position);
                    assert!(
                        before.is_none_or(|before| before == position),
                        "P3: number {number} was at {before:?}, now {position:?}"
                    );
                    let twins = self.confirmed.values().filter(|held| **held == position).count();
                    assert_eq!(twins, 1, "P10: {position:?} was given twice");
                }
                other => panic!("number {number} was answered {other:?}"),
            }
        }
    }

    fn deliver(&mut self, delivery: &Delivery) {
        let position = (delivery.partition, delivery.seq);
        let number = number_of(delivery);
        assert!(self.sent.contains_key(&number), "number {number} was never sent");
        if let Some(stored) = self.confirmed.get(&number) {
            assert_eq!(*stored, position, "number {number} comes from where it was stored");
        }
        assert!(!self.ack_confirmed.contains(&position), "P6: {position:?} was acked and comes again");
        assert!(delivery.delivery_id > self.highest_delivery, "P10: delivery {} was used", delivery.delivery_id);
        self.highest_delivery = delivery.delivery_id;
        self.verify_cause(position, delivery);
        let seen = Seen { delivery_id: delivery.delivery_id, attempt: delivery.attempt.get() };
        self.delivered.entry(position).or_default().push(seen);
    }

    /// P7: every redelivery reports its true cause and the delivery that it follows.
    fn verify_cause(&self, position: MessageId, delivery: &Delivery) {
        let Some(last) = self.delivered.get(&position).and_then(|seen| seen.last()) else {
            // The crashed process may have granted a delivery that never arrived.
            assert!(delivery.cause == Cause::First || self.restarted, "P7: {:?} before any delivery", delivery.cause);
            return;
        };
        assert_ne!(delivery.cause, Cause::First, "P7: {position:?} comes again without a cause");
        assert!(delivery.previous >= last.delivery_id, "P7: {position:?} follows {}", delivery.previous);
        if delivery.previous != last.delivery_id {
            assert!(self.restarted, "P7: only a delivery of a dead process is unknown");
            return;
        }
        match delivery.cause {
            Cause::Nacked => assert!(self.nacked.contains(&last.delivery_id), "P7: nobody nacked {position:?}"),
            Cause::Released => assert!(self.released || !self.nacked.is_empty(), "P7: nobody gave {position:?} back"),
            Cause::ConsumerLost => assert!(self.restarted, "P7: nobody was lost"),
            Cause::LeaseExpired => assert!(self.restarted, "P7: no lease ran out"),
            _ => panic!("P7: {:?} cannot be", delivery.cause),
        }
        let counted = u32::from(delivery.cause.counts());
        assert_eq!(delivery.attempt.get(), last.attempt + counted, "{position:?} after {:?}", delivery.cause);
    }
}

const ROUNDS: u64 = 8;
/// The node restarts before this round of the script.
const RESTART: u64 = 5;

/// Publishes, delivers, acks, nacks, releases and extends in small steps. Any step may crash.
fn script(rig: &mut Rig, record: &mut Record, rounds: Range<u64>) -> Result<(), Crashed> {
    rig.connect(CONNECTION);
    record.topic = rig.declare_with("orders", 2, NO_DEAD_LETTERS)?;
    rig.request(CONNECTION, vec![subscribe(record.topic, "billing", 1, 70 + rounds.start, 6)])?;
    let keys: [&[u8]; 3] = [b"", b"anna", b"bert"];
    for round in rounds {
        let numbers = round * 5 + 1..round * 5 + 6;
        for number in numbers.clone() {
            let key = keys[usize::try_from(number % 3).expect("small")];
            record.sent.insert(number, key);
            let replies = rig.request(CONNECTION, vec![publish(record.topic, 9, number..number + 1, key)])?;
            record.confirm(number..number + 1, &replies);
        }
        handle(rig, record, round)?;
        rig.advance(60)?;
        handle(rig, record, round + 1)?;
    }
    Ok(())
}

/// Checks the deliveries and settles each in one of several ways.
fn handle(rig: &mut Rig, record: &mut Record, salt: u64) -> Result<(), Crashed> {
    for delivery in rig.take_deliveries() {
        record.deliver(&delivery);
        let position = (delivery.partition, delivery.seq);
        let kind = match (delivery.seq.get() + salt) % 5 {
            0 => SettleKind::Nack { delay_ms: 1, error: "later".to_owned() },
            1 if delivery.attempt.get() == 1 => SettleKind::Release,
            2 => SettleKind::Extend,
            _ => SettleKind::Ack,
        };
        match &kind {
            SettleKind::Ack => drop(record.ack_sent.insert(position)),
            SettleKind::Nack { .. } => drop(record.nacked.insert(delivery.delivery_id)),
            SettleKind::Release => record.released = true,
            SettleKind::Extend => {}
            SettleKind::DeadLetter { .. } => unreachable!("no message dies here"),
            SettleKind::Hold { .. }
            | SettleKind::Resume
            | SettleKind::ExtendFor { .. }
            | SettleKind::AckMessage
            | SettleKind::AckHidden
            | SettleKind::Postpone { .. }
            | SettleKind::PostponeKey { .. }
            | SettleKind::AckWith { .. }
            | SettleKind::Save { .. }
            | SettleKind::Start(_)
            | SettleKind::Await { .. }
            | SettleKind::Hide { .. } => {
                unreachable!("a wire client never sends this")
            }
        }
        let is_ack = kind == SettleKind::Ack;
        let replies = rig.request(CONNECTION, vec![settle(1, &delivery, kind)])?;
        match &replies[0].result {
            // A delivery also ends when an earlier one with its key is nacked or released.
            Ok(Response::Settled(codes)) if codes[0] == SettleCode::Done => {
                if is_ack {
                    record.ack_confirmed.insert(position);
                }
            }
            Ok(Response::Settled(_)) => {}
            other => panic!("a settle is answered with codes, not {other:?}"),
        }
    }
    Ok(())
}

/// Checks after the crash that every recorded guarantee holds and that the remaining messages can be consumed.
fn verify(rig: &mut Rig, record: &mut Record) -> Result<(), Crashed> {
    let connection = CONNECTION;
    rig.connect(connection);
    record.restarted = true;
    record.topic = rig.declare_with("orders", 2, NO_DEAD_LETTERS)?;
    // The producer resends everything with the same numbers. Confirmed publishes are deduplicated and the rest are stored.
    for (number, key) in record.sent.clone() {
        let replies = rig.request(connection, vec![publish(record.topic, 9, number..number + 1, key)])?;
        if record.confirmed.contains_key(&number) {
            let known = matches!(&replies[0].result, Ok(Response::Published(published)) if published.deduplicated);
            assert!(known, "P1: number {number} was confirmed and is gone: {:?}", replies[0].result);
        }
        record.confirm(number..number + 1, &replies);
    }
    rig.request(connection, vec![subscribe(record.topic, "billing", 1, 99, 100)])?;
    for _ in 0..30 {
        for delivery in rig.take_deliveries() {
            record.deliver(&delivery);
            let position = (delivery.partition, delivery.seq);
            record.ack_sent.insert(position);
            let replies = rig.request(connection, vec![settle(1, &delivery, SettleKind::Ack)])?;
            assert_matches!(&replies[0].result, Ok(Response::Settled(codes)) if codes[0] == SettleCode::Done);
            record.ack_confirmed.insert(position);
        }
        rig.advance(3000)?;
        rig.request(connection, vec![Request::Heartbeat { subscription: 1, leave: false }])?;
    }
    for (number, position) in &record.confirmed {
        assert!(record.ack_sent.contains(position), "P4: number {number} at {position:?} was never delivered");
    }
    let Ok(QueryResponse::Balance(balance)) = rig.query(Query::Balance { topic: None })?.result else {
        panic!("the books are told")
    };
    let counters = &balance.paths[0];
    let stored = record.confirmed.len() as u64;
    assert_eq!((counters.produced, counters.delivered, counters.depth), (stored, stored, 0), "P9: {counters:?}");
    Ok(())
}

/// Every message stays unsettled until it is acked. Dead letters have their own test.
const NO_DEAD_LETTERS: &str = "{\"max_attempts\":0}";

/// Small files and checkpoint intervals, so that the script also rolls over, recycles and recovers from checkpoints.
fn options() -> RigOptions {
    RigOptions {
        journal_file_bytes: 32 << 10,
        checkpoint_after_bytes: 16 << 10,
        tracks_activity: true,
        ..RigOptions::default()
    }
}

/// The result of running a script.
struct ScriptRun {
    /// The disk contents that survived.
    disk: MemoryDisk,
    /// The clients' observations.
    record: Record,
    /// Options for the next start.
    after: RigOptions,
    /// The activity behind each disk operation, if the script completed.
    activity: BTreeMap<u64, Activity>,
}

/// Runs the script on a fresh disk, and cuts the power at operation `crash_at` if given.
fn run_script(options: RigOptions, crash_at: Option<u64>) -> ScriptRun {
    let disk = MemoryDisk::new();
    if let Some(operation) = crash_at {
        disk.crash_at(operation);
    }
    let (mut record, mut after) = (Record::default(), options);
    let mut activity = BTreeMap::new();
    let mut runs = || {
        for rounds in [0..RESTART, RESTART..ROUNDS] {
            let mut rig = Rig::start(&disk, after)?;
            let ended = script(&mut rig, &mut record, rounds);
            after.now = rig.now;
            after.now.monotonic = after.now.monotonic.after_ms(700);
            activity.append(rig.activity.as_mut().expect("it is watched"));
            ended?;
            record.restarted = true;
        }
        Ok(())
    };
    let ended: Result<(), Crashed> = runs();
    assert_eq!(ended.is_err(), crash_at.is_some(), "{ended:?}");
    ScriptRun { disk, record, after, activity }
}

/// The crashes that are tried for one kind of operation. Rare kinds are never sampled.
fn sample(activity: Activity) -> Sample {
    match activity {
        Activity::Recovery | Activity::Append | Activity::Segments | Activity::Checkpoint => Sample::one_in(7),
        Activity::RollOver | Activity::Recycling | Activity::Release => Sample::one_in(1),
    }
}

/// The coverage of a crash survey.
#[derive(Default)]
struct Survey {
    /// Per activity, the number of crashes and the number whose outcomes were explored exhaustively.
    crashes: BTreeMap<Activity, (u64, u64)>,
    outcomes: u64,
    verified: u64,
}

impl Survey {
    /// Asserts minimum coverage, so that the test cannot pass vacuously.
    fn assert_coverage(&self, least: &[(Activity, u64)]) {
        for (activity, least) in least {
            let crashes = self.crashes.get(activity).map_or(0, |(crashes, _)| *crashes);
            assert!(crashes >= sample(*activity).share(*least), "{activity:?} is hardly hit: {:?}", self.crashes);
        }
    }

    /// Recovers from every state that a power loss may leave, and checks each recovered state.
    fn verify_all(
        &mut self,
        (disk, limit, seeds): (&MemoryDisk, usize, Range<u64>),
        played: &ScriptRun,
        story: &str,
    ) -> bool {
        let mut known = BTreeSet::new();
        let (is_exhaustive, outcomes) = disk.power_losses(limit, seeds);
        for (number, kept) in outcomes.enumerate() {
            let mut rig = Rig::start(&kept, RigOptions { tracks_activity: false, ..played.after })
                .unwrap_or_else(|error| panic!("{story}, outcome {number}: no recovery: {error:?}"));
            self.outcomes += 1;
            // Two recoveries that left the same bytes behave the same afterward.
            if known.insert(kept.digest()) {
                verify(&mut rig, &mut played.record.clone()).expect("this disk does not fail");
                self.verified += 1;
            }
        }
        is_exhaustive
    }
}

/// Cuts the power at every operation of the script. If the outcomes exceed `limit`, `seeds` picks a sample.
fn survey(options: RigOptions, limit: &dyn Fn(Activity, u64) -> usize, seeds: Range<u64>) -> Survey {
    let ScriptRun { disk, mut record, after, activity } = run_script(options, None);
    let operations = disk.operations();
    assert_eq!(activity.len() as u64, operations, "it is known what each operation belongs to");
    let mut rig = Rig::start(&disk.after_process_kill(), after).expect("a kill loses nothing written");
    assert!(rig.from_checkpoint, "the script goes over a checkpoint");
    verify(&mut rig, &mut record).expect("this disk does not fail");
    assert!(record.confirmed.len() == 40 && !record.nacked.is_empty() && record.released, "the script does its work");
    let (mut survey, mut counts) = (Survey::default(), BTreeMap::new());
    for (operation, activity) in activity {
        let count = counts.entry(activity).or_insert(0);
        *count += 1;
        if !sample(activity).includes(*count) {
            continue;
        }
        let played = run_script(options, Some(operation));
        let seeds = operation * 31 + seeds.start..operation * 31 + seeds.end;
        let limit = limit(activity, operation);
        let is_exhaustive = survey.verify_all((&played.disk, limit, seeds), &played, &format!("operation {operation}"));
        let (crashes, exhaustive) = survey.crashes.entry(activity).or_default();
        *crashes += 1;
        *exhaustive += u64::from(is_exhaustive);
    }
    println!(
        "{operations} operations; crashes by what they hit, and those gone through in all outcomes: {:?}; {} outcomes, {} \
         judged",
        survey.crashes, survey.outcomes, survey.verified
    );
    survey
}

#[test]
#[ignore = "slow"]
fn p1_p6_p7_p9_p10_hold_after_a_power_loss_at_every_disk_operation() {
    // As in production, segments buffer many writes between syncs, so most crashes have too many outcomes to enumerate.
    let survey = survey(options(), &|_, _| 64, 0..3);
    survey.assert_coverage(&[
        (Activity::Recovery, 10),
        (Activity::Append, 100),
        (Activity::RollOver, 4),
        (Activity::Recycling, 8),
        (Activity::Segments, 50),
        (Activity::Checkpoint, 100),
        (Activity::Release, 4),
    ]);
}

#[test]
#[ignore = "slow"]
fn p1_p6_p7_p9_p10_hold_for_any_subset_of_unsynced_writes() {
    // Every segment write is synced, so few writes are in flight and all outcomes can be enumerated. A one-block batch has 256
    // outcomes, too many to try for every batch. The storage tests cover those exhaustively.
    let limit = |activity, operation: u64| match activity {
        Activity::Append if operation.is_multiple_of(9) => 1200,
        Activity::Append => 32,
        Activity::Recovery
        | Activity::RollOver
        | Activity::Recycling
        | Activity::Segments
        | Activity::Checkpoint
        | Activity::Release => 300,
    };
    let survey = survey(RigOptions { push_bytes: 1, ..options() }, &limit, 0..4);
    let all_outcomes = [
        (Activity::Recovery, 10),
        (Activity::Append, 10),
        (Activity::RollOver, 4),
        (Activity::Recycling, 8),
        (Activity::Segments, 100),
        (Activity::Checkpoint, 100),
        (Activity::Release, 4),
    ];
    survey.assert_coverage(&all_outcomes);
    for (activity, least) in all_outcomes {
        let (crashes, exhaustive) = survey.crashes[&activity];
        assert!(
            exhaustive >= sample(activity).share(least),
            "{activity:?}: only {exhaustive} of {crashes} gone through in all outcomes"
        );
    }
}

#[test]
#[ignore = "slow"]
fn p1_p6_hold_when_recovery_itself_is_cut_at_every_operation() {
    let options = RigOptions { push_bytes: 1, ..options() };
    let ScriptRun { activity, .. } = run_script(options, None);
    let (mut cut, mut exhaustive) = (0, 0);
    let mut survey = Survey::default();
    let (mut cut_at, mut case) = (BTreeMap::new(), 0);
    for (operation, activity) in activity.into_iter().filter(|(operation, _)| operation % 23 == 5) {
        let played = run_script(options, Some(operation));
        for step in 1.. {
            let kept = played.disk.after_power_loss(operation);
            kept.crash_at(step);
            if Rig::start(&kept, played.after).is_ok() {
                break;
            }
            case += 1;
            if !sample(Activity::Recovery).includes(case) {
                continue;
            }
            let story = format!("operation {operation}, then recovery at {step}");
            exhaustive += u64::from(survey.verify_all((&kept, 40, 0..3), &played, &story));
            cut += 1;
            *cut_at.entry(activity).or_insert(0) += 1;
        }
    }
    let Survey { outcomes, verified, .. } = survey;
    println!(
        "{cut} recoveries cut, {exhaustive} of them gone through in all outcomes, after crashes that hit {cut_at:?}; \
         {outcomes} outcomes, {verified} judged"
    );
    assert!(
        cut > sample(Activity::Recovery).share(200) && exhaustive > sample(Activity::Recovery).share(50),
        "only {cut} recoveries were cut, {exhaustive} in all outcomes"
    );
    assert!(cut_at.len() >= 5, "after crashes that hit {cut_at:?} only");
}

#[test]
#[ignore = "slow"]
fn io_error_stops_node_and_keeps_confirmed_data() {
    // Failure rule 2: the write is not retried. The process exits, and recovery decides.
    for operation in (3..=run_script(options(), None).disk.operations()).step_by(11) {
        let disk = MemoryDisk::new();
        disk.fail_at(operation);
        let mut record = Record::default();
        let mut after = options();
        if let Ok(mut rig) = Rig::start(&disk, options()) {
            let _ = script(&mut rig, &mut record, 0..ROUNDS);
            after.now = rig.now;
        }
        let mut rig = Rig::start(&disk.after_power_loss(operation), after)
            .unwrap_or_else(|error| panic!("operation {operation}: no recovery: {error:?}"));
        verify(&mut rig, &mut record).expect("this disk does not fail");
    }
}

#[test]
fn rejection_before_proposal_is_final() {
    let mut rig = Rig::start(&MemoryDisk::new(), options()).expect("a fresh disk");
    rig.connect(CONNECTION);
    let replies = rig.request(CONNECTION, vec![publish(TopicIncarnation::new(5), 9, 1..2, b"")]).expect("no crash");
    let failure = replies[0].result.as_ref().expect_err("there is no such topic");
    assert_eq!(failure.outcome, Outcome::Refused, "P2");
}
