//! Failure rule 8 at node level: while disk space is low, publishes, saves and results are rejected, and everything else continues.

use mortarmq_calls::{GroupName, GroupSettles};
use mortarmq_node::{DiskState, ErrorCode, Failure, Outcome, Query, QueryResponse, Request, Response};
use mortarmq_shard::{SettleCode, SettleKind};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{Cause, ConnectionId, Partition, Seq};
use std::assert_matches;

use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, reasons_of, settle, subscribe, trace_of};

const LOW: DiskState =
    DiskState { is_low: true, free_bytes: 3 << 20, missing_bytes: 125 << 20, low_bytes: 0, segment_room_bytes: None };
const FINE: DiskState =
    DiskState { is_low: false, free_bytes: 9 << 30, missing_bytes: 0, low_bytes: 0, segment_room_bytes: None };
const TIMEOUT_MS: u64 = 5000;

fn rig_with(options: RigOptions) -> Rig {
    let mut rig = Rig::start(&MemoryDisk::new(), options).expect("a fresh disk");
    rig.connect(CONNECTION);
    rig
}

fn rig() -> Rig {
    rig_with(RigOptions::default())
}

/// Reports the disk state to the node.
fn report_disk(rig: &mut Rig, disk: DiskState) {
    rig.node.handle_disk(rig.now, disk);
    rig.pump().expect("no crash");
}

fn request(rig: &mut Rig, request: Request) -> Vec<Result<Response, Failure>> {
    let replies = rig.request(CONNECTION, vec![request]).expect("no crash");
    replies.into_iter().map(|reply| reply.result).collect()
}

fn codes(results: &[Result<Response, Failure>]) -> Vec<(ErrorCode, Outcome)> {
    let failure = |result: &Result<Response, Failure>| match result {
        Err(failure) => (failure.code, failure.outcome),
        Ok(response) => panic!("not refused: {response:?}"),
    };
    results.iter().map(failure).collect()
}

fn is_acked(results: &[Result<Response, Failure>]) -> bool {
    matches!(results, [Ok(Response::Settled(codes))] if codes[..] == [SettleCode::Done])
}

#[test]
fn rule_8_low_disk_rejects_only_publishes_saves_and_signals() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    request(&mut rig, publish(topic, 9, 1..11, b""));
    report_disk(&mut rig, LOW);
    let refused = request(&mut rig, publish(topic, 9, 11..14, b""));
    assert_eq!(codes(&refused), [(ErrorCode::StorageHighWatermark, Outcome::Refused); 3], "P2");
    let Err(failure) = &refused[0] else { panic!("refused") };
    assert!(failure.retry_after_ms > 0 && failure.message.contains("3 MiB free"), "{failure:?}");
    for remedy in ["free 125 MiB", "delete topics", "disk_reserve_bytes"] {
        assert!(failure.message.contains(remedy), "it says what to do: {}", failure.message);
    }
    request(&mut rig, subscribe(topic, "billing", 1, 70, 4));
    let job = mortarmq_node::JobAddress {
        topic: "orders".into(),
        group: None,
        partition: 0.into(),
        seq: 1.into(),
        incarnation: None,
    };
    let signal =
        rig.admin(mortarmq_node::AdminOperation::Signal { job, detail: "go\n1".to_owned() }).expect("no crash");
    assert_eq!(signal.result.unwrap_err().code, ErrorCode::StorageHighWatermark);
    let mut acked = 0;
    while acked < 10 {
        let deliveries = rig.take_deliveries();
        assert!(!deliveries.is_empty(), "deliveries go on behind {acked}");
        for delivery in deliveries {
            let save =
                settle(1, &delivery, SettleKind::Save { values: vec!["0 page\n1".to_owned()], is_advanced: false });
            assert_eq!(codes(&request(&mut rig, save)), [(ErrorCode::StorageHighWatermark, Outcome::Refused)]);
            assert!(is_acked(&request(&mut rig, settle(1, &delivery, SettleKind::Ack))), "acks go on");
            acked += 1;
        }
    }
    let other = rig.declare("other", 1).expect("topics can be made");
    assert!(matches!(
        request(&mut rig, Request::Delete { name: "other".to_owned() })[..],
        [Ok(Response::Deleted { existed: true })]
    ));
    assert!(!rig.node.shard().state().topics.contains_key(&other));
    report_disk(&mut rig, FINE);
    let stored = request(&mut rig, publish(topic, 9, 11..14, b""));
    let seqs: Vec<u64> = stored
        .iter()
        .map(|result| match result {
            Ok(Response::Published(published)) if !published.deduplicated => published.seq.get(),
            other => panic!("publishes go on with the same numbers: {other:?}"),
        })
        .collect();
    assert_eq!(seqs, [11, 12, 13], "P2: nothing that was refused was stored");
}

