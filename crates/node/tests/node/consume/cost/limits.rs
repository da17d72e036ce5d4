//! Goal: a paused or limited group costs nothing while it is blocked, and then serves its consumers at once and in turn.

use mortarmq_node::{AdminOperation, ErrorCode, Failure, QueryResponse, Request};
use mortarmq_shard::SettleKind;
use serde_json::{Value, json};

use super::{Group, Waiting};
use crate::support::{CONNECTION, Rig, RigOptions, publish, reasons_of, settle, subscribe, waits_of};

const ALL: [Waiting; 6] = [
    Waiting::Push,
    Waiting::Pull,
    Waiting::ExclusivePush,
    Waiting::ExclusivePull,
    Waiting::Receive,
    Waiting::PinnedReceive,
];

impl Group {
    /// A group of four partitions that inherits these settings.
    fn limited(settings: Value) -> Self {
        let mut group = Self::new(4, RigOptions::DEFAULT);
        group.set(settings).expect("valid settings");
        group
    }

    fn set(&mut self, settings: Value) -> Result<QueryResponse, Failure> {
        let settings = serde_json::from_value(settings).expect("an object");
        self.rig.admin(AdminOperation::ChangeTopic { topic: "orders".to_owned(), settings }).expect("no crash").result
    }

    fn set_paused(&mut self, is_paused: bool) {
        self.rig.admin(set_paused(is_paused)).expect("no crash").result.expect("the group exists");
    }

    fn pause_for(&mut self, duration_ms: u64) {
        let pause = AdminOperation::PauseFor { topic: "orders".to_owned(), group: "billing".to_owned(), duration_ms };
        self.rig.admin(pause).expect("no crash").result.expect("the group exists");
    }

    fn restarted(self, options: RigOptions) -> Self {
        let disk = self.rig.disk.clone();
        drop(self.rig);
        Self { rig: Rig::start(&disk, options).expect("no crash"), ..self }
    }

    fn fill(&mut self) {
        self.request(publish(self.topic, 0, 0..100, b""));
    }

    #[track_caller]
    fn assert_idle_for(&mut self, ms: u64) {
        let before = self.rig.journal_bytes;
        let end = self.rig.now.monotonic.after_ms(ms);
        assert!(self.rig.node.next_wake().is_none_or(|wake| wake > end));

        self.rig.advance(ms).expect("no crash");
        assert_eq!((self.rig.journal_bytes, self.numbers()), (before, Vec::new()));
    }

    /// Acks the one message that has been pushed, and returns its consumer.
    fn ack_pushed(&mut self) -> u16 {
        let (_, subscription, delivery) = self.rig.deliveries.pop().expect("a delivery");
        assert!(self.rig.deliveries.is_empty());

        self.request(settle(subscription, &delivery, SettleKind::Ack));
        subscription
    }
}

fn set_paused(is_paused: bool) -> AdminOperation {
    AdminOperation::SetPaused { topic: "orders".to_owned(), group: "billing".to_owned(), is_paused }
}

#[test]
fn resume_wakes_every_consumer() {
    for waiting in ALL {
        let mut group = Group::new(4, RigOptions::DEFAULT);
        group.add(waiting, 4);
        group.set_paused(true);

        let before = group.commands();
        group.fill();
        assert_eq!(group.commands() - before, 100, "{waiting:?}");
        group.assert_idle_for(3000);
        assert_eq!(reasons_of(&mut group.rig), ["paused"]);

        group.set_paused(false);
        assert_eq!(group.numbers().len(), 4, "{waiting:?}");
    }
}

#[test]
fn pause_with_a_duration_ends_on_time() {
    for waiting in ALL {
        let mut group = Group::new(4, RigOptions::DEFAULT);
        group.add(waiting, 4);
        [700, 100].into_iter().for_each(|duration_ms| group.pause_for(duration_ms));
        group.fill();

        let wait = waits_of(&mut group.rig).remove(0);
        assert_eq!((&*wait.reason, wait.due_in_ms), ("paused", Some(700)), "{waiting:?}");
        group.assert_idle_for(699);
        group.rig.advance(1).expect("no crash");
        assert_eq!(group.numbers().len(), 4, "{waiting:?}");
        assert!(!group.stored().is_limited(), "the group is back on the fast path");
    }
}

#[test]
fn pause_with_a_duration_outlasts_a_restart_and_never_ends_one_without() {
    let mut group = Group::new(4, RigOptions::DEFAULT);
    group.add(Waiting::Receive, 1);
    group.pause_for(900);
    group.fill();
    group.rig.node.handle_checkpoint_request(group.rig.now);
    group.rig.pump().expect("no crash");

    let mut group = group.restarted(RigOptions::DEFAULT);
    group.add(Waiting::Receive, 1);
    group.assert_idle_for(800);

    group.set_paused(true);
    group.pause_for(1);
    group.assert_idle_for(500);
    group.set_paused(false);
    assert_eq!(group.numbers().len(), 1);
}

#[test]
fn rate_wakes_on_time() {
    for waiting in ALL {
        let mut group = Group::limited(json!({"rate_limit": 1, "rate_interval_ms": 700}));
        group.add(waiting, 4);
        group.fill();

        for _ in 0..3 {
            assert_eq!(group.numbers().len(), 1, "{waiting:?}");
            let wait = waits_of(&mut group.rig).remove(0);
            assert_eq!((&*wait.reason, wait.limit, wait.due_in_ms), ("rate_limit", Some(1), Some(700)));

            group.assert_idle_for(699);
            assert_eq!(group.rig.node.next_wake(), Some(group.rig.now.monotonic.after_ms(1)));
            group.rig.advance(1).expect("no crash");
        }
    }
}

