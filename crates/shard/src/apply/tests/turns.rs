//! Examples of requeued retries and of batches by key.

use super::*;
use crate::command::LeaseStyle::{self, Plain, Visibility};
use crate::command::{ChangeGroup, Take};
use crate::defaults::Defaults;

const NACK: SettleKind = SettleKind::ExtendFor { lease_ms: 0 };

/// A group with key order, and without backoff or an attempt limit.
struct Queue {
    bench: Bench,
    style: LeaseStyle,
    lease_ms: Option<u32>,
    last_seq: u64,
    last_holder: u64,
}

impl Queue {
    fn new(version: u32, style: LeaseStyle, keys: &str) -> Self {
        let mut bench = Bench::ready();
        bench.run(&[Command::SetDefaults(Box::new(Defaults::BUILD)), Command::RaiseApplyVersion { version }]);

        let mut queue = Self { bench, style, lease_ms: None, last_seq: 0, last_holder: 1000 };
        queue.set(Setting::MaxAttempts, 0);
        queue.set(Setting::RetryBackoffBaseMs, 0);
        queue.send(keys);
        queue
    }

    fn set(&mut self, setting: Setting, value: u64) {
        let settings = SettingsPatch::of(vec![(setting, value)]);
        self.bench.run(&[Command::ChangeGroup(ChangeGroup { group: GROUP, settings })]);
    }

    /// Publishes one message for each letter, which is its key.
    fn send(&mut self, keys: &str) {
        for key in keys.bytes() {
            self.last_seq += 1;
            self.bench.publish(self.last_seq..self.last_seq.saturating_add(1), &[key], b"value");
        }
    }

    /// Takes messages, optionally settles them, and returns their sequences.
    fn take(&mut self, max_messages: u32, settle: Option<&SettleKind>) -> Vec<u64> {
        self.last_holder += 1;
        let grant = Grant::Take(Take { style: self.style, lease_ms: self.lease_ms, ..Take::default() });
        let take = Deliver { group: GROUP, member: MemberId::new(self.last_holder), grant, max_messages, range: None };

        let mut seqs = Vec::new();
        for lease in delivered(self.bench.run(&[Command::Deliver(take)])).into_iter().flat_map(|it| it.leases) {
            seqs.push(lease.seq.get());
            if let Some(kind) = settle {
                self.bench.settle(lease.seq.get(), lease.delivery_id, kind.clone());
            }
        }
        seqs
    }

    fn one_by_one(&mut self, takes: usize, settle: &SettleKind) -> Vec<u64> {
        (0..takes).flat_map(|_| self.take(1, Some(settle))).collect()
    }
}

#[test]
fn only_sqs_batches_by_key() {
    for (version, style, expected) in [(3, Visibility, [1, 3, 2]), (3, Plain, [1, 2, 3]), (2, Visibility, [1, 2, 3])] {
        assert_eq!(Queue::new(version, style, "abac").take(3, None), expected, "{style:?} at version {version}");
    }
}

#[test]
fn ten_receives_get_one_key_each() {
    let mut queue = Queue::new(3, Visibility, &"abcdefghij".repeat(120));
    for first in 1..=10 {
        assert_eq!(queue.take(10, None), (first..=100).step_by(10).collect::<Vec<u64>>());
    }
    assert_eq!(queue.bench.shard.state().groups[&GROUP].partitions[0].passed_over(), 1009, "the lookahead is bounded");
}

#[test]
fn p8_failing_keys_take_turns() {
    for (version, style, max_attempts, expected) in [
        (3, Visibility, 0, [1, 3, 4, 1, 3, 4, 1, 3, 4, 1]),
        (3, Plain, 0, [1, 1, 3, 3, 4, 4, 1, 3, 4, 1]),
        (3, Plain, 100, [1, 1, 1, 1, 1, 3, 3, 3, 3, 3]),
        (2, Visibility, 0, [1; 10]),
    ] {
        for lease_ms in [None, Some(0)] {
            let mut queue = Queue { lease_ms, ..Queue::new(version, style, "aabc") };
            queue.set(Setting::MaxAttempts, max_attempts);
            assert_eq!(queue.one_by_one(10, &NACK), expected, "{style:?} at version {version}, lease {lease_ms:?}");
        }
    }
}

#[test]
fn repeated_releases_take_turns() {
    assert_eq!(Queue::new(3, Plain, "ab").one_by_one(6, &SettleKind::Release), [1, 1, 2, 2, 1, 2]);
}

#[test]
fn retry_precedes_later_messages() {
    let mut queue = Queue::new(3, Visibility, "ab");
    queue.take(1, Some(&NACK));
    queue.send("c");
    assert_eq!(queue.take(3, None), [2, 1, 3]);
}

#[test]
#[ignore = "slow"]
fn retry_waits_for_at_most_1000_acks() {
    let mut queue = Queue::new(3, Visibility, &"a".repeat(1010));
    queue.set(Setting::Order, 0);
    assert_eq!(queue.take(1, Some(&SettleKind::Ack)), [1]);
    assert_eq!(queue.take(1, Some(&NACK)), [2]);
    queue.take(999, Some(&SettleKind::Ack));
    assert_eq!(queue.one_by_one(3, &SettleKind::Ack), [1002, 2, 1003]);
}

#[test]
fn rule_9_retries_rotate_at_the_entry_limit() {
    let mut queue = Queue::new(3, Visibility, "abcdef");
    queue.set(Setting::MaxPassedOver, 3);
    assert_eq!(queue.one_by_one(7, &NACK), [1, 2, 3, 1, 2, 3, 1]);
}

#[test]
fn lookahead_respects_max_acked_ahead() {
    let mut queue = Queue::new(3, Visibility, &format!("a{}", "b".repeat(100)));
    queue.set(Setting::MaxAckedAhead, 10);
    assert_eq!(queue.take(1, None), [1]);

    let acked = queue.one_by_one(100, &SettleKind::Ack).len();
    assert!((10..=20).contains(&acked), "{acked}");
}
