//! The unsettled jobs of a topic that have started children, or wait for other jobs or for a signal.
//!
//! A parent keeps the history of those jobs, and so their results, from retention. The leader wakes a waiting parent with the command
//! `Wake`. The order and the step of each child are only in the parent's [history](crate::ledger::StartedChildren), which outlasts its end.
//! A node cancels them from there, over many commits, so such a cancel stays open here until a node has finished it.
//!
//! # Invariants
//! 1. Each parent belongs to a group and a partition of the topic.
//! 2. `kept` counts exactly the first jobs of the runs in `steps`.

use std::ops::Range;
use std::sync::Arc;

use imbl::OrdMap;
use mortarmq_types::{DeliveryId, GroupId, Partition, Seq, TopicIncarnation};

use crate::queue::QUEUE_GROUP;
use crate::state::{State, Topic, topic_of};

/// The most runs that the parents of one topic can name. Each takes about 100 bytes.
pub const RUNS_MAX: usize = 4 << 20;
/// Stands for a parent's latest wait among its steps, whose own names are never empty.
pub(crate) const WAIT: &str = "";

/// A job in one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Parent {
    pub group: GroupId,
    pub partition: Partition,
    pub seq: Seq,
}

/// Jobs with consecutive sequences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub struct JobRun {
    pub topic: TopicIncarnation,
    pub partition: Partition,
    pub first_seq: Seq,
    pub count: u16,
}

/// The terms of a parent's cancel that may not have reached all its descendants.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub struct CancelTerms {
    pub stops_running: bool,
    /// The token or user whose grants apply; empty if no credentials were required.
    pub caller: String,
}

/// The two sides of the race between a signal and the wait for it. Each names a delivery, so it says nothing about a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SignalRace {
    /// The delivery has postponed its job until a signal.
    Awaited(DeliveryId),
    /// A signal has arrived during the delivery, perhaps after its worker has looked for one.
    Arrived(DeliveryId),
}

/// The parents of one topic. The maps are persistent, so a snapshot shares them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parents {
    /// The delivery and the number of each parent's latest start, by which a repeat is recognized.
    pub(crate) last_starts: OrdMap<Parent, (DeliveryId, u32)>,
    /// The delivery that has postponed each waiting parent.
    pub(crate) waiting: OrdMap<Parent, DeliveryId>,
    pub(crate) steps: OrdMap<(Parent, String), Arc<[JobRun]>>,
    /// The open cancels, which outlast the other rows of their parents.
    pub(crate) cancels: OrdMap<Parent, CancelTerms>,
    /// The unsettled children in this topic that have superseded a job. Their parents' cancels leave them, or that job's work were lost.
    pub(crate) stand_ins: OrdMap<Parent, ()>,
    pub(crate) signals: OrdMap<Parent, SignalRace>,
    kept: OrdMap<(TopicIncarnation, Partition, Seq), u32>,
    run_count: usize,
}

impl JobRun {
    /// The fewest runs that cover some jobs.
    #[must_use]
    pub fn covering(mut jobs: Vec<(TopicIncarnation, Partition, Seq)>) -> Vec<Self> {
        jobs.sort_unstable();
        jobs.dedup();

        let mut runs: Vec<Self> = Vec::new();
        for (topic, partition, seq) in jobs {
            match runs.last_mut() {
                Some(run)
                    if (run.topic, run.partition, run.end()) == (topic, partition, seq) && run.count < u16::MAX =>
                {
                    run.count += 1;
                }
                Some(_) | None => runs.push(Self { topic, partition, first_seq: seq, count: 1 }),
            }
        }
        runs
    }

    /// The sequences of the jobs, ascending.
    pub fn seqs(self) -> impl DoubleEndedIterator<Item = Seq> {
        (self.first_seq.get()..self.end().get()).map(Seq::new)
    }

    const fn end(self) -> Seq {
        Seq::new(self.first_seq.get().saturating_add(self.count as u64))
    }

    const fn start(self) -> (TopicIncarnation, Partition, Seq) {
        (self.topic, self.partition, self.first_seq)
    }
}