#[test]
fn rule_8_low_disk_rejects_results_until_space_returns() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    request(&mut rig, publish(topic, 9, 1..2, b""));
    request(&mut rig, subscribe(topic, "billing", 1, 70, 10));
    let delivery = rig.take_deliveries().remove(0);
    let ack = settle(1, &delivery, SettleKind::AckWith { result: "42".to_owned() });
    let Request::Settle { items, .. } = ack.clone() else { panic!("a settle") };
    let group = GroupName { topic, name: "billing".to_owned() };
    let commit = Request::Commit { settles: vec![GroupSettles { group, items }], run: None };

    report_disk(&mut rig, LOW);
    for refused in [ack.clone(), commit] {
        assert_eq!(codes(&request(&mut rig, refused)), [(ErrorCode::StorageHighWatermark, Outcome::Refused)]);
    }
    assert!(is_acked(&request(&mut rig, settle(1, &delivery, SettleKind::Extend))), "the job keeps its lease");

    report_disk(&mut rig, FINE);
    assert!(is_acked(&request(&mut rig, ack)));
    let events = &trace_of(&mut rig, "orders", 1).events;
    assert_eq!(events.iter().filter(|event| event.stage == "leased").count(), 1, "{events:?}");
}

#[test]
fn rule_8_low_disk_shortens_error_texts() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    request(&mut rig, publish(topic, 9, 1..4, b""));
    request(&mut rig, subscribe(topic, "billing", 1, 70, 10));
    let deliveries = rig.take_deliveries();
    let error = "é".repeat(2000);
    let nack = SettleKind::Nack { delay_ms: 60_000, error: error.clone() };
    let cases = [(FINE, nack.clone(), 2000), (LOW, nack, 100), (LOW, SettleKind::DeadLetter { error }, 100)];

    for (delivery, (disk, kind, kept)) in deliveries.iter().zip(cases) {
        report_disk(&mut rig, disk);
        assert!(is_acked(&request(&mut rig, settle(1, delivery, kind))), "failures are never refused");
        let events = &trace_of(&mut rig, "orders", delivery.seq.get()).events;
        let text = &events.iter().find(|event| event.detail.contains('é')).expect("the error is kept").detail;
        assert_eq!((text.matches('é').count(), text.contains("disk is nearly full")), (kept, disk.is_low), "{text}");
    }
}

#[test]
#[ignore = "slow"]
fn rule_8_low_disk_rejects_parked_publish() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.slow = true;
    let other = ConnectionId::new(2);
    rig.connect(other);
    // The first publish is being written, the second fills the next batch, and the third waits after it.
    rig.node.handle_requests(rig.now, CONNECTION, vec![publish(topic, 1, 1..2, b"")]);
    rig.pump().expect("no crash");
    rig.node.handle_requests(rig.now, CONNECTION, vec![publish(topic, 2, 1..60_000, b"")]);
    rig.node.handle_requests(rig.now, other, vec![publish(topic, 3, 1..3, b""), Request::Metadata { names: vec![] }]);
    report_disk(&mut rig, LOW);
    let third = ConnectionId::new(3);
    rig.connect(third);
    let refused = rig.request(third, vec![publish(topic, 4, 1..2, b"")]).expect("no crash");
    assert_eq!(refused.len(), 1, "one that comes now is refused at once");
    rig.catch_up().expect("no crash");
    let replies = rig.replies.remove(&CONNECTION).unwrap_or_default();
    assert!(replies.len() == 60_000 && replies.iter().all(|reply| reply.result.is_ok()), "what was begun is stored");
    let results: Vec<_> =
        rig.replies.remove(&other).unwrap_or_default().into_iter().map(|reply| reply.result).collect();
    assert_eq!(results.len(), 3);
    assert_eq!(codes(&results[..2]), [(ErrorCode::StorageHighWatermark, Outcome::Refused); 2]);
    assert!(results[2].is_ok());
}

