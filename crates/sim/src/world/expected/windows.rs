//! A retry at the very end of its deduplication window still gets the original result (P3, P6).
//!
//! A run is far shorter than the windows. So the check lets the time pass on a copy of a node's state, adds the traffic that
//! evicts old entries, and retries the latest confirmed request of each kind there.

use std::collections::BTreeMap;
use std::ops::Range;

use mortarmq_node::{SingleSettle, fold};
use mortarmq_shard::command::{Batch, Settle};
use mortarmq_shard::{
    BatchBuilder, BatchTime, ChangeJob, Command, DefaultKey, Defaults, DefaultsPatch, IdempotencyKey, JobCode, Outcome,
    PublishExtras, PublishRun, Published, SettleCode, Shard, State,
};
use mortarmq_types::{ClusterTime, GroupId, Partition, ProducerId, TopicIncarnation};

use crate::clients::value::filler;
use crate::world::World;

/// A window of time in which the shard recognizes a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Window {
    Producer,
    Key,
    StrictKey,
    Settle,
}

/// A confirmed request.
pub(crate) enum Retry {
    Publish(PublishRun, Published),
    Settle(TopicIncarnation, GroupId, SingleSettle),
}

/// The requests to retry.
#[derive(Default)]
pub(crate) struct Retries {
    /// The latest one of each window, with a simulated time that is not after it.
    latest: BTreeMap<Window, (u64, Retry)>,
    /// The simulated time at which each cluster time was first seen.
    times: Vec<(u64, ClusterTime)>,
}

impl Window {
    /// The documented length, which is shorter if the shard is full.
    const fn length_ms(self, defaults: &Defaults, is_full: bool) -> u64 {
        match (self, is_full) {
            (Self::Producer, false) => defaults.producer_idle_ms,
            (Self::Producer, true) => 600_000,
            (Self::Key, false) => defaults.idempotency_window_ms,
            (Self::Key, true) | (Self::Settle, _) => 60_000,
            (Self::StrictKey, _) => 300_000,
        }
    }
}

impl Retries {
    pub(in crate::world) fn note_time(&mut self, now_us: u64, time: ClusterTime) {
        if self.times.last().is_none_or(|(_, last)| *last < time) {
            self.times.push((now_us, time));
        }
    }

    /// Keeps a request that first took effect after `since_us`.
    pub(crate) fn keep(&mut self, window: Window, since_us: u64, retry: Retry) {
        self.latest.insert(window, (since_us, retry));
    }

    /// The greatest age that a request from after `since_us` can have in this state.
    fn age_ms(&self, since_us: u64, state: &State, topic: TopicIncarnation) -> u64 {
        let earlier = &self.times[..self.times.partition_point(|(at_us, _)| *at_us < since_us)];
        let in_shard_ms = state.time.since_ms(earlier.last().map_or(ClusterTime::ZERO, |(_, time)| *time));
        if state.topic_now(topic).cluster.get() == state.time.get() {
            return in_shard_ms;
        }

        // The topic has aged in another shard even while this one's clock stood still, but no faster than real time.
        let (seen_us, _) = self.times.iter().find(|(_, time)| *time >= state.time).expect("every time is noted");
        in_shard_ms.max(seen_us.saturating_sub(since_us).div_ceil(1000))
    }
}

impl Retry {
    const fn topic(&self) -> TopicIncarnation {
        match self {
            Self::Publish(PublishRun { topic, .. }, _) | Self::Settle(topic, ..) => *topic,
        }
    }

    /// Whether it is recognized at `time`, after the commands of `batch`.
    fn is_recognized(&self, shard: &Shard, mut batch: BatchBuilder, time: ClusterTime) -> bool {
        let expected = match self {
            Self::Publish(run, first) => {
                batch.add_run(run);
                Outcome::Published(Published { deduplicated: true, ..*first })
            }
            Self::Settle(_, group, settle) => {
                batch.add(&Command::Settle(Settle { group: *group, items: fold([settle.clone()]) }));
                Outcome::Settled(vec![SettleCode::Again])
            }
        };

        last_outcome(shard, batch, time) == expected
    }
}

