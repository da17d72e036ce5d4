//! Goal: connections on any node stay within their memory and descriptors, get an error instead of a silent close, and
//! receive no delivery that waited in a paused follower. Method: clients that speak raw frames, so that none reconnects.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use mortarmq_types::{Partition, ProducerId, ProducerSeq};
use mortarmq_wire::ops::{Connect, Declare, Ping, Publish, PublishOptions, StartPolicy, Subscribe};
use mortarmq_wire::{ErrorCode, Op, Outcome, RecordBody, ServerFrame, write_body};

use super::{Cluster, LONG, others};
use crate::support::{Broker, wait_for};

/// A connection on which the topic `orders` has the handle 1.
struct Wire(TcpStream);

/// A frame from the broker.
#[derive(Debug, PartialEq, Eq)]
enum Frame {
    Ok(Op),
    Error(ErrorCode, Outcome),
    Message { value_bytes: usize },
    Closed,
}

const OVER_LIMIT: Frame = Frame::Error(ErrorCode::QuotaExceeded, Outcome::Refused);

impl Wire {
    /// Connects, or returns the frame with which the node refuses.
    fn try_open(node: &Broker) -> Result<Self, Frame> {
        let mut wire = Self(TcpStream::connect(&node.client_addr).expect("the node listens"));
        wire.0.set_read_timeout(Some(LONG)).expect("not zero");
        wire.send(|out| {
            Connect { token: b"", client_name: b"test", wants_job_ids: false }.encode(out).expect("it fits")
        });
        match wire.next() {
            Frame::Ok(Op::Connect) => {}
            refusal => return Err(refusal),
        }

        wire.declare();
        Ok(wire)
    }

    /// Declares the topic, and asserts that no message arrives first.
    fn declare(&mut self) {
        let declare = Declare { topic: "orders", partition_count: 0, delete: false, options: b"" };
        self.request(Op::Declare, |out| declare.encode(out).expect("it fits"));
    }

    /// Repeats a request while the cluster has no leader, because a busy machine can cause an election at any time.
    fn request(&mut self, op: Op, encode: impl Fn(&mut BytesMut)) {
        let frame = wait_for(LONG, || {
            self.send(&encode);
            match self.next() {
                Frame::Error(ErrorCode::QuorumLost | ErrorCode::ReadOnlyDegraded | ErrorCode::Backpressure, _) => None,
                frame => Some(frame),
            }
        });
        assert_eq!(frame, Frame::Ok(op));
    }

    fn open(node: &Broker) -> Self {
        Self::try_open(node).expect("the node has a free slot")
    }

    fn send(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        let mut out = BytesMut::new();
        encode(&mut out);
        self.0.write_all(&out).expect("the connection is open");
    }

    fn subscribe(&mut self, group: &str, credit_count: u16) {
        let subscribe = Subscribe {
            group,
            topic_id: 1,
            start: StartPolicy::Latest,
            credit_count,
            credit_bytes: 1 << 30,
            is_shared: true,
            options: br#"{"session_ms":600000}"#,
        };
        self.request(Op::Subscribe, |out| subscribe.encode(out).expect("it fits"));
    }

    fn join(node: &Broker, group: &str) -> Self {
        let mut wire = Self::open(node);
        wire.subscribe(group, 1);
        wire
    }

    fn publish(&mut self, value_bytes: usize) {
        static PUBLISHED: AtomicU64 = AtomicU64::new(0);
        let key = PUBLISHED.fetch_add(1, Ordering::Relaxed).to_be_bytes();

        let mut body = BytesMut::new();
        write_body(&mut body, b"", None, &vec![7; value_bytes]).expect("within the limits");
        let publish = Publish {
            topic_id: 1,
            partition: Partition::ANY,
            producer_id: ProducerId::ZERO,
            producer_seq: ProducerSeq::ZERO,
            body: RecordBody::parse(&body, false).expect("just written").0,
            options: PublishOptions { idempotency_key: Some(&key), ..PublishOptions::default() },
        };
        self.request(Op::Publish, |out| publish.encode(out).expect("it fits"));
    }

    fn next(&mut self) -> Frame {
        let mut length = [0; 4];
        if self.0.read_exact(&mut length).is_err() {
            return Frame::Closed;
        }
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut frame).expect("a whole frame");
        match ServerFrame::decode(frame[0], &frame[1..]).expect("a valid frame") {
            ServerFrame::Ok(answer) => Frame::Ok(answer.request_op),
            ServerFrame::Error(error) => Frame::Error(error.known_code().expect("a known code"), error.outcome),
            ServerFrame::Message(message) => Frame::Message { value_bytes: message.body.value().len() },
            ServerFrame::Notice(notice) => panic!("unexpected {notice:?}"),
        }
    }
}

#[test]
#[ignore = "slow, and needs Linux"]
fn rule_9_an_idle_node_returns_the_memory_of_a_burst() {
    // Together less than the limits at which publishes are refused.
    const COUNT: usize = 60;
    const VALUE_BYTES: usize = 1_000_000;
    let folder = tempfile::tempdir().expect("a folder");
    let node = Broker::start(&folder.path().join("data"));
    let mut producers: Vec<Wire> = (0..COUNT).map(|_| Wire::open(&node)).collect();
    let before = node.memory_bytes("VmRSS");
    std::thread::scope(|scope| {
        for producer in &mut producers {
            scope.spawn(|| producer.publish(VALUE_BYTES));
        }
    });
    wait_for(LONG, || (node.memory_bytes("VmRSS") < before + COUNT * VALUE_BYTES * 3 / 4).then_some(()));
}

