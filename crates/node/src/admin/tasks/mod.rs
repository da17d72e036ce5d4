//! What the jobs of each task have done recently: their failures, their run and waiting times, and the children that they wait for.
//!
//! Every replica derives this from the effects that it applies, so a new leader continues the history. Nothing here is stored, or
//! affects a delivery. A node that restarts knows only the part of the log that it replays.
//!
//! # Invariants
//! 1. A tick visits about [`STEPS_PER_TICK`] partitions and leases.

mod failures;
pub(crate) mod findings;
mod history;
mod parents;
mod times;
mod trend;
pub(crate) mod view;
mod workers;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use mortarmq_admin_api::{Durations, JobCounts};
use mortarmq_delivery::{Death, DropReason};
use mortarmq_shard::dead_letter::DEAD_LETTER_GROUP;
use mortarmq_shard::ledger::{DeathDetail, LedgerEvent, LedgerKind, SavedValue};
use mortarmq_shard::names::is_reserved;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::settings::Preset;
use mortarmq_shard::{AppendEffect, Group, LedgerEffect, State, Topic};
use mortarmq_types::{Attempt, Cause, DeliveryId, GroupId, MonotonicTime, Partition, Seq, TopicIncarnation, WallTime};

use self::failures::Failures;
use self::history::History;
use self::parents::Parents;
use self::times::{DueTimes, Starts};
use crate::base::Base;

/// The recent activity of all tasks.
#[derive(Debug, Default)]
pub(crate) struct TaskRecords {
    records: BTreeMap<TopicIncarnation, Record>,
    parents: Parents,
    /// The last topic that was found to be no task, so that its further effects cost one comparison. Each tick forgets it.
    plain_topic: Option<TopicIncarnation>,
    /// The time from which the records are complete.
    known_since: Option<WallTime>,
    next_round_at: MonotonicTime,
    /// The next topic of this round; `None` once the round is complete.
    next_topic: Option<TopicIncarnation>,
}

/// The recent activity of one task.
#[derive(Debug, Default)]
struct Record {
    /// The group `default`, once it has had an event.
    group: Option<GroupId>,
    /// By partition.
    due_times: Vec<DueTimes>,
    starts: Starts,
    failures: Failures,
    history: History,
    failed: u64,
    runs: Durations,
    waits: Durations,
}

impl TaskRecords {
    /// Notes a message of the batch that was just applied.
    #[inline]
    pub(crate) fn note_append(&mut self, state: &State, append: &AppendEffect) {
        let Some(record) = self.record_of(state, append.topic) else { return };
        let due_times = record.due_times_of(append.partition);
        if due_times.has(append.seq) {
            return;
        }

        // The state already has the whole batch, so the first message of a partition stands for all. The batch may also have deleted
        // the topic.
        let Some(topic) = state.topics.get(&append.topic) else { return };
        let stored = &topic.partitions[append.partition.index()];
        due_times.add(append.seq..stored.last_seq.next(), state.time);
        for delayed in stored.schedule.from_seq(append.seq) {
            due_times.set_delayed(delayed.seq, Some(state.time.after_ms(delayed.due.since_ms(state.now(topic).delay))));
        }
    }

    /// Notes an event of the batch that was just applied.
    #[inline]
    pub(crate) fn note_event(&mut self, state: &State, effect: &LedgerEffect) {
        let Some(record) = self.record_of(state, effect.topic) else { return };

        let id = effect.event.group;
        if record.group != Some(id) {
            if state.groups.get(&id).is_none_or(|group| group.name != QUEUE_GROUP) {
                return;
            }
            // Delivery ids start again in a group that was created again.
            record.group = Some(id);
            record.starts = Starts::default();
        }
        record.note_event(state, effect.partition, &effect.event);

        if effect.event.kind == LedgerKind::Saved
            && let Some(SavedValue { name: WAITING_FOR, json, .. }) = SavedValue::decode(&effect.event.detail)
        {
            self.parents.set(state, (effect.topic, effect.partition, effect.event.first_seq), json);
        }
    }