impl World {
    /// Checks every window on a node that has applied all confirmed requests.
    pub(in crate::world) fn expect_retries_recognized(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let shard = process.node.shard();
        let state = shard.state();
        self.retries.note_time(self.now_us, state.time);

        for (window, (since_us, retry)) in &self.retries.latest {
            let current_age_ms = self.retries.age_ms(*since_us, state, retry.topic());
            for is_full in [false, true] {
                let age_ms = window.length_ms(state.defaults(), is_full) - 1;
                if age_ms < current_age_ms || !state.topics.contains_key(&retry.topic()) {
                    continue;
                }

                self.tally.reach("retry at the end of its window");
                let time = state.time.after_ms(age_ms - current_age_ms);
                if !retry.is_recognized(shard, other_traffic(retry.topic(), is_full), time) {
                    return self
                        .fail(format!("P3: the {window:?} window ended within {age_ms} ms (shard full: {is_full})"));
                }
            }
        }

        if self.is_oldest_publish_known(shard) == Some(false) {
            self.fail("P3: the oldest publish in a producer's window was forgotten".to_owned());
        } else if self.is_oldest_job_change_known(shard) == Some(false) {
            self.fail("P3: the oldest change of a job in its window was forgotten".to_owned());
        }
    }

    /// Retries a publish after its producer has filled the rest of its window.
    fn is_oldest_publish_known(&self, shard: &Shard) -> Option<bool> {
        let state = shard.state();
        let (_, retry @ Retry::Publish(run, _)) = self.retries.latest.get(&Window::Producer)? else { return None };
        state.topics.get(&run.topic)?;

        let mut batch = BatchBuilder::default();
        batch.add_run(run);
        let mut encoded = Batch::open(batch.close(BatchTime::default())).ok()?;
        let Command::Publish(first) = encoded.next_command().ok()?? else { return None };

        let mut batch = BatchBuilder::default();
        for offset in 1..u64::from(state.defaults().producer_window) {
            let seq = first.record.producer_seq.get() + offset;
            batch.add_run(&filler(run.topic, first.requested, first.producer_id, seq, PublishExtras::default()));
        }
        Some(retry.is_recognized(shard, batch, state.time))
    }

    /// Retries a reschedule after those of a new job have filled the rest of the window.
    fn is_oldest_job_change_known(&self, shard: &Shard) -> Option<bool> {
        let state = shard.state();
        let (first, planned) = self.last_reschedule()?;
        let seq = state.topics.get(&first.topic)?.partitions[first.partition.index()].last_seq.next();

        let mut batch = BatchBuilder::default();
        batch.add_run(&filler(first.topic, first.partition, ProducerId::ZERO, 0, PublishExtras::default()));
        for number in 0..JOB_CHANGES.checked_sub(planned)? {
            batch.add(&Command::ChangeJob(ChangeJob { seq, request_id: u64::MAX - number, ..first.clone() }));
        }
        batch.add(&Command::ChangeJob(first));

        Some(matches!(last_outcome(shard, batch, state.time), Outcome::Job { code: JobCode::Again, .. }))
    }
}

/// Publishes of another producer. They evict expired entries, and in a full shard every entry that may go.
fn other_traffic(topic: TopicIncarnation, fills_shard: bool) -> BatchBuilder {
    let publish = |batch: &mut BatchBuilder, seqs: Range<u64>| {
        for seq in seqs {
            let extras = PublishExtras {
                idempotency_key: Some(IdempotencyKey::new(u128::from(seq) << 32)),
                ..PublishExtras::default()
            };
            batch.add_run(&filler(topic, Partition::ANY, ProducerId::MAX, seq, extras));
        }
    };

    // Each publish takes two entries.
    let mut batch = BatchBuilder::default();
    publish(&mut batch, 1..ENTRIES_MIN / 2);
    if fills_shard {
        batch.add(&Command::ChangeDefaults(DefaultsPatch { values: vec![(DefaultKey::StateEntriesMax, ENTRIES_MIN)] }));
        publish(&mut batch, ENTRIES_MIN / 2..ENTRIES_MIN / 2 + 20);
    }
    batch
}

/// Applies a batch to a copy of the shard.
fn last_outcome(shard: &Shard, mut batch: BatchBuilder, time: ClusterTime) -> Outcome {
    let stamp = BatchTime { time, gap_ms: 0, wall: shard.state().wall };
    let mut applied =
        shard.clone().apply(batch.close(stamp), shard.state().epoch).expect("this build encoded the batch");

    applied.outcomes.pop().expect("the batch has a command")
}

/// The lowest value of `state_entries_max`.
const ENTRIES_MIN: u64 = 1000;
/// The cancels and reschedules that a group remembers in a partition.
const JOB_CHANGES: u64 = 1024;
