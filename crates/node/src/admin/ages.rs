//! Approximate message ages, by sampling.
//!
//! The state holds no per-message timestamp, which would cost 8 bytes each. Instead the node samples each partition's last
//! sequence and the commit index once a second, and keeps a thinned history. Large numbers of partitions are spread over several
//! ticks so that no request waits. For messages from before the node started, the retention marks give a lower bound.
//!
//! # Invariants
//! 1. Values and times in a timeline increase, and it holds at most [`SAMPLES_MAX`] samples.
//! 2. An age is never too high, and too low by at most a quarter or three seconds. Anything from before the node started counts
//!    as being as old as the node. The oldest lease is searched only among the messages that are scanned.
//! 3. A tick samples at most [`PARTITIONS_PER_TICK`] partitions.

use std::collections::{BTreeMap, VecDeque};

use mortarmq_admin_api::GroupStats;
use mortarmq_shard::state::PartitionState;
use mortarmq_shard::{Group, State};
use mortarmq_types::{MonotonicTime, Partition, Seq, TopicIncarnation, TopicTime};

/// A partition of a topic.
type TopicPartition = (TopicIncarnation, Partition);

/// Sampled progress of the partitions and the log over time.
#[derive(Debug, Default)]
pub(crate) struct Ages {
    partitions: BTreeMap<TopicPartition, Timeline>,
    commits: Timeline,
    /// Time of the last tick.
    now: MonotonicTime,
    /// Start of the next sampling round.
    next_sample_at: MonotonicTime,
    /// The next partition to sample in this round; `None` once the round is complete.
    next_partition: Option<TopicPartition>,
    /// The next timeline to check for a deleted topic.
    next_to_prune: Option<TopicPartition>,
}

/// Timestamped samples of a monotonic counter.
#[derive(Debug, Default)]
struct Timeline {
    samples: VecDeque<(u64, MonotonicTime)>,
}

/// Sampling interval.
const SAMPLE_INTERVAL_MS: u64 = 1000;
/// Maximum samples per timeline (1 KiB). Covering a week in 25% steps takes about 50.
const SAMPLES_MAX: usize = 64;
/// Partitions sampled per tick. Takes under a millisecond, and covers the maximum number of partitions within a second.
const PARTITIONS_PER_TICK: usize = 4096;
const FIRST_PARTITION: TopicPartition = (TopicIncarnation::new(0), Partition::ZERO);

/// Iterates over the partitions of all topics from the given one, each with its last sequence.
fn partitions_from(state: &State, (topic, partition): TopicPartition) -> impl Iterator<Item = (TopicPartition, Seq)> {
    state.topics.range(topic..).flat_map(move |(id, found)| {
        let seen = if *id == topic { partition.index() } else { 0 };
        let partitions = found.partitions.iter().enumerate().skip(seen);
        partitions.map(|(number, state)| ((*id, Partition::from_index(number)), state.last_seq))
    })
}

impl Ages {
    /// Called on every tick. Starts a round when one is due, and samples the next batch of partitions.
    pub(crate) fn sample(&mut self, state: &State, now: MonotonicTime) {
        self.now = now;
        if now >= self.next_sample_at {
            self.next_sample_at = now.after_ms(SAMPLE_INTERVAL_MS);
            self.commits.record(state.commit_index.get(), now);
            // An unfinished round continues instead of restarting.
            self.next_partition.get_or_insert(FIRST_PARTITION);
            self.next_to_prune.get_or_insert(FIRST_PARTITION);
        }
        self.prune_deleted(|topic| state.topics.contains_key(&topic));
        if let Some(from) = self.next_partition {
            self.sample_partitions(partitions_from(state, from), now);
        }
    }

    /// Samples one tick's worth of `partitions` and records where the next tick continues.
    fn sample_partitions(&mut self, mut partitions: impl Iterator<Item = (TopicPartition, Seq)>, now: MonotonicTime) {
        let before = self.partitions.len();
        for (key, last_seq) in partitions.by_ref().take(PARTITIONS_PER_TICK) {
            if last_seq != Seq::ZERO {
                self.partitions.entry(key).or_default().record(last_seq.get(), now);
            }
        }
        let added = self.partitions.len() - before;
        assert!(added <= PARTITIONS_PER_TICK, "invariant 3: one tick added {added} timelines");
        self.next_partition = partitions.next().map(|(key, _)| key);
    }

