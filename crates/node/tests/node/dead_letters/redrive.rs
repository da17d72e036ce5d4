//! Redrive and purge of dead letters: checks what consumers then receive, including across crashes and corruption.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mortarmq_admin_api::{DeadLetterAction, DeadLetterCounts};
use mortarmq_node::{
    AdminOperation, DeadLetterOperation, Delivery, ErrorCode, Query, QueryResponse, Request, Response, SeekTarget,
};
use mortarmq_shard::{SettleCode, SettleKind};
use mortarmq_storage::{Disk, MemoryDisk};
use mortarmq_types::{Cause, DeliveryId, Partition, Seq, TopicIncarnation};

use crate::support::{CONNECTION, Crashed, Rig, RigOptions, number_of, publish, settle, subscribe, trace_of};

const TWICE: &str = "{\"max_attempts\":2,\"retry_backoff_base_ms\":0}";

fn rig_with(options: RigOptions) -> Rig {
    let mut rig = Rig::start(&MemoryDisk::new(), options).expect("a fresh disk");
    rig.connect(CONNECTION);
    rig
}

/// Dead-letters all messages of a one-partition topic and returns their deliveries. Dead letters keep the same sequences.
fn with_dead(rig: &mut Rig, count: u64, key: &[u8]) -> (TopicIncarnation, Vec<Delivery>) {
    let topic = rig.declare_with("orders", 1, TWICE).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..count + 1, key)]).expect("no crash");
    let mut dead = Vec::new();
    while (dead.len() as u64) < count {
        for delivery in rig.take_deliveries() {
            // When a message dies, later messages with its key are redelivered.
            if send_settle(rig, &delivery, reject("broken")).expect("no crash") == SettleCode::Done {
                dead.push(delivery);
            }
        }
    }
    rig.take_deliveries();
    (topic, dead)
}

fn reject(error: &str) -> SettleKind {
    SettleKind::DeadLetter { error: error.to_owned() }
}

fn send_settle(rig: &mut Rig, delivery: &Delivery, kind: SettleKind) -> Result<SettleCode, Crashed> {
    let replies = rig.request(CONNECTION, vec![settle(1, delivery, kind)])?;
    match &replies[0].result {
        Ok(Response::Settled(codes)) => Ok(codes[0]),
        other => panic!("a settle is answered with codes, not {other:?}"),
    }
}

fn all(action: DeadLetterAction) -> DeadLetterOperation {
    DeadLetterOperation {
        criteria: Default::default(),
        topic: "orders".to_owned(),
        action,
        partition: None,
        sequences: Vec::new(),
        reason: None,
        limit: None,
        rate: None,
        wait_ms: None,
        dry_run: false,
    }
}

fn by_sequence(action: DeadLetterAction, sequences: &[u64]) -> DeadLetterOperation {
    DeadLetterOperation { sequences: sequences.iter().map(|seq| Seq::new(*seq)).collect(), ..all(action) }
}

fn run_operation(rig: &mut Rig, operation: DeadLetterOperation) -> DeadLetterCounts {
    match rig.admin(AdminOperation::DeadLetters(operation)).expect("no crash").result {
        Ok(QueryResponse::DeadLetterCounts(view)) => view,
        other => panic!("it is answered with counts, not {other:?}"),
    }
}

