//! Goal: poison message isolation works end to end, through the leader, sessions and credit. Only the message that crashes its
//! workers ends in the DLQ, and messages leased along with it are charged at most two attempts (P4, wire rule 6). Method: one
//! message crashes members that hold 256 leases, and the broker crashes in between.

use std::collections::BTreeMap;

use mortarmq_node::{Query, QueryResponse, Request, Subscribe};
use mortarmq_shard::{SettleKind, StartPolicy};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{ConnectionId, MemberId, TopicIncarnation};

use crate::support::{Rig, RigOptions, number_of, publish, settle};

const MESSAGES: u64 = 256;
const RETRIES: &str = r#"{"max_attempts": 5, "retry_backoff_base_ms": 1000, "retry_backoff_max_ms": 30000}"#;

/// One worker process: a connection with its own member.
struct Worker {
    connection: ConnectionId,
    window: u16,
}

fn subscribe(topic: TopicIncarnation, member: u64, window: u16, options: &str) -> Request {
    Request::Subscribe(Subscribe {
        is_exclusive: false,
        topic,
        group: "billing".to_owned(),
        start: StartPolicy::Earliest,
        credit_messages: window,
        credit_bytes: u32::MAX,
        options: options.to_owned(),
        subscription: 1,
        member: MemberId::new(member),
        secret: member,
    })
}

struct Counters {
    produced: u64,
    delivered: u64,
    dlq: u64,
}

fn counters(rig: &mut Rig) -> Counters {
    let query = Query::Stats { topic: Some("orders".to_owned()) };
    let Ok(QueryResponse::Stats(view)) = rig.query(query).expect("no crash").result else { panic!("stats") };
    let counters = &view.topics[0].groups[0];
    Counters { produced: counters.produced, delivered: counters.delivered, dlq: counters.dlq }
}

/// Adds workers until the pool is full.
fn fill_pool(
    rig: &mut Rig,
    topic: TopicIncarnation,
    crew: &mut Vec<Worker>,
    next: &mut u64,
    (workers, window, options): (u64, u16, &str),
) {
    while (crew.len() as u64) < workers {
        *next += 1;
        let connection = ConnectionId::new(*next);
        rig.connect(connection);
        let replies = rig.request(connection, vec![subscribe(topic, 100 + *next, window, options)]).expect("no crash");
        assert!(replies[0].result.is_ok(), "{replies:?}");
        crew.push(Worker { connection, window });
    }
}

/// Runs `workers` workers until everything is settled. A worker that receives a poison message dies and is replaced. With a
/// window of 0 they pull. Returns the highest attempt of each message.
fn work(workers: u64, window: u16, options: &str, poison: &[u64], crashes: bool) -> (Rig, BTreeMap<u64, u32>) {
    let disk = MemoryDisk::new();
    let mut rig = Rig::start(&disk, RigOptions::default()).expect("a fresh disk");
    let mut next = 1;
    let mut crew: Vec<Worker> = Vec::new();
    rig.connect(ConnectionId::new(1));
    let topic = rig.declare_with("orders", 1, RETRIES).expect("no crash");
    rig.request(ConnectionId::new(1), vec![publish(topic, 9, 1..MESSAGES + 1, b"")]).expect("no crash");
    let mut attempts = BTreeMap::new();
    let mut quiet = 0;
    for round in 0..4000 {
        fill_pool(&mut rig, topic, &mut crew, &mut next, (workers, window, options));
        for worker in crew.iter().filter(|worker| worker.window == 0) {
            let (max_messages, wait_ms) = (256, 0);
            let pull = Request::Pull { subscription: 1, max_messages, max_bytes: 0, min_bytes: 0, wait_ms };
            rig.request(worker.connection, vec![pull]).expect("no crash");
        }
        let all = std::mem::take(&mut rig.deliveries);
        quiet = if all.is_empty() { quiet + 1 } else { 0 };
        if quiet > 20 {
            break;
        }
        for (_, _, delivery) in &all {
            let most: &mut u32 = attempts.entry(number_of(delivery)).or_default();
            *most = (*most).max(delivery.attempt.get());
        }
        let is_dead = |worker: &Worker| {
            all.iter().any(|(connection, _, one)| *connection == worker.connection && poison.contains(&number_of(one)))
        };
        let (dead, alive): (Vec<Worker>, Vec<Worker>) = crew.into_iter().partition(is_dead);
        crew = alive;
        for worker in &crew {
            let mine = all.iter().filter(|(connection, ..)| *connection == worker.connection);
            let requests: Vec<_> = mine.map(|(_, _, one)| settle(1, one, SettleKind::Ack)).collect();
            if !requests.is_empty() {
                rig.request(worker.connection, requests).expect("no crash");
            }
            rig.request(worker.connection, vec![Request::Heartbeat { subscription: 1, leave: false }])
                .expect("no crash");
        }
        for worker in &dead {
            rig.node.handle_disconnected(rig.now, worker.connection);
            rig.pump().expect("no crash");
        }
        if crashes && round % 3 == 2 {
            // The surviving workers resume, and their leased messages are resent.
            rig = Rig::start(&disk, RigOptions { now: rig.now, ..RigOptions::default() }).expect("it recovers");
            for worker in &crew {
                rig.connect(worker.connection);
                let member = 100 + worker.connection.get();
                let options = format!("{{\"resume\":{{\"member_id\":{member},\"secret\":{member},\"held\":[]}}}}");
                let replies = rig.request(worker.connection, vec![subscribe(topic, member, window, &options)]);
                assert!(replies.expect("no crash")[0].result.is_ok(), "a session outlives the broker");
            }
        }
        for _ in 0..6 {
            rig.advance(250).expect("no crash");
            for worker in &crew {
                let beat = Request::Heartbeat { subscription: 1, leave: false };
                rig.request(worker.connection, vec![beat]).expect("no crash");
            }
        }
    }
    (rig, attempts)
}