#[test]
fn rule_8_low_disk_reclaims_space() {
    let options = RigOptions { journal_keep_bytes: 1 << 40, checkpoint_after_bytes: 1 << 20, ..RigOptions::default() };
    let mut rig = rig_with(options);
    let topic = rig.declare("orders", 1).expect("no crash");
    request(&mut rig, publish(topic, 9, 1..11, b""));
    assert_eq!((rig.checkpoints, rig.releases.len()), (0, 0));
    report_disk(&mut rig, LOW);
    assert_eq!(rig.checkpoints, 1, "at once");
    let covered = rig.node.shard().state().commit_index.get();
    assert_matches!(rig.releases[..], [(log_index, 0, true)] if log_index >= 3, "{:?} {covered}", rig.releases);
    rig.declare("next", 1).expect("no crash");
    report_disk(&mut rig, DiskState { free_bytes: 1, ..LOW });
    rig.advance(60_000).expect("no crash");
    assert_eq!(rig.checkpoints, 1, "once as long as little happens");
    // As the journal grows, checkpoints are more frequent than usual.
    request(&mut rig, subscribe(topic, "billing", 1, 70, 1));
    let mut rounds = 0;
    while rig.checkpoints == 1 {
        rounds += 1;
        assert!(rounds < 100, "an eighth of a MiB of journal gathers");
        for delivery in rig.take_deliveries() {
            request(&mut rig, settle(1, &delivery, SettleKind::Nack { delay_ms: 0, error: Default::default() }));
        }
        rig.advance(100).expect("no crash");
        request(&mut rig, Request::Heartbeat { subscription: 1, leave: false });
    }
    // A checkpoint removes the files of a deleted topic.
    let before = rig.checkpoints;
    request(&mut rig, Request::Delete { name: "orders".to_owned() });
    rig.advance(100).expect("no crash");
    assert_eq!(rig.checkpoints, before + 1);
    // A second low-disk episode releases the journal files kept since the first.
    report_disk(&mut rig, FINE);
    rig.releases.clear();
    report_disk(&mut rig, LOW);
    assert_matches!(rig.releases.first(), Some((_, 0, true)), "{:?}", rig.releases);
    report_disk(&mut rig, FINE);
    rig.declare("last", 1).expect("no crash");
    rig.releases.clear();
    rig.node.handle_checkpoint_request(rig.now);
    rig.pump().expect("no crash");
    assert_matches!(rig.releases[..], [(_, keep, false)] if keep == 1 << 40, "{:?}", rig.releases);
}

#[test]
fn rule_8_deferred_checkpoint_is_retried() {
    let mut rig = rig();
    rig.declare("orders", 1).expect("no crash");
    rig.no_space = true;
    report_disk(&mut rig, LOW);
    assert_eq!((rig.deferred_checkpoints, rig.node.is_writing_checkpoint()), (1, false));
    rig.advance(4000).expect("no crash");
    assert_eq!(rig.deferred_checkpoints, 1, "not at once");
    rig.advance(2000).expect("no crash");
    assert_eq!(rig.deferred_checkpoints, 2);
    rig.no_space = false;
    rig.advance(6000).expect("no crash");
    assert_eq!((rig.deferred_checkpoints, rig.checkpoints), (2, 1));
}