fn view(matched: u64, done: u64, refused: &[(&'static str, u64)]) -> DeadLetterCounts {
    DeadLetterCounts {
        matched,
        done,
        refused: refused.iter().map(|(reason, count)| ((*reason).to_owned(), *count)).collect(),
    }
}

/// Produced, delivered, dropped, dead and depth of a group.
fn counters(rig: &mut Rig, topic: &str, group: &str) -> [u64; 5] {
    let query = Query::Balance { topic: Some(topic.to_owned()) };
    let Ok(QueryResponse::Balance(view)) = rig.query(query).expect("no crash").result else {
        panic!("the books are told")
    };
    let path = view.paths.iter().find(|path| path.group == group).expect("the group is there");
    assert_eq!(path.produced, path.delivered + path.dropped + path.dlq + path.depth, "P9: {path:?}");
    [path.produced, path.delivered, path.dropped, path.dlq, path.depth]
}

fn dead_letters_of(rig: &Rig, topic: &str) -> TopicIncarnation {
    rig.node.shard().state().topic_by_name(&format!("$dlq.{topic}")).expect("it has dead letters").0
}

fn segments_of(disk: &MemoryDisk, topic: TopicIncarnation) -> Vec<PathBuf> {
    let dir = Path::new("data/topics").join(topic.to_hex());
    let mut found = Vec::new();
    for partition in disk.list(&dir).unwrap_or_default() {
        let names = disk.list(&dir.join(&partition)).expect("a folder");
        let segments = names.into_iter().filter(|name| name.ends_with(".segment"));
        found.extend(segments.map(|name| dir.join(&partition).join(name)));
    }
    found
}

/// Makes every record of a topic unreadable, as if its segments were gone.
fn damage(rig: &Rig, topic: TopicIncarnation) {
    for path in segments_of(&rig.disk, topic) {
        let file = rig.disk.open(&path).expect("it is there");
        let length = file.len().expect("a length");
        let mut bytes = vec![0; usize::try_from(length).expect("small")];
        file.read_exact_at(&mut bytes, 0).expect("all of it");
        bytes[32..].iter_mut().for_each(|byte| *byte ^= 0x55);
        file.write_all_at(&bytes, 0).expect("no crash");
    }
}

/// Caches nothing, so every delivery is read from disk.
fn uncached() -> RigOptions {
    RigOptions { recent_bytes: 0, ..RigOptions::default() }
}

#[test]
fn p4_p7_p9_redrive_keeps_message_and_reports_cause() {
    let mut rig = rig_with(RigOptions::default());
    let (topic, dead) = with_dead(&mut rig, 3, b"anna");
    assert_eq!(counters(&mut rig, "orders", "billing"), [3, 0, 0, 3, 0]);
    assert_eq!(run_operation(&mut rig, by_sequence(DeadLetterAction::Redrive, &[1])), view(1, 1, &[]));
    assert_eq!(counters(&mut rig, "orders", "billing"), [4, 0, 0, 3, 1]);
    assert_eq!(counters(&mut rig, "$dlq.orders", "default"), [3, 0, 1, 0, 2]);
    let came = rig.take_deliveries().remove(0);
    assert_eq!((came.topic, came.partition, came.seq), (topic, Partition::ZERO, dead[0].seq));
    assert_eq!((came.attempt.get(), came.cause, came.previous), (1, Cause::Redriven, dead[0].delivery_id));
    assert_eq!(came.record, dead[0].record, "producer, key, headers and value are those that were published");
    // The dead letter is settled and the message is unsettled again. Neither is brought back twice.
    assert_eq!(run_operation(&mut rig, by_sequence(DeadLetterAction::Redrive, &[1])), view(1, 0, &[("settled", 1)]));
    let back = AdminOperation::Seek {
        topic: "$dlq.orders".to_owned(),
        group: "default".to_owned(),
        to: SeekTarget::At(vec![(Partition::ZERO, Seq::FIRST)]),
    };
    rig.admin(back).expect("no crash");
    let is_refused = run_operation(&mut rig, by_sequence(DeadLetterAction::Redrive, &[1]));
    assert_eq!(is_refused, view(1, 0, &[("unsettled", 1)]), "a second redrive is refused meanwhile");
    assert_eq!(send_settle(&mut rig, &came, SettleKind::Ack).expect("no crash"), SettleCode::Done);
    assert_eq!(
        run_operation(&mut rig, by_sequence(DeadLetterAction::Redrive, &[1])),
        view(1, 1, &[]),
        "and done after that"
    );
    let again = rig.take_deliveries().remove(0);
    assert_eq!((number_of(&again), again.cause, again.previous), (1, Cause::Redriven, dead[0].delivery_id));
}

#[test]
fn p4_redriven_message_is_dead_lettered_again_intact() {
    // Goal: a redrive reads the dead letter, since retention may have removed the original. Method: make the topic's segments
    // unreadable. The message is delivered, dies and is redriven four times, each from the latest dead letter.
    let mut rig = rig_with(uncached());
    let (topic, dead) = with_dead(&mut rig, 1, b"anna");
    damage(&rig, topic);
    let mut previous = dead[0].delivery_id;
    for round in 1..=4_u64 {
        assert_eq!(run_operation(&mut rig, all(DeadLetterAction::Redrive)), view(1, 1, &[]), "round {round}");
        let came = rig.take_deliveries().remove(0);
        assert_eq!((came.previous, &came.record), (previous, &dead[0].record), "round {round}");
        previous = came.delivery_id;
        assert_eq!(send_settle(&mut rig, &came, reject("still broken")).expect("no crash"), SettleCode::Done);
        let query = Query::DeadLetters {
            topic: "orders".to_owned(),
            partition: Partition::ZERO,
            from: Seq::new(round + 1),
            max: 9,
        };
        let Ok(QueryResponse::DeadLetters(found)) = rig.query(query).expect("no crash").result else {
            panic!("dead letters are told")
        };
        let dead_letter = &found.dead_letters[0];
        assert_eq!((dead_letter.info.origin.sequence, dead_letter.info.error.as_str()), (1, "still broken"));
        assert_eq!((dead_letter.message.headers.len(), &dead_letter.message.value[..]), (8, b"1".as_slice()));
        let state = rig.node.shard().state();
        let partition = &state.topics[&dead_letters_of(&rig, "orders")].partitions[0];
        assert_eq!(partition.lowest_pin(), None, "round {round}: its source is free");
    }
    assert_eq!(rig.node.gauges().unreadable, 0);
}

#[test]
#[ignore = "slow"]
fn p4_redrive_works_after_source_is_trimmed() {
    let options = RigOptions { segment_bytes: 4096, ..uncached() };
    let mut rig = rig_with(options);
    let settings = "{\"max_attempts\":2,\"keep_settled\":false}";
    let topic = rig.declare_with("orders", 1, settings).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..2, b"anna")]).expect("no crash");
    let dead = rig.take_deliveries().remove(0);
    assert_eq!(send_settle(&mut rig, &dead, reject("broken")).expect("no crash"), SettleCode::Done);
    for first in (2..202).step_by(10) {
        rig.request(CONNECTION, vec![publish(topic, 9, first..first + 10, b"")]).expect("no crash");
        for delivery in rig.take_deliveries() {
            assert_eq!(send_settle(&mut rig, &delivery, SettleKind::Ack).expect("no crash"), SettleCode::Done);
        }
    }
    // Retention runs once a second, and the files are deleted after a checkpoint.
    rig.advance(3000).expect("no crash");
    rig.node.handle_checkpoint_request(rig.now);
    rig.pump().expect("no crash");
    let partition = &rig.node.shard().state().topics[&topic].partitions[0];
    assert!(partition.kept.first_seq > dead.seq, "its record is trimmed");
    let first = Path::new("data/topics").join(topic.to_hex()).join("0").join(format!("{:020}.segment", 1));
    assert!(!segments_of(&rig.disk, topic).contains(&first), "and its file is gone");
    assert_eq!(run_operation(&mut rig, all(DeadLetterAction::Redrive)), view(1, 1, &[]));
    let came = rig.take_deliveries().remove(0);
    assert_eq!((came.seq, came.cause, came.previous), (dead.seq, Cause::Redriven, dead.delivery_id));
    assert_eq!(came.record, dead.record);
    assert_eq!(send_settle(&mut rig, &came, SettleKind::Ack).expect("no crash"), SettleCode::Done);
    assert_eq!(counters(&mut rig, "orders", "billing"), [202, 201, 0, 1, 0]);
}

