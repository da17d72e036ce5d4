//! Tests of which delayed messages hold retention, and for how long.

use mortarmq_types::{ClusterTime, Epoch, WallTime};

use super::*;
use crate::command::BatchTime;

/// A retention of a week, and 2,000 messages with a delay of a year between two others.
fn delayed(apply_version: u32, ttl_ms: u64) -> Bench {
    let mut bench = Bench::without_groups(&[version(apply_version)], &[(Setting::RetentionMs, WEEK_MS)]);
    bench.store(1, b"a", Times::default());
    bench.store(2000, b"b", Times { delay_ms: YEAR_MS, ttl_ms });
    bench.store(1, b"c", Times::default());
    bench
}

const END: u64 = 2003;

#[test]
fn p4_live_delay_ages_from_due_time() {
    for groups in [&[][..], &[join("billing", MEMBER)]] {
        let mut bench = delayed(3, 0);
        bench.run(groups);
        assert_eq!(bench.trim_at(YEAR_MS), 2);

        while !bench.lease(5000).is_empty() {}
        assert_eq!(bench.trim_at(YEAR_MS + WEEK_MS - 1), 2);
        assert_eq!(bench.trim_at(YEAR_MS + WEEK_MS), END);
    }
}

#[test]
fn dropped_delay_holds_nothing() {
    let drops: [fn(GroupId) -> Command; 3] = [
        |group| Command::PurgeGroup { group },
        |group| Command::SeekGroup { group, target: SeekTarget::Latest },
        |group| Command::DeleteGroup { group },
    ];
    for drop_all in drops {
        let mut bench = delayed(3, 0);
        bench.run(&[join("billing", MEMBER), join("audit", MEMBER), drop_all(GROUP)]);
        assert_eq!(bench.trim_at(WEEK_MS), 2, "another group waits");

        bench.run(&[drop_all(GROUP.next())]);
        assert_eq!(bench.trim_at(WEEK_MS), END);
        assert_eq!(bench.shard.state().delayed, 0);
    }
}

#[test]
fn expired_delay_holds_nothing() {
    for (ttl_ms, first_seq) in [(1000, END), (YEAR_MS, END), (YEAR_MS + 1, 2)] {
        let mut bench = delayed(3, ttl_ms);
        assert_eq!(bench.trim_at(WEEK_MS - 1), 1);
        assert_eq!(bench.trim_at(WEEK_MS), first_seq, "TTL of {ttl_ms} ms");
    }
}

#[test]
fn p4_replayed_delay_holds_again() {
    let mut bench = delayed(3, 0);
    bench.run(&[join("billing", MEMBER), Command::PurgeGroup { group: GROUP }]);
    bench.run(&[Command::SeekGroup { group: GROUP, target: SeekTarget::Earliest }]);
    assert_eq!(bench.trim_at(WEEK_MS), 2);
}

#[test]
fn upgrade_releases_only_dead_delays() {
    for (ttl_ms, first_seq) in [(1000, END), (0, 2)] {
        let mut bench = delayed(2, ttl_ms);
        assert_eq!(bench.trim_at(WEEK_MS), 2, "version 2 replays as it did");

        bench.run(&[Command::RaiseApplyVersion { version: 3 }]);
        assert_eq!(bench.trim_at(2 * WEEK_MS), first_seq);
    }
}

#[test]
fn p4_delay_due_in_outage_ages_from_restart() {
    let mut bench = delayed(3, 0);
    bench.time_ms = WEEK_MS;
    let stamp = BatchTime { time: ClusterTime::new(WEEK_MS), gap_ms: WEEK_MS, wall: WallTime::new(2 * YEAR_MS) };
    bench.shard.apply(BatchBuilder::default().close(stamp), Epoch::new(1)).expect("an empty batch");

    assert_eq!(bench.trim_at(2 * WEEK_MS - 1), 2);
    assert_eq!(bench.trim_at(2 * WEEK_MS), END);
}
