//! The jobs that wait for children, as they have said in their saved value `waiting_for`.
//!
//! # Invariants
//! 1. All parents together have at most [`RUNS_MAX`] runs of children. Further parents are left out.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_admin_api::MessageId;
use mortarmq_calls::{Stall, WaitingParent};
use mortarmq_delivery::JobState;
use mortarmq_shard::State;
use mortarmq_shard::job_ids::IdClaim;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_types::{ClusterTime, Partition, Seq, TopicIncarnation};

use super::TaskRecords;
use crate::api::views::trace::message_id;
use crate::base::Base;

/// The jobs that wait for children.
#[derive(Debug, Default)]
pub(super) struct Parents {
    waits: BTreeMap<Location, Wait>,
    run_count: usize,
    next_to_prune: Location,
}

type Location = (TopicIncarnation, Partition, Seq);

#[derive(Debug)]
struct Wait {
    since: ClusterTime,
    children: Vec<Run>,
}

/// Children with consecutive sequences.
#[derive(Clone, Copy, Debug)]
struct Run {
    first: IdClaim,
    count: u64,
}

/// The parents of one task that wait for the children of one stall.
struct Waiters<'a> {
    count: u64,
    oldest: (Location, &'a Wait),
    newest: (Location, &'a Wait),
}

impl Parents {
    /// Replaces the children of a job by the ids in a JSON list.
    pub(super) fn set(&mut self, state: &State, job: Location, ids_json: &str) {
        let before = self.waits.remove(&job);
        self.run_count -= before.as_ref().map_or(0, |wait| wait.children.len());

        let mut children: Vec<Run> = Vec::new();
        let ids: Vec<&str> = serde_json::from_str(ids_json).unwrap_or_default();
        let ids = ids.into_iter().filter_map(MessageId::parse);
        for claim in ids.filter_map(|id| state.catalog.lineage.read_id(id.0)).collect::<BTreeSet<_>>() {
            match children.last_mut() {
                Some(run) if run.claim(run.count) == claim => run.count += 1,
                Some(_) | None => children.push(Run { first: claim, count: 1 }),
            }
        }

        if !children.is_empty() && self.run_count + children.len() <= RUNS_MAX {
            self.run_count += children.len();
            self.waits.insert(job, Wait { since: before.map_or(state.time, |wait| wait.since), children });
        }
    }

    /// Forgets some of the parents that have ended.
    pub(super) fn prune(&mut self, base: &Base) {
        let mut jobs = self.waits.range(self.next_to_prune..).map(|(job, _)| *job);
        let checked = jobs.by_ref().take(PRUNED_PER_TICK);
        let ended: Vec<_> = checked.filter(|job| state_of(base, *job).is_none_or(JobState::has_ended)).collect();

        self.next_to_prune = jobs.next().unwrap_or_default();
        for job in ended {
            self.run_count -= self.waits.remove(&job).map_or(0, |wait| wait.children.len());
        }
    }
}

impl TaskRecords {
    /// For each task and stall, the oldest and the newest job that has waited for long for one of its children.
    pub(crate) fn waiting_parents(
        &self,
        base: &Base,
        visible: Option<&BTreeSet<TopicIncarnation>>,
        stalls: &[Stall],
    ) -> Vec<WaitingParent> {
        let mut by_topic = BTreeMap::<_, Vec<_>>::new();
        for (index, stall) in stalls.iter().enumerate() {
            by_topic.entry(IdClaim::topic_bits(stall.topic)).or_default().push(index);
        }

        let mut found = BTreeMap::<_, Waiters<'_>>::new();
        for (&job, wait) in &self.parents.waits {
            if base.time().since_ms(wait.since) < WAITED_MS || visible.is_some_and(|visible| !visible.contains(&job.0))
            {
                continue;
            }
            let stalls_of = |run: &Run| {
                let mut indexes = by_topic.get(&run.first.topic)?.iter().copied();
                indexes.find(|index| run.stalled(&stalls[*index]).next().is_some())
            };
            let Some(stall) = wait.children.iter().find_map(stalls_of) else { continue };
            if state_of(base, job).is_none_or(JobState::has_ended) {
                continue;
            }

            let first = Waiters { count: 0, oldest: (job, wait), newest: (job, wait) };
            found.entry((job.0, stall)).or_insert(first).add(job, wait);
        }

        let id_of = |claim| MessageId(base.state().catalog.lineage.write_id(claim)).to_string();
        let mut parents = Vec::new();
        for ((_, stall), Waiters { count, oldest, newest }) in found.into_iter().take(LISTED_MAX) {
            for ((topic, partition, seq), wait) in
                std::iter::once(oldest).chain((newest.0 != oldest.0).then_some(newest))
            {
                let children = wait.children.iter().flat_map(|run| run.stalled(&stalls[stall]));
                parents.push(WaitingParent {
                    task: base.state().topics[&topic].name.clone(),
                    id: message_id(base.state(), topic, partition, seq),
                    waited_s: base.time().since_ms(wait.since) / 1000,
                    stall,
                    children: children.take(CHILDREN_MAX).map(id_of).collect(),
                    parents: count,
                });
            }
        }
        parents
    }
}

impl Run {
    fn claim(self, index: u64) -> IdClaim {
        let mut claim = self.first;
        claim.seq = claim.seq.plus(index);
        claim
    }

    /// The children that a stall covers, last first, because those end last.
    fn stalled(self, stall: &Stall) -> impl Iterator<Item = IdClaim> {
        let indexes = match stall.job {
            _ if self.first.topic != IdClaim::topic_bits(stall.topic) => 0..0,
            None => 0..self.count,
            Some((partition, seq)) => match seq.get().checked_sub(self.first.seq.get()) {
                Some(index) if index < self.count && partition == self.first.partition => index..index + 1,
                Some(_) | None => 0..0,
            },
        };
        indexes.rev().map(move |index| self.claim(index))
    }
}

impl<'a> Waiters<'a> {
    fn add(&mut self, job: Location, wait: &'a Wait) {
        self.count += 1;
        if wait.since < self.oldest.1.since {
            self.oldest = (job, wait);
        }
        if wait.since >= self.newest.1.since {
            self.newest = (job, wait);
        }
    }
}

fn state_of(base: &Base, (topic, partition, seq): Location) -> Option<JobState> {
    base.state().job(topic, QUEUE_GROUP, partition, seq, base.time()).ok().map(|status| status.state)
}

/// Takes under 30 MiB, even if each parent has one run.
const RUNS_MAX: usize = 131_072;
const PRUNED_PER_TICK: usize = 64;
/// Outlasts the restart of a worker.
const WAITED_MS: u64 = 30_000;
/// A response lists no more findings of one kind.
const LISTED_MAX: usize = 20;
/// As many as one wait for the end of jobs can name.
const CHILDREN_MAX: usize = 1000;