    /// Samples the pending jobs of some tasks, and forgets what is no longer needed. Called on every tick.
    pub(crate) fn sample(&mut self, base: &Base, now: MonotonicTime) {
        let state = base.state();
        self.plain_topic = None;
        self.known_since.get_or_insert(base.wall);
        self.parents.prune(base);

        if now >= self.next_round_at && self.next_topic.is_none() {
            self.next_round_at = now.after_ms(ROUND_MS);
            self.next_topic = Some(TopicIncarnation::ZERO);
            self.records.retain(|id, _| state.topics.get(id).is_some_and(|topic| is_task(topic)));
        }
        let Some(from) = self.next_topic else { return };

        let mut topics = state.topics.range(from..);
        let mut steps = 0;
        while steps < STEPS_PER_TICK
            && let Some((id, topic)) = topics.next()
        {
            steps += 1;
            if is_task(topic) {
                let jobs = unfinished_jobs(base, topic);
                self.records.entry(*id).or_default().sample(base, topic, jobs);
                steps += PARTITION_STEPS * topic.partitions.len() as u64 + jobs.running;
            }
        }
        self.next_topic = topics.next().map(|(id, _)| *id);
    }

    #[inline]
    fn record_of(&mut self, state: &State, id: TopicIncarnation) -> Option<&mut Record> {
        if self.plain_topic == Some(id) {
            return None;
        }

        match self.records.entry(id) {
            Entry::Occupied(entry) => Some(entry.into_mut()),
            Entry::Vacant(entry) if state.topics.get(&id).is_some_and(|topic| is_task(topic)) => {
                self.known_since.get_or_insert(state.wall);
                Some(entry.insert(Record::default()))
            }
            Entry::Vacant(_) => {
                self.plain_topic = Some(id);
                None
            }
        }
    }
}

impl Record {
    fn note_event(&mut self, state: &State, partition: Partition, event: &LedgerEvent) {
        let count = u64::from(event.count);
        match event.kind {
            LedgerKind::Leased(cause) => {
                self.starts.add(event.first_delivery, count, state.time);
                if cause == Cause::First {
                    self.note_waits(state, partition, event);
                }
            }
            LedgerKind::Acked => {
                self.history.minute_at(state.wall).done += count;
                self.failures.add_successes(event.count);
                self.note_runs(state, event);
            }
            LedgerKind::LeaseEnded(cause) if cause.counts() => {
                let text = if event.detail.is_empty() { in_words(cause.word()) } else { &event.detail };
                self.note_failure(state, partition, event, text);
            }
            LedgerKind::Dead(death) => {
                self.history.minute_at(state.wall).dead += count;
                if matches!(death, Death::Exhausted(_) | Death::Rejected) {
                    let error = DeathDetail::decode(&event.detail).map_or("", |detail| detail.error);
                    let text = if error.is_empty() { in_words(death.word()) } else { error };
                    self.note_failure(state, partition, event, text);
                }
            }
            // The event does not have the new due time as a number.
            LedgerKind::Rescheduled => self.due_times_of(partition).set_delayed(event.first_seq, None),
            LedgerKind::Dropped(_) => self.due_times_of(partition).forget(event.first_seq, count),
            LedgerKind::LeaseEnded(_)
            | LedgerKind::Extended
            | LedgerKind::Redriven
            | LedgerKind::Replayed
            | LedgerKind::Postponed
            | LedgerKind::Saved
            | LedgerKind::Signaled
            | LedgerKind::Canceled => {}
        }
    }

    fn due_times_of(&mut self, partition: Partition) -> &mut DueTimes {
        if self.due_times.len() <= partition.index() {
            self.due_times.resize_with(partition.index() + 1, DueTimes::default);
        }
        &mut self.due_times[partition.index()]
    }

    fn note_waits(&mut self, state: &State, partition: Partition, event: &LedgerEvent) {
        let Some(due_times) = self.due_times.get_mut(partition.index()) else { return };
        let minute = self.history.minute_at(state.wall);

        for seq in (event.first_seq.get()..).take(event.count as usize) {
            let Some(due) = due_times.take(Seq::new(seq)) else { continue };
            minute.waits.add(state.time.since_ms(due));
            self.waits.add(state.time.since_ms(due));
        }
    }

    fn note_runs(&mut self, state: &State, event: &LedgerEvent) {
        let minute = self.history.minute_at(state.wall);
        for delivery in (event.first_delivery.get()..).take(event.count as usize) {
            let Some(start) = self.starts.of(DeliveryId::new(delivery)) else { continue };
            minute.runs.add(state.time.since_ms(start));
            self.runs.add(state.time.since_ms(start));
        }
    }