fn check(rig: &mut Rig, attempts: &BTreeMap<u64, u32>, poison: &[u64], max_attempts: u32) {
    let counters = counters(rig);
    let dead = poison.len() as u64;
    assert_eq!((counters.produced, counters.delivered, counters.dlq), (MESSAGES, MESSAGES - dead, dead));
    for (number, most) in attempts {
        // After two failed attempts, a message is delivered a third time.
        let allowed = if poison.contains(number) { max_attempts } else { 3 };
        assert!(*most <= allowed, "message {number} came up to attempt {most}");
    }
    let dead_letters = Query::DeadLetters {
        topic: "orders".to_owned(),
        partition: mortarmq_types::Partition::ZERO,
        from: mortarmq_types::Seq::FIRST,
        max: 10,
    };
    let Ok(QueryResponse::DeadLetters(dead_letters)) = rig.query(dead_letters).expect("no crash").result else {
        panic!("letters")
    };
    let reported: Vec<_> = dead_letters
        .dead_letters
        .iter()
        .map(|dead_letter| (dead_letter.info.origin.sequence, dead_letter.info.reason.as_str()))
        .collect();
    let mut expected: Vec<_> = poison.iter().map(|number| (*number, "consumer_lost")).collect();
    let mut sorted = reported.clone();
    sorted.sort_unstable();
    expected.sort_unstable();
    assert_eq!(sorted, expected);
}

const THREE: &str = r#"{"max_attempts":3,"session_ms":1000,"retry_backoff_base_ms":0}"#;
const DEFAULT: &str = r#"{"session_ms":1000,"retry_backoff_base_ms":100}"#;

#[test]
#[ignore = "slow"]
fn p4_poison_message_is_isolated() {
    for (window, options, max_attempts) in [(256, THREE, 3), (256, DEFAULT, 5), (0, THREE, 3)] {
        let (mut rig, attempts) = work(1, window, options, &[1], false);
        check(&mut rig, &attempts, &[1], max_attempts);
        assert_eq!(attempts[&1], max_attempts);
        assert_eq!(attempts[&200], 3, "it was in the same hands twice");
    }
}

#[test]
#[ignore = "slow"]
fn p4_several_poison_messages_are_isolated() {
    let poison = [1, 2, 130, 256];
    for (window, options, max_attempts) in [(64, THREE, 3), (64, DEFAULT, 5), (0, DEFAULT, 5)] {
        let (mut rig, attempts) = work(3, window, options, &poison, false);
        check(&mut rig, &attempts, &poison, max_attempts);
    }
}

#[test]
#[ignore = "slow"]
fn p4_isolation_survives_broker_crashes() {
    let (mut rig, attempts) = work(1, 256, DEFAULT, &[7], true);
    check(&mut rig, &attempts, &[7], 5);
    let (mut rig, attempts) = work(2, 100, THREE, &[7, 8], true);
    check(&mut rig, &attempts, &[7, 8], 3);
}
