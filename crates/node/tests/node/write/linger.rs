//! Group commit linger: a batch waits for connections that are expected to publish again, but only while the driver also waits.

use mortarmq_node::Request;
use mortarmq_shard::SettleKind;
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{ConnectionId, TopicIncarnation};
use std::ops::Range;

use crate::support::{Rig, RigOptions, publish, settle, subscribe};

const CONSUMER: ConnectionId = ConnectionId::new(1000);

/// A node, and publishers with a connection each.
struct Publishers {
    rig: Rig,
    topic: TopicIncarnation,
    /// Each publisher's next sequence number.
    numbers: Vec<u64>,
}

impl Publishers {
    /// Publishers that have always published again after a response, and have just received one.
    fn eager(publishers: usize) -> Self {
        let mut crowd = Self::new(publishers);
        for _ in 0..20 {
            crowd.round(0..publishers);
        }
        crowd.rig.node.handle_linger(true);
        crowd
    }

    fn new(publishers: usize) -> Self {
        let mut rig = Rig::start(&MemoryDisk::new(), RigOptions::default()).expect("a fresh disk");
        for publisher in 0..publishers {
            rig.connect(connection(publisher));
        }
        let topic = rig.declare("orders", 1).expect("no crash");
        Self { rig, topic, numbers: vec![0; publishers] }
    }

    /// The given publishers publish together, and one batch confirms them all.
    fn round(&mut self, publishers: Range<usize>) {
        self.rig.node.handle_linger(false);
        let count = publishers.len();
        for publisher in publishers {
            let (now, request) = (self.rig.now, self.next(publisher));
            self.rig.node.handle_requests(now, connection(publisher), vec![request]);
        }
        self.rig.pump().expect("no crash");
        assert_eq!(self.replies(), count);
    }

    fn next(&mut self, publisher: usize) -> Request {
        let number = self.numbers[publisher];
        self.numbers[publisher] += 1;
        publish(self.topic, publisher as u64 + 1, number..number + 1, b"")
    }

    /// Publishes from one publisher, executes all outputs and returns the number of responses.
    fn publish(&mut self, publisher: usize) -> usize {
        let request = self.next(publisher);
        self.request(connection(publisher), request)
    }

    fn request(&mut self, connection: ConnectionId, request: Request) -> usize {
        let replies = self.rig.request(connection, vec![request]).expect("no crash").len();
        replies + self.replies()
    }

    fn replies(&mut self) -> usize {
        std::mem::take(&mut self.rig.replies).values().map(Vec::len).sum()
    }
}

fn connection(publisher: usize) -> ConnectionId {
    ConnectionId::new(publisher as u64 + 1)
}

#[test]
fn batch_closes_when_producers_return() {
    let mut crowd = Publishers::eager(10);
    assert_eq!(crowd.rig.node.awaited_producers(), 10);
    assert_eq!((0..9).map(|publisher| crowd.publish(publisher)).sum::<usize>(), 0);
    assert_eq!(crowd.rig.node.awaited_producers(), 1);
    assert_eq!(crowd.publish(9), 10, "all in one batch");
    assert_eq!(crowd.rig.node.awaited_producers(), 10);
}

#[test]
fn one_shot_producer_is_not_awaited() {
    let mut crowd = Publishers::new(30);
    for _ in 0..20 {
        // Ten publishers return immediately, and the others take turns.
        crowd.round(0..15);
        crowd.round(0..10);
        crowd.round(0..10);
        crowd.round(0..10);
    }
    let expected = crowd.rig.node.awaited_producers();
    assert!((8..=10).contains(&expected), "{expected}");
    let mut crowd = Publishers::new(30);
    for first in (0..30).cycle().step_by(10).take(30) {
        crowd.round(first..first + 10);
    }
    assert_eq!(crowd.rig.node.awaited_producers(), 0);
}

#[test]
fn large_batch_does_not_linger() {
    let mut crowd = Publishers::eager(10);
    assert_eq!(crowd.publish(0), 0, "it waits for the others");
    let request = publish(crowd.topic, 100, 1..41, &[7; 4096]);
    assert_eq!(crowd.request(connection(1), request), 41);
}

