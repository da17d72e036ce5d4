//! Goal: a hot key blocks only itself. While thousands of its messages wait on one lease, all other keys are delivered, and its
//! order is preserved throughout (P4, P8, P9). Method: a full node with real limits that crashes midway, with and without a
//! checkpoint, and reads entries evicted from the state back from the index.

use mortarmq_node::{Query, QueryResponse, Request};
use mortarmq_shard::SettleKind;
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{ConnectionId, TopicIncarnation};

use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, settle, subscribe, trace_of};

const OTHER: ConnectionId = ConnectionId::new(2);

/// Publishes hot messages, numbered from 1, each followed by one with another key, numbered from 1,000,001.
fn publish_all(rig: &mut Rig, topic: TopicIncarnation, count: u64) {
    for first in (1..=count).step_by(50) {
        let numbers = first..(first + 50).min(count + 1);
        rig.request(CONNECTION, vec![publish(topic, 9, numbers.clone(), b"hot")]).expect("no crash");
        for number in numbers {
            let key = format!("key-{number}");
            let number = 1_000_000 + number;
            rig.request(CONNECTION, vec![publish(topic, 0, number..number + 1, key.as_bytes())]).expect("no crash");
        }
    }
}

/// Acks a connection's deliveries until none are left. Returns their numbers in order.
fn consume(rig: &mut Rig, connection: ConnectionId) -> Vec<u64> {
    let mut numbers = Vec::new();
    loop {
        let mine: Vec<_> = rig.take_deliveries();
        if mine.is_empty() {
            return numbers;
        }
        numbers.extend(mine.iter().map(number_of));
        let settles: Vec<Request> = mine.iter().map(|one| settle(1, one, SettleKind::Ack)).collect();
        rig.request(connection, settles).expect("no crash");
    }
}

fn status(rig: &mut Rig, seq: u64) -> &'static str {
    trace_of(rig, "orders", seq).standing[0].standing.as_ref()
}

fn depth(rig: &mut Rig) -> (u64, u64) {
    let query = Query::Stats { topic: Some("orders".to_owned()) };
    let Ok(QueryResponse::Stats(view)) = rig.query(query).expect("no crash").result else { panic!("stats") };
    let group = &view.topics[0].groups[0];
    assert_eq!(group.produced, group.delivered + group.dropped + group.dlq + group.depth, "P9");
    (group.delivered, group.depth)
}

fn hot_key(count: u64, options: RigOptions, checkpoint: bool) {
    let disk = MemoryDisk::new();
    let mut rig = Rig::start(&disk, options).expect("a fresh disk");
    rig.connect(CONNECTION);
    let topic = rig.declare("orders", 1).expect("no crash");
    // An idle member holds the first hot message.
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 1)]).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 8, 1..2, b"hot")]).expect("no crash");
    let first = rig.take_deliveries();
    assert_eq!(first.len(), 1);
    publish_all(&mut rig, topic, count);
    rig.connect(OTHER);
    rig.request(OTHER, vec![subscribe(topic, "billing", 1, 71, 256)]).expect("no crash");
    let others = consume(&mut rig, OTHER);
    assert!(others.iter().copied().eq(1_000_001..1_000_001 + count), "all others, in their order: {}", others.len());
    assert_eq!(depth(&mut rig), (count, count + 1), "P9");
    let packed = |rig: &Rig| rig.node.shard().state().groups.values().next().expect("a group").partitions[0].packed();
    assert_eq!(packed(&rig), count - 1023, "1,023 of them are entries behind the first, the rest is packed");
    // The last 50 hot messages precede the last 50 others.
    for (seq, expected) in [(1, "running"), (2, "pending"), (2 * count - 50, "pending"), (2 * count, "done")] {
        assert_eq!(status(&mut rig, seq), expected, "message {seq}");
    }
    if checkpoint {
        rig.node.handle_checkpoint_request(rig.now);
        rig.pump().expect("no crash");
    }
    let mut rig = Rig::start(&disk, RigOptions { now: rig.now, ..options }).expect("it recovers");
    assert_eq!((rig.from_checkpoint, packed(&rig)), (checkpoint, count - 1023));
    assert_eq!(depth(&mut rig), (count, count + 1), "P9");
    // The first message's lease ends with its session, and it is redelivered first.
    rig.advance(40_000).expect("no crash");
    rig.connect(OTHER);
    rig.request(OTHER, vec![subscribe(topic, "billing", 1, 72, 256)]).expect("no crash");
    let hot = consume(&mut rig, OTHER);
    assert_eq!(hot.len() as u64, count + 1);
    assert!(hot[0] == 1 && hot[1..].iter().copied().eq(1..=count), "P8: exact to the end");
    assert_eq!((depth(&mut rig), packed(&rig)), ((2 * count + 1, 0), 0));
    rig.node.shard().check();
}

#[test]
#[ignore = "slow"]
fn p8_hot_key_blocks_no_others_after_crash() {
    hot_key(3000, RigOptions::default(), false);
}

#[test]
#[ignore = "slow"]
fn p8_hot_key_blocks_no_others_after_checkpoint() {
    hot_key(2500, RigOptions { recent_bytes: 0, ..RigOptions::default() }, true);
}
