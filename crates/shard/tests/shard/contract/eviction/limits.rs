//! Jobs at the limits of a queue: an expired one counts toward none, and a postponed one is retained. Apply version 4 breaks both.

use mortarmq_shard::{Command, Defaults, Setting, SettleKind, Times, Trim};
use mortarmq_types::{Partition, Seq};

use super::job_queue::{DAY_MS, JobQueue, SIZE_BYTES, nack};
use super::{QUEUE, TOPIC, create_group};
use crate::contract::families::{assert_movable, restart};

const LIMIT: u64 = 30;
const LASTING: Times = Times { delay_ms: 0, ttl_ms: 0 };
const BRIEF: Times = Times { delay_ms: 0, ttl_ms: 1000 };
const LENGTH_LIMITS: [(Setting, u64); 2] =
    [(Setting::MaxReady, LIMIT + 1), (Setting::MaxReadyBytes, (LIMIT + 1) * SIZE_BYTES as u64)];

/// Asserts that a scenario ends well at apply version 5, and not at 4.
#[track_caller]
fn assert_fixed(settings: &[(Setting, u64)], scenario: impl Fn(&mut JobQueue) -> bool) {
    for apply_version in [4, 5] {
        let defaults = Defaults { apply_version, max_delayed_per_partition: LIMIT, ..Defaults::BUILD };
        let mut queue = JobQueue::new(0, defaults, &[settings, &[(Setting::Partitions, 1)]].concat());
        assert_eq!(scenario(&mut queue), apply_version == 5, "{settings:?} at version {apply_version}");

        restart(&queue.0.shard).unwrap();
        assert_movable(&queue.0.shard);
    }
}

impl JobQueue {
    /// Whether that many jobs of one key are stored.
    fn accepts(&mut self, count: u64, times: Times) -> bool {
        self.enqueue(count, b"key", Partition::ZERO, times).len() as u64 == count
    }

    fn depth(&self) -> u64 {
        let state = self.0.shard.state();
        state.counters(&state.groups[&QUEUE]).depth
    }
}

#[test]
fn jobs_expire_behind_a_running_and_a_live_one() {
    let keys: [&[(Setting, u64)]; 5] = [
        &[(Setting::Fair, 0), (Setting::Order, 1)],
        &[(Setting::Order, 1)],
        &[(Setting::MaxLeasesPerKey, 1)],
        &[(Setting::KeyIntervalMs, 60_000)],
        &[(Setting::Fair, 0), (Setting::MaxLeases, 1)],
    ];
    for (limit, settings) in LENGTH_LIMITS.into_iter().flat_map(|limit| keys.map(|settings| (limit, settings))) {
        assert_fixed(&[settings, &[limit]].concat(), |queue| {
            queue.0.run(&create_group("default"));
            assert!(queue.accepts(2, Times { ttl_ms: DAY_MS, ..LASTING }) && queue.take(1).len() == 1);
            assert!(queue.accepts(LIMIT, BRIEF) && queue.take(1).is_empty());

            queue.wait(BRIEF.ttl_ms - 1);
            assert!(!queue.accepts(1, LASTING));
            queue.wait(1);
            queue.depth() == 2 && queue.accepts(LIMIT, LASTING)
        });
    }
}

#[test]
fn overflow_evicts_no_live_job_for_expired_ones() {
    assert_fixed(&[LENGTH_LIMITS[0], (Setting::Overflow, 1), (Setting::Fair, 0)], |queue| {
        assert!(queue.accepts(1, LASTING) && queue.accepts(LIMIT, BRIEF));
        queue.wait(BRIEF.ttl_ms);
        assert!(queue.accepts(1, LASTING));
        queue.wait(0);
        queue.take(1)[0].1 == Seq::FIRST
    });
}

#[test]
fn jobs_expire_before_the_first_worker() {
    assert_fixed(&LENGTH_LIMITS[..1], |queue| {
        assert!(queue.accepts(LIMIT, BRIEF));
        queue.wait(BRIEF.ttl_ms);
        queue.accepts(LIMIT, LASTING)
    });
}

#[test]
fn live_jobs_stay_in_the_backlog() {
    let defaults = Defaults { apply_version: 5, ..Defaults::BUILD };
    let mut queue = JobQueue::new(0, defaults, &[LENGTH_LIMITS[0], (Setting::Fair, 0), (Setting::Partitions, 1)]);
    assert!(queue.accepts(1, Times { delay_ms: 500, ..LASTING }));
    assert!(queue.accepts(5, LASTING) && queue.accepts(1, BRIEF));
    let first_removal = queue.0.shard.state().first_removal(queue.0.topic());
    assert_eq!(first_removal, Some((queue.0.now.get() + BRIEF.ttl_ms).into()), "the topic needs no group until then");

    queue.0.run(&create_group("default"));
    queue.wait(0);
    queue.wait(500);
    assert_eq!(queue.take(1)[0].1, Seq::FIRST, "a due job goes before the backlog");
}