#[test]
fn closed_connection_is_not_awaited() {
    let mut crowd = Publishers::eager(2);
    assert_eq!(crowd.publish(0), 0, "it waits for the other");
    let now = crowd.rig.now;
    crowd.rig.node.handle_disconnected(now, connection(1));
    crowd.rig.pump().expect("no crash");
    assert_eq!(crowd.replies(), 1);
}

#[test]
fn driver_ends_linger() {
    let mut crowd = Publishers::eager(10);
    assert_eq!(crowd.publish(0), 0);
    crowd.rig.node.handle_linger(false);
    crowd.rig.pump().expect("no crash");
    assert_eq!(crowd.replies(), 1);
    assert_eq!(crowd.publish(1), 1);
}

#[test]
fn single_producer_does_not_linger() {
    let mut crowd = Publishers::eager(1);
    for _ in 0..10 {
        assert_eq!(crowd.publish(0), 1);
    }
}

#[test]
fn new_credit_ends_linger() {
    let mut crowd = Publishers::eager(10);
    crowd.rig.node.handle_linger(false);
    crowd.rig.connect(CONSUMER);
    crowd.request(CONSUMER, subscribe(crowd.topic, "billing", 1, 70, 4));
    assert_eq!(crowd.rig.take_deliveries().len(), 4);
    crowd.round(0..10);
    crowd.rig.node.handle_linger(true);
    assert_eq!(crowd.publish(0), 0, "it waits for nine more");
    let more = Request::Credit { subscription: 1, add: true, messages: 3, bytes: 0 };
    assert_eq!(crowd.request(CONSUMER, more), 2, "and takes the publish along");
    assert_eq!(crowd.rig.take_deliveries().len(), 3);
}

#[test]
fn settle_of_waiting_consumer_ends_linger() {
    let mut crowd = Publishers::eager(10);
    crowd.rig.node.handle_linger(false);
    crowd.rig.connect(CONSUMER);
    crowd.request(CONSUMER, subscribe(crowd.topic, "billing", 1, 70, 4));
    let first = crowd.rig.take_deliveries();
    crowd.round(0..10);
    crowd.rig.node.handle_linger(true);
    assert_eq!(crowd.publish(0), 0, "it waits for nine more");
    assert_eq!(crowd.request(CONSUMER, settle(1, &first[0], SettleKind::Ack)), 2);
    assert_eq!(crowd.rig.take_deliveries().len(), 1);
}

#[test]
#[ignore = "slow"]
fn only_caught_up_acks_linger() {
    for kind in [SettleKind::Ack, SettleKind::Release] {
        let mut crowd = Publishers::eager(10);
        crowd.rig.node.handle_linger(false);
        crowd.rig.connect(CONSUMER);
        crowd.request(CONSUMER, subscribe(crowd.topic, "billing", 1, 70, 1000));
        let first = crowd.rig.take_deliveries();
        assert_eq!(first.len(), 190, "it has all there is; a publish with number 0 is refused");
        // No one published during the join, so the node must relearn which publishers return.
        (0..20).for_each(|_| crowd.round(0..10));
        crowd.rig.take_deliveries();
        crowd.rig.node.handle_linger(true);
        assert_eq!(crowd.publish(0), 0, "it waits for nine more");
        let is_ack = kind == SettleKind::Ack;
        let responses = crowd.request(CONSUMER, settle(1, &first[0], kind));
        assert_eq!(responses, if is_ack { 0 } else { 2 });
        if is_ack {
            assert_eq!(crowd.rig.node.awaited_producers(), 9);
            assert_eq!((1..10).map(|publisher| crowd.publish(publisher)).sum::<usize>(), 11, "all in one batch");
            assert_eq!(crowd.rig.take_deliveries().len(), 10);
        }
    }
}

#[test]
fn full_batch_does_not_linger() {
    let mut crowd = Publishers::eager(10);
    let (topic, key) = (crowd.topic, [7; 1024]);
    assert_eq!(crowd.publish(0), 0, "it waits for nine more");
    crowd.rig.connect(NEW_PUBLISHER);
    let full = [0..2000, 2000..5000].map(|numbers| publish(topic, 90, numbers, &key));
    let replies = crowd.rig.request(NEW_PUBLISHER, full.into()).expect("no crash");
    assert_eq!(replies.len(), 5000, "with these it is full");
}

/// A publisher that has never received a response.
const NEW_PUBLISHER: ConnectionId = ConnectionId::new(2000);
