//! Goal: a waiting consumer gets the messages that are there, without a later publish or request to wake it (P4).
//! Method: complete the node's disk work step by step, and let no wait run out.

use std::collections::BTreeSet;

use mortarmq_node::{AdminOperation, Request};
use mortarmq_shard::{SettleKind, Times};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{ConnectionId, TopicIncarnation};

use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, publish_timed, settle, subscribe};

/// A node without a record cache. A group that is created after a publish must read its index entries from disk.
fn start() -> Rig {
    let mut rig = Rig::start(&MemoryDisk::new(), RigOptions { recent_bytes: 0, ..RigOptions::DEFAULT }).expect("fresh");
    rig.connect(CONNECTION);
    rig
}

fn pull(subscription: u16, max_messages: u16, wait_ms: u16) -> Request {
    Request::Pull { subscription, max_messages, max_bytes: 0, min_bytes: 0, wait_ms }
}

fn request(rig: &mut Rig, requests: Vec<Request>) {
    let replies = rig.request(CONNECTION, requests).expect("no crash");
    assert!(replies.iter().all(|reply| reply.result.is_ok()), "{replies:?}");
}

fn numbers(rig: &mut Rig) -> Vec<u64> {
    rig.take_deliveries().iter().map(number_of).collect()
}

#[test]
fn p4_a_pull_gets_stored_messages_whether_the_index_read_or_its_first_deliver_ends_first() {
    for (first, wait_ms) in [(0, 0), (2, 0), (0, 1000), (2, 1000)] {
        let mut rig = start();
        let topic = rig.declare("orders", 1).expect("no crash");
        request(&mut rig, vec![publish(topic, 9, 1..4, b"")]);
        request(&mut rig, vec![subscribe(topic, "billing", 1, 70, 0)]);
        rig.slow = true;
        request(&mut rig, vec![pull(1, 10, wait_ms)]);
        while rig.finish_one(first).expect("no crash") {
            rig.node.handle_tick(rig.now);
        }
        assert_eq!(numbers(&mut rig), [1, 2, 3], "{first}, {wait_ms}");
        assert_eq!(rig.pulls, [(CONNECTION, 1, Ok(3))]);
    }
}

#[test]
fn p4_a_pull_that_does_not_wait_looks_past_more_expired_messages_than_one_deliver_drops() {
    let mut rig = start();
    let topic = rig.declare("orders", 1).expect("no crash");
    let brief = Times { ttl_ms: 1, ..Default::default() };
    request(&mut rig, vec![publish_timed(topic, 9, 1..5001, b"", brief), publish(topic, 9, 5001..5002, b"")]);
    rig.advance(10).expect("no crash");
    request(&mut rig, vec![subscribe(topic, "billing", 1, 70, 0)]);
    request(&mut rig, vec![pull(1, 10, 0)]);
    assert_eq!(numbers(&mut rig), [5001]);
}

#[test]
fn p4_a_pull_is_not_starved_by_a_partition_at_its_limit() {
    let mut rig = start();
    let topic = rig.declare_with("orders", 8, r#"{"max_in_flight":1}"#).expect("no crash");
    request(&mut rig, vec![publish(topic, 9, 1..41, b"")]);
    request(&mut rig, vec![subscribe(topic, "billing", 1, 70, 0)]);
    (0..8).for_each(|_| request(&mut rig, vec![pull(1, 1, 1000)]));
    let mut held = rig.take_deliveries();
    assert_eq!(held.len(), 8, "every partition is at its limit");
    // Each pull starts at another partition, and must find the one that the ack has freed.
    for _ in 0..4 {
        request(&mut rig, vec![settle(1, &held[0], SettleKind::Ack)]);
        request(&mut rig, vec![pull(1, 1, 1000)]);
        held = rig.take_deliveries();
        assert_eq!(held.len(), 1);
    }
}

#[test]
fn p4_a_subscriber_gets_a_message_whose_index_entry_the_full_state_does_not_keep() {
    let mut rig = start();
    let values = serde_json::from_str(r#"{"state_entries_max":1000}"#).expect("an object");
    assert!(rig.admin(AdminOperation::ChangeDefaults { values }).expect("no crash").result.is_ok());
    let [held, topic] = ["held", "orders"].map(|name| rig.declare(name, 1).expect("no crash"));
    request(&mut rig, vec![publish(held, 0, 0..1000, b"")]);
    request(&mut rig, vec![subscribe(held, "billing", 1, 70, 1000), subscribe(topic, "billing", 2, 71, 10)]);
    assert_eq!(numbers(&mut rig).len(), 1000, "their leases fill the state");
    request(&mut rig, vec![publish(topic, 0, 7..8, b"")]);
    assert_eq!(numbers(&mut rig), [7]);
}

#[test]
#[ignore = "slow"]
fn p4_busy_groups_do_not_starve_one_that_a_batch_has_no_capacity_for() {
    // 300 groups get a message in every batch, and a batch serves 256.
    let mut rig = Rig::start(&MemoryDisk::new(), RigOptions::DEFAULT).expect("fresh");
    let producer = ConnectionId::new(2);
    [CONNECTION, producer].into_iter().for_each(|connection| rig.connect(connection));
    let topics: Vec<TopicIncarnation> =
        (0..10).map(|number| rig.declare(&format!("orders-{number}"), 1).expect("no crash")).collect();
    let join = |id: u16| subscribe(topics[usize::from(id - 1) / 30], &format!("group-{id}"), id, id.into(), 100);
    request(&mut rig, (1..=300).map(join).collect());
    rig.slow = true;
    for _ in 0..4 {
        rig.request(producer, topics.iter().map(|topic| publish(*topic, 0, 0..1, b"")).collect()).expect("no crash");
        rig.finish_journal().expect("no crash");
    }
    let served: BTreeSet<u16> = rig.deliveries.iter().map(|(_, id, _)| *id).collect();
    assert_eq!(served.len(), 300);
}
