//! Whatever has happened to one key's jobs, another key's job is among the next leases. Apply version 4 breaks this.

use mortarmq_shard::{Command, Defaults, JobAction, SeekTarget, Setting, SettleKind, Times};
use mortarmq_types::Partition;

use crate::contract::eviction::job_queue::{DAY_MS, Job, JobQueue, Lease, nack};
use crate::contract::eviction::{QUEUE, create_group};
use crate::contract::families::{assert_movable, restart};

/// Something that happens to the jobs of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Retry,
    Redrive,
    Release,
    ExpiredLease,
    Postpone,
    Reschedule,
    Delay,
    Replay,
    KeyOrder,
}

/// A busy tenant in partition 0, and a quiet one in any.
struct Tenants {
    queue: JobQueue,
    busy_key: &'static [u8],
    quiet_jobs: Vec<Job>,
}

const EVENTS: [Event; 9] = [
    Event::Retry,
    Event::Redrive,
    Event::Release,
    Event::ExpiredLease,
    Event::Postpone,
    Event::Reschedule,
    Event::Delay,
    Event::Replay,
    Event::KeyOrder,
];
const PASSED_OVER_MAX: u64 = 12;
const FLOOD: u64 = 3 * PASSED_OVER_MAX;
const HOUR_MS: u32 = 3_600_000;