#[test]
fn rule_3_corrupt_redriven_message_is_held_and_pinned() {
    let mut rig = rig_with(uncached());
    with_dead(&mut rig, 1, b"");
    let dead = dead_letters_of(&rig, "orders");
    rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: true }]).expect("no crash");
    assert_eq!(run_operation(&mut rig, all(DeadLetterAction::Redrive)), view(1, 1, &[]));
    damage(&rig, dead);
    let topic = rig.node.shard().state().topic_by_name("orders").expect("there").0;
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 2, 71, 100)]).expect("no crash");
    assert!(rig.take_deliveries().is_empty(), "P11");
    let state = rig.node.shard().state();
    assert_eq!(state.topics[&dead].partitions[0].lowest_pin(), Some(Seq::FIRST));
    assert_eq!(counters(&mut rig, "orders", "billing"), [2, 0, 0, 1, 1], "neither delivered nor dropped");
}

#[test]
fn p11_a_dead_letter_that_cannot_be_read_is_not_redriven_but_can_be_purged() {
    let mut rig = rig_with(uncached());
    with_dead(&mut rig, 3, b"");
    damage(&rig, dead_letters_of(&rig, "orders"));
    let dry = DeadLetterOperation { dry_run: true, ..all(DeadLetterAction::Redrive) };
    assert_eq!(run_operation(&mut rig, dry), view(3, 0, &[("unreadable", 3)]));
    assert_eq!(run_operation(&mut rig, all(DeadLetterAction::Redrive)), view(3, 0, &[("unreadable", 3)]));
    assert_eq!(run_operation(&mut rig, by_sequence(DeadLetterAction::Purge, &[2, 7])), view(2, 1, &[("unknown", 1)]));
    assert_eq!(run_operation(&mut rig, all(DeadLetterAction::Purge)), view(2, 2, &[]));
    assert_eq!(counters(&mut rig, "$dlq.orders", "default"), [3, 0, 3, 0, 0]);
}

#[test]
fn p11_dead_letter_without_value_is_not_redriven() {
    let mut rig = rig_with(RigOptions::default());
    let topic = rig.declare_with("orders", 1, TWICE).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..2, b"")]).expect("no crash");
    damage(&rig, topic);
    let delivery = rig.take_deliveries().remove(0);
    send_settle(&mut rig, &delivery, reject("broken")).expect("no crash");
    assert_eq!(run_operation(&mut rig, all(DeadLetterAction::Redrive)), view(1, 0, &[("unreadable", 1)]));
    assert_eq!(counters(&mut rig, "orders", "billing"), [1, 0, 0, 1, 0]);
    assert_eq!(run_operation(&mut rig, all(DeadLetterAction::Purge)), view(1, 1, &[]));
}

#[test]
fn p8_redriven_messages_keep_the_order_of_their_key() {
    // Goal: messages redriven out of order are delivered in order, and newer messages wait for them.
    let mut rig = rig_with(RigOptions::default());
    let (topic, _) = with_dead(&mut rig, 5, b"anna");
    rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: true }]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 6..8, b"anna")]).expect("no crash");
    for seq in [4, 2, 5] {
        assert_eq!(run_operation(&mut rig, by_sequence(DeadLetterAction::Redrive, &[seq])), view(1, 1, &[]));
    }
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 71, 1)]).expect("no crash");
    let mut came = Vec::new();
    while let Some(delivery) = rig.take_deliveries().pop() {
        came.push(number_of(&delivery));
        if came.len() == 1 {
            // The message goes ahead of those not yet offered, even while another one is leased.
            assert_eq!(run_operation(&mut rig, by_sequence(DeadLetterAction::Redrive, &[3])), view(1, 1, &[]));
        }
        send_settle(&mut rig, &delivery, SettleKind::Ack).expect("no crash");
    }
    assert_eq!(came, [2, 3, 4, 5, 6, 7]);
}