    fn note_failure(&mut self, state: &State, partition: Partition, event: &LedgerEvent, text: &str) {
        self.failed += u64::from(event.count);
        self.history.minute_at(state.wall).failed += u64::from(event.count);
        self.note_runs(state, event);

        self.failures.add_failures(state.time, event.count, event.attempt == Attempt::FIRST);
        self.failures.add_error(state, (partition, event.first_seq), event, text);
    }

    fn sample(&mut self, base: &Base, topic: &Topic, jobs: JobCounts) {
        self.history.sample(base.wall, jobs.pending);
        self.failures.expire(base.time(), jobs);

        if let Some(group) = queue_of(base.state(), topic) {
            self.starts.keep_live(group, jobs.running);
        }
        if jobs.pending + jobs.delayed == 0 {
            self.due_times = Vec::new();
        }
    }

    /// For how long the task has been failing, if that is a finding.
    fn failing_ms(&self, base: &Base, jobs: JobCounts) -> Option<u64> {
        self.failures.failing_ms(base.time(), jobs, || self.history.sum(base.wall, failures::QUIET_MS).dead)
    }
}

/// The error of an attempt that failed without a text of its own.
fn in_words(cause: &str) -> &str {
    match cause {
        "lease_expired" | "consumer_lost" => "the worker died, or lost contact with the broker",
        "nacked" => "failed without an error text",
        other => other,
    }
}

/// Whether a task worker has declared a topic, or a producer has created it for one.
pub(crate) fn is_task(topic: &Topic) -> bool {
    !topic.declarations.0.is_empty() || (topic.settings.preset() == Preset::Jobs && !is_reserved(&topic.name))
}

/// The group whose messages are the jobs of a task.
fn queue_of<'a>(state: &'a State, topic: &Topic) -> Option<&'a Group> {
    topic.groups.get(QUEUE_GROUP).map(|id| &state.groups[id])
}

/// Counts a task's pending, delayed, retrying and running jobs.
fn unfinished_jobs(base: &Base, topic: &Topic) -> JobCounts {
    let state = base.state();
    let group = queue_of(state, topic);
    let now = state.now_at(topic, base.time()).delay;

    let mut jobs = JobCounts::default();
    for (index, stored) in topic.partitions.iter().enumerate() {
        let own = match group {
            Some(group) => &group.partitions[index],
            None if topic.groups.is_empty() => &stored.future_queue(),
            None => break,
        };

        let delayed = stored.delayed_at(own, now);
        let not_pending = delayed + own.scheduled() + own.in_flight() + own.unreadable();
        jobs.pending += own.counters(stored.last_seq).depth.saturating_sub(not_pending);
        jobs.delayed += delayed;
        jobs.retrying += own.scheduled();
        jobs.running += own.in_flight();
    }
    jobs
}

/// Counts a task's jobs in every state.
fn job_counts(base: &Base, id: TopicIncarnation, topic: &Topic) -> JobCounts {
    let state = base.state();
    let mut jobs = unfinished_jobs(base, topic);

    let dead_letters = state.dead_letters_of(id).and_then(|id| state.topics[&id].groups.get(DEAD_LETTER_GROUP));
    let dead_letters = dead_letters.map(|id| &state.groups[id]);
    jobs.dead = dead_letters.map_or(0, |group| state.counters(group).depth);
    let Some(group) = queue_of(state, topic) else { return jobs };

    let dropped_by =
        |group: &Group, reason| group.partitions.made().map(|(_, own)| own.dropped_by(reason)).sum::<u64>();
    let counters = state.counters(group);
    let canceled = dropped_by(group, DropReason::Canceled);
    let stopping: u64 = group.partitions.made().map(|(_, own)| own.canceled_leases()).sum();
    let retried = dead_letters.map_or(0, |group| dropped_by(group, DropReason::Redriven));
    let purged = counters.dlq.saturating_sub(retried + jobs.dead);

    JobCounts {
        running: jobs.running - stopping,
        done: counters.delivered,
        canceled: canceled + stopping,
        dropped: counters.dropped - canceled + purged,
        ..jobs
    }
}

/// The saved value in which a job names the children that it waits for.
const WAITING_FOR: &str = "waiting_for";
const ROUND_MS: u64 = 2000;
/// A step is the visit of one lease. Together they take under a millisecond.
const STEPS_PER_TICK: u64 = 32_768;
const PARTITION_STEPS: u64 = 16;
