//! Retention: the leader scans the partitions incrementally, and proposes a `Trim` where messages can be removed.
//!
//! A scan starts periodically, and each step checks a bounded number of partitions, which is cheap. A partition that
//! needs more than one command is checked again in the next batch, so other work on the shard continues in between.
//! When disk space is low, settled messages are trimmed first and immediately (failure rule 8).
//!
//! Only a checkpoint removes the files that a trim frees, so one is scheduled after a trim.

use mortarmq_shard::command::Trim;
use mortarmq_shard::retention::TrimPace;
use mortarmq_shard::{Command, State};
use mortarmq_types::{MonotonicTime, Partition, TopicIncarnation};

use crate::api::config::Now;
use crate::base::Base;
use crate::engine::Engine;
use crate::tasks::Tasks;
use crate::write::waiter::WaiterKind;

type TopicPartition = (TopicIncarnation, Partition);

/// The progress of the retention scan.
#[derive(Clone, Debug, Default)]
pub(crate) struct RetentionScan {
    /// The next partition to check; `None` starts from the first.
    next: Option<TopicPartition>,
    /// When the next step is due.
    next_step_at: MonotonicTime,
    /// Partitions that may have more to trim than the last command could remove.
    unfinished: Vec<TopicPartition>,
    /// Whether this scan covers only topics that need not keep settled messages.
    is_urgent: bool,
    /// Whether a trim may have freed files since a checkpoint was last requested.
    has_freed: bool,
}

impl RetentionScan {
    /// Restarts the scan immediately because disk space is low, beginning with topics that can drop settled messages.
    pub(crate) fn restart_urgently(&mut self) {
        (self.next, self.next_step_at, self.is_urgent) = (None, MonotonicTime::ZERO, true);
    }

    /// Returns the partitions to check in this step, in order.
    fn next_partitions(&mut self, now: Now, state: &State) -> Vec<TopicPartition> {
        if now.monotonic < self.next_step_at {
            return Vec::new();
        }
        self.next_step_at = now.monotonic.after_ms(STEP_INTERVAL_MS);
        let first = self.next.unwrap_or((TopicIncarnation::ZERO, Partition::ZERO));
        let topics = state.topics.range(first.0..).take(CHECKS_MAX);
        let is_looked_at = |topic| !self.is_urgent || !state.retention(topic).keep_settled;
        let mut partitions = topics.filter(|(_, topic)| is_looked_at(topic)).flat_map(|(id, topic)| {
            let from = if *id == first.0 { first.1.index() } else { 0 };
            (from..topic.partitions.len()).map(|number| (*id, Partition::from_index(number)))
        });
        let turn: Vec<TopicPartition> = partitions.by_ref().take(CHECKS_MAX).collect();
        self.next = partitions.next().or_else(|| {
            let last = state.topics.range(first.0..).nth(CHECKS_MAX);
            last.map(|(id, _)| (*id, Partition::ZERO))
        });
        if self.next.is_none() {
            // The scan is complete. After a hurried scan, a full one starts immediately to cover the skipped topics.
            let pause_ms = if self.is_urgent { 0 } else { ROUND_PAUSE_MS };
            self.next_step_at = now.monotonic.after_ms(pause_ms);
            self.is_urgent = false;
        }
        turn
    }

    /// Notes that a trim was applied, so that a checkpoint will remove the files that it freed.
    pub(crate) const fn note_trim(&mut self) {
        self.has_freed = true;
    }

    pub(crate) fn add_trims(&mut self, engine: &mut Engine, now: Now) {
        if !engine.base.is_ready() {
            return;
        }
        let mut partitions = std::mem::take(&mut self.unfinished);
        if partitions.is_empty() {
            partitions = self.next_partitions(now, engine.base.state());
        }
        if partitions.is_empty() {
            return;
        }
        // Use the clock, not the last command's timestamp, which can be old on an idle shard.
        let time = engine.base.clock.time(now.monotonic);
        let pace = if engine.base.refusal_for_space().is_some() { TrimPace::Urgent } else { TrimPace::Normal };
        let mut left = TRIMS_MAX;
        for (topic, partition) in partitions {
            let Some(below) = engine.base.state().trimmable(topic, partition, time, pace) else { continue };
            if left > 0 && !engine.writes.batch().is_full() {
                left -= 1;
                engine.writes.add_command(&Command::Trim(Trim { topic, partition, below }), WaiterKind::Nobody);
            }
            self.unfinished.push((topic, partition));
        }
    }
}

impl Tasks {
    /// Schedules a checkpoint to remove the files that trims have freed: immediately if space is low, otherwise after a delay.
    pub(crate) fn schedule_file_removal(&mut self, base: &Base, now: Now) {
        if std::mem::take(&mut self.retention.has_freed) {
            let wait_ms = if base.disk.is_low { 0 } else { FILE_REMOVAL_DELAY_MS };
            self.checkpoints.request(now.monotonic.after_ms(wait_ms));
        }
    }
}

/// The most partitions that one step checks, and the most topics that it visits, skipped ones included.
const CHECKS_MAX: usize = 64;
/// The interval between the steps of a scan.
const STEP_INTERVAL_MS: u64 = 100;
/// The pause between scans. Retention does not need sub-second precision.
const ROUND_PAUSE_MS: u64 = 1000;
/// The most trims per batch. Each takes up to a thousand steps to apply.
const TRIMS_MAX: usize = 4;
/// The delay from a trim to its checkpoint. Few trims free a whole file, and a checkpoint writes the entire state.
const FILE_REMOVAL_DELAY_MS: u64 = 60_000;