#[test]
#[ignore = "slow, and needs Linux"]
fn rule_9_idle_consumers_keep_no_buffer_of_a_large_message() {
    const COUNT: usize = 150;
    const VALUE_BYTES: usize = 400_000;
    let folder = tempfile::tempdir().expect("a folder");
    let node = Broker::start(&folder.path().join("data"));
    let mut consumers: Vec<Wire> = (0..COUNT).map(|number| Wire::join(&node, &format!("g{number}"))).collect();
    let before = node.memory_bytes("VmRSS");
    Wire::open(&node).publish(VALUE_BYTES);
    for consumer in &mut consumers {
        assert_eq!(consumer.next(), Frame::Message { value_bytes: VALUE_BYTES });
    }
    wait_for(LONG, || {
        for consumer in &mut consumers {
            consumer.send(|out| Ping.encode(out));
            assert_eq!(consumer.next(), Frame::Ok(Op::Ping));
        }
        (node.memory_bytes("VmRSS") < before + COUNT * VALUE_BYTES / 2).then_some(())
    });
}

#[test]
#[ignore = "slow, and needs Linux"]
fn rule_9_stalled_reader_blocks_nobody() {
    const COUNT: usize = 100;
    const VALUE_BYTES: usize = 500_000;
    const GROUPS: usize = 8;
    let cluster = Cluster::serving(3, &[]);
    let [leader, follower, bystander] = cluster.leader_and_followers().map(|node| &cluster.nodes[node]);
    leader.rows(&["topics", "create", "orders", "--set", "lease_ms=600000"]);

    // Both clients have credit for every message, and share the follower's link to the leader.
    let mut stalled = Wire::open(follower);
    for group in 0..GROUPS {
        stalled.subscribe(&format!("stalled-{group}"), 1000);
    }
    let mut reader = Wire::open(follower);
    reader.subscribe("reader", 1000);

    let mut producer = Wire::open(follower);
    for _ in 0..COUNT {
        producer.publish(VALUE_BYTES);
        assert_eq!(reader.next(), Frame::Message { value_bytes: VALUE_BYTES });
    }

    let in_flight = r#"mortarmq_group_in_flight{topic="orders",group="stalled-0"}"#;
    let leased = wait_for(LONG, || cluster.nodes[cluster.leader_and_followers()[0]].metric(in_flight));
    assert!(leased < COUNT as u64 / 4, "the leader went on leasing: {leased}");

    // The third node shows what storing and replicating the messages takes.
    let peaks = [leader, follower, bystander].map(|node| node.memory_bytes("VmHWM") >> 20);
    let unread_mib = (GROUPS * COUNT * VALUE_BYTES) >> 20;
    println!("{unread_mib} MiB unread; peak MiB of the leader, the follower and the third node: {peaks:?}");
    assert!(peaks.iter().all(|peak| *peak < peaks[2] + unread_mib / 4));

    // The others did not have to wait for an eviction, and the deliveries continue beyond what the buffers held.
    for _ in 0..COUNT {
        assert_eq!(stalled.next(), Frame::Message { value_bytes: VALUE_BYTES });
    }
}

#[test]
#[ignore = "slow"]
fn p12_connection_limit_is_per_node() {
    let cluster = Cluster::start_with(&["--max-connections", "100"]);
    let [follower, third] = others(cluster.leader())[..] else { unreachable!("of three nodes two do not lead") };
    let mut consumers: Vec<Wire> = (0..100).map(|_| Wire::open(&cluster.nodes[follower])).collect();
    for consumer in &mut consumers {
        consumer.subscribe("billing", 1);
    }

    assert_eq!(Wire::try_open(&cluster.nodes[follower]).err(), Some(OVER_LIMIT));
    Wire::join(&cluster.nodes[third], "billing");
}

#[test]
#[ignore = "slow"]
fn rule_9_consumers_leave_storage_its_descriptors() {
    let mut cluster = Cluster::new(3, &["--listen-http", "off"]);
    for node in &mut cluster.nodes {
        node.set_prelude("ulimit -n 900");
    }
    cluster.start_all();

    let leader = &cluster.nodes[cluster.leader()];
    leader.rows(&["topics", "create", "wide", "--partitions", "128"]);
    let (follower, mut consumers) = (&cluster.nodes[others(cluster.leader())[0]], Vec::new());
    let refusal = loop {
        match Wire::try_open(follower) {
            Ok(consumer) => consumers.push(consumer),
            Err(refusal) => break refusal,
        }
    };
    assert_eq!(refusal, OVER_LIMIT);
    for consumer in &mut consumers {
        consumer.subscribe("billing", 1);
    }
    leader.rows(&["pub", "wide", "--count", "256", "--size", "8"]);
    // The checkpoint of a graceful stop opens the files of every partition.
    let follower = others(cluster.leader())[0];
    assert_eq!(cluster.nodes[follower].stop(), Some(0), "{}", cluster.nodes[follower].log_since_start());
}

#[test]
#[ignore = "slow"]
fn rule_7_a_paused_follower_withholds_a_delivery_whose_lease_has_ended() {
    let cluster = Cluster::start();
    let leader = cluster.leader();
    let (follower, leader) = (&cluster.nodes[others(leader)[0]], &cluster.nodes[leader]);
    leader.rows(&["topics", "create", "orders", "--set", "lease_ms=1000", "--set", "retry_backoff_base_ms=0"]);
    let mut first = Wire::join(follower, "billing");
    follower.pause();
    Wire::open(leader).publish(5);
    let mut second = Wire::join(leader, "billing");
    assert_eq!(second.next(), Frame::Message { value_bytes: 5 }, "the first lease has expired");

    // Otherwise the second lease could expire too, and the first consumer would rightly get a new one.
    leader.rows(&["groups", "pause", "orders/billing"]);
    follower.resume();

    // This request goes to the leader, so its response follows the delivery on the link.
    first.declare();
}
