//! When the jobs of a task were due, and when their attempts started. The state has neither time.
//!
//! Sequences and delivery ids ascend, so one sample covers all that were assigned in one millisecond.
//!
//! # Invariants
//! 1. The start of a live lease is exact or unknown.
//! 2. A partition has at most [`DUE_SAMPLES_MAX`] samples, and remembers at most [`DELAYED_MAX`] delayed jobs.

use std::collections::BTreeMap;
use std::ops::Range;

use mortarmq_shard::Group;
use mortarmq_types::{ClusterTime, DeliveryId, Seq};

/// The start of each attempt of a task that is running, or has just ended.
#[derive(Debug, Default)]
pub(super) struct Starts(Timeline);

/// The time at which each job of one partition was due for its first attempt.
#[derive(Debug, Default)]
pub(super) struct DueTimes {
    enqueued: Timeline,
    /// The jobs that were not due at their enqueue; `None` for one that was rescheduled.
    delayed: BTreeMap<Seq, Option<ClusterTime>>,
    /// The range that holds the jobs for which `delayed` had no room.
    unknown: Range<Seq>,
}

/// The times at which ascending numbers were assigned.
#[derive(Debug, Default)]
struct Timeline {
    samples: Vec<Sample>,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    first: u64,
    end: u64,
    at: ClusterTime,
}

impl Starts {
    pub(super) fn add(&mut self, first: DeliveryId, count: u64, now: ClusterTime) {
        // Only a tick can tell which leases are live, and a long replay has none.
        if self.0.samples.len() == START_SAMPLES_MAX {
            self.0.samples.drain(..START_SAMPLES_MAX / 2);
        }
        self.0.add(first.get(), count, now);
    }

    pub(super) fn of(&self, delivery: DeliveryId) -> Option<ClusterTime> {
        self.0.time_of(delivery.get())
    }

    /// Forgets the attempts that have ended, once they are the majority.
    pub(super) fn keep_live(&mut self, group: &Group, running: u64) {
        if self.0.samples.len() as u64 <= 2 * running {
            return;
        }

        let busy = group.partitions.made().filter(|(_, partition)| partition.in_flight() > 0);
        let leases = busy.flat_map(|(_, partition)| partition.leases());
        let mut live: Vec<_> = leases.filter_map(|(_, lease)| self.0.index_of(lease.delivery_id.get())).collect();
        live.sort_unstable();
        live.dedup();
        self.0.samples = live.into_iter().map(|index| self.0.samples[index]).collect();
    }
}

impl DueTimes {
    /// Whether a job, or a later one, was added.
    pub(super) fn has(&self, seq: Seq) -> bool {
        self.enqueued.samples.last().is_some_and(|last| seq.get() < last.end)
    }

    /// Adds jobs that were enqueued `now`.
    pub(super) fn add(&mut self, jobs: Range<Seq>, now: ClusterTime) {
        if self.enqueued.samples.len() == DUE_SAMPLES_MAX {
            self.enqueued.thin(now, DUE_SAMPLES_MAX * 3 / 4);
        }
        self.enqueued.add(jobs.start.get(), jobs.end.above(jobs.start), now);
    }

    /// Forgets jobs that will never start.
    pub(super) fn forget(&mut self, first: Seq, count: u64) {
        let dropped = first..Seq::new(first.get().saturating_add(count));
        while let Some((&seq, _)) = self.delayed.range(dropped.clone()).next() {
            self.delayed.remove(&seq);
        }
    }

    /// When a job that has now started was due, if that is known.
    pub(super) fn take(&mut self, seq: Seq) -> Option<ClusterTime> {
        match self.delayed.remove(&seq) {
            Some(due) => due,
            None if self.unknown.contains(&seq) => None,
            None => self.enqueued.time_of(seq.get()),
        }
    }