    /// Checks one tick's worth of timelines and drops those of deleted topics.
    fn prune_deleted(&mut self, is_there: impl Fn(TopicIncarnation) -> bool) {
        let Some(from) = self.next_to_prune else { return };
        let mut kept = self.partitions.range(from..).map(|(key, _)| *key);
        let gone: Vec<_> = kept.by_ref().take(PARTITIONS_PER_TICK).filter(|(topic, _)| !is_there(*topic)).collect();
        self.next_to_prune = kept.next();
        for key in gone {
            self.partitions.remove(&key);
        }
    }

    /// Fills in the ages of a group's oldest ready and leased messages, scanning `lease_scan_limit` messages per partition.
    pub(crate) fn fill_ages(&self, state: &State, group: &Group, lease_scan_limit: usize, stats: &mut GroupStats) {
        let now = self.now;
        let topic = &state.topics[&group.topic];
        let clocks = state.now(topic);

        let mut ready_ms = 0;
        let mut leased_ms = 0;
        for (number, (partition, found)) in group.partitions_of(topic).enumerate() {
            for (seq, fell_due) in partition.longest_ready(found.last_seq) {
                let stored_ms =
                    self.stored_ms((group.topic, Partition::from_index(number)), found, seq, clocks.cluster);
                let since_due = if fell_due == TopicTime::ZERO { u64::MAX } else { clocks.delay.since_ms(fell_due) };
                ready_ms = ready_ms.max(stored_ms.min(since_due));
            }
            if let Some(granted) = partition.first_granted(lease_scan_limit) {
                leased_ms = leased_ms.max(self.commits.age_ms(granted.get(), now));
            }
        }
        stats.oldest_ready_s = ready_ms / 1000;
        stats.oldest_leased_s = leased_ms / 1000;
    }

    /// The age of the oldest message that a topic retains.
    pub(crate) fn oldest_unread_s(&self, state: &State, id: TopicIncarnation) -> u64 {
        let topic = &state.topics[&id];
        let now = state.now(topic).cluster;

        let filled = (0..).zip(&topic.partitions).filter(|(_, stored)| stored.kept.first_seq <= stored.last_seq);
        let ages = filled
            .map(|(number, stored)| self.stored_ms((id, Partition::new(number)), stored, stored.kept.first_seq, now));
        ages.max().unwrap_or(0) / 1000
    }

    fn stored_ms(&self, key: TopicPartition, stored: &PartitionState, seq: Seq, now: TopicTime) -> u64 {
        let seen = self.partitions.get(&key).map_or(0, |timeline| timeline.age_ms(seq.get(), self.now));
        let marked = stored.kept.marks.stored_before(seq).map_or(0, |before| now.since_ms(before));
        seen.max(marked)
    }
}

impl Timeline {
    /// Records the counter's current value.
    fn record(&mut self, number: u64, now: MonotonicTime) {
        if self.samples.back().is_some_and(|(last, _)| *last >= number) {
            return;
        }
        if self.samples.len() == SAMPLES_MAX {
            self.downsample(now);
        }
        debug_assert!(
            self.samples.back().is_none_or(|(_, last)| *last <= now),
            "invariant 1: time went back to {now:?}"
        );
        self.samples.push_back((number, now));
        assert!(self.samples.len() <= SAMPLES_MAX, "invariant 1: a timeline has {} samples", self.samples.len());
    }

    /// Drops the sample whose neighbours are closest together relative to their age.
    fn downsample(&mut self, now: MonotonicTime) {
        let between = |at: usize| {
            let (before, behind) = (self.samples[at - 1].1, self.samples[at + 1].1);
            // Fixed point (1/1024), to avoid floats.
            behind.since_ms(before).saturating_mul(1024) / now.since_ms(behind).max(1)
        };
        let nearest = (1..self.samples.len() - 1).min_by_key(|at| between(*at));
        if let Some(at) = nearest {
            self.samples.remove(at);
        }
    }

