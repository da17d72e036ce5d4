//! Finds the jobs of a group that are in one state, without reading the disk.

use mortarmq_calls::{Failure, JobAddress, JobFilter, JobPositions, QueryResponse};
use mortarmq_delivery::{DropReason, GroupPartition, JobState as DeliveryState};
use mortarmq_shard::dead_letter::DEAD_LETTER_GROUP;
use mortarmq_shard::state::PartitionState;
use mortarmq_types::{Partition, Seq};

use crate::base::Base;
use crate::write::waiter::Job;

/// The positions of up to `limit` jobs, from that of `first` on.
pub(crate) fn list_jobs(
    base: &Base,
    first: &JobAddress,
    filter: JobFilter,
    limit: usize,
) -> Result<QueryResponse, Failure> {
    let state = base.state();
    let job = Job::resolve(state, first)?;
    let mut list = JobPositions { topic: job.topic, group: job.group.clone(), found: Vec::new(), next: None };

    let (id, group_name) = match (filter, state.dead_letters_of(job.topic)) {
        (JobFilter::Dead, Some(dead_letters)) => (dead_letters, DEAD_LETTER_GROUP),
        (JobFilter::Dead, None) => return Ok(QueryResponse::JobPositions(list)),
        (JobFilter::Delayed | JobFilter::Retrying | JobFilter::Running, _) => (job.topic, job.group.as_str()),
    };
    let topic = &state.topics[&id];
    let group = topic.groups.get(group_name).map(|group| &state.groups[group]);

    let mut steps = 0;
    'search: for (index, stored) in topic.partitions.iter().enumerate().skip(job.partition.index()) {
        let partition = Partition::from_index(index);
        let own = group.map(|group| &group.partitions[index]);

        let mut from = if partition == job.partition { job.seq } else { Seq::FIRST };
        while let Some(seq) = next_candidate(stored, own, filter, from) {
            if list.found.len() >= limit || steps == STEPS_MAX {
                list.next = Some((partition, seq));
                break 'search;
            }
            steps += 1;

            if state.job(id, group_name, partition, seq, base.time()).is_ok_and(|job| is_listed(filter, job.state)) {
                list.found.push((partition, seq));
            }
            from = seq.next();
        }
    }
    Ok(QueryResponse::JobPositions(list))
}

/// Those of some jobs that are settled, in a partition in which the group has canceled any. Only the ledger says how each has ended.
pub(crate) fn maybe_canceled(
    base: &Base,
    of: &JobAddress,
    jobs: &[(Partition, Seq)],
) -> Result<QueryResponse, Failure> {
    let state = base.state();
    let job = Job::resolve(state, of)?;
    let group = job.group(state).map(|id| &state.groups[&id]);

    let found = jobs.iter().copied().filter(|&(partition, seq)| {
        let status = state.job(job.topic, &job.group, partition, seq, base.time());
        status.is_ok_and(|status| status.state == DeliveryState::Settled)
            && group.is_some_and(|group| group.partitions[partition.index()].dropped_by(DropReason::Canceled) > 0)
    });
    let found = found.collect();
    Ok(QueryResponse::JobPositions(JobPositions { topic: job.topic, group: job.group, found, next: None }))
}

/// The first message from `from` on that may be in the list. A backlog is never visited, except that of dead letters.
fn next_candidate(stored: &PartitionState, own: Option<&GroupPartition>, filter: JobFilter, from: Seq) -> Option<Seq> {
    let tracked = own.and_then(|own| own.next_tracked(from));
    let untracked = match filter {
        JobFilter::Running => return tracked.filter(|_| own.is_some_and(|own| own.in_flight() > 0)),
        JobFilter::Retrying => return tracked.filter(|_| own.is_some_and(|own| own.scheduled() > 0)),
        JobFilter::Delayed => stored.schedule.from_seq(from).next().map(|at| at.seq),
        JobFilter::Dead => own.map(|own| own.position().max(from)).filter(|seq| *seq <= stored.last_seq),
    };
    tracked.into_iter().chain(untracked).min()
}

fn is_listed(filter: JobFilter, state: DeliveryState) -> bool {
    match filter {
        JobFilter::Delayed => state == DeliveryState::Delayed,
        JobFilter::Retrying => state == DeliveryState::Retrying,
        JobFilter::Running => state == DeliveryState::Leased,
        JobFilter::Dead => state != DeliveryState::Settled,
    }
}

/// The messages that one query examines, which bounds how long it holds the event loop.
const STEPS_MAX: usize = 2048;