#[test]
#[ignore = "slow"]
fn filters_and_dry_run_select_dead_letters() {
    let mut rig = rig_with(RigOptions::default());
    let topic = rig.declare_with("orders", 3, TWICE).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 1000)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..601, b"")]).expect("no crash");
    let mut dead: BTreeMap<(u16, &str), u64> = BTreeMap::new();
    for _ in 0..2 {
        for delivery in rig.take_deliveries() {
            let rejected = number_of(&delivery).is_multiple_of(4);
            let kind = if rejected { reject("no") } else { SettleKind::Nack { delay_ms: 0, error: String::new() } };
            send_settle(&mut rig, &delivery, kind).expect("no crash");
            if rejected || delivery.attempt.get() == 2 {
                let reason = if rejected { "rejected" } else { "nacked" };
                *dead.entry((delivery.partition.get(), reason)).or_default() += 1;
            }
        }
    }
    assert_eq!(dead.values().sum::<u64>(), 600, "{dead:?}");
    let dry = |operation: DeadLetterOperation| DeadLetterOperation { dry_run: true, ..operation };
    let with = |partition: Option<u16>, reason: Option<&str>| DeadLetterOperation {
        partition: partition.map(Partition::new),
        reason: reason.map(str::to_owned),
        ..all(DeadLetterAction::Redrive)
    };
    let before = rig.node.position().commit_index;
    let sum = |wanted: &str| dead.iter().filter(|((_, reason), _)| *reason == wanted).map(|(_, count)| count).sum();
    assert_eq!(run_operation(&mut rig, dry(with(None, None))), view(600, 0, &[]));
    assert_eq!(run_operation(&mut rig, dry(with(None, Some("rejected")))), view(sum("rejected"), 0, &[]));
    assert_eq!(run_operation(&mut rig, dry(with(Some(1), Some("nacked")))), view(dead[&(1, "nacked")], 0, &[]));
    assert_eq!(run_operation(&mut rig, dry(with(None, Some("bored")))), view(0, 0, &[]));
    assert_eq!(
        run_operation(&mut rig, dry(DeadLetterOperation { limit: Some(0), ..with(None, None) })),
        view(0, 0, &[])
    );
    assert_eq!(rig.node.position().commit_index, before, "nothing was proposed");
    let some = DeadLetterOperation { limit: Some(280), ..with(None, None) };
    assert_eq!(run_operation(&mut rig, some), view(280, 280, &[]));
    assert_eq!(run_operation(&mut rig, dry(with(None, None))), view(320, 0, &[]), "what is redriven is meant no more");
    let purged = run_operation(
        &mut rig,
        DeadLetterOperation { action: DeadLetterAction::Purge, ..with(Some(2), Some("rejected")) },
    );
    assert_eq!((purged.done, purged.matched), (purged.matched, purged.done));
    let left = run_operation(&mut rig, with(None, None));
    assert_eq!((left.matched, left.done), (320 - purged.done, 320 - purged.done));
    assert_eq!(counters(&mut rig, "$dlq.orders", "default"), [600, 0, 600, 0, 0]);
    let [produced, _, _, died, depth] = counters(&mut rig, "orders", "billing");
    assert_eq!((produced, died, depth), (1200 - purged.done, 600, 600 - purged.done));

    let refused = |rig: &mut Rig, operation: DeadLetterOperation| match rig
        .admin(AdminOperation::DeadLetters(operation))
        .expect("no crash")
        .result
    {
        Err(failure) => failure.code,
        other => panic!("it is refused, not {other:?}"),
    };
    assert_eq!(
        refused(&mut rig, by_sequence(DeadLetterAction::Redrive, &[1])),
        ErrorCode::UnknownPartition,
        "of which one?"
    );
    assert_eq!(refused(&mut rig, with(Some(3), None)), ErrorCode::UnknownPartition);
    let other = DeadLetterOperation { topic: "parcels".to_owned(), ..all(DeadLetterAction::Purge) };
    assert_eq!(refused(&mut rig, other), ErrorCode::UnknownTopic);
    rig.declare("parcels", 1).expect("no crash");
    let nothing = DeadLetterOperation { topic: "parcels".to_owned(), ..by_sequence(DeadLetterAction::Purge, &[4]) };
    assert_eq!(run_operation(&mut rig, nothing), view(1, 0, &[("unknown", 1)]), "nothing ever died there");
}