#[test]
#[ignore = "slow"]
fn rule_6_full_journal_reports_accurate_outcomes() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    request(&mut rig, publish(topic, 9, 1..4, b""));
    request(&mut rig, subscribe(topic, "billing", 1, 70, 10));
    let deliveries = rig.take_deliveries();
    rig.slow = true;
    let send = |rig: &mut Rig, request| {
        rig.node.handle_requests(rig.now, CONNECTION, vec![request]);
        rig.pump().expect("no crash");
    };
    send(&mut rig, settle(1, &deliveries[0], SettleKind::Ack));
    send(&mut rig, settle(1, &deliveries[1], SettleKind::Ack));
    send(&mut rig, publish(topic, 5, 1..60_000, b""));
    send(&mut rig, settle(1, &deliveries[2], SettleKind::Ack));
    rig.advance(TIMEOUT_MS - 500).expect("no crash");
    assert!(!rig.replies.contains_key(&CONNECTION), "nothing is known yet");
    rig.advance(1000).expect("no crash");
    let results: Vec<_> =
        rig.replies.remove(&CONNECTION).unwrap_or_default().into_iter().map(|reply| reply.result).collect();
    assert_eq!(results.len(), 60_002, "all are answered");
    let known = codes(&results);
    assert_eq!(known[..2], [(ErrorCode::QuorumLost, Outcome::Unknown); 2], "proposed, and in the batch that is next");
    assert_eq!(known[60_001], (ErrorCode::Backpressure, Outcome::Refused), "not in any batch");
    // Space is available again. Requests with an unknown outcome took effect, and rejected ones did not.
    rig.slow = false;
    rig.finish_journal().expect("no crash");
    rig.pump().expect("no crash");
    rig.catch_up().expect("no crash");
    assert!(!rig.replies.contains_key(&CONNECTION), "each is answered once");
    let Ok(QueryResponse::Balance(counters)) = rig.query(Query::Balance { topic: None }).expect("no crash").result
    else {
        panic!("a balance");
    };
    assert_eq!((counters.paths[0].delivered, counters.paths[0].depth), (2, 60_000), "P9: {counters:?}");
    assert!(is_acked(&request(&mut rig, settle(1, &deliveries[2], SettleKind::Ack))), "it holds its lease still");
}

#[test]
fn p5_full_journal_expires_no_lease() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    request(&mut rig, publish(topic, 9, 1..2, b""));
    request(&mut rig, subscribe(topic, "billing", 1, 70, 10));
    let delivery = rig.take_deliveries().remove(0);
    rig.slow = true;
    rig.node.handle_requests(rig.now, CONNECTION, vec![publish(topic, 9, 2..3, b"")]);
    rig.pump().expect("no crash");
    for _ in 0..20 {
        rig.advance(5000).expect("no crash");
        rig.node.handle_requests(rig.now, CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: false }]);
        rig.pump().expect("no crash");
    }
    rig.slow = false;
    rig.finish_journal().expect("no crash");
    rig.pump().expect("no crash");
    rig.catch_up().expect("no crash");
    rig.replies.clear();
    let late: Vec<_> = rig.take_deliveries().iter().map(|delivery| (number_of(delivery), delivery.cause)).collect();
    assert_eq!(late, [(2, Cause::First)], "the other did not come again");
    assert!(is_acked(&request(&mut rig, settle(1, &delivery, SettleKind::Ack))), "100 s into a lease of 30 s");
}

#[test]
fn rule_8_blocked_writer_does_not_stop_stored_deliveries() {
    let mut rig = rig_with(RigOptions { recent_bytes: 1, ..RigOptions::default() });
    let topic = rig.declare("orders", 1).expect("no crash");
    request(&mut rig, subscribe(topic, "early", 1, 70, 1000));
    request(&mut rig, publish(topic, 9, 1..101, b""));
    // Every group has passed the messages, so the state drops them. They are written, so the cache does too.
    for delivery in rig.take_deliveries() {
        request(&mut rig, settle(1, &delivery, SettleKind::Ack));
    }
    rig.no_space = true;
    request(&mut rig, publish(topic, 9, 101..111, b""));
    let other = ConnectionId::new(2);
    rig.connect(other);
    rig.request(other, vec![subscribe(topic, "late", 1, 71, 1000)]).expect("no crash");
    rig.advance(100).expect("no crash");
    let mut numbers: Vec<u64> =
        rig.deliveries.iter().filter(|(to, ..)| *to == other).map(|(.., message)| number_of(message)).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (1..111).collect::<Vec<_>>());
    assert!(rig.index_reads > 0, "the state had forgotten them");
}