    /// Sets the end of a job's delay; `None` leaves the job out.
    pub(super) fn set_delayed(&mut self, seq: Seq, due: Option<ClusterTime>) {
        if self.delayed.len() < DELAYED_MAX || self.delayed.contains_key(&seq) {
            self.delayed.insert(seq, due);
        } else if self.unknown.is_empty() {
            self.unknown = seq..seq.next();
        } else {
            self.unknown = self.unknown.start.min(seq)..self.unknown.end.max(seq.next());
        }
    }
}

impl Timeline {
    fn add(&mut self, first: u64, count: u64, now: ClusterTime) {
        let end = first.saturating_add(count);
        match self.samples.last_mut() {
            // The events of one batch are ordered by partition, so their deliveries may not be.
            Some(last) if last.at == now => {
                *last = Sample { first: last.first.min(first), end: last.end.max(end), at: now }
            }
            Some(_) | None => self.samples.push(Sample { first, end, at: now }),
        }
    }

    fn time_of(&self, number: u64) -> Option<ClusterTime> {
        self.index_of(number).map(|index| self.samples[index].at)
    }

    fn index_of(&self, number: u64) -> Option<usize> {
        let index = self.samples.partition_point(|sample| sample.end <= number);
        (self.samples.get(index)?.first <= number).then_some(index)
    }

    /// Merges the samples that are closest together relative to their age, until at most `most` are left.
    fn thin(&mut self, now: ClusterTime, most: usize) {
        for parts in [32, 16, 8, 4, 2, 1, 0] {
            let mut later = std::mem::take(&mut self.samples).into_iter().peekable();
            while let Some(sample) = later.next() {
                // A sample may already stand for the whole time until the next one.
                let until = later.peek().map_or(now, |next| next.at);
                match self.samples.last_mut() {
                    Some(kept) if until.since_ms(kept.at).saturating_mul(parts) <= now.since_ms(until) => {
                        kept.end = sample.end
                    }
                    Some(_) | None => self.samples.push(sample),
                }
            }
            if self.samples.len() <= most {
                return;
            }
        }
    }
}

/// More than a group can have leases.
const START_SAMPLES_MAX: usize = 131_072;
/// Takes 6 KiB. The waiting time in a backlog of many hours is then too high by at most about a quarter.
const DUE_SAMPLES_MAX: usize = 256;
const DELAYED_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::{ClusterTime, DELAYED_MAX, DUE_SAMPLES_MAX, DueTimes, Seq};

    #[test]
    fn backlog_has_bounded_memory_and_error() {
        const JOBS: u64 = 100_000;
        let mut times = DueTimes::default();
        for seq in 1..=JOBS {
            times.add(Seq::new(seq)..Seq::new(seq + 1), ClusterTime::new(seq * 100));
            assert!(times.enqueued.samples.len() <= DUE_SAMPLES_MAX);
        }

        for seq in 1..=JOBS {
            let exact_ms = (JOBS - seq) * 100;
            let found_ms = ClusterTime::new(JOBS * 100).since_ms(times.take(Seq::new(seq)).expect("a known job"));
            assert!((exact_ms..=exact_ms * 5 / 4).contains(&found_ms), "{found_ms} for {exact_ms}");
        }
    }

    #[test]
    fn delay_never_counts_as_waiting() {
        let due = ClusterTime::new(5000);
        let last = DELAYED_MAX as u64 + 1;
        let mut times = DueTimes::default();
        times.add(Seq::FIRST..Seq::new(last + 1), ClusterTime::new(1));
        for seq in 1..=last {
            times.set_delayed(Seq::new(seq), Some(due));
        }
        times.add(Seq::new(last + 1)..Seq::new(last + 2), ClusterTime::new(2));
        times.set_delayed(Seq::new(2), None);

        let found = [1, 2, last, last + 1, last + 2].map(|seq| times.take(Seq::new(seq)));
        assert_eq!(found, [Some(due), None, None, Some(ClusterTime::new(2)), None]);
    }
}