#[test]
fn raised_limit_wakes_consumers() {
    for limit in ["rate_limit", "max_leases"] {
        for waiting in ALL {
            let mut group = Group::limited(json!({limit: 1}));
            group.add(waiting, 4);
            group.fill();
            assert_eq!(group.numbers().len(), 1, "{limit} {waiting:?}");
            group.assert_idle_for(900);
            assert_eq!(reasons_of(&mut group.rig), [limit]);

            group.set(json!({limit: 3})).expect("valid settings");
            assert_eq!(group.numbers().len(), 2, "{limit} {waiting:?}");
        }
    }
}

#[test]
fn freed_lease_goes_to_next_member() {
    for waiting in [Waiting::Push, Waiting::ExclusivePush] {
        let mut group = Group::limited(json!({"max_leases": 1}));
        group.add(waiting, 4);
        group.fill();

        let before = group.commands();
        let served: Vec<u16> = (0..8).map(|_| group.ack_pushed()).collect();
        assert_eq!(served, [1, 2, 3, 4, 1, 2, 3, 4], "{waiting:?}");
        assert_eq!(group.commands() - before, 16, "an ack and a deliver for each message");
    }
}

#[test]
fn members_and_receives_take_turns() {
    let mut group = Group::limited(json!({"rate_limit": 1, "rate_interval_ms": 100}));
    group.add(Waiting::Push, 2);
    group.add(Waiting::Receive, 1);
    group.add(Waiting::PinnedReceive, 1);
    group.add(Waiting::Receive, 4);
    group.fill();

    let mut served = Vec::new();
    for _ in 0..8 {
        served.push(match group.rig.calls.pop_first() {
            Some((receive, _)) => receive,
            None => group.ack_pushed().into(),
        });
        group.rig.advance(100).expect("no crash");
    }
    assert_eq!(served, [3, 1, 4, 2, 5, 1, 6, 2]);
}

#[test]
fn redelivery_counts_toward_rate() {
    // A second release would otherwise wait for a backoff.
    let mut group = Group::limited(json!({"rate_limit": 2, "retry_backoff_base_ms": 0}));
    group.add(Waiting::Push, 1);
    group.request(publish(group.topic, 0, 0..1, b""));

    for _ in 0..2 {
        let delivery = group.deliveries().remove(0);
        group.request(settle(1, &delivery, SettleKind::Release));
    }
    group.assert_idle_for(999);
}

#[test]
fn rate_outlasts_reboot_and_clock_jump() {
    let mut group = Group::limited(json!({"rate_limit": 1}));
    group.fill();
    group.add(Waiting::Receive, 1);
    assert_eq!(group.numbers().len(), 1);

    let mut options = RigOptions { boot: 2, ..RigOptions::DEFAULT };
    options.now.wall = options.now.wall.after_ms(86_400_000);
    let mut group = group.restarted(options);

    group.add(Waiting::Receive, 1);
    group.assert_idle_for(900);
    group.rig.advance(100).expect("no crash");
    assert_eq!(group.numbers().len(), 1);
}

#[test]
fn group_does_not_expire_during_a_pause_with_a_duration() {
    let mut group = Group::limited(json!({"expire_idle_ms": 8000}));
    group.add(Waiting::Receive, 1);
    group.pause_for(200_000);

    for (ms, groups) in [(207_000, 1), (3000, 0)] {
        group.rig.advance(ms).expect("no crash");
        assert_eq!(group.rig.node.shard().state().topics[&group.topic].groups.len(), groups);
    }
}

#[test]
fn paused_group_does_not_expire() {
    let mut group = Group::limited(json!({"expire_idle_ms": 8000}));
    group.add(Waiting::Receive, 1);
    group.set_paused(true);

    let before = group.commands();
    group.add(Waiting::Receive, 1);
    group.rig.advance(20_000).expect("no crash");
    assert_eq!(group.commands(), before, "a poll needs no command to keep the group");

    group.set_paused(false);
    group.rig.advance(7999).expect("no crash");
    assert!(group.rig.expired.is_empty());
    group.rig.advance(1).expect("no crash");
    assert_eq!(group.rig.expired.len(), 1);
}

#[test]
fn limits_need_apply_version_3() {
    let options = RigOptions { apply_version_max: 2, ..RigOptions::DEFAULT };
    let mut group = Group::new(4, options);
    group.add(Waiting::Push, 1);
    let before = group.commands();

    let limit = json!({"max_leases": 1});
    let mut join = subscribe(group.topic, "other", 2, 2, 1);
    if let Request::Subscribe(subscribe) = &mut join {
        subscribe.options = limit.to_string();
    }
    let declare = Request::Declare { name: "other".to_owned(), partitions: 1, options: limit.to_string() };
    for reply in group.rig.request(CONNECTION, vec![join, declare]).expect("no crash") {
        assert_eq!(reply.result.expect_err("too early").code, ErrorCode::UpgradeRequired);
    }

    let values = serde_json::from_value(limit.clone()).expect("an object");
    for operation in [set_paused(true), AdminOperation::ChangeDefaults { values }] {
        let reply = group.rig.admin(operation).expect("no crash");
        assert_eq!(reply.result.expect_err("too early").code, ErrorCode::UpgradeRequired);
    }
    assert_eq!(group.set(limit.clone()).expect_err("too early").code, ErrorCode::UpgradeRequired);
    assert_eq!(group.commands(), before, "an older node could not decode such a command");

    let mut group = group.restarted(RigOptions::DEFAULT);
    group.set(limit).expect("the node is upgraded");
    assert!(group.stored().is_limited(), "an older group inherits the new setting");
}
