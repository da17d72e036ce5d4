//! Wakes: the leader proposes `Wake` for each waiting [parent](mortarmq_shard::parents) whose jobs have all ended.
//!
//! It watches one unfinished job for each parent, so the end of any other costs nothing. A slow sweep over all parents finds the ends
//! that have no ledger event, such as a move of the awaited topic, and repeats a wake that was refused.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use mortarmq_shard::command::Wake;
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::parents::{JobRun, Parent};
use mortarmq_shard::{Command, LedgerEffect, State};
use mortarmq_types::{MonotonicTime, Partition, Seq, TopicIncarnation, mutant};

use crate::base::Base;
use crate::engine::Engine;
use crate::write::waiter::WaiterKind;

/// The leader's view of the waiting parents.
#[derive(Debug, Default)]
pub(crate) struct Wakes {
    unchecked: BTreeSet<Parent>,
    /// The unfinished job that is watched for each parent, and the same pairs by job.
    watched: BTreeMap<Parent, Job>,
    watches: BTreeSet<(Job, Parent)>,
    /// The topic and the parent at which the sweep continues.
    sweep_from: (TopicIncarnation, Parent),
    next_sweep_at: MonotonicTime,
}

type Job = (TopicIncarnation, Partition, Seq);

impl Wakes {
    /// Schedules a check of a topic's waiting parents, which this leader has not watched so far.
    pub(crate) fn adopt_topic(&mut self, state: &State, id: TopicIncarnation) {
        if let Some(topic) = state.topics.get(&id) {
            self.unchecked.extend(topic.parents.waiting_from(Parent::default()));
        }
    }

    /// Schedules a check of the parents that wait for a topic which was deleted or has left the shard.
    pub(crate) fn forget_topic(&mut self, id: TopicIncarnation) {
        self.end_watches((id, Partition::ZERO, Seq::ZERO)..(id, Partition::MAX, Seq::MAX));
    }

    /// Schedules a check of the parents whose waits begin with an event, or may end with it.
    #[inline]
    pub(crate) fn note_event(&mut self, base: &Base, effect: &LedgerEffect) {
        let LedgerEffect { topic, partition, ref event } = *effect;
        let end = Seq::new(event.first_seq.get().saturating_add(event.count.into()));

        if event.kind == LedgerKind::Postponed && base.is_ready() {
            let seqs = (event.first_seq.get()..end.get()).map(Seq::new);
            self.unchecked.extend(seqs.map(|seq| Parent { group: event.group, partition, seq }));
        } else if !self.watches.is_empty() && event.kind.is_end() {
            self.end_watches((topic, partition, event.first_seq)..(topic, partition, end));

            let [first, end] = [event.first_seq, end].map(|seq| Parent { group: event.group, partition, seq });
            for (parent, job) in self.watched.extract_if(first..end, |_, _| true) {
                self.watches.remove(&(job, parent));
            }
        }
    }

    /// Checks some of the parents, and adds their wakes to the open batch.
    pub(crate) fn add_commands(&mut self, engine: &mut Engine, now: MonotonicTime) {
        if !engine.base.is_ready() || engine.base.fence().is_some() {
            return;
        }
        if self.unchecked.is_empty() && now >= self.next_sweep_at {
            self.sweep(&engine.base, now);
        }

        let mut steps = 0;
        while steps < STEPS_MAX && !engine.writes.batch().is_full() {
            let Some(parent) = self.unchecked.pop_first() else { return };
            steps += 1;
            if let Some(job) = self.watched.remove(&parent) {
                self.watches.remove(&(job, parent));
            }

            let state = engine.base.state();
            let Some((delivery, jobs)) = state.parents_of(parent.group).and_then(|it| it.wait_of(parent)) else {
                continue;
            };
            match last_unfinished(&engine.base, jobs, &mut steps) {
                Some(job) => {
                    self.watched.insert(parent, job);
                    self.watches.insert((job, parent));
                }
                None => {
                    steps += WAKE_STEPS;
                    engine.writes.add_command(&Command::Wake(Wake { parent, delivery }), WaiterKind::Nobody);
                }
            }
        }
    }

    fn end_watches(&mut self, jobs: Range<Job>) {
        for (_, parent) in
            self.watches.extract_if((jobs.start, Parent::default())..(jobs.end, Parent::default()), |_| true)
        {
            self.watched.remove(&parent);
            self.unchecked.insert(parent);
        }
    }

    fn sweep(&mut self, base: &Base, now: MonotonicTime) {
        let (first_topic, first_parent) = self.sweep_from;
        let mut waiting = base.state().topics.range(first_topic..).flat_map(|(id, topic)| {
            let first = if *id == first_topic { first_parent } else { Parent::default() };
            topic.parents.waiting_from(first).map(|parent| (*id, parent))
        });

        let swept = waiting.by_ref().take(SWEPT_MAX).map(|(_, parent)| parent);
        self.unchecked.extend(swept.filter(|parent| self.watched.get(parent).is_none_or(|job| has_ended(base, *job))));
        self.sweep_from = waiting.next().unwrap_or_default();
        self.next_sweep_at = now.after_ms(SWEEP_INTERVAL_MS);
    }
}

/// The last job that has not ended, because jobs tend to end in order.
fn last_unfinished(base: &Base, jobs: &[JobRun], steps: &mut usize) -> Option<Job> {
    for job in jobs.iter().rev().flat_map(|run| run.seqs().rev().map(|seq| (run.topic, run.partition, seq))) {
        *steps += 1;
        if !has_ended(base, job) {
            return Some(job);
        }
        mutant!(WakeIgnoresSiblings, return None);
    }
    None
}

/// A job without a status counts as ended, so that its parent runs and learns the reason.
fn has_ended(base: &Base, (id, partition, seq): Job) -> bool {
    let Some(group) = base.state().topics.get(&id).and_then(|topic| topic.implied_group()) else { return true };
    !base.state().job(id, group, partition, seq, base.time()).is_ok_and(|status| !status.state.has_ended())
}

/// The lookups of one turn, which take a few milliseconds. A new leader needs a dozen turns for 200,000 parents.
const STEPS_MAX: usize = 32_768;
/// The cost of applying a wake, in lookups.
const WAKE_STEPS: usize = 32;
const SWEPT_MAX: usize = 2048;
const SWEEP_INTERVAL_MS: u64 = 500;