impl Parents {
    /// Whether no table has a row.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let Self { last_starts, waiting, steps, cancels, stand_ins, signals, .. } = self;
        steps.len() + last_starts.len() + waiting.len() + cancels.len() + stand_ins.len() + signals.len() == 0
    }

    /// The cancels that no node has finished.
    pub fn open_cancels(&self) -> impl Iterator<Item = (&Parent, &CancelTerms)> {
        self.cancels.iter()
    }

    /// The waiting parents from `first` on, ascending.
    pub fn waiting_from(&self, first: Parent) -> impl Iterator<Item = Parent> {
        self.waiting.range(first..).map(|(parent, _)| *parent)
    }

    /// The delivery that has postponed a waiting parent, and the jobs that it waits for.
    #[must_use]
    pub fn wait_of(&self, parent: Parent) -> Option<(DeliveryId, &[JobRun])> {
        let delivery = *self.waiting.get(&parent)?;
        Some((delivery, self.steps.get(&(parent, WAIT.to_owned())).map_or(&[], |runs| runs)))
    }

    /// Whether this many further runs fit.
    pub(crate) const fn has_room(&self, runs: usize) -> bool {
        self.run_count + runs <= RUNS_MAX
    }

    /// Whether a parent names a job of this topic.
    pub(crate) fn names_topic(&self, topic: TopicIncarnation) -> bool {
        self.kept.range((topic, Partition::ZERO, Seq::ZERO)..).next().is_some_and(|(first, _)| first.0 == topic)
    }

    /// Sets the jobs that a step names.
    pub(crate) fn set_step(&mut self, parent: Parent, name: String, runs: Arc<[JobRun]>) {
        self.run_count += runs.len();
        for run in runs.iter() {
            *self.kept.entry(run.start()).or_default() += 1;
        }

        if let Some(replaced) = self.steps.insert((parent, name), runs) {
            self.release(&replaced);
        }
    }

    /// Forgets the steps whose names start with a prefix, and the wait that came before them.
    pub(crate) fn drop_steps(&mut self, parent: Parent, prefix: &str) {
        let later = self.steps.range((parent, prefix.to_owned())..).map(|(key, _)| key);
        let dropped = later.take_while(|(owner, name)| *owner == parent && name.starts_with(prefix));
        let keys = dropped.cloned().chain([(parent, WAIT.to_owned())]).collect();

        self.waiting.remove(&parent);
        self.remove_steps(keys);
    }

    /// Forgets a range of parents, except for their open cancels, and returns the jobs that they have named.
    pub(crate) fn remove(&mut self, parents: Range<Parent>) -> Vec<JobRun> {
        remove_range(&mut self.last_starts, parents.clone());
        remove_range(&mut self.waiting, parents.clone());
        remove_range(&mut self.stand_ins, parents.clone());
        remove_range(&mut self.signals, parents.clone());

        let steps = self.steps.range((parents.start, String::new())..(parents.end, String::new()));
        self.remove_steps(steps.map(|(key, _)| key.clone()).collect())
    }

    /// Asserts the invariants.
    pub(crate) fn check(&self, belongs: impl Fn(Parent) -> bool) {
        let mut rebuilt = Self::default();
        for ((parent, name), runs) in &self.steps {
            rebuilt.set_step(*parent, name.clone(), Arc::clone(runs));
        }
        assert!(rebuilt.kept == self.kept && rebuilt.run_count == self.run_count, "parents, invariant 2");

        let parents = self.last_starts.keys().chain(self.waiting.keys()).chain(self.steps.keys().map(|key| &key.0));
        for parent in parents.chain(self.cancels.keys()).chain(self.stand_ins.keys()).chain(self.signals.keys()) {
            assert!(belongs(*parent), "parents, invariant 1: {parent:?}");
        }
    }

    fn first_kept(&self, topic: TopicIncarnation, partition: Partition) -> Option<Seq> {
        let ((.., seq), _) = self.kept.range((topic, partition, Seq::ZERO)..=(topic, partition, Seq::MAX)).next()?;
        Some(*seq)
    }

    fn remove_steps(&mut self, keys: Vec<(Parent, String)>) -> Vec<JobRun> {
        let mut removed = Vec::new();
        for key in keys {
            removed.extend_from_slice(&self.steps.remove(&key).unwrap_or_default());
        }
        self.release(&removed);
        removed
    }

    fn release(&mut self, runs: &[JobRun]) {
        self.run_count -= runs.len();
        for run in runs {
            let count = self.kept.get_mut(&run.start()).expect("parents, invariant 2: each run is counted");
            *count -= 1;
            if *count == 0 {
                self.kept.remove(&run.start());
            }
        }
    }
}

pub(crate) fn remove_range<V: Clone>(table: &mut OrdMap<Parent, V>, parents: Range<Parent>) {
    for parent in Vec::from_iter(table.range(parents).map(|(parent, _)| *parent)) {
        table.remove(&parent);
    }
}

impl Topic {
    /// Whether the topic has the group and the partition of a parent.
    pub(crate) fn may_have(&self, parent: Parent) -> bool {
        self.groups.values().any(|group| *group == parent.group) && parent.partition.index() < self.partitions.len()
    }

    /// The group that a request about a job means if it names none: the only one, or else `default`, unless there are only others.
    #[must_use]
    pub fn implied_group(&self) -> Option<&str> {
        match self.groups.first_key_value() {
            Some((only, _)) if self.groups.len() == 1 => Some(only),
            Some(_) if !self.groups.contains_key(QUEUE_GROUP) => None,
            Some(_) | None => Some(QUEUE_GROUP),
        }
    }
}

impl State {
    /// The parents of a group's topic, if the group exists.
    #[must_use]
    pub fn parents_of(&self, group: GroupId) -> Option<&Parents> {
        Some(&self.topics[&self.groups.get(&group)?.topic].parents)
    }

    /// Whether a job has been canceled, and no node has finished with its descendants.
    #[must_use]
    pub fn has_open_cancel(&self, parent: Parent) -> bool {
        self.parents_of(parent.group).is_some_and(|parents| parents.cancels.contains_key(&parent))
    }

    /// As [`Self::parents_of`], for a group that exists.
    pub(crate) fn parents_mut(&mut self, group: GroupId) -> &mut Parents {
        &mut topic_of(&mut self.topics, self.groups[&group].topic).expect("invariant 1: a group's topic exists").parents
    }

    /// The first job of a partition that a parent names. This visits every topic.
    pub(crate) fn first_kept_for_parents(&self, topic: TopicIncarnation, partition: Partition) -> Option<Seq> {
        self.topics.values().filter_map(|found| found.parents.first_kept(topic, partition)).min()
    }

    /// The other topics whose jobs a parent in this one names, or whose parents name a job in this one.
    pub fn relatives(&self, id: TopicIncarnation) -> impl Iterator<Item = &Topic> {
        let own = self.topics.get(&id).map(|topic| &topic.parents);
        let is_related = move |other, topic: &Topic| {
            other != id && (topic.parents.names_topic(id) || own.is_some_and(|own| own.names_topic(other)))
        };
        self.topics.iter().filter(move |(other, topic)| is_related(**other, topic)).map(|(_, topic)| &**topic)
    }
}