#[test]
fn search_for_expired_jobs_leaves_room_for_a_redrive() {
    let defaults = Defaults { apply_version: 5, ..Defaults::BUILD };
    let settings = [LENGTH_LIMITS[0], (Setting::Fair, 0), (Setting::Partitions, 1), (Setting::MaxPassedOver, 10)];
    let mut queue = JobQueue::new(0, defaults, &settings);
    queue.0.run(&create_group("default"));
    assert!(queue.accepts(20, LASTING) && queue.accepts(1, BRIEF));
    let leases = queue.take(1);
    queue.settle(&leases, &SettleKind::DeadLetter { error: String::new() });
    queue.wait(BRIEF.ttl_ms);

    let depth = queue.depth();
    let redrive = queue.0.redrives.pop().unwrap();
    queue.0.run(&Command::Redrive(redrive));
    assert_eq!(queue.depth(), depth + 1);
}

#[test]
fn retries_and_postponed_jobs_expire_in_any_group() {
    for kind in [nack(60_000), SettleKind::Postpone { delay_ms: DAY_MS }] {
        assert_fixed(&[], |queue| {
            queue.0.run(&create_group("mailers"));
            assert!(queue.accepts(3, BRIEF));
            let leases = queue.take(3);
            queue.settle(&leases[1..], &kind);

            queue.wait(BRIEF.ttl_ms);
            queue.depth() == 1
        });
    }
}

#[test]
fn expired_jobs_free_the_limit_on_delays() {
    assert_fixed(&[], |queue| {
        let delayed = Times { delay_ms: DAY_MS, ..BRIEF };
        assert!(queue.accepts(LIMIT, delayed) && !queue.accepts(1, delayed));
        queue.wait(BRIEF.ttl_ms);
        queue.accepts(LIMIT, delayed) && !queue.accepts(1, delayed)
    });
}

#[test]
fn abandoned_group_holds_no_due_jobs_in_memory() {
    for (apply_version, scheduled) in [(4, 600), (5, 0)] {
        let mut queue = JobQueue::new(0, Defaults { apply_version, ..Defaults::BUILD }, &[(Setting::Partitions, 1)]);
        queue.0.run(&create_group("default"));
        queue.0.run(&create_group("debug"));
        let debug = queue.0.topic().groups["debug"];
        let delayed = Times { delay_ms: 1000, ..LASTING };
        assert!(queue.accepts(100, delayed) && queue.take_from(debug, 1).is_empty());
        assert!(queue.accepts(500, delayed));

        queue.wait(delayed.delay_ms);
        queue.take(1);
        assert_eq!(queue.0.topic().partitions[0].schedule.len(), scheduled);
        restart(&queue.0.shard).unwrap();

        let state = queue.0.shard.state();
        assert_eq!(state.counters(&state.groups[&debug]).depth, 600, "P4");
        assert_eq!(queue.take_from(debug, 300).len(), 300);
    }
}

#[test]
fn upgrade_finds_expired_jobs_in_the_backlog() {
    let mut queue =
        JobQueue::new(0, Defaults { apply_version: 4, ..Defaults::BUILD }, &[LENGTH_LIMITS[0], (Setting::Fair, 0)]);
    queue.0.run(&create_group("default"));
    assert!(queue.accepts(1, LASTING) && queue.accepts(LIMIT, BRIEF));
    queue.wait(DAY_MS);
    assert_eq!(queue.depth(), LIMIT + 1);

    queue.0.run(&Command::RaiseApplyVersion { version: 5 });
    queue.wait(0);
    assert_eq!(queue.depth(), 1);
}

#[test]
fn p4_job_postponed_beyond_the_limit_is_retained() {
    assert_fixed(&[(Setting::RetentionMs, DAY_MS)], |queue| {
        queue.0.run(&create_group("default"));
        assert!(queue.accepts(LIMIT + 2, LASTING));

        for _ in 0..2 {
            let mut leases = queue.take(100);
            leases.sort_unstable();
            queue.settle(&leases, &SettleKind::Postpone { delay_ms: 9 * DAY_MS });
            assert_eq!(queue.0.shard.state().groups[&QUEUE].partitions[0].deferred(), LIMIT);

            queue.wait(8 * DAY_MS);
            queue.0.run(&Command::Trim(Trim { topic: TOPIC, partition: Partition::ZERO, below: Seq::MAX }));
            queue.wait(DAY_MS);
        }
        queue.depth() == LIMIT + 2
    });
}