#[test]
fn a_second_redrive_of_a_topic_waits_for_the_first_and_a_rate_is_kept() {
    // Goal: a rate of 20 per second holds, and no other operation interferes. Method: advance the clock manually.
    let mut rig = rig_with(RigOptions::default());
    with_dead(&mut rig, 60, b"");
    rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: true }]).expect("no crash");
    let slow = DeadLetterOperation { rate: Some(20), ..all(DeadLetterAction::Redrive) };
    let query = rig.begin_admin(AdminOperation::DeadLetters(slow)).expect("no crash");
    let mut before = 0;
    for half in 1..=5_u64 {
        let refused = rig.admin(AdminOperation::DeadLetters(all(DeadLetterAction::Purge))).expect("no crash").result;
        assert_matches!(&refused, Err(failure) if failure.code == ErrorCode::Backpressure);
        rig.advance(500).expect("no crash");
        let depth = counters(&mut rig, "orders", "billing")[4];
        assert!(depth <= half * 10 + 1 && depth > before, "half second {half}: {depth} are back");
        before = depth;
    }
    rig.advance(3000).expect("no crash");
    let answered = rig.queries.remove(&query).expect("it is done").result;
    assert!(
        matches!(&answered, Ok(QueryResponse::DeadLetterCounts(found)) if *found == view(60, 60, &[])),
        "{answered:?}"
    );
    assert_eq!(run_operation(&mut rig, all(DeadLetterAction::Purge)), view(0, 0, &[]), "the next one may begin");
}

/// Dead-letters 600 messages, and lets their group hold 40 entries.
fn with_small_group() -> Rig {
    let mut rig = rig_with(RigOptions::default());
    with_dead(&mut rig, 600, b"");
    let settings = serde_json::from_str(r#"{"max_passed_over":40}"#).expect("an object");
    let change = AdminOperation::ChangeGroup { topic: "orders".to_owned(), group: "billing".to_owned(), settings };
    assert!(rig.admin(change).expect("no crash").result.is_ok());
    rig
}

/// Done, remaining and the awaited group of the running operation.
fn progress(rig: &mut Rig) -> Option<(u64, u64, Option<String>)> {
    match rig.query(Query::DeadLetterProgress { topic: "orders".to_owned() }).expect("no crash").result {
        Ok(QueryResponse::DeadLetterProgress(view)) => {
            view.running.map(|run| (run.counts.done, run.remaining, run.waiting_for))
        }
        other => panic!("it is answered with progress, not {other:?}"),
    }
}

#[test]
#[ignore = "slow"]
fn p4_a_redrive_larger_than_its_group_waits_for_the_consumers_and_keeps_the_order() {
    let mut rig = with_small_group();
    let query = rig.begin_admin(AdminOperation::DeadLetters(all(DeadLetterAction::Redrive))).expect("no crash");
    let written = rig.journal_bytes;
    rig.advance(2000).expect("no crash");
    assert_eq!(progress(&mut rig), Some((40, 560, Some("billing".to_owned()))));
    assert_eq!(rig.journal_bytes, written, "a waiting redrive proposes nothing");
    assert!(rig.node.next_wake().is_none_or(|wake| wake > rig.now.monotonic), "and does not poll");
    let mut numbers = Vec::new();
    while numbers.len() < 600 {
        let delivered = rig.take_deliveries();
        assert!(!delivered.is_empty(), "the redrive stopped after {}", numbers.len());
        numbers.extend(delivered.iter().map(number_of));
        let acks = delivered.iter().map(|delivery| settle(1, delivery, SettleKind::Ack)).collect();
        rig.request(CONNECTION, acks).expect("no crash");
    }
    assert_eq!(numbers, (1..=600).collect::<Vec<u64>>());
    let answered = rig.queries.remove(&query).expect("it is done").result;
    assert!(
        matches!(&answered, Ok(QueryResponse::DeadLetterCounts(found)) if *found == view(600, 600, &[])),
        "{answered:?}"
    );
    assert_eq!(progress(&mut rig), None);
}

#[test]
#[ignore = "slow"]
fn redrive_rejects_overflow_after_wait_limit() {
    let mut rig = with_small_group();
    let limited = DeadLetterOperation { wait_ms: Some(1000), ..all(DeadLetterAction::Redrive) };
    let query = rig.begin_admin(AdminOperation::DeadLetters(limited)).expect("no crash");
    // Progress restarts the wait.
    rig.advance(600).expect("no crash");
    let first = rig.take_deliveries().remove(0);
    send_settle(&mut rig, &first, SettleKind::Ack).expect("no crash");
    rig.advance(999).expect("no crash");
    assert_eq!(progress(&mut rig), Some((41, 559, Some("billing".to_owned()))));
    rig.advance(1).expect("no crash");
    let answered = rig.queries.remove(&query).expect("it is done").result;
    let expected = view(600, 41, &[("full", 559)]);
    assert_matches!(&answered, Ok(QueryResponse::DeadLetterCounts(found)) if *found == expected);
}

#[test]
#[ignore = "slow"]
fn a_waiting_redrive_ends_when_its_group_is_deleted() {
    let mut rig = with_small_group();
    let query = rig.begin_admin(AdminOperation::DeadLetters(all(DeadLetterAction::Redrive))).expect("no crash");
    let delete = AdminOperation::DeleteGroup { topic: "orders".to_owned(), group: "billing".to_owned() };
    rig.admin(delete).expect("no crash");
    let answered = rig.queries.remove(&query).expect("it is done").result;
    let expected = view(600, 40, &[("group_gone", 560)]);
    assert_matches!(&answered, Ok(QueryResponse::DeadLetterCounts(found)) if *found == expected);
}

#[test]
fn abandoned_redrive_stops_and_can_restart() {
    let mut rig = rig_with(RigOptions::default());
    with_dead(&mut rig, 30, b"");
    let slow = DeadLetterOperation { rate: Some(10), ..all(DeadLetterAction::Redrive) };
    let query = rig.begin_admin(AdminOperation::DeadLetters(slow)).expect("no crash");
    rig.advance(1000).expect("no crash");
    rig.node.handle_query_abandoned(rig.now, query);
    let back = counters(&mut rig, "orders", "billing")[0] - 30;
    assert!((5..=11).contains(&back), "{back} are back after a second");
    rig.advance(5000).expect("no crash");
    assert_eq!(counters(&mut rig, "orders", "billing")[0] - 30, back, "nothing goes on");
    assert!(!rig.queries.contains_key(&query));
    assert_eq!(run_operation(&mut rig, all(DeadLetterAction::Redrive)), view(30 - back, 30 - back, &[]));
}

#[test]
fn p9_a_topic_that_is_deleted_meanwhile_ends_its_redrive() {
    let mut rig = rig_with(RigOptions::default());
    with_dead(&mut rig, 30, b"");
    let slow = DeadLetterOperation { rate: Some(10), ..all(DeadLetterAction::Redrive) };
    let query = rig.begin_admin(AdminOperation::DeadLetters(slow)).expect("no crash");
    rig.advance(300).expect("no crash");
    rig.request(CONNECTION, vec![Request::Delete { name: "orders".to_owned() }]).expect("no crash");
    rig.advance(3000).expect("no crash");
    let answered = rig.queries.remove(&query).expect("it is answered").result;
    assert_matches!(&answered, Err(failure) if failure.code == ErrorCode::UnknownTopic);
}

#[test]
fn p4_deleted_group_is_reported_and_keeps_dead_letters() {
    let mut rig = rig_with(RigOptions::default());
    let (topic, _) = with_dead(&mut rig, 2, b"");
    assert_eq!(run_operation(&mut rig, by_sequence(DeadLetterAction::Redrive, &[1])), view(1, 1, &[]));
    let delete = AdminOperation::DeleteGroup { topic: "orders".to_owned(), group: "billing".to_owned() };
    rig.admin(delete).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 2, 71, 1)]).expect("no crash");
    assert_eq!(run_operation(&mut rig, all(DeadLetterAction::Redrive)), view(1, 0, &[("group_gone", 1)]));
    let state = rig.node.shard().state();
    assert_eq!(state.topics[&dead_letters_of(&rig, "orders")].partitions[0].lowest_pin(), None);
}