#[test]
fn rule_8_full_backlog_pauses_deliveries_not_settles() {
    let mut rig = rig_with(RigOptions { unwritten_bytes_max: 20_000, ..RigOptions::default() });
    let topic = rig.declare("orders", 1).expect("no crash");
    request(&mut rig, publish(topic, 9, 1..1001, b""));
    request(&mut rig, subscribe(topic, "billing", 1, 70, 10));
    let mut held = rig.take_deliveries();
    report_disk(&mut rig, LOW);
    rig.no_space = true;
    let mut rounds = 0;
    loop {
        for delivery in std::mem::take(&mut held) {
            assert!(is_acked(&request(&mut rig, settle(1, &delivery, SettleKind::Ack))), "settles are never refused");
        }
        held = rig.take_deliveries();
        if held.is_empty() {
            break;
        }
        rounds += 1;
        assert!(rounds < 100, "deliveries stop before all are delivered");
    }
    let unwritten_bytes = rig.node.gauges().unwritten_bytes;
    assert!((20_000..40_000).contains(&unwritten_bytes), "{unwritten_bytes} bytes wait in memory");
    assert_eq!(reasons_of(&mut rig), ["disk"]);
    rig.no_space = false;
    rig.catch_up().expect("no crash");
    rig.pump().expect("no crash");
    assert_eq!((rig.node.gauges().unwritten_bytes, rig.take_deliveries().len()), (0, 10), "then they go on");
}

#[test]
fn rule_8_deliveries_leave_room_for_a_checkpoint() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    request(&mut rig, publish(topic, 9, 1..3, b""));
    request(&mut rig, subscribe(topic, "billing", 1, 70, 1));
    let held = rig.take_deliveries().remove(0);

    report_disk(&mut rig, DiskState { segment_room_bytes: Some(0), ..LOW });
    assert!(is_acked(&request(&mut rig, settle(1, &held, SettleKind::Ack))), "settles go on");
    assert_eq!((rig.take_deliveries().len(), reasons_of(&mut rig)), (0, vec!["disk".to_owned()]));

    report_disk(&mut rig, DiskState { segment_room_bytes: Some(1 << 20), ..LOW });
    assert_eq!(rig.take_deliveries().len(), 1);
}

#[test]
fn rule_8_full_disk_startup_serves_unwritten_records() {
    // Kill and restart on a full disk, so that the journal's messages cannot be written to segments.
    let mut rig = rig_with(RigOptions { no_space: true, ..RigOptions::default() });
    let topic = rig.declare("orders", 1).expect("no crash");
    request(&mut rig, publish(topic, 9, 1..101, b""));
    request(&mut rig, subscribe(topic, "billing", 1, 70, 1000));
    let first = rig.take_deliveries().remove(0);
    request(&mut rig, settle(1, &first, SettleKind::Ack));
    let options = RigOptions { no_space: true, now: rig.now, ..RigOptions::default() };
    let mut rig = Rig::start(&rig.disk.after_process_kill(), options).expect("it starts");
    assert!(rig.left_bytes > 3000, "{} bytes wait", rig.left_bytes);
    report_disk(&mut rig, LOW);
    rig.connect(CONNECTION);
    assert_eq!(codes(&request(&mut rig, publish(topic, 9, 101..102, b""))).len(), 1);
    request(&mut rig, subscribe(topic, "audit", 1, 71, 1000));
    let deliveries = rig.take_deliveries();
    assert_eq!(deliveries.iter().map(number_of).collect::<Vec<_>>(), (1..101).collect::<Vec<_>>());
    for delivery in &deliveries {
        assert!(is_acked(&request(&mut rig, settle(1, delivery, SettleKind::Ack))));
    }
    assert_eq!(rig.node.gauges().unreadable, 0);
    let unwritten_bytes = rig.node.gauges().unwritten_bytes;
    rig.node.handle_segments_written(rig.now, 1);
    let written_bytes = unwritten_bytes - rig.node.gauges().unwritten_bytes;
    assert_eq!(written_bytes, rig.left_bytes, "what came since is not what the recovery left");
    // Space is available again. Everything is written to segments and read from them.
    rig.no_space = false;
    rig.catch_up().expect("no crash");
    report_disk(&mut rig, FINE);
    assert_eq!(rig.node.gauges().unwritten_bytes, 0);
    let trace = Query::Trace { topic: "orders".to_owned(), partition: Partition::ZERO, seq: Seq::new(50) };
    let Ok(QueryResponse::Trace(history)) = rig.query(trace).expect("no crash").result else { panic!("a trace") };
    assert!(history.events.iter().any(|event| event.stage == "stored"), "{history:?}");
    assert!(history.events.iter().any(|event| event.stage == "acked" && event.path == "orders/audit"), "{history:?}");
}