    /// Time since the counter reached `number`; 0 if no sample has reached it yet.
    fn age_ms(&self, number: u64, now: MonotonicTime) -> u64 {
        let reached = self.samples.partition_point(|(seen, _)| *seen < number);
        let Some(&(seen, at)) = self.samples.get(reached) else { return 0 };
        assert!(seen >= number, "invariant 2: the sample {seen} predates {number}, so the age would be too high");
        now.since_ms(at)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Ages, FIRST_PARTITION, PARTITIONS_PER_TICK, SAMPLE_INTERVAL_MS, SAMPLES_MAX, Timeline, TopicPartition,
        partitions_from,
    };
    use mortarmq_shard::State;
    use mortarmq_types::{MonotonicTime, Partition, Seq, TopicIncarnation};

    #[test]
    #[ignore = "slow"]
    fn age_error_is_bounded() {
        let mut timeline = Timeline::default();
        let week = 7 * 24 * 3600;
        // One message and one sample per second.
        for second in 0..=week {
            timeline.record(second + 1, MonotonicTime::new(second * 1000));
        }
        assert!(timeline.samples.len() <= SAMPLES_MAX);
        let now = MonotonicTime::new(week * 1000);
        let mut age = 1;
        while age < week {
            let reported = timeline.age_ms(week - age + 1, now) / 1000;
            assert!(reported <= age && reported + age / 4 + 2 >= age, "{reported} for {age} s");
            age += 1 + age / 50;
        }
        // A message that existed at the first sample is at least as old as that sample.
        assert_eq!(timeline.age_ms(1, now), week * 1000);
        assert_eq!(timeline.age_ms(week + 2, now), 0, "it has just come");
    }

    #[test]
    fn idle_counter_ages() {
        let mut timeline = Timeline::default();
        for second in 0..100 {
            timeline.record(7, MonotonicTime::new(second * 1000));
        }
        assert_eq!(timeline.age_ms(7, MonotonicTime::new(100_000)), 100_000);
    }

    #[test]
    fn sampling_spans_ticks() {
        let partitions: Vec<(TopicPartition, Seq)> = (1..=10)
            .flat_map(|topic| {
                (0..1000).map(move |number| (TopicIncarnation::new(topic), Partition::from_index(number)))
            })
            .map(|key| (key, Seq::FIRST))
            .collect();
        let from = |from: TopicPartition| partitions.iter().copied().skip_while(move |(key, _)| *key < from);
        let mut ages = Ages { next_partition: Some(FIRST_PARTITION), ..Ages::default() };
        let mut looked = Vec::new();
        while let Some(next) = ages.next_partition {
            ages.sample_partitions(from(next), MonotonicTime::new(1 + looked.len() as u64));
            looked.push(ages.partitions.len());
        }
        assert_eq!(looked, [PARTITIONS_PER_TICK, 2 * PARTITIONS_PER_TICK, 10_000]);
        // Timelines of deleted topics are dropped at the same bounded rate, and no others are.
        ages.next_to_prune = Some(FIRST_PARTITION);
        while ages.next_to_prune.is_some() {
            let before = ages.partitions.len();
            ages.prune_deleted(|topic| topic.get() % 2 == 0);
            assert!(ages.partitions.len() + PARTITIONS_PER_TICK >= before);
        }
        assert_eq!(ages.partitions.len(), 5000);
        assert!(ages.partitions.keys().all(|(topic, _)| topic.get() % 2 == 0));
    }

    #[test]
    fn sampling_repeats_every_second() {
        let (mut ages, state) = (Ages::default(), State::default());
        assert_eq!(partitions_from(&state, FIRST_PARTITION).count(), 0);
        ages.sample(&state, MonotonicTime::new(5));
        assert_eq!((ages.next_partition, ages.next_to_prune), (None, None));
        assert_eq!(ages.next_sample_at, MonotonicTime::new(5 + SAMPLE_INTERVAL_MS));
    }
}