#[test]
fn p7_both_traces_show_redrive() {
    let mut rig = rig_with(RigOptions::default());
    let (_, dead) = with_dead(&mut rig, 1, b"");
    run_operation(&mut rig, all(DeadLetterAction::Redrive));
    let trace = |rig: &mut Rig, topic: &str| {
        let view = trace_of(rig, topic, 1);
        let rows: Vec<_> = view
            .events
            .iter()
            .map(|event| (event.stage.as_str(), event.cause.as_deref(), event.detail.clone()))
            .skip(1)
            .collect();
        (rows, view.standing[0].standing.as_ref())
    };
    let follows = format!("follows delivery {}", dead[0].delivery_id);
    let (rows, status) = trace(&mut rig, "orders");
    let expected = [
        ("leased", Some("first"), String::new()),
        ("dead", Some("rejected"), "sequence 1 of $dlq.orders: broken".to_owned()),
        ("redriven", None, format!("{follows}, from sequence 1 of $dlq.orders")),
        ("leased", Some("redriven"), follows.clone()),
    ];
    assert_eq!((&rows[..], status), (&expected[..], "running"));
    let (rows, status) = trace(&mut rig, "$dlq.orders");
    assert_eq!(rows, [("dropped", Some("redriven"), "to orders/billing 0:1".to_owned())]);
    assert_eq!(status, "dropped");
    let came = rig.take_deliveries().remove(0);
    send_settle(&mut rig, &came, SettleKind::Ack).expect("no crash");
    assert_eq!(trace(&mut rig, "orders").1, "done");
}

#[test]
fn p5_a_member_that_resumes_is_sent_a_redriven_message_again_from_its_dead_letter() {
    let mut rig = rig_with(uncached());
    let (topic, dead) = with_dead(&mut rig, 1, b"anna");
    damage(&rig, topic);
    run_operation(&mut rig, all(DeadLetterAction::Redrive));
    let came = rig.take_deliveries().remove(0);
    rig.node.handle_disconnected(rig.now, CONNECTION);
    rig.connect(CONNECTION);
    let Request::Subscribe(subscribe) = subscribe(topic, "billing", 1, 0, 100) else { unreachable!("made as one") };
    let options = format!("{{\"resume\":{{\"member_id\":{0},\"secret\":{0},\"held\":[]}}}}", 70);
    let replies = rig
        .request(CONNECTION, vec![Request::Subscribe(mortarmq_node::Subscribe { options, ..subscribe })])
        .expect("no crash");
    if replies[0].result.is_err() {
        panic!("the member is there: {replies:?}");
    }
    let again = rig.take_deliveries().remove(0);
    assert_eq!((again.delivery_id, &again.record), (came.delivery_id, &dead[0].record));
}

