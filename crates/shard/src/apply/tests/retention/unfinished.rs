//! Tests that no default deletes unfinished work, and that limits which a user sets still do.

use super::*;
use crate::command::{CreateGroup, DropDead, StartPolicy};
use crate::defaults::{DefaultKey, DefaultsPatch};

/// A new topic with a group that has a consumer, and one that has never had any.
fn consumed(settings: &[(Setting, u64)]) -> Bench {
    let mut bench = Bench::without_groups(&[version(3)], settings);
    bench.run(&[join("billing", MEMBER), create_unread()]);
    bench
}

fn create_unread() -> Command {
    let settings = SettingsPatch::default();
    Command::CreateGroup(CreateGroup {
        topic: TOPIC,
        group: "unread".to_owned(),
        settings,
        start: StartPolicy::Earliest,
    })
}

fn settle_next(bench: &mut Bench, count: u32, kind: &SettleKind) {
    for lease in bench.lease(count) {
        assert_eq!(bench.settle(lease.seq.get(), lease.delivery_id, kind.clone()), SettleCode::Done);
    }
}

#[test]
fn p4_default_retention_waits_for_consumer() {
    let mut bench = consumed(&[]);
    bench.store(5, b"a", Times::default());
    settle_next(&mut bench, 2, &SettleKind::Ack);
    let lease = bench.lease(1)[0];
    assert_eq!(bench.trim_at(YEAR_MS), 3);

    bench.settle(3, lease.delivery_id, SettleKind::Release);
    settle_next(&mut bench, 9, &SettleKind::Ack);
    assert_eq!(bench.trim_at(YEAR_MS), 6);
    assert_eq!(bench.counters_by(GROUP).delivered, 5);
    assert_eq!(bench.counters_by(GROUP.next()).dropped, 5);
}

#[test]
fn p4_default_retention_waits_for_the_first_consumer_from_version_6() {
    for (apply_version, first_seq) in [(5, 6), (6, 1)] {
        for groups in [&[][..], &[create_unread()]] {
            let mut bench = Bench::without_groups(&[version(apply_version)], &[]);
            bench.run(groups);
            bench.store(5, b"a", Times::default());
            assert_eq!(bench.trim_at(YEAR_MS), first_seq, "version {apply_version}, {groups:?}");
        }
    }
}

#[test]
fn an_unread_default_holds_nothing_back_beside_a_group_that_is_read() {
    let Command::CreateGroup(create) = create_unread() else { unreachable!() };
    for (group, first_seq) in [("default", 6), ("shipping", 1)] {
        let mut bench = Bench::without_groups(&[version(6)], &[]);
        bench.run(&[
            join("billing", MEMBER),
            Command::CreateGroup(CreateGroup { group: group.into(), ..create.clone() }),
        ]);
        bench.store(5, b"a", Times::default());
        settle_next(&mut bench, 5, &SettleKind::Ack);
        assert_eq!(bench.trim_at(YEAR_MS), first_seq, "{group}");
    }
}

#[test]
fn a_purge_frees_a_topic_without_groups() {
    let mut bench = Bench::without_groups(&[version(6)], &[]);
    bench.store(3, b"a", Times { delay_ms: 2 * YEAR_MS, ttl_ms: 0 });
    bench.run(&[Command::PurgeTopic { topic: TOPIC }]);
    bench.store(2, b"a", Times::default());
    assert_eq!(bench.trim_at(YEAR_MS), 4);
}

#[test]
fn explicit_limits_drop() {
    for (setting, ms) in [(Setting::RetentionMs, WEEK_MS), (Setting::TtlMs, 2 * WEEK_MS)] {
        let mut bench = consumed(&[(setting, ms)]);
        bench.store(5, b"a", Times::default());
        assert_eq!(bench.trim_at(ms - 1), 1, "{setting:?}");
        assert_eq!(bench.trim_at(ms), 6, "{setting:?}");
    }

    let mut bench = consumed(&[(Setting::RetentionBytes, 1000)]);
    bench.store(5, &[7; 1000], Times::default());
    assert_eq!(bench.trim_at(0), 5);
}

#[test]
fn p4_only_the_queue_keeps_expired_messages_for_its_exchange() {
    for (group, first_seq) in [("default", 1), ("unread", 6)] {
        let mut bench = consumed(&[(Setting::TtlMs, 2 * WEEK_MS)]);
        let mut settings = SettingsPatch::default();
        settings.add_text(Setting::DeadLetterExchange, "failed");
        let Command::CreateGroup(create) = create_unread() else { unreachable!() };
        bench.run(&[
            Command::ChangeTopic(crate::ChangeTopic { topic: TOPIC, settings }),
            Command::CreateGroup(CreateGroup { group: group.to_owned(), ..create }),
        ]);

        bench.store(5, b"a", Times::default());
        assert_eq!(bench.trim_at(YEAR_MS), first_seq, "{group}");
    }
}

