//! Age metrics for the oldest ready message and the oldest lease, which need no per-message timestamp in memory.

use mortarmq_node::{Query, QueryResponse, Request};
use mortarmq_shard::SettleKind;
use mortarmq_storage::MemoryDisk;

use crate::support::{CONNECTION, Rig, RigOptions, publish, settle, subscribe};

/// Ages in seconds of the oldest ready message and the oldest lease.
fn ages(rig: &mut Rig) -> (u64, u64) {
    let reply = rig.query(Query::Stats { topic: None }).expect("no crash");
    let Ok(QueryResponse::Stats(stats)) = reply.result else { panic!("stats") };
    let group = &stats.topics[0].groups[0];
    (group.oldest_ready_s, group.oldest_leased_s)
}

/// Advances time while the member sends heartbeats.
fn advance_with_heartbeats(rig: &mut Rig, seconds: u64) {
    for _ in 0..seconds {
        rig.advance(1000).expect("no crash");
        rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: false }]).expect("no crash");
    }
}

/// Whether a reported age is accurate or only slightly too low.
fn is_about(reported: u64, age: u64) -> bool {
    reported <= age && reported + age / 4 + 2 >= age
}

#[test]
fn the_oldest_ready_message_and_the_oldest_lease_have_their_ages() {
    let mut rig = Rig::start(&MemoryDisk::new(), RigOptions::default()).expect("a fresh disk");
    rig.connect(CONNECTION);
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 1)]).expect("no crash");
    assert_eq!(ages(&mut rig), (0, 0), "there is nothing");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..2, b"")]).expect("no crash");
    let first = rig.take_deliveries();
    advance_with_heartbeats(&mut rig, 10);
    let (ready, leased) = ages(&mut rig);
    assert!(ready == 0 && is_about(leased, 10), "{ready} {leased}: it is leased, and nothing else is there");
    rig.request(CONNECTION, vec![publish(topic, 9, 2..4, b"")]).expect("no crash");
    advance_with_heartbeats(&mut rig, 12);
    let (ready, leased) = ages(&mut rig);
    assert!(is_about(ready, 12) && is_about(leased, 22), "{ready} {leased}");
    // The second message is now leased and the third still waits. A retry in backoff is not ready.
    rig.request(CONNECTION, vec![settle(1, &first[0], SettleKind::Ack)]).expect("no crash");
    let second = rig.take_deliveries();
    advance_with_heartbeats(&mut rig, 4);
    let (ready, leased) = ages(&mut rig);
    assert!(is_about(ready, 16) && is_about(leased, 4), "{ready} {leased}");
    rig.request(
        CONNECTION,
        vec![settle(1, &second[0], SettleKind::Nack { delay_ms: 3_600_000, error: String::new() })],
    )
    .expect("no crash");
    let third = rig.take_deliveries();
    rig.request(CONNECTION, vec![settle(1, &third[0], SettleKind::Ack)]).expect("no crash");
    advance_with_heartbeats(&mut rig, 3);
    assert_eq!(ages(&mut rig), (0, 0), "all that is left is not due");
}

#[test]
fn every_partition_is_sampled() {
    let mut rig = Rig::start(&MemoryDisk::new(), RigOptions::default()).expect("a fresh disk");
    rig.connect(CONNECTION);
    // More partitions than one tick scans. All messages go to the last ones.
    let topics = ["a", "b", "c", "d", "orders"].map(|name| rig.declare(name, 1024).expect("no crash"));
    let last = topics[4];
    rig.request(CONNECTION, vec![subscribe(last, "billing", 1, 70, 0)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(last, 9, 1..2, b"")]).expect("no crash");
    advance_with_heartbeats(&mut rig, 20);
    rig.request(CONNECTION, vec![publish(last, 9, 2..3, b"")]).expect("no crash");
    advance_with_heartbeats(&mut rig, 10);
    let reply = rig.query(Query::Stats { topic: None }).expect("no crash");
    let Ok(QueryResponse::Stats(stats)) = reply.result else { panic!("stats") };
    let ready = stats.topics[4].groups[0].oldest_ready_s;
    assert!(is_about(ready, 30), "{ready}");
}