/// The requests that a script sent, and those that were confirmed.
#[derive(Default)]
struct ScriptLog {
    confirmed: u64,
    acked: BTreeSet<u64>,
    may_be_acked: BTreeSet<u64>,
    may_be_purged: u64,
    /// The group's and the dead letters' counters when an admin operation was confirmed.
    produced: u64,
    dropped: u64,
    operations: u32,
    last_delivery: DeliveryId,
}

impl ScriptLog {
    fn deliver(&mut self, delivery: &Delivery) -> u64 {
        let number = number_of(delivery);
        assert_eq!(delivery.seq.get(), number, "its bytes are another message's");
        assert!(!self.acked.contains(&number), "P6: {number} is acked and comes as {}", delivery.cause);
        assert!(delivery.delivery_id > self.last_delivery, "P10: delivery {}", delivery.delivery_id);
        assert_eq!(delivery.cause == Cause::First, delivery.previous == DeliveryId::ZERO, "P7: {number}");
        self.last_delivery = delivery.delivery_id;
        number
    }

    /// Rejects first deliveries and every third redriven message, and acks the rest.
    fn handle(&mut self, rig: &mut Rig) -> Result<(), Crashed> {
        for delivery in rig.take_deliveries() {
            let number = self.deliver(&delivery);
            let dies = delivery.cause == Cause::First
                || (number.is_multiple_of(3) && delivery.previous.get() < 20 && delivery.cause == Cause::Redriven);
            if dies {
                send_settle(rig, &delivery, reject("broken"))?;
                continue;
            }
            self.may_be_acked.insert(number);
            if send_settle(rig, &delivery, SettleKind::Ack)? == SettleCode::Done {
                self.acked.insert(number);
            }
        }
        Ok(())
    }

    fn admin(&mut self, rig: &mut Rig, operation: DeadLetterOperation) -> Result<u64, Crashed> {
        let reply = rig.admin(AdminOperation::DeadLetters(operation))?;
        let Ok(QueryResponse::DeadLetterCounts(found)) = reply.result else { panic!("counts, not {reply:?}") };
        assert_eq!((found.matched, found.refused.len()), (found.done, 0), "{found:?}");
        (self.produced, self.dropped) = produced_and_dropped(rig);
        self.operations += 1;
        Ok(found.done)
    }
}

/// The group's `produced` counter and its dead letters' `dropped` counter.
fn produced_and_dropped(rig: &Rig) -> (u64, u64) {
    let state = rig.node.shard().state();
    let counters = |topic: &str, group: &str| {
        let (_, topic) = state.topic_by_name(topic)?;
        Some(state.counters(&state.groups[topic.groups.get(group)?]))
    };
    let produced = counters("orders", "billing").map_or(0, |counters| counters.produced);
    (produced, counters("$dlq.orders", "default").map_or(0, |counters| counters.dropped))
}

fn checkpoint(rig: &mut Rig) -> Result<(), Crashed> {
    rig.node.handle_checkpoint_request(rig.now);
    rig.pump()
}

fn script(rig: &mut Rig, log: &mut ScriptLog) -> Result<(), Crashed> {
    rig.connect(CONNECTION);
    let topic = rig.declare_with("orders", 1, TWICE)?;
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)])?;
    let keys: [&[u8]; 3] = [b"", b"anna", b"bert"];
    for number in 1..=9 {
        let key = keys[usize::try_from(number % 3).expect("small")];
        rig.request(CONNECTION, vec![publish(topic, 9, number..number + 1, key)])?;
        log.confirmed = number;
    }
    for _ in 0..3 {
        log.handle(rig)?;
    }
    log.admin(rig, by_sequence(DeadLetterAction::Redrive, &[2, 3, 4]))?;
    checkpoint(rig)?;
    for _ in 0..3 {
        log.handle(rig)?;
    }
    log.may_be_purged = 1;
    log.admin(rig, by_sequence(DeadLetterAction::Purge, &[5]))?;
    log.admin(rig, DeadLetterOperation { limit: Some(3), ..all(DeadLetterAction::Redrive) })?;
    for _ in 0..3 {
        log.handle(rig)?;
    }
    checkpoint(rig)?;
    log.admin(rig, all(DeadLetterAction::Redrive))?;
    for _ in 0..3 {
        log.handle(rig)?;
    }
    checkpoint(rig)
}