#[test]
#[expect(clippy::disallowed_methods, reason = "the environment selects the length of the search")]
#[ignore = "slow"]
fn quiet_key_is_among_the_next_leases() {
    for seed in 0..if std::env::var_os("MORTARMQ_FULL").is_some() { 1000 } else { 60 } {
        assert!(Tenants::play(seed, 5), "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn version_4_lets_one_key_stop_another() {
    assert!(!(0..50).all(|seed| Tenants::play(seed, 4)));
}

#[test]
fn upgrade_frees_a_waiting_key() {
    for events in [&[Event::Retry][..], &[Event::Redrive], &[Event::KeyOrder], &[Event::ExpiredLease; 2]] {
        let mut tenants = Tenants::new(0, 4, 1);
        tenants.flood();
        events.iter().for_each(|event| tenants.strike(*event));
        tenants.queue.set(&[(Setting::MaxPassedOver, PASSED_OVER_MAX / 2)]);
        let job = tenants.enqueue_quiet(0);
        assert!(!tenants.is_served(job), "{events:?} at version 4");

        tenants.queue.0.run(&Command::RaiseApplyVersion { version: 5 });
        assert!(tenants.is_served(job), "{events:?}");
    }
}

#[test]
fn redriven_key_stops_no_other_under_key_order_alone() {
    for apply_version in [4, 5] {
        let mut tenants = Tenants::new(0, apply_version, 1);
        tenants.queue.set(&[(Setting::Fair, 0), (Setting::Order, 1)]);
        tenants.flood();
        tenants.strike(Event::Redrive);
        assert_eq!(tenants.queue.take(1).len(), 1);

        let job = tenants.enqueue_quiet(0);
        assert_eq!(tenants.is_served(job), apply_version == 5);
    }
}

impl Tenants {
    /// Returns whether each quiet job of a random history was served in time.
    fn play(seed: u64, apply_version: u32) -> bool {
        let mut tenants = Self::new(seed, apply_version, 1 + seed % 2);
        tenants.busy_key = *tenants.queue.0.rng.pick::<&[u8]>(&[b"busy", b"loud", b"big", b""]);
        // Turns begin with the topic's first key.
        let mut is_fair = tenants.probe();
        tenants.flood();

        for _ in 0..10 {
            let event = *tenants.queue.0.rng.pick(&EVENTS);
            tenants.strike(event);
            tenants.change_option();
            is_fair &= tenants.probe();
        }

        restart(&tenants.queue.0.shard).unwrap();
        assert_movable(&tenants.queue.0.shard);
        is_fair
    }

    fn new(seed: u64, apply_version: u32, partitions: u64) -> Self {
        let settings = [(Setting::Partitions, partitions), (Setting::MaxPassedOver, PASSED_OVER_MAX)];
        let mut queue = JobQueue::new(seed, Defaults { apply_version, ..Defaults::BUILD }, &settings);
        queue.0.run(&create_group("default"));
        Self { queue, busy_key: b"busy", quiet_jobs: Vec::new() }
    }

    fn flood(&mut self) {
        self.queue.enqueue(FLOOD, self.busy_key, Partition::ZERO, Times::default());
        self.queue.wait(0);
    }

    /// Lets an event happen to as many jobs of the busy key as its limits allow. Then up to a month passes.
    fn strike(&mut self, event: Event) {
        match event {
            Event::Retry | Event::Redrive | Event::Release | Event::ExpiredLease | Event::Postpone => {
                for _ in 0..FLOOD {
                    let leases = self.queue.take(4);
                    self.fail(&leases, event);
                }
                self.redrive();
            }
            Event::Reschedule => {
                for job in self.queue.0.stored.clone().into_keys() {
                    self.queue.change(job, JobAction::Reschedule { delay_ms: HOUR_MS.into() });
                }
            }
            Event::Delay => {
                self.queue.enqueue(
                    FLOOD,
                    self.busy_key,
                    Partition::ZERO,
                    Times { delay_ms: HOUR_MS.into(), ttl_ms: 0 },
                );
            }
            Event::Replay => {
                self.queue.0.run(&Command::SeekGroup { group: QUEUE, target: SeekTarget::Earliest });
                self.quiet_jobs.iter().for_each(|job| self.queue.change(*job, JobAction::Cancel));
            }
            Event::KeyOrder => self.queue.set(&[(Setting::Order, 1)]),
        }
        self.pass_days();
    }

    fn fail(&mut self, leases: &[Lease], event: Event) {
        let kind = match event {
            Event::Redrive => SettleKind::DeadLetter { error: String::new() },
            Event::Release => SettleKind::Release,
            Event::Postpone => SettleKind::Postpone { delay_ms: HOUR_MS.into() },
            Event::ExpiredLease => return,
            _ => nack(HOUR_MS),
        };
        self.queue.settle(leases, &kind);
    }

    fn redrive(&mut self) {
        for redrive in std::mem::take(&mut self.queue.0.redrives) {
            self.queue.0.run(&Command::Redrive(redrive));
        }
    }

    /// Ends all leases, and then all backoffs.
    fn pass_days(&mut self) {
        let days = self.queue.0.rng.between(1, 30);
        self.queue.wait(days * DAY_MS);
        self.queue.wait(DAY_MS);
    }

    fn change_option(&mut self) {
        let rng = &mut self.queue.0.rng;
        let options = [
            (Setting::MaxLeasesPerKey, rng.below(3)),
            (Setting::KeyIntervalMs, *rng.pick(&[0, 0, 1000])),
            (Setting::Order, 0),
            (Setting::MaxAttempts, *rng.pick(&[0, 40])),
            (Setting::MaxPassedOver, *rng.pick(&[6, PASSED_OVER_MAX, 200])),
            (Setting::Fair, 0),
        ];
        let option = *rng.pick(&options);

        self.queue.set(&[option]);
        self.queue.set(&[(Setting::Fair, 1)]);
    }

    fn enqueue_quiet(&mut self, delay_ms: u64) -> Job {
        let partition = self.queue.0.any_partition();
        let job = self.queue.enqueue(1, b"quiet", partition, Times { delay_ms, ttl_ms: 0 })[0];
        self.quiet_jobs.push(job);
        job
    }

    /// Whether a quiet job, which may be delayed and may fail a few times, is served in time at each attempt.
    fn probe(&mut self) -> bool {
        let delay_ms = *self.queue.0.rng.pick(&[0, DAY_MS]);
        let job = self.enqueue_quiet(delay_ms);
        self.queue.wait(0);
        self.pass_days();

        let failure = *self.queue.0.rng.pick(&EVENTS[..5]);
        for _ in 0..self.queue.0.rng.below(4) {
            let Some(lease) = self.lease_of(job) else { return false };
            self.fail(&[lease], failure);
            self.redrive();
            self.pass_days();
        }
        self.is_served(job)
    }

    fn is_served(&mut self, job: Job) -> bool {
        self.lease_of(job).inspect(|lease| self.queue.settle(&[*lease], &SettleKind::Ack)).is_some()
    }

    /// The job's lease, if it is among the next two of a single worker, on which all other jobs fail. A key's isolated jobs have a turn
    /// of their own, so with those it can be the third.
    fn lease_of(&mut self, job: Job) -> Option<Lease> {
        self.queue.wait(0);
        let has_isolated = self.queue.0.shard.state().groups[&QUEUE].partitions[0].ready_alone() > 0;

        for _ in 0..2 + u32::from(has_isolated) {
            let lease @ (partition, seq, _) = self.queue.take(1).pop()?;
            if (partition, seq) == job {
                return Some(lease);
            }
            self.queue.settle(&[lease], &nack(HOUR_MS));
        }
        None
    }
}