#[test]
fn p4_ttl_of_others_drops_nothing() {
    for ttl_ms in [0, YEAR_MS] {
        let mut bench = consumed(&[]);
        bench.store(1, b"a", Times { delay_ms: 0, ttl_ms });
        bench.store(1, b"b", Times { delay_ms: 0, ttl_ms: 1 });
        assert_eq!(bench.trim_at(YEAR_MS - 1), 1);
    }
}

#[test]
#[ignore = "slow"]
fn finished_delays_hold_nothing() {
    let mut bench = consumed(&[]);
    bench.store(300, b"acked", Times { delay_ms: 1, ttl_ms: 0 });
    bench.store(300, b"expired", Times { delay_ms: YEAR_MS, ttl_ms: 1 });
    bench.store(1, b"live", Times { delay_ms: YEAR_MS, ttl_ms: 0 });
    bench.time_ms = 1;
    settle_next(&mut bench, 1000, &SettleKind::Ack);

    assert_eq!(bench.trim_at(2 * WEEK_MS), 601);
    assert_eq!(bench.trim_at(2 * YEAR_MS), 601);
}

#[test]
fn expired_delay_frees_settled_messages() {
    let mut bench = Bench::without_groups(&[version(3)], &[(Setting::KeepSettled, 0)]);
    bench.run(&[join("billing", MEMBER)]);
    bench.store(1, b"a", Times { delay_ms: YEAR_MS, ttl_ms: 90_000 });
    bench.store(5, b"b", Times::default());
    settle_next(&mut bench, 9, &SettleKind::Ack);

    assert_eq!(bench.trim_at(89_999), 1);
    assert_eq!(bench.trim_at(90_000), 7);
    assert_eq!(bench.shard.state().groups[&GROUP].partitions[0].dropped_by(mortarmq_delivery::DropReason::Ttl), 1);
}

#[test]
fn p4_dead_letters_stay_until_settled() {
    let mut bench = consumed(&[]);
    bench.store(3, b"a", Times::default());
    settle_next(&mut bench, 3, &SettleKind::DeadLetter { error: String::new() });
    assert_eq!(bench.trim_at(YEAR_MS), 4);

    for (seq, first_seq) in [(2, 1), (1, 3), (3, 4)] {
        bench.run(&[
            Command::DropDead(DropDead { topic: DEAD, partition: Partition::ZERO, seqs: vec![Seq::new(seq)] }),
            Command::Trim(Trim { topic: DEAD, partition: Partition::ZERO, below: Seq::MAX }),
        ]);
        assert_eq!(bench.kept(DEAD).first_seq.get(), first_seq);
    }
}

#[test]
fn p4_default_expiry_waits_for_backlog() {
    let expire =
        Command::ChangeDefaults(DefaultsPatch { values: vec![(DefaultKey::Setting(Setting::ExpireIdleMs), 1)] });
    for (settings, groups) in [(&[][..], 1), (&[(Setting::ExpireIdleMs, 1)], 0)] {
        let mut bench = Bench::without_groups(&[version(3), expire.clone()], settings);
        let leave = Command::EndMember(EndMember { group: GROUP, member: MEMBER, lost: false });
        bench.run(&[join("billing", MEMBER), create_unread(), leave]);
        bench.store(1, b"a", Times::default());

        bench.trim_at(1);
        bench.trim_at(2);
        assert_eq!(bench.shard.state().groups.len(), groups);
        assert!(bench.shard.state().next_due().is_none_or(|due| due.get() > 60_000), "it must not spin");

        bench.run(&[Command::PurgeGroup { group: GROUP }]);
        bench.trim_at(60_001);
        assert_eq!(bench.shard.state().groups.len(), 0);
    }
}

#[test]
fn p4_new_expiry_counts_from_the_change() {
    for (apply_version, groups) in [(2, 0), (3, 1)] {
        let mut bench = Bench::without_groups(&[version(apply_version)], &[]);
        let leave = Command::EndMember(EndMember { group: GROUP, member: MEMBER, lost: false });
        bench.run(&[join("billing", MEMBER), leave]);

        bench.time_ms = 100_000;
        let settings = SettingsPatch::of(vec![(Setting::ExpireIdleMs, 3000)]);
        bench.run(&[Command::ChangeGroup(crate::command::ChangeGroup { group: GROUP, settings })]);

        bench.trim_at(102_999);
        assert_eq!(bench.shard.state().groups.len(), groups);
        bench.trim_at(103_000);
        assert_eq!(bench.shard.state().groups.len(), 0);
    }
}
