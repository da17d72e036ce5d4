//! Findings name what will not pass by itself, and nothing else.

use mortarmq_admin_api::{Finding, FindingKind};
use mortarmq_node::{Delivery, Query, QueryResponse};
use mortarmq_shard::SettleKind;
use serde_json::json;

use super::Queue;
use crate::support::settle;

/// Also the worker's subscription.
const WINDOW: u16 = 100;

impl Queue {
    fn findings_after(&mut self, seconds: u64) -> Vec<Finding> {
        self.rig.advance(seconds * 1000).unwrap();
        let reply = self.rig.query(Query::Findings { visible: None }).unwrap();
        let Ok(QueryResponse::Findings(view)) = reply.result else { panic!("{reply:?}") };
        view.findings
    }

    fn kinds_after(&mut self, seconds: u64) -> Vec<FindingKind> {
        self.findings_after(seconds).into_iter().map(|finding| finding.kind).collect()
    }

    fn with_worker(messages: u64) -> Self {
        let mut queue = Self::new(json!({"lease_ms": 3_600_000}));
        queue.publish(0..messages, 0);
        queue.join(WINDOW);
        queue
    }

    fn settle(&mut self, delivery: &Delivery, kind: SettleKind) {
        assert_eq!(self.request(settle(WINDOW, delivery, kind)), []);
    }
}

#[test]
fn backlog_needs_a_consumer() {
    let mut queue = Queue::new(json!({}));
    queue.publish(0..3, 0);
    assert_eq!(queue.kinds_after(20), []);
    assert_eq!(queue.kinds_after(20), [FindingKind::NoConsumer]);

    queue.join(1);
    assert_eq!(queue.kinds_after(1), []);
}

#[test]
fn new_leader_gives_workers_time_to_poll() {
    // With retention, a later message marks the age of these, which then outlasts a restart.
    let mut queue = Queue::new(json!({"retention_ms": 3_600_000}));
    queue.publish(0..3, 0);
    queue.rig.advance(600_000).unwrap();
    queue.publish(3..4, 0);
    assert_eq!(queue.kinds_after(60), [FindingKind::NoConsumer]);

    queue.restart();
    assert_eq!(queue.kinds_after(20), []);
    assert_eq!(queue.kinds_after(20), [FindingKind::NoConsumer]);
}

#[test]
fn working_limits_raise_nothing() {
    let delay_queue = json!({"ttl_ms": 3_600_000, "dead_letter_exchange": "", "max_ready": 3, "overflow": "reject"});
    let mut queue = Queue::new(delay_queue);
    queue.publish(0..3, 0);
    assert_eq!(queue.kinds_after(60), []);

    let mut queue = Queue::new(json!({"rate_limit": 1, "rate_interval_ms": 3_600_000}));
    queue.publish(0..3, 0);
    queue.join(WINDOW);
    let delivery = queue.rig.take_deliveries().remove(0);
    queue.settle(&delivery, SettleKind::Ack);
    assert_eq!(queue.kinds_after(60), []);
}

#[test]
fn busy_worker_with_old_leases_raises_nothing() {
    let mut queue = Queue::with_worker(10);
    for delivery in queue.rig.take_deliveries() {
        assert_eq!(queue.kinds_after(15), []);
        queue.settle(&delivery, SettleKind::Ack);
    }
}

#[test]
fn hung_job_is_found_beside_acked_ones() {
    let mut queue = Queue::with_worker(10);
    for delivery in queue.rig.take_deliveries().split_off(1) {
        queue.settle(&delivery, SettleKind::Ack);
        queue.rig.advance(5000).unwrap();
    }

    let [finding] = &queue.findings_after(0)[..] else { panic!("one finding") };
    assert_eq!((finding.kind, finding.sequence), (FindingKind::OldLease, Some(1)));
}

#[test]
fn only_an_ack_shows_that_long_jobs_are_usual() {
    for (kind, expected) in [(SettleKind::Ack, &[][..]), (SettleKind::Release, &[FindingKind::OldLease])] {
        let mut queue = Queue::with_worker(2);
        let first = queue.rig.take_deliveries().remove(0);
        assert_eq!(queue.kinds_after(60), [FindingKind::OldLease]);

        queue.settle(&first, kind);
        assert_eq!(queue.kinds_after(90), expected);
        assert_eq!(queue.kinds_after(60), [FindingKind::OldLease]);
    }
}

#[test]
fn dead_letters_stay_until_they_are_redriven() {
    let mut queue = Queue::with_worker(1);
    let delivery = queue.rig.take_deliveries().remove(0);
    queue.settle(&delivery, SettleKind::DeadLetter { error: String::new() });
    assert_eq!(queue.kinds_after(40), [FindingKind::DeadLetters]);

    queue.begin_redrive(None);
    assert_eq!(queue.kinds_after(1), []);
}