#[test]
fn rule_8_dead_letter_is_delivered_once_space_returns() {
    // Only the segment writer holds the message's bytes and index entry. A group that joins after the state has dropped the
    // message needs the index, so it too must wait for the writer.
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    request(&mut rig, publish(topic, 9, 1..2, b""));
    request(&mut rig, subscribe(topic, "billing", 1, 70, 10));
    let dying = rig.take_deliveries().remove(0);
    rig.no_space = true;
    assert!(is_acked(&request(&mut rig, settle(1, &dying, SettleKind::DeadLetter { error: String::new() }))));
    let dead = rig.node.shard().state().topic_by_name("$dlq.orders").expect("it has dead letters").0;
    request(&mut rig, subscribe(dead, "default", 2, 71, 10));
    request(&mut rig, subscribe(dead, "audit", 3, 72, 10));
    rig.advance(1000).expect("no crash");
    assert!(rig.take_deliveries().is_empty(), "nobody has its bytes yet");
    rig.no_space = false;
    rig.catch_up().expect("no crash");
    rig.advance(100).expect("no crash");
    let mut reached: Vec<u16> = rig.deliveries.iter().map(|(_, subscription, _)| *subscription).collect();
    reached.sort_unstable();
    assert_eq!((reached, rig.node.gauges().unreadable), (vec![2, 3], 0));
}

#[test]
fn rule_8_unwritten_dead_letters_are_not_corrupt() {
    let mut rig = rig_with(RigOptions { no_space: true, ..RigOptions::default() });
    let topic = rig.declare("orders", 1).expect("no crash");
    request(&mut rig, publish(topic, 9, 1..2, b""));
    request(&mut rig, subscribe(topic, "billing", 1, 70, 10));
    let dying = rig.take_deliveries().remove(0);
    assert!(is_acked(&request(&mut rig, settle(1, &dying, SettleKind::DeadLetter { error: String::new() }))));
    // Add a command so that the settle is not the last entry, which is applied only once the node is the leader.
    rig.declare("other", 1).expect("no crash");
    let options = RigOptions { no_space: true, now: rig.now, ..RigOptions::default() };
    let mut rig = Rig::start(&rig.disk.after_process_kill(), options).expect("it starts");
    rig.connect(CONNECTION);
    let dead = rig.node.shard().state().topic_by_name("$dlq.orders").expect("it has dead letters").0;
    request(&mut rig, subscribe(dead, "default", 2, 71, 10));
    rig.advance(1000).expect("no crash");
    assert_eq!((rig.take_deliveries().len(), rig.node.gauges().unreadable), (0, 0), "its bytes are not made yet");
    rig.no_space = false;
    rig.catch_up().expect("no crash");
    assert_eq!((rig.take_deliveries().len(), rig.node.gauges().unreadable), (1, 0));
}