/// Checks after the crash that no counter decreased, every message is reachable, and no acked one is delivered.
fn verify(rig: &mut Rig, log: &mut ScriptLog) {
    rig.node.shard().check();
    let (produced, dropped) = produced_and_dropped(rig);
    assert!(produced >= log.produced && dropped >= log.dropped, "P1: an act that was answered is gone");
    rig.connect(CONNECTION);
    let Some((topic, _)) = rig.node.shard().state().topic_by_name("orders") else {
        assert_eq!(log.confirmed, 0);
        return;
    };
    // The original records are no longer needed: dead messages are read from their dead letters.
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 71, 100)]).expect("no crash");
    for round in 0..24 {
        for delivery in rig.take_deliveries() {
            let number = log.deliver(&delivery);
            log.may_be_acked.insert(number);
            if send_settle(rig, &delivery, SettleKind::Ack).expect("no crash") == SettleCode::Done {
                log.acked.insert(number);
            }
        }
        if round % 4 == 3 {
            let found = run_operation(rig, all(DeadLetterAction::Redrive));
            assert_eq!((found.matched, found.refused.len()), (found.done, 0), "{found:?}");
        }
        rig.advance(3000).expect("no crash");
        rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: false }]).expect("no crash");
    }
    let lost: Vec<u64> = (1..=log.confirmed).filter(|number| !log.may_be_acked.contains(number)).collect();
    assert!(lost.len() as u64 <= log.may_be_purged, "P4: {lost:?} are neither delivered nor dropped");
    assert_eq!(counters(rig, "orders", "billing")[4], 0, "P9");
    if let Some((dead, topic)) = rig.node.shard().state().topic_by_name("$dlq.orders") {
        assert_eq!(topic.partitions[0].lowest_pin(), None, "all are settled");
        assert!(dead > TopicIncarnation::ZERO);
        assert_eq!(counters(rig, "$dlq.orders", "default")[4], 0, "P9");
    }
    assert_eq!(rig.node.gauges().unreadable, 0);
    rig.node.shard().check();
}

#[test]
#[ignore = "slow"]
fn p1_p4_p6_p9_redrive_is_atomic_on_power_loss() {
    let options = RigOptions { journal_file_bytes: 1 << 18, recent_bytes: 0, ..RigOptions::default() };
    let play = |crash_at: Option<u64>| {
        let disk = MemoryDisk::new();
        if let Some(operation) = crash_at {
            disk.crash_at(operation);
        }
        let (mut log, mut after) = (ScriptLog::default(), options);
        if let Ok(mut rig) = Rig::start(&disk, options) {
            let ended = script(&mut rig, &mut log);
            assert_eq!(ended.is_err(), crash_at.is_some(), "{ended:?}");
            after.now = rig.now;
        }
        after.now.monotonic = after.now.monotonic.after_ms(700);
        (disk, log, after)
    };
    let (disk, mut log, after) = play(None);
    assert!(log.operations == 4 && log.acked.len() >= 6, "the script does its work: {:?}", log.acked);
    let operations = disk.operations();
    let mut rig = Rig::start(&disk.after_process_kill(), after).expect("a kill loses nothing written");
    assert!(rig.from_checkpoint);
    verify(&mut rig, &mut log);
    for operation in 1..=operations {
        let (disk, mut log, after) = play(Some(operation));
        let mut rig = Rig::start(&disk.after_power_loss(operation * 31), after)
            .unwrap_or_else(|error| panic!("operation {operation}: no recovery: {error:?}"));
        verify(&mut rig, &mut log);
    }
    println!("{operations} disk operations");
}

#[test]
#[ignore = "slow"]
fn p5_p8_slow_reads_and_writes_of_dead_letters_change_no_order() {
    // Goal: a redriven message waits for its dead letter to be written and read, and nothing overtakes it. Method: the journal,
    // segment writer and reads are slow and finish in many orders.
    for order in 0..27 {
        let mut rig = rig_with(RigOptions::default());
        let (topic, _) = with_dead(&mut rig, 2, b"anna");
        (rig.slow, rig.writes_late) = (true, true);
        rig.node.handle_requests(rig.now, CONNECTION, vec![publish(topic, 9, 3..5, b"anna")]);
        rig.pump().expect("no crash");
        let query = rig.begin_admin(AdminOperation::DeadLetters(all(DeadLetterAction::Redrive))).expect("no crash");
        let mut step = order;
        let mut came = Vec::new();
        for _ in 0..200 {
            let is_in_flight = rig.finish_one(step % 3).expect("no crash");
            step = step / 3 + 1;
            for delivery in rig.take_deliveries() {
                came.push(number_of(&delivery));
                rig.node.handle_requests(rig.now, CONNECTION, vec![settle(1, &delivery, SettleKind::Ack)]);
                rig.pump().expect("no crash");
            }
            if !is_in_flight && came.len() == 4 {
                break;
            }
        }
        let answered = rig.queries.remove(&query).expect("it is done").result;
        assert_matches!(&answered, Ok(QueryResponse::DeadLetterCounts(found)) if found.done == 2);
        let at = |number| came.iter().position(|found| *found == number).expect("it came");
        assert!(at(1) < at(2) && at(3) < at(4), "order {order}: {came:?}");
        assert_eq!(rig.node.gauges().unreadable, 0, "order {order}");
    }
}
